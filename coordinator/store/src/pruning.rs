//! Removes old records when a new rollout starts.
//!
//! All records are in memory. Without a limit, the coordinator of a large cluster would need more
//! memory with every upgrade.
//!
//! Pruning keeps the fencing tokens of all granted leases ([`Granted`]). Otherwise, if an agent
//! reported a pruned lease, the coordinator would wrongly conclude that the store was restored from
//! an older copy. Pruning also keeps the `fence-raised` records, which note the unknown leases that
//! agents have reported.
//!
//! The store also keeps its records of the `UpgradePlan` objects that have started a rollout.
//! Otherwise an old object could start a second rollout.

use liftlock_core::history::HistoryKind;
use liftlock_proto::name::FencingToken;
use serde::{Deserialize, Serialize};

use super::records::{Saved, history_key, keys_of};
use super::{Batch, Store, StoreError};

pub(super) const GRANTED_KEY: &str = "granted";

/// Limits on how many old records the store keeps.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetentionLimits {
    /// The limit for the total number of nodes in all stored rollouts. If the total is higher,
    /// rollouts are removed, oldest first. All rollouts of the newest upgrade path are always kept.
    pub(super) nodes: usize,
    /// The number of history records to keep. The oldest records are removed first.
    pub(super) records: usize,
}

impl Default for RetentionLimits {
    /// The default limits are high enough to keep the last four upgrades of a cluster with 5,000
    /// nodes. Kubernetes supports no larger clusters.
    fn default() -> Self {
        Self { nodes: 20_000, records: 500_000 }
    }
}

/// The fencing tokens of leases that were granted but are no longer recorded in the history. The
/// tokens are stored as ranges (first token, last token), in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Granted(Vec<(u64, u64)>);

impl Granted {
    /// Returns whether `lease` was granted and its records have since been pruned from the history.
    pub(super) fn contains(&self, lease: FencingToken) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&lease.0))
    }

    /// Adds the fencing token of a lease. The token must be higher than all tokens that were added
    /// before.
    fn push(&mut self, lease: FencingToken) {
        match self.0.last_mut() {
            Some((_, last)) if *last + 1 == lease.0 => *last = lease.0,
            _ => self.0.push((lease.0, lease.0)),
        }
    }
}

impl Saved {
    /// Removes the records that exceed the limits in `self.kept`. The removal is durable.
    pub(super) fn prune(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        let first_kept = self.first_kept_rollout(self.kept.nodes);
        let too_many = self.history.len().saturating_sub(self.kept.records);
        let records = self.history.iter().take(too_many);
        let past: Vec<u64> = records
            .filter(|(_, record)| record.kind != HistoryKind::FenceRaised)
            .map(|(number, _)| *number)
            .collect();
        let mut batch = Batch::default();
        for (number, rollout) in self.rollouts.range(..first_kept) {
            keys_of(*number, rollout)?.into_iter().for_each(|key| batch.remove(key));
        }
        for number in &past {
            batch.remove(history_key(*number));
        }
        if batch.is_empty() {
            return Ok(());
        }
        let mut granted = self.granted.clone();
        let gone = past.iter().filter_map(|number| self.history.get(number));
        gone.filter(|record| record.kind == HistoryKind::LeaseGranted)
            .filter_map(|record| record.token)
            .for_each(|lease| granted.push(lease));
        batch.put(GRANTED_KEY.to_owned(), &granted)?;
        store.commit(&batch)?;
        self.rollouts = self.rollouts.split_off(&first_kept);
        for number in past {
            self.forget(number);
        }
        self.granted = granted;
        Ok(())
    }

