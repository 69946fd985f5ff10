//! The store that several coordinators share: an etcd, reached over mutual TLS.
//!
//! Each coordinator is a [`Candidate`]. The one that leads opens the [`EtcdStore`]. All functions
//! wait for etcd, unless they say otherwise. The keys start with the prefix of the [`EtcdUrl`]:
//!
//! | key | value |
//! |---|---|
//! | `election/LEASE` | the name of a running coordinator. The oldest key leads |
//! | `records/KEY` | a [record](crate::records) |
//! | `notes/NAME` | a file that a single coordinator would keep in its state folder |
//! | `ca` | the CA, encrypted |
//! | `pieces/…` | the rest of each value that is too long for one request |
//! | `staged/N`, `decided` | a batch that is too large for one transaction |
//! | `last-write`, `probe` | the name of the newest transaction, and a test whether etcd has room |

mod authority;
mod client;
mod election;
mod error;
mod operations;
mod secret;
mod store;
mod url;
mod writer;

pub use client::Etcd;
pub use election::{Candidate, Standing};
pub use error::EtcdError;
pub use store::EtcdStore;
pub use url::EtcdUrl;
