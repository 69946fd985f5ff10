//! The core makes every decision: what a plan contains, how an event changes a rollout, and what to
//! do next.
//!
//! The core has no I/O, no clock and no randomness. The same inputs give the same answers, so a
//! simulation can run it millions of times. The crate `liftlock-keeper` stores its decisions and
//! sends them to the agents.
//!
//! [`cluster`] combines the agents' reports. [`plan`] makes plans from them, and [`rollout`]
//! decides how a plan is carried out. `cluster` does not use `plan` or `rollout`, and `plan` does
//! not use `rollout`. [`approval`] turns plans into the data that operators sign. [`messages`]
//! converts the types of this crate to and from gRPC messages.

/// Makes a [`Refusal`](plan::refusal::Refusal) from a gate and the arguments of `format!`.
macro_rules! refusal {
    ($rule:expr, $($message:tt)+) => {
        $crate::plan::refusal::Refusal::of($rule, format!($($message)+))
    };
}

pub mod agent_upgrade;
pub mod approval;
pub mod cluster;
pub mod etcdctl;
#[cfg(test)]
mod fixtures;
pub mod history;
pub mod lists;
pub mod messages;
pub mod notice;
pub mod plan;
pub mod restoration;
pub mod rollout;

pub use lists::counted;
