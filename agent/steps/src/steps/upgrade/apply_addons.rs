//! Applies the add-ons of the new version from manifests on this node. Deletes an object if
//! Liftlock applied it earlier and the manifests no longer contain it.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::HostResult;
use liftlock_agent_host::objects::{Applied, ObjectName, Resource};
use liftlock_agent_node::addons::Addons;
use liftlock_agent_node::addons::difference::without_generated_fields;
use liftlock_agent_node::addons::manifest::Manifest;
use liftlock_agent_node::addons::preview::changed_since;
use liftlock_agent_node::addons::record::{Record, union};
use liftlock_agent_node::addons::saved_objects::SavedObjects;
use liftlock_agent_node::addons::set::Set;
use liftlock_agent_node::addons::{crd, is_never_deleted, is_ours, live, order, rollout, uid};
use liftlock_agent_node::backup::Backup;
use liftlock_proto::message::without_hints;
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use crate::progress::api::{RETRY_INTERVAL, retry_transient};
use crate::written::written_objects::{Writes, WrittenObjects};

pub(crate) struct ApplyAddons {
    pub(crate) version: KubernetesVersion,
    /// The digest of the add-ons in the plan.
    pub(crate) digest: String,
    /// The settings for add-ons in the agent's configuration.
    pub(crate) addons: Arc<Addons>,
}

/// How long the agent waits for the rolling update of one workload. The time includes any image
/// pulls.
const ROLLOUT: Duration = Duration::from_mins(5);
/// How long to wait for an API server to serve a custom resource after its
/// `CustomResourceDefinition` was applied.
const CRD_TIMEOUT: Duration = Duration::from_mins(1);

#[async_trait]
impl StepRunner for ApplyAddons {
    /// The step is done if all of this plan's objects are recorded as applied and still exist. The
    /// record is stored in the cluster.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let read = retry_transient(cx, || Record::read(cx.host.objects.as_ref())).await?;
        let Some(record) = read.filter(|record| record.plan == cx.plan.as_str()) else {
            return Ok(Observed::Absent);
        };
        if !record.complete || record.digest != self.digest {
            return Ok(Observed::Partial);
        }
        for name in &record.objects {
            if retry_transient(cx, || live(cx.host.objects.as_ref(), name)).await?.is_none() {
                return Ok(Observed::Partial);
            }
        }
        Ok(Observed::Done)
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::require(cx).await?;
        let set = self.set(cx).await?;
        let earlier = match SavedObjects::read(cx, &backup).await? {
            Some(earlier) => earlier,
            None => retry_transient(cx, || SavedObjects::keep(cx, &backup, &set)).await?,
        };
        let mut record = self.begin(cx, &set).await?;
        look(cx, &backup, &earlier, false).await?;
        let applied = apply_all(cx, &set).await;
        look(cx, &backup, &earlier, true).await?;
        let applied = applied?;
        for manifest in &set.manifests {
            wait_for(cx, &manifest.name).await?;
        }
        // Delete the objects that Liftlock applied earlier and that are no longer in the manifests.
        // An object is kept if only its API version has changed, because its uid is still the same.
        let (now, before) = (set.names(), earlier.record.into_iter().flat_map(|record| record.objects));
        let mut known = union(record.objects, before);
        known.sort_by_key(|name| Reverse(order::rank(&name.kind)));
        for name in known.iter().filter(|name| !now.contains(name)) {
            delete(cx, name, &applied).await?;
        }
        record.objects = now;
        record.complete = true;
        write(cx, &record).await
    }

    /// Restores the objects that this step changed, and deletes the objects that it created. The
    /// earlier state comes from the node's backup, not from the journal. There are two reasons: the
    /// objects may be large, and a retry under a new lease can still read the backup.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::original(cx).await?;
        let Some(earlier) = SavedObjects::read(cx, &backup).await? else { return Ok(()) };
        for (name, object) in look(cx, &backup, &earlier, true).await? {
            restore(cx, name, &object).await?;
        }
        for one in earlier.objects.iter().rev().filter(|one| one.object.is_none()) {
            delete(cx, &one.name, &[]).await?;
        }
        match earlier.record {
            Some(record) => write(cx, &record).await,
            None => Ok(retry_transient(cx, || Record::remove(cx)).await?),
        }
    }

    /// The engine makes up to two attempts at this step, because one attempt may time out before a
    /// workload's rolling update is complete.
    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 2, ..StepPolicy::default() }
    }
}

