//! Moves kube-vip's address away from a control plane whose API server will stop.
//!
//! kube-vip holds its Lease through the local API server. Without that server, the address would have no
//! owner until the Lease expires. Each move breaks the connections to the address, so it goes to a node
//! that this plan does not disturb again.

use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::objects::{ObjectName, Resource};
use liftlock_agent_host::{HostError, HostResult};
use liftlock_proto::message::without_hints;
use serde_json::{Value, json};

use super::etcd_witness::{self, Direction};

const NAME: &str = "kube-vip";
const LEASE: &str = "plndr-cp-lock";
const HOLDER: &str = "/spec/holderIdentity";

/// kube-vip deletes its address at once, and lingers for some seconds.
const GRACE: Duration = Duration::from_secs(5);

/// Stops this node's kube-vip, if it has one. The kubelet starts it again.
pub(super) async fn step_down(cx: &Context, direction: Direction) -> HostResult<()> {
    let running = cx.host.runtime.running().await?;
    for container in running.iter().filter(|one| one.namespace == "kube-system" && one.name == NAME) {
        match name_successor(cx, direction).await {
            Err(lost @ HostError::LeaseLost(_)) => return Err(lost),
            Err(error) => {
                let cause = without_hints(&error.to_string());
                cx.reporter.line(
                    cx.step,
                    &format!("kube-vip chooses the next owner of its address. Cause: {cause}"),
                );
            }
            Ok(()) => {}
        }
        cx.host.runtime.stop(&cx.permit()?, &container.id, GRACE).await?;
    }
    Ok(())
}

/// A candidate that finds its own name in the Lease takes over, and the others wait for it.
async fn name_successor(cx: &Context, direction: Direction) -> HostResult<()> {
    let (leases, name) = in_kube_system("coordination.k8s.io/v1", "Lease", LEASE);
    // If the holder has this node's name, the other candidates have the names of their nodes too.
    let is_held_here = |lease: &Value| lease.pointer(HOLDER).is_some_and(|holder| holder == cx.node.as_str());
    if !cx.host.objects.object(&leases, &name).await?.as_ref().is_some_and(is_held_here) {
        return Ok(());
    }
    let Some(next) = successor(cx, direction).await? else { return Ok(()) };
    // kube-vip renews the Lease every second, and a write over an outdated copy is refused.
    let Some(mut lease) = cx.host.objects.object(&leases, &name).await?.filter(is_held_here) else {
        return Ok(());
    };
    if let Some(holder) = lease.pointer_mut(HOLDER) {
        *holder = json!(next);
    }
    cx.reporter.line(cx.step, &format!("moving kube-vip's address to {next}"));
    cx.host.objects.replace(&cx.permit()?, &leases, &name, &lease).await.map(drop)
}

async fn successor(cx: &Context, direction: Direction) -> HostResult<Option<String>> {
    let mut candidates = Vec::new();
    let nodes = cx.host.kube.nodes().await?;
    for node in nodes.iter().filter(|node| node.control_plane && node.ready && node.name != cx.node.as_str())
    {
        let (pods, name) = in_kube_system("v1", "Pod", &format!("{NAME}-{}", node.name));
        let pod = cx.host.objects.object(&pods, &name).await?.unwrap_or_default();
        if pod.pointer("/status/containerStatuses/0/state/running").is_some() {
            candidates
                .push((etcd_witness::restarts_later(cx, &node.name, direction).await, node.name.clone()));
        }
    }
    Ok(candidates.into_iter().min().map(|(_, name)| name))
}

fn in_kube_system(api_version: &str, kind: &str, name: &str) -> (Resource, ObjectName) {
    let root = if api_version.contains('/') { "apis" } else { "api" };
    let resource = Resource {
        group: format!("/{root}/{api_version}"),
        plural: format!("{}s", kind.to_lowercase()),
        namespaced: true,
    };
    let [api_version, kind, namespace, name] = [api_version, kind, "kube-system", name].map(str::to_owned);
    (resource, ObjectName { api_version, kind, namespace, name })
}
