//! What happens if a node cannot be drained because `PodDisruptionBudget`s protect its pods.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::convert::{is_default, same_variants};
use crate::step::Step;
use crate::{named, same_fields};

/// The key of a Node annotation that operators can set. Its value says what happens if the Node
/// cannot be drained: `pause`, `skip` or `force`.
pub const ON_BLOCKED: &str = "liftlock.dev/on-blocked";

named! {
    /// What to do if a node's drain reaches its time limit because the API server keeps refusing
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

/// An operator's setting for a single node: the action to take if this node cannot be drained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodePolicy {
    /// The node's name, as the operator wrote it. During planning, the coordinator checks that
    /// this node exists.
    pub name: String,
    /// What happens if this node cannot be drained.
    pub on_blocked: OnBlocked,
}

/// The options that `liftlock retry` adds to the drain of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrainOptions {
    /// Another time limit, in seconds.
    pub timeout_seconds: Option<u32>,
    /// Delete pods that no controller would recreate.
    pub delete_unmanaged_pods: bool,
    /// Delete pods that have emptyDir volumes.
    pub delete_empty_dir_data: bool,
    /// Delete the pods that still cannot be evicted at the time limit.
    pub force: bool,
    /// Spare no workload, and wait for none.
    pub plain: bool,
}

impl DrainOptions {
    /// These options together with `later` ones.
    #[must_use]
    pub fn and(self, later: Self) -> Self {
        Self {
            timeout_seconds: later.timeout_seconds.or(self.timeout_seconds),
            delete_unmanaged_pods: self.delete_unmanaged_pods || later.delete_unmanaged_pods,
            delete_empty_dir_data: self.delete_empty_dir_data || later.delete_empty_dir_data,
            force: self.force || later.force,
            plain: self.plain || later.plain,
        }
    }

    /// Whether the options change the drain step, which a signature covers.
    pub fn change_the_step(self) -> bool {
        !is_default(&Self { plain: false, ..self })
    }

    /// Adds the options to `step`, if it is a drain.
    pub fn add_to(self, step: &mut Step) {
        if let Step::Drain {
            timeout_seconds, delete_unmanaged_pods, delete_empty_dir_data, on_blocked, ..
        } = step
        {
            *timeout_seconds = self.timeout_seconds.unwrap_or(*timeout_seconds);
            *delete_unmanaged_pods |= self.delete_unmanaged_pods;
            *delete_empty_dir_data |= self.delete_empty_dir_data;
            if self.force {
                *on_blocked = OnBlocked::Force;
            }
        }
    }
}

/// Shows the options as flags: `--drain-timeout 60s --plain-drain`.
impl fmt::Display for DrainOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let timeout = self.timeout_seconds.map(|seconds| format!("--drain-timeout {seconds}s"));
        let flags = [
            timeout.as_deref(),
            self.delete_unmanaged_pods.then_some("--delete-unmanaged-pods"),
            self.delete_empty_dir_data.then_some("--delete-empty-dir-data"),
            self.force.then_some("--on-blocked force"),
            self.plain.then_some("--plain-drain"),
        ];
        f.write_str(&flags.into_iter().flatten().collect::<Vec<_>>().join(" "))
    }
}

impl OnBlocked {
    /// Whether this is `pause`, which is the default.
    pub fn is_pause(&self) -> bool {
        *self == Self::Pause
    }
}

same_variants! { OnBlocked { Pause, Skip, Force } }

same_fields! {
    NodePolicy { name, on_blocked }
    DrainOptions { timeout_seconds, delete_unmanaged_pods, delete_empty_dir_data, force, plain }
}
