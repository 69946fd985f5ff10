//! Saves kubeadm's own add-ons, `CoreDNS` and kube-proxy, in the backup of each control plane. A
//! rollback restores the add-ons if kubeadm has applied newer versions. From 1.28 on, kubeadm
//! applies the add-ons when it upgrades the last control plane. Earlier releases of kubeadm apply
//! them when they upgrade the first control plane.

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::HostResult;
use liftlock_agent_host::objects::{ObjectName, Resource};
use liftlock_agent_node::addons::difference::SERVER_SET_FIELDS;
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_agent_node::backup::index::Entry;
use liftlock_agent_node::backup::{Backup, Folder, workloads};
use liftlock_agent_node::kubeadm_addons::{ADDONS, Addon, COREDNS, Installed, KUBE_PROXY};
use liftlock_agent_node::yaml;
use liftlock_proto::argv::{SKIP_PHASES_MIN_MINOR, without_addons, without_coredns_checks};
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use super::api::retry_transient;
use super::kubeadm::Command;
use super::mark::Mark;

/// Copies the Deployment or `DaemonSet` of each add-on into a backup. The step `back-up-node`
/// copies their `ConfigMap`s separately.
pub(super) async fn keep(cx: &Context, folder: &Folder) -> HostResult<Vec<Entry>> {
    let mut entries = Vec::new();
    cx.host.files.create_dir(&cx.permit()?, &folder.path().join(workloads::FOLDER), 0o700).await?;
    for addon in ADDONS {
        let Some(mut object) = retry_transient(cx, || addon.read(&cx.host)).await? else { continue };
        // The API server sets these fields itself, so a restored object must not contain them.
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.retain(|field, _| !SERVER_SET_FIELDS.contains(&field.as_str()));
        }
        let json = object.to_string();
        let path = Utf8PathBuf::from(workloads::file(&addon));
        cx.host.files.write(&cx.permit()?, &folder.path().join(&path), json.as_bytes(), 0o600).await?;
        entries.push(Entry { path, digest: FileDigest::of(json.as_bytes()) });
    }
    Ok(entries)
}

/// Returns true if this add-on is not installed in the cluster, for example because another program
/// replaces it.
pub(super) async fn is_absent(cx: &Context, addon: &Addon) -> HostResult<bool> {
    Ok(retry_transient(cx, || addon.read(&cx.host)).await?.is_none())
}

/// Keeps kubeadm from writing an add-on that the cluster does not have, or that another tool owns.
/// For example, a cluster may have no kube-proxy because its network plugin does that work.
/// Installing kube-proxy there would break the traffic to Services.
pub(super) async fn skip_unowned(
    cx: &Context,
    version: KubernetesVersion,
    command: Command,
) -> HostResult<Command> {
    let mut argv = command.argv;
    for addon in ADDONS {
        let (_, name) = addon.workload();
        let why = match retry_transient(cx, || addon.installed(&cx.host)).await? {
            Installed::ByKubeadm(_) => continue,
            Installed::Not => format!("the cluster has no {name}, so the agent tells kubeadm not to add one"),
            Installed::ByOther(sign) => {
                format!("the agent tells kubeadm to leave the {name} alone, because {sign}")
            }
        };
        cx.reporter.line(cx.step, &why);
        if addon.name == COREDNS.name {
            argv = without_coredns_checks(argv);
        }
        argv = without_addons(argv, version, &[addon.name]);
    }
    Ok(Command { argv, ..command })
}

/// Changes the kubeadm command of a rollback so that it skips kube-proxy. [`restore`] has already
/// restored kube-proxy from the backup, with the operator's changes.
///
/// Backups from earlier releases of Liftlock do not contain kube-proxy. With such a backup, the
/// command stays unchanged, and kubeadm replaces kube-proxy.
pub(super) async fn without_restored(
    cx: &Context,
    backup: &Backup,
    version: KubernetesVersion,
    command: Command,
) -> Result<Command, StepFailure> {
    let restored = backup.read(cx, &workloads::file(&KUBE_PROXY)).await?.map(|_| KUBE_PROXY.name);
    Ok(Command { argv: without_addons(command.argv, version, restored.as_slice()), ..command })
}

/// Restores the add-ons that kubeadm has replaced since the backup. A rollback needs this for two
/// reasons. First, kube-proxy must not be newer than an API server. Second, the older kubeadm
/// refuses to run if the cluster's `CoreDNS` is newer than the version that this kubeadm installs.
pub(super) async fn restore(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    // Before 1.32, `kubeadm upgrade apply` cannot skip the add-ons. So when this command rolls the
    // cluster back, it overwrites kube-proxy and `CoreDNS`. These add-ons then use the earlier
    // images again, but have lost the operator's settings.
    let written_again = Mark::read(cx).await?.is_some_and(|mark| {
        Some(mark.version) == backup.index.cluster_version && mark.version.minor < SKIP_PHASES_MIN_MINOR
    });
    // A change to another tool's add-on is that tool's own, unless kubeadm could not skip the add-on.
    let can_skip = backup.index.cluster_version.is_some_and(|old| old.minor >= SKIP_PHASES_MIN_MINOR);
    for addon in ADDONS {
        let Some(json) = backup.read(cx, &workloads::file(&addon)).await? else { continue };
        let before: Value = serde_json::from_slice(&json)?;
        let now = match retry_transient(cx, || addon.installed(&cx.host)).await? {
            Installed::ByOther(_) if can_skip => continue,
            _ => retry_transient(cx, || addon.read(&cx.host)).await?,
        };
        let Some(now) = now else { continue };
        let is_same = now.pointer("/spec/template") == before.pointer("/spec/template");
        // Restore the add-on only if kubeadm has replaced it: either its images have changed, or
        // the rollback has rewritten the add-ons. In all other cases, keep any differences from the
        // backup, because an operator made them.
        if is_same || (!written_again && images(&now) == images(&before)) {
            continue;
        }
        if let Some(yaml) = backup.read(cx, &format!("configmaps/{}.yaml", addon.name)).await? {
            let (resource, name) = addon.config_map();
            replace(cx, &resource, &name, &read_yaml(&name, &yaml)?).await?;
        }
        // Restore the `ConfigMap` first and the workload last. If the agent is interrupted between
        // the two, the workload still has the newer images. The agent can then see from these
        // images that it must repeat the restore.
        let (resource, name) = addon.workload();
        replace(cx, &resource, &name, &before).await?;
        cx.reporter.line(
            cx.step,
            &format!("restored the {name} with its earlier image {}", images(&before).join(", ")),
        );
    }
    Ok(())
}

/// Replaces an object in the cluster with its copy from the backup. Does not create an object that
/// somebody has deleted since the backup.
async fn replace(cx: &Context, at: &Resource, name: &ObjectName, object: &Value) -> HostResult<()> {
    retry_transient(cx, || async { cx.host.objects.replace(&cx.permit()?, at, name, object).await })
        .await
        .map(drop)
}

fn read_yaml(name: &ObjectName, content: &[u8]) -> HostResult<Value> {
    yaml::parse(&format!("the {name} in this node's backup"), content)
}

fn images(workload: &Value) -> Vec<&str> {
    let containers = workload.pointer("/spec/template/spec/containers").and_then(Value::as_array);
    containers.into_iter().flatten().filter_map(|container| container.get("image")?.as_str()).collect()
}
