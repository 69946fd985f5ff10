//! A stand-in cluster that runs until it is dropped.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use camino::Utf8Path;
use liftlock_model::rules::addons;
use liftlock_model::rules::manifest::{CRI_SOCKET, cluster_configuration, kubelet_config, setting};
use liftlock_model::rules::membership::{AUTHORITY, Newcomer};
use liftlock_proto::not_raised::{EFFECT, KEY};
use liftlock_proto::version::KubernetesVersion;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::api::custom::Custom;
use crate::api::eviction::{condition, is_ready};
use crate::api::server::patch_node;
use crate::controllers::{Controllers, Workload, count_budgets};
use crate::cri::{Container, Runtime};
use crate::etcd::Ensemble;
use crate::kubelet::{Kubelet, Shared, status};
use crate::node::{Delays, NodeFacts, NodeTree, user_kubeconfig};
use crate::objects::{Key, Objects, merge, text};
use crate::packages::Repository;
use crate::pki::Authority;
use crate::release::Release;
use crate::runtime_package;
use crate::serve::{self, Running};
use crate::systemd::Systemd;

/// How often kubelets and controllers look for changes.
const TURN: Duration = Duration::from_millis(15);

/// The nodes and versions of a new cluster.
#[derive(Debug, Clone)]
pub struct Shape {
    /// How many control planes there are: `cp1`, `cp2`, …
    pub control_planes: usize,
    /// How many workers there are: `w1`, `w2`, …
    pub workers: usize,
    /// The version that the cluster runs.
    pub version: KubernetesVersion,
    /// The versions that the package repository offers, besides the cluster's current version.
    pub offered: Vec<KubernetesVersion>,
    /// The number of machines that have the Kubernetes packages but have not joined the cluster.
    /// Their names are `n1`, `n2`, …
    pub machines: usize,
    /// How long operations take.
    pub delays: Delays,
    /// Whether the nodes also have containerd's package, and a sandbox for rehearsals. Most tests need
    /// neither, and are quicker without.
    pub is_complete: bool,
}

impl Shape {
    /// A cluster with this many control planes and workers. The nodes run v1.30.4, and the package
    /// repository offers v1.31.2.
    pub fn new(control_planes: usize, workers: usize) -> Self {
        Self {
            control_planes,
            workers,
            version: KubernetesVersion::new(1, 30, 4),
            offered: vec![KubernetesVersion::new(1, 31, 2)],
            machines: 0,
            delays: Delays::default(),
            is_complete: false,
        }
    }
}

/// A machine of the cluster, and what runs on it.
#[derive(Debug)]
pub struct Machine {
    /// The machine's folder.
    pub tree: NodeTree,
    /// The machine's name, address and role.
    pub facts: NodeFacts,
    /// The machine's systemd.
    pub systemd: Systemd,
    /// The machine's container runtime.
    pub runtime: Runtime,
    _systemd: Running,
    _runtime: Running,
}

/// See [`Shape::is_complete`].
fn complete<'a>(
    repository: &Utf8Path,
    machines: impl Iterator<Item = &'a Machine>,
    objects: &Objects,
) -> Result<()> {
    runtime_package::offer(repository)?;
    for Machine { tree, .. } in machines {
        runtime_package::install(tree)?;
        // The agent takes this program as the sign of a sandbox.
        fs::write(tree.programs().join("setpriv"), "")?;
        std::os::unix::fs::symlink("/usr/bin/env", tree.programs().join("env"))?;
    }
    for group in ["", "apps"] {
        let labels = json!({"kube-aggregator.kubernetes.io/automanaged": "onstart"});
        let service = json!({"metadata": {"labels": labels}, "spec": {"group": group, "version": "v1"}});
        objects.put(&Key::new("apiservices", "", &format!("v1.{group}")), service);
    }
    Ok(())
}

/// A running cluster. It stops when it is dropped; the caller deletes its folder.
#[derive(Debug)]
pub struct Cluster {
    // Declared first, so that these tasks are dropped before the nodes that they read.
    _turns: Running,
    _balancer: Running,
    machines: BTreeMap<String, Machine>,
    /// The objects of the API.
    pub objects: Objects,
    /// etcd's members.
    pub etcd: Ensemble,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    kubelets: BTreeMap<String, Kubelet>,
    controllers: Controllers,
}

