//! Test support for running Liftlock's real programs, unchanged, on simulated ("stand-in") nodes.
//!
//! [`standin`] simulates the machines and their cluster: folders, programs and servers. [`fleet`]
//! runs Liftlock itself: the processes of a coordinator, of agents and of the command line. The
//! end-to-end tests and `cargo demo` use both.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]
#![expect(clippy::indexing_slicing, reason = "the stand-ins index JSON that they made themselves")]

pub mod browser;
pub mod demo;
pub mod fleet;
pub mod powercut;
pub mod reference;
pub mod scratch;
pub mod simulation;
pub mod standin;
