//! The state of the simulated cluster, and the events that change it over time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use liftlock_agent_node::addons::Addons;
use liftlock_agent_node::hook_commands::Hooks;
use liftlock_agent_node::redeploy::replacement::Replacement;
use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;

use super::Shape;
use super::cluster::{Cluster, Pod};
use super::fault::{Fault, Faults, SnapshotFault, Watch};
use super::machine::{BACK_OFF, Clients, Machine, Package};
use super::redeploy::Replacing;
use crate::rules::addons::{self, ADDONS};
use crate::rules::manifest;
use crate::rules::release::{Release, STATIC_PODS};

/// How long the kubelet needs to notice a changed manifest. A container needs the same time to
/// start.
const STATIC_POD_DELAY: Duration = Duration::from_millis(800);
/// How long the kubelet takes to stop a static pod after its manifest has disappeared. The pod
/// stops even if the manifest reappears during this time.
const REMOVED_POD: Duration = Duration::from_secs(4);
/// The delay before the kubelet starts a new etcd pod. The kubelet first tries to delete the old
/// mirror pod, but the API server cannot delete it while etcd is down. The kubelet gives up after
/// this time.
const MIRROR_POD: Duration = Duration::from_secs(34);
/// The delay before the kubelet starts a new controller-manager or scheduler. The kubelet first
/// polls the old container, and only the second poll shows that the container has stopped. A real
/// kubelet needs 10 to 15 s. The simulated delay is shorter, because the tests wait for it
/// thousands of times.
const SECOND_CHECK: Duration = Duration::from_secs(5);
/// How long the mirror pod of a new API server stays in the phase `Pending`. The phase changes only
/// after the kubelet has re-established its watch on pods. A real kubelet needs 20 to 45 s for
/// this. The simulated delay is shorter, to keep the tests fast.
const BROKEN_WATCH: Duration = Duration::from_secs(4);
/// The time between a kubelet's start and its first status report.
const REPORT_DELAY: Duration = Duration::from_secs(5);
/// How long a newly started kubelet leaves containers running that it does not recognise, such as
/// static pods started by a kubelet of another minor version. It stops them only after its node has
/// been Ready for some time.
const UNKNOWN_CONTAINERS: Duration = Duration::from_secs(8);
/// The wall-clock time at which the simulated monotonic clock is 0: 2026-11-21T15:00:07Z, in
/// milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_795_273_207_000;

/// Something that happens in the simulated cluster at a scheduled time.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    /// The kubelet checks its manifests.
    LookAtManifests(String),
    /// The kubelet looks for orphaned containers, which belong to none of its pods.
    LookAtContainers(String),
    /// Stops a static pod's container, because the kubelet found the pod's manifest missing. The
    /// last field is the container's creation time. This time identifies the container, so the
    /// event cannot stop a newer container of the same pod.
    StopContainer(String, String, Duration),
    /// A static pod's container starts.
    StartContainer(String, String),
    /// The kubelet reports its node's status.
    Report(String),
    /// A pod becomes ready.
    PodReady(String),
    /// A pod has terminated.
    PodGone(String),
}

