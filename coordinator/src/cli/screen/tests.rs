//! Tests the full-screen view by drawing it on an in-memory terminal.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use jiff::{SignedDuration, Timestamp};
use liftlock_proto::frozen::NOT_EVICTED;
use liftlock_proto::v1;
use liftlock_proto::v1::preview_request::Order;
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_view::history::HistoryView;
use liftlock_view::paint::Paint;
use liftlock_view::rollout::RolloutView;
use ratatui::backend::TestBackend;
use ratatui::buffer::Cell;
use ratatui::style::Color;

use super::draw::draw;
use super::model::{Effect, Message, Model, Page, Piece, Request};

/// 2026-01-01T12:00:00Z, in milliseconds since the Unix epoch.
const NOON: u64 = 1_767_268_800_000;

const MINUTE: u64 = 60_000;

/// 20 minutes after noon.
fn now() -> Timestamp {
    "2026-01-01T12:20:00Z".parse().unwrap()
}

fn node(name: &str, phase: NodePhase) -> v1::RolloutNode {
    v1::RolloutNode {
        name: name.to_owned(),
        phase: phase.into(),
        connected: true,
        ..v1::RolloutNode::default()
    }
}

/// A node that has been at this step for 8 minutes.
fn at(name: &str, step: &str) -> v1::RolloutNode {
    v1::RolloutNode {
        step: step.to_owned(),
        step_number: 5,
        steps_total: 12,
        leased_at_ms: NOON + 10 * MINUTE,
        progressed_at_ms: NOON + 12 * MINUTE,
        ..node(name, NodePhase::Leased)
    }
}

fn rollout(phase: RolloutPhase, nodes: Vec<v1::RolloutNode>) -> v1::Rollout {
    v1::Rollout { phase: phase.into(), nodes, started_at_ms: NOON, ..v1::Rollout::default() }
}

fn model(phase: RolloutPhase, nodes: Vec<v1::RolloutNode>) -> Model {
    Model::new(rollout(phase, nodes).into(), now())
}

fn press(model: &mut Model, code: KeyCode) -> Option<Effect> {
    model.update(Message::Key(KeyEvent::from(code)), now())
}

fn drawn(model: &Model, paint: Paint, columns: u16, rows: u16) -> TestBackend {
    let mut terminal = ratatui::Terminal::new(TestBackend::new(columns, rows)).unwrap();
    terminal.draw(|frame| draw(model, now(), paint, frame)).unwrap();
    terminal.backend().clone()
}

/// The lines that the view shows on a terminal of this size.
fn shown(model: &Model, columns: u16, rows: u16) -> Vec<String> {
    let buffer = drawn(model, Paint::OFF, columns, rows).buffer().clone();
    let line = |cells: &[Cell]| -> String { cells.iter().map(Cell::symbol).collect() };
    buffer.content().chunks(columns.into()).map(line).collect()
}

#[track_caller]
fn assert_shows(lines: &[String], parts: &[&str]) {
    for part in parts {
        assert!(lines.iter().any(|line| line.contains(part)), "{part:?} is missing in {lines:#?}");
    }
}

fn output(model: &mut Model, text: &str, is_first: bool) {
    let entry = v1::CommandEntry {
        step: "kubeadm-upgrade-node".to_owned(),
        command: "kubeadm upgrade node".to_owned(),
        ..v1::CommandEntry::default()
    };
    let piece =
        Piece { node: "cp2".to_owned(), command: Some(entry.into()), text: text.to_owned(), is_first };
    model.update(Message::Output(Box::new(piece)), now());
}

