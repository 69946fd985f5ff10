//! Finds the program of this node that does not start, and quotes its own error.

use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{FailedStart, HostResult};
use liftlock_agent_node::backup::{Backup, Folder, WRITTEN_PREFIX};
use liftlock_proto::argv;
use liftlock_proto::last_error::last_error;

use crate::components::static_pods::name_of;

/// How long journalctl may take.
const JOURNAL: Duration = Duration::from_secs(5);

/// Records the pods that fail before the plan has changed anything. They explain nothing.
pub(crate) async fn record_known(cx: &Context, backup: &Folder) -> HostResult<()> {
    let failed = cx.host.runtime.failed_starts().await.unwrap_or_default();
    if !failed.is_empty() {
        backup.write_json(cx, &name(), &failed.into_iter().map(|one| one.pod).collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// Describes the most basic program that does not start. The others usually fail because of it.
pub(crate) async fn find(cx: &Context) -> Option<String> {
    let failed = cx.host.runtime.failed_starts().await;
    let services: &[&str] = if failed.is_ok() { &["kubelet"] } else { &["containerd", "crio", "kubelet"] };
    // Until a machine has joined, its kubelet is meant to fail.
    cx.host.files.exists(&cx.host.layout.kubelet_kubeconfig()).await.ok()?.then_some(())?;
    for service in services {
        let state = cx.host.commands.unit_state(&format!("{service}.service")).await.ok()?;
        if state.main_pid == 0 && ["failed", "activating"].contains(&state.active.as_str()) {
            let log = cx.host.commands.read(&argv::journalctl_last_words(service), JOURNAL).await;
            let error =
                last_error(&log.unwrap_or_default()).unwrap_or_else(|| "it has logged nothing".to_owned());
            return Some(format!("{service}.service does not start. Cause: {error}"));
        }
    }
    let mut failed = match failed {
        Ok(failed) => Some(failed).filter(|failed| !failed.is_empty())?,
        Err(error) => return Some(format!("the container runtime does not answer. Cause: {error}")),
    };
    let basic = ["etcd", "kube-apiserver"].map(|component| format!("kube-system/{}", name_of(cx, component)));
    let known = known(cx).await;
    failed.retain(|one| {
        basic.contains(&one.pod) || known.as_ref().is_some_and(|known| !known.contains(&one.pod))
    });
    let FailedStart { pod, error } =
        failed.into_iter().min_by_key(|one| basic.each_ref().map(|pod| *pod != one.pod))?;
    Some(format!("the pod {pod} does not start. Cause: {error}"))
}

/// `None` until the backup is made.
async fn known(cx: &Context) -> Option<Vec<String>> {
    let backup = Backup::find(cx).await.ok()??;
    Some(backup.folder.read_json(&cx.host, &name()).await.ok()?.unwrap_or_default())
}

fn name() -> String {
    format!("{WRITTEN_PREFIX}failing-pods.json")
}
