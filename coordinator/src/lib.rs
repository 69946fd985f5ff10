//! The operator's command line: the subcommands (called verbs), and the full-screen view. The
//! coordinator itself is in the crates next to this folder, which ARCHITECTURE.md lists.

pub mod cli;

// Code that was written against Liftlock 0.1 finds the other crates under these names.
pub use liftlock_core::{self as core, messages};
pub use liftlock_document as document;
pub use liftlock_identity::{self as identity, clock};
#[cfg(feature = "daemon")]
pub use liftlock_keeper as keeper;
pub use liftlock_proto::printable;
#[cfg(feature = "daemon")]
pub use liftlock_server::{notify, plans, rpc, serve};
#[cfg(feature = "daemon")]
pub use liftlock_store::{self as store, backup};
pub use liftlock_trust::{approval, encryption, enrollment, join_token, pinned};
pub use liftlock_view as view;