#[test]
fn upgrade_progress_fits_on_an_80_column_screen() {
    let nodes = vec![node("cp1", NodePhase::Raised), at("cp2", "kubeadm-upgrade-node")];
    let message = rollout(RolloutPhase::Running, nodes);
    let expected_end_ms = NOON + 45 * MINUTE;
    let mut model = Model::new(v1::Rollout { expected_end_ms, ..message }.into(), now());
    output(&mut model, "[upgrade] one\n[upgrade] two\n", true);
    let event = v1::HistoryEvent {
        at_ms: NOON + 9 * MINUTE,
        kind: "lease-ended".to_owned(),
        text: "cp1 is upgraded".to_owned(),
        ..v1::HistoryEvent::default()
    };
    let HistoryView(events) = v1::HistoryResponse { events: vec![event] }.into();
    model.update(Message::Events(events), now());
    let lines = shown(&model, 80, 24);
    assert_shows(
        &lines,
        &[
            "running, 1 of 2 nodes upgraded",
            "━━━━━╌╌╌╌╌ 20 min so far, expected end 2026-01-01T12:45:00Z, in 25 min",
            "> cp2",
            "5/12 kubeadm-upgrade-node",
            "cp2: kubeadm upgrade node",
            "[upgrade] two",
            "12:09:00 cp1 is upgraded",
        ],
    );
    assert!(lines[23].starts_with("p: pause") && lines[23].contains("q: close"), "{lines:#?}");
}

/// The explanation names the blocking pods and suggests a command.
#[test]
fn stuck_drain_is_explained_at_the_top_of_the_screen() {
    let last_output = format!("waiting for 1 pods; {NOT_EVICTED}: web/app-1: its budget allows none");
    let drain = v1::RolloutNode { last_output, ..at("w1", "drain") };
    let model = model(RolloutPhase::Running, vec![drain]);
    let lines = shown(&model, 80, 24);
    assert!(lines[0].starts_with("STUCK for 8 min, since 2026-01-01T12:12:00Z"), "{lines:#?}");
    let text = lines.join("\n");
    assert!(text.contains("web/app-1") && text.contains("`kubectl get pdb -A`"), "{text}");
    let red = |paint| drawn(&model, paint, 80, 24).buffer().content()[0].fg == Color::Red;
    assert_eq!((red(Paint::ON), red(Paint::OFF)), (true, false));
}

#[test]
fn screen_shows_which_pods_a_drain_is_still_waiting_for() {
    let last_output = "waiting for 1 pods; these are terminating: web/app-1".to_owned();
    let drain = v1::RolloutNode { last_output, ..at("w1", "drain") };
    let lines = shown(&model(RolloutPhase::Running, vec![drain]), 80, 24);
    assert_shows(&lines, &["w1: drain", "these are terminating: web/app-1"]);
}

#[test]
fn bottom_line_lists_the_keyboard_shortcuts_at_every_terminal_size() {
    let names = (1..=30).map(|number| node(&format!("w{number}"), NodePhase::Prepared));
    let mut model = model(RolloutPhase::Paused, names.collect());
    let pages = [
        Page::Nodes,
        Page::Log { below: 7 },
        Page::Question { order: Order::Abort(v1::AbortRequest {}), preview: "one\ntwo".to_owned(), above: 9 },
        Page::Help { above: 0 },
    ];
    for page in pages {
        model.page = page;
        for (columns, rows) in [(1, 1), (3, 2), (20, 5), (40, 10), (80, 24), (300, 100)] {
            let lines = shown(&model, columns, rows);
            let keys = lines.last().unwrap();
            assert_ne!(keys.trim(), "", "{:?} shows no keys on {columns}x{rows}: {lines:#?}", model.page);
        }
    }
}

#[test]
fn selected_node_stays_visible_in_a_long_list() {
    let names = (1..=60).map(|number| node(&format!("w{number}"), NodePhase::Prepared));
    let mut model = model(RolloutPhase::Running, names.collect());
    assert_shows(&shown(&model, 80, 24), &["> w1 "]);
    for _ in 0..40 {
        press(&mut model, KeyCode::Down);
    }
    assert_shows(&shown(&model, 80, 24), &["> w41 ", "60 prepared", "7 of 60 nodes"]);
    press(&mut model, KeyCode::Esc);
    assert_shows(&shown(&model, 80, 24), &["> w1 "]);
}

