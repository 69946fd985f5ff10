//! Speeds up kubeadm's upgrade of a control plane. The agent stops this node's API server as soon
//! as the server can no longer serve any client.
//!
//! From Kubernetes 1.33 on, a kubelet uses the API server of its own node. On these versions,
//! kubeadm spends most of its time waiting in two cases:
//!
//! - Before the kubelet starts the new etcd, it asks the API server to delete the mirror pod of the
//!   old etcd. The API server cannot answer, because its etcd has just stopped. The kubelet gives
//!   up after half a minute. This happens only without the detour around etcd.
//! - When the old API server has to stop, it waits for open watches to end. Watches never end on
//!   their own, so it waits for its full grace period of 30 s.
//!
//! In both cases the API server serves no one, so the agent stops it. The clients of the API server
//! would have to reconnect half a minute later anyway.
//!
//! In the first case, the kubelet's request fails as soon as the API server stops. The kubelet then
//! starts the new etcd without further waiting. This works only after the kubelet has sent the
//! request. If the agent stopped the API server earlier, the server would restart, receive the
//! request, and still be unable to answer.
//!
//! If `end-useless-api-server = false` is in the agent's configuration, the agent does not stop the
//! API server, and kubeadm waits in both cases. The same holds for a server that may still have
//! work: see [`graceful_shutdown`].

use std::collections::BTreeSet;
use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{Around, HostResult, RunningContainer};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::graceful_shutdown;
use liftlock_agent_node::static_pod::StaticPod;

use crate::components::static_pods::{Manifest, has_changed, path_of, same_image};

const API_SERVER: &str = "kube-apiserver";
const ETCD: &str = "etcd";

/// How long the old API server may take to finish its requests after kubeadm has replaced the
/// manifest. If etcd has stopped, the agent skips this wait, because all requests would fail
/// anyway.
const GRACE: Duration = Duration::from_secs(3);

/// How long the agent waits before it stops the old API server. This gives the kubelet time to
/// notice the new manifest through inotify. Otherwise the kubelet would restart the API server from
/// the old manifest.
const KUBELET_NOTICE_DELAY: Duration = Duration::from_secs(3);

/// The kubelet checks repeatedly whether an old static pod has stopped. These are the shortest and
/// the longest interval between its checks (`backOffPeriod` and its jitter in
/// `pkg/kubelet/pod_workers.go`).
const KUBELET_BACKOFF_RANGE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(15));

/// How often the agent asks the container runtime which containers run. The runtime has no call
/// that waits for the end of a container.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The reason why a running API server can no longer serve any client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Useless {
    /// kubeadm has replaced etcd's manifest. The old etcd has stopped, and the new one has not
    /// started.
    WithoutEtcd,
    /// kubeadm has replaced the API server's manifest.
    Replaced,
}

/// Finds a running API server that can no longer serve any client. Returns its container and the
/// reason.
///
/// Returns `None` if two API server containers are running. In that case the agent cannot tell
/// which container uses the port, or which container is the new one.
///
/// `new_image` is the image in the API server's new manifest. It is `None` if the upgrade has not
/// changed this manifest.
fn useless<'a>(
    etcd_replaced: bool,
    new_image: Option<&str>,
    running: &'a [RunningContainer],
) -> Option<(Useless, &'a RunningContainer)> {
    let of = |name| {
        running.iter().filter(move |container| container.namespace == "kube-system" && container.name == name)
    };
    let mut api_servers = of(API_SERVER);
    let (api_server, None) = (api_servers.next()?, api_servers.next()) else { return None };
    let (why, useless) = match new_image {
        Some(image) => (Useless::Replaced, !api_server.images.iter().any(|tag| same_image(tag, image))),
        None => (Useless::WithoutEtcd, etcd_replaced && of(ETCD).next().is_none()),
    };
    useless.then_some((why, api_server))
}

