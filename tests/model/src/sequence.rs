//! The steps of a node's upgrade, for the agent's tests.

use liftlock_core::plan::sequence::{API_OUTAGE, DRAIN_ONLY_NODE};
pub use liftlock_core::plan::sequence::{maintain, under_lease};
pub use liftlock_core::plan::undo::Sequence as UndoSequence;
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::plan::{Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

/// The steps that a coordinator plans for this role, in a cluster that may be very small.
pub fn steps_of(role: Role, version: KubernetesVersion) -> Vec<Step> {
    let accepted = [API_OUTAGE, DRAIN_ONLY_NODE].map(str::to_owned).to_vec();
    let policy = Policy { accepted, drain_timeout_seconds: 600, ..Policy::default() };
    under_lease(role, version, &policy, None)
}

/// A drain that fails if a disruption budget blocks it.
pub fn drain_step() -> Step {
    drain_with(OnBlocked::Pause)
}

/// Returns a drain step. `on_blocked` says what the step does if evictions are blocked.
pub fn drain_with(on_blocked: OnBlocked) -> Step {
    Step::Drain {
        timeout_seconds: 600,
        delete_unmanaged_pods: false,
        delete_empty_dir_data: false,
        allow_only_schedulable_node: true,
        on_blocked,
    }
}