#[test]
fn retry_is_sent_only_after_the_operator_has_confirmed_it() {
    let mut model = model(RolloutPhase::Halted, vec![node("w1", NodePhase::Failed)]);
    let order = Order::Retry(v1::RetryRequest { node: "w1".to_owned(), drain: None });
    for (key, wish) in [
        (KeyCode::Char('n'), None),
        (KeyCode::Enter, None),
        (KeyCode::Char('y'), Some(Effect::Send(Request::Give(order.clone())))),
    ] {
        let asked = press(&mut model, KeyCode::Char('t'));
        assert_eq!(asked, Some(Effect::Send(Request::Preview(order.clone()))));
        model.update(Message::Preview(order.clone(), Ok("Continues with 1 node\n".to_owned())), now());
        assert_shows(&shown(&model, 80, 24), &["Continues with 1 node", "Retry w1? y: yes"]);
        assert_eq!(press(&mut model, key), wish);
        assert_eq!(model.page, Page::Nodes);
    }
    model.update(Message::Answer(Err("refused: w1 holds a lease".to_owned())), now());
    assert_shows(&shown(&model, 80, 24), &["refused: w1 holds a lease"]);
}

#[test]
fn pause_and_ctrl_c_need_no_confirmation() {
    let mut model = model(RolloutPhase::Running, vec![at("w1", "drain")]);
    assert_eq!(press(&mut model, KeyCode::Char('p')), Some(Effect::Send(Request::Pause)));
    let ctrl_c = || Message::Key(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL));
    for page in [Page::Nodes, Page::Help { above: 0 }, Page::Log { below: 0 }] {
        model.page = page;
        assert_eq!(model.update(ctrl_c(), now()), Some(Effect::Close));
    }
}

/// Also checks that a key press cancels the countdown and keeps the view open.
#[test]
fn view_closes_one_minute_after_the_rollout_halts() {
    let failed = || vec![node("w1", NodePhase::Failed)];
    let later = now() + SignedDuration::from_secs(61);
    let mut model = model(RolloutPhase::Running, vec![at("w1", "drain")]);
    assert!(!model.is_over(later));
    let halted = || Message::Rollout(Box::new(RolloutView::from(rollout(RolloutPhase::Halted, failed()))));
    model.update(halted(), now());
    let lines = shown(&model, 80, 24);
    assert_shows(&lines, &["This view closes in 60 s", "t: retry w1"]);
    assert!(!lines.concat().contains("r: resume"), "a resume would be refused: {lines:#?}");
    assert!(!model.is_over(now()) && model.is_over(later));
    press(&mut model, KeyCode::Down);
    model.update(halted(), now());
    assert!(!model.is_over(later));
}

#[test]
fn nodes_and_failure_message_fit_on_a_small_terminal() {
    let failure = "drain: pod web/app-1 could not be evicted within 600 s, its disruption budget web/app allows none: scale \
                   the app up, then retry";
    let failed =
        v1::RolloutNode { phase: NodePhase::Failed.into(), failure: failure.to_owned(), ..at("w1", "drain") };
    let nodes = vec![node("cp1", NodePhase::Raised), failed, node("w2", NodePhase::Prepared)];
    let lines = shown(&model(RolloutPhase::Halted, nodes), 60, 15);
    let error = ["w1 failed: drain: pod web/app-1", "then retry"];
    assert_shows(&lines, &[&["  cp1", "> w1", "  w2", "q: close"][..], &error].concat());
}

#[test]
fn terminal_ui_still_shows_the_node_being_upgraded_when_the_user_scrolls_away() {
    let mut nodes: Vec<_> = (1..=30).map(|number| node(&format!("w{number}"), NodePhase::Prepared)).collect();
    nodes[24] = at("w25", "drain");
    let mut model = model(RolloutPhase::Running, nodes);
    for _ in 0..24 {
        press(&mut model, KeyCode::Up);
    }
    assert_shows(&shown(&model, 60, 15), &["> w1 ", "  w25 ", " of 30 nodes:"]);
}

