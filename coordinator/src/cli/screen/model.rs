//! Holds the state of the full-screen view, and updates it for each message and key press. This
//! module does no I/O and reads no clock.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use jiff::{SignedDuration, Timestamp};
use liftlock_proto::printable;
use liftlock_proto::v1::preview_request::Order;
use liftlock_proto::v1::{NodePhase, ResumeRequest, RetryRequest, RolloutPhase};
use liftlock_view::history::{HistoryEventView, HistoryView};
use liftlock_view::logs::CommandView;
use liftlock_view::rollout::{RolloutNodeView, RolloutView};

/// How long the view stays open after the rollout has halted, if nobody presses a key. The view
/// closes by itself because a script may be waiting for the command's exit code.
const CLOSE_AFTER_HALT: SignedDuration = SignedDuration::from_mins(1);

/// How long the view shows the result of a key press.
const NOTICE_DURATION: SignedDuration = SignedDuration::from_secs(15);

/// Node phases, the most urgent first. If the operator has selected no node, the view selects the
/// node with the most urgent phase.
const URGENT: [NodePhase; 8] = [
    NodePhase::Leased,
    NodePhase::Failed,
    NodePhase::Quarantined,
    NodePhase::ToRetry,
    NodePhase::ToRollBack,
    NodePhase::RolledBack,
    NodePhase::Pending,
    NodePhase::Prepared,
];

/// The help text that lists the keyboard shortcuts of the nodes page.
pub(super) const HELP: &str = "\
Up, Down   select a node
Esc        select the node that is being upgraded
p          pause the rollout: finish the current nodes, and upgrade no others
r          resume the rollout
t          retry the selected node
l, Enter   show the output of the newest command on the selected node
q, Ctrl-C  close this view; the rollout continues

Resume and retry show a preview and ask for confirmation.
To end the rollout, run `liftlock abort`. To undo it, run `liftlock rollback`.";

/// The number of lines by which the keys Page Up and Page Down scroll.
const PAGE: isize = 10;

/// Everything that the view shows.
pub(super) struct Model {
    /// The newest state of the rollout.
    pub(super) rollout: RolloutView,
    /// The newest events of the rollout, oldest first.
    pub(super) events: Vec<HistoryEventView>,
    /// The output of a node's newest command.
    pub(super) output: Output,
    /// What fills the middle of the screen.
    pub(super) page: Page,
    /// The time at which the view closes by itself. It is set if the rollout has halted and nobody
    /// has pressed a key.
    pub(super) closes_at: Option<Timestamp>,
    /// The result of the last key press, or a message about the connection.
    notice: Option<Notice>,
    /// The node that the operator has selected.
    selected: Option<String>,
}

/// A message at the bottom of the screen.
struct Notice {
    text: String,
    /// The time at which the message disappears. If this is `None`, the message stays until the
    /// next update from the coordinator.
    until: Option<Timestamp>,
}

/// What fills the middle of the screen.
#[derive(Debug, PartialEq)]
pub(super) enum Page {
    /// The page that shows the nodes, the command output of the selected node, and the newest
    /// events.
    Nodes,
    /// The full output of the latest command on the selected node.
    Log {
        /// How far the operator has scrolled up: the number of lines that are hidden below the
        /// screen.
        below: usize,
    },
    /// The confirmation page. It shows what an operator's command will do, and asks the operator to
    /// confirm.
    Question {
        /// What the operator wants to do, such as retry a node.
        order: Order,
        /// What will happen if the operator confirms.
        preview: String,
        /// How far the operator has scrolled down: the number of lines that are hidden above the
        /// screen.
        above: usize,
    },
    /// The help page, which explains the keyboard shortcuts.
    Help {
        /// How far the operator has scrolled down: the number of lines that are hidden above the
        /// screen.
        above: usize,
    },
}

/// The output of one command.
#[derive(Default)]
pub(super) struct Output {
    /// The node on which the command ran.
    pub(super) node: String,
    /// The command that printed the output. `None` if the node has no output or the output could
    /// not be read.
    pub(super) command: Option<CommandView>,
    /// The lines of the command's output. If the output could not be read, this is the error
    /// message instead.
    pub(super) lines: Vec<String>,
}

/// The next part of a command's output.
pub(super) struct Piece {
    /// The node on which the command ran.
    pub(super) node: String,
    /// The command that printed the output. `None` if the node has no output or the output could
    /// not be read.
    pub(super) command: Option<CommandView>,
    /// The next lines of the output, without any unfinished last line. If the output could not be
    /// read, this field contains the reason instead.
    pub(super) text: String,
    /// Whether this piece is the beginning of the command's output.
    pub(super) is_first: bool,
}

