//! Handles the kubelet's files, its systemd service and its Node object.

use std::time::Duration;

use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{
    HostError, HostResult, Limits, NodeCondition, PodState, RuntimeEndpoint, UnitState,
};
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_agent_node::backup::index::Entry;
use liftlock_agent_node::backup::{Backup, Folder};
use liftlock_proto::argv;
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

use crate::progress::api::retry_transient;

/// The limits for systemctl.
pub(crate) const LIMITS: Limits = Limits { time: Duration::from_mins(2), silence: Duration::from_mins(2) };

/// How long a container may take to stop. This is the default for pods
/// (`terminationGracePeriodSeconds`).
const GRACE: Duration = Duration::from_secs(30);

/// How long the agent waits for the Node to be Ready and to report the kubelet's version.
pub(crate) const READY_WITHIN: Duration = Duration::from_mins(5);

/// A kubelet that refuses its settings, the runtime or the kernel exits sooner than this.
const LASTS: Duration = Duration::from_secs(5);

/// How long a kubelet takes from its start to its first probe, and from a probe to the pod's status.
const PROBE_LAG: Duration = Duration::from_secs(5);

/// An upgrade does not wait for a rarer probe, because every node would pay for it.
const LONGEST_PROBE_PERIOD: Duration = Duration::from_secs(30);

pub(crate) async fn state(cx: &Context) -> HostResult<UnitState> {
    cx.timed(TimeSpent::Child, cx.host.commands.unit_state("kubelet.service")).await
}

/// Restarts the kubelet, and waits until it [keeps running](wait_until_it_lasts). The pods are not touched.
pub(crate) async fn restart(cx: &Context) -> Result<(), StepFailure> {
    order_restart(cx).await?;
    wait_until_it_lasts(cx).await
}

/// systemd first reloads its units, because a package may have changed them.
async fn order_restart(cx: &Context) -> HostResult<()> {
    cx.run("daemon-reload", &argv::systemctl_daemon_reload(), &LIMITS.into()).await?;
    cx.run("restart-kubelet", &argv::systemctl_restart_kubelet(), &LIMITS.into()).await
}

/// Waits until one process of the kubelet has run for [`LASTS`]. Nothing else tells a kubelet from one
/// that keeps crashing: systemd calls each new process active, and the Node stays Ready for almost a minute.
async fn wait_until_it_lasts(cx: &Context) -> Result<(), StepFailure> {
    let deadline = cx.host.clock.monotonic() + READY_WITHIN;
    loop {
        let UnitState { main_pid, age, active, .. } = state(cx).await?;
        let left = if main_pid == 0 { LASTS } else { LASTS.saturating_sub(age) };
        if left.is_zero() {
            return Ok(());
        }
        if cx.host.clock.monotonic() >= deadline {
            return Err(StepFailure::Refused(format!(
                "kubelet.service does not keep running after its restart (its state is {active}). Hint: See \
                 `journalctl -u kubelet.service` on {}",
                cx.node
            )));
        }
        cx.timed(TimeSpent::Wait, cx.host.clock.sleep(left)).await;
    }
}

/// Waits, for at most `limit`, until a kubelet that has just restarted has probed these pods.
///
/// Such a kubelet first reports every running pod as ready, also a broken one. At a random moment in
/// the first period of each readiness probe, it reports the pod as not ready, also a healthy one.
/// Nothing shows that this moment is still to come.
pub(crate) async fn wait_for_first_probes(
    cx: &Context,
    pods: &[PodState],
    limit: Duration,
) -> HostResult<()> {
    let Some(period) = pods.iter().filter_map(|pod| pod.readiness_period).max() else { return Ok(()) };
    let kubelet = state(cx).await?;
    let left = (period.min(LONGEST_PROBE_PERIOD) + PROBE_LAG).saturating_sub(kubelet.age).min(limit);
    if kubelet.main_pid != 0 && !left.is_zero() {
        cx.reporter.waiting(cx.step, "waiting for the restarted kubelet to probe its pods");
        cx.timed(TimeSpent::Wait, cx.host.clock.sleep(left)).await;
    }
    Ok(())
}

/// Restarts the kubelet unless it has been stopped. It then reads its manifests anew, and forgets how
/// long it wanted to wait before it starts a failed container again.
pub(crate) async fn unstick(cx: &Context, why: &str) -> HostResult<()> {
    let restart = argv::systemctl_try_restart_kubelet();
    cx.settle("unstick-kubelet", &restart, &LIMITS.into()).await?;
    cx.reporter.remark(cx.step, &format!("restarting the kubelet, because {why}"));
    cx.run("unstick-kubelet", &restart, &LIMITS.into()).await
}

/// Starts the kubelet if it does not run. The kubelet then starts the containers. It need not keep
/// running yet, because a rollback may still have to undo what makes it fail.
pub(crate) async fn resume(cx: &Context) -> Result<(), StepFailure> {
    if state(cx).await?.active == "active" {
        return Ok(());
    }
    Ok(order_restart(cx).await?)
}

