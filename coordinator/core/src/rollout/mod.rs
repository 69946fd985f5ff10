//! A rollout is a plan that was applied, with its progress. [`Rollout::after`] computes the
//! rollout's state after an event.

pub mod absent;
pub mod accepted_orders;
pub mod alerts;
pub mod budget;
pub mod cause;
pub mod conduct;
pub mod decide;
pub mod duration;
mod event;
mod expected_end;
mod expression;
pub mod health;
pub mod health_checks;
pub mod hold;
pub mod hook_urls;
pub mod hooks;
mod indexed_plan;
mod kured;
mod late_edits;
pub mod left_behind;
pub mod load_balancers;
pub mod marks;
pub mod membership;
mod node_states;
pub mod path_progress;
mod phase;
pub mod point_of_no_return;
mod retry;
mod revoked_holder;
mod rollback;
mod rollback_quorum;
mod rollback_skew;
pub mod sparing;
mod state;
mod storage;
pub mod stuck;
mod transition;
pub mod undo_offer;
mod waiting_nodes;
pub mod window;

pub use event::{Event, TransitionError};
pub use indexed_plan::IndexedPlan;
pub use node_states::{Kind, NodeStates};
pub use phase::Phase;
pub use state::{Intent, Lease, NodeState, Progress, Rollout, Timings};

#[cfg(test)]
mod tests;
#[cfg(test)]
mod world;
