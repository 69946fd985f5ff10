//! Surveys a cluster from an operator's machine, with a kubeconfig that is read as kubectl reads it.

#![expect(clippy::indexing_slicing, reason = "a missing field of a JSON value is null")]

use std::env;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use liftlock_agent_linux::kube::RealKube;
use liftlock_agent_linux::kube::failure::described;
use liftlock_agent_linux::system::RealClock;
use liftlock_proto::secrets::shown_url;
use liftlock_proto::v1::{AdmissionFacts, ClusterFacts, ManifestFacts, RequestedApi, WorkloadDescription};
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use crate::{Api, manifests, or_unread, webhooks};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an operator cannot reach a cluster.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The kubeconfig is missing or invalid, or its login program has failed.
    #[error(
        "cannot use the kubeconfig. Cause: {0}. Hint: Check it with `kubectl get nodes`. Hint: Or choose \
         another one with --kubeconfig FILE"
    )]
    Kubeconfig(String),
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
        let config = config(file, context).await.map_err(|error| OpenError::Kubeconfig(described(&error)))?;
        let server = shown_url(config.cluster_url.to_string().trim_end_matches('/'));
        let program = config.auth_info.exec.as_ref().and_then(|exec| exec.command.clone());
        let client = Client::try_from(config).map_err(|error| {
            OpenError::Kubeconfig(described(&error) + &program.as_deref().map(login_note).unwrap_or_default())
        })?;
        let version = match client.apiserver_version().await {
            Ok(version) => version.git_version,
            Err(kube::Error::Api(status)) if status.code == 401 => {
                return Err(OpenError::Unauthorized(server));
            }
            Err(error) => return Err(OpenError::Unreachable { server, why: described(&error) }),
        };
        let kube = Arc::new(RealKube::of_operator(client, server.clone()));
        Ok(Self {
            server,
            version,
            api: Api { kube: kube.clone(), objects: kube, clock: Arc::new(RealClock) },
        })
    }

    /// The version in kubeadm-config, or else the API server's. `None` if neither is a release.
    pub async fn release(&self) -> Option<KubernetesVersion> {
        let served = || self.version.split(['-', '+']).next()?.parse().ok();
        self.api.kube.kubeadm_config_version().await.ok().or_else(served)
    }

    /// Reads everything that `liftlock check` judges. `removed` is as in [`manifests::read`].
    pub async fn survey(&self, removed: &[String]) -> Survey {
        let api = &self.api;
        // This comes first, so that the survey's own requests do not count.
        let requested = api.kube.deprecated_apis_in_use().await.map_err(|error| error.to_string());
        let of_nodes = async {
            let nodes = api.kube.nodes().await;
            (crate::cluster(api, nodes.as_deref().unwrap_or_default()).await, nodes.err())
        };
        let ((mut facts, nodes_unread), configuration, webhooks, workloads, manifests) = futures::join!(
            of_nodes,
            api.configuration(),
            webhooks::single_node_webhooks(api),
            api.kube.workloads(),
            manifests::read(api, removed),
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
        }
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

async fn config(file: Option<&Path>, context: Option<&str>) -> Result<Config, KubeconfigError> {
    let kubeconfig = match file.map_or_else(usual_kubeconfig, Kubeconfig::read_from) {
        Err(error) if file.is_none() && context.is_none() => return Config::incluster().map_err(|_| error),
        read => read?,
    };
    let options = KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
    let proxies: Vec<_> =
        kubeconfig.clusters.iter().filter_map(|one| one.cluster.clone()?.proxy_url).collect();
    let contexts: Vec<_> = kubeconfig.contexts.iter().map(|context| context.name.clone()).collect();
    let mut config =
        Config::from_custom_kubeconfig(kubeconfig, &options).await.map_err(|error| match error {
            KubeconfigError::LoadContext(name) => {
                KubeconfigError::LoadContext(format!("{name} is none of {contexts:?}"))
            }
            error => error,
        })?;
    // kube compares `NO_PROXY` with the proxy's address instead of the server's.
    let is_own = proxies.iter().any(|proxy| proxy.parse().ok() == config.proxy_url);
    if !is_own && Matcher::from_env().intercept(&config.cluster_url).is_none() {
        config.proxy_url = None;
    }
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(3 * CONNECT_TIMEOUT);
    Ok(config)
}

/// Unlike kube, kubectl skips the files in `KUBECONFIG` that do not exist.
fn usual_kubeconfig() -> Result<Kubeconfig, KubeconfigError> {
    let listed = env::var_os("KUBECONFIG").unwrap_or_default();
    let mut files = env::split_paths(&listed).filter(|file| file.exists());
    let Some(first) = files.next() else { return Kubeconfig::read() };
    files.try_fold(Kubeconfig::read_from(first)?, |merged, file| merged.merge(Kubeconfig::read_from(file)?))
}
