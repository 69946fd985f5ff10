//! Lets the API server in the sandbox read every stored object.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_agent_host::HostResult;
use liftlock_agent_host::sandbox::Denial;
use liftlock_proto::rehearsal::STORED_OBJECTS;
use liftlock_proto::v1::{RehearsalCheck, RehearsalVerdict};
use serde_json::Value;

use crate::dropped_fields::{Earlier, Samples};
use crate::servers::API;
use crate::stage::{Stage, not_rehearsed, passed};

/// The label that has the value `onstart` on the `APIService` of a built-in API.
const AUTOMANAGED: &str = "/metadata/labels/kube-aggregator.kubernetes.io~1automanaged";

/// The objects of one request. An object can have a megabyte.
const PAGE: usize = 100;

/// A message names at most this many kinds, and this many objects of each.
const MAX_NAMES: usize = 20;

/// A server's message about one kind is cut after this many characters.
const MAX_WHY_CHARS: usize = 400;

/// The kinds from whose templates new pods come.
const WORKLOADS: [&str; 4] = ["cronjobs.batch", "daemonsets.apps", "deployments.apps", "statefulsets.apps"];

/// The paths under which a server offers each kind, by a name such as `deployments.apps`.
type Kinds = BTreeMap<String, Vec<String>>;

/// One text for each kind or field.
#[derive(Default)]
struct Findings {
    /// What the server in the sandbox cannot read, or would drop.
    refused: Vec<String>,
    /// What the check could not find out.
    unknown: Vec<String>,
}

/// `is_earlier` says that the server in the sandbox is older than today's, so it may drop fields.
pub(crate) async fn check(stage: &Stage<'_>, is_earlier: bool) -> RehearsalCheck {
    stage.announce("the stored objects");
    read_all(stage, is_earlier).await.unwrap_or_else(|error| not_rehearsed(STORED_OBJECTS, error.to_string()))
}

async fn read_all(stage: &Stage<'_>, is_earlier: bool) -> HostResult<RehearsalCheck> {
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    let (mut today, mut future) = (Kinds::new(), Kinds::new());
    // No upgrade removes a custom kind, but one can be newer than the snapshot.
    let mut built_in = stage.host.objects.list(services).await?;
    built_in.retain(|service| service.pointer(AUTOMANAGED).is_some_and(|how| how == "onstart"));
    for version in local_versions(&built_in) {
        add_kinds(&mut today, &version, &stage.host.objects.discovery(&version).await?.unwrap_or_default());
    }
    let listed = match stage.sandbox.get(API, services, false).await? {
        Ok(listed) => listed,
        Err(Denial { why, .. }) => {
            return Ok(not_rehearsed(STORED_OBJECTS, format!("cannot list the APIs. Cause: {why}")));
        }
    };
    let (mut objects, mut kinds, mut found) = (0, 0, Findings::default());
    for version in local_versions(items(&listed, "items")) {
        match stage.sandbox.get(API, &version, false).await? {
            Ok(served) => add_kinds(&mut future, &version, &served),
            Err(Denial { code: Some(404), .. }) => {}
            Err(Denial { why, .. }) => {
                return Ok(not_rehearsed(STORED_OBJECTS, format!("cannot list {version}. Cause: {why}")));
            }
        }
    }
    // A custom kind is stored as its definition says, whichever version the server has.
    future.retain(|kind, _| !is_earlier || today.contains_key(kind));
    for (kind, paths) in &future {
        let served_today = today.get(kind).map_or(&[][..], Vec::as_slice);
        let read = match paths.iter().find(|path| is_earlier && served_today.contains(path)) {
            Some(path) => compare(stage, kind, path, &mut found).await?,
            None => count(stage, paths).await?,
        };
        match read {
            Ok(count) => (objects, kinds) = (objects + count, kinds + 1),
            Err(Denial { why, .. }) if why.contains("conversion webhook") => {
                found.unknown.push(format!("{kind} needs a conversion webhook"));
            }
            Err(Denial { code, why }) => {
                let list = if code == Some(500) { &mut found.refused } else { &mut found.unknown };
                list.push(format!("{kind}: {}", shortened(&why)));
            }
        }
    }
    let Findings { mut refused, unknown } = found;
    for (kind, paths) in today.iter().filter(|(kind, _)| !future.contains_key(*kind)) {
        let mut names = Vec::new();
        let mut note = |object: Value| {
            names.extend((!is_bookkeeping(&object)).then(|| name_of(&object)));
            true
        };
        if let Some(path) = paths.first() {
            stage.host.objects.scan(path, &mut note).await?;
        }
        if !names.is_empty() {
            refused.push(format!("{kind} has objects, but is no longer served ({})", some_of(&names, ", ")));
        }
    }
    let some = |kinds: &[String]| some_of(kinds, "; ");
    let refusal = |text| RehearsalCheck::new(STORED_OBJECTS, RehearsalVerdict::Refused, text);
    let read = format!("the API server reads {objects} objects of {kinds} kinds");
    Ok(match (refused.is_empty(), unknown.is_empty()) {
        (false, true) => refusal(some(&refused)),
        // One option accepts both lists, so the operator must see both.
        (false, false) => {
            refusal(format!("{}. Note: The check may miss more: {}", some(&refused), some(&unknown)))
        }
        (true, false) => {
            not_rehearsed(STORED_OBJECTS, format!("{}. Note: Apart from that, {read}", some(&unknown)))
        }
        (true, true) => passed(STORED_OBJECTS, read),
    })
}

