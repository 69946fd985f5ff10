//! The target version and the options of an upgrade.

use liftlock_core::plan::follow::Follow;
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::convert::is_default;
use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::{general_options, same_fields};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::conduct::{AlertsSpec, HealthCheckSpec, WindowSpec};
use super::control_planes::ControlPlanesSpec;
use super::hooks_spec::HooksSpec;
use super::values::{
    self, Boolean, Count, GateName, OnFailureName, PreflightCheck, RebootName, RuntimeVersion, Seconds,
    SelectorText,
};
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
    /// The upgrade of a node starts only while all of these conditions are true.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub health_checks: Vec<HealthCheckSpec>,
    /// Hooks that are called before and after each plan, pool and node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hooks: HooksSpec,
    /// Keeps the cluster current after the upgrade. The coordinator must watch this document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow: Option<FollowSpec>,
}

/// What the coordinator starts by itself, with the settings and windows of this document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct FollowSpec {
    /// Take each approved patch release of the minor of `toVersion` once it has been available for this
    /// many days. Without this field, no release is taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub patches_after_days: Option<Count>,
    /// Reboot the nodes whose systems ask for it.
    pub reboots: Boolean,
}

same_fields! { FollowSpec = Follow { patches_after_days: option, reboots } }

/// Defines [`PolicySpec`], with a field for each option in `proto/src/options.rs`.
macro_rules! define_policy_spec {
    ($(#[$about:meta] $Group:ident {$(
        $(#[doc = $doc:tt])+
        $name:ident: $Type:ty = $default:expr,
            stored $stored:tt, document($Validated:ty $(: $mode:ident)? $(, $serde:meta)?), flag $flag:tt $(, output $output:tt)?;
    )+})+) => {
        /// The general options of a [`Policy`]. Each value is checked while it is parsed.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
        pub struct PolicySpec {
            $($($(#[doc = $doc])+ $(#[serde($serde)])? pub $name: $Validated,)+)+
            /// What to do when disruption budgets block the drain of a worker. Pools and single
            /// workers can override this setting.
            #[serde(skip_serializing_if = "is_default")]
            #[schemars(with = "String", extend("enum" = OnBlocked::ALL))]
            pub on_blocked: OnBlocked,
        }

        // Workers, control planes and hooks have their own sections in a document. A document
        // cannot set `replacement`, because replacing a machine is a one-time action.
        same_fields! {
            PolicySpec = Policy {
                $($($name $(: $mode)?,)+)+ on_blocked;
                elsewhere kind, workers, control_planes, node_hooks, generation
            }
        }
    };
}
general_options!(define_policy_spec);

impl Default for PolicySpec {
    fn default() -> Self {
        Policy::default().into()
    }
}
