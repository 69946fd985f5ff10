//! Reports a new static pod as `Running` if the kubelet is slow to do so. kubeadm can then continue
//! sooner.
//!
//! After kubeadm has replaced a manifest, it waits until the new mirror pod has the phase
//! `Running`. The kubelet sets this phase only after it has seen the mirror pod through its watch
//! on pods. But this watch has just been interrupted twice: by the restart of etcd, and by the
//! restart of the API server. So the kubelet usually waits 20 to 45 s before it reconnects. Even
//! with a working watch, the kubelet may report the phase only at its next periodic update, up to
//! 10 s later.
//!
//! To avoid these delays, the agent sets the phase once the container runtime says that all
//! containers of the pod are running. The kubelet would report the same phase for such a pod. The
//! agent uses the kubelet's credentials, and the same API server as the kubelet. The kubelet fills
//! in the rest of the status later.
//!
//! This has a cost: kubeadm succeeds even if the kubelet's pod watch never recovers. The node's
//! upgrade then fails later, in the drain, because the evicted pods do not terminate.
//!
//! With `report-running-static-pods = false` in the agent's configuration, only the kubelet sets
//! the phase.

use std::collections::BTreeSet;
use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{HostError, MirrorPod, RunningContainer};

use crate::components::static_pods::name_of;

/// The components for which kubeadm waits.
pub(super) const COMPONENTS: [&str; 4] =
    ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// How often the agent asks the container runtime which containers run. The runtime has no call
/// that waits for the start of a container.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Sets the phase of each pending mirror pod to `Running` as soon as its static pod runs. Loops
/// forever, and returns only on an error.
pub(super) async fn report_each(cx: &Context) -> Result<(), StepFailure> {
    // The uids of the static pods whose mirror pods are no longer pending.
    let mut reported = BTreeSet::new();
    loop {
        let running = cx.host.runtime.running().await?;
        for name in COMPONENTS.map(|component| name_of(cx, component)) {
            let is_unreported = |container: &RunningContainer| !reported.contains(&container.pod_uid);
            if !running.iter().filter(|container| container.pod == name).any(is_unreported) {
                continue;
            }
            // Errors are normal here. The API server is down for a part of every upgrade, and it
            // answers 403 if the kubelet asks for a mirror pod that does not exist yet.
            let Ok(Some(mirror)) = cx.host.kube.mirror_pod(&name).await else { continue };
            if !mirror.pending {
                reported.insert(mirror.static_uid);
            } else if runs(&mirror, &running) {
                cx.reporter.line(
                    cx.step,
                    &format!(
                        "setting the phase of the mirror pod {name} to Running, because its containers \
                         already run"
                    ),
                );
                match cx.host.kube.report_running(&cx.permit()?, &mirror).await {
                    Ok(()) | Err(HostError::Api { transient: true, .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        cx.host.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Whether all containers of a static pod are running. `mirror` is the pod's mirror pod. Containers
/// of an earlier static pod with the same name do not count.
fn runs(mirror: &MirrorPod, running: &[RunningContainer]) -> bool {
    let is_running = |name: &String| {
        running.iter().any(|container| container.pod_uid == mirror.static_uid && container.name == *name)
    };
    !mirror.containers.is_empty() && mirror.containers.iter().all(is_running)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(name: &str, pod_uid: &str) -> RunningContainer {
        RunningContainer {
            id: format!("id-of-{name}"),
            name: name.to_owned(),
            pod: "kube-apiserver-cp1".to_owned(),
            namespace: "kube-system".to_owned(),
            pod_uid: pod_uid.to_owned(),
            images: Vec::new(),
            created_at_ns: 0,
        }
    }

    // Invariant: NODE-9
    #[test]
    fn static_pod_counts_as_running_only_if_all_its_containers_run() {
        let mirror = MirrorPod {
            name: "kube-apiserver-cp1".to_owned(),
            resource_version: "7".to_owned(),
            static_uid: "new".to_owned(),
            containers: vec!["kube-apiserver".to_owned(), "kms".to_owned()],
            pending: true,
            seen_by_kubelet: false,
        };
        let with = |server, kms| runs(&mirror, &[container("kube-apiserver", server), container("kms", kms)]);
        assert!(with("new", "new"));
        assert!(!with("old", "old"), "the earlier pod still runs");
        assert!(!with("new", "old"), "the second container has not started");
        assert!(!runs(&mirror, &[]));
        assert!(!runs(&MirrorPod { containers: Vec::new(), ..mirror }, &[]));
    }
}