/// Reads a kind from both servers, and notes each field that is dropped.
async fn compare(
    stage: &Stage<'_>,
    kind: &str,
    path: &str,
    found: &mut Findings,
) -> HostResult<Result<usize, Denial>> {
    let mut earlier = Earlier::default();
    let read = read_at(stage, path, Some(&mut earlier)).await?;
    let (mut dropped, mut samples) = (BTreeMap::<String, BTreeSet<String>>::new(), Samples::default());
    let mut note = |object: Value| {
        for field in earlier.dropped_from(&object) {
            dropped.entry(field).or_default().insert(name_of(&object));
        }
        if WORKLOADS.contains(&kind) {
            samples.add(&object, name_of(&object));
        }
        true
    };
    if read.as_ref().is_ok_and(|count| *count > 0) {
        stage.host.objects.scan(path, &mut note).await?;
    }
    let (version, plural) = path.rsplit_once('/').unwrap_or_default();
    let in_namespace = format!("{version}/namespaces/default/{plural}");
    for sample in samples.iter() {
        match stage.sandbox.try_create(API, &in_namespace, &sample.object).await? {
            Ok(created) => {
                for field in sample.dropped_in(&created) {
                    dropped.entry(field).or_default().extend(sample.names.iter().cloned());
                }
            }
            // Some rules hold only for new objects. So a refusal shows no loss, but it can hide one.
            Err(Denial { why, .. }) => found.unknown.push(format!(
                "{kind} may lose fields of new pods ({}), because the server refuses a copy: {}",
                some_of(&sample.names, ", "),
                shortened(&why)
            )),
        }
    }
    found.refused.extend(dropped.into_iter().map(|(field, names)| {
        format!("{kind} would lose the field {field} ({})", some_of(&Vec::from_iter(names), ", "))
    }));
    Ok(read)
}

/// Whether only the API server itself has written the object's `spec`, as it does for each Service's
/// address. Controllers add a status and finalizers to such objects.
fn is_bookkeeping(object: &Value) -> bool {
    let writers = items(&object["metadata"], "managedFields").iter();
    let mut of_spec = writers.filter(|writer| writer.pointer("/fieldsV1/f:spec").is_some()).peekable();
    of_spec.peek().is_some() && of_spec.all(|writer| writer["manager"] == "kube-apiserver")
}

