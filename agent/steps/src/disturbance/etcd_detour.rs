//! Lets this node's API server use the other etcd members while kubeadm replaces its own member.
//!
//! From Kubernetes 1.33 on, the kubelet uses the API server of its own node. It needs this server
//! to replace etcd's mirror pod, and kubeadm waits for that pod. A server without etcd makes the
//! kubelet wait for time-outs, and then for its next periodic sync: up to two minutes in all.
//!
//! The API server needs no other settings, because kubeadm makes the certificate of every member
//! valid for the loopback addresses.

use std::net::SocketAddr;
use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{Around, Detour, HostResult, Route};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::etcd::manifest::{address, servers};
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_proto::message;

use crate::components::static_pods::{Manifest, has_changed, path_of, refuse_etcd_downgrade};
use crate::progress::meanwhile::meanwhile;

const API_SERVER: &str = "kube-apiserver";

/// A single other member has no quorum. The step `etcd-quorum-gate` has checked larger clusters.
const FEWEST_OTHERS: usize = 2;

/// How often the agent reads the manifests. The kubelet needs seconds to replace a pod.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Opens the detour, if the other members can stand in, and waits for `kubeadm`.
///
/// The detour closes as soon as kubeadm turns from etcd to the API server. So the new server has to
/// work with this node's new member, and every later check sees the two together.
///
/// It closes earlier if etcd gets a new minor. The agent could not [undo](crate::kubeadm::failed_etcd) that
/// change, and with the detour, kubeadm would not notice a member that fails to start.
pub(super) async fn taken_during(
    cx: &Context,
    backup: &Backup,
    kubeadm: impl Future<Output = Result<(), StepFailure>>,
) -> Result<(), StepFailure> {
    let Some(detour) = cx.host.detour.as_deref() else { return kubeadm.await };
    let before = cx.host.files.read(&cx.host.layout.at(&path_of(API_SERVER))).await?;
    or_log(cx, "open", open(cx, detour).await);
    if !detour.is_open(Around::Etcd).await {
        return kubeadm.await;
    }
    let close = || async { or_log(cx, "remove the rules of", detour.close(Around::Etcd).await) };
    let close_in_time = async {
        while matches!(has_changed(cx, API_SERVER, before.as_deref()).await, Ok(false))
            && refuse_etcd_downgrade(cx, backup).await.is_ok()
        {
            cx.host.clock.sleep(POLL_INTERVAL).await;
        }
        close().await;
    };
    let ended = meanwhile(kubeadm, close_in_time).await;
    close().await;
    ended
}

async fn open(cx: &Context, detour: &dyn Detour) -> HostResult<()> {
    let Some(own) = only_member(cx).await? else { return Ok(()) };
    let others = cx.host.etcd.other_members_valid_for(own.ip()).await?;
    if others.len() >= FEWEST_OTHERS {
        detour.open(&cx.permit()?, Around::Etcd, &Route { own, bound: Some(own.ip()), others }).await?;
        cx.reporter.line(cx.step, "passing this node's API server to the other etcd members");
    }
    Ok(())
}

/// The loopback address of this node's member, if the API server knows no other member.
async fn only_member(cx: &Context) -> HostResult<Option<SocketAddr>> {
    let api_server = StaticPod::read(cx.host.files.as_ref(), &cx.host.layout, API_SERVER).await?;
    let is_local = Manifest::read(cx, "etcd").await?.is_some();
    Ok(match api_server.as_ref().map(servers).as_deref() {
        Some([only]) if is_local => address(only).filter(|own| own.ip().is_loopback()),
        _ => None,
    })
}

/// The detour only saves time, and its rules have no effect once the agent has tried to close it.
fn or_log(cx: &Context, verb: &str, result: HostResult<()>) {
    if let Err(error) = result {
        let cause = message::without_hints(&error.to_string());
        cx.reporter.line(cx.step, &format!("cannot {verb} the detour around etcd. Cause: {cause}"));
    }
}
