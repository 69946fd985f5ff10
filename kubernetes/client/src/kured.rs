//! Reads, takes and releases the lock without which kured reboots no node. The lock is an annotation
//! on kured's `DaemonSet`.

use jiff::{SignedDuration, Timestamp};
use liftlock_agent_host::HostResult;
use liftlock_proto::v1::KuredLock;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::objects::ObjectMeta;
use super::{RealKube, merge_patch, parse};

/// Liftlock's name as a holder. No node can have this name.
const LIFTLOCK: &str = "liftlock.dev/upgrade";

/// The highest `--concurrency` for which the lock fits into an annotation.
const MOST_PLACES: usize = 5000;

#[derive(Deserialize)]
struct DaemonSet {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: Value,
}

/// The lock of one installation.
struct Lock {
    metadata: ObjectMeta,
    annotation: String,
    /// How many nodes kured reboots at the same time.
    places: usize,
    /// The entries whose time has not run out.
    entries: Vec<Value>,
    /// Whether there is also an expired entry. kured takes its place, however many others there are.
    has_expired: bool,
}

fn list<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or_default()
}

fn is_kured(container: &Value) -> bool {
    text(container, "image").rsplit('/').next().and_then(|name| name.split([':', '@']).next())
        == Some("kured")
}

/// The value of one of kured's flags, or of the variable that stands for it.
fn setting<'a>(container: &'a Value, flag: &str) -> Option<&'a str> {
    let words = list(container, "/command").chain(list(container, "/args")).filter_map(Value::as_str);
    let words = words.flat_map(|word| word.splitn(2, '='));
    let variable = format!("KURED_{}", flag.to_uppercase().replace('-', "_"));
    words.skip_while(|word| word.strip_prefix("--") != Some(flag)).nth(1).or_else(|| {
        list(container, "/env").find(|one| text(one, "name") == variable).map(|one| text(one, "value"))
    })
}

fn has_expired(entry: &Value, now: Timestamp) -> bool {
    let ttl = entry.get("TTL").and_then(Value::as_i64).filter(|nanoseconds| *nanoseconds > 0);
    let created = text(entry, "created").parse().unwrap_or_default();
    ttl.is_some_and(|ttl| now.duration_since(created) >= SignedDuration::from_nanos(ttl))
}

impl Lock {
    fn of(DaemonSet { metadata, spec }: DaemonSet, now: Timestamp) -> Option<Self> {
        let kured = list(&spec, "/template/spec/containers").find(|container| is_kured(container))?;
        let annotation =
            setting(kured, "lock-annotation").unwrap_or("weave.works/kured-node-lock").to_owned();
        let places = setting(kured, "concurrency").and_then(|number| number.parse().ok()).unwrap_or(1);
        // A value that is not JSON stops kured like any other holder.
        let value =
            metadata.annotations.get(&annotation).map(|json| serde_json::from_str(json).unwrap_or_default());
        let mut entries: Vec<Value> = match &value {
            Some(several @ Value::Object(fields)) if fields.contains_key("locks") => {
                list(several, "/locks").cloned().collect()
            }
            _ => value.into_iter().collect(),
        };
        let written = entries.len();
        entries.retain(|entry| !has_expired(entry, now));
        Some(Self {
            metadata,
            annotation,
            places: places.clamp(1, MOST_PLACES),
            has_expired: entries.len() < written,
            entries,
        })
    }

    fn others(&self) -> impl Iterator<Item = &Value> {
        self.entries.iter().filter(|entry| text(entry, "nodeID") != LIFTLOCK)
    }

    /// The annotation's new value, or null to remove it. `None` if nothing has to change.
    fn after(&self, hold: bool) -> Option<Value> {
        let mut entries: Vec<Value> = self.others().cloned().collect();
        // Liftlock takes all places, so that none becomes free when a running reboot ends.
        if hold && (self.places > 1 || entries.is_empty()) {
            entries.extend(vec![json!({"nodeID": LIFTLOCK}); self.places]);
        }
        (entries.len() != self.entries.len() || (hold && self.has_expired)).then(|| {
            match entries.as_slice() {
                [] => Value::Null,
                [only] if self.places == 1 => only.to_string().into(),
                _ => json!({"maxOwners": self.places, "locks": entries}).to_string().into(),
            }
        })
    }

