//! Keeps the next node waiting until storage has recovered from the previous one.

use liftlock_proto::name::NodeName;
use liftlock_proto::v1::StorageFacts;

use super::hold::Hold;
use crate::plan::gates::storage::{DEGRADED, described};

impl Hold {
    /// Checks a report that arrived `settled_ms` after the last lease had started or ended. Rook
    /// checks Ceph only once a minute, so its word may be older than the harm.
    pub fn by_storage(next: &NodeName, storage: &StorageFacts, settled_ms: u64) -> Option<Self> {
        let unread = (!storage.unread.is_empty()).then(|| storage.unread.clone());
        let is_stale = storage.age_s.is_some_and(|age_s| u64::from(age_s) * 1000 > settled_ms);
        let stale = || {
            "Rook has not checked Ceph again yet. Note: Its operator usually does so once a minute".to_owned()
        };
        let found = unread.or_else(|| described(&storage.degraded)).or_else(|| is_stale.then(stale))?;
        let found = format!("{found}. Hint: To let {next} go down anyway, run `liftlock retry {next}`");
        Some(Self::Gate { name: DEGRADED.name, found })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Invariant: HOLD-9
    #[test]
    fn good_health_counts_only_if_it_was_checked_after_the_last_lease() {
        let next = "w1".parse().unwrap();
        let checked = |age_s| StorageFacts { age_s, ..StorageFacts::default() };
        assert!(Hold::by_storage(&next, &checked(Some(30)), 29_000).is_some());
        assert_eq!(Hold::by_storage(&next, &checked(Some(30)), 30_000), None);
        assert_eq!(Hold::by_storage(&next, &checked(None), 0), None, "there is no Ceph");
    }
}
