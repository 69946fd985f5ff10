//! kubeadm's `ClusterConfiguration`, from which kubeadm creates the static pods of every control
//! plane. It is in the `ConfigMap` kubeadm-config.
//!
//! The agent reads the flags of the control plane's components from this `ConfigMap`. It does not
//! read them from the manifests, because an upgrade regenerates the manifests from the `ConfigMap`.
//! The agent's module `edits` finds an operator's edits of the manifests.
//!
//! An older kubeadm may have written flags such as `--insecure-port=0` into a manifest. The agent
//! does not report these flags, because they are not in the `ConfigMap`. They disappear with the
//! upgrade.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use liftlock_agent_host::{Host, HostError, HostResult};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::static_pod::StaticPod;
use crate::yaml;

/// How error messages refer to the `ConfigMap`.
pub const NAME: &str = "the ConfigMap kubeadm-config";

/// The operator's settings for the components of the control plane.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterConfiguration {
    /// The version of kubeadm's API: `kubeadm.k8s.io/v1beta4`.
    pub api_version: String,
    api_server: Component,
    controller_manager: Component,
    scheduler: Component,
    etcd: Etcd,
    dns: Addon,
    proxy: Addon,
    cluster_name: Option<String>,
    control_plane_endpoint: Option<String>,
    image_repository: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Etcd {
    local: Option<Component>,
    external: Option<Value>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Component {
    extra_args: ExtraArgs,
    /// Only etcd has this field.
    data_dir: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Addon {
    disabled: bool,
    image_repository: Option<String>,
}

/// The extra flags of a component. In kubeadm's API v1beta3 and earlier, the flags are a map. In
/// v1beta4 and later, they are a list of names and values.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged, expecting = "each entry of `extraArgs` needs a name and a value; put a number in quotes")]
enum ExtraArgs {
    Map(BTreeMap<String, String>),
    List(Vec<ExtraArg>),
}

#[derive(Debug, Clone, Deserialize)]
struct ExtraArg {
    name: String,
    value: String,
}

impl Default for ExtraArgs {
    fn default() -> Self {
        Self::List(Vec::new())
    }
}

#[derive(Clone, Deserialize)]
struct ConfigMap {
    data: Data,
}

#[derive(Clone, Deserialize)]
struct Data {
    #[serde(rename = "ClusterConfiguration")]
    cluster_configuration: String,
}

/// Parses the YAML configuration inside the `ConfigMap`. `T` declares the fields that the caller
/// needs.
pub fn parse<T: DeserializeOwned + Clone + 'static>(config_map: &str) -> HostResult<T> {
    let map: ConfigMap = yaml::parse(NAME, config_map.as_bytes())?;
    yaml::parse(&format!("ClusterConfiguration in {NAME}"), map.data.cluster_configuration.as_bytes())
}

/// An address that is reserved for examples. kubeadm demands one also where it does not use it.
const NO_ADDRESS: &str = "192.0.2.1";

/// The `InitConfiguration` with which `kubeadm init` renders the same files for this node as
/// `kubeadm upgrade`. `api_version` is that of the `ClusterConfiguration`. Fails if the API server's
/// manifest cannot be read.
pub async fn init_configuration(host: &Host, node: &str, api_version: Option<&Value>) -> HostResult<Value> {
    let manifest = host.files.read(&host.layout.manifests().join("kube-apiserver.yaml")).await?;
    let endpoint = manifest.as_deref().and_then(api_endpoint);
    Ok(json!({
        "apiVersion": api_version,
        "kind": "InitConfiguration",
        "localAPIEndpoint": endpoint.unwrap_or_else(|| json!({"advertiseAddress": NO_ADDRESS})),
        "nodeRegistration": {"name": node},
    }))
}

/// kubeadm takes the endpoint from its annotation, because `extraArgs` can override the flag.
fn api_endpoint(manifest: &[u8]) -> Option<Value> {
    let annotation = "/metadata/annotations/kubeadm.kubernetes.io~1kube-apiserver.advertise-address.endpoint";
    let pod: Value = yaml::parse("", manifest).ok()?;
    Some(match pod.pointer(annotation).and_then(|text| text.as_str()?.parse::<SocketAddr>().ok()) {
        Some(endpoint) => json!({"advertiseAddress": endpoint.ip(), "bindPort": endpoint.port()}),
        None => {
            json!({"advertiseAddress": StaticPod::parse("kube-apiserver", manifest).ok()?.flag("advertise-address")?})
        }
    })
}

/// The error for an invalid `ConfigMap`.
pub fn malformed(why: String) -> HostError {
    HostError::Malformed { what: format!("{NAME} is invalid"), why }
}

impl ClusterConfiguration {
    /// The registry for Kubernetes' images.
    pub fn image_repository(&self) -> &str {
        self.image_repository.as_deref().unwrap_or("registry.k8s.io")
    }

    /// Whether kubeadm never writes this add-on: `coredns` or `kube-proxy`.
    pub fn disables(&self, addon: &str) -> bool {
        if addon == "coredns" { self.dns.disabled } else { self.proxy.disabled }
    }

    /// The registry for the image of this add-on: `coredns` or `kube-proxy`.
    pub fn image_repository_of(&self, addon: &str) -> &str {
        let own = self.dns.image_repository.as_deref().filter(|own| addon == "coredns" && !own.is_empty());
        own.unwrap_or(self.image_repository())
    }

    /// The data folder of a local etcd, if the configuration names one.
    pub fn etcd_data_dir(&self) -> Option<&str> {
        self.etcd.local.as_ref()?.data_dir.as_deref().filter(|folder| !folder.is_empty())
    }

    /// Reads the current configuration from the cluster.
    pub async fn read(host: &Host) -> HostResult<Self> {
        parse(&host.kube.config_map("kubeadm-config").await?.unwrap_or_default())
    }

    /// What to call the cluster: its name, or the host of its API if it has kubeadm's default name.
    pub fn name(&self) -> Option<&str> {
        let endpoint = self.control_plane_endpoint.as_deref();
        let host = endpoint.map(|endpoint| endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host));
        self.cluster_name.as_deref().filter(|name| *name != "kubernetes").or(host)
    }

    /// Whether etcd runs outside the control planes.
    pub fn has_external_etcd(&self) -> bool {
        self.etcd.external.is_some()
    }

    /// The extra flags of a component, in order. Each entry is a name and a value, such as
    /// `--feature-gates` and `A=true,B=false`. kubeadm's own flags are not included.
    pub fn arguments(&self, component: &str) -> Vec<(String, String)> {
        let flag = |name: &str, value: &str| (format!("--{}", normalize_flag_name(name)), value.to_owned());
        match self.component(component).map(|component| &component.extra_args) {
            None => Vec::new(),
            Some(ExtraArgs::Map(map)) => map.iter().map(|(name, value)| flag(name, value)).collect(),
            Some(ExtraArgs::List(list)) => list.iter().map(|one| flag(&one.name, &one.value)).collect(),
        }
    }

    fn component(&self, name: &str) -> Option<&Component> {
        match name {
            "kube-apiserver" => Some(&self.api_server),
            "kube-controller-manager" => Some(&self.controller_manager),
            "kube-scheduler" => Some(&self.scheduler),
            "etcd" => self.etcd.local.as_ref(),
            _ => None,
        }
    }
}

