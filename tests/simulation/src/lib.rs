//! Simulated rollouts with random faults. They run Liftlock's production code: `keeper` and `core`
//! of the coordinator, and `session`, `engine` and `steps` of the agent. This code runs in virtual
//! time, on a cluster that is simulated in memory ([`liftlock_model`]).
//!
//! Only Liftlock's environment is simulated: the machines, the agents' disk, the coordinator's
//! store, the network, the clocks and the threads. Each run follows a schedule of faults, which is
//! generated from a seed. A run takes a few milliseconds, so very many schedules can be tested. The
//! same seed always gives the same run, message by message.
//!
//! [`run`] simulates one rollout on a new cluster, and [`life`] many operations on one cluster.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

mod disk;
pub mod features;
mod hooks_and_alerts;
mod invariants;
mod lease_invariants;
pub mod life;
pub mod maintenance;
mod network;
mod points;
pub mod powercut;
mod process;
pub mod random;
pub mod run;
pub mod sabotage;
pub mod schedule;
mod search;
mod site;
mod store;
pub mod undo;
pub mod violation;
pub mod workload;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use points::every_point;
pub use search::{Report, authority, main, shortest, simulate};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
