//! Asks the installed kubeadm what it writes without anybody's edits, for the files and objects
//! that `kubeadm upgrade diff` does not show.

use liftlock_agent_host::{Host, HostError, HostResult, Template};
use liftlock_proto::image::tag;
use liftlock_proto::version::KubernetesVersion;
use serde_json::{Map, Value};

use crate::kubeadm_addons::Addon;
use crate::kubeadm_config;
use crate::static_pod::StaticPod;
use crate::yaml;

/// These parts of kubeadm-config do not concern etcd. `kubeadm init` checks them more strictly than
/// `kubeadm upgrade`: it refuses a feature gate that is gone, for example.
const NOT_FOR_ETCD: [&str; 6] =
    ["apiServer", "controlPlaneEndpoint", "controllerManager", "featureGates", "networking", "scheduler"];

/// etcd's manifest for this node. `None` if kubeadm-config names an external etcd.
pub(super) async fn etcd(host: &Host, kubeadm: KubernetesVersion) -> HostResult<Option<Value>> {
    let map = host.kube.config_map("kubeadm-config").await?.unwrap_or_default();
    let mut cluster: Map<String, Value> = kubeadm_config::parse(&map)?;
    cluster.retain(|field, _| !NOT_FOR_ETCD.contains(&field.as_str()));
    cluster.insert("kubernetesVersion".to_owned(), written_for(host, kubeadm).await.to_string().into());
    let node = host.kube.node().await?.name;
    let init = kubeadm_config::init_configuration(host, &node, cluster.get("apiVersion")).await?;
    let configuration = format!("{init}\n---\n{}", Value::from(cluster));
    let manifest = host.commands.render(kubeadm, &Template::Etcd { configuration }).await?;
    (!manifest.is_empty()).then(|| yaml::parse("kubeadm's manifest of etcd", manifest.as_bytes())).transpose()
}

/// The version of Kubernetes for which the node's manifests were written. The installed kubeadm may
/// already be the next minor's, which also renders the one before.
async fn written_for(host: &Host, kubeadm: KubernetesVersion) -> KubernetesVersion {
    let pod = StaticPod::read(host.files.as_ref(), &host.layout, "kube-apiserver").await.ok().flatten();
    let written = pod.and_then(|pod| tag(&pod.image)?.parse::<KubernetesVersion>().ok());
    written.filter(|written| written.minor.saturating_add(1) == kubeadm.minor).unwrap_or(kubeadm)
}

/// The `spec` of an add-on's workload, with the image from `registry`.
pub(super) async fn addon(
    host: &Host,
    kubeadm: KubernetesVersion,
    addon: &Addon,
    registry: &str,
) -> HostResult<Value> {
    let template = Template::Addon { name: addon.name, registry: registry.to_owned() };
    spec_in(addon, &host.commands.render(kubeadm, &template).await?)
}

/// Finds the workload's `spec` in what kubeadm has printed.
pub(super) fn spec_in(addon: &Addon, printed: &str) -> HostResult<Value> {
    let objects = addon.printed_objects(printed)?;
    let spec =
        objects.iter().filter_map(|object| object.get("spec")).find(|spec| spec.get("template").is_some());
    spec.cloned().ok_or_else(|| HostError::Malformed {
        what: format!("cannot look for edits of {}", addon.name),
        why: "kubeadm prints no workload for this add-on".to_owned(),
    })
}
