//! Tests of the coordinator's two stores, and of several coordinators on etcd.
//!
//! The ignored tests need `etcd` and `etcdctl` on the PATH:
//! `cargo test --workspace --test stores -- --ignored --test-threads 3`.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

mod contract;
mod coordinators;
mod faults;
mod full_disk;
mod members;
mod relay;

use std::time::{Duration, Instant};

/// How long anything may take on a machine that is busy with other tests.
const LIMIT: Duration = Duration::from_mins(2);

/// Waits until `condition` is true.
#[track_caller]
fn see(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + LIMIT;
    while !condition() {
        assert!(Instant::now() < end, "waited {LIMIT:?} for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
