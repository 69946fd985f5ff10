//! Add-ons are manifests on the control planes, with one folder for each version. They are applied
//! after the last control plane is upgraded (docs/guides/addons.md).
//!
//! The coordinator sends only a version and a digest, never a manifest. So the agent applies only
//! manifests that the root user has put on the node. It applies them with admin.conf. A `ConfigMap`
//! in the cluster lists the applied objects. Any control plane can use this list to find objects
//! that were later removed from the manifests.

use camino::Utf8PathBuf;
use liftlock_agent_host::objects::{ObjectName, Objects};
use liftlock_agent_host::{HostResult, clean};
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

pub mod crd;
pub mod difference;
pub mod facts;
pub mod manifest;
pub mod order;
pub mod preview;
pub mod record;
pub mod rollout;
pub mod saved_objects;
pub mod set;

/// The label that Liftlock puts on every object that it applies. Liftlock never deletes an object
/// without this label.
pub const LABEL: &str = "liftlock.dev/addons";

/// Kinds of objects that Liftlock applies but never deletes. Deleting such an object would also
/// delete other things: the content of a namespace, all objects of a kind, or data.
const NEVER_DELETED_KINDS: [&str; 4] =
    ["Namespace", "CustomResourceDefinition", "PersistentVolume", "PersistentVolumeClaim"];

/// The settings under `[addons]` in the agent's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Addons {
    /// The absolute path of the add-on folder. The folder has one subfolder for each Kubernetes
    /// version. If the agent's configuration sets `root`, the path is prefixed with `root`.
    #[serde(deserialize_with = "directory")]
    pub directory: Utf8PathBuf,
    /// Whether add-ons may also change fields that other field managers own.
    pub take_over: bool,
}

impl Default for Addons {
    fn default() -> Self {
        Self { directory: "/etc/liftlock/addons".into(), take_over: false }
    }
}

fn directory<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Utf8PathBuf, D::Error> {
    let path = String::deserialize(deserializer)?;
    clean(&path).map_err(D::Error::custom)
}

/// Whether objects of this kind stay in the cluster after they are removed from the manifests.
pub fn is_never_deleted(kind: &str) -> bool {
    NEVER_DELETED_KINDS.contains(&kind)
}

/// Whether Liftlock has applied this object.
pub fn is_ours(object: &Value) -> bool {
    object.pointer("/metadata/labels").and_then(|labels| labels.get(LABEL)) == Some(&json!("true"))
}

/// Reads an object from the cluster. `None` if the object or its kind does not exist.
pub async fn live(objects: &dyn Objects, name: &ObjectName) -> HostResult<Option<Value>> {
    match objects.resource(&name.api_version, &name.kind).await? {
        Some(resource) => objects.object(&resource, name).await,
        None => Ok(None),
    }
}

/// The object's uid; empty if the object has none.
pub fn uid(object: &Value) -> &str {
    object.pointer("/metadata/uid").and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_addon_settings_are_refused() {
        let read = |text: &str| toml::from_str::<Addons>(text).map_err(|error| error.to_string());
        assert_eq!(read(""), Ok(Addons::default()));
        let moved = Addons { directory: "/srv/addons".into(), take_over: true };
        assert_eq!(read("directory = '/srv/addons/'\ntake-over = true"), Ok(moved));
        for (text, expected) in [
            ("directory = 'addons'", "absolute"),
            ("directory = '/a/../b'", "`..`"),
            ("shell = true", "shell"),
        ] {
            let why = read(text).unwrap_err();
            assert!(why.contains(expected), "{text}: {why}");
        }
    }
}