#[test]
fn terminal_ui_of_a_halted_rollout_starts_with_the_cursor_on_a_node_to_retry() {
    let nodes = vec![
        node("cp1", NodePhase::Raised),
        node("w1", NodePhase::Prepared),
        node("w2", NodePhase::RolledBack),
    ];
    assert_shows(&shown(&model(RolloutPhase::Halted, nodes), 80, 24), &["> w2 ", "t: retry w2"]);
}

#[test]
fn full_screen_view_offers_no_retry_for_a_node_that_holds_a_lease() {
    let message = rollout(RolloutPhase::Running, vec![at("w1", "drain")]);
    let waits = v1::Rollout { reason: "a gate is closed".to_owned(), ..message };
    let lines = shown(&Model::new(waits.into(), now()), 80, 24);
    assert!(!lines.concat().contains("t: retry"), "{lines:#?}");
}

#[test]
fn long_preview_can_be_scrolled_and_shows_the_keys_for_scrolling() {
    let mut model = model(RolloutPhase::Running, vec![node("w1", NodePhase::Prepared)]);
    let preview = (1..=20).map(|number| format!("line {number}.")).collect::<Vec<_>>().join("\n");
    let order = Order::Retry(v1::RetryRequest { node: "w1".to_owned(), drain: None });
    model.update(Message::Preview(order, Ok(preview)), now());
    let lines = shown(&model, 60, 15);
    assert_shows(&lines, &["line 1.", "… (Down)"]);
    assert!(!lines.concat().contains("line 20."), "{lines:#?}");
    press(&mut model, KeyCode::PageDown);
    assert_shows(&shown(&model, 60, 15), &["… (Up)", "line 11.", "line 20."]);
}

#[test]
fn message_about_a_refused_request_disappears_after_some_seconds() {
    let refused = || {
        let mut model = model(RolloutPhase::Running, vec![node("w1", NodePhase::Prepared)]);
        model.update(Message::Answer(Err("refused".to_owned())), now());
        model
    };
    let state = |phase| Message::Rollout(Box::new(rollout(phase, Vec::new()).into()));
    let mut model = refused();
    model.update(state(RolloutPhase::Running), now());
    let later = now() + SignedDuration::from_secs(20);
    assert_eq!((model.notice(now()), model.notice(later)), (Some("refused"), None));
    model.update(state(RolloutPhase::Paused), now());
    assert_eq!(model.notice(now()), None);
}

#[test]
fn new_output_does_not_change_the_operators_scroll_position() {
    let mut model = model(RolloutPhase::Running, vec![at("cp2", "kubeadm-upgrade-node")]);
    let numbered = (1..=50).map(|number| format!("line {number}.")).collect::<Vec<_>>().join("\n") + "\n";
    output(&mut model, &numbered, true);
    press(&mut model, KeyCode::Char('l'));
    assert_shows(&shown(&model, 80, 24), &["line 50."]);
    press(&mut model, KeyCode::PageUp);
    output(&mut model, "line 51.\n", false);
    let lines = shown(&model, 80, 24);
    assert_shows(&lines, &["line 40."]);
    assert!(!lines.iter().any(|line| line.contains("line 41.")), "{lines:#?}");
}

#[test]
fn large_rollout_shows_its_totals_and_the_failed_node_first() {
    let mut nodes: Vec<_> =
        (0..5000).map(|number| node(&format!("w{number}"), NodePhase::Prepared)).collect();
    nodes[4000].phase = NodePhase::Failed.into();
    let mut model = model(RolloutPhase::Running, nodes);
    assert_shows(&shown(&model, 80, 24), &["1 failed, 4999 prepared", "> w4000 ", "  w0 ", " of 5000 nodes"]);
    press(&mut model, KeyCode::PageDown);
    for rows in [8, 24] {
        assert_shows(&shown(&model, 80, rows), &["> w9 "]);
    }
}
