//! Functions that the tests of several modules share.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use liftlock_proto::packages::PackageSource;
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use crate::clock::{Clock, SystemClock};
use crate::identity::authority::Authority;
use crate::keeper::Keeper;
use crate::store::memory::MemoryStore;

pub(crate) mod http;

/// Checks that a text has all of these parts.
#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is missing in: {text}");
    }
}

/// Checks that a call has failed, and that its error message contains every text in `parts`.
#[track_caller]
pub(crate) fn assert_fails<T>(result: Result<T, impl Display>, parts: &[&str]) {
    let Err(error) = result else { panic!("the call succeeded instead of failing with {parts:?}") };
    assert_has(&error.to_string(), parts);
}

/// Returns a keeper with an empty in-memory store. The files of its CA are in `state_dir`.
pub(crate) fn keeper(state_dir: &Path, clock: impl Clock + 'static) -> Arc<Keeper> {
    let authority = Authority::open(&state_dir.join("ca"), &SystemClock).unwrap();
    let store = Arc::<MemoryStore>::default();
    Arc::new(Keeper::open(Box::new(store), authority, Box::new(clock)).unwrap())
}

/// A plan with these nodes, from v1.30.4 to v1.31.2.
pub(crate) fn plan(nodes: Vec<PlannedNode>) -> Plan {
    Plan {
        id: "p-0123456789ab".parse().unwrap(),
        hash: "0123456789ab".to_owned(),
        from_version: KubernetesVersion::new(1, 30, 4),
        to_version: KubernetesVersion::new(1, 31, 2),
        nodes,
        policy: Policy::default(),
        pools: Vec::new(),
    }
}

/// Returns a planned node that needs no preparation before its upgrade.
pub(crate) fn planned(name: &str, role: Role, steps: Vec<Step>) -> PlannedNode {
    PlannedNode {
        name: name.parse().unwrap(),
        role,
        place: None,
        prepare: Vec::new(),
        steps,
        packages: PackageSource::default(),
    }
}
