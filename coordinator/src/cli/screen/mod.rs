//! The full-screen view of a rollout, for `apply` and `status --watch` on a terminal.
//!
//! [`model`] holds the state of the view, and [`draw`] shows it. [`reader`] fetches events and the
//! output of commands from the coordinator.

mod draw;
mod model;
mod reader;
mod styled;
mod terminal;

#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use crossterm::event::{Event, EventStream};
use futures::future::{FutureExt as _, LocalBoxFuture};
use futures::stream::{FuturesUnordered, StreamExt as _};
use jiff::Timestamp;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::{PauseRequest, RolloutPhase};
use liftlock_view::format::Format;
use liftlock_view::paint::Paint;
use liftlock_view::rollout::RolloutView;
use nix::unistd::{getpgrp, tcgetpgrp};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::sync::watch;
use tokio::time::interval;

use crate::cli::CliContext;
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::follow::{self, Following};
use crate::cli::orders;
use crate::cli::progress::Display;
use crate::cli::screen::model::{Effect, Message, Model, Request};
use crate::cli::screen::terminal::Terminal;

/// The interval at which the view is redrawn even if nothing has changed. This keeps the elapsed
/// times in the view up to date.
const TICK: Duration = Duration::from_millis(500);

/// Whether the terminal can show the full-screen view.
pub(crate) fn is_possible(context: &CliContext) -> bool {
    let stdin = io::stdin();
    // A background process cannot show the view: the kernel would suspend it as soon as it changed
    // the terminal's settings.
    let in_background = tcgetpgrp(&stdin).is_ok_and(|group| group != getpgrp());
    // `columns()` is `Some` only if the output goes to a terminal.
    let on_terminal = stdin.is_terminal() && context.paint.columns().is_some();
    on_terminal && !context.dumb_terminal && !in_background
}

/// Shows a rollout in the full-screen view until the rollout ends or the user closes the view.
/// Afterwards, prints the rollout's state if the rollout has ended or halted.
pub(crate) async fn follow(
    context: &CliContext,
    client: Client,
    rollout: RolloutView,
) -> Result<Exit, CliError> {
    let last = if is_over(&rollout) { rollout } else { show(context, client, rollout).await? };
    if last.is_at_rest() {
        follow::conclude(&last, Format::Table, context.paint)
    } else {
        Ok(follow::stop(last.phase))
    }
}

/// Whether the rollout has ended. A halted rollout has not ended, because it can continue.
fn is_over(rollout: &RolloutView) -> bool {
    rollout.is_at_rest() && rollout.phase != RolloutPhase::Halted
}

/// Sends each update of the rollout to the full-screen view.
struct Feed(UnboundedSender<Message>);

impl Display for Feed {
    fn show(&mut self, rollout: &RolloutView) -> Result<(), CliError> {
        // Ignore an error: sending fails only while the view is closing.
        let _ = self.0.send(Message::Rollout(Box::new(rollout.clone())));
        Ok(())
    }

    fn note(&mut self, text: &str) -> Result<(), CliError> {
        let _ = self.0.send(Message::Connection(text.to_owned()));
        Ok(())
    }

    fn ends_with(&self, rollout: &RolloutView) -> bool {
        is_over(rollout)
    }
}

/// Shows the full-screen view. When the view ends, restores the terminal and returns the rollout's
/// last state.
async fn show(context: &CliContext, client: Client, rollout: RolloutView) -> Result<RolloutView, CliError> {
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let mut feed = Feed(sender);
    let mut following = Following::new(context, &rollout.plan, &mut feed);
    let mut model = Model::new(rollout, Timestamp::now());
    let (node, progress) = (watch::Sender::new(None), watch::Sender::new(reader::Progress::default()));
    update_reader(&model, &node, &progress);
    let mut rollouts = Box::pin(following.watch(client.clone()));
    let mut output = reader::output(client.clone(), node.subscribe()).boxed_local();
    let mut events = reader::events(client.clone(), progress.subscribe()).boxed_local();
    let mut requests: FuturesUnordered<LocalBoxFuture<'_, Message>> = FuturesUnordered::new();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut ticks = interval(TICK);
    let mut keys = EventStream::new();
    let mut terminal = Terminal::open()?;
    loop {
        let now = Timestamp::now();
        if model.is_over(now) {
            return Ok(model.rollout);
        }
        terminal.draw(|frame| draw::draw(&model, now, context.paint, frame))?;
        let message = tokio::select! {
            last = &mut rollouts => return last,
            Some(message) = inbox.recv() => message,
            Some(piece) = output.next() => Message::Output(Box::new(piece)),
            Some(events) = events.next() => Message::Events(events),
            Some(message) = requests.next() => message,
            Some(event) = keys.next() => match event? {
                Event::Key(key) if key.is_press() => Message::Key(key),
                // Any other event, such as a resize of the terminal, only redraws the screen.
                _ => continue,
            },
            _ = ticks.tick() => continue,
            _ = interrupt.recv() => return Ok(model.rollout),
            _ = terminate.recv() => return Ok(model.rollout),
        };
        match model.update(message, now) {
            Some(Effect::Close) => return Ok(model.rollout),
            Some(Effect::Send(request)) => {
                requests.push(answer(client.clone(), request, context.paint).boxed_local());
            }
            None => {}
        }
        update_reader(&model, &node, &progress);
    }
}

/// Sends two values to the tasks in [`reader`]: the selected node, and the time of the rollout's
/// last progress. The tasks then fetch that node's command output and any new events.
fn update_reader(
    model: &Model,
    node: &watch::Sender<Option<NodeName>>,
    progress: &watch::Sender<reader::Progress>,
) {
    send_if_changed(node, model.focus().and_then(|node| node.name.parse().ok()));
    send_if_changed(progress, (model.rollout.plan.clone(), model.rollout.progressed_at));
}

fn send_if_changed<T: PartialEq>(receivers: &watch::Sender<T>, value: T) {
    receivers.send_if_modified(|current| {
        let is_new = *current != value;
        *current = value;
        is_new
    });
}

/// Sends a request to the coordinator. Returns the answer.
async fn answer(mut client: Client, request: Request, paint: Paint) -> Message {
    let answer = match request {
        Request::Preview(order) => {
            let preview = orders::preview(&mut client, &order, paint).await;
            return Message::Preview(order, preview.map_err(|error| error.to_string()));
        }
        Request::Give(order) => orders::send_order(&mut client, order).await,
        Request::Pause => client.pause(PauseRequest::default()).await,
    };
    Message::Answer(answer.map(drop).map_err(|status| CliError::from(status).to_string()))
}
