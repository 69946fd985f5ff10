//! The maintenance windows, alert filters and health checks in an `UpgradePlan` document.

use std::collections::BTreeMap;

use liftlock_core::rollout::alerts::AlertFilter;
use liftlock_core::rollout::health_checks::HealthCheck;
use liftlock_core::rollout::window::{Day, TimeOfDay, Window, Zone};
use liftlock_proto::same_fields;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::schema;
use super::values::unchecked;

/// A weekly time window in which upgrades of nodes may start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WindowSpec {
    /// The days on which the window opens.
    #[schemars(schema_with = "schema::days")]
    pub days: Days,
    /// The time at which the window opens.
    #[schemars(schema_with = "schema::time_of_day")]
    pub from: TimeOfDay,
    /// The time at which the window closes. If `to` is earlier than `from` or equal to it, the
    /// window closes on the next day.
    #[schemars(schema_with = "schema::time_of_day")]
    pub to: TimeOfDay,
    /// The IANA time zone of `from` and `to`, such as `Europe/Berlin`.
    #[schemars(with = "String", extend("examples" = ["Europe/Berlin"]))]
    pub time_zone: Zone,
}

/// Selects which firing alerts delay the upgrade of the next node. By default, all firing alerts
/// do, except those with the severity `none`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AlertsSpec {
    /// Names of alerts to ignore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
    /// An alert delays the upgrade of the next node only if it has all of these labels. For each
    /// label, the alert must have one of the listed values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "labels")]
    #[schemars(with = "BTreeMap<String, LabelValues>")]
    pub only_matching: BTreeMap<String, Vec<String>>,
}

/// A condition that some objects of the cluster must meet. It fails if it selects no object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HealthCheckSpec {
    /// The API version of the objects, such as `apps/v1`.
    pub api_version: String,
    /// The kind of the objects, such as `StatefulSet`.
    pub kind: String,
    /// Check only the objects in this namespace.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Check only the objects with this name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Check only the objects with these labels, such as `tier=db`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub label_selector: String,
    /// An expression in CEL that must be true for each object, such as `status.readyReplicas ==
    /// object.spec.replicas`.
    pub expr: String,
}

/// The values that an alert's label may have. Give at least one value, because an empty list would
/// match no alert.
#[derive(Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "Vec<String>", extend("minItems" = 1))]
struct LabelValues(#[serde(deserialize_with = "label_values")] Vec<String>);

fn label_values<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let values = Vec::deserialize(deserializer)?;
    if values.is_empty() {
        return Err(de::Error::custom(
            "the label has an empty list of values, so no alert would match. Hint: Give at least one value",
        ));
    }
    Ok(values)
}

fn labels<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, Vec<String>>, D::Error> {
    let labels = BTreeMap::<String, LabelValues>::deserialize(deserializer)?;
    Ok(labels.into_iter().map(|(label, LabelValues(values))| (label, values)).collect())
}

/// A non-empty list of days of the week.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Days(#[serde(deserialize_with = "some_days")] Vec<Day>);

fn some_days<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Day>, D::Error> {
    let days = Vec::deserialize(deserializer)?;
    if days.is_empty() {
        let allowed = Day::ALL.map(Day::name).join(", ");
        let why = format!(
            "the maintenance window has no days, so it would never open. Hint: Use at least one of {allowed}"
        );
        return Err(de::Error::custom(why));
    }
    Ok(days)
}

unchecked!(Days: Vec<Day>);

same_fields! {
    WindowSpec = Window { days, from, to, time_zone }
    AlertsSpec = AlertFilter { ignore, only_matching }
    HealthCheckSpec = HealthCheck { api_version, kind, namespace, name, label_selector, expr }
}
