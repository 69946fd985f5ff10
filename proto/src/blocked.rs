//! What happens if a worker cannot be drained because `PodDisruptionBudget`s protect its pods.

use serde::{Deserialize, Serialize};

use crate::convert::same_variants;
use crate::{named, same_fields};

/// The key of a Node annotation that operators can set. Its value says what happens if the Node
/// cannot be drained: `pause`, `skip` or `force`.
pub const ON_BLOCKED: &str = "liftlock.dev/on-blocked";

named! {
    /// What to do if a worker's drain reaches its time limit because the API server keeps refusing
    /// evictions.
    #[derive(Default)]
    pub enum OnBlocked {
        /// The node counts as failed. The plan's setting `on_failure` decides what happens next.
        #[default]
        Pause = "pause",
        /// The node is rolled back, and the rollout continues without it.
        Skip = "skip",
        /// Liftlock deletes the pods, although `PodDisruptionBudget`s protect them.
        Force = "force",
    }
}

/// An operator's setting for a single worker: the action to take if this worker cannot be drained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodePolicy {
    /// The worker's name, as the operator wrote it. During planning, the coordinator checks that
    /// this worker exists.
    pub name: String,
    /// What happens if this worker cannot be drained.
    pub on_blocked: OnBlocked,
}

impl OnBlocked {
    /// Whether this is `pause`, which is the default.
    pub fn is_pause(&self) -> bool {
        *self == Self::Pause
    }
}

same_variants! { OnBlocked { Pause, Skip, Force } }

same_fields! { NodePolicy { name, on_blocked } }
