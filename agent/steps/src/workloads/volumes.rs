//! Waits until the volumes of evicted pods are detached. Only the running kubelet of this node can
//! release them. If the node left first, the pods' replacements would wait for minutes.

use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::HostResult;

use crate::progress::api::{RETRY_INTERVAL, retry_transient};
use crate::progress::waiting::{Progress, some_of};

/// After six minutes, kube-controller-manager detaches the volumes of an unhealthy node by force.
const LIMIT: Duration = Duration::from_mins(6);

/// Waits for at most `limit` and [`LIMIT`], and then continues with a warning. `is_shared` says
/// whether a pod that stays, such as one of a `DaemonSet`, has a volume too.
pub(crate) async fn wait_until_detached(cx: &Context, is_shared: bool, limit: Duration) -> HostResult<()> {
    let (clock, mut progress) = (&cx.host.clock, Progress::default());
    let deadline = clock.monotonic() + limit.min(LIMIT);
    loop {
        let node = retry_transient(cx, || cx.host.kube.node()).await?;
        // A kubelet may not read which volume belongs to which pod. So if some volumes stay, only
        // those that the kubelet has already released are known to be leaving.
        let leaving = node
            .volumes_attached
            .into_iter()
            .filter(|name| !is_shared || !node.volumes_in_use.contains(name));
        let (leaving, now): (Vec<String>, _) = (leaving.collect(), clock.monotonic());
        if leaving.is_empty() {
            return Ok(());
        }
        if now >= deadline {
            let text = format!(
                "these volumes are still attached to {}: {}. Note: Pods that need them cannot start on another \
                 node. Hint: See `kubectl get volumeattachments`",
                cx.node,
                some_of(&leaving)
            );
            cx.reporter.warn(cx.step, &text);
            return Ok(());
        }
        if progress.is_due(now, &leaving) {
            cx.reporter.waiting(cx.step, &format!("waiting for volumes to detach: {}", some_of(&leaving)));
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
}
