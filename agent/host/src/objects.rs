//! Reads and changes Kubernetes objects of any kind, such as the objects in add-on manifests. This
//! works only on nodes that have admin.conf.

use std::fmt;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::HostResult;
use crate::lease::Permit;

/// The kind and name of an object. The agent validates these values when it reads the object's
/// manifest, because it uses some of them in API paths.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectName {
    /// The API group and version: `apps/v1`.
    pub api_version: String,
    /// The object's kind, such as `Deployment`.
    pub kind: String,
    /// The namespace in the manifest; empty if the manifest has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl fmt::Display for ObjectName {
    /// Writes a name such as `Deployment kube-system/coredns`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, namespace, name, .. } = self;
        if namespace.is_empty() { write!(f, "{kind} {name}") } else { write!(f, "{kind} {namespace}/{name}") }
    }
}

/// An API resource: the API group and the plural name under which objects of one kind are served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// The API path of the group and version: `/apis/apps/v1`.
    pub group: String,
    /// The plural name in API paths: `deployments`.
    pub plural: String,
    /// Whether objects of this kind have a namespace.
    pub namespaced: bool,
}

impl Resource {
    /// The API resource for `ConfigMap`s. Every API server serves this resource.
    pub fn config_maps() -> Self {
        Self { group: "/api/v1".to_owned(), plural: "configmaps".to_owned(), namespaced: true }
    }

    /// Returns the object's namespace. Like kubectl, uses `default` if the manifest sets no
    /// namespace. Returns `None` if the kind is cluster-scoped.
    pub fn namespace_of<'a>(&self, object: &'a ObjectName) -> Option<&'a str> {
        let namespace = if object.namespace.is_empty() { "default" } else { &object.namespace };
        self.namespaced.then_some(namespace)
    }

    /// The object's path on the API server.
    pub fn path(&self, object: &ObjectName) -> String {
        let Self { group, plural, .. } = self;
        match self.namespace_of(object) {
            Some(namespace) => format!("{group}/namespaces/{namespace}/{plural}/{}", object.name),
            None => format!("{group}/{plural}/{}", object.name),
        }
    }
}

/// The API server's response to a request that applies or replaces an object.
#[derive(Debug, Clone, PartialEq)]
pub enum Applied {
    /// The object after the apply. For [`Objects::try_apply`], the object as it would be after the
    /// apply.
    Is(Value),
    /// The API server refuses the object, and a retry cannot help.
    Refused {
        /// The HTTP status: 409 if other field managers own fields that would change, 422 if the
        /// object is invalid.
        code: u16,
        /// The API server's message.
        why: String,
    },
}

/// Says what is wrong with an object, if anything.
pub type Judge = fn(&Value) -> Option<String>;

/// Access to Kubernetes objects of any kind, with the credentials in admin.conf.
#[async_trait]
pub trait Objects: Send + Sync {
    /// Finds the API path for objects of this kind. `None` if the API server does not know the
    /// kind.
    async fn resource(&self, api_version: &str, kind: &str) -> HostResult<Option<Resource>>;
    /// The answer for a path such as `/apis/apps/v1`, which lists the resources of that API
    /// version. `None` if the API server does not serve it.
    async fn discovery(&self, path: &str) -> HostResult<Option<Value>>;
    /// Reads one object from the API server. Returns `None` if the object does not exist.
    async fn object(&self, resource: &Resource, name: &ObjectName) -> HostResult<Option<Value>>;
    /// All objects at this API path. The path may contain a label selector. The result is empty if
    /// the API server does not serve this kind of object.
    async fn list(&self, path: &str) -> HostResult<Vec<Value>>;
    /// Like [`Self::list`], for a list that may not fit into memory. Passes one object after the
    /// other to `wants_more`, until that returns false.
    async fn scan(&self, path: &str, wants_more: &mut (dyn FnMut(Value) -> bool + Send)) -> HostResult<()> {
        self.list(path).await?.into_iter().all(wants_more);
        Ok(())
    }
    /// What `judge` finds among the objects of [`Self::list`]. A long list is not read again for
    /// each call, so `judge` must be the same in all calls with this path.
    async fn problems(&self, path: &str, judge: Judge) -> HostResult<Vec<String>> {
        Ok(self.list(path).await?.iter().filter_map(judge).collect())
    }
    /// Does a dry run of a server-side apply and returns the result. Changes nothing.
    async fn try_apply(
        &self,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
        take_over: bool,
    ) -> HostResult<Applied>;
    /// Does a dry run of [`Self::replace`] and returns the result. Changes nothing.
    async fn try_replace(
        &self,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
    ) -> HostResult<Applied>;
    /// Applies an object with server-side apply, as the field manager [`FIELD_MANAGER`]. If
    /// `take_over` is true, also changes fields that other managers own.
    async fn apply(
        &self,
        permit: &Permit,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
        take_over: bool,
    ) -> HostResult<Applied>;
    /// Replaces an existing object completely, including the fields that other field managers own.
    /// Returns `false` if the object does not exist.
    async fn replace(
        &self,
        permit: &Permit,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
    ) -> HostResult<bool>;
    /// Deletes the object with this uid. In the background, the API server also deletes the objects
    /// that this object owns. Succeeds if the object no longer exists. A new object with the same
    /// name is not deleted.
    async fn delete(
        &self,
        permit: &Permit,
        resource: &Resource,
        name: &ObjectName,
        uid: &str,
    ) -> HostResult<()>;
}

/// The field manager of all fields that Liftlock applies.
pub const FIELD_MANAGER: &str = "liftlock";
