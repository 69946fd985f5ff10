//! Reads from a Node's `managedFields` who has cordoned it.
//!
//! Liftlock's annotation cannot show this alone: `kubectl uncordon` leaves it behind, and it is still
//! there when an operator cordons the node later. But Liftlock writes the annotation and the cordon in
//! one request, so the API server records one manager for both.

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

#[derive(Deserialize)]
struct Manager {
    #[serde(rename = "fieldsV1", default)]
    fields: Fields,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    #[serde(rename = "f:metadata")]
    metadata: Metadata,
    #[serde(rename = "f:spec")]
    spec: Spec,
}

#[derive(Default, Deserialize)]
struct Metadata {
    #[serde(rename = "f:annotations", default)]
    annotations: Annotations,
}

#[derive(Default, Deserialize)]
struct Annotations {
    #[serde(rename = "f:liftlock.dev/cordoned-by")]
    cordoned_by: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
struct Spec {
    #[serde(rename = "f:unschedulable")]
    unschedulable: Option<IgnoredAny>,
}

/// Whether the cordon has a manager that has not written Liftlock's annotation.
pub(super) fn is_another<'de, D: Deserializer<'de>>(managed_fields: D) -> Result<bool, D::Error> {
    let managers = Option::<Vec<Manager>>::deserialize(managed_fields)?;
    Ok(managers.iter().flatten().any(|Manager { fields }| {
        fields.spec.unschedulable.is_some() && fields.metadata.annotations.cordoned_by.is_none()
    }))
}
