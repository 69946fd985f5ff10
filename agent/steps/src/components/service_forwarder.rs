//! Waits until the programs that forward traffic to pods have reconnected to a restarted API server.
//!
//! The API server tells kube-proxy, its replacements and ingress controllers which pods belong to a
//! Service. After an outage of the API server, they may take two minutes to reconnect. Until then they
//! keep sending requests to pods that were evicted in the meantime. Nothing shows that they are back.

use std::time::Duration;

use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_host::{Around, HostResult, PodState, RunningContainer};
use liftlock_agent_node::kubeadm_addons::KUBE_PROXY;

use super::static_pods::name_of;
use crate::progress::api::retry_transient;

/// How long a forwarder may take to reconnect after a restart of the API server.
///
/// The limit allows 15 s for the API server to start, and 60 s for each of two attempts to
/// reconnect. After a long outage, client-go waits up to 60 s between attempts
/// (tools/cache/reflector.go). The first attempt tries to resume the old watch, but the API server
/// answers that the watch has expired. The second attempt lists all objects again.
const RECONNECTS_WITHIN: Duration = Duration::from_secs(2 * 60 + 15);

/// With this many control planes, etcd keeps its quorum while one restarts.
const WITHOUT_OUTAGE: usize = 3;

/// The static pods that must be running before the API server can answer. Both pods restart after
/// an upgrade of the kubelet, and etcd may start later than the API server.
const API: [&str; 2] = ["etcd", "kube-apiserver"];

/// The pods that are about to be evicted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evicted {
    /// Only pods of `kube-system`, as is usual on a control plane.
    SystemPods,
    /// Any pods, also those of the nodes that follow.
    Apps,
}

impl Evicted {
    pub(crate) fn of(going: &[PodState]) -> Self {
        if going.iter().all(|pod| pod.namespace == "kube-system") { Self::SystemPods } else { Self::Apps }
    }
}

/// Waits until this node's API server has run for [`RECONNECTS_WITHIN`].
///
/// The function returns at once if the node is a worker, if the cluster has only one node, or if the
/// API has stayed available.
pub(crate) async fn wait_until_reconnected(cx: &Context, evicted: Evicted) -> HostResult<()> {
    loop {
        let left = time_left(cx, evicted).await?;
        if left.is_zero() {
            return Ok(());
        }
        let line = format!(
            "waiting {} s for Service proxies and ingress controllers to reconnect to the restarted API \
             server. Note: Without this wait, they could send traffic to evicted pods",
            left.as_millis().div_ceil(1000)
        );
        cx.reporter.waiting(cx.step, &line);
        cx.timed(TimeSpent::Wait, cx.host.clock.sleep(left)).await;
    }
}

/// Whether any pod may be evicted without a wait.
pub(crate) async fn has_reconnected(cx: &Context) -> HostResult<bool> {
    Ok(time_left(cx, Evicted::Apps).await?.is_zero())
}

/// The wait counts from the last start of etcd or the API server on this node, so a restart of the
/// agent does not reset it.
async fn time_left(cx: &Context, evicted: Evicted) -> HostResult<Duration> {
    let left = until_all_have_reconnected(cx).await?;
    if left.is_zero() {
        return Ok(left);
    }
    let nodes = retry_transient(cx, || cx.host.kube.nodes()).await?;
    let has_kube_proxy = retry_transient(cx, || KUBE_PROXY.read(&cx.host)).await?.is_some();
    let is_needless = match nodes.iter().filter(|node| node.control_plane).count() {
        // The evicted pods have no other node to run on.
        _ if nodes.len() == 1 => true,
        // kubeadm has just replaced kube-proxy, and the new pods have connected at once. That no longer
        // holds for the next node, because a new kubelet restarts the API server again.
        1 => has_kube_proxy && evicted == Evicted::SystemPods,
        // A client that finds another server at its first attempt does not back off. kube-proxy uses the
        // load balancer, but its replacement may know only this node.
        WITHOUT_OUTAGE.. => has_kube_proxy || cx.host.has_detour(Around::ApiServer).await,
        _ => false,
    };
    Ok(if is_needless { Duration::ZERO } else { left })
}

/// How much longer the clients of this node's API server may need to notice its last start.
pub(crate) async fn until_all_have_reconnected(cx: &Context) -> HostResult<Duration> {
    let running = retry_transient(cx, || cx.host.runtime.running()).await?;
    let pods = API.map(|component| name_of(cx, component));
    let is_api =
        |container: &&RunningContainer| container.namespace == "kube-system" && pods.contains(&container.pod);
    // On a worker, `started` is `None`, because neither etcd nor an API server runs there. `None`
    // is treated as time 0, so it never looks like a recent restart.
    let started = running.iter().filter(is_api).map(|container| container.created_at_ns).max();
    let started_ms = u64::try_from(started.unwrap_or_default() / 1_000_000).unwrap_or_default();
    // Use the absolute difference, because the containers' start time can be in the future if the
    // clock was set back. The agent must not wait until that future time.
    let age = Duration::from_millis(cx.host.clock.unix_ms().abs_diff(started_ms));
    Ok(RECONNECTS_WITHIN.saturating_sub(age))
}
