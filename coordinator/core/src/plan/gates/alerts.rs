//! The gate for firing alerts. The coordinator gets the alerts from Prometheus, and the gate is
//! closed while an alert fires.

use super::Occasion::{Maintenance, Renewal, Replacement, Undo, Upgrade};
use super::{Acceptable, Gate, GateCheck, When};

/// The name that an operator passes to `--accept` to ignore all firing alerts.
pub const ALERTS_GATE: &str = "alerts-firing";

/// The gate for firing alerts. This gate has no check of its own and never refuses a plan. Instead,
/// the coordinator checks the alerts before each node is upgraded (see
/// [`crate::rollout::hold`]). The check cannot be part of the gate, because agents do not
/// report alerts, and each rollout has its own alert filter.
pub(super) static FIRING: Gate = Gate {
    name: ALERTS_GATE,
    about: "Prometheus reports no firing alert (not checked by `liftlock plan`)",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Elsewhere,
};