impl ApplyAddons {
    /// Reads the add-ons for the new Kubernetes version. Fails if they have changed since the plan
    /// was made.
    async fn set(&self, cx: &Context) -> Result<Set, StepFailure> {
        let why = match Set::of_version(&cx.host, &self.addons, self.version).await? {
            Some(Ok(set)) if set.digest == self.digest => return Ok(set),
            Some(Ok(set)) => without_hints(&changed_since(&set, &self.digest)),
            Some(Err(why)) => why,
            None => format!(
                "the plan needs the add-on manifests for {}, but there are none in {}",
                self.version, self.addons.directory
            ),
        };
        Err(StepFailure::Refused(format!(
            "no add-on was applied. Cause: {why}. Hint: To keep the current plan, restore its add-on \
             manifests and run `liftlock retry {}`. Hint: Or run `liftlock abort` and make a new plan",
            cx.node
        )))
    }

    /// Writes the record of add-on objects to the cluster. The record lists the objects that were
    /// applied earlier, and those that are about to be applied. Call this method before applying
    /// any object.
    async fn begin(&self, cx: &Context, set: &Set) -> Result<Record, StepFailure> {
        let present = retry_transient(cx, || Record::read(cx.host.objects.as_ref())).await?;
        let applied = present.map_or_else(Vec::new, |record| record.objects);
        let record = Record {
            set: set.name.clone(),
            digest: self.digest.clone(),
            plan: cx.plan.to_string(),
            complete: false,
            objects: union(applied, set.names()),
        };
        write(cx, &record).await?;
        Ok(record)
    }
}

/// Updates the record of the objects that existed before this step. Returns them as they were then,
/// with an operator's later edits.
async fn look<'a>(
    cx: &Context,
    backup: &Backup,
    earlier: &'a SavedObjects,
    is_at_rest: bool,
) -> HostResult<Vec<(&'a ObjectName, Value)>> {
    let (mut written, mut objects) = (WrittenObjects::read(cx, backup).await?, Vec::new());
    for one in &earlier.objects {
        let Some(saved) = &one.object else { continue };
        let now = retry_transient(cx, || live(cx.host.objects.as_ref(), &one.name)).await?;
        objects.push((
            &one.name,
            now.map_or_else(|| saved.clone(), |now| written.note(&one.name, saved, &now, Writes::Anything)),
        ));
    }
    written.save(cx, backup, is_at_rest).await?;
    Ok(objects)
}

/// Applies all objects and returns their uids.
async fn apply_all(cx: &Context, set: &Set) -> Result<Vec<String>, StepFailure> {
    let mut applied = Vec::new();
    for manifest in &set.manifests {
        applied.push(apply(cx, set, manifest).await?);
    }
    Ok(applied)
}

async fn write(cx: &Context, record: &Record) -> Result<(), StepFailure> {
    Ok(retry_transient(cx, || record.write(cx)).await?)
}

/// Looks up the API path for objects of the same kind as `name`. Returns `None` if the API server
/// does not know this kind.
async fn resource(cx: &Context, name: &ObjectName) -> HostResult<Option<Resource>> {
    retry_transient(cx, || cx.host.objects.resource(&name.api_version, &name.kind)).await
}

/// Applies one object and returns its uid.
async fn apply(cx: &Context, set: &Set, manifest: &Manifest) -> Result<String, StepFailure> {
    let Manifest { file, name, object } = manifest;
    let defined = set.defines(&name.api_version, &name.kind);
    let deadline = cx.host.clock.monotonic() + CRD_TIMEOUT;
    let resource = loop {
        match resource(cx, name).await? {
            Some(resource) => break resource,
            None if defined && cx.host.clock.monotonic() < deadline => {
                cx.host.clock.sleep(RETRY_INTERVAL).await;
            }
            None => {
                return Err(StepFailure::Refused(format!(
                    "cannot apply {file}: the API server does not know the kind {} in apiVersion {}. \
                     Hint: Correct the apiVersion or remove the object, then make a new plan",
                    name.kind, name.api_version
                )));
            }
        }
    };
    let (code, why) = match send(cx, &resource, name, object, set.take_over).await? {
        Applied::Is(applied) => {
            if crd::is_definition(&applied) {
                wait_for(cx, name).await?;
            }
            return Ok(uid(&applied).to_owned());
        }
        Applied::Refused { code, why } => (code, why),
    };
    let what_to_do = if code == 409 {
        "Remove the conflicting fields from the manifest, then make a new plan. Hint: Or, to let Liftlock \
         take over these fields, set `take-over = true` under [addons] in agent.toml on every control \
         plane. Then make a new plan"
            .to_owned()
    } else {
        format!(
            "Fix the cause and run `liftlock retry {}`. Hint: Or correct the manifest and make a new plan",
            cx.node
        )
    };
    let why = format!("the API server refused the {name} from {file}. Cause: {why}. Hint: {what_to_do}");
    Err(StepFailure::Refused(why))
}

