//! Finds out whether the new kube-proxy works on every node.
//!
//! kube-proxy has no readiness probe, so its pod is Ready as soon as its process exists. On a slow node,
//! it follows the Services only much later. Its health endpoint shows more.

use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use liftlock_agent_host::HostResult;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::access::{Access, Refusal};
use super::get;
use super::objects::List;
use super::watch::{PAUSE, WatchUpdate, watch};
use super::workload::Workload;

const DAEMON_SET: &str =
    "/apis/apps/v1/namespaces/kube-system/daemonsets?fieldSelector=metadata.name%3Dkube-proxy";
const PODS: &str = "/api/v1/namespaces/kube-system/pods";

/// A kube-proxy of this age counts as working, because its health endpoint may listen elsewhere.
const STARTS_WITHIN: Duration = Duration::from_mins(1);

/// A firewall may drop the question.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// See [`liftlock_agent_host::Kube::wait_for_kube_proxies`].
pub(super) async fn wait(admin: &Access, few: u32, limit: Duration) -> HostResult<bool> {
    let began = Instant::now();
    let decide = |seen: WatchUpdate<Workload>| {
        let sets = seen.objects();
        let wanted: u32 = sets.iter().map(Workload::scheduled).sum();
        sets.iter().all(|set| set.is_settled(few)).then_some(wanted)
    };
    let Ok(wanted) = watch(admin, "cannot watch the DaemonSet kube-proxy", DAEMON_SET, limit, decide).await?
    else {
        return Ok(false);
    };
    if wanted == 0 || wanted > few {
        return Ok(true);
    }
    let pods = pods(admin).await?;
    let until_started = async |pod| {
        while starts(admin, pod).await == Some(true) {
            sleep(PAUSE).await;
        }
    };
    Ok(timeout(limit.saturating_sub(began.elapsed()), join_all(pods.iter().map(until_started))).await.is_ok())
}

/// See [`liftlock_agent_host::Kube::starting_kube_proxies`].
pub(super) async fn starting(admin: &Access) -> HostResult<Vec<String>> {
    let node = async |pod: &Value| {
        let node = pod.pointer("/spec/nodeName")?.as_str()?;
        starts(admin, pod).await?.then(|| node.to_owned())
    };
    Ok(join_all(pods(admin).await?.iter().map(node)).await.into_iter().flatten().collect())
}

async fn pods(admin: &Access) -> HostResult<Vec<Value>> {
    let request = get(&format!("{PODS}?labelSelector=k8s-app%3Dkube-proxy"))?;
    let pods: List<Value> = admin.json("cannot list the pods of kube-proxy", &request).await?;
    Ok(pods.items)
}

/// Whether this kube-proxy is still starting; `None` if it is old enough, or cannot be asked.
async fn starts(admin: &Access, pod: &Value) -> Option<bool> {
    let text = |pointer| pod.pointer(pointer)?.as_str();
    let started: Timestamp = text("/status/containerStatuses/0/state/running/startedAt")?.parse().ok()?;
    // A start in the future comes from a wrong clock, and must not keep a pod young for ever.
    STARTS_WITHIN.checked_sub(Timestamp::now().duration_since(started).unsigned_abs())?;
    let request = get(&format!("{PODS}/{}:10256/proxy/healthz", text("/metadata/name")?)).ok()?;
    Some(is_starting(&timeout(ANSWERS_WITHIN, admin.try_json(&request)).await.ok()?))
}

/// From 1.33 on, the answer has a `status` as soon as kube-proxy has written its first rules. An earlier
/// kube-proxy only shows that it listens, which it does just before it reads the Services.
fn is_starting(answer: &Result<Value, Refusal>) -> bool {
    match answer {
        Ok(health) => health.get("healthy").is_some() && health.get("status").is_none(),
        Err(Refusal::Status(status)) => status.message.ends_with("connection refused"),
        Err(Refusal::Other(_)) => false,
    }
}
