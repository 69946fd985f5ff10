//! Speeds up the start of new static pods by deleting their old mirror pods.
//!
//! When kubeadm replaces the manifest of a static pod, the kubelet stops the old pod at once. The
//! kubelet then waits 10 to 15 s before it tries to start the new pod (`allowPodStart` in
//! `pkg/kubelet/pod_workers.go`). At that time it also deletes the old mirror pod. If the agent
//! deletes the mirror pod first, the kubelet skips the rest of this wait.
//!
//! For the API server, this works only if the kubelet uses a load balancer. etcd's mirror pod stays:
//! the API server has just restarted to leave service, and nothing shows whether the kubelet watches
//! pods again. A kubelet that learns of the deletion late needs one more period of 60 to 90 s.
//!
//! A restart of the API server interrupts the kubelet's watch on pods. The agent deletes the mirror
//! pods only after this watch works again. Otherwise the kubelet would not notice the deletion, and
//! would create the new mirror pod late.
//!
//! If `delete-outdated-mirror-pods = false` is in the agent's configuration, the agent leaves the
//! mirror pods to the kubelet.

use std::time::Duration;

use futures::future::try_join_all;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{HostResult, PodState};

use super::pending_mirror_pods::COMPONENTS;
use crate::components::static_pods::{has_changed, name_of, path_of};

/// How long the kubelet may need to clean up after the old container stops. The agent waits this
/// long before it deletes the mirror pod. Deleting it earlier would not make the new pod start
/// sooner.
const CLEANED_UP: Duration = Duration::from_secs(2);

/// How often the agent asks the container runtime which containers run. The runtime has no call
/// that waits for the end of a container.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A static pod as it was before kubeadm replaced its manifest.
struct Old {
    component: &'static str,
    manifest: Option<Vec<u8>>,
    /// The uid of the static pod. Its mirror pod has another uid.
    uid: String,
    mirror: PodState,
}

/// Deletes each old mirror pod once, after kubeadm has replaced the component's manifest and the old
/// container has stopped. A component is skipped if kubeadm replaced it before this function was
/// called.
pub(super) async fn delete_each(cx: &Context) -> Result<(), StepFailure> {
    // No component waits for the one before it, because kubeadm skips unchanged manifests.
    let deletions = find(cx).await?.into_iter().map(|old| async move {
        if old.wait_until_stopped(cx).await? {
            let text = format!(
                "deleting the mirror pod of the old {}, so that the new pod can start",
                old.component
            );
            cx.reporter.line(cx.step, &text);
            // Delete the pod without a grace period. Otherwise the API server would first mark the
            // pod as terminating. This change to the pod crashes kubelet 1.35 if the feature gate
            // `NodeDeclaredFeatures` is enabled.
            cx.host.kube.delete_pod(&cx.permit()?, &old.mirror, Some(Duration::ZERO)).await?;
        }
        Ok(())
    });
    try_join_all(deletions).await.map(drop)
}

/// Records the state of the running static pods before kubeadm replaces their manifests.
///
/// There is a harmless race: kubeadm may replace a manifest while this function runs. The agent
/// then misses the replacement, and leaves the old mirror pod for the kubelet to delete.
async fn find(cx: &Context) -> HostResult<Vec<Old>> {
    let mirrors = cx.host.kube.pods().await?;
    let running = cx.host.runtime.running().await?;
    let mut found = Vec::new();
    for component in COMPONENTS.into_iter().filter(|component| *component != "etcd") {
        let pod = name_of(cx, component);
        let mirror = mirrors.iter().find(|other| other.mirror && other.name == pod);
        let container = running.iter().find(|container| container.pod == pod && container.name == component);
        if let Some((mirror, container)) = mirror.zip(container) {
            let manifest = cx.host.files.read(&cx.host.layout.at(&path_of(component))).await?;
            let (uid, mirror) = (container.pod_uid.clone(), mirror.clone());
            found.push(Old { component, manifest, uid, mirror });
        }
    }
    Ok(found)
}

/// Whether the kubelet has resumed its watch of pods since the restart of the API server.
async fn kubelet_watches(cx: &Context) -> bool {
    let api_server = cx.host.kube.mirror_pod(&name_of(cx, "kube-apiserver")).await;
    matches!(api_server, Ok(Some(mirror)) if mirror.seen_by_kubelet)
}

impl Old {
    /// Waits until the manifest has been replaced and the old pod has stopped. Returns true if the
    /// kubelet has not started the new pod yet.
    async fn wait_until_stopped(&self, cx: &Context) -> HostResult<bool> {
        let (clock, pod) = (&cx.host.clock, name_of(cx, self.component));
        let mut stopped = None;
        loop {
            if has_changed(cx, self.component, self.manifest.as_deref()).await? {
                let running = cx.host.runtime.running().await?;
                let containers: Vec<_> = running.iter().filter(|container| container.pod == pod).collect();
                if containers.is_empty() {
                    let now = clock.monotonic();
                    if now >= *stopped.get_or_insert(now) + CLEANED_UP && kubelet_watches(cx).await {
                        return Ok(true);
                    }
                } else if containers.iter().any(|container| container.pod_uid != self.uid) {
                    return Ok(false);
                }
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}
