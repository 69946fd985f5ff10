//! Waits until the cluster's controllers and its scheduler are working. They are needed to start
//! evicted pods on other nodes, and to keep the endpoints of Services up to date.

use std::time::Duration;

use futures::future::try_join_all;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{HostResult, PodState};
use liftlock_proto::kube_proxy::MAX_NODES_TO_WAIT_FOR;

use super::service_forwarder::Evicted;
use super::static_pods::{self, Manifest};

/// The components that elect a leader. Only the leader is active, and the other instances are on
/// standby.
pub(crate) const LEADERS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

/// How long the agent watches the Kubernetes Lease object of a component, to find out whether the
/// component has a leader. A leader renews its Lease every 2 s, and stops leading after 10 s
/// without a renewal (`--leader-elect-renew-deadline`).
const QUICK_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the agent waits for kube-controller-manager or kube-scheduler to have a leader. Both
/// programs exit whenever their API server is unavailable. The kubelet restarts them, and doubles
/// the delay before each restart, up to 5 min.
const LIMIT: Duration = Duration::from_mins(6);

/// Waits until kube-controller-manager and kube-scheduler have leaders. Without leaders, Services
/// still point at evicted pods, and no new pods replace them.
///
/// On a worker this function returns at once, because a worker is not allowed to read which
/// instance is the leader. This is safe. A leader stops only during the upgrade of a control plane,
/// and that upgrade does not end until there is a new leader.
pub(crate) async fn wait_for_leaders(cx: &Context) -> HostResult<()> {
    if have_leaders(cx).await {
        return Ok(());
    }
    cx.reporter.line(
        cx.step,
        "waiting up to 6 min for kube-controller-manager and kube-scheduler to elect their leaders",
    );
    wait_for_leaders_within(cx, LIMIT).await
}

/// Whether kube-controller-manager and kube-scheduler have leaders. Always true on a worker,
/// because a worker is not allowed to read which instance is the leader.
pub(crate) async fn have_leaders(cx: &Context) -> bool {
    wait_for_leaders_within(cx, QUICK_CHECK_TIMEOUT).await.is_ok()
}

async fn wait_for_leaders_within(cx: &Context, limit: Duration) -> HostResult<()> {
    if !static_pods::is_control_plane(cx).await? {
        return Ok(());
    }
    let mut leaders = Vec::new();
    for component in LEADERS {
        if Manifest::read(cx, component).await?.is_none_or(|manifest| manifest.elects_leader) {
            leaders.push(cx.host.kube.wait_for_leader(component, limit));
        }
    }
    cx.timed(TimeSpent::Wait, try_join_all(leaders)).await.map(drop)
}

/// Like [`MAX_NODES_TO_WAIT_FOR`], but for a drain that evicts only pods of `kube-system`, as is
/// usual on a control plane.
///
/// This limit is lower, because evicting these pods before kube-proxy is ready does less harm: the
/// important ones have a second replica, and DNS clients retry.
const FEW_NODES_WITHOUT_APPS: u32 = 3;

/// How long the new kube-proxy of one node may take to start. A 1.20 kubelet may delay the start by
/// a minute, because the kubelet does not delete the old pod until it next garbage-collects pod
/// sandboxes.
const KUBE_PROXY: Duration = Duration::from_mins(1);

/// A drain waits for the new kube-proxy pods before it evicts the pods in `going`. Returns the
/// number of nodes above which it skips this wait, and the timeout.
fn kube_proxy_wait_limits(going: &[PodState]) -> (u32, Duration) {
    let few = match Evicted::of(going) {
        Evicted::Apps => MAX_NODES_TO_WAIT_FOR,
        Evicted::SystemPods => FEW_NODES_WITHOUT_APPS,
    };
    (few, KUBE_PROXY * (few + 1))
}

/// Waits until Services can send traffic to the pods that replace evicted ones. This requires that
/// the controllers have leaders and that every node runs the new kube-proxy.
///
/// From 1.28 on, kubeadm replaces kube-proxy when it upgrades the last control plane. Earlier
/// releases replace kube-proxy when they upgrade the first control plane. A node without a running
/// kube-proxy keeps sending traffic to pods that no longer exist.
///
/// Only the agent of a control plane has permission to check kube-proxy. Workers do not need this
/// check: the gate `kube-proxy-rolling` already delays their upgrade until the new kube-proxy pods
/// run.
///
/// The wait for kube-proxy takes at most `at_most`.
pub(crate) async fn wait_until_services_follow(
    cx: &Context,
    going: &[PodState],
    at_most: Duration,
) -> Result<(), StepFailure> {
    wait_for_leaders(cx).await?;
    if static_pods::is_control_plane(cx).await? {
        let (few, limit) = kube_proxy_wait_limits(going);
        let limit = limit.min(at_most);
        cx.reporter.waiting(
            cx.step,
            &format!("waiting up to {} s for the new kube-proxy to run on every node", limit.as_secs()),
        );
        let there = cx.host.kube.wait_for_kube_proxies(few, limit);
        if !cx.timed(TimeSpent::Wait, there).await? {
            cx.reporter.line(
                cx.step,
                "timed out while waiting for the new kube-proxy to run on every node. Note: The drain \
                 continues anyway",
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    // Invariant: DRAIN-4
    #[test]
    fn drain_waits_longer_for_kube_proxy_if_the_node_has_application_pods() {
        let pod = |namespace: &str| PodState { namespace: namespace.to_owned(), ..PodState::default() };
        assert_eq!(kube_proxy_wait_limits(&[pod("kube-system")]), (3, Duration::from_mins(4)));
        assert_eq!(kube_proxy_wait_limits(&[pod("kube-system"), pod("shop")]), (10, Duration::from_mins(11)));
    }
}
