//! Renews leases and takes the output of commands, without waiting for a decision or for the disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use liftlock_proto::frozen;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;

use super::sessions::clipped;
use super::{Keeper, KeeperError, Result};

/// The default time that a lease lasts without renewal, in milliseconds.
pub const LEASE_TTL_MS: u32 = 30_000;

/// The latest signs of life from the agents. They have a lock of their own.
pub(super) struct Heartbeats {
    lease_ttl_ms: AtomicU32,
    latest: Mutex<BTreeMap<NodeName, Latest>>,
}

#[derive(Default)]
struct Latest {
    at_ms: u64,
    output: Option<(v1::OutputKind, String)>,
}

impl Default for Heartbeats {
    fn default() -> Self {
        Self { lease_ttl_ms: LEASE_TTL_MS.into(), latest: Mutex::default() }
    }
}

impl Heartbeats {
    pub(super) fn lease_ttl_ms(&self) -> u32 {
        self.lease_ttl_ms.load(Ordering::Relaxed)
    }

    pub(super) fn seen(&self, node: &NodeName, at_ms: u64) {
        self.latest().entry(node.clone()).or_default().at_ms = at_ms;
    }

    /// When the node's agent sent its last message, in milliseconds since the Unix epoch.
    pub(super) fn last_seen_ms(&self, node: &NodeName) -> Option<u64> {
        Some(self.latest().get(node)?.at_ms)
    }

    pub(super) fn last_output(&self, node: &NodeName) -> Option<(v1::OutputKind, String)> {
        self.latest().get(node)?.output.clone()
    }

    pub(super) fn forget_output(&self) {
        self.latest().values_mut().for_each(|latest| latest.output = None);
    }

    fn latest(&self) -> MutexGuard<'_, BTreeMap<NodeName, Latest>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Keeper {
    /// Sets how long a lease lasts without renewal, in milliseconds.
    #[must_use]
    pub fn with_lease_ttl(self, ttl_ms: u32) -> Self {
        self.heartbeats.lease_ttl_ms.store(ttl_ms, Ordering::Relaxed);
        self
    }

    /// Returns the answer that renews a lease, or `None` if the store does not give the node this
    /// lease. Never waits.
    ///
    /// # Errors
    ///
    /// Fails if another coordinator may have taken over.
    pub fn renew(&self, node: &NodeName, renewal: &v1::RenewLease) -> Result<Option<ToAgent>> {
        if !self.store.is_owned() {
            return Err(KeeperError::NotNow(
                "this coordinator is no longer the leader. Hint: Connect to the new leader".to_owned(),
            ));
        }
        self.heartbeats.seen(node, self.clock.unix_ms());
        let lease = self.published().rollout.as_ref().and_then(|rollout| rollout.node(node)?.1.lease());
        let (fencing_token, ttl_ms) = (renewal.fencing_token, self.heartbeats.lease_ttl_ms());
        let holds = lease.is_some_and(|lease| lease.token.0 == fencing_token);
        Ok(holds.then_some(ToAgent::LeaseRenewed(v1::LeaseRenewed { fencing_token, ttl_ms })))
    }

    /// Shows operators this line as the newest output of a node. Never waits.
    pub fn show_output(&self, node: &NodeName, line: &v1::OutputLine) {
        let output = Some((frozen::output_kind(line.kind(), &line.line), clipped(&line.line)));
        self.heartbeats.latest().insert(node.clone(), Latest { at_ms: self.clock.unix_ms(), output });
        self.announce();
    }
}
