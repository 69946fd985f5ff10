//! The reasons why a plan cannot be made.

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Policy;

use crate::lists::{Joined, joined};
use crate::plan::gates::{self, Gate};

/// Why a plan cannot be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The name of the closed gate: `downgrade`, `api-outage`
    pub rule: &'static str,
    /// What is wrong, why, and what to do.
    pub message: String,
    /// Whether an operator can override this refusal with `--accept` and the gate's name.
    pub acceptable: bool,
    /// Whether the rehearsal decides this later.
    deferred: bool,
    origin: FromGate,
}

/// Keeps other modules from making a refusal without a [`Gate`], which the reference would lack.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FromGate;

impl Refusal {
    /// Whether the operator accepted this refusal, or the rehearsal decides it later.
    pub(in crate::plan) fn is_accepted(&self, policy: &Policy) -> bool {
        self.deferred || (self.acceptable && policy.accepts(self.rule))
    }

    /// Whether the upgrade is refused because the cluster already runs the target version.
    pub fn is_nothing_to_do(&self) -> bool {
        self.rule == gates::NOTHING_TO_DO.name
    }

    /// Makes a refusal that an operator cannot accept.
    pub fn of(gate: &Gate, message: impl Into<String>) -> Self {
        let rule = gate.name;
        debug_assert!(gates::listed().any(|listed| listed.name == rule), "add the gate {rule} to GATES");
        Self { rule, message: message.into(), acceptable: false, deferred: false, origin: FromGate }
    }

    pub(crate) fn acceptable_if(self, acceptable: bool) -> Self {
        Self { acceptable, ..self }
    }

    pub(super) fn deferred(self) -> Self {
        Self { acceptable: true, deferred: true, ..self }
    }

    /// Merges refusals that differ only in the node's name. The merged refusal lists all affected
    /// nodes.
    pub fn joined<'a>(refusals: impl IntoIterator<Item = (&'a NodeName, Self)>) -> Vec<Self> {
        let messages = refusals.into_iter().map(|(node, Self { rule, message, acceptable, .. })| {
            (Some(node.clone()), message, (rule, acceptable))
        });
        let refusal = |found: Joined<(&'static str, bool)>| {
            let message = found.with_others(&found.message);
            let (rule, acceptable) = found.kind;
            Self { rule, message, acceptable, deferred: false, origin: FromGate }
        };
        joined(messages).into_iter().map(refusal).collect()
    }

    /// Makes the refusal for a cluster whose state is unknown. `why` explains why no control plane
    /// has reported (see `ClusterReport::no_report_message`).
    pub(in crate::plan) fn no_report(why: String) -> Self {
        Self::of(&gates::NO_CONTROL_PLANE, why)
    }
}
