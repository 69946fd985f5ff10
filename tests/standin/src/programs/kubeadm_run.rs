//! Carries out kubeadm's actions on a stand-in node and its cluster.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_model::rules::manifest::{MANIFESTS, setting, upgraded_kubelet_config};
use liftlock_model::rules::{Action, addons};
use liftlock_proto::argv::kubeadm_api_version;
use serde_json::{Value, json};

use super::api::{Api, Etcd};
use super::{Call, err, out};
use crate::fault::{Point, point};
use crate::node::NodeFacts;
use crate::objects::text;
use crate::release::Release;
use crate::systemd::{Ask, KUBELET, ask};

/// The `ConfigMap` kubeadm-config.
pub(super) const CONFIG: &str = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config";

/// The Node annotation that names the container runtime's socket.
pub(super) const CRI_SOCKET: &str = "kubeadm.alpha.kubernetes.io/cri-socket";

const PODS: &str = "/api/v1/namespaces/kube-system/pods";

/// How long kubeadm waits for the kubelet.
const LIMIT: Duration = Duration::from_mins(5);

/// A run of kubeadm.
pub(super) struct Run<'a> {
    call: &'a Call,
    pub(super) facts: NodeFacts,
    /// The host of an existing etcd member. kubeadm sends its requests to add or remove members to
    /// this host.
    pub(super) etcd: String,
    api: Option<Api>,
    /// The hashes of the static pods before their upgrade.
    hashes: BTreeMap<&'static str, String>,
    /// The manifests that kubeadm has moved, as pairs of current path and original path. If kubeadm
    /// fails, it moves them back.
    moved: Vec<(Utf8PathBuf, Utf8PathBuf)>,
}

impl<'a> Run<'a> {
    pub(super) fn new(call: &'a Call) -> Result<Self> {
        let facts = call.node.facts()?;
        let etcd = facts.address.to_string();
        Ok(Self { call, facts, etcd, api: None, hashes: BTreeMap::new(), moved: Vec::new() })
    }

    /// Returns an API client. The client authenticates with the node's own credentials.
    pub(super) fn api(&mut self) -> Result<&Api> {
        if self.api.is_none() {
            self.api = Some(Api::connect(&self.call.node)?);
        }
        self.api.as_ref().context("there is no connection")
    }

    /// Carries out the actions. If an action fails, moves the old static pod manifests back to
    /// their original paths.
    pub(super) fn carry_out(&mut self, actions: Vec<Action>) -> Result<()> {
        let done = actions.into_iter().try_for_each(|action| self.apply(action));
        if done.is_err() {
            for (from, to) in self.moved.iter().rev() {
                fs::rename(from, to)?;
            }
        }
        done
    }

    fn apply(&mut self, action: Action) -> Result<()> {
        let Call { node, root, .. } = self.call;
        let own_node = format!("/api/v1/nodes/{}", self.facts.name);
        match action {
            Action::Say(line) => out(line),
            Action::Warn(line) => err(line),
            Action::Fail(message) => bail!(message),
            Action::PullImages(images) => {
                for image in images {
                    let pulled = self.point(&Point::KubeadmImagePull);
                    pulled.with_context(|| format!("[ERROR ImagePull]: failed to pull image {image}"))?;
                    node.add_image(&image)?;
                }
            }
            Action::ReadHash(component) => {
                let pod = self.pod(component)?;
                let hash = hash(&pod).with_context(|| format!("{component} has no hash"))?;
                out(format_args!("Static pod: {component}-{} hash: {hash}", self.facts.name));
                self.hashes.insert(component, hash);
            }
            Action::MoveManifest(from, to) => {
                let component = from.file_stem().unwrap_or_default().to_owned();
                let [source, target] = [&from, &to].map(|path| node.at(path.as_str()));
                fs::rename(&source, &target)?;
                if from.starts_with(MANIFESTS) {
                    self.moved.push((target, source));
                    self.point(&Point::KubeadmBetweenRenames(component))?;
                } else {
                    self.point(&Point::KubeadmManifestReplaced(component))?;
                }
            }
            Action::AwaitStaticPod(component) => self.await_static_pod(component)?,
            Action::UploadConfiguration(release) => self.upload_configuration(release)?,
            Action::ApplyAddon(name, release) => {
                for (path, object) in addons::objects(name, release) {
                    self.api()?.put(&path, &object)?;
                }
            }
            Action::ForgetCriSocket => {
                self.api()?.put(&own_node, &json!({"metadata": {"annotations": {CRI_SOCKET: null}}}))?;
            }
            Action::RestartKubelet => _ = ask(root, &Ask::Restart(KUBELET.to_owned()))?,
            Action::StopKubelet => _ = ask(root, &Ask::Stop(KUBELET.to_owned()))?,
            Action::AddMember => Etcd::connect(&self.etcd, node)?.add(&self.facts)?,
            Action::RemoveMember => {
                let removed = Etcd::connect(&self.etcd, node).and_then(|mut etcd| etcd.remove(&self.facts));
                if let Err(error) = removed {
                    err(format_args!(
                        "W0101 00:00:00.000000 [reset] failed to remove etcd member: {error:#}, please manually remove this \
                         etcd member using etcdctl"
                    ));
                }
            }
            Action::AwaitNode { control_plane } => {
                self.point(&Point::KubeadmJoining)?;
                // kubeadm waits for the Node only if it must change the Node. It always changes the
                // Node of a control plane. Up to 1.33 it also changes the Node of a worker: it adds
                // an annotation with the CRI socket (see the feature gate `NodeLocalCRISocket`).
                if control_plane || !self.call.release("kubeadm")?.has_instance_config() {
                    self.wait("the kubelet to create its Node", |api| api.get(&own_node).ok())?;
                }
                if control_plane {
                    let role = "node-role.kubernetes.io/control-plane";
                    let taint = json!({"key": role, "effect": "NoSchedule"});
                    let mark = json!({"metadata": {"labels": {role: ""}}, "spec": {"taints": [taint]}});
                    self.api()?.put(&own_node, &mark)?;
                }
            }
            action => {
                if let Action::KeepManifests(_) = action {
                    self.moved.clear();
                }
                node.apply(&self.facts, &action)?;
            }
        }
        Ok(())
    }

