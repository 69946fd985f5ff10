//! Gates that have no check of their own. The code that makes the plan checks their conditions, and
//! refuses the plan if a condition is not met.
//! [`gates_on_the_way`](crate::plan::path::gates_on_the_way) turns each such refusal into a
//! finding of the matching gate.

use super::Occasion::{Maintenance, Renewal, Replacement, Undo, Upgrade};
use super::{Acceptable, Gate, GateCheck, Occasion, When};

/// Refuses every new plan while a rollout is active. The coordinator's `Keeper` checks this gate.
pub static ROLLOUT_ACTIVE: Gate = of_plans(
    "rollout-active",
    &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    "no other rollout is changing the cluster",
);

/// Refuses a plan if the state of the cluster is unknown.
pub(in crate::plan) static NO_CONTROL_PLANE: Gate = of_plans(
    "no-control-plane",
    &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    "a control plane has reported the state of the cluster",
);

/// Refuses invalid `onBlocked` settings. `onBlocked` decides what happens if a drain is blocked.
pub(in crate::plan) static ON_BLOCKED: Gate = of_plans(
    "on-blocked",
    &[Upgrade, Undo, Maintenance, Renewal],
    "every setting for blocked drains is valid, including the annotation liftlock.dev/on-blocked",
);

/// Refuses a target that is older than the cluster.
pub(in crate::plan) static DOWNGRADE: Gate = of_plans(
    "downgrade",
    &[Upgrade],
    "the target version is not older than the version that the cluster runs",
);

/// Refuses a plan that has no steps.
pub static NOTHING_TO_DO: Gate = of_plans(
    "nothing-to-do",
    &[Upgrade, Undo, Maintenance, Renewal],
    "at least one node does not run the target version yet",
);

const fn of_plans(name: &'static str, occasions: &'static [Occasion], about: &'static str) -> Gate {
    Gate {
        name,
        about,
        occasions,
        acceptable: Acceptable::Never,
        when: When::Before,
        check: GateCheck::Elsewhere,
    }
}
