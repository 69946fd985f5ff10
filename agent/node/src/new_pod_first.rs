//! Makes a Deployment replace its last ready pod while this pod still serves. A control plane does
//! this for the node that is drained, because a worker may not change pods.

use liftlock_agent_host::{HostError, HostResult, Kube};
use liftlock_proto::v1::{DescribeReplicas, Replica, ReplicaDescription, ReplicaState, StartNewPods};

/// Describes the node's workloads, and detaches the pods that are due. It is safe to repeat.
///
/// # Errors
///
/// Fails if the API server does not answer. If it refuses to detach a pod, the description says so.
pub async fn start(kube: &dyn Kube, wanted: &StartNewPods) -> HostResult<ReplicaDescription> {
    let mut described =
        kube.replicas(&DescribeReplicas { node: wanted.node.clone(), workloads: Vec::new() }).await?;
    for replicas in described.workloads.iter_mut().filter(|one| one.new_pod_first().applies(wanted.by_plan)) {
        let Some(pod) = last_pod(&mut replicas.pods, replicas.wanted.unwrap_or_default()) else { continue };
        let is_futile = !replicas.cannot_create.is_empty();
        if pod.detached && is_futile {
            // A budget with `maxUnavailable` allows no eviction while none of its pods has an owner.
            kube.reattach_pods(std::slice::from_ref(&wanted.node), Some(&pod.uid)).await?;
        }
        let serves_here = pod.node == wanted.node && pod.state() == ReplicaState::Ready;
        if pod.detached || is_futile || !serves_here || wanted.released.contains(&pod.uid) {
            continue;
        }
        match kube.detach_pod(&replicas.workload.clone().into(), pod).await {
            Ok(()) => pod.detached = true,
            Err(error @ HostError::Api { transient: true, .. }) => return Err(error),
            Err(error) => replicas.cannot_detach = error.to_string(),
        }
    }
    Ok(described)
}

/// The only pod, or the ready one of two whose other pod is starting. `None` if there are more pods
/// than `wanted`, because the Deployment is then replacing one already.
fn last_pod(pods: &mut [Replica], wanted: u32) -> Option<&mut Replica> {
    let mut alive = pods.iter_mut().filter(|pod| pod.state() != ReplicaState::Terminating);
    match (wanted, alive.next(), alive.next(), alive.next()) {
        (1, only, None, _) => only,
        (2, Some(last), Some(other), None) | (2, Some(other), Some(last), None)
            if other.state() == ReplicaState::Starting =>
        {
            Some(last)
        }
        _ => None,
    }
}
