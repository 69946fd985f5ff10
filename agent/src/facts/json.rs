//! Converts facts to JSON with the field names of the gRPC package `liftlock.v1`. A fact that was
//! not collected is null.

use std::collections::BTreeMap;

use liftlock_proto::packages::PackageSource;
use liftlock_proto::v1::{ClusterFacts, FileSetting, NodeFacts};
use serde_json::{Value, json};

/// The facts as JSON, for operators and scripts.
pub fn as_json(facts: &NodeFacts) -> Value {
    json!({
        "control_plane": facts.control_plane,
        "kubelet_version": facts.kubelet_version,
        "kubeadm_version": facts.kubeadm_version,
        "control_plane_version": facts.control_plane_version,
        "offered_versions": facts.offered_versions,
        "packages": facts.packages.clone().map(|source| PackageSource::from(source).describe()),
        "agent_version": facts.agent_version,
        "agent_memory_bytes": facts.agent_memory_bytes,
        "boot_id": facts.boot_id,
        "not_joined": facts.not_joined,
        "drift": list(&facts.drift, |drift| json!({"path": drift.path, "lines": drift.lines})),
        "cluster": facts.cluster.as_ref().map(cluster),
        "obstacles": list(&facts.obstacles, |one| json!({"kind": one.kind().as_str_name(), "message": one.message})),
        "findings": findings(facts),
        "redeploy": facts.redeploy.as_ref().map(|how| json!({"command": how.command, "store": how.store, "refusal": how.refusal})),
        "hooks": list(&facts.hooks, |hook| json!({"name": hook.name, "refusal": hook.refusal})),
        "errors": facts.errors,
    })
}

fn cluster(cluster: &ClusterFacts) -> Value {
    json!({
        "kubeadm_config_version": cluster.kubeadm_config_version,
        "nodes": list(&cluster.nodes, |node| json!({
            "name": node.name,
            "kubelet_version": node.kubelet_version,
            "control_plane": node.control_plane,
            "ready": node.ready,
            "unschedulable": node.unschedulable,
            "tainted": node.tainted,
            "container_runtime": node.container_runtime,
            "zone": node.zone,
            "labels": node.labels.iter().map(|label| (&label.key, &label.value)).collect::<BTreeMap<_, _>>(),
        })),
        "etcd_members": cluster.etcd_members,
        "etcd_healthy_members": cluster.etcd_healthy_members,
        "dns": cluster.dns.map(|dns| json!({"wanted": dns.wanted, "ready": dns.ready})),
    })
}

/// Converts a node's detailed facts, such as those about the kubelet and swap, to JSON. If one of
/// these facts could not be read, its field `unread` contains the reason.
fn findings(facts: &NodeFacts) -> Value {
    let settings = |all: &[FileSetting]| list(all, |one| json!({"name": one.name, "file": one.file}));
    let cluster = facts.cluster.as_ref();
    json!({
        "kubelet": facts.kubelet.as_ref().map(|found| value_or_unread(&found.unread, || json!({
            "flags": settings(&found.flags),
            "feature_gates": settings(&found.feature_gates),
            "fails_on_swap": found.fails_on_swap,
            "starts_on_cgroup_v1": found.starts_on_cgroup_v1,
        }))),
        "cgroup": facts.cgroup.as_ref().map(|found| value_or_unread(&found.unread, || json!({"v2": found.v2}))),
        "swap": facts.swap.as_ref().map(|found| value_or_unread(&found.unread, || json!({"areas": found.areas}))),
        "room": facts.room.as_ref().map(|found| value_or_unread(&found.unread, || json!({
            "cpus": found.cpus,
            "memory_bytes": found.memory_bytes,
            "architecture": found.architecture,
        }))),
        "kubelet_kubeconfig": facts.kubelet_kubeconfig.as_ref().map(|found| {
            value_or_unread(&found.unread, || json!({"server": found.server}))
        }),
        "certificates": facts.certificates.as_ref().map(|found| value_or_unread(&found.unread, || json!({
            "expiring": list(&found.expiring, |one| json!({"path": one.path, "ends": one.ends, "why": one.why})),
        }))),
        "api_server": facts.api_server.as_ref().map(|found| value_or_unread(&found.unread, || json!({
            "address": found.address,
            "unready": found.unready,
            "deprecated": list(&found.deprecated, |one| json!({"api": one.api, "removed_in": one.removed_in})),
        }))),
        "etcd": cluster.and_then(|cluster| cluster.etcd.as_ref()).map(|found| value_or_unread(&found.unread, || json!({
            "members": list(&found.members, |one| json!({
                "name": one.name, "version": one.version, "db_bytes": one.db_bytes, "learner": one.learner,
            })),
            "alarms": found.alarms,
            "quota_bytes": found.quota_bytes,
        }))),
        "workloads": cluster.and_then(|cluster| cluster.workloads.as_ref()).map(|found| value_or_unread(&found.unread, || json!({
            "unready": list(&found.unready, |one| {
                let pods = one.pods.unwrap_or_default();
                json!({"name": one.name, "pods": {"wanted": pods.wanted, "ready": pods.ready}})
            }),
        }))),
        "arguments": cluster.and_then(|cluster| cluster.arguments.as_ref()).map(|found| value_or_unread(&found.unread, || json!({
            "arguments": list(&found.arguments, |one| json!({
                "component": one.component, "flag": one.flag, "value": one.value,
            })),
        }))),
        "admission": cluster.and_then(|cluster| cluster.admission.as_ref()).map(|found| value_or_unread(&found.unread, || json!({
            "job_refused": found.job_refused,
            "job_without_node": found.job_without_node,
            "lone_webhooks": list(&found.lone_webhooks, |one| json!({
                "name": one.name, "service": one.service, "node": one.node,
            })),
        }))),
        "stored": cluster.and_then(|cluster| cluster.stored.as_ref()).map(|found| value_or_unread(&found.unread, || json!({
            "kinds": list(&found.kinds, |one| json!({"kind": one.kind, "objects": one.objects})),
        }))),
    })
}

fn value_or_unread(unread: &str, found: impl FnOnce() -> Value) -> Value {
    if unread.is_empty() { found() } else { json!({"unread": unread}) }
}

fn list<T>(items: &[T], one: impl Fn(&T) -> Value) -> Value {
    items.iter().map(one).collect()
}
