//! Compares two states of an object.

use serde_json::Value;

/// The fields of `metadata` that only the API server sets.
pub const SERVER_SET_FIELDS: [&str; 6] =
    ["managedFields", "resourceVersion", "uid", "creationTimestamp", "generation", "selfLink"];

/// The annotations that controllers and kubectl set.
const CONTROLLER_ANNOTATIONS: [&str; 3] = [
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "kubectl.kubernetes.io/last-applied-configuration",
];

/// Removes the fields that the API server and controllers add to an object.
pub fn without_generated_fields(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|field, _| !SERVER_SET_FIELDS.contains(&field.as_str()));
        if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.retain(|annotation, _| !CONTROLLER_ANNOTATIONS.contains(&annotation.as_str()));
            if annotations.is_empty() {
                metadata.remove("annotations");
            }
        }
    }
    object
}

/// The paths of the fields that differ, such as `spec.template.spec.containers[0].image`. The
/// values of the fields are not included.
pub fn fields(now: &Value, then: &Value) -> Vec<String> {
    let mut found = Vec::new();
    compare(String::new(), now, then, &mut found);
    found
}

fn compare(path: String, now: &Value, then: &Value, found: &mut Vec<String>) {
    match (now, then) {
        (Value::Object(a), Value::Object(b)) => {
            let added = b.keys().filter(|name| !a.contains_key(*name));
            for name in a.keys().chain(added) {
                let dot = if path.is_empty() { "" } else { "." };
                let null = &Value::Null;
                let below = format!("{path}{dot}{name}");
                compare(below, a.get(name).unwrap_or(null), b.get(name).unwrap_or(null), found);
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (number, (now, then)) in a.iter().zip(b).enumerate() {
                compare(format!("{path}[{number}]"), now, then, found);
            }
        }
        _ if now == then => {}
        _ => found.push(path),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn comparison_lists_changed_fields_without_their_values() {
        let now = json!({"spec": {"replicas": 1, "containers": [{"image": "a:1"}], "gone": true}, "data": {"k": "v"}});
        let then =
            json!({"spec": {"replicas": 1, "containers": [{"image": "a:2"}], "new": 1}, "data": {"k": "w"}});
        assert_eq!(fields(&now, &then), ["data.k", "spec.containers[0].image", "spec.gone", "spec.new"]);
        assert_eq!(fields(&now, &now), Vec::<String>::new());
    }

    #[test]
    fn comparison_ignores_fields_that_the_api_server_or_controllers_set() {
        let object = json!({
            "metadata": {"name": "a", "uid": "1", "resourceVersion": "7", "managedFields": [],
                "annotations": {"deployment.kubernetes.io/revision": "2"}},
            "spec": {}, "status": {"replicas": 1},
        });
        assert_eq!(without_generated_fields(object), json!({"metadata": {"name": "a"}, "spec": {}}));
    }
}
