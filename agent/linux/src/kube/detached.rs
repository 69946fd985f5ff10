//! Detaches a pod from its Deployment, and gives it back.
//!
//! A `ReplicaSet` selects its pods by the label `pod-template-hash`, and Services do not. Without
//! this label, a pod still serves while the `ReplicaSet` replaces it. The Deployment does not
//! change, so an autoscaler or Argo CD has nothing to undo.

use liftlock_agent_host::{HostError, HostResult, NodeState};
use liftlock_proto::v1::Replica;
use liftlock_proto::workload::WorkloadName;
use serde::de::IgnoredAny;
use serde_json::json;

use super::access::Access;
use super::objects::{DETACHED, DETACHED_FROM, List, Node, Pod, TEMPLATE_HASH};
use super::{get, merge_patch};

pub(super) async fn detach(admin: &Access, deployment: &WorkloadName, pod: &Replica) -> HostResult<()> {
    let what = format!("cannot detach the pod {} from {deployment}", pod.name);
    // The request has no signature. But only a signed drain cordons a node in Liftlock's name.
    let node: Node = admin.json(&what, &get(&format!("/api/v1/nodes/{}", pod.node))?).await?;
    if NodeState::from(node).cordoned_by.is_none() {
        return Err(HostError::Malformed { what, why: format!("Liftlock has not cordoned {}", pod.node) });
    }
    let path = format!("/api/v1/namespaces/{}/pods/{}", deployment.namespace, pod.name);
    let Pod { metadata, .. } = admin.json(&what, &get(&path)?).await?;
    let Some(hash) = metadata.labels.get(TEMPLATE_HASH) else { return Ok(()) };
    let change = json!({"metadata": {
        "labels": {TEMPLATE_HASH: null, DETACHED: hash},
        "annotations": {DETACHED_FROM: deployment.name},
    }});
    admin.json::<IgnoredAny>(&what, &merge_patch(&path, &change)?).await.map(drop)
}

/// The `ReplicaSet` then has one pod too many. It deletes one that is not ready, if there is one.
pub(super) async fn reattach(admin: &Access, nodes: &[String], only: Option<&str>) -> HostResult<()> {
    if nodes.is_empty() {
        return Ok(());
    }
    let what = "cannot give detached pods back to their Deployments";
    let pods: List<Pod> = admin.json(what, &get(&format!("/api/v1/pods?labelSelector={DETACHED}"))?).await?;
    let is_meant =
        |pod: &&Pod| nodes.contains(&pod.spec.node_name) && only.is_none_or(|uid| uid == pod.metadata.uid);
    for Pod { metadata, .. } in pods.items.iter().filter(is_meant) {
        let Some(hash) = metadata.labels.get(DETACHED) else { continue };
        let change = json!({"metadata": {
            "labels": {TEMPLATE_HASH: hash, DETACHED: null},
            "annotations": {DETACHED_FROM: null},
        }});
        let path = format!("/api/v1/namespaces/{}/pods/{}", metadata.namespace, metadata.name);
        admin.json_opt::<IgnoredAny>(what, &merge_patch(&path, &change)?).await?;
    }
    Ok(())
}
