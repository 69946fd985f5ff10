//! Compares a node's kubelet configuration file with the cluster's `ConfigMap` kubelet-config, and
//! finds the settings that differ. During an upgrade, kubeadm overwrites the file with the content
//! of this `ConfigMap`.

use liftlock_proto::v1::{Edit, EditFate};
use serde_json::{Map, Value};

use super::{Compared, Patch, PatchType, edit};

/// The fields that kubeadm sets separately on each node.
const PER_NODE_FIELDS: [&str; 3] = ["apiVersion", "containerRuntimeEndpoint", "kind"];

/// The fields that must fit the machine and its container runtime. No other node's value can be right.
const OF_THE_MACHINE: [&str; 2] = ["cgroupDriver", "providerID"];

/// The patch target for the kubelet's configuration. kubeadm looks for this word in the names of
/// patch files.
pub(super) const TARGET: &str = "kubeletconfiguration";

/// The name and value of a field in the kubelet's configuration. kubeadm sets this field if
/// systemd-resolved is running.
const RESOLVED: (&str, &str) = ("resolvConf", "/run/systemd/resolve/resolv.conf");

/// Compares a node's kubelet configuration with the cluster's. A setting that exists only in the
/// node's file is preserved with a patch. If a setting exists in both configurations, kubeadm
/// writes the cluster's value, except for [`OF_THE_MACHINE`].
pub(super) fn compare(cluster: &Value, node: &Value) -> Compared {
    let mut edits = Vec::new();
    let own = collect_own_settings(cluster, node, "", &mut edits);
    let patch = |content| Patch { target: TARGET.to_owned(), kind: PatchType::Merge, content };
    let patches = if own.is_empty() { Vec::new() } else { vec![patch(Value::Object(own))] };
    Compared { edits, patches }
}

/// The settings that only the cluster's configuration has, so that the upgrade brings them to this
/// node. `above` is the path of the two objects, with its final dot.
pub(super) fn arriving(cluster: &Value, node: &Value, above: &str) -> Vec<Edit> {
    let mut edits = Vec::new();
    for (name, given) in cluster.as_object().into_iter().flatten() {
        let (setting, value) = (format!("{above}{name}"), &node[name]);
        if given.is_object() {
            edits.extend(arriving(given, value, &format!("{setting}.")));
        } else if is_unset(value) && !is_unset(given) && !PER_NODE_FIELDS.contains(&setting.as_str()) {
            edits.push(edit(&setting, &Value::Null, EditFate::Replaced, given));
        }
    }
    edits
}

/// Returns the kubelet settings in `node` that differ from those in `earlier`. `node` is the node's
/// configuration file, and `earlier` is an older copy of that file.
pub(super) fn changed(earlier: &Value, node: &Value) -> Value {
    let mut settings = Map::new();
    for (name, value) in node.as_object().into_iter().flatten() {
        let before = earlier.get(name).unwrap_or(&Value::Null);
        if value != before {
            let inner = if value.is_object() { changed(before, value) } else { value.clone() };
            settings.insert(name.clone(), inner);
        }
    }
    Value::Object(settings)
}

/// Returns this node's own kubelet settings: those that the cluster's configuration does not set.
pub(super) fn own_settings(cluster: &Value, node: &Value) -> Value {
    Value::Object(collect_own_settings(cluster, node, "", &mut Vec::new()))
}

fn collect_own_settings(
    cluster: &Value,
    node: &Value,
    above: &str,
    edits: &mut Vec<Edit>,
) -> Map<String, Value> {
    let mut own = Map::new();
    for (name, value) in node.as_object().into_iter().flatten() {
        let is_kubeadms = above.is_empty()
            && (PER_NODE_FIELDS.contains(&name.as_str()) || (name == RESOLVED.0 && value == RESOLVED.1));
        let given = cluster.get(name).unwrap_or(&Value::Null);
        if is_kubeadms || value == given || is_unset(value) {
            continue;
        }
        let setting = format!("{above}{name}");
        if value.is_object() && given.is_object() {
            let inner = self::collect_own_settings(given, value, &format!("{setting}."), edits);
            if !inner.is_empty() {
                own.insert(name.clone(), Value::Object(inner));
            }
        } else if is_unset(given) || OF_THE_MACHINE.contains(&setting.as_str()) {
            edits.push(edit(&setting, value, EditFate::Kept, &Value::Null));
            own.insert(name.clone(), value.clone());
        } else {
            edits.push(edit(&setting, value, EditFate::Replaced, given));
        }
    }
    own
}

