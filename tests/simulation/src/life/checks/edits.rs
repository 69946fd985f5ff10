//! What the person has set is still there, unless they have accepted its loss.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_model::{Machine, World};

use crate::violation::{Invariant, Violation};

/// Something that a person has set on a node.
#[derive(Debug)]
pub(crate) enum Edit {
    /// The content of a file; `None` if they have removed it.
    File(Option<String>),
    /// A line in a file that kubeadm rewrites. `name` ends with the separator before the value.
    Setting {
        name: &'static str,
        value: String,
    },
    /// A renewed certificate. A still newer one is as good.
    Certificate,
    Cordon,
}

struct Entry {
    edit: Edit,
    at: Duration,
    may_be_lost: bool,
}

/// The person's last edit of each place, by node and path.
#[derive(Default)]
pub(crate) struct Edits(BTreeMap<(String, String), Entry>);

impl Entry {
    /// What is there instead of the edit; `None` if the edit is not lost.
    fn instead(&self, world: &World, node: &str, path: &str) -> Option<String> {
        let (object, machine) = (world.cluster.nodes.get(node)?, world.machine(node)?);
        let text = machine.disk.read(path.into()).map(String::from_utf8_lossy);
        // A failed kubeadm can leave one of its files missing or damaged. It is judged when it is back.
        let whole = || text.as_deref().filter(|text| !text.is_empty() && !machine.is_torn(path.into()));
        match &self.edit {
            Edit::File(content) => (text.as_deref() != content.as_deref()).then(|| format!("{text:?}")),
            Edit::Setting { name, value } => {
                // Of several values, the last one counts.
                let found = whole()?
                    .lines()
                    .rev()
                    .find_map(|line| Some(line.split_once(name)?.1.trim_matches(['"', '\''])));
                (found != Some(value)).then(|| format!("{found:?}"))
            }
            Edit::Certificate => {
                let issued_at = Machine::issued_at(whole()?.as_bytes()).unwrap_or_default();
                (issued_at.as_millis() < self.at.as_millis()).then(|| format!("the stale {text:?}"))
            }
            Edit::Cordon => (!object.unschedulable).then(|| "false".to_owned()),
        }
    }
}

impl Edits {
    /// Remembers an edit that the person has made at the time `at`.
    pub(crate) fn add(&mut self, node: &str, path: &str, edit: Edit, at: Duration) {
        self.0.insert((node.to_owned(), path.to_owned()), Entry { edit, at, may_be_lost: false });
    }

    /// The operator goes on despite `warning`, which accepts the loss of the edits that it names.
    pub(crate) fn accept_losses_in(&mut self, warning: &str) {
        for ((node, path), entry) in &mut self.0 {
            let name = match entry.edit {
                Edit::Setting { name, .. } => name.trim_end_matches([':', '=', ' ']),
                _ => path,
            };
            entry.may_be_lost |= warning.contains(name) && warning.contains(node);
        }
    }

    /// What the operator has accepted for one rollout does not count for the next.
    pub(crate) fn accept_no_loss(&mut self) {
        self.0.values_mut().for_each(|entry| entry.may_be_lost = false);
    }

    /// Forgets the edits that are not there any more.
    pub(crate) fn forget_lost(&mut self, world: &World) {
        self.0.retain(|(node, path), entry| entry.instead(world, node, path).is_none());
    }

    /// Fails if an edit is lost. The newest rollout has started at the time `began`.
    pub(crate) fn check(
        &mut self,
        world: &World,
        began: Duration,
        has_rolled_back: impl Fn(&str) -> bool,
    ) -> Result<(), Violation> {
        for ((node, path), entry) in self.0.iter().filter(|(_, entry)| !entry.may_be_lost) {
            let Some(found) = entry.instead(world, node, path) else { continue };
            // Whoever replaces a node gives up its files.
            if world.changes(node).any(|change| change.starts_with("start `kubeadm reset")) {
                continue;
            }
            let invariant = match entry.edit {
                Edit::Cordon => Invariant::Cordons,
                _ if !has_rolled_back(node) => Invariant::EditsStay,
                _ if entry.at < began => Invariant::OwnBackup,
                _ => Invariant::RollbackKeepsEdits,
            };
            let Entry { edit, at, .. } = entry;
            return Err(invariant.broken(format!(
                "{path} on {node} is {found}, but the person set {edit:?} at {}",
                at.as_secs()
            )));
        }
        self.forget_lost(world);
        Ok(())
    }
}
