//! The Eviction API. It evicts a pod if the pod's `PodDisruptionBudget` allows it.

use liftlock_model::rules::api::{OVER_BUDGET, over_budget};
use serde_json::{Value, json};

use crate::api::answer::Failure;
use crate::api::authorizer::node_of;
use crate::objects::{Key, Objects, now, text};
use crate::pki::Subject;
use crate::release::Release;

/// Evicts a pod.
pub fn evict(
    objects: &Objects,
    release: Release,
    subject: Option<&Subject>,
    namespace: &str,
    name: &str,
    eviction: &Value,
) -> Result<Value, Failure> {
    let version = text(eviction, "/apiVersion").unwrap_or_default();
    let known = match version {
        "policy/v1" => release.has_policy_v1_eviction(),
        "policy/v1beta1" => release.0.minor < 25,
        _ => false,
    };
    if !known {
        return Err(Failure::bad_request(format!(
            "Eviction in version \"{}\" cannot be handled as a Eviction: no kind \"Eviction\" is registered for version \
             \"{version}\" in scheme \"k8s.io/kubernetes/pkg/api/legacyscheme/scheme.go:30\"",
            version.trim_start_matches("policy/")
        )));
    }
    let _one_after_the_other = objects.evicting();
    let (key, pod) =
        own_pod(objects, subject, namespace, name, text(eviction, "/deleteOptions/preconditions/uid"))?;
    if !is_terminating(&pod) {
        within_budget(objects, namespace, &pod)?;
        objects.update(&key, |pod| pod["metadata"]["deletionTimestamp"] = json!(now()));
    }
    Ok(json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201}))
}

/// Deletes a pod and ignores its disruption budgets. The kubelet then stops the pod.
pub fn delete(
    objects: &Objects,
    subject: Option<&Subject>,
    namespace: &str,
    name: &str,
    options: &Value,
) -> Result<Value, Failure> {
    let (key, pod) = own_pod(objects, subject, namespace, name, text(options, "/preconditions/uid"))?;
    if !is_terminating(&pod) {
        objects.update(&key, |pod| pod["metadata"]["deletionTimestamp"] = json!(now()));
    }
    Ok(objects.get(&key).unwrap_or(pod))
}

/// Finds the pod that a client wants to evict or delete. Fails if the uid in the request differs
/// from the pod's uid. Also fails if the client is a kubelet and the pod is on another node.
fn own_pod(
    objects: &Objects,
    subject: Option<&Subject>,
    namespace: &str,
    name: &str,
    uid: Option<&str>,
) -> Result<(Key, Value), Failure> {
    let key = Key::new("pods", namespace, name);
    let pod = objects.get(&key).ok_or_else(|| Failure::not_found("pod", name))?;
    if let Some(node) = subject.and_then(node_of)
        && text(&pod, "/spec/nodeName") != Some(node)
    {
        return Err(Failure {
            details: Some(json!({"name": name, "kind": "pods"})),
            ..Failure::forbidden(format!(
                "pods \"{name}\" is forbidden: node {node} can only evict pods with spec.nodeName set to itself"
            ))
        });
    }
    let is = text(&pod, "/metadata/uid");
    if let Some(wanted) = uid
        && Some(wanted) != is
    {
        return Err(Failure::conflict(format!(
            "Operation cannot be fulfilled on pods \"{name}\": the UID in the precondition ({wanted}) does not match the UID in record ({})",
            is.unwrap_or_default()
        )));
    }
    Ok((key, pod))
}

/// Checks whether the disruption budgets allow the eviction of a pod. The first matching rule
/// decides:
///
/// - A pending pod can be evicted.
/// - A pod with several budgets cannot be evicted.
/// - An unready pod can be evicted.
/// - A ready pod can be evicted unless its budget forbids it.
fn within_budget(objects: &Objects, namespace: &str, pod: &Value) -> Result<(), Failure> {
    if text(pod, "/status/phase") == Some("Pending") {
        return Ok(());
    }
    let mut budgets = objects.list("poddisruptionbudgets", Some(namespace));
    budgets.retain(|budget| selects(budget.pointer("/spec/selector/matchLabels"), pod));
    let budget = match budgets.as_slice() {
        [] => return Ok(()),
        [budget] => budget,
        _ => {
            return Err(Failure {
                code: 500,
                reason: "",
                message:
                    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support."
                        .to_owned(),
                details: None,
            });
        }
    };
    let (needed, healthy, _) = count(objects, budget);
    let name = text(budget, "/metadata/name").unwrap_or_default();
    let Some(why) = over_budget(name, needed, healthy).filter(|_| is_ready(pod)) else { return Ok(()) };
    Err(Failure {
        code: 429,
        reason: "TooManyRequests",
        message: OVER_BUDGET.to_owned(),
        details: Some(json!({"causes": [{"reason": "DisruptionBudget", "message": why}]})),
    })
}

/// Returns three counts for a disruption budget: how many healthy pods it requires, how many of its
/// pods are healthy, and how many pods it selects in total.
pub fn count(objects: &Objects, budget: &Value) -> (usize, usize, usize) {
    let selector = budget.pointer("/spec/selector/matchLabels");
    let mut pods = objects.list("pods", text(budget, "/metadata/namespace"));
    pods.retain(|pod| selects(selector, pod));
    let healthy = pods.iter().filter(|pod| is_ready(pod) && !is_terminating(pod)).count();
    let needed = budget.pointer("/spec/minAvailable").and_then(Value::as_u64).unwrap_or_default();
    (usize::try_from(needed).unwrap_or(usize::MAX), healthy, pods.len())
}

/// Whether a pod has all the labels that `selector` requires.
pub fn selects(selector: Option<&Value>, pod: &Value) -> bool {
    let Some(wanted) = selector.and_then(Value::as_object) else {
        return false;
    };
    wanted.iter().all(|(name, value)| {
        pod.pointer("/metadata/labels").and_then(|labels| labels.get(name)) == Some(value)
    })
}

/// Whether the pod's Ready condition is True.
pub fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready")
}

/// Whether a condition of a pod or a Node is True.
pub fn condition(object: &Value, kind: &str) -> bool {
    object.pointer("/status/conditions").and_then(Value::as_array).is_some_and(|conditions| {
        conditions.iter().any(|condition| condition["type"] == kind && condition["status"] == "True")
    })
}

/// Whether the pod is being deleted.
pub fn is_terminating(pod: &Value) -> bool {
    pod.pointer("/metadata/deletionTimestamp").is_some()
}
