//! The copies of the workloads of `CoreDNS` and kube-proxy in a control plane's backup.

use std::collections::BTreeMap;

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::addons::difference::{SERVER_SET_FIELDS, without_generated_fields};
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_agent_node::backup::index::Entry;
use liftlock_agent_node::backup::{Backup, Folder, WRITTEN_PREFIX, workloads};
use liftlock_agent_node::kubeadm_addons::{ADDONS, Addon, Installed};
use liftlock_proto::image::with_tag;
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use crate::progress::api::retry_transient;

/// The workloads that stand in for missing copies, by the name of their add-on.
type Substitutes = BTreeMap<String, Value>;

/// Copies the Deployment or `DaemonSet` of each add-on into a backup. The step `back-up-node`
/// copies their `ConfigMap`s separately.
pub(crate) async fn keep(cx: &Context, folder: &Folder) -> HostResult<Vec<Entry>> {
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

/// Reads the copy of an add-on's workload, or its [`substitute`]. Fails if the copy is damaged.
pub(super) async fn read(cx: &Context, backup: &Backup, addon: &Addon) -> Result<Option<Value>, StepFailure> {
    if let Some(json) = backup.read(cx, &workloads::file(addon)).await? {
        return Ok(Some(serde_json::from_slice(&json)?));
    }
    let substitutes: Option<Substitutes> = backup.folder.read_json(&cx.host, &substitutes_name()).await?;
    Ok(substitutes.and_then(|mut all| all.remove(addon.name)))
}

/// Liftlock's first release made no copies. For such a backup, this saves the present workloads with
/// the images of `earlier` in their place, once. Returns whether it has done so now.
pub(super) async fn substitute(
    cx: &Context,
    backup: &Backup,
    earlier: KubernetesVersion,
) -> HostResult<bool> {
    let name = substitutes_name();
    for existing in [workloads::FOLDER, &name] {
        if cx.host.files.exists(&backup.folder.path().join(existing)).await? {
            return Ok(false);
        }
    }
    let images = retry_transient(cx, || cx.host.packages.images_of(earlier)).await?;
    let mut substitutes = Substitutes::new();
    for addon in ADDONS {
        if let Installed::ByKubeadm(mut workload) = retry_transient(cx, || addon.installed(&cx.host)).await?
            && let Some(tag) = addon.tag_among(&images)
            && let Some(Value::String(image)) = addon.image_in(&mut workload)
        {
            *image = with_tag(image, tag);
            substitutes.insert(addon.name.to_owned(), without_generated_fields(workload));
        }
    }
    backup.folder.write_json(cx, &name, &substitutes).await.map(|_| true)
}

fn substitutes_name() -> String {
    format!("{WRITTEN_PREFIX}workloads.json")
}
