//! Draws the full-screen view.

use std::collections::BTreeSet;
use std::mem::take;

use jiff::Timestamp;
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_view::counted;
use liftlock_view::paint::{Paint, Tone};
use liftlock_view::preview::question;
use liftlock_view::rollout::{RolloutNodeView, RolloutView};
use liftlock_view::time::{elapsed, time_of_day};
use ratatui::Frame;
use ratatui::text::{Line, Text};

use crate::cli::screen::model::{HELP, Model, Page};
use crate::cli::screen::styled::lines;

/// The width of the progress bar, in characters.
const BAR: usize = 10;

/// The maximum number of lines in which the view explains why the rollout makes no progress. A
/// longer explanation is cut off; `liftlock status` shows all of it.
const REASON: usize = 5;

/// The number of lines reserved below the table of nodes for command output and events. If the page
/// has fewer than 20 lines, only half of the page is reserved. In that case, command output has
/// priority over events.
const DETAILS: usize = 10;

/// The line that is shown at the end of a truncated text.
const MORE: &str = "…";

/// Draws the view into the whole terminal.
pub(super) fn draw(model: &Model, now: Timestamp, paint: Paint, frame: &mut Frame<'_>) {
    let area = frame.area();
    let paint = paint.on_screen(area.width.into());
    frame.render_widget(Text::from(screen(model, now, paint, area.height.into())), area);
}

/// Returns the lines of the whole screen. The state of the rollout is at the top, the current page
/// is in the middle, and the keyboard shortcuts are at the bottom.
fn screen(model: &Model, now: Timestamp, paint: Paint, height: usize) -> Vec<Line<'static>> {
    let mut below = foot(model, now, paint);
    below.drain(..below.len().saturating_sub(height));
    let share = if model.page == Page::Nodes { 3 } else { 4 };
    let mut screen = head(&model.rollout, now, paint, (height / share).max(1));
    screen.truncate(height.saturating_sub(below.len()));
    let room = height.saturating_sub(screen.len() + below.len());
    let mut page = match &model.page {
        Page::Nodes => nodes(model, now, paint, room),
        Page::Log { below } => log(model, *below, paint, room),
        Page::Question { preview, above, .. } => scrolled(preview, *above, paint, room),
        Page::Help { above } => scrolled(HELP, *above, paint, room),
    };
    page.resize(room, Line::default());
    screen.append(&mut page);
    screen.append(&mut below);
    screen
}

/// Draws the top of the screen: what the rollout waits for, its progress, and its expected end.
/// `most` is the maximum number of lines. If the parts do not fit, the last ones are left out.
fn head(rollout: &RolloutView, now: Timestamp, paint: Paint, most: usize) -> Vec<Line<'static>> {
    let mut head = Vec::new();
    if let Some(mut standstill) = rollout.standstill(now) {
        // The advice for the operator gets its own lines, so that it is never cut off.
        let help = paint.paint(Tone::Strong, &take(&mut standstill.help));
        let help = if help.is_empty() { Vec::new() } else { lines(&help, paint.columns()) };
        head = lines(&standstill.line(now, paint), paint.columns());
        cut(&mut head, REASON.min(most.saturating_sub(help.len())).max(1), MORE);
        head.extend(help);
    }
    for part in [rollout.headline(paint), progress(rollout, now, paint)] {
        let part = lines(&part, paint.columns());
        if !head.is_empty() && head.len() + part.len() > most {
            break;
        }
        head.extend(part);
    }
    head
}

/// Truncates `lines`. `most` is the maximum number of lines to keep. If lines were removed and
/// `most` is greater than 1, `mark` replaces the last remaining line.
fn cut(lines: &mut Vec<Line<'static>>, most: usize, mark: &'static str) {
    if lines.len() > most {
        lines.truncate(most);
        if let Some(last) = lines.last_mut().filter(|_| most > 1) {
            *last = Line::raw(mark);
        }
    }
}

