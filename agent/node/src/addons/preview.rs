//! Previews the changes that a set of add-ons would make, with dry runs on the API server.
//!
//! A preview needs a request to the API server for each object. So the agent makes a preview only
//! for a plan, and not each time it collects facts.

use liftlock_agent_host::objects::{Applied, ObjectName};
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::v1::{AddonChange, AddonChangeKind, AddonPreview};
use liftlock_proto::version::KubernetesVersion;

use super::Addons;
use super::difference::{fields, without_generated_fields};
use super::manifest::Manifest;
use super::record::Record;
use super::set::Set;
use super::{is_never_deleted, is_ours, live, uid};

/// The preview lists at most this many changed fields for each object.
const MAX_FIELDS: usize = 6;
/// Length limits in characters: `MAX_FIELD_CHARS` limits a field's path, and `MAX_MESSAGE_CHARS`
/// limits a message. Longer texts are cut, because all changes in the preview must fit into one
/// gRPC message.
const MAX_FIELD_CHARS: usize = 120;
const MAX_MESSAGE_CHARS: usize = 600;

/// Previews the add-on set of `version`. Returns what applying the set would change, or why the set
/// cannot be applied. `digest` is the set's digest in the plan. This function only queries the API
/// server and changes nothing.
pub async fn preview(
    host: &Host,
    addons: &Addons,
    version: KubernetesVersion,
    digest: &str,
) -> HostResult<Result<AddonPreview, String>> {
    let set = match Set::of_version(host, addons, version).await? {
        Some(Ok(set)) if set.digest == digest => set,
        Some(Ok(set)) => return Ok(Err(changed_since(&set, digest))),
        Some(Err(why)) => return Ok(Err(why)),
        None => {
            return Ok(Err(format!(
                "the add-on manifests that the plan applies for {version} no longer exist. Hint: Restore \
                 them, or make a new plan"
            )));
        }
    };
    let mut changes = Vec::new();
    let mut applied = Vec::new();
    for manifest in &set.manifests {
        let (change, uid) = preview_object(host, &set, manifest, version).await?;
        applied.extend(uid);
        changes.push(change);
    }
    let record = Record::read(host.objects.as_ref()).await?;
    for name in record.iter().flat_map(|record| &record.objects) {
        changes.extend(preview_pruned(host, &set, name, &applied).await?);
    }
    Ok(Ok(AddonPreview { changes }))
}

/// Returns the error message for an add-on set that has changed since the plan was made. `digest`
/// is the digest that the plan records for this set.
pub fn changed_since(set: &Set, digest: &str) -> String {
    format!(
        "the add-on manifests in the folder {} have changed since the plan was made. Note: Their SHA-256 is \
         now {} instead of {digest}. Hint: Restore the earlier files, or make a new plan",
        set.name, set.digest
    )
}

/// Returns how applying the add-ons would change one object. If the object exists, also returns its
/// uid.
async fn preview_object(
    host: &Host,
    set: &Set,
    manifest: &Manifest,
    version: KubernetesVersion,
) -> HostResult<(AddonChange, Option<String>)> {
    let Manifest { file, name, object } = manifest;
    let new_change = |kind: AddonChangeKind, message: String| AddonChange {
        kind: kind.into(),
        object: name.to_string(),
        file: file.clone(),
        message: cut(message, MAX_MESSAGE_CHARS),
        ..AddonChange::default()
    };
    let Some(resource) = host.objects.resource(&name.api_version, &name.kind).await? else {
        let (kind, why) = if set.defines(&name.api_version, &name.kind) {
            (
                AddonChangeKind::Created,
                "its CustomResourceDefinition does not exist yet, and is created first".to_owned(),
            )
        } else {
            let ObjectName { kind, api_version, .. } = name;
            let why = format!(
                "the API server does not serve the kind {kind} ({api_version}) yet. Liftlock can apply this \
                 object only if the upgrade to {version} adds that kind"
            );
            (AddonChangeKind::Unknown, why)
        };
        return Ok((new_change(kind, why), None));
    };
    let live = host.objects.object(&resource, name).await?;
    let change = match host.objects.try_apply(&resource, name, object, set.take_over).await? {
        Applied::Is(wanted) => match &live {
            None => new_change(AddonChangeKind::Created, String::new()),
            Some(live) => {
                let fields =
                    fields(&without_generated_fields(live.clone()), &without_generated_fields(wanted));
                let kind =
                    if fields.is_empty() { AddonChangeKind::Unchanged } else { AddonChangeKind::Changed };
                let more = fields.len().saturating_sub(MAX_FIELDS);
                AddonChange {
                    fields: fields
                        .into_iter()
                        .take(MAX_FIELDS)
                        .map(|field| cut(field, MAX_FIELD_CHARS))
                        .collect(),
                    more_fields: u32::try_from(more).unwrap_or(u32::MAX),
                    ..new_change(kind, String::new())
                }
            }
        },
        Applied::Refused { code: 404, .. }
            if resource.namespace_of(name).is_some_and(|namespace| set.makes_namespace(namespace)) =>
        {
            new_change(
                AddonChangeKind::Created,
                "its namespace does not exist yet, and is created first".to_owned(),
            )
        }
        Applied::Refused { code: 400, why } if why.contains("dry run") => {
            new_change(AddonChangeKind::Unknown, why)
        }
        Applied::Refused { why, .. } => new_change(AddonChangeKind::Refused, why),
    };
    Ok((change, live.map(|live| uid(&live).to_owned())))
}

/// Previews what happens to an object that an earlier plan applied: Liftlock either deletes the
/// object or leaves it in the cluster. `applied` contains the uids of the objects in the current
/// manifests.
///
/// Returns `None` if the object no longer exists or no longer has Liftlock's label. Also returns
/// `None` if a manifest still contains the object, even if that manifest uses another API version.
async fn preview_pruned(
    host: &Host,
    set: &Set,
    name: &ObjectName,
    applied: &[String],
) -> HostResult<Option<AddonChange>> {
    if set.manifests.iter().any(|manifest| manifest.name == *name) {
        return Ok(None);
    }
    let live = live(host.objects.as_ref(), name).await?;
    let goes = live.is_some_and(|live| is_ours(&live) && !applied.iter().any(|one| one == uid(&live)));
    let kind = if is_never_deleted(&name.kind) { AddonChangeKind::Left } else { AddonChangeKind::Pruned };
    let change = AddonChange { kind: kind.into(), object: name.to_string(), ..AddonChange::default() };
    Ok(goes.then_some(change))
}

fn cut(text: String, longest: usize) -> String {
    match text.char_indices().nth(longest) {
        Some((at, _)) => format!("{}…", text.get(..at).unwrap_or_default()),
        None => text,
    }
}
