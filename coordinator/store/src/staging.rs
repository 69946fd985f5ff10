//! Lets many changes of a rollout share one commit.
//!
//! A staged change is in memory at once, so that the next change builds on it. [`Saved::flush`]
//! stores all staged changes in one batch, or takes them all back. Until then, nothing that depends
//! on them may leave the coordinator.

use std::collections::BTreeMap;

use liftlock_core::rollout::Rollout;
use liftlock_proto::name::FencingToken;

use super::records::{Change, Saved, history_key, put_fence, put_rollout};
use super::{Batch, Store, StoreError};

/// The values that staged changes have replaced.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    fence: FencingToken,
    rollouts: BTreeMap<u64, Rollout>,
    /// The sequence number of the first staged history record.
    next_sequence: u64,
}

impl Saved {
    /// Stages a change to the fence, the history and existing rollouts. A change to anything else is
    /// rare, and is stored at once, as by [`Saved::commit`]. Only that can fail.
    pub fn stage(&mut self, store: &dyn Store, change: Change) -> Result<(), StoreError> {
        if !self.can_take_back(&change) {
            return self.commit(store, change);
        }
        let (fence, next_sequence) = (self.fence, self.next_sequence());
        let stored = self.stored.get_or_insert(Stored { fence, rollouts: BTreeMap::new(), next_sequence });
        for (number, rollout) in
            change.rollouts.keys().filter_map(|number| self.rollouts.get_key_value(number))
        {
            stored.rollouts.entry(*number).or_insert_with(|| rollout.clone());
        }
        self.apply(change);
        Ok(())
    }

    /// Stores the staged changes durably. After an error, `self` is as it was before the first of them.
    pub fn flush(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        let Some(stored) = self.stored.take() else { return Ok(()) };
        self.batch_since(&stored).and_then(|batch| store.commit(&batch)).inspect_err(|_| {
            (stored.next_sequence..self.next_sequence()).for_each(|number| self.forget(number));
            self.fence = stored.fence;
            self.rollouts.extend(stored.rollouts);
        })
    }

    fn can_take_back(&self, change: &Change) -> bool {
        // Every field is named, so that a new one cannot be forgotten.
        let Change {
            fence: _,
            history: _,
            rollouts,
            tokens,
            revocations,
            unenrolled,
            enrolled: None,
            approved: None,
            acted_on: None,
            object: None,
            releases: None,
        } = change
        else {
            return false;
        };
        tokens.is_empty()
            && revocations.is_empty()
            && unenrolled.is_empty()
            && rollouts.keys().all(|number| self.rollouts.contains_key(number))
    }

    fn batch_since(&self, stored: &Stored) -> Result<Batch, StoreError> {
        let mut batch = Batch::default();
        if self.fence != stored.fence {
            put_fence(&mut batch, self.fence)?;
        }
        for (number, before) in &stored.rollouts {
            put_rollout(&mut batch, *number, Some(before), self.rollouts.get(number).unwrap_or(before))?;
        }
        for (sequence, record) in self.history.range(stored.next_sequence..) {
            batch.put(history_key(*sequence), record)?;
        }
        Ok(batch)
    }
}
