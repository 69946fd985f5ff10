//! Reads the releases that Helm has installed. Helm stores each revision in a Secret or a
//! `ConfigMap`, as compressed JSON in Base64.

#![expect(clippy::indexing_slicing, reason = "a missing field of a JSON value is null")]

use std::io::{BufReader, Read as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use liftlock_proto::v1::{HelmRelease, RemovedObject};
use serde::Deserialize;
use serde_json::Value;

use crate::Api;
use crate::manifests::{Head, NAMED};

/// The revisions that are in use, in both of Helm's stores. A Secret's data has a second layer of
/// Base64.
const STORES: [(&str, bool); 2] = [
    (
        "/api/v1/secrets?labelSelector=owner%3Dhelm%2Cstatus%3Ddeployed\
         &fieldSelector=type%3Dhelm.sh%2Frelease.v1",
        true,
    ),
    ("/api/v1/configmaps?labelSelector=owner%3Dhelm%2Cstatus%3Ddeployed", false),
];

/// The most bytes to unpack from one release. Anyone who may create a Secret can forge a release.
const LARGEST: u64 = 64 << 20;

/// The facts keep this many characters of a chart's name, version and `kubeVersion`.
const LONGEST_TEXT: usize = 200;

#[derive(Deserialize)]
struct Release {
    chart: Chart,
    #[serde(default)]
    manifest: String,
    hooks: Option<Vec<Hook>>,
}

#[derive(Deserialize)]
struct Hook {
    #[serde(default)]
    manifest: String,
}

#[derive(Deserialize)]
struct Chart {
    metadata: ChartMetadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ChartMetadata {
    name: String,
    version: String,
    kube_version: String,
}

/// The releases that use one of the APIs in `removed`, or whose chart has a `kubeVersion`. Also
/// returns the first reason why a release could not be read.
pub(crate) async fn releases(api: &Api, removed: &[String]) -> (Vec<HelmRelease>, String) {
    let (mut releases, mut unread) = (Vec::new(), None);
    for (path, is_secret) in STORES {
        let mut add = |object: Value| {
            match release(&object, is_secret, removed) {
                Ok(release) if release.removed.is_empty() && release.kube_version.is_empty() => {}
                Ok(release) => releases.push(release),
                Err(why) => drop(unread.get_or_insert(why)),
            }
            true
        };
        if let Err(error) = api.objects.scan(path, &mut add).await {
            unread.get_or_insert(error.to_string());
        }
    }
    (releases, unread.unwrap_or_default())
}

fn release(object: &Value, is_secret: bool, removed: &[String]) -> Result<HelmRelease, String> {
    let metadata = &object["metadata"];
    let name =
        [&metadata["namespace"], &metadata["labels"]["name"]].map(|part| part.as_str().unwrap_or_default());
    let name = name.join("/");
    // The parser's error is left out, because it can quote a secret.
    let Release { chart, manifest, hooks } = object["data"]["release"]
        .as_str()
        .and_then(|stored| unpack(stored, is_secret))
        .ok_or_else(|| format!("the Helm release {name} is damaged, or larger than {} MiB", LARGEST >> 20))?;
    let manifests = std::iter::once(&manifest).chain(hooks.iter().flatten().map(|hook| &hook.manifest));
    let short = |text: &str| text.chars().take(LONGEST_TEXT).collect::<String>();
    Ok(HelmRelease {
        name,
        chart: short(&format!("{} {}", chart.metadata.name, chart.metadata.version)),
        kube_version: short(&chart.metadata.kube_version),
        removed: manifests.flat_map(|manifest| removed_in(manifest, removed)).take(NAMED).collect(),
    })
}

fn unpack(stored: &str, is_secret: bool) -> Option<Release> {
    let once = STANDARD.decode(stored).ok()?;
    let packed = if is_secret { STANDARD.decode(once).ok()? } else { once };
    serde_json::from_reader(BufReader::new(GzDecoder::new(packed.as_slice()).take(LARGEST))).ok()
}

/// Parses only the documents that mention a removed version, because charts can have megabytes of
/// YAML.
fn removed_in(manifest: &str, removed: &[String]) -> Vec<RemovedObject> {
    let mentions = |document: &&str| {
        removed.iter().filter_map(|api| api.rsplit_once('/')).any(|(version, _)| document.contains(version))
    };
    let documents = manifest.split("\n---").filter(mentions);
    let heads = documents.filter_map(|document| serde_saphyr::from_str::<Head>(document).ok());
    heads.flat_map(|head| head.removed(removed)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The Secret that Helm 4.2 wrote in `tests/cluster/bare/check`.
    const SECRET: &str = include_str!("../../../tests/fixtures/helm/release.json");

    #[test]
    fn release_of_the_real_helm_shows_its_removed_apis_and_its_constraint() {
        let api = "admissionregistration.k8s.io/v1beta1/validatingadmissionpolicies".to_owned();
        let secret: Value = serde_json::from_str(SECRET).unwrap();
        let found = release(&secret, true, std::slice::from_ref(&api)).unwrap();
        assert_eq!(
            [&found.name, &found.chart, &found.kube_version],
            ["default/shop", "shop 1.2.3", "< 1.34.0-0"]
        );
        assert_eq!(
            found.removed,
            [RemovedObject { api, object: "ValidatingAdmissionPolicy shop".to_owned() }]
        );
        assert_eq!(release(&secret, true, &[]).unwrap().removed, []);
    }

    #[test]
    fn damaged_release_is_named_and_not_quoted() {
        let secret =
            json!({"metadata": {"namespace": "a", "labels": {"name": "b"}}, "data": {"release": "c2VjcmV0"}});
        assert_eq!(
            release(&secret, true, &[]).unwrap_err(),
            "the Helm release a/b is damaged, or larger than 64 MiB"
        );
    }
}
