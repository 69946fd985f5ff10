//! The part of an `UpgradePlan` document that says how control planes get the new Kubernetes
//! version.

use liftlock_proto::control_planes::ControlPlanes;
use liftlock_proto::convert::is_default;
use liftlock_proto::same_fields;
use liftlock_proto::strategy::Strategy;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

/// How control planes get the new Kubernetes version. By default, each control plane is upgraded in
/// place. Has the same fields as [`ControlPlanes`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ControlPlanesSpec {
    /// `in-place`: the control planes are upgraded and stay in the cluster. `surge`: the control
    /// planes are upgraded in place first. New machines then replace them one at a time, except for
    /// the control planes listed in `nodes`.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "in_place_or_surge")]
    // `blue-green` is not possible, because a second set of control planes would need its own etcd.
    #[schemars(with = "String", extend("enum" = [Strategy::InPlace, Strategy::Surge]))]
    pub strategy: Strategy,
    /// With `surge`: the names of all control planes that the cluster will have after the upgrade.
    /// The number of control planes cannot change. If a current control plane is not in this list,
    /// a new machine replaces it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
}

fn in_place_or_surge<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Strategy, D::Error> {
    match Strategy::deserialize(deserializer)? {
        strategy @ Strategy::BlueGreen => {
            Err(de::Error::unknown_variant(strategy.name(), &["in-place", "surge"]))
        }
        strategy => Ok(strategy),
    }
}

same_fields! { ControlPlanesSpec = ControlPlanes { strategy, nodes } }
