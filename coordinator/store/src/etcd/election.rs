//! Elects the leader by etcd's own rule: each candidate has a key that lives as long as its lease,
//! and the oldest key leads.
//!
//! etcd's call `Campaign` follows the same rule. It is not used, because it waits on one member and
//! never returns if that member freezes.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use liftlock_proto::etcd_store::compare::{Revision, Target};
use liftlock_proto::etcd_store::{Compare, KeyValue, RequestOp, TxnResponse};
use rustix::time::{ClockId, clock_gettime};

use super::client::QUICK;
use super::operations::{Keys, found, put_with_lease, transaction};
use super::{Etcd, EtcdError};

/// etcd removes a candidate's key after this time without a renewal.
const TTL: Duration = Duration::from_secs(8);

/// How long a candidate relies on a renewal, from the moment at which it has sent the request. The
/// rest of [`TTL`] allows for clocks that run at different speeds.
const SURE_FOR: Duration = Duration::from_secs(7);

/// The pause between two renewals. With each, the candidate also learns who leads.
const BEAT: Duration = Duration::from_millis(500);

/// Where a candidate is in the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Another candidate leads.
    StandsBy,
    /// This candidate leads, and no other does.
    Leads,
    /// This candidate has resigned, or cannot be sure that its key exists. That never changes.
    Out,
}

/// A coordinator in the election. Dropping it resigns.
pub struct Candidate {
    seat: Arc<Seat>,
    /// Dropping this ends the renewals.
    _renewing: mpsc::Sender<()>,
}

/// A candidate's key and lease, shared with the thread that renews the lease.
struct Seat {
    etcd: Arc<Etcd>,
    lease: i64,
    key: KeyValue,
    /// Never locked during a request. `None` after resigning.
    seen: Mutex<Option<Seen>>,
}

struct Seen {
    /// The keys of all candidates, the leader's first.
    queue: Vec<KeyValue>,
    sure_until: Duration,
}

impl Candidate {
    /// Joins the end of the queue of candidates. `name` is shown to operators.
    pub fn enter(etcd: &Arc<Etcd>, name: &str) -> Result<Self, EtcdError> {
        let sure_until = now() + SURE_FOR;
        let lease = etcd.grant(TTL)?;
        let key = etcd.key(&format!("election/{lease:x}"));
        let entry = transaction(vec![put_with_lease(key.as_str(), name, lease), read_queue(etcd)]);
        let queue = oldest_first(etcd.txn(QUICK, &entry)?);
        let key = queue.iter().find(|entry| entry.key == key.as_bytes()).ok_or(EtcdError::Deposed)?.clone();
        let seen = Mutex::new(Some(Seen { queue, sure_until }));
        let seat = Arc::new(Seat { etcd: Arc::clone(etcd), lease, key, seen });
        let (renewing, dropped) = mpsc::channel();
        let candidate = Self { seat: Arc::clone(&seat), _renewing: renewing };
        std::thread::Builder::new().name("election".to_owned()).spawn(move || {
            while dropped.recv_timeout(BEAT) == Err(RecvTimeoutError::Timeout)
                && seat.standing() != Standing::Out
            {
                if let Err(error) = seat.renew() {
                    tracing::warn!("cannot renew this coordinator's place in the election. Cause: {error}");
                }
            }
        })?;
        Ok(candidate)
    }

    /// Where this candidate is now. Does not wait for etcd.
    pub fn standing(&self) -> Standing {
        self.seat.standing()
    }

    /// The names of all running coordinators, the leader's first. Empty if this candidate is out.
    /// Does not wait for etcd.
    pub fn coordinators(&self) -> Vec<String> {
        let seen = self.seat.seen();
        let queue = seen.iter().filter(|seen| seen.is_current()).flat_map(|seen| &seen.queue);
        queue.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()).collect()
    }

    /// Leaves the election, so that the next candidate need not wait until the lease expires.
    pub fn resign(&self) {
        let was_in = self.seat.seen().take().is_some();
        if was_in && let Err(error) = self.seat.etcd.revoke(self.seat.lease) {
            tracing::debug!(%error, "this coordinator's place in the election is left to expire");
        }
    }

    pub(super) fn etcd(&self) -> &Etcd {
        &self.seat.etcd
    }

    /// A number that no other candidate has.
    pub(super) fn id(&self) -> i64 {
        self.seat.lease
    }

    /// The condition that this candidate's key still exists. No older key can appear, so for the
    /// leader it means that it still leads.
    pub(super) fn has_its_key(&self) -> Compare {
        let KeyValue { key, create_revision, .. } = self.seat.key.clone();
        Compare { target: Target::Create.into(), key, revision: Some(Revision::Created(create_revision)) }
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        self.resign();
    }
}

impl Seat {
    fn seen(&self) -> MutexGuard<'_, Option<Seen>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn standing(&self) -> Standing {
        let seen = self.seen();
        let mut queue = seen.iter().filter(|seen| seen.is_current()).flat_map(|seen| &seen.queue);
        match queue.position(|entry| entry.key == self.key.key) {
            Some(0) => Standing::Leads,
            Some(_) => Standing::StandsBy,
            None => Standing::Out,
        }
    }

    /// etcd's leader renews a lease without asking the other members, even if they have replaced
    /// it. So a renewal counts only if a read, which needs a quorum, then finds the same Raft term.
    fn renew(&self) -> Result<(), EtcdError> {
        let sent = now();
        let renewed = self.etcd.keep_alive(self.lease)?;
        let read = self.etcd.txn(QUICK, &transaction(vec![read_queue(&self.etcd)]))?;
        let [renewed_in, read_in] =
            [renewed.header, read.header].map(|header| header.unwrap_or_default().raft_term);
        if let Some(seen) = self.seen().as_mut().filter(|seen| seen.is_current()) {
            seen.queue = if renewed.ttl > 0 { oldest_first(read) } else { Vec::new() };
            if renewed_in == read_in {
                seen.sure_until = sent + SURE_FOR;
            }
        }
        Ok(())
    }
}

impl Seen {
    fn is_current(&self) -> bool {
        now() < self.sure_until
    }
}

fn read_queue(etcd: &Etcd) -> RequestOp {
    Keys::starting_with(&etcd.key("election/")).get()
}

fn oldest_first(response: TxnResponse) -> Vec<KeyValue> {
    let mut queue = found(response).kvs;
    queue.sort_by_key(|entry| entry.create_revision);
    queue
}

/// The time since the machine has started. Unlike `Instant`, it runs on while the machine is
/// suspended.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}
