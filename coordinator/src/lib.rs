//! The coordinator and the operator's command line. ARCHITECTURE.md follows one upgrade through
//! these modules.
//!
//! | module | job |
//! |---|---|
//! | `core` | makes all decisions, without I/O, clock or randomness |
//! | `keeper` | stores each decision of `core`, and then sends it to the agents |
//! | `store` | the database (sled) |
//! | `identity` | the CA, the certificates and the join tokens |
//! | `rpc`, `serve` | the gRPC services and the server process |
//! | `backup` | makes and restores a backup of the coordinator itself |
//! | `messages` | converts the types of `core` to and from gRPC messages |
//! | `view` | makes texts, tables and JSON from gRPC messages |
//! | `page` | the web page for operators, and the reports of upgrades |
//! | `document` | reads an `UpgradePlan` in YAML |
//! | `plans` | watches the `UpgradePlan`s in a folder or in the cluster |
//! | `notify` | sends the notifications that `core::notice` chooses |
//! | `cli` | the subcommands (called verbs), and the full-screen view |

pub mod backup;
mod blocking;
pub mod cli;
pub mod clock;
pub mod core;
pub mod document;
mod https;
pub mod identity;
pub mod keeper;
pub mod messages;
pub mod notify;
mod page;
pub mod plans;
pub mod printable;
pub mod rpc;
pub mod serve;
pub mod store;
mod systemd;
#[cfg(test)]
mod testing;
pub mod view;
