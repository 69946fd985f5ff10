//! Finds the most common kinds of edits that operators make to the `DaemonSet` of kube-proxy. An
//! upgrade loses these edits, because kubeadm overwrites the `DaemonSet` and supports no patches
//! for it. The edits are reported before the upgrade, and the backup contains the whole
//! `DaemonSet`.

use liftlock_proto::v1::EditFate;
use serde_json::{Value, json};

use super::Compared;
use super::addon::Generated;

/// The values that kubeadm writes into the `DaemonSet` of kube-proxy, plus the defaults that the
/// API server adds. kubeadm's values come from cmd/kubeadm/app/phases/addons/proxy/manifests.go.
fn generated(registry: &str) -> Generated<'_> {
    let name = json!({"fieldRef": {"apiVersion": "v1", "fieldPath": "spec.nodeName"}});
    let pods = json!({
        "affinity": null,
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "tolerations": [{"operator": "Exists"}],
        "volumes": [
            {"name": "kube-proxy", "configMap": {"name": "kube-proxy", "defaultMode": 420}},
            {"name": "xtables-lock", "hostPath": {"path": "/run/xtables.lock", "type": "FileOrCreate"}},
            {"name": "lib-modules", "hostPath": {"path": "/lib/modules", "type": ""}}
        ],
    });
    let container = json!({
        "args": null,
        "command": [
            "/usr/local/bin/kube-proxy",
            "--config=/var/lib/kube-proxy/config.conf",
            "--hostname-override=$(NODE_NAME)"
        ],
        "env": [{"name": "NODE_NAME", "valueFrom": name}],
        "resources": {},
        "volumeMounts": [
            {"name": "kube-proxy", "mountPath": "/var/lib/kube-proxy"},
            {"name": "xtables-lock", "mountPath": "/run/xtables.lock"},
            {"name": "lib-modules", "readOnly": true, "mountPath": "/lib/modules"}
        ],
    });
    Generated { name: "kube-proxy", registry, pods, container }
}

/// Compares the `DaemonSet` with the one that kubeadm writes.
pub(super) fn compare(daemon_set: &Value, registry: &str) -> Compared {
    let (edits, _) = generated(registry).compare(daemon_set, EditFate::Lost);
    Compared { edits, patches: Vec::new() }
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
        let Compared { edits, .. } = compare(&real(), "registry.k8s.io");
        assert!(edits.is_empty(), "{edits:?}");
    }

    #[test]
    fn upgrade_would_lose_manual_edits_to_kube_proxy() {
        let mut found = real();
        let own = &mut found["spec"]["template"]["spec"]["containers"][0];
        own["resources"] = json!({"requests": {"memory": "64Mi"}});
        own["env"].as_array_mut().unwrap().push(json!({"name": "HTTPS_PROXY", "value": "http://proxy:3128"}));
        let Compared { edits, .. } = compare(&found, "registry.k8s.io");
        let reported: Vec<(&str, &str)> =
            edits.iter().map(|edit| (edit.setting.as_str(), edit.value.as_str())).collect();
        let requests = ("resources.requests", "{\"memory\":\"64Mi\"}");
        assert_eq!(reported, [("env[HTTPS_PROXY]", "http://proxy:3128"), requests]);
        assert!(edits.iter().all(|edit| edit.fate() == EditFate::Lost));
    }
}
