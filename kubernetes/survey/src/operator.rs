//! Surveys a cluster from an operator's machine, with a kubeconfig that is read as kubectl reads it.

#![expect(clippy::indexing_slicing, reason = "a missing field of a JSON value is null")]

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use kube::{Client, Config};
use liftlock_kube::failure::described;
use liftlock_kube::{RealKube, client};
use liftlock_proto::secrets::shown_url;
use liftlock_proto::v1::{
    AdmissionFacts, ClusterFacts, InstalledFacts, ManifestFacts, RequestedApi, WorkloadDescription,
};
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;
use tokio::time::timeout;

use crate::{Api, installed, manifests, or_unread, webhooks};

mod kubeconfig;
mod login;

/// Why an operator cannot reach a cluster.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The kubeconfig is missing or invalid, or its login program has failed.
    #[error(
        "cannot use the kubeconfig. Cause: {0}. Hint: Check it with `kubectl get nodes`. Hint: Or choose \
         another one with --kubeconfig FILE"
    )]
    Kubeconfig(String),
    /// The kubeconfig lacks the wanted context.
    #[error("the kubeconfig has no context {name:?}. Hint: Choose one of {known:?} with --context NAME")]
    NoContext {
        /// The wanted context.
        name: String,
        /// The kubeconfig's contexts.
        known: Vec<String>,
    },
    /// The API server does not answer.
    #[error("cannot reach the API server at {server}. Cause: {why}")]
    Unreachable {
        /// The server's URL.
        server: String,
        /// The network error.
        why: String,
    },
    /// The API server does not accept the kubeconfig's credentials.
    #[error("the API server at {0} refuses the kubeconfig's credentials. Hint: Log in to the cluster again")]
    Unauthorized(String),
    /// The API server refuses a client certificate that expired at this time.
    #[error(
        "the kubeconfig's client certificate expired at {0}. Hint: Get a new kubeconfig. If this one is a copy \
         of /etc/kubernetes/admin.conf, copy that file again: an upgrade renews only the original"
    )]
    Expired(Timestamp),
}

/// A cluster whose API server has answered.
pub struct Cluster {
    /// The API server's URL.
    pub server: String,
    /// The API server's version, such as `v1.36.2` or `v1.36.2-eks-1`.
    pub version: String,
    api: Api,
}

/// What the API says about a cluster. A part that cannot be read has the reason instead.
pub struct Survey {
    /// The facts, as a control plane would report them. They say nothing about etcd's health, and
    /// nothing about kubeadm's Job.
    pub facts: ClusterFacts,
    /// Why the facts have no Nodes.
    pub nodes_unread: Option<String>,
    /// Why the facts do not say whether etcd runs on the control planes.
    pub configuration_unread: Option<String>,
    /// The deprecated APIs that clients have requested from the API server that answered.
    pub requested: Result<Vec<RequestedApi>, String>,
    /// The input of the forecast.
    pub workloads: Result<WorkloadDescription, String>,
    /// Helm's releases and kubectl's annotations.
    pub manifests: ManifestFacts,
    /// What the cluster runs besides Kubernetes.
    pub installed: InstalledFacts,
}

/// A Node, and how to reach its machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// The Node's name.
    pub name: String,
    /// Whether the Node has a control plane's label.
    pub control_plane: bool,
    /// Whether the Node runs Windows.
    pub windows: bool,
    /// The Node's `InternalIP`.
    pub internal: Option<String>,
    /// The Node's `ExternalIP`.
    pub external: Option<String>,
}

impl Cluster {
    /// Connects with the kubeconfig `file`. Without it, uses the files in `KUBECONFIG`, or else
    /// `~/.kube/config`, or else the service account of the pod in which this process runs.
    pub async fn open(file: Option<&Path>, context: Option<&str>) -> Result<Self, OpenError> {
        let mut config = kubeconfig::config(file, context).await?;
        if !matches!(config.cluster_url.scheme_str(), Some("https" | "http")) {
            return Err(OpenError::Kubeconfig("its field `server` does not begin with https://".to_owned()));
        }
        let server = shown_url(config.cluster_url.to_string().trim_end_matches('/'));
        let program = config.auth_info.exec.as_ref().and_then(|exec| exec.command.clone());
        login::log_in(&mut config.auth_info).map_err(|error| {
            OpenError::Kubeconfig(described(&error) + &program.as_deref().map_or_default(login_note))
        })?;
        let certificate = client::certificate(&config.auth_info);
        let client = connect(config, certificate).map_err(OpenError::Kubeconfig)?;
        let version = match timeout(kubeconfig::READ_TIMEOUT, client.apiserver_version()).await {
            Ok(Ok(version)) => version.git_version,
            Ok(Err(kube::Error::Api(status))) if status.code == 401 => {
                let is_past = |end: &Timestamp| *end < Timestamp::now();
                let ended = certificate.map(|one| one.expires).filter(is_past);
                return Err(ended.map_or(OpenError::Unauthorized(server), OpenError::Expired));
            }
            Ok(Err(error)) => return Err(OpenError::Unreachable { server, why: described(&error) }),
            Err(late) => return Err(OpenError::Unreachable { server, why: late.to_string() }),
        };
        let now_ms = || Timestamp::now().as_millisecond().unsigned_abs();
        let kube = Arc::new(RealKube::of_operator(client, server.clone()));
        Ok(Self { server, version, api: Api { kube: kube.clone(), objects: kube, now_ms: Box::new(now_ms) } })
    }

