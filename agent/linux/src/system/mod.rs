//! Implements the host traits for real machines.

mod attributes;
mod beneath;
mod clean_output;
mod clock;
mod commands;
mod detour;
pub(crate) mod files;
#[cfg(test)]
mod files_tests;
mod instance_lock;
pub(crate) mod kernel_state;
mod mount;
mod outputs;
#[cfg(test)]
mod outputs_tests;
pub(crate) mod pod_network;
pub(crate) mod programs;
mod readiness;
mod restore_entry;
pub(crate) mod scratch;
mod special_file;
mod survey;
mod templates;
mod tree;
mod trees;
#[cfg(test)]
mod trees_tests;
mod unit_log;
mod units;

pub use clock::RealClock;
pub use commands::RealCommands;
pub use detour::RealDetour;
pub use files::RealFiles;
pub use instance_lock::{InstanceLock, lock_holder, lock_instance, lock_instance_within};
pub use trees::RealTrees;
