//! Parses a manifest file. The file contains YAML documents, and each document is an object or a
//! list of objects.

use liftlock_agent_host::objects::ObjectName;
use serde_json::{Map, Value, json};

use super::difference::SERVER_SET_FIELDS;
use super::{LABEL, record};
use crate::yaml;

/// A Kubernetes object of an add-on, ready to be applied to the cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct Manifest {
    /// The file that contains the object.
    pub file: String,
    /// The object's name.
    pub name: ObjectName,
    /// The Kubernetes object, with Liftlock's label added.
    pub object: Value,
}

/// The objects in a file. The error says what is wrong and what to do.
pub fn parse(file: &str, text: &str) -> Result<Vec<Manifest>, String> {
    let documents = yaml::documents(text).map_err(|why| format!("{file} is not valid YAML. Cause: {why}"))?;
    let mut manifests = Vec::new();
    for (number, document) in (1..).zip(documents) {
        // Every error message about this document starts with this sentence.
        let place = format!("{file} has an error in YAML document {number}");
        let kind = document.get("kind").and_then(Value::as_str).unwrap_or_default();
        let items = document.get("items").and_then(Value::as_array);
        // The document is a `List` of objects, as `kubectl get -o yaml` prints it.
        if let Some(items) = items.filter(|_| kind.ends_with("List")) {
            for item in items {
                manifests.push(manifest(file, &place, item.clone())?);
            }
        } else if !document.is_null() {
            manifests.push(manifest(file, &place, document)?);
        }
    }
    Ok(manifests)
}

fn manifest(file: &str, place: &str, mut object: Value) -> Result<Manifest, String> {
    let name = name(place, &object)?;
    if record::is_record(&name) {
        return Err(format!(
            "{place}. Cause: the {name} is reserved for Liftlock's own data. Hint: Remove this ConfigMap \
             from the file"
        ));
    }
    let metadata = object.get_mut("metadata").and_then(Value::as_object_mut);
    let metadata = metadata.ok_or_else(|| {
        format!(
            "{place}. Cause: the field `metadata` is not a map. Hint: Write the object's name in \
             `metadata.name`"
        )
    })?;
    // Remove the fields that only the API server sets. A manifest contains these fields if it was
    // exported from a cluster.
    metadata.retain(|field, _| !SERVER_SET_FIELDS.contains(&field.as_str()));
    let labels = metadata.entry("labels").or_insert_with(|| Value::Object(Map::new()));
    if labels.is_null() {
        *labels = json!({});
    }
    let labels = labels.as_object_mut();
    let labels = labels.ok_or_else(|| {
        format!(
            "{place}. Cause: the field `metadata.labels` is not a map. Hint: Write each label as `name: \
             value`"
        )
    })?;
    labels.insert(LABEL.to_owned(), json!("true"));
    if let Some(object) = object.as_object_mut() {
        object.remove("status");
    }
    Ok(Manifest { file: file.to_owned(), name, object })
}

fn name(place: &str, object: &Value) -> Result<ObjectName, String> {
    let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
    let name = ObjectName {
        api_version: text("/apiVersion"),
        kind: text("/kind"),
        namespace: text("/metadata/namespace"),
        name: text("/metadata/name"),
    };
    let needed = [("apiVersion", &name.api_version), ("kind", &name.kind), ("metadata.name", &name.name)];
    for (field, value) in needed {
        if value.is_empty() {
            return Err(format!("{place}. Cause: the field `{field}` is missing, empty or not a string"));
        }
    }
    // Validate the object's API version, kind, namespace and name, because the agent uses them in
    // API paths.
    let parts = [
        ("apiVersion", &name.api_version, 1),
        ("kind", &name.kind, 0),
        ("metadata.namespace", &name.namespace, 0),
        ("metadata.name", &name.name, 0),
    ];
    for (field, value, slashes) in parts {
        let is_part = |part: &str| {
            part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte))
                && !matches!(part, "." | "..")
        };
        if value.matches('/').count() > slashes || !value.split('/').all(is_part) {
            return Err(format!(
                "{place}. Cause: the field `{field}` has the invalid value {value:?}. Hint: Use only \
                 letters, digits, `-`, `.`, `_` and `:`. An apiVersion may also contain `/`"
            ));
        }
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The parser labels every object in a manifest file, whether the object is a separate YAML
    /// document or an item of a `List`.
    #[test]
    fn every_object_in_an_addon_manifest_gets_the_liftlock_label() {
        let text = "# a comment\n---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, namespace: kube-system}\n\
                    ---\n---\napiVersion: v1\nkind: List\nitems:\n- apiVersion: apps/v1\n  kind: Deployment\n  \
                    metadata: {name: b, uid: 7, labels: {app: b}}\n  status: {replicas: 1}\n";
        let manifests = parse("all.yaml", text).unwrap();
        let names: Vec<String> = manifests.iter().map(|one| one.name.to_string()).collect();
        assert_eq!(names, ["ConfigMap kube-system/a", "Deployment b"]);
        for manifest in &manifests {
            assert_eq!(manifest.object["metadata"]["labels"][LABEL], "true");
        }
        let deployment = &manifests[1].object;
        assert_eq!(deployment["metadata"]["labels"]["app"], "b");
        assert!(deployment.get("status").is_none() && deployment["metadata"].get("uid").is_none());
    }

    #[test]
    fn error_for_an_invalid_manifest_names_the_file() {
        for (text, expected) in [
            ("apiVersion: v1\nkind: ConfigMap\n", "`metadata.name` is missing"),
            ("kind: ConfigMap\nmetadata: {name: a}\n", "`apiVersion` is missing"),
            ("apiVersion: v1\nmetadata: {name: a}\n", "`kind` is missing"),
            ("just text", "`apiVersion` is missing"),
            ("a: [", "is not valid YAML"),
            ("apiVersion: v1\nkind: Pod\nmetadata: {name: a/b}\n", "has the invalid value"),
            ("apiVersion: v1\nkind: Pod\nmetadata: {name: .., namespace: x}\n", "has the invalid value"),
            ("apiVersion: v1\nkind: Pod\nmetadata: {name: 'a?force=true'}\n", "has the invalid value"),
            ("apiVersion: a/b/c\nkind: Pod\nmetadata: {name: a}\n", "has the invalid value"),
            (
                "apiVersion: v1\nkind: Pod\nmetadata: {name: a, labels: [x]}\n",
                "`metadata.labels` is not a map",
            ),
            ("apiVersion: v1\nkind: Pod\nmetadata: {generateName: a-}\n", "`metadata.name` is missing"),
            (
                "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: liftlock-addons, namespace: kube-system}\n",
                "is reserved for Liftlock's own data",
            ),
        ] {
            let why = parse("x.yaml", text).unwrap_err();
            assert!(why.contains(expected) && why.starts_with("x.yaml"), "{text:?}: {why}");
        }
    }
}