/// Returns a progress bar that shows how many nodes are upgraded or, in a rollback, rolled back.
/// The rollout's elapsed time and expected end time follow the bar.
fn progress(rollout: &RolloutView, now: Timestamp, paint: Paint) -> String {
    let (count, total) = rollout.progress();
    let filled = BAR * count / total.max(1);
    let bar = paint.paint(Tone::Good, &"━".repeat(filled));
    let bar = bar + &paint.paint(Tone::Faint, &"╌".repeat(BAR.saturating_sub(filled)));
    let prepared = (rollout.phase == RolloutPhase::Preparing).then(|| {
        let prepared = rollout.nodes.iter().filter(|node| node.phase == NodePhase::Prepared).count();
        format!("{} prepared", counted(prepared, "node"))
    });
    let so_far = rollout.started_at.map(|at| format!("{} so far", elapsed(now.duration_since(at))));
    let times: Vec<String> =
        [prepared, so_far, rollout.expected_end_text(now)].into_iter().flatten().collect();
    format!("{bar} {}", times.join(", "))
}

/// Draws the bottom of the screen: the messages and the list of keyboard shortcuts.
fn foot(model: &Model, now: Timestamp, paint: Paint) -> Vec<Line<'static>> {
    const ANSWERS: &str = "y: yes. Any other key: no";
    let closes = model.closes_at.map(|at| {
        let left = at.duration_since(now).as_secs().max(0);
        format!("This view closes in {left} s, because the rollout has halted. Any key keeps it open.")
    });
    let messages = model.notice(now).into_iter().chain(closes.as_deref());
    let messages = messages.flat_map(|text| lines(&paint.paint(Tone::Notice, text), paint.columns()));
    let mut foot: Vec<Line<'static>> = messages.collect();
    let keys = match &model.page {
        Page::Nodes => keys(model, paint),
        Page::Log { .. } => "Up, Down, Page Up, Page Down: scroll. Any other key: back".to_owned(),
        Page::Question { order, .. } => {
            let whole = format!("{} {ANSWERS}", question(order));
            if fits(&whole, paint) {
                whole
            } else {
                foot.extend(lines(&paint.paint(Tone::Strong, &question(order)), paint.columns()));
                ANSWERS.to_owned()
            }
        }
        Page::Help { .. } => "Up, Down: scroll. Any other key: back".to_owned(),
    };
    foot.extend(lines(&paint.paint(Tone::Strong, &keys), None));
    foot
}

fn fits(text: &str, paint: Paint) -> bool {
    paint.columns().is_none_or(|columns| text.chars().count() <= columns)
}

/// Returns the line with the keyboard shortcuts that are available now. If the line is too wide for
/// the terminal, the selected node's name is left out. If the line is still too wide, shortcuts are
/// removed from its beginning.
fn keys(model: &Model, paint: Paint) -> String {
    let rollout = &model.rollout;
    let mut keys = Vec::new();
    keys.extend(rollout.accepted.resume.then_some(("r: resume", "")));
    keys.extend(rollout.accepted.pause.then_some(("p: pause", "")));
    if let Some(node) = model.focus() {
        let retry = rollout.can_retry(node).then_some("t: retry");
        keys.extend(retry.into_iter().chain(["l: log"]).map(|key| (key, node.name.as_str())));
    }
    keys.extend([("?: help", ""), ("q: close", "")]);
    let with_names: Vec<String> =
        keys.iter().map(|(key, name)| format!("{key} {name}").trim_end().to_owned()).collect();
    let with_names = with_names.join("   ");
    if fits(&with_names, paint) {
        return with_names;
    }
    let mut keys: Vec<&str> = keys.into_iter().map(|(key, _)| key).collect();
    while keys.len() > 1 && !fits(&keys.join("   "), paint) {
        keys.remove(0);
    }
    keys.join("   ")
}

/// Draws the page that shows the nodes, the command output of the selected node, and the newest
/// events.
fn nodes(model: &Model, now: Timestamp, paint: Paint, room: usize) -> Vec<Line<'static>> {
    let height = room.saturating_sub(DETAILS).max(room.div_ceil(2));
    let draw = if model.rollout.is_large() { summary } else { table };
    let mut page = draw(model, now, paint, height);
    let room = room.saturating_sub(page.len());
    let is_small = room < DETAILS;
    let failure = failure(model, paint, if is_small { room } else { room / 2 });
    let room = room.saturating_sub(failure.len());
    let for_events = if is_small { 0 } else { model.events.len().saturating_add(2).min(room / 2) };
    let output = output(model, now, paint, room.saturating_sub(for_events));
    let events = events(model, paint, room.saturating_sub(output.len()));
    page.extend(failure.into_iter().chain(output).chain(events));
    page
}

