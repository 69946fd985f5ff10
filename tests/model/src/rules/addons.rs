//! The objects of kubeadm's own add-ons, `CoreDNS` and kube-proxy.

use std::sync::LazyLock;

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

/// The pods of `CoreDNS` and of kube-proxy, as a real API server has shown them.
static RECORDED: LazyLock<[Value; 2]> = LazyLock::new(|| {
    [
        include_str!("../../../fixtures/v1.36/api/deployment-coredns/stdout"),
        include_str!("../../../fixtures/v1.36/api/daemonset-kube-proxy/stdout"),
    ]
    .map(|json| {
        let workload: Value = serde_json::from_str(json).unwrap_or_default();
        workload.pointer("/spec/template/spec").cloned().unwrap_or_default()
    })
});

/// The `ConfigMap` and the workload of an add-on, each with its path in the API.
pub fn objects(name: &str, release: Release) -> [(String, Value); 2] {
    objects_from(name, release, release.registry())
}

/// What `kubeadm init phase addon NAME --print-manifest` prints.
pub fn printed(name: &str, release: Release, registry: &str) -> String {
    objects_from(name, release, registry).map(|(_, object)| format!("---\n{object}\n")).concat()
}

fn objects_from(name: &str, release: Release, registry: &str) -> [(String, Value); 2] {
    let image = release.image(name, registry);
    let [dns, proxy] = &*RECORDED;
    let (kind, label, mut pods) = if name == "coredns" {
        ("Deployment", "kube-dns", dns.clone())
    } else {
        ("DaemonSet", name, proxy.clone())
    };
    if let Some(recorded) = pods.pointer_mut("/containers/0/image") {
        *recorded = image.as_str().into();
    }
    let metadata = json!({"name": name, "namespace": "kube-system", "labels": {"k8s-app": label}});
    let key = if name == "coredns" { "Corefile" } else { "config.conf" };
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata,
        "data": {key: format!("madeFor: {image}\n")},
    });
    let strategy = if name == "coredns" { "strategy" } else { "updateStrategy" };
    let workload = json!({
        "apiVersion": "apps/v1", "kind": kind, "metadata": metadata,
        "spec": {strategy: {"type": "RollingUpdate"}, "template": {"spec": pods}},
    });
    [(config_map(name), settings), (self::workload(name), workload)]
}