fn name_of(object: &Value) -> String {
    let parts =
        ["/metadata/namespace", "/metadata/name"].map(|field| object.pointer(field).and_then(Value::as_str));
    parts.into_iter().flatten().collect::<Vec<_>>().join("/")
}

fn some_of(names: &[String], separator: &str) -> String {
    let more = (names.len() > MAX_NAMES).then(|| format!("{} more", names.len() - MAX_NAMES));
    names.iter().take(MAX_NAMES).cloned().chain(more).collect::<Vec<_>>().join(separator)
}

fn shortened(why: &str) -> String {
    why.chars().take(MAX_WHY_CHARS).collect()
}

fn items<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// The path of each API version that the server itself serves. Other servers have their own data.
fn local_versions(services: &[Value]) -> Vec<String> {
    let specs = services.iter().filter_map(|service| service.get("spec"));
    let path = |spec: &Value| {
        let version = spec.get("version")?.as_str()?;
        Some(match spec.get("group").and_then(Value::as_str).filter(|group| !group.is_empty()) {
            Some(group) => format!("/apis/{group}/{version}"),
            None => format!("/api/{version}"),
        })
    };
    specs.filter(|spec| spec.get("service").is_none_or(Value::is_null)).filter_map(path).collect()
}

/// Only a kind that is stored has a `storageVersionHash`.
fn add_kinds(kinds: &mut Kinds, version: &str, served: &Value) {
    let group = version.strip_prefix("/apis/").and_then(|rest| rest.split('/').next());
    let stored = items(served, "resources").iter().filter(|one| one.get("storageVersionHash").is_some());
    for name in stored.filter_map(|one| one.get("name")?.as_str()).filter(|name| !name.contains('/')) {
        let kind = group.map_or_else(|| name.to_owned(), |group| format!("{name}.{group}"));
        kinds.entry(kind).or_default().push(format!("{version}/{name}"));
    }
}

/// Reads all objects of a kind in the first version that works: only the stored version of a
/// custom kind needs no conversion.
async fn count(stage: &Stage<'_>, paths: &[String]) -> HostResult<Result<usize, Denial>> {
    let mut result = Ok(0);
    for path in paths {
        result = read_at(stage, path, None).await?;
        if result.is_ok() {
            break;
        }
    }
    Ok(result)
}

/// Counts the objects at `path`. Only with `earlier` does it fetch more than their metadata.
async fn read_at(
    stage: &Stage<'_>,
    path: &str,
    mut earlier: Option<&mut Earlier>,
) -> HostResult<Result<usize, Denial>> {
    let (mut count, mut next) = (0, String::new());
    loop {
        let page = match stage
            .sandbox
            .get(API, &format!("{path}?limit={PAGE}&continue={next}"), earlier.is_none())
            .await?
        {
            Ok(page) => page,
            Err(denial) => return Ok(Err(denial)),
        };
        if let Some(earlier) = &mut earlier {
            for object in items(&page, "items") {
                earlier.add(object);
            }
        }
        count += items(&page, "items").len();
        let token = page.pointer("/metadata/continue").and_then(Value::as_str).unwrap_or_default();
        next = form_urlencoded::byte_serialize(token.as_bytes()).collect();
        if next.is_empty() {
            return Ok(Ok(count));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn default_service_cidr_is_bookkeeping_until_an_operator_changes_it() {
        let written_by = |writers: &[(&str, &str)]| {
            let entries: Vec<_> = writers
                .iter()
                .map(|&(manager, field)| json!({"manager": manager, "fieldsV1": {field: {}}}))
                .collect();
            is_bookkeeping(&json!({"metadata": {"managedFields": entries}}))
        };
        // The writers in a cluster of v1.33.4.
        let default = [
            ("service-cidr-controller", "f:status"),
            ("kube-apiserver", "f:spec"),
            ("kube-controller-manager", "f:metadata"),
        ];
        assert!(written_by(&default));
        assert!(!written_by(&[&default[..], &[("kubectl-edit", "f:spec")]].concat()) && !written_by(&[]));
    }
}