    /// The version in kubeadm-config, or else the API server's. `None` if neither is a release.
    pub async fn release(&self) -> Option<KubernetesVersion> {
        let served = || self.version.split(['-', '+']).next()?.parse().ok();
        self.api.kube.kubeadm_config_version().await.ok().or_else(served)
    }

    /// Reads everything that `liftlock check` judges. The lists are as in [`manifests::read`].
    pub async fn survey(&self, removed: &[String], gone: &[String]) -> Survey {
        let api = &self.api;
        // This comes first, so that the survey's own requests do not count.
        let requested = api.kube.deprecated_apis_in_use().await.map_err(|error| error.to_string());
        let of_nodes = async {
            let nodes = api.kube.nodes().await;
            (crate::cluster(api, nodes.as_deref().unwrap_or_default()).await, nodes.err())
        };
        let ((mut facts, nodes_unread), configuration, webhooks, workloads, manifests, installed) = futures::join!(
            of_nodes,
            api.configuration(),
            webhooks::single_node_webhooks(api),
            api.kube.workloads(),
            manifests::read(api, removed, gone),
            installed::read(api),
        );
        let admission = webhooks.map(|lone_webhooks| AdmissionFacts { lone_webhooks, ..Default::default() });
        facts.admission = Some(or_unread(admission, |facts| &mut facts.unread));
        if configuration.as_ref().is_ok_and(|configuration| !configuration.has_external_etcd()) {
            facts.etcd_members = facts.nodes.iter().map(|node| u32::from(node.control_plane)).sum();
        }
        let requested_api =
            |(api, removed_in): (String, u16)| RequestedApi { api, removed_in: removed_in.into() };
        Survey {
            facts,
            nodes_unread: nodes_unread.map(|error| error.to_string()),
            configuration_unread: configuration.err().map(|error| error.to_string()),
            requested: requested.map(|all| all.into_iter().map(requested_api).collect()),
            workloads: workloads.map_err(|error| error.to_string()),
            manifests,
            installed,
        }
    }

    /// Fails with the reason unless the API server says that it knows this kind.
    pub async fn require_kind(&self, api_version: &str, kind: &str) -> Result<(), String> {
        crate::resource(&self.api, api_version, kind).await.map(drop)
    }

    /// The cluster's Nodes, or why they cannot be listed.
    pub async fn machines(&self) -> Result<Vec<Machine>, String> {
        let mut machines = Vec::new();
        let mut add = |node: Value| {
            machines.push(machine(&node));
            true
        };
        self.api.objects.scan("/api/v1/nodes", &mut add).await.map_err(|error| error.to_string())?;
        Ok(machines)
    }
}

/// kube's client refuses a certificate of X.509 version 1. The agent's client takes one, but knows
/// neither proxies nor impersonation.
fn connect(config: Config, certificate: Option<client::Certificate>) -> Result<Client, String> {
    if !certificate.is_some_and(|certificate| certificate.is_version_1) {
        return Client::try_from(config).map_err(|error| described(&error));
    }
    if config.proxy_url.is_some() || config.auth_info.impersonate.is_some() {
        return Err(
            "a client certificate of X.509 version 1 works neither with a proxy nor with `as`".to_owned()
        );
    }
    client::client(&config).map_err(|error| error.to_string())
}

fn machine(node: &Value) -> Machine {
    let labels = &node["metadata"]["labels"];
    let address = |kind: &str| {
        let found = node["status"]["addresses"].as_array()?.iter().find(|address| address["type"] == kind)?;
        found["address"].as_str().map(str::to_owned)
    };
    let has_role = |role: &str| labels[format!("node-role.kubernetes.io/{role}")].is_string();
    Machine {
        name: node["metadata"]["name"].as_str().unwrap_or_default().to_owned(),
        control_plane: has_role("control-plane") || has_role("master"),
        windows: labels["kubernetes.io/os"] == "windows",
        internal: address("InternalIP"),
        external: address("ExternalIP"),
    }
}

/// Names the login program. Arguments that were written into its `command` may be secrets.
fn login_note(command: &str) -> String {
    match command.split_once(char::is_whitespace) {
        Some((program, _)) => format!(
            ". Note: The login program begins with {program}. Hint: If `command` has arguments, move them to `args`"
        ),
        None => format!(". Note: The login program is {command}"),
    }
}
