//! Reads the commands out of Liftlock's messages.

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Purpose;
use liftlock_proto::version::KubernetesVersion;

/// A command that changes something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Command {
    Pause,
    Resume,
    Abort,
    Retry(NodeName),
    /// `None` stands for `--cluster`.
    Rollback(Option<NodeName>),
    /// With `--accept api-outage`.
    RollbackDespiteOutage(Option<NodeName>),
    Approve(Purpose),
    Apply(KubernetesVersion),
    Undo,
    Maintain,
    Untaint,
    Uncordon(Vec<String>),
    DeleteNodes(Vec<String>),
}

impl Command {
    /// Whether the command starts a new rollout.
    pub(super) fn plans(&self) -> bool {
        matches!(self, Self::Apply(_) | Self::Undo | Self::Maintain)
    }

    fn parse(line: &str) -> Option<Self> {
        let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        Some(match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["liftlock", "resume"] => Self::Resume,
            ["liftlock", "abort"] => Self::Abort,
            ["liftlock", "retry", node, ..] => Self::Retry(node.parse().ok()?),
            ["liftlock", "rollback", node, "--accept", "api-outage"] => {
                Self::RollbackDespiteOutage(node.parse().ok())
            }
            ["liftlock", "rollback", "--cluster", ..] => Self::Rollback(None),
            ["liftlock", "rollback", node, ..] => Self::Rollback(Some(node.parse().ok()?)),
            ["liftlock", "approve", "--rollback", ..] => Self::Approve(Purpose::RollBack),
            ["liftlock", "approve", ..] => Self::Approve(Purpose::Raise),
            ["liftlock", "plan" | "apply", version, ..] => Self::Apply(version.parse().ok()?),
            ["liftlock", "undo"] => Self::Undo,
            ["liftlock", "maintain", ..] => Self::Maintain,
            ["kubectl", "taint", ..] => Self::Untaint,
            ["kubectl", "uncordon", nodes @ ..] => Self::Uncordon(owned(nodes)),
            ["kubectl", "delete", "node", nodes @ ..] => Self::DeleteNodes(owned(nodes)),
            _ => return None,
        })
    }
}

/// The different commands that `text` has between backticks.
pub(super) fn commands_in(text: &str) -> Vec<Command> {
    let mut commands = Vec::new();
    for command in text.split('`').filter_map(Command::parse) {
        if !commands.contains(&command) {
            commands.push(command);
        }
    }
    commands
}