/// Something that changes the view.
pub(super) enum Message {
    /// The rollout has changed.
    Rollout(Box<RolloutView>),
    /// A notice that the connection to the coordinator was lost or restored.
    Connection(String),
    /// The most recent events of the history, in chronological order.
    Events(Vec<HistoryEventView>),
    /// More output of a command.
    Output(Box<Piece>),
    /// The answer to [`Request::Preview`]: what will happen, or why the request failed.
    Preview(Order, Result<String, String>),
    /// The answer to [`Request::Pause`] or [`Request::Give`]. The error says why the request
    /// failed.
    Answer(Result<(), String>),
    /// A key was pressed.
    Key(KeyEvent),
}

/// What the caller must do after the view has handled a message.
#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    /// Close the view.
    Close,
    /// Send this request to the coordinator.
    Send(Request),
}

/// A request to the coordinator.
#[derive(Debug, PartialEq)]
pub(super) enum Request {
    /// Pause the rollout. Like `liftlock pause`, this needs no confirmation.
    Pause,
    /// Preview the effect of resuming the rollout or of retrying a node.
    Preview(Order),
    /// Resume the rollout or retry a node, after the operator has confirmed this.
    Give(Order),
}

impl Model {
    /// Creates the state of the full-screen view for this rollout.
    pub(super) fn new(rollout: RolloutView, now: Timestamp) -> Self {
        Self {
            closes_at: has_halted(&rollout).then(|| now + CLOSE_AFTER_HALT),
            rollout,
            events: Vec::new(),
            output: Output::default(),
            page: Page::Nodes,
            notice: None,
            selected: None,
        }
    }

    /// Whether it is time to close the view.
    pub(super) fn is_over(&self, now: Timestamp) -> bool {
        self.closes_at.is_some_and(|at| at <= now)
    }

    /// The selected node. If the operator has selected none, this is the node that needs the most
    /// attention.
    pub(super) fn focus(&self) -> Option<&RolloutNodeView> {
        let nodes = &self.rollout.nodes;
        let selected = self.selected.as_ref().and_then(|name| nodes.iter().find(|node| node.name == *name));
        if self.rollout.is_large() {
            return selected.or_else(|| self.rollout.by_urgency().next());
        }
        let urgent = || URGENT.into_iter().find_map(|phase| nodes.iter().find(|node| node.phase == phase));
        selected.or_else(urgent).or(nodes.last())
    }

    /// The nodes in the order of the screen, and the position of the selected one.
    pub(super) fn listed(&self) -> (Vec<&RolloutNodeView>, usize) {
        let rollout = &self.rollout;
        let nodes: Vec<_> =
            if rollout.is_large() { rollout.by_urgency().collect() } else { rollout.nodes.iter().collect() };
        let focus = self.focus().map(|node| &node.name);
        let at = nodes.iter().position(|node| Some(&node.name) == focus).unwrap_or(0);
        (nodes, at)
    }

    /// Returns the message for the bottom of the screen, unless it has expired. The message reports
    /// either the result of the last key press or the state of the connection.
    pub(super) fn notice(&self, now: Timestamp) -> Option<&str> {
        let notice = self.notice.as_ref()?;
        notice.until.is_none_or(|until| now < until).then_some(notice.text.as_str())
    }

    fn show_notice(&mut self, text: String, now: Timestamp) {
        self.notice = Some(Notice { text, until: Some(now + NOTICE_DURATION) });
    }

    /// Handles a message, and returns what the caller must do next.
    pub(super) fn update(&mut self, message: Message, now: Timestamp) -> Option<Effect> {
        match message {
            Message::Rollout(rollout) => {
                if has_halted(&rollout) != has_halted(&self.rollout) {
                    self.closes_at = has_halted(&rollout).then(|| now + CLOSE_AFTER_HALT);
                }
                let is_news = rollout.phase != self.rollout.phase;
                // A rollout update has arrived, so the connection works. Remove any notice about
                // the connection. If the phase has changed, remove any other notice too.
                if is_news || self.notice.as_ref().is_some_and(|notice| notice.until.is_none()) {
                    self.notice = None;
                }
                self.rollout = *rollout;
            }
            Message::Connection(text) => self.notice = Some(Notice { text, until: None }),
            Message::Events(events) => {
                self.events = HistoryView(events).since(self.rollout.started_at).0;
            }
            Message::Output(piece) => self.read(*piece),
            Message::Preview(order, Ok(preview)) => {
                self.notice = None;
                self.page = Page::Question { order, preview, above: 0 };
            }
            Message::Preview(_, Err(why)) | Message::Answer(Err(why)) => self.show_notice(why, now),
            Message::Answer(Ok(())) => self.notice = None,
            Message::Key(key) => {
                self.closes_at = None;
                self.notice = None;
                return self.press(key, now);
            }
        }
        None
    }

