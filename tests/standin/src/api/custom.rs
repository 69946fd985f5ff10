//! Simulates custom resources. Supports only the features that Liftlock uses: generations, the
//! `status` subresource, and the removal of fields that are not in the schema.

use serde_json::{Value, json};

use crate::api::answer::Failure;
use crate::objects::{Decision, Key, Objects, is_as_seen, text};

/// One version of a custom resource that the API server serves.
#[derive(Debug, Clone)]
pub struct Custom {
    /// The kind of a list of these objects, such as `UpgradePlanList`.
    pub list_kind: String,
    /// The resource with its API group, such as `upgradeplans.liftlock.dev`.
    qualified: String,
    schema: Value,
}

impl Custom {
    /// Looks up a custom resource in the cluster's `CustomResourceDefinition` objects. Returns
    /// `None` unless the resource is served in this `version`.
    pub fn find(objects: &Objects, group: &str, version: &str, resource: &str) -> Option<Self> {
        let name = format!("{resource}.{group}");
        let definition = objects.get(&Key::new("customresourcedefinitions", "", &name))?;
        let versions = definition.pointer("/spec/versions")?.as_array()?;
        let served = versions.iter().find(|one| one["name"] == version && one["served"] == true)?;
        Some(Self {
            list_kind: text(&definition, "/spec/names/listKind")?.to_owned(),
            qualified: name,
            schema: served.pointer("/schema/openAPIV3Schema")?.clone(),
        })
    }

    /// Creates an object. The field `status` of the given object is ignored.
    pub fn create(&self, objects: &Objects, key: &Key, mut object: Value) -> Result<Value, Failure> {
        self.prune(&mut object);
        if let Some(fields) = object.as_object_mut() {
            fields.remove("status");
        }
        object["metadata"]["generation"] = json!(1);
        objects.decide(key, |known| match known {
            Some(_) => Err(Failure::exists(&self.qualified, &key.name)),
            None => Ok(Decision::Put(object)),
        })
    }

    /// Replaces the object's status if `status` is true, and otherwise its spec.
    pub fn update(
        &self,
        objects: &Objects,
        key: &Key,
        object: Value,
        status: bool,
    ) -> Result<Value, Failure> {
        objects.decide(key, |known| {
            let known = known.ok_or_else(|| self.not_found(&key.name))?;
            self.updated(key, known, object, status)
        })
    }

    fn updated(
        &self,
        key: &Key,
        known: &Value,
        mut object: Value,
        status: bool,
    ) -> Result<Decision, Failure> {
        let version = |object: &Value| text(object, "/metadata/resourceVersion").map(str::to_owned);
        let Some(wanted) = version(&object) else {
            let why = "Invalid value: 0x0: must be specified for an update";
            let message =
                format!("{} \"{}\" is invalid: metadata.resourceVersion: {why}", self.qualified, key.name);
            let cause =
                json!({"reason": "FieldValueInvalid", "message": why, "field": "metadata.resourceVersion"});
            let details = Some(json!({"name": key.name, "causes": [cause]}));
            return Err(Failure { code: 422, reason: "Invalid", message, details });
        };
        if !is_as_seen(known, Some(&wanted)) {
            return Err(Failure::modified(&self.qualified, &key.name));
        }
        self.prune(&mut object);
        let mut after = known.clone();
        if status {
            after["status"] = object["status"].take();
        } else if after["spec"] != object["spec"] {
            after["spec"] = object["spec"].take();
            let generation =
                known.pointer("/metadata/generation").and_then(Value::as_u64).unwrap_or_default();
            after["metadata"]["generation"] = json!(generation + 1);
        }
        Ok(if after == *known { Decision::Leave(after) } else { Decision::Put(after) })
    }

    /// The error 404 for this resource.
    pub fn not_found(&self, name: &str) -> Failure {
        Failure::not_found(&self.qualified, name)
    }

    fn prune(&self, object: &mut Value) {
        for part in ["spec", "status"] {
            let schema = self.schema.pointer(&format!("/properties/{part}"));
            if let (Some(schema), Some(value)) = (schema, object.get_mut(part)) {
                prune(schema, value);
            }
        }
    }
}

/// Removes the fields of `value` that the schema does not specify, unless the schema preserves
/// unknown fields.
fn prune(schema: &Value, value: &mut Value) {
    match value {
        Value::Array(items) => {
            if let Some(schema) = schema.get("items") {
                for item in items {
                    prune(schema, item);
                }
            }
        }
        Value::Object(fields) => {
            let keeps = schema.get("x-kubernetes-preserve-unknown-fields") == Some(&json!(true));
            let open = schema.get("additionalProperties");
            let specified =
                |name: &String| schema.get("properties").and_then(|known| known.get(name)).or(open);
            fields.retain(|name, _| keeps || specified(name).is_some());
            for (name, value) in fields.iter_mut() {
                if let Some(schema) = specified(name) {
                    prune(schema, value);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_gets_a_new_generation_only_if_its_spec_changes() {
        let objects = Objects::default();
        let definition = json!({"spec": {
            "names": {"listKind": "PlanList"},
            "versions": [{"name": "v1", "served": true, "schema": {"openAPIV3Schema": {"type": "object", "properties": {
                "spec": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
                "status": {"type": "object", "properties": {"phase": {"type": "string"}}},
            }}}}],
        }});
        assert!(Custom::find(&objects, "a.b", "v1", "plans").is_none());
        objects.put(&Key::new("customresourcedefinitions", "", "plans.a.b"), definition);
        let custom = Custom::find(&objects, "a.b", "v1", "plans").unwrap();
        let key = Key::new("plans", "", "one");
        let made =
            custom.create(&objects, &key, json!({"spec": {"a": 1}, "status": {"phase": "x"}})).unwrap();
        assert_eq!((&made["metadata"]["generation"], made.get("status")), (&json!(1), None));
        let mut written = made.clone();
        written["status"] = json!({"phase": "y", "unknown": true});
        written["spec"] = json!({});
        let written = custom.update(&objects, &key, written, true).unwrap();
        assert_eq!((&written["status"], &written["spec"]), (&json!({"phase": "y"}), &json!({"a": 1})));
        assert_eq!(written["metadata"]["generation"], 1);
        // This update fails with a conflict, because it is based on an old version of the object.
        assert_eq!(custom.update(&objects, &key, made, true).unwrap_err().code, 409);
        let mut other = written;
        other["spec"] = json!({"b": 2});
        let other = custom.update(&objects, &key, other, false).unwrap();
        assert_eq!((&other["metadata"]["generation"], &other["spec"]), (&json!(2), &json!({"b": 2})));
    }
}
