//! The part of a document that says how control planes reach the new Kubernetes version.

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
    /// `in-place`: control planes are upgraded and stay. `surge`: after the upgrade, new machines
    /// replace control planes, one at a time. Control planes that are listed in `nodes` stay.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "in_place_or_surge")]
    // `blue-green` is not possible, because a second set of control planes would need its own etcd.
    #[schemars(with = "String", extend("enum" = [Strategy::InPlace, Strategy::Surge]))]
    pub strategy: Strategy,
    /// With `surge`: the names of all control planes after the upgrade; their number stays the
    /// same. New machines replace the control planes that are not named here.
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