/// The state of the simulated cluster.
#[derive(Clone)]
pub struct World {
    now: Duration,
    events: BTreeMap<(Duration, u64), Event>,
    /// The times at which waiting futures must be woken.
    wakes: BTreeSet<Duration>,
    numbers: u64,
    wakers: Vec<Waker>,
    faults: Faults,
    watch: Option<Arc<dyn Watch>>,
    machines: BTreeMap<String, Machine>,
    /// The state that the API server reports.
    pub cluster: Cluster,
    /// The defect that the next snapshots of etcd will have, if any.
    pub snapshot_fault: Option<SnapshotFault>,
    /// The active alarms of etcd.
    pub etcd_alarms: Vec<String>,
    /// Whether each member of an external etcd runs. Empty if kubeadm runs etcd.
    pub external_etcd: Vec<bool>,
    /// The nodes whose detour has closed itself, because no other machine could connect to it.
    pub closed_detours: BTreeSet<String>,
    /// The time until which the Kubernetes API is unavailable.
    pub api_is_away_until: Duration,
    /// The time at which the rolling update of kube-proxy ends. From then on, every node runs its
    /// new kube-proxy pod.
    pub kube_proxies_roll_until: Duration,
    /// Kubernetes versions in the package repositories, oldest first.
    pub offered: Vec<KubernetesVersion>,
    /// How many milliseconds each node's wall clock is ahead. Lists only the nodes whose clock is
    /// wrong.
    pub wall_clock_off_by: BTreeMap<String, i64>,
    /// The settings for replacing a node's whole system. All nodes have the same settings.
    pub redeploy: Option<Arc<Replacement>>,
    /// The section `[addons]` of the agent's configuration. It is the same on all nodes.
    pub addons: Arc<Addons>,
    /// `[hooks]` in the configuration of all nodes.
    pub hooks: Arc<Hooks>,
    /// The behaviour of the simulated command that replaces a node's system.
    pub replacing: Replacing,
    /// The options by which drains are advised if no coordinator runs.
    pub policy: Policy,
    /// How long a pod needs to start.
    pub pod_start: Duration,
    /// The apps that have lost their last ready pod while another one was starting.
    pub outages: BTreeSet<String>,
}

/// A text snapshot of a node and its cluster, with one line for each file or object. Tests compare
/// these snapshots to check rollbacks. Pods, updates and the agent's own files are left out, because a
/// rollback does not restore them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Picture(BTreeMap<String, String>);

impl Picture {
    /// Lists the differences between two states of a node, with one line for each file or object
    /// that differs.
    pub fn differences(&self, other: &Self) -> Vec<String> {
        let things: BTreeSet<&String> = self.0.keys().chain(other.0.keys()).collect();
        let differs = things.into_iter().filter(|thing| self.0.get(*thing) != other.0.get(*thing));
        differs
            .map(|thing| format!("{thing}: {:?}, not {:?}", self.0.get(thing), other.0.get(thing)))
            .collect()
    }
}

impl World {
    pub(super) fn new(shape: Shape) -> Self {
        let mut world = Self {
            now: Duration::from_secs(1000),
            events: BTreeMap::new(),
            wakes: BTreeSet::new(),
            numbers: 0,
            wakers: Vec::new(),
            faults: Faults::default(),
            watch: None,
            offered: [shape.version, shape.offered].into(),
            wall_clock_off_by: BTreeMap::new(),
            redeploy: None,
            addons: Arc::default(),
            hooks: Arc::default(),
            replacing: Replacing::default(),
            policy: Policy::default(),
            pod_start: Duration::from_secs(2),
            outages: BTreeSet::new(),
            machines: BTreeMap::new(),
            cluster: Cluster::new(shape.version),
            snapshot_fault: None,
            etcd_alarms: Vec::new(),
            external_etcd: Vec::new(),
            closed_detours: BTreeSet::new(),
            api_is_away_until: Duration::ZERO,
            kube_proxies_roll_until: Duration::ZERO,
        };
        for addon in ADDONS {
            world.cluster.apply_addon(addon, Release(shape.version));
        }
        for number in 1..=shape.control_planes {
            world.join(format!("cp{number}"), true, shape.version);
        }
        for number in 1..=shape.workers {
            world.join(format!("w{number}"), false, shape.version);
        }
        world
    }

    /// Adds a node. The node is in the same state as after `kubeadm init` or `kubeadm join`.
    pub fn join(&mut self, name: String, control_plane: bool, version: KubernetesVersion) {
        let mut machine = blank(&name, version);
        for action in self.newcomer(&name, control_plane).join() {
            machine.carry_out(&action, Duration::ZERO);
        }
        machine.page_cache.sync_all();
        machine.boot();
        machine.start_kubelet(Duration::ZERO);
        for component in STATIC_PODS {
            let container = machine.container(component, Duration::ZERO);
            machine.containers.extend(container.map(|container| (component.to_owned(), container)));
        }
        self.cluster.join(&name, control_plane, version);
        self.machines.insert(name, machine);
    }

    /// Adds a machine that belongs to no cluster. Its kubeadm, kubelet and kubectl have the given
    /// version.
    pub fn add_machine(&mut self, name: &str, version: KubernetesVersion) {
        let mut machine = blank(name, version);
        machine.boot();
        self.machines.insert(name.to_owned(), machine);
    }

