//! Takes a control plane out of service before its API server or its etcd restarts.
//!
//! 1. Another etcd member becomes the leader, if this node's member will restart.
//! 2. New connections take a [detour](liftlock_agent_host::Detour) to the other API servers.
//! 3. The API server restarts once while its etcd still runs. Only a server that shuts down asks
//!    its clients to reconnect, and it finishes their requests first.
//!
//! The detour closes at the end of the lease. If a part fails, the upgrade continues with a
//! warning, because a node that stays half upgraded is worse than some failed requests.

use std::net::IpAddr;
use std::time::Duration;

use futures::future::try_join_all;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{Around, EtcdMember, HostError};
use liftlock_agent_node::graceful_shutdown;
use liftlock_agent_node::static_pod::StaticPod;

use super::etcd_witness::{self, Direction};
use super::kube_vip;
use super::quorum::healthy;
use crate::components::kubelet;
use crate::components::static_pods::{self, Manifest};

const API_SERVER: &str = "kube-apiserver";

/// How long requests may take to finish, unless the server has settings for its shutdown. It never
/// exits earlier, because it also waits for watches, which do not end.
const GRACE: Duration = Duration::from_secs(5);

/// Takes this node out of service, if it is a control plane that others can stand in for. The
/// components in `also` restart together with the API server. Fails only if the lease is lost.
pub(super) async fn send_clients_away(
    cx: &Context,
    direction: Direction,
    also: &[&str],
) -> Result<(), StepFailure> {
    let work =
        async { if open_detour(cx).await? { dismiss_clients(cx, direction, also).await } else { Ok(()) } };
    or_warn(cx, work.await)
}

/// Stops the kubelet and every container, the API server before its etcd. Use this if the node cannot
/// pass clients on, as in a reboot. The server then leaves its Service, and refuses connections.
pub(super) async fn shut_down(cx: &Context, direction: Direction) -> Result<(), StepFailure> {
    kubelet::stop(cx).await?;
    let work = async {
        if let Some(pod) = StaticPod::read(cx.host.files.as_ref(), &cx.host.layout, API_SERVER).await? {
            if let Some(detour) = &cx.host.detour {
                detour.close(Around::ApiServer).await?;
            }
            cx.timed(TimeSpent::Wait, kube_vip::step_down(cx, direction)).await?;
            stop(cx, &[API_SERVER], graceful_shutdown::needed_grace(&pod).unwrap_or(GRACE)).await?;
        }
        Ok(())
    };
    or_warn(cx, work.await)?;
    Ok(kubelet::stop_with_containers(cx).await?)
}

/// Opens the detour again after a crash. Use this if the static pods may already be restarting.
pub(super) async fn resume(cx: &Context) -> Result<(), StepFailure> {
    or_warn(cx, open_detour(cx).await.map(drop))
}

/// Tells the operator if the detour has closed itself.
pub(super) async fn warn_if_unreachable(cx: &Context) {
    if let Some(detour) = &cx.host.detour
        && detour.is_unreachable(Around::ApiServer).await
    {
        let text = format!(
            "requests to the API may fail while {} is changed. Cause: other machines could not connect to its \
             detour, so the detour has closed. Hint: With Cilium, set net.ipv4.conf.all.src_valid_mark to 0. Hint: \
             Or set `api-detour = false` in /etc/liftlock/agent.toml",
            cx.node
        );
        cx.reporter.warn(cx.step, &text);
    }
}

/// Makes another member the leader, if this node's member leads. Fails only if the lease is lost.
pub(super) async fn give_up_etcd_leadership(cx: &Context, direction: Direction) -> Result<(), StepFailure> {
    let work = async {
        if Manifest::read(cx, "etcd").await?.is_none() {
            return Ok(());
        }
        // A member that does not answer does not lead.
        let members = cx.host.etcd.members().await.unwrap_or_default();
        if let Some(next) = next_leader(cx, &members, direction).await {
            cx.reporter.line(cx.step, &format!("moving etcd's leadership to {}", next.name));
            cx.host.etcd.move_leader(&cx.permit()?, next.id).await?;
        }
        Ok(())
    };
    or_warn(cx, work.await)
}

