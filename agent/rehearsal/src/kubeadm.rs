//! Lets kubeadm render a node's files from the cluster's configuration.
//!
//! `kubeadm upgrade` needs the real API server, and on all but one node it renders the old version
//! until the first control plane is upgraded. The phases of `kubeadm init` use the same code.

use camino::Utf8PathBuf;
use liftlock_agent_host::sandbox::Program;
use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_agent_node::edits::{Edits, Patch, diff, unedited};
use liftlock_agent_node::kubeadm_config::{self, ClusterConfiguration};
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_agent_node::yaml;
use liftlock_proto::argv;
use liftlock_proto::image::tag;
use liftlock_proto::name::NodeName;
use liftlock_proto::rehearsal::{API_SERVER, Target};
use liftlock_proto::v1::RehearsalCheck;
use liftlock_proto::version::KubernetesVersion;
use serde_json::{Value, json};

use crate::complaint::Suspects;
use crate::stage::{Attempt, Stage, Trouble, in_sandbox, judge, on_node, passed};

const KUBEADM: &str = "kubeadm";

/// What one kubeadm has rendered.
pub(crate) struct Files {
    /// The path of this kubeadm, or its name if it is the installed one.
    pub(crate) kubeadm: String,
    /// The path of its configuration.
    pub(crate) configuration: Utf8PathBuf,
    folder: Utf8PathBuf,
}

impl Files {
    /// A rendered file, such as `etcd.yaml`.
    pub(crate) async fn read(&self, stage: &Stage<'_>, name: &str) -> HostResult<Option<String>> {
        stage.sandbox.find(&self.folder, name).await
    }
}

/// The node's files, as the target's kubeadm and as today's kubeadm render them.
pub(crate) struct Rendered {
    pub(crate) version: KubernetesVersion,
    /// Whether this is an undo. kubeadm then rewrites neither the kubelet's files nor the add-ons.
    pub(crate) goes_back: bool,
    /// The target's files, with the patches that the upgrade will use.
    pub(crate) future: Files,
    /// The files of the installed kubeadm without patches; `None` if it has failed.
    pub(crate) baseline: Option<Files>,
    /// Whether the installed kubeadm is of the minor that has written the node's manifests.
    is_baseline_current: bool,
    pub(crate) cluster: ClusterConfiguration,
}

impl Rendered {
    /// The baseline, if every difference from it is an operator's edit.
    pub(crate) fn current_baseline(&self) -> Option<&Files> {
        self.baseline.as_ref().filter(|_| self.is_baseline_current)
    }

    pub(crate) fn check(&self) -> RehearsalCheck {
        passed(KUBEADM, format!("{} renders the node's files", self.version))
    }
}

/// Renders the files, or returns the check that says why kubeadm has failed.
pub(crate) async fn render(
    stage: &Stage<'_>,
    node: &NodeName,
    target: Target,
) -> HostResult<Result<Rendered, RehearsalCheck>> {
    stage.announce(KUBEADM);
    let host = stage.host;
    let installed = host.packages.binary_version(KUBEADM).await?;
    let input = Input::read(host, node, target).await?;
    let running = StaticPod::read(host.files.as_ref(), &host.layout, API_SERVER).await?;
    let running = running.and_then(|pod| tag(&pod.image)?.parse::<KubernetesVersion>().ok());
    let goes_back = running.max(host.packages.binary_version("kubelet").await.ok()) > Some(target.version);
    let manifests = match running {
        Some(running) => Some(unedited::differences(host, installed, running).await?.unwrap_or_default()),
        None => target.role.is_control_plane().then(Vec::new),
    };
    let running = running.filter(|running| diff::uncheckable_reason(installed, *running).is_none());
    let patches = Edits::find(host, installed, manifests.as_deref()).await?.unwrap_or_default().patches;

    let baseline = input.render(stage, "baseline", KUBEADM.to_owned(), installed, &[]).await;
    let future = async {
        let kubeadm = unpacked(stage, KUBEADM, target.version).await?;
        input.render(stage, "future", kubeadm, target.version, &patches).await
    };
    Ok(match future.await {
        Ok(future) => Ok(Rendered {
            version: target.version,
            goes_back,
            future,
            baseline: baseline.ok(),
            is_baseline_current: running.is_some(),
            cluster: ClusterConfiguration::read(host).await?,
        }),
        Err(trouble) => {
            let mut suspects = Suspects::default();
            suspects.add_fields(&input.cluster, "", kubeadm_config::NAME);
            Err(judge(KUBEADM, trouble, &suspects, async { baseline.map(drop) }).await)
        }
    })
}