impl Cluster {
    /// Creates a cluster in an empty folder and starts it. `program` is the stand-in binary.
    pub async fn start(folder: &Utf8Path, program: &Utf8Path, shape: &Shape) -> Result<Self> {
        let (balancer, subnet) = free_subnet()?;
        let release = Release(shape.version);
        let versions: Vec<String> = std::iter::once(&shape.version)
            .chain(&shape.offered)
            .map(|version| Release(*version).package_version())
            .collect();
        let repository = folder.join("repository");
        Repository::create(&repository, &versions)?;
        let authorities = folder.join("authorities");
        Authority::create("kubernetes", &authorities, "ca")?;
        Authority::create("front-proxy-ca", &authorities, "front-proxy-ca")?;
        Authority::create("etcd-ca", &authorities.join("etcd"), "ca")?;
        fs::write(authorities.join("sa.key"), "the key that signs service account tokens\n")?;
        fs::write(authorities.join("sa.pub"), "the key that verifies service account tokens\n")?;

        let [a, b, c] = subnet;
        let facts: Vec<NodeFacts> = (0..shape.control_planes)
            .map(|index| (true, "cp", 11, index))
            .chain((0..shape.workers).map(|index| (false, "w", 101, index)))
            .chain((0..shape.machines).map(|index| (false, "n", 201, index)))
            .map(|(control_plane, kind, first, index)| {
                let last = u8::try_from(first + index).context("too many nodes for one subnet")?;
                Ok(NodeFacts {
                    name: format!("{kind}{}", index + 1),
                    address: Ipv4Addr::new(a, b, c, last),
                    load_balancer: Ipv4Addr::new(a, b, c, 10),
                    control_plane,
                    repository: repository.clone(),
                    delays: shape.delays,
                })
            })
            .collect::<Result<_>>()?;

        let objects = Objects::default();
        let control_planes = facts.iter().filter(|facts| facts.control_plane);
        let etcd =
            Ensemble::new(objects.clone(), control_planes.map(|facts| (facts.name.clone(), facts.address)));
        let shared = Shared { objects: objects.clone(), etcd: etcd.clone() };
        let mut machines = BTreeMap::new();
        let mut kubelets = BTreeMap::new();
        let mut members = Vec::new();
        let configuration = cluster_configuration(release, "local:\n    dataDir: /var/lib/etcd");
        for facts in facts {
            let tree = NodeTree::new(folder.join("nodes").join(&facts.name));
            tree.create(program, &facts, release)?;
            if !facts.name.starts_with('n') {
                members.extend(facts.control_plane.then(|| facts.node()));
                let newcomer = Newcomer {
                    node: facts.node(),
                    control_plane: facts.control_plane,
                    release,
                    configuration: configuration.clone(),
                    kubelet_config: kubelet_config(release),
                    members: members.clone(),
                    authority: AUTHORITY.into(),
                };
                tree.join(&facts, &newcomer)?;
                put_node(&objects, &facts, release);
            }
            let (systemd, systemd_task) = Systemd::start(&tree)?;
            let runtime = Runtime::new(tree.clone());
            let runtime_task = serve::unix(&tree.runtime_socket(), runtime.router(release.has_cri_v1()))?;
            let kubelet =
                Kubelet::new(tree.clone(), facts.clone(), shared.clone(), systemd.clone(), runtime.clone());
            kubelets.insert(facts.name.clone(), kubelet);
            let machine =
                Machine { tree, systemd, runtime, _systemd: systemd_task, _runtime: runtime_task, facts };
            machines.insert(machine.facts.name.clone(), machine);
        }
        for (name, data) in [
            ("kubeadm-config", json!({"ClusterConfiguration": configuration})),
            (&release.kubelet_config_map(), json!({"kubelet": kubelet_config(release)})),
        ] {
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {}, "data": data});
            objects.put(&Key::new("configmaps", "kube-system", name), map);
        }
        put_addons(&objects, release, shape.control_planes + shape.workers);
        if shape.is_complete {
            complete(&repository, machines.values(), &objects)?;
        }
        let state = Arc::new(Mutex::new(State { kubelets, controllers: Controllers::default() }));
        let cluster = Self {
            _turns: Running::spawn(turns(Arc::clone(&state), objects.clone())),
            _balancer: Running::spawn(balance(balancer, Arc::clone(&state))),
            machines,
            objects,
            etcd,
            state,
        };
        cluster.wait_until_ready().await?;
        // Start CoreDNS only after all nodes are Ready. Otherwise both of its pods would run on the
        // first Ready node.
        cluster.add_workload(Workload {
            name: "coredns".to_owned(),
            namespace: "kube-system".to_owned(),
            replicas: 2,
            image: release.image("coredns", release.registry()),
            on_control_planes: true,
        });
        let limit = Duration::from_secs(30);
        cluster.wait_for("CoreDNS", limit, |cluster| cluster.lowest_ready("coredns") == Some(2)).await?;
        Ok(cluster)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A node's machine.
    pub fn machine(&self, node: &str) -> Result<&Machine> {
        self.machines.get(node).with_context(|| format!("the stand-in cluster has no node {node}"))
    }

    /// All machines, sorted by name.
    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values()
    }

    /// Runs a workload. Its pods get the label `app`, whose value is the workload's name.
    pub fn add_workload(&self, workload: Workload) {
        self.lock().controllers.add(workload);
    }

    /// While `slowly` is true, the new pods of this workload run but do not become ready.
    pub fn set_starting_slowly(&self, workload: &str, slowly: bool) {
        let slow = &mut self.lock().controllers.starting_slowly;
        if slowly {
            slow.insert(workload.to_owned());
        } else {
            slow.remove(workload);
        }
    }

    /// Adds a disruption budget for a workload in the namespace `default`. The budget requires at
    /// least `min_available` ready pods.
    pub fn add_budget(&self, workload: &str, min_available: usize) {
        let budget = json!({
            "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {},
            "spec": {"minAvailable": min_available, "selector": {"matchLabels": {"app": workload}}},
        });
        self.objects.put(&Key::new("poddisruptionbudgets", "default", workload), budget);
        count_budgets(&self.objects);
    }

    /// Removes a workload's disruption budget.
    pub fn remove_budget(&self, workload: &str) {
        self.objects.remove(&Key::new("poddisruptionbudgets", "default", workload));
    }

    /// Runs a pod without a controller on `node`, in the namespace `default`. If the pod is
    /// deleted, nothing recreates it.
    pub fn add_unmanaged_pod(&self, name: &str, node: &str) {
        self.add_pod(name, node, &json!([]));
    }

    fn add_pod(&self, name: &str, node: &str, owners: &Value) {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"ownerReferences": owners},
            "spec": {"nodeName": node, "containers": [{"name": name, "image": "example.com/tool:1"}]},
            "status": status(true),
        });
        self.objects.put(&Key::new("pods", "default", name), pod);
    }

    /// Runs a `DaemonSet` pod on `node`, in the namespace `default`. A drain does not evict such a
    /// pod.
    pub fn add_daemon_pod(&self, name: &str, node: &str) {
        let owner = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": name, "uid": name, "controller": true});
        self.add_pod(name, node, &json!([owner]));
    }

    /// Deletes a pod of the namespace `default`.
    pub fn remove_pod(&self, name: &str) {
        self.objects.remove(&Key::new("pods", "default", name));
    }

    /// Sets how many of the two `CoreDNS` pods the Deployment reports as ready.
    pub fn set_dns(&self, ready: u32) {
        self.objects.update(&Key::new("deployments", "kube-system", "coredns"), |deployment| {
            deployment["status"]["readyReplicas"] = json!(ready);
        });
    }

    /// The image of one of kubeadm's add-ons: `coredns` or `kube-proxy`.
    pub fn addon_image(&self, name: &str) -> Option<String> {
        let kind = if name == "coredns" { "deployments" } else { "daemonsets" };
        let workload = self.objects.get(&Key::new(kind, "kube-system", name))?;
        addons::image(&workload).map(str::to_owned)
    }

    /// Creates or updates the objects in these manifests. An object without a namespace is stored
    /// as cluster-scoped.
    pub fn apply(&self, manifests: &str) -> Result<()> {
        for mut manifest in serde_saphyr::from_str_multiple::<Value, Vec<Value>>(manifests)? {
            let part = |pointer: &str| text(&manifest, pointer).unwrap_or_default();
            let resource = format!("{}s", part("/kind").to_ascii_lowercase());
            let key = Key::of(&resource, &manifest);
            let (group, version) = part("/apiVersion").split_once('/').unwrap_or_default();
            let Some(custom) = Custom::find(&self.objects, group, version, &resource) else {
                self.objects.put(&key, manifest);
                continue;
            };
            let applied = match self.objects.get(&key) {
                None => custom.create(&self.objects, &key, manifest),
                Some(known) => {
                    manifest["metadata"]["resourceVersion"] = known["metadata"]["resourceVersion"].clone();
                    custom.update(&self.objects, &key, manifest, false)
                }
            };
            applied.map_err(|refused| anyhow!(refused.message))?;
        }
        Ok(())
    }

    /// Returns a kubeconfig for `user`. Its server address is that of the load balancer in front of
    /// the API servers.
    pub fn kubeconfig(&self, user: &str) -> Result<String> {
        let first = self.machines().find(|machine| machine.facts.control_plane);
        let first = first.context("the stand-in cluster has no control plane")?;
        let authority = Authority::load(&first.tree.at("/etc/kubernetes/pki"), "ca")?;
        user_kubeconfig(first.facts.load_balancer, &authority, user, "")
    }

    /// Cordons or uncordons a node, as an operator does with kubectl.
    pub fn cordon(&self, node: &str, cordoned: bool) {
        self.objects.update(&Key::new("nodes", "", node), |node| {
            patch_node(node, &json!({"spec": {"unschedulable": cordoned.then_some(true)}}));
        });
    }

    /// Labels a node.
    pub fn label(&self, node: &str, key: &str, value: &str) {
        self.objects.update(&Key::new("nodes", "", node), |node| {
            merge(node, &json!({"metadata": {"labels": {key: value}}}));
        });
    }

    /// Sets a Node's Ready condition, as the node lifecycle controller does when a kubelet stops
    /// reporting.
    pub fn set_ready(&self, node: &str, ready: bool) {
        let ready = if ready { "True" } else { "Unknown" };
        self.objects.update(&Key::new("nodes", "", node), |node| {
            node["status"]["conditions"] = json!([{"type": "Ready", "status": ready}]);
        });
    }

    /// Whether a node is cordoned.
    pub fn is_cordoned(&self, node: &str) -> bool {
        self.node(node).pointer("/spec/unschedulable") == Some(&json!(true))
    }

    /// Gives a node a taint, as an operator does with kubectl.
    pub fn taint(&self, node: &str, taint: &Value) {
        self.objects.update(&Key::new("nodes", "", node), |node| {
            let taints = node.pointer("/spec/taints").and_then(Value::as_array).cloned().unwrap_or_default();
            node["spec"]["taints"] = taints.into_iter().chain([taint.clone()]).collect();
        });
    }

    /// The names of the nodes that have Liftlock's taint. This taint marks a node as not upgraded
    /// yet.
    pub fn not_raised(&self) -> Vec<String> {
        let nodes = self.objects.list("nodes", None);
        let marked = nodes.iter().filter(|node| is_marked(node));
        marked.filter_map(|node| text(node, "/metadata/name")).map(str::to_owned).collect()
    }

    /// The Node object with this name.
    pub fn node(&self, node: &str) -> Value {
        self.objects.get(&Key::new("nodes", "", node)).unwrap_or_default()
    }

    /// The kubelet version that this node's Node object reports.
    pub fn kubelet_version(&self, node: &str) -> String {
        text(&self.node(node), "/status/nodeInfo/kubeletVersion").unwrap_or_default().to_owned()
    }

    /// The `ConfigMap` kubeadm-config.
    pub fn kubeadm_config(&self) -> Value {
        self.objects.get(&Key::new("configmaps", "kube-system", "kubeadm-config")).unwrap_or_default()
    }

    /// `kubernetesVersion` in kubeadm-config.
    pub fn kubeadm_config_version(&self) -> String {
        let map = self.kubeadm_config();
        let configuration = text(&map, "/data/ClusterConfiguration").unwrap_or_default();
        setting(configuration, "kubernetesVersion").unwrap_or_default().to_owned()
    }

    /// The containers that run on a node.
    pub fn containers(&self, node: &str) -> Vec<Container> {
        self.machines.get(node).map_or_default(|machine| machine.runtime.containers())
    }

    /// The lowest number of ready pods that a workload has had. The measurement starts the first
    /// time that all of the workload's pods are ready.
    pub fn lowest_ready(&self, workload: &str) -> Option<usize> {
        self.lock().controllers.lowest_ready(workload)
    }

    /// If `broken` is true, prevents a static pod on `node` from running, even if its manifest is
    /// valid. If `broken` is false, allows the pod to run again.
    pub fn set_broken(&self, node: &str, component: &str, broken: bool) {
        if let Some(kubelet) = self.lock().kubelets.get_mut(node) {
            kubelet.set_broken(component, broken);
        }
    }

    /// Returns a flag that a test can set. While the flag is true, a newly started kubelet on this
    /// node does not report its version.
    pub fn hold_report(&self, node: &str) -> Result<Arc<AtomicBool>> {
        let state = self.lock();
        let kubelet =
            state.kubelets.get(node).with_context(|| format!("the stand-in cluster has no node {node}"))?;
        Ok(kubelet.hold_report())
    }

    /// Stops every API server, or allows them to run again.
    pub fn set_api_gone(&self, gone: bool) {
        for kubelet in self.lock().kubelets.values_mut() {
            kubelet.set_broken("kube-apiserver", gone);
        }
    }

    /// Waits until a condition of the cluster holds. Fails if this takes longer than `limit`.
    pub async fn wait_for(
        &self,
        what: &str,
        limit: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<()> {
        let end = tokio::time::Instant::now() + limit;
        while !condition(self) {
            if tokio::time::Instant::now() > end {
                bail!("waited {limit:?} for {what} in the simulated cluster");
            }
            tokio::time::sleep(TURN).await;
        }
        Ok(())
    }

    async fn wait_until_ready(&self) -> Result<()> {
        self.wait_for("every Node and pod to be ready", Duration::from_secs(30), |cluster| {
            let ready = cluster.objects.list("nodes", None).iter().all(|node| condition(node, "Ready"));
            let pods = cluster.objects.list("pods", None);
            ready && !pods.is_empty() && pods.iter().all(is_ready) && {
                cluster.lock().kubelets.values().filter(|kubelet| kubelet.serves()).count()
                    == cluster.etcd.members().len()
            }
        })
        .await
    }
}

