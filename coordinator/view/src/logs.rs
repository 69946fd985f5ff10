//! Shows the output of the commands that were run on a node during its steps.

use std::fmt::Write as _;

use jiff::Timestamp;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::time::{format_duration, format_timestamp, from_unix_ms, seconds};
use crate::{View, non_empty};

/// The commands whose output the node has kept.
#[derive(Debug, Serialize)]
pub struct LogsView {
    /// The node's name.
    pub node: String,
    /// The fencing token of the node's current lease; null if the node has no lease.
    pub fencing_token: Option<u64>,
    /// The commands, oldest first.
    pub commands: Vec<CommandView>,
}

/// One command that a step ran.
#[derive(Debug, Serialize)]
pub struct CommandView {
    /// The id used to request this command's output from the agent.
    #[serde(skip)]
    pub name: String,
    /// The plan that contains the step.
    pub plan: String,
    /// The name of the step that ran the command.
    pub step: String,
    /// The attempt number: 1 for the step's first run of this command, 2 for its second run, and so
    /// on.
    pub attempt: u32,
    /// The fencing token of the lease under which the command ran. Null for a command that prepared
    /// the node before the lease began.
    pub fencing_token: Option<u64>,
    /// The command with its arguments.
    pub command: String,
    /// The time at which the command started.
    pub started_at: Option<Timestamp>,
    /// The time at which the command ended; null while it runs.
    pub ended_at: Option<Timestamp>,
    /// How the command ended, such as `exit status 0`; null while it runs.
    pub result: Option<String>,
    /// Whether the command ended with an error.
    pub failed: bool,
    /// The command's output; null if the output was not requested for this command.
    pub output: Option<String>,
    /// How long the command ran, in seconds; null while it runs.
    #[serde(rename = "duration_s")]
    pub duration: Option<f64>,
}

impl LogsView {
    /// Creates the view. By default, the view shows the output of only the newest command. If the
    /// user asked for one step (`of_step` is true), the view lists that step's commands from the
    /// newest plan, and shows the output of each.
    pub fn new(node: &NodeName, message: v1::Commands, of_step: bool) -> Self {
        let mut commands: Vec<CommandView> = message.commands.into_iter().map(Into::into).collect();
        if of_step && let Some(plan) = commands.last().map(|newest| newest.plan.clone()) {
            commands.retain(|command| command.plan == plan);
            commands.iter_mut().for_each(CommandView::request_output);
        }
        if let Some(newest) = commands.last_mut() {
            newest.request_output();
        }
        Self { node: node.to_string(), fencing_token: token(message.fencing_token), commands }
    }
}

fn token(token: u64) -> Option<u64> {
    Some(token).filter(|&token| token > 0)
}

impl From<v1::CommandEntry> for CommandView {
    fn from(entry: v1::CommandEntry) -> Self {
        let ran = entry.ended_at_ms.saturating_sub(entry.started_at_ms);
        Self {
            name: entry.name,
            plan: entry.plan_id,
            step: entry.step,
            attempt: entry.attempt,
            fencing_token: token(entry.fencing_token),
            command: entry.command,
            started_at: from_unix_ms(entry.started_at_ms),
            ended_at: from_unix_ms(entry.ended_at_ms),
            result: non_empty(entry.result),
            failed: entry.failed,
            output: None,
            duration: (entry.ended_at_ms > 0).then(|| seconds(ran)),
        }
    }
}

impl CommandView {
    fn request_output(&mut self) {
        self.output = Some(String::new());
    }

    /// A line with the command, as in a shell: `$ kubeadm upgrade node`.
    pub fn heading(&self, paint: Paint) -> String {
        paint.paint(Tone::Strong, &paint.unbreakable(&format!("$ {}", self.command))) + "\n"
    }

