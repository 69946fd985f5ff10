//! Simulates the API server's rules for evictions and for server-side apply. Only the rules that
//! the tests need are implemented.
//!
//! Server-side apply merges maps and replaces lists. If a field manager omits a field that it
//! applied before, that field is removed. To change another manager's field, the caller must take
//! ownership of the field.

use serde_json::{Map, Value, json};

use super::patches::merge;

/// The kinds of objects that every API server serves. Each entry is a tuple: API path, plural name,
/// kind, and whether the objects are namespaced.
pub const SERVED: [(&str, &str, &str, bool); 5] = [
    ("/api/v1", "configmaps", "ConfigMap", true),
    ("/api/v1", "namespaces", "Namespace", false),
    ("/apis/apps/v1", "deployments", "Deployment", true),
    ("/apis/apps/v1", "daemonsets", "DaemonSet", true),
    ("/apis/apiextensions.k8s.io/v1", "customresourcedefinitions", "CustomResourceDefinition", false),
];

/// The message that the API server returns if a disruption budget forbids an eviction.
pub const OVER_BUDGET: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

/// Returns the reason why a disruption budget forbids the eviction of a ready pod. `None` if the
/// budget allows the eviction.
pub fn over_budget(budget: &str, needed: usize, healthy: usize) -> Option<String> {
    (healthy <= needed).then(|| {
        format!("The disruption budget {budget} needs {needed} healthy pods and has {healthy} currently")
    })
}

/// An object, and the configuration that was last applied to it.
#[derive(Debug, Clone, PartialEq)]
pub struct Managed {
    /// The object as the API server returns it.
    pub object: Value,
    /// The most recently applied configuration. Null if another field manager created the object.
    pub applied: Value,
    /// The field manager that owns the fields that are not in `applied`, for example `kubectl`.
    /// `None` if there is no such manager.
    pub other: Option<String>,
}

/// Applies a configuration to an object, as server-side apply does. Returns the new object. If
/// fields conflict, returns the error message of the API server.
pub fn apply(before: Option<&Managed>, configuration: &Value, take_over: bool) -> Result<Managed, String> {
    let Some(before) = before else {
        return Ok(Managed { object: configuration.clone(), applied: configuration.clone(), other: None });
    };
    if let Some(other) = before.other.as_ref().filter(|_| !take_over) {
        let mut theirs = Vec::new();
        conflicts("", &before.object, &before.applied, configuration, &mut theirs);
        if !theirs.is_empty() {
            let plural = if theirs.len() == 1 { "" } else { "s" };
            return Err(format!(
                "Apply failed with {} conflict{plural}: conflict{plural} with \"{other}\": {}",
                theirs.len(),
                theirs.join(", ")
            ));
        }
    }
    let mut object = before.object.clone();
    forget(&mut object, &before.applied, configuration);
    merge(&mut object, configuration, "", false);
    Ok(Managed { object, applied: configuration.clone(), other: before.other.clone() })
}

/// Fills in an object's status, as controllers and the API server do.
pub fn settled(mut object: Value) -> Value {
    let replicas = object.pointer("/spec/replicas").and_then(Value::as_u64).unwrap_or(1);
    match object["kind"].as_str() {
        Some("Deployment") => {
            object["status"] =
                json!({"replicas": replicas, "updatedReplicas": replicas, "availableReplicas": replicas});
        }
        Some("CustomResourceDefinition") => {
            object["status"] = json!({"conditions": [{"type": "Established", "status": "True"}]});
        }
        _ => {}
    }
    object
}

/// Adds the path of each conflicting field to `found`. A field conflicts if another field manager
/// owns it and `wanted` would change it.
fn conflicts(path: &str, now: &Value, applied: &Value, wanted: &Value, found: &mut Vec<String>) {
    match (now, wanted) {
        (Value::Object(now), Value::Object(wanted)) => {
            for (name, wanted) in wanted {
                if let Some(now) = now.get(name) {
                    let applied = applied.get(name).unwrap_or(&Value::Null);
                    conflicts(&format!("{path}.{name}"), now, applied, wanted, found);
                }
            }
        }
        _ if now == wanted || now == applied => {}
        _ => found.push(path.to_owned()),
    }
}

/// Removes from `object` the fields that are in the old configuration (`applied`) but not in the
/// new one (`wanted`).
fn forget(object: &mut Value, applied: &Value, wanted: &Value) {
    let (Value::Object(object), Value::Object(applied)) = (object, applied) else { return };
    for (name, applied) in applied {
        match (wanted.get(name), object.get_mut(name)) {
            (None, Some(Value::Object(below))) if applied.is_object() => {
                let mut rest = Value::Object(std::mem::take(below));
                forget(&mut rest, applied, &json!({}));
                let empty = rest.as_object().is_some_and(Map::is_empty);
                if empty {
                    object.remove(name);
                } else {
                    object.insert(name.clone(), rest);
                }
            }
            (None, Some(_)) => {
                object.remove(name);
            }
            (Some(wanted), Some(below)) => forget(below, applied, wanted),
            (_, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_side_apply_removes_omitted_fields_but_keeps_fields_of_other_managers() {
        let made = apply(None, &json!({"data": {"a": "1", "b": "2"}}), false).unwrap();
        let mut foreign = made;
        foreign.object["data"]["c"] = json!("3");
        let again = apply(Some(&foreign), &json!({"data": {"a": "9"}}), false).unwrap();
        assert_eq!(again.object, json!({"data": {"a": "9", "c": "3"}}));
    }

    #[test]
    fn server_side_apply_changes_fields_of_other_managers_only_if_forced() {
        let theirs = Managed {
            object: json!({"spec": {"replicas": 2, "image": "a"}}),
            applied: Value::Null,
            other: Some("kubectl".to_owned()),
        };
        let same = json!({"spec": {"replicas": 2}});
        assert!(apply(Some(&theirs), &same, false).is_ok());
        let other = json!({"spec": {"replicas": 3}});
        let conflict = apply(Some(&theirs), &other, false).unwrap_err();
        assert_eq!(conflict, "Apply failed with 1 conflict: conflict with \"kubectl\": .spec.replicas");
        assert_eq!(apply(Some(&theirs), &other, true).unwrap().object["spec"]["replicas"], 3);
    }
}
