//! Restarts a kubelet that does not run the static pods as their manifests say.
//!
//! A kubelet that has reached no API server since its start does not replace a static pod. And after a
//! few failures, it waits up to five minutes before it tries a container again. A restart ends both.

use std::time::Duration;

use futures::lock::Mutex;
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::Backup;

use super::LOOK_EVERY;
use crate::components::kubelet;
use crate::components::static_pods::{self, OldContainers};
use crate::kubeadm::command;
use crate::progress::meanwhile::meanwhile;

/// A working kubelet replaces a pod sooner, even if it first waits 34 s for an API server without etcd.
const PATIENCE: Duration = Duration::from_secs(45);

/// Waits for `work`, and meanwhile restarts the kubelet whenever it is stuck.
pub(super) async fn moved_during<T>(cx: &Context, work: impl Future<Output = T>) -> T {
    let kubelet = Mutex::new(StuckKubelet::default());
    let watch = async {
        loop {
            cx.host.clock.sleep(LOOK_EVERY).await;
            if let Err(error) = kubelet.lock().await.look(cx).await {
                tracing::debug!(%error, "cannot tell whether the kubelet is stuck");
            }
        }
    };
    let work = async {
        let ended = work.await;
        // A restart of the kubelet must not reach into the next step.
        drop(kubelet.lock().await);
        ended
    };
    meanwhile(work, Box::pin(watch)).await
}

/// What has been wrong with the static pods, and since when on the monotonic clock.
#[derive(Default)]
struct StuckKubelet(Option<(Vec<String>, Duration)>);

impl StuckKubelet {
    /// Restarts the kubelet if the same pods have been wrong for a while.
    async fn look(&mut self, cx: &Context) -> HostResult<()> {
        let (earlier, wrong) = (self.0.take(), wrong_pods(cx).await?);
        let Some(first) = wrong.first() else { return Ok(()) };
        let now = cx.host.clock.monotonic();
        let since = earlier.filter(|(same, _)| *same == wrong).map_or(now, |(_, since)| since);
        if now < since + PATIENCE {
            self.0 = Some((wrong, since));
            return Ok(());
        }
        // kubeadm follows the kubelet's work, and has its own way back.
        let kubelet = kubelet::state(cx).await?;
        if !command::replaces_manifests(cx).await?
            && kubelet.main_pid != 0
            && kubelet.age >= PATIENCE
            && Backup::find(cx).await?.is_some()
        {
            kubelet::unstick(cx, first).await?;
        }
        Ok(())
    }
}

async fn wrong_pods(cx: &Context) -> HostResult<Vec<String>> {
    let mut components = Vec::new();
    for component in static_pods::ALL {
        components.extend(static_pods::Manifest::read(cx, component).await?.map(|_| component));
    }
    if components.is_empty() {
        return Ok(Vec::new());
    }
    static_pods::unlike(cx, &cx.host.runtime.running().await?, &components, None, OldContainers::MayLinger)
        .await
}
