//! Whether control planes are upgraded in place or replaced with other machines.

use serde::{Deserialize, Serialize};

use crate::convert::is_default;
use crate::same_fields;
use crate::strategy::Strategy;

/// Whether control planes are upgraded in place (the default) or replaced.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ControlPlanes {
    /// With [`Strategy::InPlace`], each control plane is upgraded. With [`Strategy::Surge`], the
    /// control planes are first upgraded and then replaced with other machines, one at a time.
    #[serde(skip_serializing_if = "is_default")]
    pub strategy: Strategy,
    /// The names of the desired control planes, as the operator wrote them. With
    /// [`Strategy::Surge`], the cluster ends up with exactly these control planes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
}

same_fields! { ControlPlanes { strategy, nodes } }
