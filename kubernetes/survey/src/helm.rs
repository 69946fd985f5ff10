//! Reads the releases that Helm has installed. Helm stores each revision in a Secret or a
//! `ConfigMap`, as compressed JSON in Base64.

#![expect(clippy::indexing_slicing, reason = "a missing field of a JSON value is null")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufReader, Read as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use liftlock_proto::v1::{HelmRelease, RemovedObject};
use serde::Deserialize;
use serde_json::Value;
use serde_saphyr::DuplicateKeyPolicy;

use crate::Api;
use crate::manifests::{Head, NAMED};

/// The revisions from which Helm may upgrade, in both of its stores. A Secret's data has a second layer
/// of Base64.
const STORES: [(&str, bool); 2] = [
    (
        "/api/v1/secrets?labelSelector=owner%3Dhelm%2Cstatus+in+%28deployed%2Cfailed%29\
         &fieldSelector=type%3Dhelm.sh%2Frelease.v1",
        true,
    ),
    ("/api/v1/configmaps?labelSelector=owner%3Dhelm%2Cstatus+in+%28deployed%2Cfailed%29", false),
];

/// The most documents of one release that are parsed. More would delay the answers to other requests.
const MOST_DOCUMENTS: usize = 2000;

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
    let (mut newest, mut unread) = (BTreeMap::new(), None);
    for (path, is_secret) in STORES {
        let mut add = |object: Value| {
            let (key, rank) = ((name(&object), is_secret), rank(&object));
            if newest.get(&key).is_none_or(|(known, _)| *known < rank) {
                newest.insert(key, (rank, release(&object, is_secret, removed)));
            }
            true
        };
        if let Err(error) = api.objects.scan(path, &mut add).await {
            unread.get_or_insert(error.to_string());
        }
    }
    let mut releases = Vec::new();
    for (_, read) in newest.into_values() {
        match read {
            Ok(release) if release.removed.is_empty() && release.kube_version.is_empty() => {}
            Ok(release) => releases.push(release),
            Err(why) => drop(unread.get_or_insert(why)),
        }
    }
    (releases, unread.unwrap_or_default())
}

fn name(object: &Value) -> String {
    let metadata = &object["metadata"];
    [&metadata["namespace"], &metadata["labels"]["name"]]
        .map(|part| part.as_str().unwrap_or_default())
        .join("/")
}

/// Helm upgrades from the newest deployed revision. If there is none, it takes the newest failed one.
fn rank(object: &Value) -> (bool, u64) {
    let labels = &object["metadata"]["labels"];
    let revision = labels["version"].as_str().and_then(|number| number.parse().ok());
    (labels["status"] == "deployed", revision.unwrap_or_default())
}

fn release(object: &Value, is_secret: bool, removed: &[String]) -> Result<HelmRelease, String> {
    let name = name(object);
    // The parser's error is left out, because it can quote a secret.
    let Release { chart, manifest, hooks } = object["data"]["release"]
        .as_str()
        .and_then(|stored| unpack(stored, is_secret))
        .ok_or_else(|| format!("the Helm release {name} is damaged, or larger than {} MiB", LARGEST >> 20))?;
    let manifests = std::iter::once(&manifest).chain(hooks.iter().flatten().map(|hook| &hook.manifest));
    let documents = manifests.flat_map(|manifest| manifest.split("\n---"));
    let removed = removed_in(documents, removed).map_err(|why| format!("the Helm release {name} {why}"))?;
    let short = |text: &str| text.chars().take(LONGEST_TEXT).collect::<String>();
    Ok(HelmRelease {
        name,
        chart: short(&format!("{} {}", chart.metadata.name, chart.metadata.version)),
        kube_version: short(&chart.metadata.kube_version),
        removed,
    })
}

fn unpack(stored: &str, is_secret: bool) -> Option<Release> {
    // Go's decoder skips line ends, and a release that somebody has edited by hand has them.
    let decoded = |mut text: Vec<u8>| {
        text.retain(|byte| !byte.is_ascii_whitespace());
        STANDARD.decode(text).ok()
    };
    let once = decoded(stored.into())?;
    let packed = if is_secret { decoded(once)? } else { once };
    serde_json::from_reader(BufReader::new(GzDecoder::new(packed.as_slice()).take(LARGEST))).ok()
}

/// Parses only the documents that mention a removed version, because charts can have megabytes of
/// YAML. The error continues a sentence about the release.
fn removed_in<'a>(
    documents: impl Iterator<Item = &'a str>,
    removed: &[String],
) -> Result<Vec<RemovedObject>, String> {
    let versions: BTreeSet<&str> = removed.iter().filter_map(|api| Some(api.rsplit_once('/')?.0)).collect();
    let suspects = documents.filter(|document| versions.iter().any(|version| document.contains(version)));
    let suspects: Vec<&str> = suspects.take(MOST_DOCUMENTS + 1).collect();
    if suspects.len() > MOST_DOCUMENTS {
        return Err(format!("has more than {MOST_DOCUMENTS} documents that mention a removed API version"));
    }
    let mut found: Vec<RemovedObject> = Vec::new();
    for document in suspects {
        let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
        let head: Option<Head> = serde_saphyr::from_str_with_options(document, options).map_err(|_| {
            let source = document.lines().find_map(|line| line.strip_prefix("# Source: "));
            format!("has YAML that cannot be read, in {:.LONGEST_TEXT$}", source.unwrap_or("its manifest"))
        })?;
        for object in head.unwrap_or_default().removed(removed) {
            if found.iter().filter(|known| known.api == object.api).count() < NAMED {
                found.push(object);
            }
        }
    }
    Ok(found)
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
    fn base64_may_end_in_a_newline() {
        let secret: Value = serde_json::from_str(SECRET).unwrap();
        let mut inner = STANDARD.decode(secret["data"]["release"].as_str().unwrap()).unwrap();
        inner.push(b'\n');
        assert!(unpack(&STANDARD.encode(inner), true).is_some());
    }

    #[test]
    fn document_is_found_or_named_but_never_skipped() {
        let apis = ["batch/v1beta1/cronjobs", "policy/v1beta1/poddisruptionbudgets"].map(String::from);
        let count =
            |documents: &[&str]| removed_in(documents.iter().copied(), &apis).map(|found| found.len());
        let job = "apiVersion: batch/v1beta1\nkind: CronJob\nmetadata: {name: a, labels: {app: a, app: b}}";
        let budget = "apiVersion: policy/v1beta1\nkind: PodDisruptionBudget";
        assert_eq!(count(&[job, "# was batch/v1beta1", "{ no YAML"]), Ok(1));
        assert_eq!(count(&[&[job; 50][..], &[budget]].concat()), Ok(NAMED + 1));
        let broken = count(&["# Source: shop/job.yaml\napiVersion: [batch/v1beta1"]);
        assert_eq!(broken.unwrap_err(), "has YAML that cannot be read, in shop/job.yaml");
        assert!(count(&vec![job; 50_000]).unwrap_err().contains("more than 2000 documents"));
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