async fn send(
    cx: &Context,
    resource: &Resource,
    name: &ObjectName,
    object: &Value,
    take_over: bool,
) -> HostResult<Applied> {
    retry_transient(cx, || async {
        cx.host.objects.apply(&cx.permit()?, resource, name, object, take_over).await
    })
    .await
}

/// Waits until an object is ready. A workload is ready when it is rolled out. A
/// `CustomResourceDefinition` is ready when the API server serves the kind that it defines.
async fn wait_for(cx: &Context, name: &ObjectName) -> Result<(), StepFailure> {
    let started = cx.host.clock.monotonic();
    let waiting = async {
        loop {
            let object =
                retry_transient(cx, || live(cx.host.objects.as_ref(), name)).await?.unwrap_or_default();
            let served = !crd::is_definition(&object) || crd::is_established(&object);
            let missing = match rollout::incomplete_reason(&object) {
                None if served => return Ok(()),
                None => "the API server does not yet serve the new custom resource".to_owned(),
                Some(missing) => missing,
            };
            if cx.host.clock.monotonic() >= started + ROLLOUT {
                return Err(StepFailure::Unproven(format!(
                    "the {name} was applied but was not ready within {} min. Last state: {missing}. \
                     Hint: Check this object and its pods, then run `liftlock retry {}`",
                    ROLLOUT.as_secs() / 60,
                    cx.node
                )));
            }
            cx.host.clock.sleep(RETRY_INTERVAL).await;
        }
    };
    cx.timed(TimeSpent::Wait, waiting).await
}

/// Deletes an object that Liftlock has applied. Keeps the object if its uid is in the list `but`.
/// Namespaces and some other kinds are never deleted, because deleting them could also remove
/// objects that Liftlock did not create.
async fn delete(cx: &Context, name: &ObjectName, but: &[String]) -> Result<(), StepFailure> {
    let Some(resource) = resource(cx, name).await? else { return Ok(()) };
    let found = retry_transient(cx, || cx.host.objects.object(&resource, name)).await?;
    let Some(object) = found.filter(|object| is_ours(object) && !but.iter().any(|one| one == uid(object)))
    else {
        return Ok(());
    };
    if is_never_deleted(&name.kind) {
        let line = format!(
            "the agent kept the {name}, because deleting it could also delete objects that Liftlock did not \
             create. Hint: If nobody needs the {name}, delete it yourself"
        );
        cx.reporter.line(cx.step, &line);
        return Ok(());
    }
    retry_transient(cx, || async {
        cx.host.objects.delete(&cx.permit()?, &resource, name, uid(&object)).await
    })
    .await?;
    cx.reporter.line(cx.step, &format!("deleted {name}"));
    Ok(())
}

/// Restores an object to its earlier state.
async fn restore(cx: &Context, name: &ObjectName, object: &Value) -> Result<(), StepFailure> {
    let Some(resource) = resource(cx, name).await? else { return Ok(()) };
    let now = retry_transient(cx, || cx.host.objects.object(&resource, name)).await?;
    if now.map(without_generated_fields).as_ref() == Some(object) {
        return Ok(());
    }
    match send(cx, &resource, name, object, true).await? {
        Applied::Is(_) => Ok(()),
        Applied::Refused { why, .. } => Err(StepFailure::Unproven(format!(
            "cannot restore the {name}. Cause: {why}. Hint: Apply this object yourself from addons.json in \
             this node's backup. Then run `liftlock retry {}`",
            cx.node
        ))),
    }
}
