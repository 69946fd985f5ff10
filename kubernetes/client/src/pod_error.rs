//! Reads through the API why a pod on another node does not start.

use std::time::Duration;

use liftlock_proto::last_error::last_error;
use liftlock_proto::v1::ReplicaState;
use liftlock_proto::workload::WorkloadHealth;
use serde_json::Value;

use super::mirror::SMALL;
use super::replicas::replicas_of;
use super::{RealKube, get};

/// The facts must not wait for a kubelet that does not answer.
const LIMIT: Duration = Duration::from_secs(3);

/// How many pods are examined. Some are unready only because their nodes are off.
const PODS: usize = 3;

pub(super) async fn of(kube: &RealKube, health: &WorkloadHealth) -> Option<String> {
    // A large `DaemonSet` nearly always lacks a pod, and its list is too long to read with all facts.
    if health.wanted as usize > SMALL {
        return None;
    }
    let search = async {
        let mut pods = replicas_of(kube, health.workload.clone(), Vec::new()).await.ok()?.pods;
        pods.retain(|pod| pod.state() == ReplicaState::Starting);
        for pod in pods.into_iter().take(PODS) {
            let path = format!("/api/v1/namespaces/{}/pods/{}", health.workload.namespace, pod.name);
            if let Some(error) = quote(kube, &path).await {
                return Some(format!("the pod {} does not start on {}. Cause: {error}", pod.name, pod.node));
            }
        }
        None
    };
    tokio::time::timeout(LIMIT, search).await.ok()?
}

async fn quote(kube: &RealKube, path: &str) -> Option<String> {
    let pod: Value = kube.admin.try_json(&get(path).ok()?).await.ok()?;
    let lists = ["/status/initContainerStatuses", "/status/containerStatuses"].map(|list| pod.pointer(list));
    let container = lists
        .into_iter()
        .flatten()
        .filter_map(Value::as_array)
        .flatten()
        .find(|one| one["ready"] == false)?;
    let text = |pointer| container.pointer(pointer).and_then(Value::as_str);
    let Some(code) = container.pointer("/lastState/terminated/exitCode") else {
        return last_error(text("/state/waiting/message")?);
    };
    let request =
        get(&format!("{path}/log?container={}&tailLines=300&limitBytes=262144", text("/name")?)).ok()?;
    let logged = last_error(&kube.admin.text(&request).await.unwrap_or_default());
    let error = logged.or_else(|| last_error(text("/lastState/terminated/message")?));
    Some(format!("{} (exit code {code})", error.as_deref().unwrap_or("it has logged nothing")))
}
