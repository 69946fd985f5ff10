//! Functions that the tests of several modules share.

use std::path::Path;
use std::sync::Arc;

use liftlock_identity::authority::Authority;
use liftlock_identity::clock::{Clock, SystemClock};
use liftlock_identity::scope::Scope;
use liftlock_identity::subject::{Peer, Subject};
use liftlock_keeper::Keeper;
use liftlock_store::memory::MemoryStore;

pub(crate) mod http;

/// Returns a keeper with an empty in-memory store. The files of its CA are in `state_dir`.
pub(crate) fn keeper(state_dir: &Path, clock: impl Clock + 'static) -> Arc<Keeper> {
    let authority = Authority::open(&state_dir.join("ca"), &SystemClock).unwrap();
    let store = Arc::<MemoryStore>::default();
    Arc::new(Keeper::open(Box::new(store), authority, Box::new(clock)).unwrap())
}

/// A certificate for tests. It has no scope and never expires.
pub(crate) fn peer(subject: Subject) -> Peer {
    Peer { subject, scope: Scope::Unset, key_sha256: String::new(), not_before_s: 0, not_after_s: i64::MAX }
}
