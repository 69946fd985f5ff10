//! The record of the add-ons that Liftlock has applied. It is a `ConfigMap` in the cluster, so
//! every control plane can read it, and a restore of etcd restores it too.

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::objects::{Applied, ObjectName, Objects, Resource};
use liftlock_agent_host::{HostError, HostResult};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{LABEL, is_ours, uid};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "liftlock-addons";
const KEY: &str = "applied.json";

/// A record that describes the most recently applied add-on set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Record {
    /// The name of the add-on set: `v1.20`.
    pub set: String,
    /// The digest of the add-on set.
    pub digest: String,
    /// The plan that applied the add-ons.
    pub plan: String,
    /// Whether all objects of the add-on set are ready. The agent sets this field to false before
    /// it applies the first object.
    pub complete: bool,
    /// All objects that Liftlock has applied, or may have applied.
    pub objects: Vec<ObjectName>,
}

/// Whether an object is the `ConfigMap` in which Liftlock records the add-ons that it has applied.
pub fn is_record(name: &ObjectName) -> bool {
    name.kind == "ConfigMap" && name.namespace == NAMESPACE && name.name == NAME
}

fn name() -> ObjectName {
    ObjectName {
        api_version: "v1".to_owned(),
        kind: "ConfigMap".to_owned(),
        namespace: NAMESPACE.to_owned(),
        name: NAME.to_owned(),
    }
}

impl Record {
    /// Reads the record of applied add-ons from the cluster. Returns `None` if no add-on was
    /// applied yet.
    pub async fn read(objects: &dyn Objects) -> HostResult<Option<Self>> {
        let Some(map) = objects.object(&Resource::config_maps(), &name()).await? else { return Ok(None) };
        let json = map.pointer("/data").and_then(|data| data.get(KEY)).and_then(Value::as_str);
        let record = serde_json::from_str(json.unwrap_or_default());
        record.map(Some).map_err(|error| HostError::Malformed {
            what: format!(
                "cannot parse the ConfigMap {NAMESPACE}/{NAME}, which lists the add-ons that Liftlock has \
                 applied"
            ),
            why: format!(
                "{error}. Hint: Restore this ConfigMap. Hint: Or delete it. You must then remove obsolete \
                 objects of these add-ons yourself"
            ),
        })
    }

    /// Writes this record of the applied add-ons to its `ConfigMap`.
    pub async fn write(&self, cx: &Context) -> HostResult<()> {
        let (name, resource) = (name(), Resource::config_maps());
        let json = serde_json::to_string(self).map_err(|error| HostError::Malformed {
            what: format!("cannot write the {name}"),
            why: error.to_string(),
        })?;
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": {LABEL: "true"}},
            "data": {KEY: json},
        });
        match cx.host.objects.apply(&cx.permit()?, &resource, &name, &map, true).await? {
            Applied::Is(_) => Ok(()),
            Applied::Refused { why, .. } => Err(HostError::Api {
                what: format!("cannot write the {name}"),
                endpoint: "the API server".to_owned(),
                why,
                transient: false,
            }),
        }
    }

    /// Deletes the `ConfigMap` that records the applied add-ons.
    pub async fn remove(cx: &Context) -> HostResult<()> {
        let there = cx.host.objects.object(&Resource::config_maps(), &name()).await?;
        if let Some(map) = there.filter(is_ours) {
            cx.host.objects.delete(&cx.permit()?, &Resource::config_maps(), &name(), uid(&map)).await?;
        }
        Ok(())
    }
}

/// Combines two lists of object names, and removes duplicates.
pub fn union(mut names: Vec<ObjectName>, others: impl IntoIterator<Item = ObjectName>) -> Vec<ObjectName> {
    for name in others {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}
