//! Leaves out of a message what the receiver knows from the previous message of the same stream.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};

use prost::Message;

use crate::v1;
use crate::workload::WorkloadName;

/// What an agent has last reported about the cluster in one session. It keeps only hashes, because
/// an idle agent should need little memory.
#[derive(Debug, Default)]
pub struct SentFacts {
    /// Its random key keeps a user of the cluster from hiding a change behind an equal hash.
    hasher: RandomState,
    last: Option<Hashes>,
}

#[derive(Debug, Default)]
struct Hashes {
    nodes: BTreeMap<String, u64>,
    workloads: BTreeMap<WorkloadName, u64>,
}

impl SentFacts {
    /// Removes the Nodes and workloads that have not changed since the previous call. Call this for
    /// all further facts of the session, in the order in which they are sent.
    pub fn reduce(&mut self, facts: &mut v1::NodeFacts) {
        let last = self.last.take();
        let Some(cluster) = &mut facts.cluster else { return };
        let (is_first, mut last) = (last.is_none(), last.unwrap_or_default());
        let nodes = self.keep_changed(&mut cluster.nodes, &mut last.nodes, |node| node.name.clone());
        let workloads = cluster.health.as_mut().map(|health| {
            self.keep_changed(&mut health.workloads, &mut last.workloads, |one| one.workload.clone().into())
        });
        cluster.removed = (!is_first).then(|| v1::Removed {
            nodes: last.nodes.into_keys().collect(),
            workloads: last.workloads.into_keys().map(Into::into).collect(),
        });
        self.last = Some(Hashes { nodes, workloads: workloads.unwrap_or_default() });
    }

    /// Returns the hashes of all `entries`. Afterwards `last` has only the entries that are gone.
    fn keep_changed<K: Ord, M: Message>(
        &self,
        entries: &mut Vec<M>,
        last: &mut BTreeMap<K, u64>,
        key: impl Fn(&M) -> K,
    ) -> BTreeMap<K, u64> {
        let mut hashes = BTreeMap::new();
        entries.retain(|entry| {
            let (key, hash) = (key(entry), self.hasher.hash_one(entry.encode_to_vec()));
            let has_changed = last.remove(&key) != Some(hash);
            hashes.insert(key, hash);
            has_changed
        });
        hashes
    }
}

impl v1::Rollout {
    /// This state without its plan, and without the nodes that are as in `last`. `last` must be an
    /// earlier state of the same rollout.
    #[must_use]
    pub fn changes_since(mut self, last: &Self) -> Self {
        let mut before = last.nodes.iter();
        self.nodes.retain(|node| before.next() != Some(node));
        Self { plan: None, ..self }
    }

    /// Takes over the next message of a watch, which is whole or comes from [`Self::changes_since`].
    pub fn update(&mut self, next: Self) {
        let last = std::mem::replace(self, next);
        if self.plan.is_some() {
            return;
        }
        let mut changed: HashMap<_, _> = self.nodes.drain(..).map(|node| (node.name.clone(), node)).collect();
        self.nodes = last.nodes.into_iter().map(|node| changed.remove(&node.name).unwrap_or(node)).collect();
        self.plan = last.plan;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watcher_gets_the_whole_rollout_from_its_changes() {
        let rollout = |step: &str| {
            let node = |(name, step): (&str, &str)| v1::RolloutNode {
                name: name.to_owned(),
                step: step.to_owned(),
                ..Default::default()
            };
            let nodes = [("w3", ""), ("w1", step), ("w2", "")].map(node).into();
            v1::Rollout {
                plan: Some(v1::Plan::default()),
                nodes,
                reason: step.to_owned(),
                ..Default::default()
            }
        };
        let mut seen = v1::Rollout::default();
        seen.update(rollout("drain"));
        let changes = rollout("").changes_since(&seen);
        assert_eq!((&changes.plan, changes.nodes.len()), (&None, 1));
        seen.update(changes);
        assert_eq!(seen, rollout(""));
    }
}
