//! Assertions, sample plans and scratch folders for the tests of all crates.

#![expect(clippy::missing_panics_doc, reason = "a test fails by panicking")]

pub mod facts;
pub mod sample;
pub mod scratch;

use std::env;
use std::fmt::Display;
use std::io::{self, Write as _};

use liftlock_proto::packages::PackageSource;
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

/// Checks that a text has all of these parts.
#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is missing in: {text}");
    }
}

/// Checks that a call has failed, and that its error message contains every text in `parts`.
#[track_caller]
pub fn assert_fails<T>(result: Result<T, impl Display>, parts: &[&str]) {
    let Err(error) = result else { panic!("the call succeeded instead of failing with {parts:?}") };
    assert_has(&error.to_string(), parts);
}

/// A plan with these nodes, from v1.30.4 to v1.31.2.
pub fn plan(nodes: Vec<PlannedNode>) -> Plan {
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
pub fn planned(name: &str, role: Role, steps: Vec<Step>) -> PlannedNode {
    PlannedNode {
        name: name.parse().unwrap(),
        role,
        place: None,
        prepare: Vec::new(),
        steps,
        packages: PackageSource::default(),
    }
}

/// Expands to the recorded output of a command that ran on a real node. The first argument names
/// the recording, such as `apt/update`. The optional second argument selects a file of this
/// recording; the default is `stdout`.
#[macro_export]
macro_rules! recorded {
    ($name:literal) => {
        $crate::recorded!($name, "stdout")
    };
    ($name:literal, $file:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/real/", $name, "/", $file))
    };
}

/// Reports that a test is skipped because this machine lacks `program`. With `CI=true` the test
/// fails instead, because nobody reads the output of a run that has passed.
#[track_caller]
pub fn skip_without(program: &str) {
    assert!(!env::var("CI").is_ok_and(|ci| ci == "true"), "this test needs {program} on the PATH");
    // The test runner would hide the output of `eprintln!`.
    let _ = writeln!(io::stderr(), "skipped: this test needs {program} on the PATH");
}
