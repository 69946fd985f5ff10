//! The objects of kubeadm's own add-ons, `CoreDNS` and kube-proxy.

use serde_json::{Value, json};

use super::release::Release;

/// The names of kubeadm's add-ons.
pub const ADDONS: [&str; 2] = ["coredns", "kube-proxy"];

/// The path of an add-on's `ConfigMap`.
pub fn config_map(name: &str) -> String {
    format!("/api/v1/namespaces/kube-system/configmaps/{name}")
}

/// The API path of an add-on's Deployment or `DaemonSet`.
pub fn workload(name: &str) -> String {
    let plural = if name == "coredns" { "deployments" } else { "daemonsets" };
    format!("/apis/apps/v1/namespaces/kube-system/{plural}/{name}")
}

/// The image of the first container in an add-on's Deployment or `DaemonSet`.
pub fn image(workload: &Value) -> Option<&str> {
    workload.pointer("/spec/template/spec/containers/0/image")?.as_str()
}

/// The `ConfigMap` and the workload of an add-on, each with its path in the API. They have only the
/// fields that the simulation needs. For a real object, see
/// `tests/fixtures/v1.36/api/daemonset-kube-proxy`.
pub fn objects(name: &str, release: Release) -> [(String, Value); 2] {
    let image = release.image(name, release.registry());
    let (kind, label, pods) = if name == "coredns" {
        ("Deployment", "kube-dns", json!({"containers": [{"name": name, "image": image}]}))
    } else {
        let node_name = json!({"fieldRef": {"apiVersion": "v1", "fieldPath": "spec.nodeName"}});
        let pods = json!({
            "nodeSelector": {"kubernetes.io/os": "linux"},
            "tolerations": [{"operator": "Exists"}],
            "containers": [{
                "name": name,
                "image": image,
                "command": [
                    "/usr/local/bin/kube-proxy", "--config=/var/lib/kube-proxy/config.conf",
                    "--hostname-override=$(NODE_NAME)",
                ],
                "env": [{"name": "NODE_NAME", "valueFrom": node_name}],
                "resources": {},
            }],
        });
        ("DaemonSet", name, pods)
    };
    let metadata = json!({"name": name, "namespace": "kube-system", "labels": {"k8s-app": label}});
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata,
        "data": {"configuration": format!("for {image}")},
    });
    let workload = json!({
        "apiVersion": "apps/v1", "kind": kind, "metadata": metadata,
        "spec": {"template": {"spec": pods}},
    });
    [(config_map(name), settings), (self::workload(name), workload)]
}
