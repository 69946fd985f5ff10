//! Compares two documents field by field.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::Spec;

/// A field in which two documents differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The path of the field, such as `spec.policy.onFailure`.
    pub field: String,
    /// The value in the first document.
    pub one: Value,
    /// The value in the second document.
    pub other: Value,
}

/// Lists all fields that differ, in alphabetical order. A missing field is treated as having its
/// default value.
///
/// # Errors
///
/// Fails if a document cannot be serialized as JSON. In practice, this never happens.
pub fn differences(one: &Spec, other: &Spec) -> Result<Vec<Difference>, serde_json::Error> {
    let mut found = Vec::new();
    compare("spec", &serde_json::to_value(one)?, &serde_json::to_value(other)?, &mut found);
    Ok(found)
}

fn compare(field: &str, one: &Value, other: &Value, found: &mut Vec<Difference>) {
    match (one, other) {
        (Value::Object(left), Value::Object(right)) => {
            let names: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
            for name in names {
                let value = |fields: &serde_json::Map<String, Value>| {
                    fields.get(name).cloned().unwrap_or(Value::Null)
                };
                compare(&format!("{field}.{name}"), &value(left), &value(right), found);
            }
        }
        // A missing mapping equals an empty one.
        (Value::Object(_), Value::Null) => compare(field, one, &Value::Object(Map::new()), found),
        (Value::Null, Value::Object(_)) => compare(field, &Value::Object(Map::new()), other, found),
        _ if one == other => {}
        _ => found.push(Difference { field: field.to_owned(), one: one.clone(), other: other.clone() }),
    }
}
