//! Finds the documented limits of Liftlock that apply to this node, so that the plan can name them.

use liftlock_agent_host::Host;
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_agent_rehearsal::uses_kms;
use liftlock_agent_steps::can_start_probe;
use liftlock_proto::v1::NodeLimit;

/// Leaves out what the operator has turned off, and what cannot be found out.
pub(super) async fn limits(host: &Host) -> Vec<i32> {
    let pod = async |name| StaticPod::read(host.files.as_ref(), &host.layout, name).await.ok().flatten();
    let mut limits = Vec::new();
    if host.probe.is_some() && matches!(can_start_probe(host).await, Ok(false)) {
        limits.push(NodeLimit::NoProbe);
    }
    if let Some(api_server) = pod("kube-apiserver").await {
        limits
            .extend(host.detour.as_ref().filter(|detour| !detour.is_possible()).map(|_| NodeLimit::NoDetour));
        limits.extend(pod("kube-vip").await.map(|_| NodeLimit::KubeVip));
        limits.extend(uses_kms(host, &api_server).await.then_some(NodeLimit::Kms));
    }
    limits.into_iter().map(Into::into).collect()
}