/// Draws a heading and these nodes. Also returns the row of the selected node, which is marked.
fn rows(
    model: &Model,
    nodes: &[&RolloutNodeView],
    now: Timestamp,
    paint: Paint,
) -> (Vec<Line<'static>>, Option<usize>) {
    const MARK: &str = "> ";
    let narrower = paint.columns().map(|columns| columns.saturating_sub(MARK.len()));
    let table = model.rollout.brief_table(nodes.iter().copied(), now);
    let mut rows = lines(&table.render(paint.with_columns(narrower)), None);
    let focus = model.focus().map(|node| node.name.as_str());
    let at = nodes.iter().position(|node| Some(node.name.as_str()) == focus).map(|at| at + 1);
    for (number, row) in rows.iter_mut().enumerate() {
        let mark = if Some(number) == at { MARK } else { "  " };
        row.spans.insert(0, mark.into());
    }
    (rows, at)
}

/// Draws the pools of a large rollout, and the part of [`Model::listed`] with the selected node.
fn summary(model: &Model, now: Timestamp, paint: Paint, height: usize) -> Vec<Line<'static>> {
    let mut shown = lines(&model.rollout.pool_table().render(paint), None);
    cut(&mut shown, height.saturating_sub(1) / 2, MORE);
    let visible = height.saturating_sub(shown.len() + 2).max(1);
    let (nodes, selected) = model.listed();
    let part = nodes.chunks(visible).nth(selected / visible).unwrap_or_default();
    let count = format!("  {} of {} nodes, the most urgent first (Up, Down):", part.len(), nodes.len());
    shown.extend(lines(&paint.paint(Tone::Faint, &count), None));
    shown.extend(rows(model, part, now, paint).0);
    shown.split_off(shown.len().saturating_sub(height))
}

/// Draws the table of the nodes in at most `height` lines, and marks the selected node. If there is
/// no room for all nodes, [`most_urgent`] chooses which nodes are shown.
fn table(model: &Model, now: Timestamp, paint: Paint, height: usize) -> Vec<Line<'static>> {
    let rollout = &model.rollout;
    let (mut rows, at) = rows(model, &rollout.nodes.iter().collect::<Vec<_>>(), now, paint);
    if rows.len() < height {
        rows.insert(0, Line::default());
    }
    if rows.len() <= height {
        return rows;
    }
    let has_heading = height > 3;
    let visible = height.saturating_sub(1 + usize::from(has_heading));
    let kept = most_urgent(rollout, at.unwrap_or(1), visible);
    let is_kept = |number: usize| if number == 0 { has_heading } else { kept.contains(&number) };
    let rows = rows.into_iter().enumerate().filter(|(number, _)| is_kept(*number)).map(|(_, row)| row);
    let count = format!("  {} of {} nodes:", kept.len(), rollout.nodes.len());
    let mut shown = lines(&paint.paint(Tone::Faint, &count), None);
    shown.extend(rows);
    shown.truncate(height);
    shown
}

/// Chooses the `count` most important nodes, and returns their positions, counted from 1. The
/// selected node has the highest priority. Next come the nodes that are changing or have failed.
/// Last come the nodes next to the selected node in the table.
fn most_urgent(rollout: &RolloutView, selected: usize, count: usize) -> BTreeSet<usize> {
    let urgency = |(number, node): &(usize, &RolloutNodeView)| {
        let distance = number.abs_diff(selected);
        let is_urgent = matches!(node.phase, NodePhase::Leased | NodePhase::Failed | NodePhase::Quarantined);
        (distance > 0, !is_urgent, distance)
    };
    let mut nodes: Vec<(usize, &RolloutNodeView)> = (1..).zip(&rollout.nodes).collect();
    nodes.sort_by_key(urgency);
    nodes.into_iter().take(count).map(|(number, _)| number).collect()
}

/// Draws the reason why the selected node has failed. Cuts off the end of the text if it needs more
/// than `room` lines.
fn failure(model: &Model, paint: Paint, room: usize) -> Vec<Line<'static>> {
    let failure = model.focus().and_then(|node| node.failure_line(paint));
    let mut shown = failure.map_or_default(|failure| lines(&failure, paint.columns()));
    if !shown.is_empty() && shown.len() < room {
        shown.insert(0, Line::default());
    }
    cut(&mut shown, room, MORE);
    shown
}