/// Whether a Node carries Liftlock's taint for nodes that are not upgraded yet.
pub fn is_marked(node: &Value) -> bool {
    let taints = node.pointer("/spec/taints").and_then(Value::as_array);
    taints.into_iter().flatten().any(|taint| *taint == json!({"key": KEY, "effect": EFFECT}))
}

/// Runs the kubelets and the controllers in a loop. In most iterations they have nothing to do.
async fn turns(state: Arc<Mutex<State>>, objects: Objects) {
    let mut interval = tokio::time::interval(TURN);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut settled = None;
    loop {
        interval.tick().await;
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        let State { kubelets, controllers } = &mut *state;
        let api = kubelets.values().any(Kubelet::serves);
        controllers.lead(&objects, api);
        let seen = (api, objects.noticed(), controllers.workloads(), controllers.starting_slowly.len());
        let noticed = kubelets.values_mut().map(Kubelet::notices).filter(|noticed| *noticed).count() > 0;
        if !noticed && settled == Some(seen) {
            continue;
        }
        // If a kubelet's `sync` fails, the next iteration of this loop tries again. It can fail
        // because an address is still in use, or because a certificate is only half-written.
        let done = kubelets.values_mut().map(|kubelet| kubelet.sync(api)).filter(Result::is_err).count() == 0;
        if api {
            controllers.sync(&objects);
        }
        settled = done.then_some(seen);
    }
}

