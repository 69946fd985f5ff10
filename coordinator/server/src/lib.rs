//! The process `liftlock serve`: everything that connects the keeper to the outside.
//!
//! | module | job |
//! |---|---|
//! | `serve` | starts and stops the process, and reads its settings |
//! | `rpc` | the gRPC services for agents and operators |
//! | `page` | the web page for operators, and the reports of upgrades |
//! | `plans` | watches the `UpgradePlan`s in a folder or in the cluster |
//! | `notify` | sends the notifications that `liftlock_core::notice` chooses |

mod blocking;
pub mod notify;
pub mod page;
pub mod plans;
pub mod rpc;
pub mod serve;
#[cfg(test)]
mod testing;