    /// Creates the Node of a machine, as its kubelet does. The Node is not Ready before the
    /// kubelet's first report.
    pub(super) fn register(&mut self, node: &str, control_plane: bool) {
        let Some(kubelet) = self.machines.get(node).and_then(|machine| machine.kubelet) else { return };
        self.cluster.join(node, control_plane, kubelet.version);
        if let Some(object) = self.cluster.nodes.get_mut(node) {
            object.ready = false;
        }
        self.report_soon(node);
        self.place_pods();
    }

    /// Moves etcd to machines outside the cluster (`etcd.external` in kubeadm-config).
    pub fn run_etcd_elsewhere(&mut self) {
        self.cluster.etcd_members.clear();
        self.external_etcd = vec![true; 3];
        for machine in self.machines.values_mut() {
            machine.containers.remove("etcd");
            for path in [manifest::path("etcd"), "/var/lib/etcd".into(), "/etc/kubernetes/pki/etcd".into()] {
                machine.disk.remove_tree(&path);
            }
        }
    }

    /// The monotonic time.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// The current time on a node's wall clock, in milliseconds since the Unix epoch.
    pub fn unix_ms(&self, node: &str) -> u64 {
        self.unix_ms_at(node, self.now)
    }

    /// The time that a node's wall clock shows at the monotonic time `at`, in milliseconds since
    /// the Unix epoch.
    pub(super) fn unix_ms_at(&self, node: &str, at: Duration) -> u64 {
        let off_by = self.wall_clock_off_by.get(node).copied().unwrap_or_default();
        (EPOCH_MS + u64::try_from(at.as_millis()).unwrap_or_default()).saturating_add_signed(off_by)
    }

    /// Sets the observer that sees every change from now on.
    pub fn watch(&mut self, watch: Arc<dyn Watch>) {
        self.watch = Some(watch);
    }

