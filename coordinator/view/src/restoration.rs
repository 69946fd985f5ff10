//! The commands that restore etcd.

use std::fmt::Write as _;

use liftlock_core::restoration::{Instruction, Loss, Snapshot, Stage, Until};
use liftlock_proto::name::NodeName;
use serde::Serialize;

use crate::View;
use crate::paint::{Paint, Tone};

/// The result of `liftlock etcd restore`: instructions for the operator.
#[derive(Debug, Serialize)]
pub struct RestorationView {
    /// How etcd is restored: `restore-cluster` or `replace-member`.
    pub way: &'static str,
    /// The node whose etcd member is replaced; null if all members are restored.
    pub member: Option<String>,
    /// The snapshot from which etcd is restored. Null if the restore only replaces one member.
    pub snapshot: Option<SnapshotView>,
    /// A sentence that says which data is lost when etcd is restored.
    pub loss: Option<String>,
    /// The number of etcd revisions that the restore loses; null if unknown.
    pub lost_revisions: Option<u64>,
    /// The stages of the restore, in order. Each stage must be finished before the next one starts.
    pub stages: Vec<StageView>,
}

/// The snapshot from which etcd is restored. Liftlock has tested that the snapshot can be restored.
#[derive(Debug, Serialize)]
pub struct SnapshotView {
    /// The node that has the backup.
    pub node: String,
    /// The backup's name.
    pub backup: String,
    /// The snapshot's path on the node.
    pub path: String,
    /// etcd's revision in the snapshot.
    pub revision: u64,
    /// The time at which the snapshot was taken.
    pub taken_at: String,
}

/// Instructions for one machine.
#[derive(Debug, Serialize)]
pub struct StageView {
    /// The purpose of the stage.
    pub title: String,
    /// The node to which the instructions apply; null for the operator's own machine.
    pub node: Option<String>,
    /// The instructions, in order.
    pub instructions: Vec<InstructionView>,
}

/// One instruction for the operator. It is either a command (`run`) or a manual task (`do`); the
/// other field is null.
#[derive(Debug, Serialize)]
pub struct InstructionView {
    /// The command with its arguments.
    pub run: Option<Vec<String>>,
    /// When to stop repeating the command. The value `succeeds` means: repeat until the command
    /// succeeds. The value `prints-nothing` means: repeat until it succeeds without output. Null if
    /// the command runs only once.
    pub until: Option<&'static str>,
    /// The description of a manual task; null if the instruction is a command.
    pub r#do: Option<String>,
}

impl RestorationView {
    /// Creates the output that explains how to restore all etcd members from one snapshot.
    pub fn restore(
        backup: &str,
        snapshot: &Snapshot,
        loss: Loss,
        loss_description: String,
        stages: Vec<Stage>,
    ) -> Self {
        Self {
            way: "restore-cluster",
            member: None,
            snapshot: Some(SnapshotView {
                node: snapshot.node.to_string(),
                backup: backup.to_owned(),
                path: snapshot.path.clone(),
                revision: snapshot.revision,
                taken_at: snapshot.taken_at.clone(),
            }),
            loss: Some(loss_description),
            lost_revisions: match loss {
                Loss::Nothing => Some(0),
                Loss::Revisions(count) => Some(count),
                Loss::AnotherHistory | Loss::RestoredSince | Loss::Unknown => None,
            },
            stages: stages.into_iter().map(Into::into).collect(),
        }
    }

    /// Creates the instructions for replacing one etcd member. The new member copies its data from
    /// the other members.
    pub fn replacement(node: &NodeName, stages: Vec<Stage>) -> Self {
        Self {
            way: "replace-member",
            member: Some(node.to_string()),
            snapshot: None,
            loss: None,
            lost_revisions: None,
            stages: stages.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<Stage> for StageView {
    fn from(Stage { title, node, instructions }: Stage) -> Self {
        let node = node.map(String::from);
        Self { title, node, instructions: instructions.into_iter().map(Into::into).collect() }
    }
}

impl From<Instruction> for InstructionView {
    fn from(instruction: Instruction) -> Self {
        let (run, until, r#do) = match instruction {
            Instruction::Run(argv) => (Some(argv), None, None),
            Instruction::Repeat(argv, Until::Succeeds) => (Some(argv), Some("succeeds"), None),
            Instruction::Repeat(argv, Until::PrintsNothing) => (Some(argv), Some("prints-nothing"), None),
            Instruction::Do(what) => (None, None, Some(what)),
        };
        Self { run, until, r#do }
    }
}

/// Quotes a word for the shell.
pub fn quoted(word: &str) -> String {
    // shlex also quotes these three characters. They mean nothing in an argument, and quotes around
    // every `--name=value` would make a command hard to read.
    let probe = word.replace(['=', ',', '%'], "-");
    if shlex::try_quote(&probe).is_ok_and(|quoted| quoted == probe) {
        return word.to_owned();
    }
    // Quoting fails only for a NUL that is not allowed.
    shlex::Quoter::new().allow_nul(true).quote(word).unwrap_or_default().into_owned()
}

impl View for RestorationView {
    fn table(&self, paint: Paint) -> String {
        let mut text = String::new();
        if let Some(loss) = &self.loss {
            let _ = writeln!(text, "{}", paint.paint(Tone::Notice, loss));
        }
        for (number, stage) in (1..).zip(&self.stages) {
            let place = stage.node.as_ref().map_or_else(String::new, |node| format!("on {node}: "));
            let title = format!("{number}. {place}{}", stage.title);
            let _ = writeln!(text, "{}", paint.paint(Tone::Strong, &title));
            for instruction in &stage.instructions {
                if let Some(argv) = &instruction.run {
                    let args: Vec<String> = argv.iter().map(|arg| quoted(arg)).collect();
                    let _ = writeln!(text, "{}", paint.unbreakable(&format!("   {}", args.join(" "))));
                }
                if let Some(until) = instruction.until {
                    let until = format!("   # repeat until it {}", until.replace('-', " "));
                    let _ = writeln!(text, "{}", paint.unbreakable(&until));
                }
                if let Some(what) = &instruction.r#do {
                    let _ = writeln!(text, "{}", paint.unbreakable(&format!("   # {what}")));
                }
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_commands_are_quoted_for_the_shell() {
        assert_eq!(quoted("--name=cp1"), "--name=cp1");
        assert_eq!(quoted("^(etcd|kube-apiserver)$"), "'^(etcd|kube-apiserver)$'");
        assert_eq!(quoted("it's"), r#""it's""#);
        assert_eq!(quoted("--peers=a={b,c}"), "'--peers=a={b,c}'");
        assert_eq!(quoted(""), "''");
    }
}
