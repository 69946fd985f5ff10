//! Defines which faults a test can inject into a simulated node, and when they occur.

use super::world::World;

/// A fault that happens immediately before a change on a simulated node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The change fails once.
    Fails,
    /// Kills the command that is making the change. Files that the command has already moved stay
    /// where they are. If no command is involved, this fault acts like [`Self::Fails`].
    ChildDies,
    /// The agent's process ends. Its commands continue.
    AgentDies,
    /// The machine loses power: the agent, its commands, the kubelet and the containers stop at
    /// once. Each unsynced file suffers its own [`Loss`](crate::Loss).
    PowerFails,
}

/// An observer that is called before every change. The observer can return a fault, which then
/// happens instead of the change.
pub trait Watch: Send + Sync {
    /// Returns a fault to inject in place of `change`, or `None` to let the change happen. `world`
    /// is the state before the change.
    fn before(&self, world: &World, node: &str, change: &str) -> Option<Fault>;
}

/// A defect that the simulation puts into a snapshot of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotFault {
    /// One bit of the snapshot is flipped.
    Flipped,
    /// The end of the snapshot is missing, although the stream ended without an error.
    CutOff,
    /// The database is damaged before the snapshot is taken, so the snapshot's checksum is still
    /// correct.
    CorruptAtSource,
    /// The snapshot is older than the member's current data.
    Behind,
}

/// The state of fault injection: the planned fault, the change that triggered a fault, and a log of
/// all changes on the nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct Faults {
    armed: Option<Armed>,
    struck: Option<String>,
    changes: Vec<(String, String)>,
}

#[derive(Debug, Clone)]
struct Armed {
    node: String,
    /// Selects the change to the node at which the fault occurs: 1 is the next change, 2 the one
    /// after it, and so on.
    nth: usize,
    fault: Fault,
}

impl Faults {
    pub(super) fn arm(&mut self, node: &str, nth: usize, fault: Fault) {
        self.struck = None;
        self.armed = Some(Armed { node: node.to_owned(), nth, fault });
    }

    pub(super) fn struck(&self) -> Option<String> {
        self.struck.clone()
    }

    /// Counts a change that is about to be made. Returns the fault planned for this change, if any.
    /// If there is one, the caller must inject the fault and skip the change.
    pub(super) fn before(&mut self, node: &str, change: &str) -> Option<Fault> {
        if let Some(armed) = &mut self.armed
            && armed.node == node
        {
            armed.nth = armed.nth.saturating_sub(1);
            if armed.nth == 0 {
                let fault = armed.fault;
                self.armed = None;
                self.struck = Some(change.to_owned());
                return Some(fault);
            }
        }
        self.changes.push((node.to_owned(), change.to_owned()));
        None
    }

    /// The changes that were made to `node`, oldest first.
    pub(super) fn changes<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a str> {
        self.changes.iter().filter(move |(on, _)| on == node).map(|(_, change)| change.as_str())
    }
}
