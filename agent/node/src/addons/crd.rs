//! Reads two facts from a `CustomResourceDefinition`: which kind of object it defines, and whether
//! the API server already serves that kind.

use serde_json::{Value, json};

/// Whether `object` is the `CustomResourceDefinition` that defines `kind` in `api_version`.
pub fn defines(object: &Value, api_version: &str, kind: &str) -> bool {
    let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str);
    let Some((group, version)) = api_version.split_once('/') else { return false };
    // In API versions older than apiextensions/v1, a CRD may name a single version in
    // `spec.version` instead of listing versions in `spec.versions`.
    let versions = object.pointer("/spec/versions").and_then(Value::as_array);
    let has = versions.is_some_and(|versions| versions.iter().any(|one| one["name"] == version))
        || text("/spec/version") == Some(version);
    is_definition(object)
        && text("/spec/group") == Some(group)
        && text("/spec/names/kind") == Some(kind)
        && has
}

/// Whether an object is a `CustomResourceDefinition`.
pub fn is_definition(object: &Value) -> bool {
    object["kind"] == "CustomResourceDefinition"
}

/// Whether the API server already serves the kind that a `CustomResourceDefinition` defines.
pub fn is_established(definition: &Value) -> bool {
    let conditions = definition.pointer("/status/conditions").and_then(Value::as_array);
    conditions.is_some_and(|conditions| {
        conditions.iter().any(|one| one["type"] == "Established" && one["status"] == json!("True"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crd_matches_an_object_only_if_group_kind_and_version_match() {
        let definition = json!({
            "kind": "CustomResourceDefinition",
            "spec": {"group": "example.com", "names": {"kind": "Widget"}, "versions": [{"name": "v1"}, {"name": "v2"}]},
        });
        assert!(defines(&definition, "example.com/v2", "Widget"));
        for (api_version, kind) in
            [("example.com/v3", "Widget"), ("example.com/v1", "Gadget"), ("v1", "Widget")]
        {
            assert!(!defines(&definition, api_version, kind), "{api_version} {kind}");
        }
    }
}
