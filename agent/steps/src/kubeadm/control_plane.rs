//! The common part of `kubeadm upgrade apply` and `kubeadm upgrade node` on a control plane.
//!
//! kubeadm does not sync the files that it writes, so the agent syncs them. Otherwise a power cut
//! could empty a manifest or bring back its old content, even half a minute after kubeadm wrote it.

use std::cmp::Ordering;
use std::time::Duration;

use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure};
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::certificates;
use liftlock_proto::version::KubernetesVersion;

use super::command::{self, Command};
use super::{etcd_folders, failed_etcd, kube_proxy_last, kubeadm_addons, pause_image, shortcuts};
use crate::components::controllers::LEADERS;
use crate::components::service_forwarder::until_all_have_reconnected;
use crate::components::static_pods::{Manifest, OldContainers};
use crate::components::{kubelet, missing_mirror_pods, static_pods};
use crate::disturbance::Disturbance;
use crate::progress::api::{RETRY_INTERVAL, retry_transient};
use crate::progress::mark::Mark;
use crate::written::{config_maps, late_edits, missing_manifests, written_files};

/// How long a control plane may take to become Ready after a power cut.
const READY_WITHIN: Duration = Duration::from_mins(5);

/// How long a rollback waits for some static pods before it restores the others. On a broken node,
/// they may need the others.
const HEAD_START: Duration = Duration::from_secs(40);

/// Checks the progress of the control plane's upgrade. The upgrade is complete if kubeadm succeeded
/// in this plan and the control plane's containers run `version`.
pub(crate) async fn observe(cx: &Context, version: KubernetesVersion) -> Result<Observed, StepFailure> {
    let backup = Backup::find(cx).await?;
    let expected = static_pods::expected(cx, backup.as_ref()).await?;
    let unlike =
        static_pods::unlike_manifests(cx, &expected, Some(version), OldContainers::MayLinger).await?;
    let ended_well = Mark::read(cx).await?.is_some_and(|mark| mark.version == version);
    if ended_well && unlike.is_empty() {
        return Ok(Observed::Done);
    }
    for component in expected {
        let manifest = static_pods::Manifest::read(cx, component).await?;
        if manifest.is_none_or(|manifest| manifest.version() == Some(version)) {
            return Ok(Observed::Partial);
        }
    }
    Ok(Observed::Absent)
}

/// Prepares the node, runs kubeadm, and waits until the control plane's containers run `version`.
pub(crate) async fn upgrade(
    cx: &Context,
    version: KubernetesVersion,
    command: &Command,
    pre: &PreState,
) -> Result<(), StepFailure> {
    let backup = Backup::require(cx).await?;
    if command.is_there(cx).await? {
        command.disturbance().resume(cx, Box::pin(run_kubeadm(cx, version, command, pre, &backup))).await?;
    } else {
        missing_manifests::restore(cx, Some(&backup)).await?;
        static_pods::settle(cx, Some(&backup)).await?;
        command::require_space(cx, &backup).await?;
        wait_until_kubeadm_can_run(cx, &backup).await?;
        kubelet::ensure_cri_socket(cx).await?;
        let patched = command.clone().patched(late_edits::patches(cx, &backup).await?.as_deref());
        let command = kubeadm_addons::skip_unowned(cx, version, patched).await?;
        let command = kube_proxy_last::defer(cx, version, command).await?;
        let command = pause_image::unless_pause_is_missing(cx, version, command).await;
        etcd_folders::require_kept_by_kubeadm(cx, &backup).await?;
        kubeadm_addons::before_kubeadm(cx, &backup).await?;
        command
            .disturbance()
            .forward(cx, None, Box::pin(run_kubeadm(cx, version, &command, pre, &backup)))
            .await?;
    }
    kube_proxy_last::replace(cx, version, command, &backup).await?;
    kubeadm_addons::after_kubeadm(cx, &backup).await?;
    warn_of_old_certificates(cx).await?;
    Ok(Mark { version, seen: [].into() }.write(cx).await?)
}

async fn run_kubeadm(
    cx: &Context,
    version: KubernetesVersion,
    command: &Command,
    pre: &PreState,
    backup: &Backup,
) -> Result<(), StepFailure> {
    let kubeadm = shortcuts::taken_during(cx, pre, backup, Box::pin(run_once_jobs_start(cx, command)));
    let ended = kubeadm_addons::during_kubeadm(cx, backup, version, Box::pin(kubeadm)).await;
    if ended.is_err() && cx.permit().is_ok() {
        failed_etcd::restore_unless_it_starts(cx, backup).await?;
        // Without an API server, the next attempt or the rollback looks at the add-ons.
        if cx.host.kube.node().await.is_ok() {
            kubeadm_addons::after_kubeadm(cx, backup).await?;
        }
    }
    ended?;
    let expected = static_pods::expected(cx, Some(backup)).await?;
    static_pods::wait_until_like_manifests(cx, &expected, Some(version), OldContainers::MayLinger).await
}

