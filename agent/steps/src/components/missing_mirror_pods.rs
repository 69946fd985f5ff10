//! Waits for the mirror pods of the control plane before kubeadm runs.
//!
//! kubeadm reads the addresses of the API server and of etcd from their mirror pods, and gives up
//! after one minute. But after a restart of the API server, a mirror pod can be missing for more
//! than a minute.
//!
//! The kubelet deletes the old mirror pod and tries to create the new one. If this attempt fails,
//! the kubelet does not retry at once. It first waits until its pod watch has reconnected, and then
//! until its next periodic sync (`tryReconcileMirrorPods` in `pkg/kubelet/kubelet.go`). Each of
//! these two waits can take a minute.

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::HostResult;

use super::static_pods::{self, name_of};
use crate::progress::api::retry_transient;

/// Waits until each of these static pods has an up-to-date mirror pod, which belongs to the
/// containers that are running now. An outdated mirror pod does not count, because the kubelet is
/// about to delete it.
pub(crate) async fn wait_until_created(cx: &Context, components: &[&str]) -> HostResult<()> {
    let what = format!("the kubelet of {} to create the mirror pods that kubeadm reads", cx.node);
    static_pods::wait_until_none(cx, what, static_pods::LIMIT, || find(cx, components)).await
}

/// Describes each mirror pod that is missing or outdated.
async fn find(cx: &Context, components: &[&str]) -> HostResult<Vec<String>> {
    let running = retry_transient(cx, || cx.host.runtime.running()).await?;
    let mut findings = Vec::new();
    for name in components.iter().map(|component| name_of(cx, component)) {
        match cx.host.kube.mirror_pod(&name).await {
            Ok(Some(mirror)) if running.iter().any(|container| container.pod_uid == mirror.static_uid) => {}
            Ok(Some(_)) => findings.push(format!("the mirror pod {name} is outdated")),
            Ok(None) => findings.push(format!("the mirror pod {name} is missing")),
            // The error may mean that the pod is missing: if a kubelet asks for a pod that does not
            // exist, the API server answers 403.
            Err(error) => findings.push(format!("the mirror pod {name} may be missing. Cause: {error}")),
        }
    }
    Ok(findings)
}
