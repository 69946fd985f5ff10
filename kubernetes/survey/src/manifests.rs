//! Finds stored manifests that an upgrade would make unusable. The objects themselves keep working,
//! but the next `helm upgrade` or `kubectl apply` fails.

use liftlock_proto::v1::{ManifestFacts, RemovedObject};
use serde::Deserialize;

use crate::{Api, helm, last_applied};

/// The facts name at most this many objects of one API, in one Helm release or in all annotations.
pub(crate) const NAMED: usize = 10;

/// Reads the Helm releases and kubectl's annotations. `removed` lists the APIs to look for, such as
/// `batch/v1beta1/cronjobs`. Releases are also searched for the APIs in `gone`, which the cluster has
/// lost already. Only names leave this function, because a release can hold secrets.
pub async fn read(api: &Api, removed: &[String], gone: &[String]) -> ManifestFacts {
    let both = [removed, gone].concat();
    let (releases, applied) = futures::join!(helm::releases(api, &both), last_applied::find(api, removed));
    let ((releases, releases_unread), (applied, applied_unread)) = (releases, applied);
    ManifestFacts { releases, releases_unread, applied, applied_unread }
}

/// The fields that identify the object in a manifest.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Head {
    api_version: String,
    kind: String,
    metadata: Metadata,
    /// The objects of a `List`.
    items: Vec<Head>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    name: String,
    namespace: Option<String>,
}

impl Head {
    /// The objects of this manifest whose API is one of `removed`.
    pub(crate) fn removed(&self, removed: &[String]) -> Vec<RemovedObject> {
        let Self { api_version, kind, metadata: Metadata { name, namespace }, items } = self;
        let api = format!("{api_version}/{}", plural(kind));
        let scope = namespace.iter().filter(|namespace| !namespace.is_empty());
        let name = scope.chain([name]).cloned().collect::<Vec<_>>().join("/");
        let own = removed.contains(&api).then(|| RemovedObject { api, object: format!("{kind} {name}") });
        own.into_iter().chain(items.iter().flat_map(|item| item.removed(removed))).collect()
    }
}

/// The resource of a built-in kind. The API server cannot be asked, because it may not serve the
/// kind any more.
fn plural(kind: &str) -> String {
    let kind = kind.to_ascii_lowercase();
    match kind.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None if kind.ends_with("ss") => format!("{kind}es"),
        None if kind.ends_with('s') => kind,
        None => format!("{kind}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_get_the_names_of_their_resources() {
        let kinds = ["CronJob", "Ingress", "PodSecurityPolicy", "ResourceClaimParameters", "IPAddress"];
        let resources =
            ["cronjobs", "ingresses", "podsecuritypolicies", "resourceclaimparameters", "ipaddresses"];
        assert_eq!(kinds.map(plural), resources);
    }
}
