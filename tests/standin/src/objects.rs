//! The objects of a stand-in cluster, as etcd stores them. Each object has a resource version.
//! Every change is recorded, so that clients can watch the objects.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use liftlock_model::patches;
use serde_json::{Value, json};
use tokio::sync::watch;

/// The key that identifies an API object: its resource (such as `pods`), its namespace (empty for
/// Nodes) and its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The resource, such as `nodes`, `pods` or `poddisruptionbudgets`.
    pub resource: String,
    /// The object's namespace; empty for a cluster-scoped object.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl Key {
    /// Creates a key from the resource, the namespace and the name.
    pub fn new(resource: &str, namespace: &str, name: &str) -> Self {
        Self { resource: resource.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// Builds the key of `object`. The key consists of `resource`, the object's namespace and the
    /// object's name.
    pub fn of(resource: &str, object: &Value) -> Self {
        let part = |pointer| text(object, pointer).unwrap_or_default();
        Self::new(resource, part("/metadata/namespace"), part("/metadata/name"))
    }
}

/// A change of an object.
#[derive(Debug, Clone)]
pub struct Change {
    /// The cluster's revision after the change.
    pub revision: u64,
    /// The kind of the change: `ADDED`, `MODIFIED` or `DELETED`.
    pub kind: &'static str,
    /// The object's key.
    pub key: Key,
    /// The object after the change, or its last state if it was removed.
    pub object: Value,
}

/// All objects of a stand-in cluster. Clones are cheap and share the objects.
#[derive(Debug, Clone)]
pub struct Objects {
    state: Arc<Mutex<State>>,
    revision: Arc<watch::Sender<u64>>,
    evictions: Arc<Mutex<()>>,
}

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<Key, Value>,
    changes: Vec<Change>,
    revision: u64,
    noticed: u64,
    uids: u64,
    /// The deprecated APIs that clients have requested, such as `batch/v1beta1/cronjobs`. Each API
    /// is paired with the Kubernetes release that removes it.
    deprecated: Vec<(String, String)>,
}

/// What [`Objects::decide`] does with an object.
#[derive(Debug)]
pub enum Decision {
    /// Leaves the stored object unchanged, and returns this value to the client.
    Leave(Value),
    /// The object is created or replaced.
    Put(Value),
    /// The object is removed.
    Remove,
}

impl State {
    fn put(&mut self, key: &Key, mut object: Value) -> Value {
        self.revision += 1;
        let revision = self.revision;
        let known = self.objects.get(key).and_then(|known| text(known, "/metadata/uid")).map(str::to_owned);
        let kind = if known.is_some() { "MODIFIED" } else { "ADDED" };
        let uid = known.unwrap_or_else(|| {
            self.uids += 1;
            format!("00000000-0000-4000-8000-{:012x}", self.uids)
        });
        if !object.get("metadata").is_some_and(Value::is_object) {
            object["metadata"] = json!({});
        }
        let metadata = &mut object["metadata"];
        metadata["name"] = json!(key.name);
        metadata["uid"] = json!(uid);
        metadata["resourceVersion"] = json!(revision.to_string());
        if !key.namespace.is_empty() {
            metadata["namespace"] = json!(key.namespace);
        }
        if metadata.get("creationTimestamp").is_none() {
            metadata["creationTimestamp"] = json!(now());
        }
        self.objects.insert(key.clone(), object.clone());
        self.record(Change { revision, kind, key: key.clone(), object: object.clone() });
        object
    }

    /// Removes the object, and returns its last state.
    fn remove(&mut self, key: &Key) -> Value {
        let found = self.objects.remove(key).unwrap_or_default();
        self.revision += 1;
        let revision = self.revision;
        let mut object = found.clone();
        object["metadata"]["resourceVersion"] = json!(revision.to_string());
        self.record(Change { revision, kind: "DELETED", key: key.clone(), object });
        found
    }

    fn record(&mut self, change: Change) {
        if !matches!(change.key.resource.as_str(), "leases" | "configmaps") {
            self.noticed = change.revision;
        }
        self.changes.push(change);
    }
}

impl Default for Objects {
    fn default() -> Self {
        Self { state: Arc::default(), revision: Arc::new(watch::Sender::new(0)), evictions: Arc::default() }
    }
}

impl Objects {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a client asks for a deprecated API version, such as `batch/v1beta1/cronjobs`.
    /// `removed_release` is the release that removes this version, such as `1.25`.
    pub fn request_deprecated_api(&self, api: &str, removed_release: &str) {
        self.lock().deprecated.push((api.to_owned(), removed_release.to_owned()));
    }

    /// The metrics of an API server. The text contains only the metrics that an agent reads.
    pub fn metrics(&self) -> String {
        let state = self.lock();
        let counts = state.deprecated.iter().map(|(api, release)| {
            let mut parts = api.splitn(3, '/');
            let mut part = || parts.next().unwrap_or_default();
            let (group, version, resource) = (part(), part(), part());
            format!(
                "apiserver_requested_deprecated_apis{{group=\"{group}\",removed_release=\"{release}\",\
                 resource=\"{resource}\",subresource=\"\",version=\"{version}\"}} 1\n"
            )
        });
        ["# TYPE apiserver_requested_deprecated_apis gauge\n".to_owned()].into_iter().chain(counts).collect()
    }

    /// The number of changes so far.
    pub fn revision(&self) -> u64 {
        self.lock().revision
    }