/// Stops this node's API server as soon as it can no longer serve any client. The agent does so at
/// most twice during an upgrade: once after kubeadm has replaced etcd's manifest, and once after
/// kubeadm has replaced the API server's manifest.
pub(super) async fn stop_when_useless(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let before = Before::read(cx, backup).await?;
    let settings = before.graceful_settings(cx).await?;
    if !settings.is_empty() {
        let settings = Vec::from_iter(settings).join(", ");
        let text = format!("letting this node's old API server shut down by itself, because of {settings}");
        cx.reporter.remark(cx.step, &text);
        return Ok(());
    }
    let clock = &cx.host.clock;
    let (mut etcd_replaced, mut etcd_gone, mut ended) = (None, None, false);
    loop {
        let now = clock.monotonic();
        if before.etcd_is_replaced(cx).await? {
            etcd_replaced.get_or_insert(now);
        }
        match before.useless(cx).await? {
            Some((Useless::Replaced, _)) => {
                clock.sleep(KUBELET_NOTICE_DELAY).await;
                // Check again, because the old API server may have stopped on its own during the
                // pause.
                if let Some((why, old)) = before.useless(cx).await? {
                    stop_api_server(cx, why, &old).await?;
                }
                return Ok(());
            }
            Some((Useless::WithoutEtcd, old)) if !ended && !cx.host.has_detour(Around::Etcd).await => {
                let gone = *etcd_gone.get_or_insert(now);
                if now >= mirror_pod_deletion_time(etcd_replaced.unwrap_or(gone), gone) {
                    stop_api_server(cx, Useless::WithoutEtcd, &old).await?;
                    ended = true;
                }
            }
            _ => {}
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Returns the time by which the kubelet will have asked the API server to delete etcd's mirror
/// pod. The kubelet asks at its first poll after the old etcd has stopped.
fn mirror_pod_deletion_time(etcd_replaced: Duration, etcd_gone: Duration) -> Duration {
    let (earliest, latest) = KUBELET_BACKOFF_RANGE;
    let from = if etcd_gone < etcd_replaced + earliest { etcd_replaced } else { etcd_gone };
    from + latest
}

async fn stop_api_server(cx: &Context, why: Useless, old: &RunningContainer) -> Result<(), StepFailure> {
    let (why, grace) = match why {
        Useless::WithoutEtcd => (
            "This API server cannot answer while etcd is down. If it kept running, the kubelet would wait \
             about 30 s for its answer",
            Duration::ZERO,
        ),
        Useless::Replaced => ("The new API server starts only after the old one has stopped", GRACE),
    };
    cx.reporter.remark(
        cx.step,
        &format!("stopping this node's old API server to speed up the upgrade. Note: {why}"),
    );
    Ok(cx.host.runtime.stop(&cx.permit()?, &old.id, grace).await?)
}

/// The manifests from before the upgrade.
struct Before {
    etcd: Option<Vec<u8>>,
    api_server: Option<Vec<u8>>,
}

impl Before {
    async fn read(cx: &Context, backup: &Backup) -> HostResult<Self> {
        let read = async |component| cx.host.files.read(&backup.folder.copy_of(&path_of(component))).await;
        Ok(Self { etcd: read(ETCD).await?, api_server: read(API_SERVER).await? })
    }

    /// The settings that forbid stopping the old API server. The server may run with the manifest
    /// in the backup, or with one that an operator has edited since.
    async fn graceful_settings(&self, cx: &Context) -> HostResult<BTreeSet<String>> {
        let before = self.api_server.as_ref().map(|yaml| StaticPod::parse(API_SERVER, yaml)).transpose()?;
        let now = StaticPod::read(cx.host.files.as_ref(), &cx.host.layout, API_SERVER).await?;
        Ok(before
            .iter()
            .chain(&now)
            .flat_map(graceful_shutdown::reasons)
            .map(|found| found.setting)
            .collect())
    }

    async fn etcd_is_replaced(&self, cx: &Context) -> HostResult<bool> {
        has_changed(cx, ETCD, self.etcd.as_deref()).await
    }

    /// Checks whether this node's API server is running but can no longer serve any client. If so,
    /// returns the reason and the API server's container.
    async fn useless(&self, cx: &Context) -> HostResult<Option<(Useless, RunningContainer)>> {
        let etcd_replaced = self.etcd_is_replaced(cx).await?;
        let api_server_replaced = has_changed(cx, API_SERVER, self.api_server.as_deref()).await?;
        if !etcd_replaced && !api_server_replaced {
            return Ok(None);
        }
        let manifest = Manifest::read(cx, API_SERVER).await?.filter(|_| api_server_replaced);
        let running = cx.host.runtime.running().await?;
        let new_image = manifest.as_ref().map(|manifest| manifest.image.as_str());
        Ok(useless(etcd_replaced, new_image, &running).map(|(why, container)| (why, container.clone())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(name: &str, image: &str) -> RunningContainer {
        RunningContainer {
            id: format!("id-of-{name}"),
            name: name.to_owned(),
            pod: format!("{name}-cp1"),
            namespace: "kube-system".to_owned(),
            pod_uid: format!("uid-of-{name}"),
            images: vec![format!("registry.k8s.io/{image}")],
            created_at_ns: 0,
        }
    }

    fn found(etcd_replaced: bool, new_image: Option<&str>, running: &[RunningContainer]) -> Option<Useless> {
        useless(etcd_replaced, new_image, running).map(|(why, _)| why)
    }

    /// The kubelet deletes the mirror pod of the old etcd through the API server. The agent must
    /// not stop the API server until the kubelet has sent this request.
    #[test]
    fn agent_stops_the_api_server_only_after_the_kubelet_has_asked_to_delete_the_etcd_mirror_pod() {
        let at = Duration::from_secs;
        assert_eq!(mirror_pod_deletion_time(at(100), at(108)), at(115));
        assert_eq!(
            mirror_pod_deletion_time(at(100), at(112)),
            at(127),
            "the kubelet may have checked at 110"
        );
    }

    const NEW: Option<&str> = Some("registry.k8s.io/kube-apiserver:v1.36.2");

    // Invariant: NODE-3
    #[test]
    fn agent_may_stop_the_api_server_while_etcd_is_down_for_an_upgrade() {
        let old = container("kube-apiserver", "kube-apiserver:v1.35.3");
        let etcd = container("etcd", "etcd:3.6.6-0");
        assert_eq!(found(true, None, &[old.clone(), etcd.clone()]), None);
        assert_eq!(found(true, None, std::slice::from_ref(&old)), Some(Useless::WithoutEtcd));
        assert_eq!(found(false, None, &[old]), None, "etcd stopped for another reason");
        assert_eq!(found(true, None, &[etcd]), None, "no API server runs");
    }

    // Invariant: NODE-3
    #[test]
    fn agent_may_stop_an_api_server_that_runs_an_outdated_image() {
        let old = container("kube-apiserver", "kube-apiserver:v1.35.3");
        let new = container("kube-apiserver", "kube-apiserver:v1.36.2");
        assert_eq!(found(true, NEW, std::slice::from_ref(&old)), Some(Useless::Replaced));
        assert_eq!(found(true, NEW, std::slice::from_ref(&new)), None, "the new API server is never stopped");
        assert_eq!(found(true, NEW, &[old, new]), None, "if two API servers run, neither is stopped");
    }
}
