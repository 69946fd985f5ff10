//! A stand-in kubelet. It runs the containers of static pods and of the pods that are bound to its
//! node, and reports the status of its Node.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::Result;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::api::eviction::{condition, is_ready, is_terminating};
use crate::api::server::ApiServer;
use crate::cluster::put_node;
use crate::cri::{Container, Runtime};
use crate::etcd::Ensemble;
use crate::manifest::{image_of, pod_uid, tag};
use crate::node::{NodeFacts, NodeTree};
use crate::objects::{Key, Objects, now, text};
use crate::pki::server_config;
use crate::release::{Release, STATIC_PODS, version_of_package};
use crate::runtime_package;
use crate::serve::{self, Running};
use crate::systemd::{KubeletService, Systemd};

/// The state that all kubelets of a cluster share.
#[derive(Debug, Clone)]
pub struct Shared {
    /// The objects of the API.
    pub objects: Objects,
    /// etcd's members.
    pub etcd: Ensemble,
}

/// A node's kubelet, and what it runs.
#[derive(Debug)]
pub struct Kubelet {
    tree: NodeTree,
    facts: NodeFacts,
    shared: Shared,
    systemd: Systemd,
    runtime: Runtime,
    static_pods: BTreeMap<&'static str, StaticPod>,
    api_pods: BTreeMap<String, Pending>,
    api: Option<Backend>,
    etcd: Option<Running>,
    etcd_answers: Arc<AtomicBool>,
    reported_starts: u32,
    report_at: Option<Instant>,
    broken: Vec<String>,
    held: Arc<AtomicBool>,
    noticed: Option<Noticed>,
    /// The minor version that the kubelet had when it started the current static pods.
    minor: Option<u16>,
    /// The time at which the kubelet will stop the containers that the previous kubelet version
    /// started. `None` unless the kubelet's minor version has changed.
    ///
    /// The `u32` is the kubelet's start count when the time was set. If the kubelet restarts, the
    /// wait begins again.
    looks_at: Option<(u32, Instant)>,
}

/// Everything that a stand-in kubelet watches besides the Kubernetes API. If this state is
/// unchanged, the kubelet has nothing to do.
#[derive(Debug, PartialEq, Eq)]
struct Noticed {
    service: KubeletService,
    broken: Vec<String>,
    held: bool,
    joined: bool,
    /// The name, size, inode and modification time of each manifest.
    manifests: Vec<(std::ffi::OsString, u64, u64, i64, i64)>,
}

/// A running API server, as the load balancer sees it.
#[derive(Debug)]
struct Backend {
    connections: mpsc::Sender<tokio::net::TcpStream>,
    _server: Running,
}

#[derive(Debug)]
struct StaticPod {
    image: String,
    /// The pod's uid. The mirror pod's annotation `kubernetes.io/config.hash` contains it.
    hash: String,
    ready_at: Instant,
    /// The time at which the container started. `None` if it does not run yet.
    since_ns: Option<i64>,
}

/// A pod that the kubelet will start or remove later.
#[derive(Debug)]
struct Pending {
    starts: bool,
    at: Instant,
}

impl Kubelet {
    /// Creates the kubelet of a node. The kubelet runs one iteration of its loop at each call of
    /// [`Kubelet::sync`].
    pub fn new(tree: NodeTree, facts: NodeFacts, shared: Shared, systemd: Systemd, runtime: Runtime) -> Self {
        Self {
            tree,
            facts,
            shared,
            systemd,
            runtime,
            static_pods: BTreeMap::new(),
            api_pods: BTreeMap::new(),
            api: None,
            etcd: None,
            etcd_answers: Arc::default(),
            reported_starts: 0,
            report_at: None,
            broken: Vec::new(),
            held: Arc::default(),
            noticed: None,
            minor: None,
            looks_at: None,
        }
    }

