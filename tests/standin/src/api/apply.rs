//! API discovery and server-side apply. The stand-in knows only two field managers: Liftlock owns
//! the fields that it has applied, and kubectl owns all other fields.

use liftlock_model::rules::api::{Managed, SERVED, apply, settled};
use serde_json::{Value, json};

use crate::api::answer::Failure;
use crate::objects::{Decision, Key, Objects};

/// The content type of a patch for server-side apply.
pub const CONTENT_TYPE: &str = "application/apply-patch+yaml";

/// The namespaces that exist even if the stand-in cluster has no Namespace objects for them.
const NAMESPACES: [&str; 2] = ["default", "kube-system"];

/// Answers a discovery request: lists the resources of the API version in `path`. Returns `None` if
/// that version is not served.
pub fn discovery(path: &str) -> Option<Value> {
    let resources: Vec<Value> = SERVED
        .into_iter()
        .filter(|(group, ..)| *group == path)
        .map(|(_, name, kind, namespaced)| json!({"name": name, "kind": kind, "namespaced": namespaced, "storageVersionHash": name}))
        .collect();
    (!resources.is_empty()).then(|| json!({"kind": "APIResourceList", "resources": resources}))
}

/// Applies an object with server-side apply. Returns whether the object is new, and the resulting
/// object. A dry run does not store this object.
pub fn apply_object(
    objects: &Objects,
    key: &Key,
    configuration: &Value,
    force: bool,
    dry_run: bool,
) -> Result<(bool, Value), Failure> {
    let Key { namespace, .. } = key;
    let has_namespace = namespace.is_empty()
        || NAMESPACES.contains(&namespace.as_str())
        || objects.get(&Key::new("namespaces", "", namespace)).is_some();
    if !has_namespace {
        return Err(Failure::not_found("namespaces", namespace));
    }
    let mut new = false;
    let object = objects.decide(key, |known| {
        new = known.is_none();
        let before = known.cloned().map(managed);
        let Managed { object, applied, .. } =
            apply(before.as_ref(), configuration, force).map_err(Failure::conflict)?;
        let mut object = settled(object);
        if dry_run {
            return Ok(Decision::Leave(object));
        }
        object["metadata"]["managedFields"] = json!([{"manager": "liftlock", "applied": applied}]);
        Ok(Decision::Put(object))
    })?;
    Ok((new, object))
}

fn managed(mut object: Value) -> Managed {
    let managed = object["metadata"].as_object_mut().and_then(|metadata| metadata.remove("managedFields"));
    let applied = managed.map(|managed| managed[0]["applied"].clone());
    let other = applied.is_none().then(|| "kubectl".to_owned());
    Managed { object, applied: applied.unwrap_or_default(), other }
}