/// Stops the kubelet. The containers keep running.
pub(crate) async fn stop(cx: &Context) -> HostResult<()> {
    // What an earlier agent process has ordered must not pass for this stop, or for the next start.
    cx.settle("restart-kubelet", &argv::systemctl_restart_kubelet(), &LIMITS.into()).await?;
    cx.settle("stop-kubelet", &argv::systemctl_stop_kubelet(), &LIMITS.into()).await?;
    if state(cx).await?.active == "active" {
        cx.run("stop-kubelet", &argv::systemctl_stop_kubelet(), &LIMITS.into()).await?;
    }
    Ok(())
}

/// Stops the kubelet and then all containers.
pub(crate) async fn stop_with_containers(cx: &Context) -> HostResult<()> {
    stop(cx).await?;
    cx.timed(TimeSpent::Wait, cx.host.runtime.stop_all(&cx.permit()?, GRACE)).await
}

/// Waits until this node is Ready and its kubelet reports `version`. If `version` is `None`, any
/// version is accepted. Logs a line before it starts to wait.
pub(crate) async fn wait_until_ready(cx: &Context, version: Option<KubernetesVersion>) -> HostResult<()> {
    let kubelet = version.map_or_else(String::new, |version| format!(" with kubelet {version}"));
    cx.reporter.line(cx.step, &format!("waiting for the Node {} to be Ready{kubelet}", cx.node));
    let ready = cx.host.kube.wait_for_node(NodeCondition { kubelet_version: version }, READY_WITHIN);
    cx.timed(TimeSpent::Wait, ready).await.map(drop)
}

/// The part of the Node object that a backup saves: the path of the container runtime's socket. A
/// rollback needs this copy, because kubeadm may remove the path from the Node.
#[derive(Serialize, Deserialize)]
struct KeptNode {
    cri_socket: Option<String>,
}

const KEPT_NODE: &str = "node.json";

/// Copies the path of the container runtime's socket from the Node object into the backup, because
/// kubeadm may remove the path from the Node. Does nothing if the machine has not joined the
/// cluster yet.
pub(crate) async fn keep_node(cx: &Context, folder: &Folder) -> HostResult<Option<Entry>> {
    if !cx.host.files.exists(&cx.host.layout.kubelet_kubeconfig()).await? {
        return Ok(None);
    }
    let node = retry_transient(cx, || cx.host.kube.node()).await?;
    let json = serde_json::to_vec(&KeptNode { cri_socket: node.cri_socket }).map_err(|error| {
        HostError::Malformed { what: format!("cannot back up the Node {}", cx.node), why: error.to_string() }
    })?;
    cx.host.files.write(&cx.permit()?, &folder.path().join(KEPT_NODE), &json, 0o600).await?;
    Ok(Some(Entry { path: KEPT_NODE.into(), digest: FileDigest::of(&json) }))
}

/// From Kubernetes 1.34 on, kubeadm stores the path of the container runtime's socket in this file.
pub(crate) const INSTANCE_CONFIGURATION: &str = "/var/lib/kubelet/instance-config.yaml";

/// Writes the path of the container runtime's socket to the Node object. Does nothing if the path
/// is already in the Node or in instance-config.yaml. Also does nothing if the machine has not
/// joined the cluster, because it has no Node yet.
///
/// The path is lost when the kubelet recreates a deleted Node, or if the power fails while kubeadm
/// moves it into the file. If the path is missing, kubeadm 1.34
/// and older refuse to run. Newer versions run, but always choose containerd if the node has
/// several runtimes.
pub(crate) async fn ensure_cri_socket(cx: &Context) -> Result<(), StepFailure> {
    let (files, layout) = (&cx.host.files, &cx.host.layout);
    if !files.exists(&layout.kubelet_kubeconfig()).await?
        || files.exists(&layout.at(INSTANCE_CONFIGURATION)).await?
        || retry_transient(cx, || cx.host.kube.node()).await?.cri_socket.is_some()
    {
        return Ok(());
    }
    let RuntimeEndpoint { url, .. } = cx.host.runtime.endpoint().await?;
    set_cri_socket(cx, &url).await
}

pub(crate) async fn set_cri_socket(cx: &Context, socket: &str) -> Result<(), StepFailure> {
    retry_transient(cx, || async { cx.host.kube.name_cri_socket(&cx.permit()?, socket).await }).await?;
    let line = format!(
        "recorded the CRI socket {socket} in the Node {}, because kubeadm reads it from there",
        cx.node
    );
    cx.reporter.line(cx.step, &line);
    Ok(())
}

/// Restores the path of the container runtime's socket from the backup, if the Node object no
/// longer has this path.
///
/// From 1.34 on, kubeadm moves this path from the Node to instance-config.yaml. A rollback removes
/// that file, and the older kubeadm refuses to run unless the path is back in the Node.
pub(crate) async fn restore_node(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let Some(json) = backup.read(cx, KEPT_NODE).await? else { return Ok(()) };
    let KeptNode { cri_socket: Some(socket) } = serde_json::from_slice(&json)? else { return Ok(()) };
    if retry_transient(cx, || cx.host.kube.node()).await?.cri_socket.is_none() {
        set_cri_socket(cx, &socket).await?;
    }
    Ok(())
}
