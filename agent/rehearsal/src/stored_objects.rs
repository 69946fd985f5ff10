//! Lets the API server in the sandbox read every stored object.

use std::collections::BTreeMap;

use liftlock_agent_host::HostResult;
use liftlock_agent_host::sandbox::Denial;
use liftlock_proto::v1::{RehearsalCheck, RehearsalVerdict};
use serde_json::Value;

use crate::servers::API;
use crate::stage::{Stage, not_rehearsed, passed};

pub(crate) const STORED_OBJECTS: &str = "stored-objects";

/// The label that has the value `onstart` on the `APIService` of a built-in API.
const AUTOMANAGED: &str = "/metadata/labels/kube-aggregator.kubernetes.io~1automanaged";

/// The objects of one request. An object can have a megabyte.
const PAGE: usize = 100;

/// A message names at most this many kinds.
const MAX_KINDS: usize = 5;

/// A server's message about one kind is cut after this many characters.
const MAX_WHY_CHARS: usize = 400;

/// The paths under which a server offers each kind, by a name such as `deployments.apps`.
type Kinds = BTreeMap<String, Vec<String>>;

pub(crate) async fn check(stage: &Stage<'_>) -> RehearsalCheck {
    stage.announce("the stored objects");
    read_all(stage).await.unwrap_or_else(|error| not_rehearsed(STORED_OBJECTS, error.to_string()))
}

async fn read_all(stage: &Stage<'_>) -> HostResult<RehearsalCheck> {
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
    let (mut objects, mut refused, mut unread) = (0, Vec::new(), Vec::new());
    for version in local_versions(items(&listed, "items")) {
        match stage.sandbox.get(API, &version, false).await? {
            Ok(served) => add_kinds(&mut future, &version, &served),
            Err(Denial { code: Some(404), .. }) => {}
            Err(Denial { why, .. }) => {
                return Ok(not_rehearsed(STORED_OBJECTS, format!("cannot list {version}. Cause: {why}")));
            }
        }
    }
    for (kind, paths) in &future {
        match count(stage, paths).await? {
            Ok(count) => objects += count,
            Err(Denial { why, .. }) if why.contains("conversion webhook") => {
                unread.push(format!("{kind} needs a conversion webhook"));
            }
            Err(Denial { code, why }) => {
                let text = format!("{kind}: {}", why.chars().take(MAX_WHY_CHARS).collect::<String>());
                if code == Some(500) { &mut refused } else { &mut unread }.push(text);
            }
        }
    }
    for (kind, paths) in today.iter().filter(|(kind, _)| !future.contains_key(*kind)) {
        let mut exists = false;
        let mut note_one = |_| {
            exists = true;
            false
        };
        if let Some(path) = paths.first() {
            stage.host.objects.scan(path, &mut note_one).await?;
        }
        refused.extend(exists.then(|| format!("{kind} has objects, but is no longer served")));
    }
    let some = |kinds: &[String]| {
        let more =
            kinds.len().checked_sub(MAX_KINDS).filter(|more| *more > 0).map(|more| format!("{more} more"));
        kinds.iter().take(MAX_KINDS).cloned().chain(more).collect::<Vec<_>>().join("; ")
    };
    let read = format!("the API server reads {objects} objects of {} kinds", future.len() - unread.len());
    Ok(match (refused.is_empty(), unread.is_empty()) {
        (false, _) => RehearsalCheck::new(STORED_OBJECTS, RehearsalVerdict::Refused, some(&refused)),
        (true, false) => {
            not_rehearsed(STORED_OBJECTS, format!("{}. Note: Apart from that, {read}", some(&unread)))
        }
        (true, true) => passed(STORED_OBJECTS, read),
    })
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
        result = count_at(stage, path).await?;
        if result.is_ok() {
            break;
        }
    }
    Ok(result)
}

async fn count_at(stage: &Stage<'_>, path: &str) -> HostResult<Result<usize, Denial>> {
    let (mut count, mut next) = (0, String::new());
    loop {
        let page = match stage.sandbox.get(API, &format!("{path}?limit={PAGE}&continue={next}"), true).await?
        {
            Ok(page) => page,
            Err(denial) => return Ok(Err(denial)),
        };
        count += items(&page, "items").len();
        let token = page.pointer("/metadata/continue").and_then(Value::as_str).unwrap_or_default();
        next = form_urlencoded::byte_serialize(token.as_bytes()).collect();
        if next.is_empty() {
            return Ok(Ok(count));
        }
    }
}
