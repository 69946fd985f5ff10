//! The maintenance windows, alerts, health checks and hooks of a rollout. These settings decide
//! when a node's upgrade may start.
//!
//! The settings are not part of the plan or its hash, so an operator may change them during the
//! rollout. This is safe because they can only delay a node's upgrade. They cannot change the steps
//! that the operator has approved in the plan.

use serde::{Deserialize, Serialize};

use crate::rollout::alerts::AlertFilter;
use crate::rollout::health_checks::HealthCheck;
use crate::rollout::hooks::Hooks;
use crate::rollout::window::Window;

/// The maintenance windows, alerts and hooks of a rollout. By default, only the gates can delay a
/// node's upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Conduct {
    /// The maintenance windows in which a node's upgrade may start. If the list is empty, the
    /// upgrade may start at any time.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<Window>,
    /// Selects the alerts that delay the upgrade of a node. Applies only if the coordinator queries
    /// a Prometheus server.
    #[serde(skip_serializing_if = "AlertFilter::is_default")]
    pub alerts: AlertFilter,
    /// The hooks that the coordinator calls. A hook can run before or after the upgrade of a node,
    /// a pool or all nodes of the plan.
    #[serde(skip_serializing_if = "Hooks::is_default")]
    pub hooks: Hooks,
    /// The conditions that objects of the cluster must meet before each node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub health_checks: Vec<HealthCheck>,
}

impl Conduct {
    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
