//! Finds the most common kinds of edits that operators make to the `DaemonSet` of kube-proxy. An
//! upgrade loses these edits, because kubeadm overwrites the `DaemonSet` and supports no patches
//! for it. The edits are reported before the upgrade, and the backup contains the whole
//! `DaemonSet`.

use liftlock_proto::v1::EditFate;
use serde_json::{Value, json};

use super::{Compared, edit, pod};

/// The values that kubeadm writes into the `DaemonSet` of kube-proxy, plus the defaults that the
/// API server adds. kubeadm's values come from cmd/kubeadm/app/phases/addons/proxy/manifests.go.
fn generated() -> (Value, Value) {
    let name = json!({"fieldRef": {"apiVersion": "v1", "fieldPath": "spec.nodeName"}});
    let pods =
        json!({"nodeSelector": {"kubernetes.io/os": "linux"}, "tolerations": [{"operator": "Exists"}]});
    let container = json!({
        "command": [
            "/usr/local/bin/kube-proxy",
            "--config=/var/lib/kube-proxy/config.conf",
            "--hostname-override=$(NODE_NAME)"
        ],
        "env": [{"name": "NODE_NAME", "valueFrom": name}],
        "resources": {},
    });
    (pods, container)
}

/// Compares the `DaemonSet` with the one that kubeadm writes.
pub(super) fn compare(daemon_set: &Value) -> Compared {
    let pods = daemon_set.pointer("/spec/template/spec").unwrap_or(&Value::Null);
    let mut containers = pods.get("containers").and_then(Value::as_array).into_iter().flatten();
    let own = containers.find(|container| container["name"] == "kube-proxy").unwrap_or(&Value::Null);
    let (made_pods, made_own) = generated();
    let mut changes = Vec::new();
    for (made, found) in [(&made_pods, pods), (&made_own, own)] {
        for (field, before) in made.as_object().into_iter().flatten() {
            pod::difference(before, found.get(field).unwrap_or(&Value::Null), field, &mut changes);
        }
    }
    let lost = |(field, value): (String, Value)| edit(&field, &value, EditFate::Lost, &Value::Null);
    Compared { edits: changes.into_iter().map(lost).collect(), patches: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn real() -> Value {
        serde_json::from_str(include_str!("../../../../tests/fixtures/v1.36/api/daemonset-kube-proxy/stdout"))
            .unwrap()
    }

    #[test]
    fn unchanged_kube_proxy_daemonset_is_not_reported_as_edited() {
        let Compared { edits, .. } = compare(&real());
        assert!(edits.is_empty(), "{edits:?}");
    }

    #[test]
    fn upgrade_would_lose_manual_edits_to_kube_proxy() {
        let mut found = real();
        let own = &mut found["spec"]["template"]["spec"]["containers"][0];
        own["resources"] = json!({"requests": {"memory": "64Mi"}});
        own["env"].as_array_mut().unwrap().push(json!({"name": "HTTPS_PROXY", "value": "http://proxy:3128"}));
        let Compared { edits, .. } = compare(&found);
        let reported: Vec<(&str, &str)> =
            edits.iter().map(|edit| (edit.setting.as_str(), edit.value.as_str())).collect();
        let requests = ("resources.requests", "{\"memory\":\"64Mi\"}");
        assert_eq!(reported, [("env[HTTPS_PROXY]", "http://proxy:3128"), requests]);
        assert!(edits.iter().all(|edit| edit.fate() == EditFate::Lost));
    }
}
