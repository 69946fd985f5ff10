//! Converts a JSON schema to a structural schema, which API servers require
//! (<https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#specifying-a-structural-schema>).
//!
//! The conversion always succeeds: it leaves out the rules that a structural schema cannot express.
//! The omitted rules are still enforced, because the coordinator validates every object as an
//! `UpgradePlan` document.
//!
//! The schema tells API servers to keep unknown fields, so that the coordinator can refuse an
//! object that has one. Otherwise an API server would drop a misspelled field, and the user would
//! not see why the setting has no effect. Before Kubernetes 1.25, there would not even be a
//! warning. The disadvantage of keeping unknown fields is that kubectl does not check field names
//! itself.
//!
//! The schema has no defaults, because an API server would write them into the object as if the
//! user had set them.

use serde_json::{Map, Value, json};

/// Keywords that have the same meaning in a JSON schema and in a structural schema.
const SAME: [&str; 11] = [
    "description",
    "enum",
    "maxItems",
    "maxLength",
    "maximum",
    "minItems",
    "minLength",
    "minimum",
    "pattern",
    "required",
    "type",
];

/// The `format` values that Liftlock's schemas use and that API servers support.
const FORMATS: [&str; 3] = ["date-time", "int32", "int64"];

/// The keyword that tells an API server to keep unknown fields:
/// <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#controlling-pruning>
const OPEN: &str = "x-kubernetes-preserve-unknown-fields";

/// Converts a schema to a structural schema. Every value that is valid for `schema` is also valid
/// for the result.
pub(super) fn structural(schema: &Value) -> Value {
    let (mut node, nothing) = (Map::new(), Map::new());
    let fields = schema.as_object().unwrap_or(&nothing);
    for (name, value) in fields {
        if SAME.contains(&name.as_str()) || name.starts_with("x-kubernetes-") {
            node.insert(name.clone(), value.clone());
        }
    }
    if let Some(format) = fields.get("format").filter(|format| FORMATS.iter().any(|known| *format == known)) {
        node.insert("format".to_owned(), format.clone());
    }
    for ways in ["oneOf", "anyOf"] {
        if let Some(ways) = fields.get(ways).and_then(Value::as_array) {
            node.extend(either(ways));
        }
    }
    if let Some(value) = fields.get("const") {
        node.insert("enum".to_owned(), json!([value]));
    }
    // In JSON Schema, the `type` of an optional field is a list of types that includes `null`.
    if let Some(Value::Array(kinds)) = node.get("type").cloned() {
        let others: Vec<Value> = kinds.iter().filter(|kind| *kind != "null").cloned().collect();
        node.remove("type");
        match others.as_slice() {
            [only] => {
                node.insert("type".to_owned(), only.clone());
                node.insert("nullable".to_owned(), true.into());
            }
            [_, _] if ["integer", "string"].iter().all(|kind| others.iter().any(|other| other == kind)) => {
                node.insert("x-kubernetes-int-or-string".to_owned(), true.into());
            }
            _ => {
                node.insert(OPEN.to_owned(), true.into());
            }
        }
    }
    if let Some(Value::Object(properties)) = fields.get("properties") {
        let properties = properties.iter().map(|(name, schema)| (name.clone(), structural(schema)));
        node.insert("properties".to_owned(), Value::Object(properties.collect()));
    }
    if let Some(items) = fields.get("items") {
        node.insert("items".to_owned(), structural(items));
    }
    match fields.get("additionalProperties") {
        Some(Value::Bool(_)) => {
            node.insert(OPEN.to_owned(), true.into());
        }
        Some(schema) if !fields.contains_key("properties") => {
            node.insert("additionalProperties".to_owned(), structural(schema));
        }
        Some(_) | None => {}
    }
    if !["type", "x-kubernetes-int-or-string", OPEN].iter().any(|keyword| node.contains_key(*keyword)) {
        node.insert(OPEN.to_owned(), true.into());
    }
    Value::Object(node)
}

