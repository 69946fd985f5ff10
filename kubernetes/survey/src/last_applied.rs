//! Finds objects that `kubectl apply` last wrote through an API that an upgrade removes.

#![expect(clippy::indexing_slicing, reason = "a missing field of a JSON value is null")]

use std::collections::BTreeSet;

use liftlock_agent_host::HostResult;
use liftlock_proto::v1::RemovedObject;
use serde_json::Value;

use crate::Api;
use crate::manifests::{Head, NAMED};

const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The objects whose annotation names one of the APIs in `removed`. Also returns the first reason
/// why objects could not be listed.
pub(crate) async fn find(api: &Api, removed: &[String]) -> (Vec<RemovedObject>, String) {
    let (mut found, mut unread) = (Vec::new(), None);
    for (group, plural) in resources(removed) {
        match of_resource(api, group, plural, removed).await {
            Ok(objects) => found.extend(objects),
            Err(error) => drop(unread.get_or_insert(error.to_string())),
        }
    }
    (found, unread.unwrap_or_default())
}

/// The group and the plural name under which the objects of each removed API live on. The names
/// come from the network and become part of a path.
fn resources(removed: &[String]) -> BTreeSet<(&str, &str)> {
    let is_plain = |name: &str| {
        name.starts_with(char::is_alphabetic) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '.')
    };
    let named = removed.iter().filter_map(|api| Some((api.split_once('/')?.0, api.rsplit_once('/')?.1)));
    // Nobody applies events, and there are many.
    let named = named.filter(|&(group, plural)| is_plain(group) && is_plain(plural) && plural != "events");
    named
        .map(|(group, plural)| (if group == "extensions" { "networking.k8s.io" } else { group }, plural))
        .collect()
}

async fn of_resource(
    api: &Api,
    group: &str,
    plural: &str,
    removed: &[String],
) -> HostResult<Vec<RemovedObject>> {
    let mut found = Vec::new();
    let Some(path) = lasting_path(api, group, plural, removed).await? else { return Ok(found) };
    let mut add = |object: Value| {
        let applied = object["metadata"]["annotations"][ANNOTATION].as_str();
        let head = applied.and_then(|applied| serde_json::from_str::<Head>(applied).ok());
        found.extend(head.unwrap_or_default().removed(removed));
        found.len() < NAMED
    };
    api.objects.scan(&path, &mut add).await?;
    Ok(found)
}

/// The path of a resource in a version that stays. The API server would count a request for a
/// removed version, and that would close the gate `removed-api`.
async fn lasting_path(
    api: &Api,
    group: &str,
    plural: &str,
    removed: &[String],
) -> HostResult<Option<String>> {
    let served = api.objects.discovery(&format!("/apis/{group}")).await?.unwrap_or_default();
    let versions = served["versions"].as_array().into_iter().flatten();
    for version in versions.filter_map(|version| version["groupVersion"].as_str()) {
        if removed.contains(&format!("{version}/{plural}")) {
            continue;
        }
        let resources = api.objects.discovery(&format!("/apis/{version}")).await?.unwrap_or_default();
        let can_list = |resource: &Value| {
            resource["name"] == plural
                && resource["verbs"].as_array().into_iter().flatten().any(|verb| verb == "list")
        };
        if resources["resources"].as_array().into_iter().flatten().any(can_list) {
            return Ok(Some(format!("/apis/{version}/{plural}")));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_change_the_path_are_ignored() {
        let removed = ["extensions/v1beta1/ingresses", "../api/v1/secrets", "batch/v1/jobs?watch=1", "batch"];
        assert_eq!(resources(&removed.map(String::from)), [("networking.k8s.io", "ingresses")].into());
    }
}
