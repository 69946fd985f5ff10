//! Keeps an operator's edits of kubeadm's own add-ons, `CoreDNS` and kube-proxy. A
//! rollback restores the add-ons if kubeadm has applied newer versions. From 1.28 on, kubeadm
//! applies the add-ons when it upgrades the last control plane. Earlier releases of kubeadm apply
//! them when they upgrade the first control plane.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::objects::{ObjectName, Resource};
use liftlock_agent_host::{HostResult, NodeState};
use liftlock_agent_node::addons::difference::without_generated_fields;
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::edits::merge;
use liftlock_agent_node::kubeadm_addons::{ADDONS, Addon, COREDNS, Installed, KUBE_PROXY};
use liftlock_agent_node::yaml;
use liftlock_proto::argv::{SKIP_PHASES_MIN_MINOR, without_addons, without_coredns_checks};
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use super::addon_copies;
use super::command::Command;
use crate::components::static_pods::Manifest;
use crate::progress::api::retry_transient;
use crate::progress::mark::Mark;
use crate::progress::meanwhile::meanwhile;
use crate::written::config_maps::edited_by_others;
use crate::written::written_objects::{Writes, WrittenObjects};

/// Where a workload names the add-on's image.
const IMAGE: &str = "/spec/template/spec/containers/0/image";

