//! Simulates the part of the API server that stores, applies and deletes objects.

use std::collections::BTreeMap;

use async_trait::async_trait;
use liftlock_agent_host::HostResult;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::objects::{Applied, ObjectName, Objects, Resource};
use liftlock_agent_node::addons::{crd, difference};
use serde_json::{Value, json};

use super::kube::away;
use super::node::NodeTwin;
use super::world::World;
use crate::rules::api::{Managed, SERVED, apply, settled};

/// Stored objects of all kinds, by path.
#[derive(Debug, Clone, Default)]
pub struct Stored(BTreeMap<String, Managed>);

impl Stored {
    /// The object at a path, if it exists.
    pub fn get(&self, path: &str) -> Option<&Value> {
        self.0.get(path).map(|managed| &managed.object)
    }

    /// Stores an object. `by` is the field manager that created the object, such as `kubectl`. If
    /// `by` is `None`, Liftlock has applied the object.
    pub fn put(&mut self, path: &str, by: Option<&str>, mut object: Value) {
        let applied = if by.is_none() { object.clone() } else { Value::Null };
        object["metadata"]["uid"] = json!(format!("uid-of-{path}"));
        let managed = Managed { object, applied, other: by.map(str::to_owned) };
        self.0.insert(path.to_owned(), managed);
    }

    /// Removes an object. Returns whether it existed.
    pub fn remove(&mut self, path: &str) -> bool {
        self.0.remove(path).is_some()
    }

    /// The path and the JSON text of each object. The JSON omits the fields that are added by the
    /// API server or by controllers.
    pub(super) fn lines(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().map(|(path, managed)| {
            (path.clone(), difference::without_generated_fields(managed.object.clone()).to_string())
        })
    }
}

impl NodeTwin {
    fn stored<T>(&self, what: &str, look: impl FnOnce(&mut Stored) -> T) -> HostResult<T> {
        self.world(
            |world| {
                if world.api_is_up() { Ok(look(&mut world.cluster.stored)) } else { Err(away(what)) }
            },
        )
    }

    async fn change_stored<T>(&self, what: &str, change: impl FnOnce(&mut Stored) -> T) -> HostResult<T> {
        self.stored(what, |_| ())?;
        self.change(what, || away(what), |world| change(&mut world.cluster.stored)).await
    }
}

#[async_trait]
impl Objects for NodeTwin {
    async fn resource(&self, api_version: &str, kind: &str) -> HostResult<Option<Resource>> {
        self.stored("discovery", |stored| {
            let root = if api_version.contains('/') { "apis" } else { "api" };
            let group = format!("/{root}/{api_version}");
            let known = SERVED.into_iter().find(|(path, _, known, _)| *path == group && *known == kind);
            let defined = || {
                let mut objects = stored.0.values().map(|managed| &managed.object);
                let by = objects.find(|one| crd::defines(one, api_version, kind))?;
                Some((
                    by.pointer("/spec/names/plural")?.as_str()?.to_owned(),
                    by["spec"]["scope"] != "Cluster",
                ))
            };
            let (plural, namespaced) = match known {
                Some((_, plural, _, namespaced)) => (plural.to_owned(), namespaced),
                None => defined()?,
            };
            Some(Resource { group, plural, namespaced })
        })
    }

    async fn discovery(&self, path: &str) -> HostResult<Option<Value>> {
        let resource = |(_, name, kind, _)| serde_json::json!({"name": name, "kind": kind, "verbs": ["list"], "storageVersionHash": kind});
        let resources: Vec<Value> =
            SERVED.into_iter().filter(|served| served.0 == path).map(resource).collect();
        Ok((!resources.is_empty()).then(|| serde_json::json!({"resources": resources})))
    }

    async fn try_replace(
        &self,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
    ) -> HostResult<Applied> {
        self.try_apply(resource, name, object, true).await
    }

    async fn object(&self, resource: &Resource, name: &ObjectName) -> HostResult<Option<Value>> {
        self.stored("read an object", |stored| stored.get(&resource.path(name)).cloned())
    }

    async fn list(&self, path: &str) -> HostResult<Vec<Value>> {
        let folder = format!("{}/", path.split('?').next().unwrap_or(path));
        self.stored("list objects", |stored| {
            let there = stored.0.iter().filter(|(path, _)| path.starts_with(&folder));
            there.map(|(_, managed)| managed.object.clone()).collect()
        })
    }

    async fn try_apply(
        &self,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
        take_over: bool,
    ) -> HostResult<Applied> {
        self.stored("dry-run", |stored| match apply(stored.0.get(&resource.path(name)), object, take_over) {
            Ok(managed) => Applied::Is(managed.object),
            Err(why) => Applied::Refused { code: 409, why },
        })
    }

    async fn apply(
        &self,
        _: &Permit,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
        take_over: bool,
    ) -> HostResult<Applied> {
        let path = resource.path(name);
        let uid = json!(format!("uid-{}", self.world(World::numbered)));
        self.change_stored(&format!("apply {name}"), |stored| {
            let before = stored.get(&path).map(|before| before["metadata"]["uid"].clone());
            match apply(stored.0.get(&path), object, take_over) {
                Ok(mut managed) => {
                    managed.object = settled(managed.object);
                    managed.object["metadata"]["uid"] = before.unwrap_or(uid);
                    let object = managed.object.clone();
                    stored.0.insert(path, managed);
                    Applied::Is(object)
                }
                Err(why) => Applied::Refused { code: 409, why },
            }
        })
        .await
    }

    async fn replace(
        &self,
        _: &Permit,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
    ) -> HostResult<bool> {
        let path = resource.path(name);
        self.change_stored(&format!("replace {name}"), |stored| {
            let there = stored.get(&path).is_some();
            if there {
                stored.put(&path, Some("liftlock"), settled(object.clone()));
            }
            there
        })
        .await
    }

    async fn delete(&self, _: &Permit, resource: &Resource, name: &ObjectName, uid: &str) -> HostResult<()> {
        let path = resource.path(name);
        self.change_stored(&format!("delete {name}"), |stored| {
            if stored.get(&path).is_some_and(|object| object["metadata"]["uid"] == uid) {
                stored.remove(&path);
            }
        })
        .await
    }
}