    fn described(&self) -> KuredLock {
        KuredLock {
            daemon_set: format!("{}/{}", self.metadata.namespace, self.metadata.name),
            holders: self.others().map(|entry| text(entry, "nodeID").to_owned()).collect(),
            has_room: self.has_expired || self.entries.len() < self.places,
        }
    }
}

async fn find(kube: &RealKube) -> HostResult<Vec<Lock>> {
    let read = kube
        .collections
        .workloads("DaemonSet", "/apis/apps/v1/daemonsets", |set| set.kured.as_deref().map(parse));
    let sets = read.await.and_then(|sets| sets.into_iter().collect::<Result<Vec<DaemonSet>, _>>());
    let sets = sets.map_err(|refusal| kube.admin.error("cannot look for kured's DaemonSet", &refusal))?;
    Ok(sets.into_iter().filter_map(|set| Lock::of(set, Timestamp::now())).collect())
}

pub(super) async fn locks(kube: &RealKube) -> HostResult<Vec<KuredLock>> {
    Ok(find(kube).await?.iter().map(Lock::described).collect())
}

/// Fails if kured changes a lock at the same moment.
pub(super) async fn hold(kube: &RealKube, hold: bool) -> HostResult<()> {
    for lock in find(kube).await? {
        let Some(value) = lock.after(hold) else { continue };
        let ObjectMeta { namespace, name, resource_version, .. } = &lock.metadata;
        let patch = json!({"metadata": {"resourceVersion": resource_version, "annotations": {&lock.annotation: value}}});
        let request =
            merge_patch(&format!("/apis/apps/v1/namespaces/{namespace}/daemonsets/{name}"), &patch)?;
        kube.admin.json::<IgnoredAny>("cannot change kured's lock", &request).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(concurrency: &str, value: &Value) -> Lock {
        let kured = json!({
            "image": "mirror:5000/kubereboot/kured:1.17.1", "args": ["--concurrency", concurrency],
            "env": [{"name": "KURED_LOCK_ANNOTATION", "value": "a"}],
        });
        let annotations = if value.is_null() { json!({}) } else { json!({"a": value}) };
        let set = json!({"metadata": {"annotations": annotations}, "spec": {"template": {"spec": {"containers": [kured]}}}});
        Lock::of(serde_json::from_value(set).unwrap(), "2026-01-01T00:01:00Z".parse().unwrap()).unwrap()
    }

    // Invariant: HOLD-11
    #[test]
    fn lock_is_taken_only_if_it_is_free_or_has_expired() {
        let held = |ttl_s: i64| {
            json!(
                json!({"nodeID": "w1", "created": "2026-01-01T00:00:00Z", "TTL": ttl_s * 1_000_000_000})
                    .to_string()
            )
        };
        for theirs in [held(0), held(61), json!("off")] {
            assert_eq!([true, false].map(|hold| lock("1", &theirs).after(hold)), [None, None], "{theirs}");
        }
        for free in [Value::Null, held(60)] {
            assert!(lock("1", &free).described().has_room);
            let ours = lock("1", &lock("1", &free).after(true).unwrap());
            assert_eq!(
                (ours.described().has_room, ours.after(true), ours.after(false)),
                (false, None, Some(Value::Null))
            );
        }
    }

    #[test]
    fn lock_with_several_places_is_filled_and_keeps_its_holders() {
        let theirs = json!(json!({"maxOwners": 3, "locks": [{"nodeID": "w1"}]}).to_string());
        let full = lock("3", &lock("3", &theirs).after(true).unwrap());
        assert_eq!((full.entries.len(), full.described().holders), (4, vec!["w1".to_owned()]));
        assert_eq!(full.after(false), Some(theirs));
        let ours = json!({"nodeID": LIFTLOCK});
        let outlived =
            lock("2", &json!({"locks": [{"nodeID": "w1", "TTL": 1}, ours, ours]}).to_string().into());
        assert!(
            outlived.described().has_room && !lock("2", &outlived.after(true).unwrap()).described().has_room
        );
    }
}
