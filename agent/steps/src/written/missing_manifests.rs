//! Restores static pod manifests that are missing because kubeadm was interrupted.
//!
//! kubeadm first moves the old manifest into its backup folder, and then moves the new one into
//! place. A crash between these two moves leaves the node without the manifest. If
//! `kube-apiserver.yaml` is missing, for example, `kubeadm upgrade node` treats the node as a
//! worker and reports success. To prevent this, the agent calls [`restore`] before every kubeadm
//! command.

use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::backup::Backup;

use super::written_file::read;
use super::written_files::{self, Writer};
use crate::components::kubelet;
use crate::components::static_pods::{
    Manifest, expected, kubeadms_copies, name_of, path_of, wait_until_none,
};
use crate::progress::api::retry_transient;

/// How long the agent waits for the kubelet to stop a static pod. The kubelet notices an invalid
/// manifest within 20 s (`fileCheckFrequency`). The pod's containers then have 30 s to stop.
const STOPS_WITHIN: Duration = Duration::from_mins(2);

/// Restores each standard static pod manifest that is missing or invalid. Returns true if at least
/// one manifest was restored.
///
/// Uses the newest copy that kubeadm saved during this plan, because that copy is the manifest that
/// the node used last. If kubeadm saved no copy, uses Liftlock's own backup.
pub(crate) async fn restore(cx: &Context, backup: Option<&Backup>) -> Result<bool, StepFailure> {
    let missing = find(cx, backup).await?;
    let mut copies = Vec::new();
    for component in &missing {
        copies.push(replacement(cx, backup, component).await?);
    }
    wait_until_stopped(cx, &missing).await?;
    for (component, from) in missing.iter().zip(&copies) {
        let to = cx.host.layout.at(&path_of(component));
        put_back(cx, backup, component, from).await?;
        cx.reporter
            .line(cx.step, &format!("{to} was missing or invalid, so the agent restored it from {from}"));
    }
    Ok(!missing.is_empty())
}

async fn put_back(cx: &Context, backup: Option<&Backup>, component: &str, from: &Utf8Path) -> HostResult<()> {
    let path = path_of(component);
    let write = async { cx.host.files.restore_file(&cx.permit()?, from, &cx.host.layout.at(&path)).await };
    let Some(backup) = backup else { return write.await };
    // An invalid manifest may be an operator's edit with a typing error.
    backup.folder.keep_found(cx, &path).await?;
    written_files::during(cx, backup, Writer::Agent(read(cx, from).await?), |file| file == path, write).await
}

/// The static pods that this node must have, but whose manifests are missing or invalid.
pub(crate) async fn find(cx: &Context, backup: Option<&Backup>) -> HostResult<Vec<&'static str>> {
    let mut missing = Vec::new();
    for component in expected(cx, backup).await? {
        if Manifest::read(cx, component).await?.is_none() {
            missing.push(component);
        }
    }
    Ok(missing)
}

/// Waits until the kubelet has stopped the static pods whose manifests are missing or invalid. If
/// the kubelet is not running, no wait is needed: the kubelet will read all manifests when it
/// starts.
///
/// Once the kubelet has noticed such a manifest, it stops the pod even if the manifest is restored.
/// But the pod may look healthy for another 30 s. Without this wait, kubeadm could start in that
/// time, and fail when the API server stops.
///
/// Sometimes the kubelet never stops the pods, for example if it has not reached an API server
/// since it started. So this function gives up after two minutes and returns `Ok`. The manifests
/// can then be restored.
pub(crate) async fn wait_until_stopped(cx: &Context, missing: &[&str]) -> HostResult<()> {
    if missing.is_empty() {
        return Ok(());
    }
    let what = format!("the kubelet of {} to stop the static pods that have no valid manifest", cx.node);
    match wait_until_none(cx, what, STOPS_WITHIN, || still_running(cx, missing)).await {
        Err(timeout @ HostError::Timeout { .. }) => {
            cx.reporter
                .line(cx.step, &format!("{timeout}. Note: The agent restores the missing manifests anyway"));
            Ok(())
        }
        ended => ended,
    }
}

async fn still_running(cx: &Context, missing: &[&str]) -> HostResult<Vec<String>> {
    if kubelet::state(cx).await?.main_pid == 0 {
        return Ok(Vec::new());
    }
    let running = retry_transient(cx, || cx.host.runtime.running()).await?;
    let runs = |component: &&&str| {
        let pod = name_of(cx, component);
        running.iter().any(|container| container.namespace == "kube-system" && container.pod == pod)
    };
    let left = missing.iter().filter(runs);
    Ok(left.map(|component| format!("{component} still runs, but has no valid manifest")).collect())
}

/// The newest valid copy of a manifest that kubeadm has saved since `backup` was made.
pub(crate) async fn kubeadms_copy(
    cx: &Context,
    backup: Option<&Backup>,
    component: &str,
) -> HostResult<Option<Utf8PathBuf>> {
    for path in kubeadms_copies(cx, backup, component).await? {
        let yaml = cx.host.files.read(&path).await?;
        if yaml.is_some_and(|yaml| Manifest::parse(component, &yaml).is_some()) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

async fn replacement(
    cx: &Context,
    backup: Option<&Backup>,
    component: &str,
) -> Result<Utf8PathBuf, StepFailure> {
    if let Some(copy) = kubeadms_copy(cx, backup, component).await? {
        return Ok(copy);
    }
    if let Some(backup) = backup
        && Manifest::in_backup(cx, backup, component).await?.is_some()
    {
        return Ok(backup.folder.copy_of(&path_of(component)));
    }
    Err(StepFailure::Refused(format!(
        "{0} has no valid manifest for {component} in {1} or in {2}. Hint: Restore this manifest \
         yourself, then run `liftlock retry {0}`",
        cx.node,
        cx.host.layout.manifests(),
        cx.host.layout.backups()
    )))
}