/// Hands each connection to one of the running API servers, round-robin. Closes the connection if
/// no API server runs.
async fn balance(listener: TcpListener, state: Arc<Mutex<State>>) {
    let mut turn = 0_usize;
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            continue;
        };
        let running: Vec<_> = {
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            state.kubelets.values().filter_map(Kubelet::api).collect()
        };
        turn = turn.wrapping_add(1);
        if let Some(server) = turn.checked_rem(running.len()).and_then(|index| running.get(index)) {
            _ = server.try_send(stream);
        }
    }
}

/// Finds an unused subnet of 127.0.0.0/8. Each simulated cluster reserves its subnet by listening
/// on the address `.10` in that subnet.
fn free_subnet() -> Result<(TcpListener, [u8; 3])> {
    let seed = u64::from(std::process::id())
        ^ u64::try_from(jiff::Timestamp::now().as_nanosecond() & 0xffff_ffff).unwrap_or_default();
    for attempt in 0..64_u64 {
        let number = seed.wrapping_add(attempt).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        let subnet = [127, 64 + number[0] % 64, number[1]];
        if let Ok(listener) = serve::bind(Ipv4Addr::new(subnet[0], subnet[1], subnet[2], 10), 6443) {
            return Ok((listener, subnet));
        }
    }
    bail!(
        "cannot listen on port 6443 at any address in 127.64.0.0/10. The simulated cluster needs Linux, where all these are loopback addresses"
    )
}