    fn read(&mut self, piece: Piece) {
        let Output { node, command, lines } = &mut self.output;
        if piece.is_first {
            lines.clear();
        }
        let before = lines.len();
        lines
            .extend(piece.text.lines().map(|line| printable::line(&line.replace('\t', "    ")).into_owned()));
        if let Page::Log { below } = &mut self.page {
            // If the operator has scrolled up, keep the same lines on the screen when new lines
            // arrive.
            let added = if *below > 0 { lines.len() - before } else { 0 };
            *below = if piece.is_first { 0 } else { *below + added };
        }
        (*node, *command) = (piece.node, piece.command);
    }

    fn press(&mut self, key: KeyEvent, now: Timestamp) -> Option<Effect> {
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return (key.code == KeyCode::Char('c')).then_some(Effect::Close);
        }
        let by = scrolls(key.code);
        match &mut self.page {
            Page::Nodes => return self.press_on_nodes(key.code),
            Page::Log { below } => match by {
                Some(by) => {
                    let most = self.output.lines.len().saturating_sub(1);
                    *below = below.saturating_add_signed(-by).min(most);
                }
                None => self.page = Page::Nodes,
            },
            Page::Question { order, preview, above } => match (by, key.code) {
                (Some(by), _) => {
                    *above = above.saturating_add_signed(by).min(preview.lines().count().saturating_sub(1));
                }
                (None, KeyCode::Char('y' | 'Y')) => {
                    let order = order.clone();
                    self.page = Page::Nodes;
                    return Some(self.send(Request::Give(order)));
                }
                (None, _) => {
                    self.page = Page::Nodes;
                    self.show_notice("Not confirmed: nothing was changed.".to_owned(), now);
                }
            },
            Page::Help { above } => match by {
                Some(by) => {
                    *above = above.saturating_add_signed(by).min(HELP.lines().count().saturating_sub(1));
                }
                None => self.page = Page::Nodes,
            },
        }
        None
    }

    fn press_on_nodes(&mut self, code: KeyCode) -> Option<Effect> {
        match code {
            KeyCode::Char('q') => return Some(Effect::Close),
            KeyCode::Char('p') => return Some(self.send(Request::Pause)),
            KeyCode::Char('r') => return Some(self.send(Request::Preview(Order::Resume(ResumeRequest {})))),
            KeyCode::Char('t') => {
                let node = self.focus()?.name.clone();
                return Some(self.send(Request::Preview(Order::Retry(RetryRequest { node, drain: None }))));
            }
            KeyCode::Char('l') | KeyCode::Enter => self.page = Page::Log { below: 0 },
            KeyCode::Char('?' | 'h') => self.page = Page::Help { above: 0 },
            KeyCode::Esc => self.selected = None,
            code => self.select(scrolls(code)?),
        }
        None
    }

    fn send(&mut self, request: Request) -> Effect {
        self.notice = Some(Notice { text: "Waiting for the coordinator".to_owned(), until: None });
        Effect::Send(request)
    }

    /// Moves the selection by this number of nodes.
    fn select(&mut self, by: isize) {
        let (nodes, at) = self.listed();
        let to = at.saturating_add_signed(by).min(nodes.len().saturating_sub(1));
        self.selected = nodes.get(to).map(|node| node.name.clone());
    }
}

/// Returns the number of lines by which a key scrolls down; negative for up. Returns `None` if the
/// key does not scroll.
fn scrolls(code: KeyCode) -> Option<isize> {
    match code {
        KeyCode::Up | KeyCode::Char('k') => Some(-1),
        KeyCode::Down | KeyCode::Char('j') => Some(1),
        KeyCode::PageUp => Some(-PAGE),
        KeyCode::PageDown => Some(PAGE),
        _ => None,
    }
}

/// Whether the rollout waits for an operator, and no node is changing.
fn has_halted(rollout: &RolloutView) -> bool {
    rollout.phase == RolloutPhase::Halted && rollout.is_at_rest()
}
