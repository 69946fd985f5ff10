//! kubeadm overwrites some files during an upgrade. This module describes the settings that
//! operators have changed in these files, and how the upgrade affects each setting.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ExtraArgument;

/// One changed setting of a file or object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Edit {
    /// The file or object: `/var/lib/kubelet/config.yaml`, `DaemonSet kube-system/kube-proxy`
    pub file: String,
    /// The name of the setting: `maxPods`, `--quota-backend-bytes`, `env[HTTPS_PROXY]`
    pub setting: String,
    /// The current value; empty if the operator removed the setting.
    pub value: String,
    /// What the upgrade does to the setting.
    pub fate: Fate,
    /// The value that kubeadm writes in place of the operator's value. Empty if the upgrade keeps
    /// the setting, or if kubeadm writes no value.
    pub instead: String,
    /// From this minor version on, the target's kubeadm keeps the setting after all. See [`Self::at`].
    #[serde(skip)]
    pub kept_from_minor: Option<u16>,
}

/// What an upgrade does to a changed setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fate {
    /// The setting survives the upgrade, because a kubeadm patch contains it.
    Kept,
    /// The upgrade replaces the operator's value with a different value from the cluster's
    /// configuration.
    Replaced,
    /// The setting is lost, because kubeadm cannot be configured to write it.
    Lost,
    /// The whole object belongs to another tool. The value says what shows this.
    LeftAlone,
}

impl Edit {
    /// This edit with the fate that it has in an upgrade to the minor version `target`.
    #[must_use]
    pub fn at(&self, target: u16) -> Self {
        let edit = Self { kept_from_minor: None, ..self.clone() };
        if self.kept_from_minor.is_some_and(|first| first <= target) {
            return Self { fate: Fate::Kept, instead: String::new(), ..edit };
        }
        edit
    }

    /// Returns true if the setting is in a file on the node, and false if it is in a Kubernetes
    /// object. A setting in an object is reported several times, once by each control plane.
    pub fn is_in_a_file(&self) -> bool {
        self.file.starts_with('/')
    }

    /// Returns this setting as a command-line argument of a control plane component. Returns `None`
    /// if the setting is not such an argument, or if the upgrade does not keep it.
    pub fn as_argument(&self) -> Option<ExtraArgument> {
        let component = self.file.strip_prefix("/etc/kubernetes/manifests/")?.strip_suffix(".yaml")?;
        let is_given = self.fate == Fate::Kept && self.setting.starts_with("--");
        is_given.then(|| ExtraArgument {
            component: component.to_owned(),
            flag: self.setting.clone(),
            value: self.value.clone(),
        })
    }

    /// The setting with its current value, such as `--bind-address=0.0.0.0`. A removed setting is
    /// shown with the note `(removed)` instead of a value.
    pub fn describe_current(&self) -> String {
        if self.value.is_empty() && self.fate == Fate::Replaced {
            format!("{} (not set)", self.setting)
        } else if self.value.is_empty() {
            format!("{} (removed)", self.setting)
        } else {
            format!("{}={}", self.setting, plain(&self.value))
        }
    }
}

/// Formats a JSON value without quotes: `{"cpu":"200m"}` becomes `{cpu: 200m}`.
pub fn plain(value: &str) -> String {
    let read: Option<Value> =
        if value.starts_with(['{', '[']) { serde_json::from_str(value).ok() } else { None };
    read.map_or_else(|| value.to_owned(), |read| without_quotes(&read))
}

fn without_quotes(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| format!("{name}: {}", without_quotes(value)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
        }
        Value::Array(items) => {
            format!("[{}]", items.iter().map(without_quotes).collect::<Vec<_>>().join(", "))
        }
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// The files and objects that kubeadm overwrites on a node. The key is the file's path or the
/// object's name.
pub type RewrittenFiles = BTreeMap<String, RewrittenFile>;

/// A file or an object that kubeadm overwrites.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewrittenFile {
    /// The file's SHA-256, in lower-case hexadecimal. Empty if this entry describes a Kubernetes
    /// object instead of a file.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sha256: String,
    /// The operators' custom settings that the upgrade will overwrite, such as
    /// `--authorization-mode=Node`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost: BTreeSet<String>,
}

impl RewrittenFile {
    /// Returns the settings that the upgrade would overwrite, except those already listed in
    /// `earlier`, a previous report on the same file.
    ///
    /// Only edits of the file count. If the file has not changed since `earlier`, the result is
    /// empty, even if the cluster's configuration has changed.
    pub fn lost_since(&self, earlier: Option<&Self>) -> Vec<&str> {
        let is_same = |earlier: &Self| !self.sha256.is_empty() && self.sha256 == earlier.sha256;
        if earlier.is_some_and(is_same) {
            return Vec::new();
        }
        let is_new = |setting: &&String| earlier.is_none_or(|earlier| !earlier.lost.contains(*setting));
        self.lost.iter().filter(is_new).map(String::as_str).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_objects_and_lists_are_shown_without_quotes() {
        assert_eq!(plain(r#"{"cpu":"200m","memory":"1Gi"}"#), "{cpu: 200m, memory: 1Gi}");
        assert_eq!(plain(r#"["a",1,{"b":true}]"#), "[a, 1, {b: true}]");
        for same in ["Node,RBAC", "{not JSON", "\"quoted\"", ""] {
            assert_eq!(plain(same), same);
        }
    }
}