/// Whether this is an empty value, such as null, 0 or `0s`. kubeadm writes such values for fields
/// that nobody has set.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(_) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => matches!(text.as_str(), "" | "0" | "0s"),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.values().all(is_unset),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NODE: &str = include_str!("../../../../tests/fixtures/v1.36/files/kubelet-config.yaml/stdout");
    const MAP: &str = include_str!("../../../../tests/fixtures/v1.36/api/configmap-kubelet-config/stdout");

    fn real() -> (Value, Value) {
        let map: Value = serde_json::from_str(MAP).unwrap();
        let cluster = serde_saphyr::from_str(map["data"]["kubelet"].as_str().unwrap()).unwrap();
        (cluster, serde_saphyr::from_str(NODE).unwrap())
    }

    #[test]
    fn no_edit_is_found_in_an_unchanged_kubelet_configuration() {
        let (cluster, node) = real();
        let Compared { edits, patches } = compare(&cluster, &node);
        assert!(edits.is_empty() && patches.is_empty(), "{edits:?}");
    }

    /// If the `ConfigMap` kubelet-config and a node's file both have a setting, the upgrade uses
    /// the value from the `ConfigMap`.
    #[test]
    fn config_map_overrides_only_the_kubelet_settings_that_it_contains() {
        let (cluster, mut node) = real();
        node["maxPods"] = json!(250);
        node["evictionHard"]["memory.available"] = json!("500Mi");
        node["syncFrequency"] = json!("30s");
        node["clusterDomain"] = json!("old.local");
        let Compared { edits, patches } = compare(&cluster, &node);
        let reported: Vec<_> =
            edits.iter().map(|edit| (edit.setting.as_str(), edit.fate(), edit.instead.as_str())).collect();
        assert_eq!(
            reported,
            [
                ("clusterDomain", EditFate::Replaced, "cluster.local"),
                ("evictionHard.memory.available", EditFate::Kept, ""),
                ("maxPods", EditFate::Kept, ""),
                ("syncFrequency", EditFate::Kept, ""),
            ]
        );
        let own =
            json!({"evictionHard": {"memory.available": "500Mi"}, "maxPods": 250, "syncFrequency": "30s"});
        assert_eq!(patches[0].content, own);
    }

    #[test]
    fn node_keeps_the_cgroup_driver_that_its_runtime_uses() {
        let (mut cluster, mut node) = real();
        (cluster["cgroupDriver"], node["cgroupDriver"]) = (json!("cgroupfs"), json!("systemd"));
        let Compared { edits, patches } = compare(&cluster, &node);
        assert_eq!(
            (edits[0].fate(), &patches[0].content),
            (EditFate::Kept, &json!({"cgroupDriver": "systemd"}))
        );
    }

    #[test]
    fn setting_that_only_the_config_map_has_is_reported() {
        let (mut cluster, node) = real();
        assert_eq!(arriving(&cluster, &node, ""), []);
        cluster["cpuManagerPolicy"] = json!("static");
        cluster["kubeReserved"] = json!({"cpu": "1"});
        let found: Vec<String> = arriving(&cluster, &node, "")
            .iter()
            .map(|edit| format!("{}={}", edit.setting, edit.instead))
            .collect();
        assert_eq!(found, ["cpuManagerPolicy=static", "kubeReserved.cpu=1"]);
    }

    #[test]
    fn kubelet_setting_counts_as_changed_if_it_differs_from_the_backup() {
        let copy = json!({"maxPods": 110, "evictionHard": {"memory.available": "100Mi"}, "port": 10250});
        let mut node = copy.clone();
        assert_eq!(changed(&copy, &node), json!({}));
        node["maxPods"] = json!(250);
        node["evictionHard"]["nodefs.available"] = json!("10%");
        let settings = json!({"maxPods": 250, "evictionHard": {"nodefs.available": "10%"}});
        assert_eq!(changed(&copy, &node), settings);
    }
}