/// Converts `oneOf` and `anyOf` for a structural schema. Three cases are supported: an enum of
/// strings, an integer-or-string, and a nullable value. In all other cases, the resulting schema
/// accepts any value.
fn either(ways: &[Value]) -> Map<String, Value> {
    let of_type = |way: &Value, kind: &str| way.get("type").is_some_and(|found| found == kind);
    let constants: Vec<Value> = ways.iter().flat_map(texts).collect();
    let mut node = Map::new();
    if ways.iter().all(|way| of_type(way, "string") && !texts(way).is_empty()) {
        node.insert("type".to_owned(), "string".into());
        node.insert("enum".to_owned(), constants.into());
        return node;
    }
    match ways {
        [way, nothing] | [nothing, way] if of_type(nothing, "null") => {
            if let Value::Object(way) = structural(way) {
                node = way;
            }
            node.insert("nullable".to_owned(), true.into());
        }
        [one, other]
            if (of_type(one, "integer") && of_type(other, "string"))
                || (of_type(one, "string") && of_type(other, "integer")) =>
        {
            node.insert("x-kubernetes-int-or-string".to_owned(), true.into());
        }
        _ => {
            node.insert(OPEN.to_owned(), true.into());
        }
    }
    node
}

/// Returns the strings that one branch of a `oneOf` or `anyOf` allows. Empty if the branch has
/// neither `const` nor `enum`.
fn texts(way: &Value) -> Vec<Value> {
    match (way.get("const"), way.get("enum")) {
        (Some(text), _) => vec![text.clone()],
        (None, Some(Value::Array(texts))) => texts.clone(),
        (None, _) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Invariant: PLAN-4
    #[test]
    fn structural_schema_allows_unknown_fields_and_omits_default_values() {
        let closed = json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema", "title": "T", "type": "object",
            "properties": {"a": {"type": "integer", "format": "uint32", "minimum": 1, "default": 5}},
            "additionalProperties": false, "required": ["a"], "default": {"a": 5},
        });
        assert_eq!(
            structural(&closed),
            json!({
                "type": "object", "properties": {"a": {"type": "integer", "minimum": 1}}, "required": ["a"],
                OPEN: true,
            })
        );
    }

    #[test]
    fn structural_schema_supports_nullable_fields_enums_and_int_or_string() {
        for (schema, expected) in [
            (json!({"type": ["string", "null"]}), json!({"type": "string", "nullable": true})),
            (json!({"type": ["integer", "string"]}), json!({"x-kubernetes-int-or-string": true})),
            (
                json!({"anyOf": [{"type": "integer", "minimum": 1}, {"type": "string", "pattern": "%$"}]}),
                json!({"x-kubernetes-int-or-string": true}),
            ),
            (
                json!({"oneOf": [{"type": "string", "const": "a", "description": "b"}, {"type": "string", "enum": ["c"]}]}),
                json!({"type": "string", "enum": ["a", "c"]}),
            ),
            (
                json!({"anyOf": [{"type": "object", "properties": {"a": {"type": "boolean"}}}, {"type": "null"}]}),
                json!({"type": "object", "properties": {"a": {"type": "boolean"}}, "nullable": true}),
            ),
            (
                json!({"type": "object", "additionalProperties": {"type": "string"}}),
                json!({"type": "object", "additionalProperties": {"type": "string"}}),
            ),
            (
                json!({"type": "array", "items": {"const": "a", "type": "string"}}),
                json!({"type": "array", "items": {"type": "string", "enum": ["a"]}}),
            ),
        ] {
            assert_eq!(structural(&schema), expected, "{schema}");
        }
    }

    #[test]
    fn schema_rules_are_omitted_if_a_structural_schema_cannot_express_them() {
        for schema in [
            json!(true),
            json!({}),
            json!({"$ref": "#/$defs/A"}),
            json!({"type": ["boolean", "string"]}),
            json!({"oneOf": [{"type": "object", "required": ["a"]}, {"type": "object", "required": ["b"]}]}),
        ] {
            assert_eq!(structural(&schema), json!({ OPEN: true }), "{schema}");
        }
    }
}