    /// The start time, the step and the result of the command.
    pub fn summary(&self, paint: Paint) -> String {
        let attempt = if self.attempt > 1 { format!(" (attempt {})", self.attempt) } else { String::new() };
        let result = self.result.as_deref().unwrap_or("running");
        let result = paint.paint(if self.failed { Tone::Bad } else { Tone::Plain }, result);
        let duration =
            self.duration.map_or_default(|duration| format!(" after {}", format_duration(duration)));
        format!("{}  {}{attempt}  {result}{duration}\n", format_timestamp(self.started_at), self.step)
    }
}

/// Shows the command's output, or the part of it that was fetched. If `output` is `None`, shows a
/// summary of the command instead.
impl View for CommandView {
    fn table(&self, paint: Paint) -> String {
        match &self.output {
            // Replace tabs with spaces. Otherwise they would be escaped as control characters.
            Some(output) => paint.unbreakable(&output.replace('\t', "    ")),
            None => self.summary(paint),
        }
    }
}

impl View for LogsView {
    fn table(&self, paint: Paint) -> String {
        if self.commands.is_empty() {
            // The agent runs a command even if it cannot store the output. So missing output does
            // not mean that no step has run.
            return format!(
                "No command output is stored on {0}. `liftlock history {0}` shows whether steps have run \
                 there.\n",
                self.node
            );
        }
        let mut text = String::new();
        for command in &self.commands {
            if command.output.is_some() {
                let _ = write!(text, "{}{}", command.heading(paint), command.table(paint));
            }
            text.push_str(&command.summary(paint));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{Format, render};

    fn entry(step: &str, plan: &str, attempt: u32, ended_at_ms: u64) -> v1::CommandEntry {
        v1::CommandEntry {
            name: format!("{plan}.{step}.{attempt}"),
            plan_id: plan.to_owned(),
            step: step.to_owned(),
            attempt,
            fencing_token: 7,
            command: format!("run {step}"),
            started_at_ms: 1_767_268_800_000,
            ended_at_ms,
            result: if ended_at_ms > 0 { "exit status 0".to_owned() } else { String::new() },
            failed: false,
        }
    }

    fn view(commands: Vec<v1::CommandEntry>, of_step: bool) -> LogsView {
        let message = v1::Commands { commands, fencing_token: 7 };
        let mut view = LogsView::new(&"cp1".parse().unwrap(), message, of_step);
        for output in view.commands.iter_mut().filter_map(|command| command.output.as_mut()) {
            output.push_str("\tone\u{1b}[2J\ntwo\n");
        }
        view
    }

    /// The older commands are listed without their output.
    #[test]
    fn logs_show_the_output_of_only_the_newest_command() {
        let ended = 1_767_268_861_000;
        let commands = vec![entry("pull-images", "p-1", 1, ended), entry("install-kubeadm", "p-1", 2, 0)];
        assert_eq!(
            render(&view(commands, false), Format::Table, Paint::OFF).unwrap(),
            "2026-01-01T12:00:00Z  pull-images  exit status 0 after 61.0 s\n\
             $ run install-kubeadm\n    one\\u{1b}[2J\ntwo\n\
             2026-01-01T12:00:00Z  install-kubeadm (attempt 2)  running\n"
        );
    }

    /// Even if no output is stored, steps may have run on the node, for example while its disk was
    /// full. `liftlock history` shows whether they did.
    #[test]
    fn logs_command_suggests_liftlock_history_if_no_output_is_stored() {
        assert_eq!(
            render(&view(Vec::new(), false), Format::Table, Paint::OFF).unwrap(),
            "No command output is stored on cp1. `liftlock history cp1` shows whether steps have run \
             there.\n"
        );
    }

    #[test]
    fn step_logs_contain_only_commands_from_the_newest_plan() {
        let commands = ["p-1", "p-2", "p-2"].map(|plan| entry("install-kubeadm", plan, 1, 1_767_268_861_000));
        let view = view(commands.into(), true);
        assert_eq!(view.commands.len(), 2);
        assert!(view.commands.iter().all(|command| command.plan == "p-2" && command.output.is_some()));
    }
}
