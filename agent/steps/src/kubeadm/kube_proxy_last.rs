//! Replaces kube-proxy only after `CoreDNS`.
//!
//! With the last control plane, kubeadm replaces both at once. A node whose kube-proxy is restarting
//! then keeps sending lookups to a pod of `CoreDNS` that has stopped.

use std::time::Duration;

use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::{Backup, PATCHES};
use liftlock_agent_node::edits::{FIRST_WITH_KUBE_PROXY_PATCH, KUBE_PROXY_PATCH_TARGET};
use liftlock_agent_node::kubeadm_addons::{COREDNS, Installed, KUBE_PROXY};
use liftlock_proto::argv::{self, SKIP_PHASES_MIN_MINOR};
use liftlock_proto::v1::{DescribeReplicas, ReplicaState, WorkloadName};
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use super::command::Command;
use crate::progress::api::{RETRY_INTERVAL, retry_transient};
use crate::progress::waiting::Progress;

/// How long kube-proxy waits for the old pods of `CoreDNS` to stop.
const LIMIT: Duration = Duration::from_mins(2);

/// With fewer control planes, the API has just been away. An old kube-proxy then needs up to two
/// minutes to reconnect and to learn of new pods, so it is better replaced at once.
const CONTROL_PLANES: usize = 3;

/// The command that replaces kube-proxy. It does nothing until all control planes are upgraded.
pub(crate) fn command() -> Command {
    Command { unit: "kubeadm-kube-proxy", argv: argv::kubeadm_upgrade_kube_proxy() }
}

/// Makes `upgrade` leave kube-proxy to [`replace`], where that helps.
pub(crate) async fn defer(cx: &Context, version: KubernetesVersion, upgrade: Command) -> HostResult<Command> {
    if !can_defer(cx, version, &upgrade).await? {
        return Ok(upgrade);
    }
    let nodes = retry_transient(cx, || cx.host.kube.nodes()).await?;
    if nodes.iter().filter(|node| node.control_plane).count() < CONTROL_PLANES {
        return Ok(upgrade);
    }
    Ok(Command { argv: argv::without_addons(upgrade.argv, version, &[KUBE_PROXY.name]), ..upgrade })
}

/// Replaces kube-proxy after `upgrade` has succeeded. A restarted agent does not know whether
/// `upgrade` has done this already. In that case nothing changes.
pub(crate) async fn replace(
    cx: &Context,
    version: KubernetesVersion,
    upgrade: &Command,
    backup: &Backup,
) -> Result<(), StepFailure> {
    if !can_defer(cx, version, upgrade).await? {
        return Ok(());
    }
    command().settle(cx).await?;
    cx.timed(TimeSpent::Wait, wait_for_dns(cx)).await?;
    let folder = backup.folder.path().join(PATCHES);
    let has_patch = version.minor >= FIRST_WITH_KUBE_PROXY_PATCH
        && cx.host.files.list(&folder).await?.iter().any(|name| name.starts_with(KUBE_PROXY_PATCH_TARGET));
    command().patched(has_patch.then_some(&*folder)).run(cx).await
}

async fn can_defer(cx: &Context, version: KubernetesVersion, upgrade: &Command) -> HostResult<bool> {
    Ok(version.minor >= SKIP_PHASES_MIN_MINOR
        && upgrade.upgrades_further_node()
        && matches!(retry_transient(cx, || KUBE_PROXY.installed(&cx.host)).await?, Installed::ByKubeadm(_)))
}

async fn wait_for_dns(cx: &Context) -> HostResult<()> {
    let clock = &cx.host.clock;
    let (deadline, mut progress) = (clock.monotonic() + LIMIT, Progress::default());
    while retry_transient(cx, || dns_has_old_pods(cx)).await? {
        if clock.monotonic() >= deadline {
            cx.reporter.warn(cx.step, "old pods of CoreDNS still run. Note: kube-proxy is replaced anyway");
            break;
        }
        if progress.is_due(clock.monotonic(), &[]) {
            cx.reporter
                .waiting(cx.step, "waiting for the old pods of CoreDNS to stop before kube-proxy restarts");
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

async fn dns_has_old_pods(cx: &Context) -> HostResult<bool> {
    let Some(deployment) = COREDNS.read(&cx.host).await? else { return Ok(false) };
    let number = |pointer: &str| deployment.pointer(pointer).and_then(Value::as_u64);
    let is_unseen =
        number("/status/observedGeneration").is_some_and(|seen| Some(seen) < number("/metadata/generation"));
    if is_unseen || number("/status/replicas") > number("/status/updatedReplicas") {
        return Ok(true);
    }
    // The status does not count the pods that are stopping.
    let (_, object) = COREDNS.workload();
    let workloads = vec![WorkloadName { kind: object.kind, namespace: object.namespace, name: object.name }];
    let described = cx.host.kube.replicas(&DescribeReplicas { node: String::new(), workloads }).await?;
    Ok(described
        .workloads
        .iter()
        .flat_map(|dns| &dns.pods)
        .any(|pod| pod.state() == ReplicaState::Terminating))
}