    /// Returns the current revision and all objects. Each object comes with its etcd key.
    pub fn all(&self) -> (u64, Vec<(String, Value)>) {
        let state = self.lock();
        let key = |key: &Key| format!("/registry/{}/{}/{}", key.resource, key.namespace, key.name);
        (state.revision, state.objects.iter().map(|(at, object)| (key(at), object.clone())).collect())
    }

    /// The revision of the last change that may matter to kubelets or controllers. Changes to
    /// Leases and `ConfigMaps` do not count.
    pub fn noticed(&self) -> u64 {
        self.lock().noticed
    }

    /// A receiver that is notified of every change.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// The object with this key.
    pub fn get(&self, key: &Key) -> Option<Value> {
        self.lock().objects.get(key).cloned()
    }

    /// The objects of a resource, in one namespace or in all.
    pub fn list(&self, resource: &str, namespace: Option<&str>) -> Vec<Value> {
        let of = |key: &Key| {
            key.resource == resource && namespace.is_none_or(|namespace| key.namespace == namespace)
        };
        self.lock().objects.iter().filter(|(key, _)| of(key)).map(|(_, object)| object.clone()).collect()
    }

    /// The changes after a revision.
    pub fn changes_after(&self, revision: u64) -> Vec<Change> {
        let state = self.lock();
        let known = state.changes.partition_point(|change| change.revision <= revision);
        state.changes.iter().skip(known).cloned().collect()
    }

    /// Creates or replaces an object, and sets the name, namespace, uid and resourceVersion in the
    /// object's metadata.
    pub fn put(&self, key: &Key, object: Value) -> Value {
        let Ok(put) = self.decide(key, |_| Ok::<_, Infallible>(Decision::Put(object)));
        put
    }

    /// Calls the closure `decision` with an object, and applies the change that the closure
    /// returns. Both happen in one atomic operation. Returns the resulting object. For a removed
    /// object, returns its last state.
    ///
    /// # Errors
    ///
    /// Fails if `decision` fails. The object is then unchanged.
    pub fn decide<E>(
        &self,
        key: &Key,
        decision: impl FnOnce(Option<&Value>) -> Result<Decision, E>,
    ) -> Result<Value, E> {
        let mut state = self.lock();
        let (object, changed) = match decision(state.objects.get(key))? {
            Decision::Leave(object) => (object, false),
            Decision::Put(object) => (state.put(key, object), true),
            Decision::Remove => (state.remove(key), true),
        };
        let revision = state.revision;
        drop(state);
        if changed {
            self.revision.send_replace(revision);
        }
        Ok(object)
    }

    /// Changes an object atomically, if it exists. If `change` leaves the object as it was, no new
    /// revision is created.
    pub fn update(&self, key: &Key, change: impl FnOnce(&mut Value)) -> Option<Value> {
        let update = |known: Option<&Value>| {
            let before = known.ok_or(())?;
            let mut after = before.clone();
            change(&mut after);
            Ok::<_, ()>(if after == *before { Decision::Leave(after) } else { Decision::Put(after) })
        };
        self.decide(key, update).ok()
    }

    /// Removes an object, if it exists.
    pub fn remove(&self, key: &Key) {
        // A missing object is not an error.
        _ = self.decide(key, |known| known.map(|_| Decision::Remove).ok_or(()));
    }

    /// Takes the lock that serializes evictions. While one eviction checks the disruption budgets,
    /// no other eviction can start.
    pub fn evicting(&self) -> MutexGuard<'_, ()> {
        self.evictions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns true if the object's resourceVersion equals `seen`, or if `seen` is `None`.
pub fn is_as_seen(object: &Value, seen: Option<&str>) -> bool {
    seen.is_none_or(|seen| text(object, "/metadata/resourceVersion") == Some(seen))
}

/// The string at the JSON pointer `pointer` in `object`.
pub fn text<'a>(object: &'a Value, pointer: &str) -> Option<&'a str> {
    object.pointer(pointer).and_then(Value::as_str)
}

/// The current time, formatted as a Kubernetes timestamp.
pub fn now() -> String {
    jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Merges a patch into an object, as a JSON merge patch does (RFC 7386). A strategic merge patch
/// differs from this only in how it merges lists.
pub fn merge(object: &mut Value, patch: &Value) {
    patches::merge(object, patch, "", false);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fake_api_server_applies_all_concurrent_updates_to_an_object() {
        let objects = Objects::default();
        let key = Key::new("nodes", "", "w1");
        objects.put(&key, json!({"spec": {"count": 0}}));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..250 {
                        objects.update(&key, |node| {
                            let count = node["spec"]["count"].as_u64().unwrap_or_default();
                            node["spec"]["count"] = json!(count + 1);
                        });
                    }
                });
            }
        });
        assert_eq!(objects.get(&key).unwrap()["spec"]["count"], 1000);
        assert_eq!(objects.revision(), 1001, "each change has its own revision");
    }

    /// The test also checks that a refused update does not change the revision.
    #[test]
    fn revision_stays_the_same_if_an_update_changes_nothing() {
        let objects = Objects::default();
        let key = Key::new("pods", "default", "a");
        assert_eq!(objects.update(&key, |_| {}), None);
        objects.remove(&key);
        let put = objects.put(&key, json!({}));
        assert_eq!(objects.decide(&key, |_| Err::<Decision, _>("no")), Err("no"));
        assert_eq!(objects.update(&key, |pod| pod["metadata"]["namespace"] = json!("default")), Some(put));
        assert_eq!(objects.revision(), 1);
        assert_eq!(objects.changes_after(0).len(), 1);
    }
}
