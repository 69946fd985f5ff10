//! The gate for firing alerts. The coordinator gets the alerts from Prometheus, and the gate is
//! closed while they fire.

use super::{Consent, Gate, Look, When};

/// The name that an operator passes to `--accept` to ignore all firing alerts.
pub(crate) const CONSENT: &str = "alerts-firing";

/// The gate for firing alerts. The gate checks nothing itself, because agents do not report alerts,
/// and each rollout has its own alert filter. Instead, the keeper checks the alerts before each
/// node is upgraded (see [`crate::core::rollout::hold`]). Alerts never cause the refusal of a plan.
pub(super) static FIRING: Gate = Gate {
    name: CONSENT,
    about: "no alert is firing in the Prometheus server that is set in coordinator.toml (checked only \
        before each node)",
    consent: Consent::Always,
    when: When::Between,
    look: Look::Elsewhere,
};
