//! Reads and changes objects of any kind. Finds their API paths by discovery, and changes the
//! objects with server-side apply (beta and enabled since Kubernetes 1.16, stable since 1.22:
//! <https://kubernetes.io/docs/reference/using-api/server-side-apply/>).

use async_trait::async_trait;
use http::{Method, Request};
use liftlock_agent_host::HostResult;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::objects::{Applied, FIELD_MANAGER, Judge, ObjectName, Objects, Resource};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::access::{Refusal, error_text};
use super::objects::List;
use super::{PAGE_OF_PODS, RealKube, each_while, get, with_body};

/// The resources that one version of an API group serves.
#[derive(Deserialize)]
struct Served {
    resources: Vec<ServedResource>,
}

#[derive(Deserialize)]
struct ServedResource {
    /// The resource's name: `deployments`, or `deployments/scale` for a subresource.
    name: String,
    namespaced: bool,
    kind: String,
}

#[async_trait]
impl Objects for RealKube {
    async fn resource(&self, api_version: &str, kind: &str) -> HostResult<Option<Resource>> {
        // The core API (`v1`) has no group name, and is served under `/api` instead of `/apis`.
        let group = if api_version.contains('/') {
            format!("/apis/{api_version}")
        } else {
            format!("/api/{api_version}")
        };
        let what = format!("cannot list the resources of {api_version}");
        let Some(served) = self.admin.json_opt::<Served>(&what, &get(&group)?).await? else {
            return Ok(None);
        };
        let found = served.resources.into_iter().find(|one| one.kind == kind && !one.name.contains('/'));
        Ok(found.map(|one| Resource { group, plural: one.name, namespaced: one.namespaced }))
    }

    async fn discovery(&self, path: &str) -> HostResult<Option<Value>> {
        self.admin.json_opt(&format!("cannot list the resources of {path}"), &get(path)?).await
    }

    async fn object(&self, resource: &Resource, name: &ObjectName) -> HostResult<Option<Value>> {
        self.admin.json_opt(&format!("cannot read the {name}"), &get(&resource.path(name))?).await
    }

    async fn list(&self, path: &str) -> HostResult<Vec<Value>> {
        let list: Option<List<Value>> =
            self.admin.json_opt(&format!("cannot list {path}"), &get(path)?).await?;
        Ok(list.map_or_default(|list| list.items))
    }

    async fn scan(&self, path: &str, wants_more: &mut (dyn FnMut(Value) -> bool + Send)) -> HostResult<()> {
        match each_while(&self.admin, path, PAGE_OF_PODS, wants_more).await {
            Err(Refusal::Status(status)) if status.code == 404 => Ok(()),
            read => read.map_err(|refusal| self.admin.error(&format!("cannot list {path}"), &refusal)),
        }
    }

    async fn problems(&self, path: &str, judge: Judge) -> HostResult<Vec<String>> {
        match self.collections.problems(path, judge).await {
            Err(Refusal::Status(status)) if status.code == 404 => Ok(Vec::new()),
            read => read.map_err(|refusal| self.admin.error(&format!("cannot list {path}"), &refusal)),
        }
    }

    async fn try_apply(
        &self,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
        take_over: bool,
    ) -> HostResult<Applied> {
        self.patch_object(resource, name, object, &format!("force={take_over}&dryRun=All")).await
    }

    async fn try_replace(
        &self,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
    ) -> HostResult<Applied> {
        let path = format!("{}?dryRun=All", resource.path(name));
        self.send_object(name, &with_body(Method::PUT, &path, "application/json", object)?).await
    }

    async fn apply(
        &self,
        _: &Permit,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
        take_over: bool,
    ) -> HostResult<Applied> {
        self.patch_object(resource, name, object, &format!("force={take_over}")).await
    }

    async fn replace(
        &self,
        _: &Permit,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
    ) -> HostResult<bool> {
        let request = with_body(Method::PUT, &resource.path(name), "application/json", object)?;
        let what = format!("cannot replace the {name}");
        Ok(self.admin.json_opt::<IgnoredAny>(&what, &request).await?.is_some())
    }

    async fn delete(&self, _: &Permit, resource: &Resource, name: &ObjectName, uid: &str) -> HostResult<()> {
        let options = json!({
            "apiVersion": "v1",
            "kind": "DeleteOptions",
            "propagationPolicy": "Background",
            // The uid precondition prevents the deletion of a newer object with the same name.
            "preconditions": {"uid": uid},
        });
        let request = with_body(Method::DELETE, &resource.path(name), "application/json", &options)?;
        self.admin.if_unchanged(&format!("cannot delete the {name}"), &request).await
    }
}

impl RealKube {
    async fn patch_object(
        &self,
        resource: &Resource,
        name: &ObjectName,
        object: &Value,
        how: &str,
    ) -> HostResult<Applied> {
        let path = format!("{}?fieldManager={FIELD_MANAGER}&{how}", resource.path(name));
        self.send_object(name, &with_body(Method::PATCH, &path, "application/apply-patch+yaml", object)?)
            .await
    }

    async fn send_object(&self, name: &ObjectName, request: &Request<Vec<u8>>) -> HostResult<Applied> {
        match self.admin.try_json(request).await {
            Ok(object) => Ok(Applied::Is(object)),
            // A 4xx code means that the API server has rejected the object. The exception is 429
            // (Too Many Requests).
            Err(Refusal::Status(status)) if (400..500).contains(&status.code) && status.code != 429 => {
                Ok(Applied::Refused { code: status.code, why: error_text(&status) })
            }
            Err(refusal) => Err(self.admin.error(&format!("cannot apply the {name}"), &refusal)),
        }
    }
}
