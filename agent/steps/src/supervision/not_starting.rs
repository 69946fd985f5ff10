//! Finds the program of this node that does not start, and quotes its own error.

use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{FailedStart, HostResult};
use liftlock_agent_node::backup::{Backup, Folder, WRITTEN_PREFIX};
use liftlock_proto::argv;
use liftlock_proto::last_error::last_error;

use crate::components::static_pods::{self, name_of, path_of};

/// How long journalctl may take.
const JOURNAL: Duration = Duration::from_secs(5);

/// A kubelet of another minor version starts the static pods anew while their old containers still hold
/// the ports. It tries again after 10 s and after 20 s more.
const PORTS_ARE_FREE_WITHIN: Duration = Duration::from_mins(1);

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
        Ok(failed) => failed,
        Err(error) => return Some(format!("the container runtime does not answer. Cause: {error}")),
    };
    if cx.host.commands.unit_state("kubelet.service").await.ok()?.age < PORTS_ARE_FREE_WITHIN {
        failed.retain(|one| !one.error.contains("address already in use"));
    }
    failed.extend(without_container(cx).await);
    failed.first()?;
    // Steps wait for these pods, so an old failure of theirs counts too.
    let basic = static_pods::ALL.map(|component| format!("kube-system/{}", name_of(cx, component)));
    let known = known(cx).await;
    failed.retain(|one| {
        basic.contains(&one.pod) || known.as_ref().is_some_and(|known| !known.contains(&one.pod))
    });
    let FailedStart { pod, error } =
        failed.into_iter().min_by_key(|one| basic.each_ref().map(|pod| *pod != one.pod))?;
    Some(format!("the pod {pod} does not start. Cause: {error}"))
}

/// The first static pod for which the kubelet cannot even create a container. Only its own log says why.
async fn without_container(cx: &Context) -> Option<FailedStart> {
    let mut pods = Vec::new();
    for component in static_pods::ALL {
        let is_wanted = cx.host.files.exists(&cx.host.layout.at(&path_of(component))).await.ok()?;
        pods.extend(is_wanted.then(|| name_of(cx, component)));
    }
    pods.first()?;
    let running = cx.host.runtime.running().await.ok()?;
    pods.retain(|pod| running.iter().all(|container| container.pod != *pod));
    cannot_create(cx, &pods).await
}

/// The first of these pods of kube-system for which the kubelet's log says why it has no container.
pub(crate) async fn cannot_create(cx: &Context, pods: &[String]) -> Option<FailedStart> {
    pods.first()?;
    let log = cx.host.commands.read(&argv::journalctl_last_words("kubelet"), JOURNAL).await.ok()?;
    let mut pods = pods.iter().map(|pod| format!("kube-system/{pod}"));
    pods.find_map(|pod| Some(FailedStart { error: creation_error(&log, &pod)?, pod }))
}

/// The kubelet's last error about this pod, unless its program has run.
fn creation_error(log: &str, pod: &str) -> Option<String> {
    let named = format!("\" pod=\"{pod}\"");
    let mut failures = log.lines().rev().filter(|line| line.contains("Error syncing pod"));
    let (_, error) = failures.find_map(|line| line.split_once(&named))?.0.split_once(" with ")?;
    let of_runtime = error.split_once("desc = ").map_or(error, |(_, own)| own);
    last_error(&of_runtime.replace(['\\', '"'], "")).filter(|_| !error.starts_with("CrashLoopBackOff"))
}

/// `None` until the backup is made.
async fn known(cx: &Context) -> Option<Vec<String>> {
    let backup = Backup::find(cx).await.ok()??;
    Some(backup.folder.read_json(&cx.host, &name()).await.ok()?.unwrap_or_default())
}

fn name() -> String {
    format!("{WRITTEN_PREFIX}failing-pods.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_sandbox_image_is_quoted_from_the_log_of_a_real_kubelet() {
        let log = include_str!("../../../../tests/fixtures/v1.32/kubelet-without-sandbox-image.txt");
        let error = creation_error(log, "kube-system/etcd-cp1").unwrap();
        assert!(
            error.starts_with("failed to get sandbox image") && error.ends_with("no such host"),
            "{error}"
        );
        assert_eq!(creation_error(log, "kube-system/etcd-cp"), None);
        let later = log.replace("CreatePodSandboxError", "CrashLoopBackOff");
        assert_eq!(creation_error(&format!("{log}{later}"), "kube-system/etcd-cp1"), None);
    }
}