    /// If `broken` is true, prevents a static pod's container from running, even if its manifest is
    /// valid. If `broken` is false, allows the container to run again.
    pub fn set_broken(&mut self, component: &str, broken: bool) {
        self.broken.retain(|known| known != component);
        if broken {
            self.broken.push(component.to_owned());
        }
    }

    /// Returns a flag that a test can set. While the flag is true, a newly started kubelet does not
    /// report its version.
    pub fn hold_report(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.held)
    }

    /// The channel that passes connections from the load balancer to this node's API server. `None`
    /// if the API server is not running.
    pub fn api(&self) -> Option<mpsc::Sender<tokio::net::TcpStream>> {
        self.api.as_ref().map(|backend| backend.connections.clone())
    }

    /// Whether this node's API server runs and its etcd answers.
    pub fn serves(&self) -> bool {
        self.api.is_some() && self.etcd_answers.load(Ordering::Acquire)
    }

    /// Returns whether [`Kubelet::sync`] has work to do. It has work if something has changed, or
    /// if a pod is still starting or stopping.
    pub fn notices(&mut self) -> bool {
        let folder = fs::read_dir(self.tree.at("/etc/kubernetes/manifests")).into_iter().flatten().flatten();
        let mut manifests: Vec<_> = folder
            .filter_map(|entry| {
                let about = entry.metadata().ok()?;
                Some((entry.file_name(), about.size(), about.ino(), about.mtime(), about.mtime_nsec()))
            })
            .collect();
        manifests.sort();
        let (service, broken) = (self.systemd.kubelet(), self.broken.clone());
        let (held, joined) = (self.held.load(Ordering::Acquire), self.has_joined());
        let noticed = Some(Noticed { service, broken, held, joined, manifests });
        let stopped = self.runtime.take_stopped();
        self.static_pods.retain(|component, _| !stopped.iter().any(|name| name == component));
        let changed = noticed != self.noticed || !stopped.is_empty();
        self.noticed = noticed;
        let starting = self.static_pods.values().any(|running| running.since_ns.is_none());
        let scheduled = self.report_at.is_some() || self.looks_at.is_some();
        changed || starting || scheduled || !self.api_pods.is_empty()
    }

    /// Runs one iteration of the kubelet's loop. `api` is true if an API server can be reached.
    pub fn sync(&mut self, api: bool) -> Result<()> {
        let now = Instant::now();
        if self.systemd.kubelet().running.is_none() && !self.has_joined() {
            // The node is not in the cluster, for example after `kubeadm reset`. Remove its
            // containers, as `kubeadm reset` does.
            self.static_pods.clear();
            self.api_pods.clear();
            self.lose();
        }
        if self.systemd.kubelet().running.is_none() {
            self.shared.objects.remove(&self.own_answer());
        }
        if self.systemd.kubelet().running.is_some() && self.has_joined() {
            self.sync_static_pods(now);
            if api {
                self.sync_mirror_pods();
                self.sync_bound_pods(now);
                self.report(now);
            }
        }
        // Call `run_api` even if `run_etcd` fails, for example because etcd's address is still in
        // use. An old API server must be stopped in any case.
        let (etcd, api) = (self.run_etcd(), self.run_api());
        self.runtime.set_containers(self.containers());
        etcd.and(api)
    }

    /// Sets the Node's Ready condition to Unknown, as the node lifecycle controller does when a
    /// kubelet has stopped permanently.
    fn lose(&self) {
        let key = Key::new("nodes", "", &self.facts.name);
        if self.shared.objects.get(&key).is_some_and(|node| condition(&node, "Ready")) {
            self.shared.objects.update(&key, |node| {
                node["status"]["conditions"] =
                    json!([{"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"}]);
            });
        }
    }

    /// Whether the node has joined the cluster. Before that, its kubelet has no credentials and
    /// cannot run.
    fn has_joined(&self) -> bool {
        self.tree.at("/etc/kubernetes/kubelet.conf").exists()
    }

    /// The key under which the stand-in cluster stores the list of this kubelet's pods. While the
    /// kubelet runs, clients can read the list through the subresource `nodes/proxy`.
    fn own_answer(&self) -> Key {
        Key::new("nodes/proxy", "", &self.facts.name)
    }

    /// Returns the minor version of the kubelet that started the current static pods.
    ///
    /// After an upgrade to a new minor version, the kubelet first reports its Node's status and
    /// then replaces every static pod. This function returns the old version until the old
    /// containers are stopped.
    fn minor(&mut self, now: Instant) -> u16 {
        let service = self.systemd.kubelet();
        let own = service.running.as_deref().and_then(version_of_package).map_or(0, |version| version.minor);
        let known = if self.static_pods.is_empty() { own } else { *self.minor.get_or_insert(own) };
        if known == own {
            (self.minor, self.looks_at) = (Some(own), None);
            return own;
        }
        let pending = self.looks_at.filter(|(starts, _)| *starts == service.starts);
        let (_, at) = *self
            .looks_at
            .insert(pending.unwrap_or((service.starts, now + self.facts.delays.container_start * 4)));
        if now >= at {
            (self.minor, self.looks_at) = (Some(own), None);
            return own;
        }
        known
    }

    /// Stores the kubelet's own pod list: the static pods that should run. The kubelet computes
    /// each pod's uid from its manifest.
    fn say_what_is_wanted(&self, wanted: &BTreeMap<&'static str, String>) {
        let service = self.systemd.kubelet();
        let Some(own) = service.running.as_deref().and_then(version_of_package) else { return };
        let items = wanted.iter().map(|(component, manifest)| {
            let name = format!("{component}-{}", self.facts.name);
            let uid = pod_uid(manifest.as_bytes(), own.minor);
            json!({"metadata": {"namespace": "kube-system", "name": name, "uid": uid}})
        });
        let items = Value::Array(items.collect());
        let key = self.own_answer();
        if self.shared.objects.get(&key).is_none_or(|stored| stored["items"] != items) {
            self.shared.objects.put(&key, json!({"kind": "PodList", "apiVersion": "v1", "items": items}));
        }
    }

    fn sync_static_pods(&mut self, now: Instant) {
        let minor = self.minor(now);
        let wanted: BTreeMap<&'static str, String> = STATIC_PODS
            .into_iter()
            .filter(|component| !self.broken.iter().any(|broken| broken == component))
            .filter_map(|component| {
                Some((component, fs::read_to_string(self.tree.manifest(component)).ok()?))
            })
            .filter(|(_, manifest)| image_of(manifest).is_some())
            .collect();
        self.say_what_is_wanted(&wanted);
        let hash = |manifest: &String| pod_uid(manifest.as_bytes(), minor);
        self.static_pods.retain(|component, pod| wanted.get(component).map(hash).as_ref() == Some(&pod.hash));
        for (component, manifest) in &wanted {
            let pod = self.static_pods.entry(*component).or_insert_with(|| {
                let image = image_of(manifest).unwrap_or_default().to_owned();
                _ = self.tree.add_image(&image);
                let ready_at = now + self.facts.delays.container_start;
                StaticPod { image, hash: hash(manifest), ready_at, since_ns: None }
            });
            if pod.since_ns.is_none() && now >= pod.ready_at {
                pod.since_ns = Some(start_ns());
            }
        }
    }

    fn running(&self, component: &str) -> Option<&StaticPod> {
        self.static_pods.get(component).filter(|pod| pod.since_ns.is_some())
    }

    fn run_etcd(&mut self) -> Result<()> {
        let etcd =
            self.running("etcd").map(|pod| tag(&pod.image).split('-').next().unwrap_or_default().to_owned());
        if etcd.is_none() {
            self.etcd = None;
        } else if self.etcd.is_none() {
            let pki = self.tree.at("/etc/kubernetes/pki/etcd");
            let config = server_config(
                &pki.join("server.crt"),
                &pki.join("server.key"),
                &pki.join("ca.crt"),
                false,
                &["h2"],
            )?;
            let listener = serve::bind(self.facts.address, 2379)?;
            let router = self.shared.etcd.router(self.facts.address);
            self.etcd = Some(serve::tls(listener, None, config, router));
        }
        self.shared.etcd.set_running(&self.facts.name, self.facts.address, etcd.as_deref());
        self.etcd_answers.store(etcd.is_some() && self.shared.etcd.has_quorum(), Ordering::Release);
        Ok(())
    }

    fn run_api(&mut self) -> Result<()> {
        let api = self.running("kube-apiserver").and_then(|pod| tag(&pod.image).parse().ok());
        match api {
            None => self.api = None,
            Some(version) if self.api.is_none() => {
                let pki = self.tree.at("/etc/kubernetes/pki");
                let config = server_config(
                    &pki.join("apiserver.crt"),
                    &pki.join("apiserver.key"),
                    &pki.join("ca.crt"),
                    true,
                    &["http/1.1"],
                )?;
                let server = ApiServer {
                    release: Release(version),
                    objects: self.shared.objects.clone(),
                    etcd: Arc::clone(&self.etcd_answers),
                };
                let (connections, from_balancer) = mpsc::channel(64);
                let listener = serve::bind(self.facts.address, 6443)?;
                let server = serve::tls(listener, Some(from_balancer), config, server.router());
                self.api = Some(Backend { connections, _server: server });
            }
            Some(_) => {}
        }
        Ok(())
    }

    fn sync_mirror_pods(&self) {
        let name = |component: &str| format!("{component}-{}", self.facts.name);
        for (component, static_pod) in &self.static_pods {
            let key = Key::new("pods", "kube-system", &name(component));
            let pod = mirror_pod(&self.facts.name, component, static_pod);
            match self.shared.objects.get(&key) {
                None => _ = self.shared.objects.put(&key, pod),
                // A changed static pod gets a new mirror pod, with another uid.
                Some(known)
                    if text(&known, "/metadata/annotations/kubernetes.io~1config.hash")
                        != Some(&static_pod.hash) =>
                {
                    self.shared.objects.remove(&key);
                    self.shared.objects.put(&key, pod);
                }
                Some(_) => {
                    _ = self.shared.objects.update(&key, |known| known["status"] = pod["status"].clone());
                }
            }
        }
        for pod in self.shared.objects.list("pods", Some("kube-system")) {
            let own = text(&pod, "/spec/nodeName") == Some(&self.facts.name);
            let mirror = pod.pointer("/metadata/annotations/kubernetes.io~1config.mirror").is_some();
            let component = text(&pod, "/metadata/labels/component").unwrap_or_default();
            if own && mirror && !self.static_pods.contains_key(component) {
                self.shared.objects.remove(&Key::new("pods", "kube-system", &name(component)));
            }
        }
    }

    fn bound_pods(&self) -> Vec<Value> {
        let mut pods = self.shared.objects.list("pods", None);
        pods.retain(|pod| {
            text(pod, "/spec/nodeName") == Some(&self.facts.name)
                && pod.pointer("/metadata/annotations/kubernetes.io~1config.mirror").is_none()
        });
        pods
    }

    fn sync_bound_pods(&mut self, now: Instant) {
        let delays = self.facts.delays;
        for pod in self.bound_pods() {
            let part = |pointer| text(&pod, pointer).unwrap_or_default().to_owned();
            let key = Key::of("pods", &pod);
            let starts = !is_terminating(&pod);
            if starts && (is_ready(&pod) || part("/status/phase") != "Pending") {
                continue;
            }
            let uid = part("/metadata/uid");
            let at = now + if starts { delays.container_start } else { delays.pod_grace };
            let pending = self.api_pods.entry(uid.clone()).or_insert(Pending { starts, at });
            if pending.starts != starts {
                *pending = Pending { starts, at };
            }
            if now < pending.at {
                continue;
            }
            self.api_pods.remove(&uid);
            if starts {
                self.shared.objects.update(&key, |pod| pod["status"] = status(true));
            } else {
                self.shared.objects.remove(&key);
            }
        }
    }

    /// Writes the kubelet's version into its Node, a short time after the kubelet has restarted.
    fn report(&mut self, now: Instant) {
        let service = self.systemd.kubelet();
        let Some(version) = service.running.as_deref().and_then(version_of_package) else {
            return;
        };
        if service.starts == self.reported_starts || self.held.load(Ordering::Acquire) {
            return;
        }
        let at = *self.report_at.get_or_insert(now + self.facts.delays.container_start);
        if now < at {
            return;
        }
        let key = Key::new("nodes", "", &self.facts.name);
        if self.shared.objects.get(&key).is_none() {
            // A kubelet registers its Node when it starts. At first the Node is not marked as a
            // control plane, because kubeadm adds that role later.
            let facts = NodeFacts { control_plane: false, ..self.facts.clone() };
            put_node(&self.shared.objects, &facts, Release(version));
        }
        let reported = self.shared.objects.update(&key, |node| {
            node["status"]["nodeInfo"]["kubeletVersion"] = json!(version.to_string());
            if let Some(running) = runtime_package::running(&self.tree) {
                node["status"]["nodeInfo"]["containerRuntimeVersion"] =
                    json!(format!("containerd://{running}"));
            }
            node["status"]["conditions"] = json!([{
                "type": "Ready", "status": "True", "reason": "KubeletReady",
                "message": "kubelet is posting ready status", "lastHeartbeatTime": self::now(),
            }]);
        });
        if reported.is_some() {
            self.reported_starts = service.starts;
            self.report_at = None;
        }
    }

    fn containers(&self) -> Vec<Container> {
        let mut containers = Vec::new();
        for (component, pod) in &self.static_pods {
            if let Some(created_at_ns) = pod.since_ns {
                containers.push(Container {
                    name: (*component).to_owned(),
                    pod: format!("{component}-{}", self.facts.name),
                    namespace: "kube-system".to_owned(),
                    uid: pod.hash.clone(),
                    image: pod.image.clone(),
                    created_at_ns,
                });
            }
        }
        let bound = if self.has_joined() { self.bound_pods() } else { Vec::new() };
        for pod in bound.iter().filter(|pod| is_ready(pod)) {
            let part = |pointer| text(pod, pointer).unwrap_or_default().to_owned();
            containers.push(Container {
                name: part("/spec/containers/0/name"),
                pod: part("/metadata/name"),
                namespace: part("/metadata/namespace"),
                uid: part("/metadata/uid"),
                image: part("/spec/containers/0/image"),
                created_at_ns: 1,
            });
        }
        containers
    }
}

