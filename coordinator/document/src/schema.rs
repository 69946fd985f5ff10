//! The JSON schema of `UpgradePlan` documents, generated from their Rust types. Error messages use
//! the schema to say which values are expected.

use liftlock_core::rollout::window::Day;
use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::Value;

use super::UpgradePlan;

/// The JSON schema (draft 2020-12) of an `UpgradePlan` document.
pub fn schema() -> Schema {
    let settings = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    settings.into_generator().into_root_schema_for::<UpgradePlan>()
}

/// Describes the values that a field allows. `field` is a path, such as `spec.policy.accepted[2]`.
pub(super) fn allowed(field: &str) -> Option<String> {
    let schema = schema().to_value();
    let mut here = &schema;
    for part in field.split(['.', '[']).filter(|part| !part.is_empty()) {
        here = if part.ends_with(']') {
            here.get("items")?
        } else {
            let known = here.get("properties").and_then(|fields| fields.get(part));
            known.or_else(|| here.get("additionalProperties"))?
        };
    }
    describe(here)
}

fn describe(schema: &Value) -> Option<String> {
    let number = |bound: &str| schema.get(bound).and_then(Value::as_u64);
    if let Some(values) = values(schema) {
        return Some(values);
    }
    let kind = match schema.get("type")? {
        // The only fields that accept both strings and integers are those that take a number of
        // workers or a percentage, such as `maxUnavailable`.
        Value::Array(kinds) if kinds.contains(&"string".into()) && kinds.contains(&"integer".into()) => {
            return Some("a whole number of at least 1, or a string from \"1%\" to \"100%\"".to_owned());
        }
        // An optional field lists two types: its real type, then `null`. Use the real type.
        Value::Array(kinds) => kinds.first()?.as_str()?,
        kind => kind.as_str()?,
    };
    Some(match (kind, number("minimum"), number("maximum")) {
        ("integer", Some(least), Some(most)) => format!("a whole number from {least} to {most}"),
        ("boolean", ..) => "true or false".to_owned(),
        ("array", ..) => {
            format!(
                "a list in [brackets]; each entry is {}",
                schema.get("items").and_then(describe).unwrap_or_default()
            )
        }
        ("object", ..) => {
            let fields = schema.get("properties").and_then(Value::as_object);
            match fields.map(|fields| fields.keys().map(String::as_str).collect::<Vec<_>>()) {
                Some(fields) => format!("a mapping with the fields {}", fields.join(", ")),
                None => "a mapping".to_owned(),
            }
        }
        ("string", ..) => match schema.get("examples").and_then(|examples| examples.get(0)) {
            Some(example) => format!("a string such as {}", example.as_str()?),
            None => "a string".to_owned(),
        },
        (other, ..) => other.to_owned(),
    })
}

/// Lists the values that a field can have, such as `halt, roll-back-node or roll-back-cluster`.
/// `None` if the field has no fixed values.
fn values(schema: &Value) -> Option<String> {
    let entries = |name: &str| schema.get(name)?.as_array();
    let texts: Vec<&str> = match entries("enum") {
        Some(texts) => texts.iter().filter_map(Value::as_str).collect(),
        None => entries("oneOf")?.iter().filter_map(|way| way.get("const")?.as_str()).collect(),
    };
    match texts.split_last()? {
        (only, []) => Some((*only).to_owned()),
        (last, others) => Some(format!("{} or {last}", others.join(", "))),
    }
}

/// The schema for a number or a percentage of workers. Its `minimum` applies to numbers, its
/// `pattern` to strings.
pub(super) fn share(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": ["integer", "string"],
        "minimum": 1,
        "maximum": u32::MAX,
        "pattern": "^([1-9]|[1-9][0-9]|100)%$",
        "examples": [2, "20%"],
    })
}

/// The schema for a list of days of the week, which must not be empty.
pub(super) fn days(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "items": { "type": "string", "enum": Day::ALL },
        "minItems": 1,
    })
}

/// The schema for a time of day in whole minutes.
pub(super) fn time_of_day(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "pattern": "^([01][0-9]|2[0-3]):[0-5][0-9]$", "examples": ["22:00"] })
}

/// Marks a field as read-only for users. The coordinator sets the field, and ignores any value that
/// a user gives.
pub(super) fn read_only(schema: &mut Schema) {
    schema.remove("writeOnly");
    schema.insert("readOnly".to_owned(), true.into());
}