/// Replaces `_` with `-` in a flag's name, so that names can be compared. Kubernetes components
/// treat `--log_dir` and `--log-dir` as the same flag (k8s.io/component-base, cli/flag/flags.go:
/// `WordSepNormalizeFunc`).
pub fn normalize_flag_name(name: &str) -> String {
    name.replace('_', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(component: &str, configuration: &str) -> Vec<(String, String)> {
        let map = serde_json::json!({"data": {"ClusterConfiguration": configuration}}).to_string();
        parse::<ClusterConfiguration>(&map).unwrap().arguments(component)
    }

    #[test]
    fn extra_arguments_are_parsed_from_a_map_or_a_list() {
        let map = "apiServer:\n  extraArgs:\n    insecure-port: \"0\"\n  timeoutForControlPlane: 4m0s\nscheduler: {}\n";
        let list = "apiServer:\n  extraArgs:\n  - name: insecure-port\n    value: \"0\"\nkind: ClusterConfiguration\n";
        let expected = [("--insecure-port".to_owned(), "0".to_owned())];
        assert_eq!(arguments("kube-apiserver", map), expected);
        assert_eq!(arguments("kube-apiserver", list), expected);
        assert_eq!(arguments("kube-scheduler", map), []);
        assert_eq!(arguments("kube-apiserver", "kind: ClusterConfiguration\n"), []);
    }

    #[test]
    fn extra_arguments_are_found_for_local_etcd_but_not_for_external_etcd() {
        let local =
            "etcd: {local: {dataDir: /var/lib/etcd, extraArgs: [{name: quota-backend-bytes, value: '8'}]}}";
        assert_eq!(arguments("etcd", local), [("--quota-backend-bytes".to_owned(), "8".to_owned())]);
        assert_eq!(arguments("etcd", "etcd: {external: {endpoints: ['https://10.0.0.9:2379']}}"), []);
    }

    #[test]
    fn underscores_in_a_flag_name_are_replaced_with_hyphens() {
        let given = arguments("kube-scheduler", "scheduler: {extraArgs: {log_dir: /var/log}}");
        assert_eq!(given, [("--log-dir".to_owned(), "/var/log".to_owned())]);
    }

    #[test]
    fn invalid_kubeadm_config_is_reported() {
        let error = parse::<ClusterConfiguration>("data: {}").unwrap_err().to_string();
        assert!(error.contains("kubeadm-config"), "{error}");
        let unquoted = "etcd: {local: {extraArgs: [{name: quota-backend-bytes, value: 8}]}}";
        let error = yaml::read::<ClusterConfiguration>(unquoted).unwrap_err();
        assert!(error.contains("put a number in quotes"), "{error}");
    }
}
