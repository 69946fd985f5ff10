//! Keeps a control plane Ready while its kubelet cannot reach the API.
//!
//! From Kubernetes 1.33 on, the kubelet uses the API server of its own node, which does not answer
//! while it restarts. After 50 s without a heartbeat, Kubernetes takes all pods of
//! the node out of their Services, although they run. On a new cluster, these are both pods of
//! `CoreDNS`. So the agent sends the heartbeat through another API server.

use std::convert::Infallible;
use std::time::Duration;

use jiff::Timestamp;
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::objects::{ObjectName, Resource};
use liftlock_agent_host::{Around, HostResult};
use serde_json::Value;

use crate::components::kubelet;
use crate::progress::meanwhile::meanwhile;

/// A kubelet renews its Lease object every 10 s, so it has missed a renewal after this time.
const INTERVAL: Duration = Duration::from_secs(12);

/// Waits for `work`. Meanwhile stands in for the kubelet, while the node is out of service.
pub(super) async fn kept_during<T>(cx: &Context, work: impl Future<Output = T>) -> T {
    meanwhile(work, keep(cx)).await
}

async fn keep(cx: &Context) -> Infallible {
    let mut seen = Value::Null;
    loop {
        if cx.host.has_detour(Around::ApiServer).await
            && let Err(error) = renew_if_missed(cx, &mut seen).await
        {
            cx.reporter.line(cx.step, &format!("cannot send the kubelet's heartbeat. Cause: {error}"));
        }
        cx.host.clock.sleep(INTERVAL).await;
    }
}

/// `seen` is the time of renewal that the previous call has left in the Lease object.
async fn renew_if_missed(cx: &Context, seen: &mut Value) -> HostResult<()> {
    let group = "coordination.k8s.io/v1";
    let leases = Resource { group: format!("/apis/{group}"), plural: "leases".to_owned(), namespaced: true };
    let name = ObjectName {
        api_version: group.to_owned(),
        kind: "Lease".to_owned(),
        namespace: "kube-node-lease".to_owned(),
        name: cx.node.to_string(),
    };
    let mut lease = cx.host.objects.object(&leases, &name).await?.unwrap_or_default();
    let Some(renewed) = lease.pointer_mut("/spec/renewTime") else { return Ok(()) };
    // A kubelet that has died must show.
    if renewed != seen || kubelet::state(cx).await?.main_pid == 0 {
        seen.clone_from(renewed);
        return Ok(());
    }
    let now = Timestamp::from_millisecond(cx.host.clock.unix_ms().cast_signed()).unwrap_or_default();
    let now = Value::from(format!("{now:.6}"));
    renewed.clone_from(&now);
    cx.reporter.line(cx.step, "sending the heartbeat of the kubelet, which cannot reach its API server");
    cx.host.objects.replace(&cx.permit()?, &leases, &name, &lease).await?;
    *seen = now;
    Ok(())
}