/// Draws the newest output lines of the command that runs on the selected node. If there is no
/// output, draws a message that says what the node's step is waiting for.
fn output(model: &Model, now: Timestamp, paint: Paint, room: usize) -> Vec<Line<'static>> {
    let Some(node) = model.focus() else { return Vec::new() };
    let output = &model.output;
    let command = output.command.as_ref().filter(|_| output.node == node.name);
    let command = command.filter(|command| {
        command.ended_at.is_none() || node.step.as_ref().is_some_and(|step| *step == command.step)
    });
    let what = command.map(|command| &command.command).or(node.step.as_ref());
    let title = what.map_or_else(|| node.name.clone(), |what| format!("{}: {what}", node.name));
    let mut shown: Vec<Line<'static>> = Vec::new();
    if command.is_some() {
        let newest = output.lines.iter().rev().take(room).rev();
        shown.extend(newest.map(|line| Line::raw(line.clone())));
    }
    if shown.is_empty()
        && node.failure.is_none()
        && let Some(last) = step_message(&model.rollout, node, now)
    {
        shown.extend(lines(last, paint.columns()));
    }
    section(&title, shown, paint, room)
}

/// The last message of the node's step, such as the pods that a drain waits for. `None` if the top
/// of the screen already shows this message.
fn step_message<'a>(rollout: &RolloutView, node: &'a RolloutNodeView, now: Timestamp) -> Option<&'a str> {
    let standstill = rollout.standstill(now);
    let shown = |last: &&str| standstill.as_ref().is_some_and(|standstill| standstill.why.contains(*last));
    node.last_output.as_deref().filter(|last| !shown(last))
}

fn events(model: &Model, paint: Paint, room: usize) -> Vec<Line<'static>> {
    // Leave out the `step-started` events, because the table already shows the current steps.
    let events = model.events.iter().filter(|event| event.kind != "step-started");
    let shown = events.flat_map(|event| {
        let tone = if event.kind.ends_with("-failed") { Tone::Bad } else { Tone::Plain };
        let text = format!("{} {}", time_of_day(event.time), paint.paint(tone, &event.text));
        lines(&text, paint.columns())
    });
    section("Events (UTC)", shown.collect(), paint, room)
}

/// Draws a section of the screen: an empty line, the title, and the lines in `shown`. If there is
/// too little room, only the last lines of `shown` are drawn. Returns no lines if there is nothing
/// to show.
fn section(title: &str, mut shown: Vec<Line<'static>>, paint: Paint, room: usize) -> Vec<Line<'static>> {
    let room = room.saturating_sub(2);
    if room == 0 || shown.is_empty() {
        return Vec::new();
    }
    shown.drain(..shown.len().saturating_sub(room));
    let title = lines(&paint.paint(Tone::Strong, title), None);
    [Line::default()].into_iter().chain(title).chain(shown).collect()
}

/// Draws the output of the selected node's newest command. `below` is the number of lines by which
/// the operator has scrolled up from the end.
fn log(model: &Model, below: usize, paint: Paint, room: usize) -> Vec<Line<'static>> {
    let Some(node) = model.focus() else { return Vec::new() };
    let output = &model.output;
    if output.node != node.name {
        return scrolled(&format!("Reading the output on {}", node.name), 0, paint, room);
    }
    let title = match &output.command {
        Some(command) => format!("{}: {}", node.name, command.command),
        None if output.lines.is_empty() => format!("There is no output on {} yet.", node.name),
        None => format!("Cannot read the output of the commands on {}:", node.name),
    };
    let room = room.saturating_sub(2);
    // There may be thousands of lines, so only the visible lines are wrapped.
    let mut shown = Vec::new();
    for line in output.lines.iter().rev().skip(below) {
        if shown.len() >= room {
            break;
        }
        shown.extend(lines(line, paint.columns()).into_iter().rev());
    }
    shown.truncate(room);
    shown.reverse();
    let title = lines(&paint.paint(Tone::Strong, &title), None);
    [Line::default()].into_iter().chain(title).chain(shown).collect()
}

/// Draws `text`, scrolled down by `above` lines. If lines are hidden, a hint shows which key
/// scrolls to them.
fn scrolled(text: &str, above: usize, paint: Paint, room: usize) -> Vec<Line<'static>> {
    let rest: Vec<&str> = text.lines().skip(above).collect();
    let mut shown = lines(&rest.join("\n"), paint.columns());
    if above > 0 {
        shown.insert(0, Line::raw("… (Up)"));
    } else if shown.len() < room {
        shown.insert(0, Line::default());
    }
    cut(&mut shown, room, "… (Down)");
    shown
}
