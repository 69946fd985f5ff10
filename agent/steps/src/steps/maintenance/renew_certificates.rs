//! Renews the certificates of a control plane, and restarts the components that use them.
//!
//! kubeadm overwrites each key and certificate in place, and cannot renew a damaged one. So every
//! attempt first takes back what earlier ones have written, and a failed one does so at its end.

use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{HostResult, RunningContainer};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::certificates::{leaf_files, leaves};
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_agent_node::{control_plane_folders, graceful_shutdown};
use liftlock_proto::argv;

use crate::components::kubelet;
use crate::components::static_pods::{self, OldContainers};
use crate::disturbance::Disturbance;
use crate::disturbance::quorum::Quorum;
use crate::progress::api::retry_transient;
use crate::progress::mark::Mark;
use crate::written::written_files::{self, Writer, WrittenFiles};

/// How long a component may take to stop, unless it has settings for its shutdown.
const GRACE: Duration = Duration::from_secs(10);

pub(crate) struct RenewCertificates(pub(crate) Quorum);

#[async_trait]
impl StepRunner for RenewCertificates {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        Ok(Mark::observe(cx).await?)
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::require(cx).await?;
        restore(cx, &backup).await?;
        // Without an API server, kubeadm would silently use its defaults for lifetimes and keys.
        static_pods::settle(cx, Some(&backup)).await?;
        if let Err(failure) = renew(cx, &backup).await {
            restore(cx, &backup).await?;
            return Err(failure);
        }
        let old = cx.host.runtime.running().await?;
        Disturbance::StaticPods.forward(cx, Some(self.0), Box::pin(restart(cx, &backup, &old))).await?;
        prove(cx).await?;
        let ends = leaves(&cx.host).await?.into_iter().map(|leaf| leaf.ends).min();
        let ends = ends.map_or_default(|ends| format!(", and the first expires on {ends}"));
        cx.reporter.remark(
            cx.step,
            &format!("the new certificates are in use{ends}. Hint: Replace your copies of admin.conf"),
        );
        Ok(Mark::PLAIN.write(cx).await?)
    }

    /// The components need no restart, because both sets of certificates are valid.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::original(cx).await?;
        restore(cx, &backup).await?;
        static_pods::settle(cx, Some(&backup)).await?;
        Ok(Mark::remove(cx).await?)
    }

    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 3, ..StepPolicy::default() }
    }
}

/// The path under which the backup has a file: links to its folder are resolved.
async fn backed_up_as(cx: &Context, path: &Utf8Path) -> HostResult<Utf8PathBuf> {
    let (files, layout) = (&cx.host.files, &cx.host.layout);
    let folder = control_plane_folders::certificates(files.as_ref(), layout).await?;
    let Ok(below) = path.strip_prefix(&folder) else { return Ok(path.to_owned()) };
    Ok(layout.on_node(&files.resolve(&layout.at(folder.as_str())).await?).join(below))
}

/// Every file that kubeadm may write.
async fn rewritten(cx: &Context) -> HostResult<Vec<Utf8PathBuf>> {
    let mut paths = vec!["/etc/kubernetes/super-admin.conf".into()];
    for (path, _) in leaf_files(&cx.host).await?.into_iter().filter(|(_, missing_key)| missing_key.is_none())
    {
        let path = backed_up_as(cx, &path).await?;
        paths.extend([path.with_extension("key"), path]);
    }
    Ok(paths)
}

async fn restore(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    cx.settle("kubeadm", &argv::kubeadm_renew_certificates(), &kubelet::LIMITS.into()).await?;
    let rewritten = rewritten(cx).await?;
    written_files::take_back(cx, backup, |path| rewritten.iter().any(|one| one == path)).await
}

/// kubeadm skips a certificate without an error, so the files must show what it has done.
async fn renew(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let (files, layout) = (&cx.host.files, &cx.host.layout);
    let (rewritten, written) = (rewritten(cx).await?, WrittenFiles::current(cx, backup).await?);
    let run = async {
        let ended = cx.run("kubeadm", &argv::kubeadm_renew_certificates(), &kubelet::LIMITS.into()).await;
        for path in &rewritten {
            files.make_durable(&layout.at(path.as_str())).await?;
        }
        ended
    };
    written_files::during(cx, backup, Writer::Renewal, |path| rewritten.iter().any(|one| one == path), run)
        .await?;
    let (mut is_any_new, mut skipped) = (false, Vec::new());
    for (path, missing_key) in leaf_files(&cx.host).await? {
        let Some(old) = written.without_plan(backed_up_as(cx, &path).await?.as_str()) else {
            continue;
        };
        if files.read(&layout.at(path.as_str())).await? == Some(old.into()) {
            skipped.push(missing_key.map_or_else(|| path.to_string(), |key| format!("{path} (no {key})")));
        } else {
            is_any_new = true;
        }
    }
    let text =
        format!("kubeadm has not renewed {}. Hint: Have their CA sign new certificates", skipped.join(", "));
    if !is_any_new {
        return Err(StepFailure::Refused(text));
    }
    if !skipped.is_empty() {
        cx.reporter.warn(cx.step, &text);
    }
    Ok(())
}

/// Stops each component that still has one of the `old` containers, and waits for its successor.
async fn restart(cx: &Context, backup: &Backup, old: &[RunningContainer]) -> Result<(), StepFailure> {
    for component in static_pods::expected(cx, Some(backup)).await? {
        let (name, pod) = (static_pods::name_of(cx, component), read(cx, component).await?);
        let grace = pod.as_ref().and_then(graceful_shutdown::needed_grace).unwrap_or(GRACE);
        for container in cx.host.runtime.running().await? {
            if container.pod == name && container.namespace == "kube-system" && old.contains(&container) {
                cx.timed(TimeSpent::Wait, cx.host.runtime.stop(&cx.permit()?, &container.id, grace)).await?;
            }
        }
        static_pods::wait_until_like_manifests(cx, &[component], None, OldContainers::MayLinger).await?;
    }
    Ok(())
}

async fn read(cx: &Context, component: &str) -> HostResult<Option<StaticPod>> {
    StaticPod::read(cx.host.files.as_ref(), &cx.host.layout, component).await
}

/// Fails unless the API server and etcd present what kubeadm has written. The other components have
/// only client certificates, which they have read at their start.
async fn prove(cx: &Context) -> Result<(), StepFailure> {
    let (files, layout) = (&cx.host.files, &cx.host.layout);
    let mut servers = vec![(cx.host.kube.own_api_server().await?.address, "apiserver.crt")];
    if let Some(etcd) = read(cx, "etcd").await? {
        servers.push((cx.host.etcd.client_url().await?, "etcd/server.crt"));
        let peers = etcd.flag("listen-peer-urls").and_then(|urls| urls.split(',').next());
        servers.extend(peers.map(|url| (url.to_owned(), "etcd/peer.crt")));
    }
    let folder = control_plane_folders::certificates(files.as_ref(), layout).await?;
    for (url, name) in servers.into_iter().filter(|(url, _)| url.starts_with("https:")) {
        let path = folder.join(name);
        let pem = files.read(&layout.at(path.as_str())).await?.unwrap_or_default();
        if !retry_transient(cx, || cx.host.tls.presents(&url, &pem)).await? {
            return Err(StepFailure::Refused(format!(
                "{url} does not present the new certificate {path}. Hint: Check which file the server's manifest \
                 names, then run `liftlock retry {}`",
                cx.node
            )));
        }
        cx.reporter.line(cx.step, &format!("{url} presents {path}"));
    }
    Ok(())
}