/// Creates a Node object as a kubelet would. Also creates the kube-proxy pod that the `DaemonSet`
/// would start on this node.
pub(crate) fn put_node(objects: &Objects, facts: &NodeFacts, release: Release) {
    let mut node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {
            "labels": {"kubernetes.io/hostname": facts.name, "kubernetes.io/os": "linux"},
            "annotations": {"kubeadm.alpha.kubernetes.io/cri-socket": CRI_SOCKET},
        },
        "spec": {},
        "status": {
            "addresses": [{"type": "InternalIP", "address": facts.address}],
            "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "False"}],
            "nodeInfo": {
                "kubeletVersion": release.0.to_string(), "architecture": "amd64",
                "containerRuntimeVersion": release.container_runtime(),
            },
        },
    });
    if release.has_instance_config() {
        node["metadata"]["annotations"] = json!({});
    }
    if facts.control_plane {
        let mut roles = vec!["node-role.kubernetes.io/control-plane"];
        if release.0.minor < 24 {
            roles.push("node-role.kubernetes.io/master");
        }
        for role in &roles {
            node["metadata"]["labels"][role] = json!("");
        }
        node["spec"]["taints"] = json!([{"key": roles.last(), "effect": "NoSchedule"}]);
    }
    objects.put(&Key::new("nodes", "", &facts.name), node);
    let proxy = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "labels": {"k8s-app": "kube-proxy"},
            "ownerReferences": [{
                "apiVersion": "apps/v1", "kind": "DaemonSet", "name": "kube-proxy", "uid": "kube-proxy",
                "controller": true, "blockOwnerDeletion": true,
            }],
        },
        "spec": {
            "nodeName": facts.name, "hostNetwork": true,
            "containers": [{"name": "kube-proxy", "image": release.image("kube-proxy", release.registry())}],
        },
        "status": status(false),
    });
    objects.put(&Key::new("pods", "kube-system", &format!("kube-proxy-{}", facts.name)), proxy);
}

/// Creates kubeadm's add-ons, without their pods.
fn put_addons(objects: &Objects, release: Release, nodes: usize) {
    let dns = json!({
        "spec": {"replicas": 2},
        "status": {"replicas": 2, "readyReplicas": 2, "availableReplicas": 2, "updatedReplicas": 2},
    });
    let proxies = json!({
        "status": {
            "desiredNumberScheduled": nodes, "updatedNumberScheduled": nodes, "numberReady": nodes,
            "numberAvailable": nodes,
        },
    });
    for (name, resource, counts) in [("coredns", "deployments", dns), ("kube-proxy", "daemonsets", proxies)] {
        let [(_, settings), (_, mut workload)] = addons::objects(name, release);
        merge(&mut workload, &counts);
        objects.put(&Key::new("configmaps", "kube-system", name), settings);
        objects.put(&Key::new(resource, "kube-system", name), workload);
    }
}
