//! Detaches a pod from its Deployment, and gives it back.
//!
//! A `ReplicaSet` selects its pods by the label `pod-template-hash`, and Services do not. Without
//! this label, a pod still serves while the `ReplicaSet` replaces it. The Deployment does not
//! change, so an autoscaler or Argo CD has nothing to undo.

use liftlock_agent_host::{HostError, HostResult, NodeState};
use liftlock_proto::v1::Replica;
use liftlock_proto::workload::WorkloadName;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::access::Access;
use super::objects::{DETACHED, DETACHED_FROM, List, Node, ObjectMeta, Pod, TEMPLATE_HASH};
use super::{get, merge_patch};

/// Argo CD can take a pod without an owner for one of its application, and delete it because Git lacks it.
const LEFT_ALONE_BY_ARGO_CD: [(&str, &str); 2] = [
    ("argocd.argoproj.io/sync-options", "Prune=false"),
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
];

/// The patch that detaches a pod. The operator's own annotations stay.
fn detaching(pod: &ObjectMeta, deployment: &str) -> Option<Value> {
    let for_argo_cd =
        LEFT_ALONE_BY_ARGO_CD.into_iter().filter(|(name, _)| !pod.annotations.contains_key(*name));
    let annotations: Value = for_argo_cd.chain([(DETACHED_FROM, deployment)]).collect();
    let labels = json!({TEMPLATE_HASH: null, DETACHED: pod.labels.get(TEMPLATE_HASH)?});
    Some(json!({"metadata": {"labels": labels, "annotations": annotations}}))
}

/// The patch that reverts [`detaching`].
fn reattaching(pod: &ObjectMeta) -> Option<Value> {
    let is_set = |(name, value): &(&str, &str)| pod.annotations.get(*name).is_some_and(|set| set == value);
    let names = LEFT_ALONE_BY_ARGO_CD.into_iter().filter(is_set).map(|(name, _)| name).chain([DETACHED_FROM]);
    let annotations: Value = names.map(|name| (name, Value::Null)).collect();
    let labels = json!({TEMPLATE_HASH: pod.labels.get(DETACHED)?, DETACHED: null});
    Some(json!({"metadata": {"labels": labels, "annotations": annotations}}))
}

pub(super) async fn detach(admin: &Access, deployment: &WorkloadName, pod: &Replica) -> HostResult<()> {
    let what = format!("cannot detach the pod {} from {deployment}", pod.name);
    // The request has no signature. But only a signed drain cordons a node in Liftlock's name.
    let node: Node = admin.json(&what, &get(&format!("/api/v1/nodes/{}", pod.node))?).await?;
    if NodeState::from(node).cordoned_by.is_none() {
        return Err(HostError::Malformed { what, why: format!("Liftlock has not cordoned {}", pod.node) });
    }
    let path = format!("/api/v1/namespaces/{}/pods/{}", deployment.namespace, pod.name);
    let Pod { metadata, .. } = admin.json(&what, &get(&path)?).await?;
    let Some(change) = detaching(&metadata, &deployment.name) else { return Ok(()) };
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
        let Some(change) = reattaching(metadata) else { continue };
        let path = format!("/api/v1/namespaces/{}/pods/{}", metadata.namespace, metadata.name);
        admin.json_opt::<IgnoredAny>(what, &merge_patch(&path, &change)?).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argo_cd_is_told_to_keep_a_pod_only_while_it_is_detached() {
        let [(sync, keep), (compare, _)] = LEFT_ALONE_BY_ARGO_CD;
        let pod = |labels: Value, annotations: Value| {
            serde_json::from_value(json!({"name": "a", "labels": labels, "annotations": annotations}))
                .unwrap()
        };
        let change = detaching(&pod(json!({TEMPLATE_HASH: "1"}), json!({compare: "mine"})), "shop").unwrap();
        assert_eq!(change["metadata"]["annotations"], json!({sync: keep, DETACHED_FROM: "shop"}));
        let change = reattaching(&pod(json!({DETACHED: "1"}), json!({sync: keep, compare: "mine"}))).unwrap();
        assert_eq!(change["metadata"]["annotations"], json!({sync: null, DETACHED_FROM: null}));
    }
}