fn mirror_pod(node: &str, component: &str, pod: &StaticPod) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "labels": {"component": component, "tier": "control-plane"},
            "annotations": {
                "kubernetes.io/config.hash": pod.hash,
                "kubernetes.io/config.mirror": pod.hash,
                "kubernetes.io/config.source": "file",
            },
            "ownerReferences": [{
                "apiVersion": "v1", "kind": "Node", "name": node, "uid": node, "controller": true,
            }],
        },
        "spec": {
            "nodeName": node, "hostNetwork": true,
            "containers": [{"name": component, "image": pod.image}],
        },
        "status": status(pod.since_ns.is_some()),
    })
}

/// A pod's `status` field: running and ready if `ready` is true, and otherwise pending.
pub fn status(ready: bool) -> Value {
    let (phase, ready) = if ready { ("Running", "True") } else { ("Pending", "False") };
    json!({"phase": phase, "conditions": [{"type": "Ready", "status": ready}]})
}

/// The time at which a container claims to have started. After an API server's start, agents give its
/// clients minutes to reconnect. Here they need none, and the tests run in real time.
fn start_ns() -> i64 {
    let earlier = jiff::SignedDuration::from_mins(3);
    i64::try_from(jiff::Timestamp::now().as_nanosecond() - earlier.as_nanos()).unwrap_or(i64::MAX)
}