    fn point(&self, at: &Point) -> Result<()> {
        std::thread::sleep(self.facts.delays.stage);
        point(&self.call.node, at).map_err(anyhow::Error::msg)
    }

    fn pod(&mut self, component: &str) -> Result<Value> {
        let path = format!("{PODS}/{component}-{}", self.facts.name);
        Ok(self.api()?.get(&path)?)
    }

    /// Calls `look` repeatedly with an API client until `look` returns a value. Returns that value,
    /// or fails after the time [`LIMIT`].
    fn wait<T>(&mut self, what: &str, look: impl Fn(&Api) -> Option<T>) -> Result<T> {
        let end = Instant::now() + LIMIT;
        loop {
            if let Some(seen) = self.api().ok().and_then(&look) {
                return Ok(seen);
            }
            if Instant::now() > end {
                bail!("timed out waiting for {what}");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until the kubelet runs the new static pod of a component. On a machine that joins the
    /// cluster, this is the component's first pod.
    fn await_static_pod(&mut self, component: &str) -> Result<()> {
        let (before, name) = (self.hashes.remove(component), self.facts.name.clone());
        let path = format!("{PODS}/{component}-{name}");
        let after = self.wait(&format!("the static pod {component}"), |api| {
            let pod = api.get(&path).ok().filter(|pod| text(pod, "/status/phase") == Some("Running"))?;
            hash(&pod).filter(|hash| Some(hash) != before.as_ref())
        })?;
        if let Some(before) = before {
            out(format_args!("Static pod: {component}-{name} hash: {before}"));
            out(format_args!("Static pod: {component}-{name} hash: {after}"));
            let pods = self.api()?.get(&format!("{PODS}?labelSelector=component%3D{component}"))?;
            let count = pods["items"].as_array().map_or(0, Vec::len);
            out(format_args!("[apiclient] Found {count} Pods for label selector component={component}"));
        }
        Ok(())
    }

    fn upload_configuration(&mut self, release: Release) -> Result<()> {
        let api = self.api()?;
        let map = api.get(CONFIG)?;
        let configuration = text(&map, "/data/ClusterConfiguration").unwrap_or_default();
        let kubelet = kubelet_configuration(api, configuration)?;
        let version = release.0.to_string();
        let fields =
            [("kubernetesVersion", version.as_str()), ("apiVersion", kubeadm_api_version(release.0))];
        let configuration = fields.into_iter().fold(configuration.to_owned(), |text, (field, value)| {
            let before = setting(configuration, field).unwrap_or_default();
            text.replace(&format!("{field}: {before}"), &format!("{field}: {value}"))
        });
        api.put(CONFIG, &json!({"data": {"ClusterConfiguration": configuration}}))?;
        let name = release.kubelet_config_map();
        let path = Utf8Path::new(CONFIG).with_file_name(&name);
        let data = json!({"kubelet": upgraded_kubelet_config(release, &kubelet)});
        api.put(path.as_str(), &json!({"kind": "ConfigMap", "metadata": {"name": name}, "data": data}))
    }
}

/// Reads the kubelet configuration from its `ConfigMap`. The name of the `ConfigMap` depends on the
/// Kubernetes version in `configuration`, which is kubeadm's `ClusterConfiguration`.
pub(super) fn kubelet_configuration(api: &Api, configuration: &str) -> Result<String> {
    let release = Release(setting(configuration, "kubernetesVersion").context("no version")?.parse()?);
    let path = Utf8Path::new(CONFIG).with_file_name(release.kubelet_config_map());
    // The kubelets' `ConfigMap` may be missing after an interrupted upgrade. An upgrade first
    // writes the new version to kubeadm-config, and only then creates the `ConfigMap` for that
    // version.
    let map = api.get(path.as_str()).unwrap_or_default();
    Ok(upgraded_kubelet_config(release, text(&map, "/data/kubelet").unwrap_or_default()))
}

/// Returns a static pod's hash from its mirror pod. The kubelet writes this hash into an annotation
/// of the mirror pod.
fn hash(pod: &Value) -> Option<String> {
    text(pod, "/metadata/annotations/kubernetes.io~1config.hash").map(str::to_owned)
}