/// Prefers a member that this plan will not restart again, so that the leadership need not move again.
async fn next_leader<'a>(
    cx: &Context,
    members: &'a [EtcdMember],
    direction: Direction,
) -> Option<&'a EtcdMember> {
    let is_leader =
        |member: &EtcdMember| member.status.as_ref().is_ok_and(|status| status.leader == member.id);
    members.iter().find(|member| member.local && is_leader(member) && healthy(member).is_ok())?;
    let mut candidates = Vec::new();
    for member in members {
        if !member.local && !member.learner && healthy(member).is_ok() {
            candidates.push((etcd_witness::restarts_later(cx, &member.name, direction).await, member));
        }
    }
    candidates
        .into_iter()
        .min_by_key(|(restarts, member)| (*restarts, &member.name))
        .map(|(_, member)| member)
}

/// Returns whether this call has opened the detour.
async fn open_detour(cx: &Context) -> Result<bool, StepFailure> {
    let Some(detour) = &cx.host.detour else { return Ok(false) };
    if detour.is_open(Around::ApiServer).await
        || detour.is_unreachable(Around::ApiServer).await
        || !static_pods::is_control_plane(cx).await?
    {
        return Ok(false);
    }
    let mut route = match cx.host.kube.route_to_other_api_servers().await {
        Ok(Some(route)) => route,
        Ok(None) => return Ok(false),
        // No server answers at all, so there are no clients to spare.
        Err(_) if !cx.host.kube.own_api_server().await?.unready.is_empty() => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    // The detour must not offer the API on an address where the server does not.
    let pod = StaticPod::read(cx.host.files.as_ref(), &cx.host.layout, API_SERVER).await?;
    let bound = pod.map_or(Some(route.own.ip()), |pod| pod.flag("bind-address")?.parse().ok());
    route.bound = bound.filter(|address: &IpAddr| !address.is_unspecified());
    detour.open(&cx.permit()?, Around::ApiServer, &route).await?;
    let others: Vec<String> = route.others.iter().map(ToString::to_string).collect();
    cx.reporter.remark(cx.step, &format!("passing this node's API clients to {}", others.join(", ")));
    Ok(true)
}

/// Restarts the API server, so that its clients reconnect and take the detour.
async fn dismiss_clients(cx: &Context, direction: Direction, also: &[&str]) -> Result<(), StepFailure> {
    let version = Manifest::read(cx, API_SERVER).await?.and_then(|manifest| manifest.version());
    let pod = StaticPod::read(cx.host.files.as_ref(), &cx.host.layout, API_SERVER).await?;
    let Some((version, pod)) = version.zip(pod) else { return Ok(()) };
    // On a damaged node, the server might not come back.
    if !static_pods::are_settled(cx, &static_pods::expected(cx, None).await?, version).await?
        || !cx.host.kube.own_api_server().await?.unready.is_empty()
    {
        return Ok(());
    }
    cx.reporter.line(cx.step, "restarting this node's API server, so that its clients reconnect");
    cx.timed(TimeSpent::Wait, kube_vip::step_down(cx, direction)).await?;
    stop(cx, also, GRACE).await?;
    stop(cx, &[API_SERVER], graceful_shutdown::needed_grace(&pod).unwrap_or(GRACE)).await?;
    static_pods::wait_for_own_api_server(cx).await
}

async fn stop(cx: &Context, names: &[&str], grace: Duration) -> Result<(), HostError> {
    let mut running = cx.host.runtime.running().await?;
    running.retain(|container| container.namespace == "kube-system" && names.contains(&&*container.name));
    let stopped =
        running.iter().map(|one| async { cx.host.runtime.stop(&cx.permit()?, &one.id, grace).await });
    cx.timed(TimeSpent::Wait, try_join_all(stopped)).await.map(drop)
}

fn or_warn(cx: &Context, result: Result<(), StepFailure>) -> Result<(), StepFailure> {
    match result {
        Ok(()) | Err(StepFailure::Host(HostError::LeaseLost(_))) => result,
        Err(error) => {
            let text = format!("requests to the API may fail while {} is changed. Cause: {error}", cx.node);
            cx.reporter.warn(cx.step, &text);
            Ok(())
        }
    }
}