    /// Returns the number of the oldest rollout to keep. Keeps the newest rollouts whose node
    /// counts add up to at most `nodes`, and always the whole newest upgrade path.
    fn first_kept_rollout(&self, nodes: usize) -> u64 {
        let Some((newest, rollout)) = self.newest() else { return 0 };
        let path = newest.saturating_sub(u64::from(rollout.path.stop.saturating_sub(1)));
        let newest_first = self.rollouts.iter().rev().scan(0, |upgraded, (number, rollout)| {
            *upgraded += rollout.plan.nodes.len();
            (*upgraded <= nodes).then_some(*number)
        });
        newest_first.last().unwrap_or(newest).min(path)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use liftlock_core::history::HistoryRecord;
    use liftlock_core::rollout::path_progress::PathProgress;

    use super::super::records::tests::rollout;
    use super::*;
    use crate::memory::MemoryStore;
    use crate::records::Change;

    fn record(kind: HistoryKind, lease: u64) -> HistoryRecord {
        let token = Some(FencingToken(lease));
        HistoryRecord {
            at_ms: lease,
            kind,
            plan: None,
            node: None,
            token,
            operator: None,
            text: String::new(),
        }
    }

    /// Adds one rollout to the store for each number in `rollouts`. The number is the rollout's
    /// node count. Each rollout has one lease with three history records: `LeaseGranted`,
    /// `StepStarted` and `LeaseEnded`.
    fn filled(store: &Arc<MemoryStore>, rollouts: &[u32]) -> Saved {
        let mut saved = Saved::load(store).unwrap();
        for (number, nodes) in (1..).zip(rollouts) {
            let kinds = [HistoryKind::LeaseGranted, HistoryKind::StepStarted, HistoryKind::LeaseEnded];
            let history = kinds.map(|kind| record(kind, number)).into();
            let rollouts = [(number, rollout(*nodes))].into();
            saved.commit(store, Change { rollouts, history, ..Change::default() }).unwrap();
        }
        saved
    }

    fn prune(saved: &mut Saved, store: &Arc<MemoryStore>, kept: RetentionLimits) {
        saved.kept = kept;
        saved.prune(store).unwrap();
    }

    fn numbers(saved: &Saved) -> Vec<u64> {
        saved.rollouts.keys().copied().collect()
    }

    // Invariant: SIZE-2
    #[test]
    fn starting_a_rollout_prunes_the_oldest_records() {
        let store = Arc::new(MemoryStore::default());
        let mut saved = filled(&store, &[3, 3, 4, 2]);
        saved.kept = RetentionLimits { nodes: 9, records: 5 };
        let fifth = Change { rollouts: [(5, rollout(1))].into(), ..Change::default() };
        saved.commit(&store, fifth).unwrap();
        assert_eq!(numbers(&saved), [2, 3, 4, 5]);
        assert_eq!(saved.history.keys().copied().collect::<Vec<_>>(), [8, 9, 10, 11, 12]);
        saved.kept = RetentionLimits::default();
        assert_eq!(format!("{saved:?}"), format!("{:?}", Saved::load(&store).unwrap()));
        let of_the_first =
            store.load().unwrap().into_keys().filter(|key| key.starts_with("rollout/0000000001"));
        assert_eq!(of_the_first.count(), 0);
    }

    // Invariant: SIZE-2
    #[test]
    fn store_remembers_granted_leases_after_their_history_is_pruned() {
        let store = Arc::new(MemoryStore::default());
        let mut saved = filled(&store, &[1, 1, 1]);
        let found = vec![record(HistoryKind::FenceRaised, 7), record(HistoryKind::LeaseGranted, 8)];
        saved.commit(&store, Change { history: found, ..Change::default() }).unwrap();
        let known =
            |saved: &Saved| (1..=9).filter(|lease| saved.granted(FencingToken(*lease))).collect::<Vec<_>>();
        let before = known(&saved);
        assert_eq!(before, [1, 2, 3, 8]);
        prune(&mut saved, &store, RetentionLimits { nodes: 9, records: 0 });
        assert_eq!(
            saved.history.values().map(|record| record.kind).collect::<Vec<_>>(),
            [HistoryKind::FenceRaised]
        );
        for saved in [saved, Saved::load(&store).unwrap()] {
            assert_eq!(known(&saved), before);
            assert_eq!(saved.history_of(FencingToken(7)).count(), 1);
        }
    }

    // Invariant: SIZE-2
    #[test]
    fn pruning_keeps_all_rollouts_of_the_newest_upgrade_path() {
        let store = Arc::new(MemoryStore::default());
        let mut saved = filled(&store, &[5, 5, 5, 5]);
        prune(&mut saved, &store, RetentionLimits { nodes: 12, records: 99 });
        assert_eq!(numbers(&saved), [3, 4]);
        prune(&mut saved, &store, RetentionLimits { nodes: 1, records: 99 });
        assert_eq!(numbers(&saved), [4]);

        let mut saved = filled(&Arc::new(MemoryStore::default()), &[5, 5, 5, 5]);
        let path = PathProgress { stop: 3, ..PathProgress::default() };
        let third = rollout(5).with_path(path);
        saved.commit(&store, Change { rollouts: [(4, third)].into(), ..Change::default() }).unwrap();
        prune(&mut saved, &store, RetentionLimits { nodes: 1, records: 99 });
        assert_eq!(numbers(&saved), [2, 3, 4]);
    }
}