/// How often the agent reads the workloads while kubeadm runs.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Keeps kubeadm from writing an add-on that the cluster does not have, or that another tool owns.
/// For example, a cluster may have no kube-proxy because its network plugin does that work.
/// Installing kube-proxy there would break the traffic to Services.
pub(crate) async fn skip_unowned(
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
pub(crate) async fn without_restored(
    cx: &Context,
    backup: &Backup,
    version: KubernetesVersion,
    command: Command,
) -> Result<Command, StepFailure> {
    let restored = addon_copies::read(cx, backup, &KUBE_PROXY).await?.map(|_| KUBE_PROXY.name);
    Ok(Command { argv: without_addons(command.argv, version, restored.as_slice()), ..command })
}

/// Restores the add-ons that kubeadm has replaced since the backup. A rollback needs this for two
/// reasons. First, kube-proxy must not be newer than an API server. Second, the older kubeadm
/// refuses to run if the cluster's `CoreDNS` is newer than the version that this kubeadm installs.
/// An operator's edits since the backup stay.
pub(crate) async fn restore(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let replaced = look(cx, backup, &ADDONS, Kubeadm::HasEnded).await?;
    for Replaced { resource, name, now, without_plan, .. } in
        replaced.iter().filter(|one| one.now != one.without_plan)
    {
        let file = format!("{}-{}.json", name.kind, name.name);
        backup.folder.keep_replaced(cx, &file, now.to_string().as_bytes()).await?;
        replace(cx, resource, name, without_plan).await?;
        if let Some(image) = image(without_plan) {
            cx.reporter.line(cx.step, &format!("restored the {name} with its earlier image {image}"));
        }
    }
    // The record must not compare later edits with what kubeadm had written.
    if replaced.is_empty() { Ok(()) } else { look(cx, backup, &ADDONS, Kubeadm::HasEnded).await.map(drop) }
}

/// Makes up for a [`restore`] that found no copies in the backup: the add-ons get the images of
/// `earlier`, and keep everything else. The kubeadm of `earlier` must be installed.
pub(crate) async fn restore_without_copies(
    cx: &Context,
    backup: &Backup,
    earlier: KubernetesVersion,
) -> Result<(), StepFailure> {
    if addon_copies::substitute(cx, backup, earlier).await? { restore(cx, backup).await } else { Ok(()) }
}

/// Records that kubeadm may write the add-ons from now on.
pub(crate) async fn before_kubeadm(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    look(cx, backup, &ADDONS, Kubeadm::MayStart).await.map(drop)
}

/// Waits for `kubeadm`, which installs `version`, and records an operator's edits of the add-ons meanwhile.
/// kubeadm overwrites them at its end, which can be minutes away.
pub(crate) async fn during_kubeadm<T>(
    cx: &Context,
    backup: &Backup,
    version: KubernetesVersion,
    kubeadm: impl Future<Output = T>,
) -> T {
    let watch = async {
        let mut last = ADDONS.map(|_| (None, BTreeMap::new()));
        loop {
            for (addon, (workload, edits)) in ADDONS.iter().zip(&mut last) {
                let (resource, name) = addon.config_map();
                // The API is away for a part of this time. A change is still there when it is back.
                let Ok(now) = addon.read(&cx.host).await else { continue };
                let Ok(config_map) = cx.host.objects.object(&resource, &name).await else { continue };
                let now = now.map(without_generated_fields);
                // kubeadm writes a ConfigMap just before its workload. A look in between would take that
                // for an edit, so kubeadm's own change of the ConfigMap causes none.
                let edited = config_map.as_ref().map_or_default(edited_by_others);
                let has_changed = now != *workload || (!edited.is_empty() && edited != *edits);
                if has_changed
                    && look(cx, backup, std::slice::from_ref(addon), Kubeadm::Installs(version)).await.is_ok()
                {
                    (*workload, *edits) = (now, edited);
                }
            }
            cx.host.clock.sleep(LOOK_EVERY).await;
        }
    };
    meanwhile(kubeadm, Box::pin(watch)).await
}

/// Records what kubeadm has made of the add-ons. Then repeats an operator's edits of their workloads
/// since the backup, for which kubeadm had no patches.
pub(crate) async fn after_kubeadm(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    for Replaced { resource, name, saved, now, without_plan } in
        look(cx, backup, &ADDONS, Kubeadm::HasEnded).await?
    {
        let mut edited = merge::values(&saved, &without_plan, &now);
        set_version(&mut edited, &now);
        if image(&now).is_some() && edited != now {
            replace(cx, &resource, &name, &edited).await?;
            cx.reporter.remark(cx.step, &format!("the {name} keeps its edits since the backup"));
        }
    }
    Ok(())
}

/// An object of an add-on that kubeadm has replaced, without the fields that the cluster generates.
struct Replaced {
    resource: Resource,
    name: ObjectName,
    /// The object in the backup.
    saved: Value,
    now: Value,
    /// The object in the backup, with the operator's later edits.
    without_plan: Value,
}

/// Where kubeadm is at the time of a look.
#[derive(Clone, Copy, PartialEq)]
enum Kubeadm {
    MayStart,
    Installs(KubernetesVersion),
    HasEnded,
}

impl Kubeadm {
    /// Whether it is still busy with the static pods, of which the scheduler is the last.
    async fn is_before_addons(self, cx: &Context) -> HostResult<bool> {
        let Self::Installs(version) = self else { return Ok(false) };
        let scheduler = Manifest::read(cx, "kube-scheduler").await?;
        Ok(scheduler.and_then(|manifest| manifest.version()).is_some_and(|own| own != version))
    }
}

/// Updates the record of `addons`. Returns their objects in the order in which a rollback writes them.
async fn look(
    cx: &Context,
    backup: &Backup,
    addons: &[Addon],
    kubeadm: Kubeadm,
) -> Result<Vec<Replaced>, StepFailure> {
    let (mut written, mut replaced) = (WrittenObjects::read(cx, backup).await?, Vec::new());
    // When kubeadm rolls the cluster back, it overwrites `CoreDNS`, and before 1.32 also kube-proxy. These
    // add-ons then use the earlier images again, but have lost the operator's settings.
    let written_again =
        Mark::read(cx).await?.is_some_and(|mark| Some(mark.version) == backup.index.cluster_version);
    // A change to another tool's add-on is that tool's own, unless kubeadm could not skip the add-on.
    let can_skip = backup.index.cluster_version.is_some_and(|old| old.minor >= SKIP_PHASES_MIN_MINOR);
    for addon in addons {
        let Some(before) = addon_copies::read(cx, backup, addon).await? else { continue };
        let now = match retry_transient(cx, || addon.installed(&cx.host)).await? {
            Installed::ByOther(_) if can_skip => continue,
            _ => retry_transient(cx, || addon.read(&cx.host)).await?,
        };
        let Some(now) = now else { continue };
        // If not, kubeadm has not come as far as this add-on, or has the same version of it as before.
        let is_new = written_again || image(&now) != image(&before);
        // The workload comes last. After an interruption, it still shows that the restore must be repeated.
        let mut objects = Vec::new();
        let (resource, name) = addon.config_map();
        if let Some(yaml) = backup.read(cx, &format!("configmaps/{}.yaml", addon.name)).await?
            && let Some(found) = retry_transient(cx, || cx.host.objects.object(&resource, &name)).await?
        {
            objects.push((addon.config_map(), read_yaml(&name, &yaml)?, found));
        }
        objects.push((addon.workload(), before, now));
        for ((resource, name), saved, now) in objects {
            let [saved, now] = [saved, now].map(without_generated_fields);
            let writes = match image(&now) {
                _ if is_new => Writes::Anything,
                _ if kubeadm.is_before_addons(cx).await? => Writes::Nothing,
                // Whenever kubeadm writes kube-proxy, that gets a new image.
                Some(_) if addon.name == COREDNS.name && is_last_control_plane(cx).await? => {
                    Writes::AsInBackup
                }
                _ => Writes::Nothing,
            };
            let mut without_plan = written.note(&name, &saved, &now, writes);
            set_version(&mut without_plan, &saved);
            let is_replaced = is_new || without_plan != now;
            replaced.extend(is_replaced.then_some(Replaced { resource, name, saved, now, without_plan }));
        }
    }
    written.save(cx, backup, kubeadm == Kubeadm::HasEnded).await?;
    Ok(replaced)
}

/// Whether no other control plane still has this node's version of the kubelet. Until then, kubeadm leaves
/// the add-ons alone.
async fn is_last_control_plane(cx: &Context) -> HostResult<bool> {
    let own = retry_transient(cx, || cx.host.kube.node()).await?;
    let is_behind = |node: &NodeState| {
        node.control_plane && node.name != own.name && node.kubelet_version == own.kubelet_version
    };
    Ok(!retry_transient(cx, || cx.host.kube.nodes()).await?.iter().any(is_behind))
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

fn image(workload: &Value) -> Option<&str> {
    workload.pointer(IMAGE)?.as_str()
}

/// Gives a workload's image the tag that it has in `like`.
fn set_version(workload: &mut Value, like: &Value) {
    if let (Some(Value::String(own)), Some(other)) = (workload.pointer_mut(IMAGE), image(like)) {
        *own = merge::image(own, other);
    }
}
