//! The target version and the options of an upgrade.

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::convert::is_default;
use liftlock_proto::plan::{OnFailure, Policy};
use liftlock_proto::same_fields;
use liftlock_proto::version::KubernetesVersion;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::conduct::{AlertsSpec, WindowSpec};
use super::control_planes::ControlPlanesSpec;
use super::hooks_spec::HooksSpec;
use super::values::{self, GateName, PreflightCheck, Seconds};
use super::workers::WorkersSpec;

/// The target version and the options of the upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Spec {
    /// The version to upgrade to, such as v1.36.2. If it is several minor versions ahead, the
    /// cluster is upgraded one minor version at a time.
    #[serde(deserialize_with = "values::typed_version")]
    #[schemars(with = "String", extend(
        "pattern" = "^v?1\\.(0|[1-9][0-9]*)\\.(0|[1-9][0-9]*)$", "examples" = ["v1.36.2"],
    ))]
    pub to_version: KubernetesVersion,
    /// Options of the upgrade.
    #[serde(default)]
    pub policy: PolicySpec,
    /// Whether control planes are upgraded in place or replaced by new machines.
    #[serde(default, skip_serializing_if = "is_default")]
    pub control_planes: ControlPlanesSpec,
    /// How workers are upgraded, for example how many at a time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub workers: WorkersSpec,
    /// The upgrade of a node starts only during one of these maintenance windows. If there are
    /// none, it can start at any time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<WindowSpec>,
    /// The alerts that delay the upgrade of the next node. Applies only if the coordinator is
    /// configured to query Prometheus.
    #[serde(default, skip_serializing_if = "is_default")]
    pub alerts: AlertsSpec,
    /// Hooks that are called before and after each plan, pool and node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hooks: HooksSpec,
}

/// The general options of a [`Policy`]. The options for workers, control planes and hooks are in
/// other parts of the document. Each value is checked while it is parsed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct PolicySpec {
    /// Time limit for draining a node, in seconds.
    pub drain_timeout_seconds: Seconds,
    /// Delete pods that no controller would recreate.
    #[serde(deserialize_with = "values::true_or_false")]
    pub delete_unmanaged_pods: bool,
    /// Delete pods with emptyDir volumes; the data in these volumes is lost.
    #[serde(deserialize_with = "values::true_or_false")]
    pub delete_empty_dir_data: bool,
    /// Names of kubeadm preflight checks whose errors are ignored, such as `CoreDNSMigration`.
    pub ignore_preflight_errors: Vec<PreflightCheck>,
    /// The upgrade may start even if these gates are closed. `liftlock gates` lists all gates.
    pub accepted: Vec<GateName>,
    /// What to do when all attempts to upgrade a node have failed.
    #[schemars(with = "String", extend("enum" = OnFailure::ALL))]
    pub on_failure: OnFailure,
    /// Replace the whole operating system of each host, but keep the protected paths. The command
    /// for this is configured in each host's /etc/liftlock/agent.toml.
    #[serde(deserialize_with = "values::true_or_false")]
    pub redeploy: bool,
    /// In an upgrade over several minor versions, upgrade workers directly to the final version. A
    /// worker gets an intermediate version in only two cases: its kubelet would otherwise be too
    /// old for the control planes, or the version catalogue requires that version.
    #[serde(deserialize_with = "values::true_or_false")]
    pub workers_skip_stops: bool,
    /// What to do when disruption budgets block the drain of a worker. Pools and single workers can
    /// override this setting.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "String", extend("enum" = OnBlocked::ALL))]
    pub on_blocked: OnBlocked,
}

impl Default for PolicySpec {
    fn default() -> Self {
        Policy::default().into()
    }
}

// `PolicySpec` lacks four fields of `Policy`. The macro call below lists them after the keyword
// `elsewhere`. Three of them have their own sections in an `UpgradePlan` document: `workers`,
// `controlPlanes` and `hooks`. The fourth, `replacement`, cannot be set in a document, because
// replacing a machine is a one-time action.
same_fields! {
    PolicySpec = Policy {
        drain_timeout_seconds, delete_unmanaged_pods, delete_empty_dir_data, ignore_preflight_errors: list,
        accepted: list, on_failure, redeploy, workers_skip_stops, on_blocked;
        elsewhere replacement, workers, control_planes, node_hooks
    }
}
