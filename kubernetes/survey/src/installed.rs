//! Reads what a cluster runs besides Kubernetes.

#![expect(clippy::indexing_slicing, reason = "a missing field of a JSON value is null")]

use std::collections::BTreeSet;

use liftlock_kubeadm::yaml;
use liftlock_proto::v1::{InstalledFacts, InstalledWorkload};
use serde_json::Value;

use crate::Api;

/// Each kind of workload, with its collection and the place of its pods' spec.
const WORKLOADS: [(&str, &str, &str); 4] = [
    ("Deployment", "/apis/apps/v1/deployments", "/spec/template/spec"),
    ("DaemonSet", "/apis/apps/v1/daemonsets", "/spec/template/spec"),
    ("StatefulSet", "/apis/apps/v1/statefulsets", "/spec/template/spec"),
    ("CronJob", "/apis/batch/v1/cronjobs", "/spec/jobTemplate/spec/template/spec"),
];

/// Never fails: a part that cannot be read has the reason instead.
pub async fn read(api: &Api) -> InstalledFacts {
    let (workloads, unavailable_api_services, se_linux_drivers, mode, event_rate) = futures::join!(
        workloads(api),
        names(api, "/apis/apiregistration.k8s.io/v1/apiservices", is_unavailable),
        names(api, "/apis/storage.k8s.io/v1/csidrivers", |driver| driver["spec"]["seLinuxMount"] == true),
        setting(api, "kube-proxy", "config.conf", "mode"),
        setting(api, "kubelet-config", "kubelet", "eventRecordQPS"),
    );
    let mut facts = InstalledFacts::default();
    (facts.workloads, facts.workloads_unread) = parted(workloads);
    (facts.unavailable_api_services, facts.api_services_unread) = parted(unavailable_api_services);
    (facts.se_linux_drivers, facts.drivers_unread) = parted(se_linux_drivers);
    (facts.has_ipvs, facts.mode_unread) = parted(mode.map(|mode| mode == "ipvs"));
    (facts.has_zero_event_rate, facts.event_rate_unread) = parted(event_rate.map(|rate| rate == 0));
    facts
}

fn parted<T: Default>(read: Result<T, String>) -> (T, String) {
    read.map_or_else(|why| (T::default(), why), |value| (value, String::new()))
}

async fn workloads(api: &Api) -> Result<Vec<InstalledWorkload>, String> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    for (kind, path, pods) in WORKLOADS {
        let mut add = |object: Value| {
            found.extend(workload(kind, &object, pods).filter(|one| {
                seen.insert((one.images.clone(), one.chart.clone(), one.app_version.clone()))
                    || one.has_git_repo
            }));
            true
        };
        api.objects.scan(path, &mut add).await.map_err(|error| error.to_string())?;
    }
    Ok(found)
}

fn workload(kind: &str, object: &Value, pods: &str) -> Option<InstalledWorkload> {
    let (metadata, pods) = (&object["metadata"], object.pointer(pods)?);
    (object["spec"]["replicas"] != 0).then(|| InstalledWorkload {
        name: format!("{kind} {}/{}", text(&metadata["namespace"]), text(&metadata["name"])),
        images: items(&pods["containers"]).map(|container| text(&container["image"])).collect(),
        chart: text(&metadata["labels"]["helm.sh/chart"]),
        app_version: text(&metadata["labels"]["app.kubernetes.io/version"]),
        has_git_repo: items(&pods["volumes"]).any(|volume| volume["gitRepo"].is_object()),
    })
}

fn is_unavailable(service: &Value) -> bool {
    let is_available = |condition: &Value| condition["type"] == "Available" && condition["status"] == "True";
    service["spec"]["service"].is_object() && !items(&service["status"]["conditions"]).any(is_available)
}

async fn names(api: &Api, path: &str, is_wanted: fn(&Value) -> bool) -> Result<Vec<String>, String> {
    let all = api.objects.list(path).await.map_err(|error| error.to_string())?;
    Ok(all
        .iter()
        .filter(|object| is_wanted(object))
        .map(|object| text(&object["metadata"]["name"]))
        .collect())
}

/// A field of the YAML file `key` in a `ConfigMap` of kube-system; null if any of them is missing.
async fn setting(api: &Api, map: &str, key: &str, field: &str) -> Result<Value, String> {
    let Some(map) = api.kube.config_map(map).await.map_err(|error| error.to_string())? else {
        return Ok(Value::Null);
    };
    let file = text(&yaml::read::<Value>(&map)?["data"][key]);
    Ok(if file.is_empty() { Value::Null } else { yaml::read::<Value>(&file)?[field].clone() })
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
