//! The agent that runs on every node. This crate connects it to the coordinator. The work on the
//! node is in the crates next to this folder, which ARCHITECTURE.md lists.
//!
//! | module | job |
//! |---|---|
//! | `network` | the agent's network process, and its socket to the root process |
//! | `session` | talks to the coordinator: enrolment, orders, reports and questions |
//! | `session::admission` | checks each order before it runs |
//! | `facts` | collects the facts that gates and plans need |
//! | `doctor` | answers `liftlock doctor` and `liftlock bundle` |

pub mod command_line;
pub mod config;
mod doctor;
pub mod facts;
pub mod identity;
pub mod metrics;
mod moved;
pub mod network;
pub mod own_node;
pub mod session;

pub use moved::*;
