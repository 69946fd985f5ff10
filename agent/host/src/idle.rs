//! Makes sure that only one task changes the node at a time. During a lease, this task is the
//! engine that runs the steps. Between leases, it can be housekeeping, such as the removal of old
//! backups.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};

/// A lock that lets only one task change the node at a time. That task either runs the steps of a
/// lease, or does housekeeping such as removing old backups. All clones of a `WorkLock` share the
/// same lock.
#[derive(Debug, Clone, Default)]
pub struct WorkLock(Arc<Mutex<()>>);

/// A guard for the [`WorkLock`] lock. The agent holds the guard while it runs the steps of a lease.
/// This blocks housekeeping, such as removing old backups.
#[derive(Debug)]
pub struct Busy(#[expect(dead_code, reason = "dropping the guard releases the lock")] OwnedMutexGuard<()>);

/// A lock guard. While it exists, the agent cannot start or run the steps of a lease.
#[derive(Debug)]
pub struct Idle(#[expect(dead_code, reason = "dropping the guard releases the lock")] OwnedMutexGuard<()>);

impl WorkLock {
    /// Takes the lock so that the engine can run the steps of a lease. First waits for housekeeping
    /// to finish. The wait is short, and the agent renews the lease meanwhile.
    pub async fn take(&self) -> Busy {
        Busy(Arc::clone(&self.0).lock_owned().await)
    }

    /// Takes the lock so that housekeeping can run. Returns `None` while a lease or another
    /// housekeeping task holds the lock.
    pub fn idle(&self) -> Option<Idle> {
        Arc::clone(&self.0).try_lock_owned().ok().map(Idle)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Housekeeping, such as the removal of old backups, never runs at the same time as a lease.
    // Invariant: BACKUP-3
    #[tokio::test]
    async fn housekeeping_and_a_lease_never_run_at_the_same_time() {
        let turn = WorkLock::default();
        let idle = turn.idle().unwrap();
        assert!(turn.take().now_or_never().is_none(), "a lease started during housekeeping");
        assert!(turn.idle().is_none());
        drop(idle);
        let busy = turn.take().await;
        assert!(turn.idle().is_none(), "housekeeping started during a lease");
        drop(busy);
        assert!(turn.idle().is_some());
    }
}
