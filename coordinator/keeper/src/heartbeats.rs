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

/// How long the report that a program does not start holds, in milliseconds. Agents repeat it every 5 s.
const NOT_STARTING_MS: u64 = 12_000;

/// The latest signs of life from the agents. They have a lock of their own.
pub(super) struct Heartbeats {
    lease_ttl_ms: AtomicU32,
    latest: Mutex<BTreeMap<NodeName, Latest>>,
}

#[derive(Default)]
struct Latest {
    at_ms: u64,
    output: Option<(v1::OutputKind, String)>,
    /// The step that has printed the last line.
    step: String,
    /// The last report that a program does not start, and its time.
    not_starting: Option<(u64, String)>,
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
        let all = self.latest();
        let latest = all.get(node)?;
        match &latest.not_starting {
            Some((at_ms, line)) if latest.at_ms.abs_diff(*at_ms) < NOT_STARTING_MS => {
                Some((v1::OutputKind::NotStarting, line.clone()))
            }
            _ => latest.output.clone(),
        }
    }

    pub(super) fn last_output_step(&self, node: &NodeName) -> String {
        self.latest().get(node).map_or_default(|latest| latest.step.clone())
    }

    fn take_output(&self, node: &NodeName, line: &v1::OutputLine, at_ms: u64) {
        let mut all = self.latest();
        let latest = all.entry(node.clone()).or_default();
        (latest.at_ms, latest.step) = (at_ms, clipped(&line.step));
        match frozen::output_kind(line.kind(), &line.line) {
            v1::OutputKind::NotStarting => latest.not_starting = Some((at_ms, clipped(&line.line))),
            kind => latest.output = Some((kind, clipped(&line.line))),
        }
    }

    pub(super) fn forget_output(&self) {
        self.latest()
            .values_mut()
            .for_each(|latest| *latest = Latest { at_ms: latest.at_ms, ..Latest::default() });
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
        self.heartbeats.take_output(node, line, self.clock.unix_ms());
        self.announce();
    }
}

#[cfg(test)]
mod tests {
    use v1::OutputKind::{NotStarting, Text};

    use super::*;

    #[test]
    fn error_of_a_program_outlasts_other_lines_until_the_agent_stops_repeating_it() {
        let (heartbeats, node) = (Heartbeats::default(), "cp1".parse().unwrap());
        for (at_ms, kind, shown) in
            [(0, NotStarting, NotStarting), (4_000, Text, NotStarting), (13_000, Text, Text)]
        {
            heartbeats.take_output(&node, &v1::OutputLine { kind: kind.into(), ..Default::default() }, at_ms);
            assert_eq!(heartbeats.last_output(&node).unwrap().0, shown);
        }
    }
}