    /// The machines of all nodes.
    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values()
    }

    /// The machine of a node, if it exists.
    pub fn machine(&self, node: &str) -> Option<&Machine> {
        self.machines.get(node)
    }

    /// Changes a node's machine directly, not through its agent.
    pub fn change<T>(&mut self, node: &str, change: impl FnOnce(&mut Machine) -> T) -> Option<T> {
        let result = self.machines.get_mut(node).map(change);
        self.look_at_manifests(node);
        result
    }

    /// The names of all changes that have been made to `node` so far.
    pub fn changes<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a str> {
        self.faults.changes(node)
    }

    /// The current state of a node and its cluster. `None` if the node does not exist.
    pub fn picture(&self, node: &str) -> Option<Picture> {
        let machine = self.machines.get(node)?;
        let ours = [
            "/etc/kubernetes/tmp/",
            "/var/lib/liftlock/",
            "/proc/",
            "/run/",
            "/boot/",
            super::redeploy::PERSISTENT,
        ];
        let ours = |path: &str| {
            ours.iter().any(|folder| path.starts_with(folder)) || path.contains(super::etcd::KEY_FILES)
        };
        let files = machine.disk.files().filter(|(path, _)| !ours(path)).map(|(path, file)| {
            (path.clone(), format!("{:o} {}", file.mode, String::from_utf8_lossy(&file.content)))
        });
        let packages = machine.packages.iter().map(|(name, package)| (name.clone(), format!("{package:?}")));
        let containers = machine
            .containers
            .iter()
            .map(|(name, container)| (format!("container {name}"), container.image.clone()));
        let others = [
            ("kubelet", format!("{:?}", machine.kubelet.map(|kubelet| kubelet.version))),
            ("damaged", format!("{:?}", (&machine.torn_packages, &machine.torn_images))),
            ("Node", format!("{:?}", self.cluster.nodes.get(node))),
            ("runtime", format!("{:?}", machine.runtime)),
            ("kubeadm-config", self.cluster.version.to_string()),
            ("etcd.local.imageTag", format!("{:?}", self.cluster.etcd_pin)),
        ];
        let others = others.map(|(name, value)| (name.to_owned(), value));
        let stored = self.cluster.stored.lines().map(|(path, line)| {
            let is_of = |addon: &&str| [addons::config_map(addon), addons::workload(addon)].contains(&path);
            let addon = ADDONS.into_iter().find(is_of);
            (addon.map_or_else(|| path.clone(), |addon| format!("{addon}: {path}")), line)
        });
        Some(Picture(files.chain(packages).chain(containers).chain(others).chain(stored).collect()))
    }

    /// Whether etcd has a quorum and at least one API server runs.
    pub fn api_is_up(&self) -> bool {
        let runs = |component: &str| {
            let has = |machine: &&Machine| machine.powered && machine.containers.contains_key(component);
            self.machines.values().filter(has).count()
        };
        let members = self.cluster.etcd_members.len();
        self.now >= self.api_is_away_until
            && runs("kube-apiserver") > 0
            && (members == 0 || runs("etcd") > members / 2)
    }

    /// Whether `component` will have a leader at the time `at`, if nothing else happens until then.
    pub(super) fn is_led_at(&self, component: &str, at: Duration) -> bool {
        self.api_is_up() && self.machines.values().any(|machine| machine.works_at(component, at))
    }

    pub(super) fn inject(&mut self, node: &str, nth: usize, fault: Fault) {
        self.faults.arm(node, nth, fault);
    }

    pub(super) fn struck(&self) -> Option<String> {
        self.faults.struck()
    }

    /// Call this before each change on a node. The function counts the change. If a fault is
    /// planned for this change, the function injects the fault and returns it. The caller must then
    /// skip the change.
    pub(super) fn before(&mut self, node: &str, change: &str) -> Option<Fault> {
        let seen = self.watch.clone().and_then(|watch| watch.before(self, node, change));
        let fault = seen.or_else(|| self.faults.before(node, change));
        if let Some(fault) = fault {
            self.strike(node, fault);
        }
        fault
    }

    /// Kills a node's agent or cuts the node's power, depending on `fault`.
    pub fn strike(&mut self, node: &str, fault: Fault) {
        let Some(machine) = self.machines.get_mut(node) else { return };
        match fault {
            Fault::AgentDies => machine.agent_is_dead = true,
            Fault::PowerFails => {
                machine.agent_is_dead = true;
                machine.lose_unsynced(self.now);
                machine.powered = false;
                machine.kubelet = None;
                machine.containers.clear();
                machine.lingering.clear();
                machine.units.clear();
                if let Some(object) = self.cluster.nodes.get_mut(node) {
                    object.ready = false;
                }
            }
            Fault::Fails | Fault::ChildDies => return,
        }
        (machine.clients, machine.etcd_clients) = (Clients::Here, Clients::Here);
    }

    pub(super) fn restart(&mut self, node: &str) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(node) else { return };
        machine.agent_is_dead = false;
        if !machine.powered {
            (machine.powered, machine.booted_at) = (true, now);
            machine.boot();
            machine.start_kubelet(now);
            self.report_soon(node);
            self.look_at_manifests(node);
        }
    }

    pub(super) fn machine_mut(&mut self, node: &str) -> Option<&mut Machine> {
        self.machines.get_mut(node)
    }

    /// Schedules the kubelet's next check of its manifests, if something has changed.
    pub(super) fn look_at_manifests(&mut self, node: &str) {
        let Some(machine) = self.machines.get(node) else { return };
        let (changed, removed) = (!machine.out_of_date().is_empty(), machine.without_manifest());
        if changed {
            self.schedule(STATIC_POD_DELAY, Event::LookAtManifests(node.to_owned()));
        }
        for (component, created) in removed {
            let stop = Event::StopContainer(node.to_owned(), component.to_owned(), created);
            self.schedule(REMOVED_POD, stop);
        }
    }

    pub(super) fn restart_kubelet(&mut self, node: &str) {
        let now = self.now;
        if let Some(machine) = self.machines.get_mut(node) {
            machine.start_kubelet(now);
        }
        self.report_soon(node);
        self.look_at_manifests(node);
        self.schedule(UNKNOWN_CONTAINERS, Event::LookAtContainers(node.to_owned()));
    }

    fn report_soon(&mut self, node: &str) {
        self.schedule(REPORT_DELAY, Event::Report(node.to_owned()));
    }

    /// Marks a pod as terminating. Its controller starts another one.
    pub(super) fn end_pod(&mut self, uid: &str) {
        let Some(pod) = self.cluster.pods.get_mut(uid) else { return };
        if pod.state.terminating {
            return;
        }
        pod.state.terminating = true;
        let (grace, successor) = (pod.grace, pod.clone());
        self.schedule(grace, Event::PodGone(uid.to_owned()));
        let alive = |pod: &&Pod| pod.app == successor.app && !pod.state.terminating && pod.node.is_some();
        let mut others = self.cluster.pods.values().filter(alive).peekable();
        if successor.ready && others.peek().is_some() && others.all(|pod| !pod.ready) {
            self.outages.insert(successor.app.clone());
        }
        if successor.state.controller.is_some() && !successor.state.finished && !successor.detached {
            self.replace_pod(successor);
        }
    }

    /// Starts a pod like this one.
    pub(super) fn replace_pod(&mut self, old: Pod) {
        let uid = format!("{}-{}", old.app, self.numbered());
        let mut pod = Pod { node: None, ready: false, detached: false, ..old };
        pod.state.terminating = false;
        pod.state.name.clone_from(&uid);
        pod.state.uid.clone_from(&uid);
        self.cluster.pods.insert(uid, pod);
        self.place_pods();
    }

    /// Assigns pending pods to nodes.
    pub(super) fn place_pods(&mut self) {
        for uid in self.cluster.place_pods() {
            self.schedule(self.pod_start, Event::PodReady(uid));
        }
    }

    /// Makes the simulated clock pause at the time `at`, so that waiting futures can run.
    pub fn wake_at(&mut self, at: Duration) {
        self.wakes.insert(at);
    }

    pub(super) fn wake_on_change(&mut self, waker: &Waker) {
        self.wakers.push(waker.clone());
    }

    /// A new unique number.
    pub(super) fn numbered(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Stops a container. A running kubelet restarts it shortly afterwards.
    ///
    /// Stopping the API server also lets the new etcd start, as on a real node. There, the kubelet
    /// waits for the API server to delete etcd's old mirror pod, and stopping the server ends that
    /// wait.
    pub(super) fn end_container(&mut self, node: &str, name: &str) {
        if let Some(machine) = self.machines.get_mut(node) {
            machine.containers.remove(name);
            for clients in [&mut machine.clients, &mut machine.etcd_clients] {
                if name == "kube-apiserver" && *clients == Clients::Leaving {
                    *clients = Clients::Elsewhere;
                }
            }
        }
        let waited = (name == "kube-apiserver").then_some("etcd");
        for name in std::iter::once(name).chain(waited) {
            self.schedule(STATIC_POD_DELAY, Event::StartContainer(node.to_owned(), name.to_owned()));
        }
    }

    /// Simulates the kubelet's reaction to a deleted mirror pod: the kubelet checks at once whether
    /// it can start the static pod.
    pub(super) fn look_at_static_pod(&mut self, node: &str, pod: &str) {
        if let Some(component) = pod.strip_suffix(&format!("-{node}")) {
            self.schedule(STATIC_POD_DELAY, Event::StartContainer(node.to_owned(), component.to_owned()));
        }
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        self.numbers += 1;
        self.events.insert((self.now + after, self.numbers), event);
    }

    /// Advances time to the next event. Returns `false` if there is none.
    pub fn advance(&mut self) -> bool {
        let next = self.events.first_key_value().map(|((at, _), _)| *at);
        match (next, self.wakes.first().copied()) {
            (None, None) => return false,
            (Some(at), wake) if wake.is_none_or(|wake| at < wake) => {
                self.now = self.now.max(at);
                if let Some((_, event)) = self.events.pop_first() {
                    self.happen(event);
                }
            }
            (_, wake) => {
                self.now = self.now.max(wake.unwrap_or_default());
                self.wakes.pop_first();
            }
        }
        for waker in self.wakers.drain(..) {
            waker.wake();
        }
        true
    }

    fn happen(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::LookAtManifests(node) => self.happen_to_static_pods(&node),
            Event::LookAtContainers(node) => {
                if let Some(kubelet) =
                    self.machines.get_mut(&node).and_then(|machine| machine.kubelet.as_mut())
                {
                    kubelet.has_looked = true;
                }
                self.happen_to_static_pods(&node);
            }
            Event::StopContainer(node, component, created) => {
                let container =
                    self.machines.get(&node).and_then(|machine| machine.containers.get(&component));
                if container.is_some_and(|container| container.created == created) {
                    self.end_container(&node, &component);
                }
            }
            Event::StartContainer(node, component) => {
                let Some(machine) = self.machines.get_mut(&node) else { return };
                // This event can be scheduled twice. Start the container only if it is not running
                // yet.
                if !machine.containers.contains_key(&component)
                    && let Some(mut container) = machine.container(&component, now)
                    && !machine.backing_off.contains_key(&component)
                {
                    if let Some(error) = machine.error_at_start(&component, &container.image) {
                        machine.backing_off.insert(component, error);
                        return;
                    }
                    if component == "kube-apiserver" {
                        machine.watches_pods_from = machine.watches_pods_from.max(now + BROKEN_WATCH);
                        container.pending_until = machine.watches_pods_from;
                        self.wakes.extend([container.pending_until, now + BACK_OFF]);
                    }
                    machine.containers.insert(component, container);
                }
            }
            Event::Report(node) => {
                let up = self.api_is_up();
                let machine = self.machines.get(&node).filter(|machine| !machine.kubelet_crashes);
                let Some(kubelet) = machine.and_then(|machine| machine.kubelet) else { return };
                match self.cluster.nodes.get_mut(&node) {
                    // The machine is still joining and has no Node yet, so ignore this report. The
                    // kubelet reports again after it has created the Node.
                    None if up => {}
                    Some(object) if up => {
                        object.ready = true;
                        object.kubelet_version = kubelet.version;
                    }
                    _ => self.schedule(Duration::from_secs(1), Event::Report(node)),
                }
            }
            Event::PodReady(uid) => {
                if let Some(pod) = self.cluster.pods.get_mut(&uid) {
                    pod.ready = true;
                }
            }
            Event::PodGone(uid) => {
                self.cluster.pods.remove(&uid);
            }
        }
    }

    /// Stops the containers whose manifests have changed. They restart shortly afterwards.
    fn happen_to_static_pods(&mut self, node: &str) {
        let Some(machine) = self.machines.get_mut(node) else { return };
        if machine.kubelet.is_none() {
            return;
        }
        let mut changed = machine.out_of_date();
        changed.retain(|component| machine.container(component, Duration::ZERO).is_some());
        for component in &changed {
            let served =
                machine.containers.remove(*component).is_some() && machine.clients != Clients::Elsewhere;
            machine.disturbances += u32::from(served && ["etcd", "kube-apiserver"].contains(component));
        }
        let has_other_members = machine.etcd_clients != Clients::Here;
        let asks = machine.containers.contains_key("kube-apiserver");
        for component in changed {
            let after = match component {
                "etcd" if has_other_members => SECOND_CHECK,
                "etcd" if asks => MIRROR_POD,
                "kube-controller-manager" | "kube-scheduler" => SECOND_CHECK,
                _ => STATIC_POD_DELAY,
            };
            self.schedule(after, Event::StartContainer(node.to_owned(), component.to_owned()));
        }
    }
}

/// A machine that has only the packages kubeadm, kubelet and kubectl. All three have the version
/// `version`.
fn blank(name: &str, version: KubernetesVersion) -> Machine {
    let release = Release(version);
    let mut images: BTreeSet<String> = release.images(release.registry()).into_iter().collect();
    // Add the `pause` image that the container runtime uses for pod sandboxes.
    images.insert("registry.k8s.io/pause:3.10".to_owned());
    let mut machine = Machine { name: name.to_owned(), images, powered: true, ..Machine::default() };
    for package in ["kubeadm", "kubelet", "kubectl"] {
        machine.packages.insert(package.to_owned(), Package::held(version));
    }
    machine.install_system();
    machine.disk.make_folder("/var/lib/liftlock".into(), 0o755);
    machine
}
