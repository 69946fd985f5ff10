//! Checks that the Node is Ready and that its kubelet reports the planned version.
//!
//! On a control plane, the step also checks these conditions:
//!
//! - The new kubelet has restarted the static pods, and etcd still has its data.
//! - kube-controller-manager and kube-scheduler have leaders.
//! - In a cluster without workers, the new kube-proxy runs.
//! - After an outage of the API, the programs that forward traffic to pods have reconnected.
//!
//! These conditions must be true before the next node is drained. They are checked on the control
//! plane, because a worker has no permission to check them.

use std::time::Duration;

use async_trait::async_trait;
use futures::join;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::Backup;
use liftlock_proto::version::KubernetesVersion;

use crate::components::service_forwarder::{self, Evicted};
use crate::components::static_pods::{self, Manifest, OldContainers};
use crate::components::{controllers, kubelet};
use crate::disturbance::{Disturbance, verify_data};
use crate::progress::api::retry_transient;
use crate::progress::earlier_steps::RESTART_KUBELET;

/// After an outage of the API, a kubelet can need two minutes to watch its pods again.
const KUBE_PROXY_LIMIT: Duration = Duration::from_mins(3);

pub(crate) struct VerifyNode {
    pub(crate) version: KubernetesVersion,
    /// Whether the static pods keep their version, as in the step `verify-kubelet`.
    pub(crate) only_kubelet: bool,
}

impl VerifyNode {
    async fn static_pod_version(&self, cx: &Context) -> HostResult<KubernetesVersion> {
        let manifest = if self.only_kubelet { Manifest::read(cx, "kube-apiserver").await? } else { None };
        Ok(manifest.and_then(|manifest| manifest.version()).unwrap_or(self.version))
    }
}

/// The static pods that this node must have. A worker has none.
async fn expected(cx: &Context) -> HostResult<Vec<&'static str>> {
    if !static_pods::is_control_plane(cx).await? {
        return Ok(Vec::new());
    }
    static_pods::expected(cx, Backup::find(cx).await?.as_ref()).await
}

/// kubeadm replaces kube-proxy with the last control plane. Without workers, no later node waits for it.
async fn wait_for_last_kube_proxy(cx: &Context) -> HostResult<()> {
    if !retry_transient(cx, || cx.host.kube.nodes()).await?.iter().all(|node| node.control_plane) {
        return Ok(());
    }
    let runs = retry_transient(cx, || cx.host.kube.wait_for_kube_proxies(u32::MAX, KUBE_PROXY_LIMIT));
    if !cx.timed(TimeSpent::Wait, runs).await? {
        let text = "the new kube-proxy does not run on every node. Hint: See `kubectl -n kube-system get pods -l \
                    k8s-app=kube-proxy`";
        cx.reporter.warn(cx.step, text);
    }
    Ok(())
}

#[async_trait]
impl StepRunner for VerifyNode {
    /// Checks that the node is healthy and that its kubelet reports the new version. The Ready
    /// condition alone is not enough, because a Node stays Ready for some time after its kubelet
    /// has stopped.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        if !retry_transient(cx, || cx.host.kube.has_node()).await? {
            return Ok(Observed::Absent);
        }
        let node = retry_transient(cx, || cx.host.kube.node()).await?;
        let raised = node.ready
            && node.kubelet_version == self.version.to_string()
            && static_pods::are_settled(cx, &expected(cx).await?, self.static_pod_version(cx).await?).await?
            && controllers::have_leaders(cx).await
            && service_forwarder::has_reconnected(cx).await?;
        if !raised {
            return Ok(Observed::Absent);
        }
        verify_data(cx).await?;
        // This only warns, so it cannot be a condition for which `run` waits.
        if node.control_plane {
            wait_for_last_kube_proxy(cx).await?;
        }
        Ok(Observed::Done)
    }

    /// Waits until the node is Ready. On a control plane, the new kubelet also restarts the API
    /// server. During this restart the controller manager and the scheduler have no leaders, so the
    /// Ready condition may be out of date. The step therefore waits for the leaders, and then waits
    /// for Ready a second time.
    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let expected = expected(cx).await?;
        let version = Some(self.version);
        let of_pods = Some(self.static_pod_version(cx).await?);
        let settled = static_pods::wait_until_like_manifests(cx, &expected, of_pods, OldContainers::Gone);
        let back = Box::pin(async {
            let (ready, settled) = join!(kubelet::wait_until_ready(cx, version), settled);
            ready.map_err(Into::into).and(settled)?;
            static_pods::wait_for_own_api_server(cx).await
        });
        if RESTART_KUBELET.has_started(cx) {
            Disturbance::Kubelet.resume(cx, back).await?;
        } else {
            back.await?;
        }
        if expected.is_empty() {
            return Ok(());
        }
        controllers::wait_for_leaders(cx).await?;
        service_forwarder::wait_until_reconnected(cx, Evicted::Apps).await?;
        Ok(kubelet::wait_until_ready(cx, version).await?)
    }
}
