//! Upgrade plans as documents in YAML or JSON. People can keep documents in Git and review them,
//! and a text editor can check them with the JSON schema.
//!
//! ```yaml
//! apiVersion: liftlock.dev/v1
//! kind: UpgradePlan
//! metadata:
//!   name: to-v1.36.2
//! spec:
//!   toVersion: v1.36.2
//!   policy:
//!     drainTimeoutSeconds: 600
//!     accepted: [api-outage]
//! ```
//!
//! A document contains the target version and the options of an upgrade. The coordinator chooses
//! the nodes, their order and their steps. A document can set the same [`Policy`] as the
//! command-line options, and also [windows, alerts and hooks](Conduct).
//!
//! A document is parsed into its own Rust types, which are validated strictly. A [`Policy`] cannot
//! be validated as strictly, because it is stored in plans and every later version of Liftlock must
//! be able to read it. The JSON schema is generated from the document's types.

use liftlock_core::plan::follow::Follow;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

mod conduct;
mod control_planes;
mod difference;
mod hooks_spec;
mod read;
mod schema;
mod spec;
mod values;
mod workers;

pub use conduct::{AlertsSpec, Days, HealthCheckSpec, WindowSpec};
pub use control_planes::ControlPlanesSpec;
pub use difference::{Difference, differences};
pub use hooks_spec::{HookList, HookSpec, HooksSpec};
pub use read::{DocumentError, parse, parse_file};
pub use schema::schema;
pub use spec::{FollowSpec, PolicySpec, Spec};
pub use values::{
    Boolean, Count, GateName, ObjectName, OnFailureName, PoolName, PreflightCheck, RebootName,
    RuntimeVersion, Seconds, SelectorText, ValueError,
};
pub use workers::{CanarySpec, PoolSpec, WorkersSpec};

/// An upgrade of a cluster: the target version and the options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UpgradePlan {
    /// The version of the document format.
    pub api_version: ApiVersion,
    /// The type of the document.
    pub kind: Kind,
    /// The metadata of the document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Metadata>,
    /// The target version and the options of the upgrade.
    pub spec: Spec,
    /// The progress of the rollout, as `liftlock get` prints it. Liftlock ignores this field when
    /// it reads a document.
    #[serde(default, skip_serializing)]
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>", transform = schema::read_only)]
    status: Unread,
}

/// A placeholder for a field that a document may contain but Liftlock ignores. It accepts any
/// value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(from = "IgnoredAny")]
struct Unread;

impl From<IgnoredAny> for Unread {
    fn from(_: IgnoredAny) -> Self {
        Self
    }
}

/// The version of the document format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ApiVersion {
    /// The only version so far.
    #[serde(rename = "liftlock.dev/v1")]
    V1,
}

/// The type of a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Kind {
    /// An upgrade of a cluster.
    UpgradePlan,
}

/// The metadata of a document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Metadata {
    /// A human-readable name for the document. It does not affect the plan.
    pub name: ObjectName,
}

impl UpgradePlan {
    /// Creates a document for this version and policy. The document's name is derived from the
    /// version.
    pub fn new(to_version: KubernetesVersion, policy: Policy) -> Self {
        let workers = policy.workers.clone().into();
        let control_planes = policy.control_planes.clone().into();
        let hooks = HooksSpec::default().on_nodes(policy.node_hooks.clone());
        Self {
            api_version: ApiVersion::V1,
            kind: Kind::UpgradePlan,
            metadata: Some(Metadata { name: ObjectName(format!("to-{to_version}")) }),
            spec: Spec {
                to_version,
                policy: policy.into(),
                control_planes,
                workers,
                windows: Vec::new(),
                alerts: AlertsSpec::default(),
                health_checks: Vec::new(),
                follow: None,
                hooks,
            },
            status: Unread,
        }
    }

    /// Replaces the document's maintenance windows, alerts and coordinator hooks with those in
    /// `conduct`.
    #[must_use]
    pub fn with_conduct(mut self, conduct: Conduct) -> Self {
        let Conduct { windows, alerts, hooks, health_checks } = conduct;
        self.spec.health_checks = health_checks.into_iter().map(Into::into).collect();
        self.spec.windows = windows.into_iter().map(Into::into).collect();
        self.spec.alerts = alerts.into();
        self.spec.hooks = HooksSpec::from(hooks).on_nodes(self.spec.hooks.of_nodes());
        self
    }

    /// Sets the document's name. An empty name changes nothing.
    #[must_use]
    pub fn named(mut self, name: String) -> Self {
        if !name.is_empty() {
            self.metadata = Some(Metadata { name: ObjectName(name) });
        }
        self
    }

    /// The document's name, if it has one.
    pub fn name(&self) -> Option<&ObjectName> {
        self.metadata.as_ref().map(|metadata| &metadata.name)
    }

    /// Returns the document's maintenance windows, its alert filter, and the hooks that the
    /// coordinator calls.
    pub fn conduct(&self) -> Conduct {
        Conduct {
            windows: self.spec.windows.iter().cloned().map(Into::into).collect(),
            alerts: self.spec.alerts.clone().into(),
            health_checks: self.spec.health_checks.iter().cloned().map(Into::into).collect(),
            hooks: self.spec.hooks.clone().into(),
        }
    }

    /// What the document does after its upgrade.
    pub fn follow(&self) -> Option<Follow> {
        self.spec.follow.map(Into::into)
    }

    /// Returns the target version and the policy, from which the coordinator makes a plan.
    pub fn wanted(self) -> (KubernetesVersion, Policy) {
        let Spec {
            to_version,
            policy,
            control_planes,
            workers,
            windows: _,
            alerts: _,
            health_checks: _,
            follow: _,
            hooks,
        } = self.spec;
        let (control_planes, workers) = (control_planes.into(), workers.into());
        (to_version, Policy { control_planes, workers, node_hooks: hooks.of_nodes(), ..policy.into() })
    }
}

#[cfg(test)]
mod tests;