/// The path of kubeadm or the kubelet in this version. Unpacks the program unless it is installed.
pub(crate) async fn unpacked(stage: &Stage<'_>, name: &str, version: KubernetesVersion) -> Attempt<String> {
    let (packages, folder) = (&stage.host.packages, in_sandbox(name));
    if packages.binary_version(name).await.ok() == Some(version) {
        return Ok(name.to_owned());
    }
    let unpack = on_node(packages.unpack_command(name, version, &folder).await?);
    stage.succeeds(&unpack).await.map_err(|trouble| Trouble::Hindered(trouble.into_reason()))?;
    Ok(folder.join("usr/bin").join(name).into_string())
}

/// The text under `key` in a `ConfigMap` of kube-system; `None` if there is none.
async fn config_map_text(host: &Host, name: &str, key: &str) -> HostResult<Option<String>> {
    let Some(map) = host.kube.config_map(name).await? else { return Ok(None) };
    let map: Value = yaml::parse(&format!("the ConfigMap {name}"), map.as_bytes())?;
    Ok(map.get("data").and_then(|data| data.get(key)?.as_str()).map(str::to_owned))
}

/// What `kubeadm upgrade` would read from the cluster.
struct Input {
    init: Value,
    cluster: Value,
    /// The configurations of the kubelet and of kube-proxy.
    components: Vec<String>,
    phases: Vec<&'static [&'static str]>,
}

impl Input {
    async fn read(host: &Host, node: &NodeName, target: Target) -> HostResult<Self> {
        let map = host.kube.config_map("kubeadm-config").await?.unwrap_or_default();
        let mut cluster: serde_json::Map<String, Value> = kubeadm_config::parse(&map)?;
        // `kubeadm init` refuses a gate of its own that is gone, but `kubeadm upgrade` only warns.
        cluster.remove("featureGates");
        let kubelet = config_map_text(host, "kubelet-config", "kubelet").await?;
        let mut components = vec![kubelet.ok_or_else(|| HostError::Malformed {
            what: "cannot render the kubelet's configuration".to_owned(),
            why: "the ConfigMap kubelet-config is missing".to_owned(),
        })?];
        let mut phases: Vec<&[&str]> = vec![&["kubelet-start"]];
        if target.role.is_control_plane() {
            components.extend(config_map_text(host, "kube-proxy", "config.conf").await?);
            phases.extend([&["control-plane", "all"] as &[&str], &["etcd", "local"]]);
        } else {
            // A worker has the CA's certificate but not its key, which kubeadm would take for an
            // external CA that lacks the control plane's certificates.
            cluster.insert("certificatesDir".to_owned(), in_sandbox("no-certificates").as_str().into());
        }
        let mut init =
            kubeadm_config::init_configuration(host, node.as_str(), cluster.get("apiVersion")).await?;
        if let Some(registration) = init.get_mut("nodeRegistration").and_then(Value::as_object_mut) {
            registration.insert("criSocket".to_owned(), json!(host.runtime.endpoint().await?.url));
        }
        Ok(Self { init, cluster: cluster.into(), components, phases })
    }

    /// `name` is a folder of the sandbox.
    async fn render(
        &self,
        stage: &Stage<'_>,
        name: &str,
        kubeadm: String,
        version: KubernetesVersion,
        patches: &[Patch],
    ) -> Attempt<Files> {
        let (sandbox, folder) = (&stage.sandbox, in_sandbox(name));
        let (mut init, mut cluster) = (self.init.clone(), self.cluster.clone());
        for patch in patches {
            sandbox
                .append(&folder.join("patches").join(patch.file_name()), patch.content().as_bytes())
                .await?;
        }
        if let Some((init, cluster)) = init.as_object_mut().zip(cluster.as_object_mut()) {
            cluster.insert("kubernetesVersion".to_owned(), version.to_string().into());
            if !patches.is_empty() {
                init.insert("patches".to_owned(), json!({"directory": folder.join("patches")}));
            }
        }
        let documents = [vec![init.to_string(), cluster.to_string()], self.components.clone()].concat();
        let configuration = folder.join("kubeadm.yaml");
        sandbox.append(&configuration, documents.join("\n---\n").as_bytes()).await?;
        for phase in &self.phases {
            let argv = argv::kubeadm_render(&kubeadm, phase, configuration.as_str());
            let environment = vec![("KUBEADM_INIT_DRYRUN_DIR".to_owned(), folder.to_string())];
            stage.succeeds(&Program { environment, ..on_node(argv) }).await?;
        }
        Ok(Files { kubeadm, configuration, folder })
    }
}
