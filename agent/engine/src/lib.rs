//! Runs the steps of a lease. After a crash at any moment the engine can continue the same lease.

pub mod context;
pub mod fence;
mod frame;
pub mod journal;
pub mod meter;
pub mod recovery;
pub mod runner;
pub mod step;
pub mod transition;