/// kubeadm first gives a Job 15 s. After an outage of the API, the kubelets can need two minutes to watch
/// their pods again, and only such a Job shows that they do.
async fn run_once_jobs_start(cx: &Context, command: &Command) -> Result<(), StepFailure> {
    // A command that an earlier agent process has started has options that `command` lacks.
    let deadline = cx.host.clock.monotonic()
        + if command.is_there(cx).await? { Duration::ZERO } else { until_all_have_reconnected(cx).await? };
    loop {
        let is_early = cx.host.clock.monotonic() < deadline;
        match command.run(cx).await {
            Err(StepFailure::Host(HostError::Command { output, .. }))
                if is_early
                    && output.contains("[ERROR CreateJob]")
                    && output.contains("did not complete") =>
            {
                cx.reporter.line(cx.step, "waiting for the kubelets to reconnect, and to run kubeadm's Job");
                cx.host.clock.sleep(RETRY_INTERVAL).await;
            }
            ended => return ended,
        }
    }
}

async fn warn_of_old_certificates(cx: &Context) -> HostResult<()> {
    let leaves = certificates::leaves(&cx.host).await?;
    let old =
        certificates::left_behind(&leaves).map(|leaf| format!("{} (expires on {})", leaf.path, leaf.ends));
    let old = old.collect::<Vec<_>>().join(", ");
    if !old.is_empty() {
        let text = format!(
            "kubeadm has not renewed these certificates: {old}. Hint: After the upgrade, run `liftlock maintain \
             {} --renew-certificates`",
            cx.node
        );
        cx.reporter.warn(cx.step, &text);
    }
    Ok(())
}

/// Waits until `kubeadm upgrade` can run: all control planes must be Ready, and the mirror pods of
/// this node must exist.
pub(crate) async fn wait_until_kubeadm_can_run(cx: &Context, backup: &Backup) -> HostResult<()> {
    kubelet::wait_until_ready(cx, None).await?;
    wait_until_all_are_ready(cx).await?;
    missing_mirror_pods::wait_until_created(cx, &static_pods::expected(cx, Some(backup)).await?).await
}

/// Waits until every control plane is Ready. There are two reasons. First, kubeadm refuses to run
/// while a control plane is not Ready, for example after a power cut. Second, this node's control
/// plane must not be stopped while another control plane is still starting.
async fn wait_until_all_are_ready(cx: &Context) -> HostResult<()> {
    let clock = &cx.host.clock;
    let deadline = clock.monotonic() + READY_WITHIN;
    let mut last_logged = Vec::new();
    cx.timed(TimeSpent::Wait, async {
        loop {
            let nodes = retry_transient(cx, || cx.host.kube.nodes()).await?;
            let unready = nodes.into_iter().filter(|node| node.control_plane && !node.ready);
            let unready: Vec<String> = unready.map(|node| node.name).collect();
            if unready.is_empty() {
                return Ok(());
            }
            let verb = if unready.len() == 1 { "is" } else { "are" };
            let seen = format!("{} {verb} not Ready", unready.join(", "));
            if clock.monotonic() >= deadline {
                let what = "every control plane to be Ready".to_owned();
                return Err(HostError::Timeout { what, limit: READY_WITHIN, seen });
            }
            if unready != last_logged {
                cx.reporter.line(
                    cx.step,
                    &format!("waiting for these control planes to be Ready: {}", unready.join(", ")),
                );
                last_logged = unready;
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
    })
    .await
}

/// Restores the node's control plane from the backup, and waits until the control plane runs. Then
/// undoes kubeadm's changes to the Node object and to the add-ons.
pub(crate) async fn restore(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    restore_after(cx, backup, async { Ok(()) }).await
}

/// Like [`restore`], but runs `first` while the node is out of service.
pub(crate) async fn restore_after(
    cx: &Context,
    backup: &Backup,
    first: impl Future<Output = Result<(), StepFailure>> + Send,
) -> Result<(), StepFailure> {
    static_pods::refuse_etcd_downgrade(cx, backup).await?;
    etcd_folders::require_kept_by_rollback(cx, backup).await?;
    let work = async {
        first.await?;
        restore_files(cx, backup).await
    };
    Disturbance::StaticPods.back(cx, Box::pin(work)).await?;
    kubelet::restore_node(cx, backup).await?;
    config_maps::settle(cx, backup).await;
    kubeadm_addons::restore(cx, backup).await
}

/// Takes the plan's changes out of the files of the control plane and of the kubelet.
pub(crate) async fn restore_files(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let missing = missing_manifests::find(cx, Some(backup)).await?;
    missing_manifests::wait_until_stopped(cx, &missing).await?;
    if missing.is_empty() {
        restore_first_pods(cx, backup).await?;
    }
    written_files::take_back(cx, backup, |_| true).await
}

/// The controllers must never have a newer minor than their API server. So they go first on the way
/// down, and last on the way up.
async fn restore_first_pods(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    const API_SERVER: &str = "kube-apiserver";
    let minor = |manifest: Option<Manifest>| Some(manifest?.version()?.minor);
    let now = minor(Manifest::read(cx, API_SERVER).await?);
    let first: &[&str] = match minor(Manifest::in_backup(cx, backup, API_SERVER).await?).cmp(&now) {
        Ordering::Less => &LEADERS,
        Ordering::Greater => &[API_SERVER],
        Ordering::Equal => return Ok(()),
    };
    let paths: Vec<String> = first.iter().map(|component| static_pods::path_of(component)).collect();
    written_files::take_back(cx, backup, |file| paths.iter().any(|path| file == path)).await?;
    let unlike = || static_pods::unlike_manifests(cx, first, None, OldContainers::MayLinger);
    match static_pods::wait_until_none(cx, first.join(" and "), HEAD_START, unlike).await {
        Err(HostError::Timeout { .. }) => Ok(()),
        ended => Ok(ended?),
    }
}
