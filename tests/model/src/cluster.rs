//! The state that the simulated API server reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use liftlock_agent_host::{NodeState, PodState, Replicas};
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::version::KubernetesVersion;

use super::objects::Stored;
use crate::rules::addons;
use crate::rules::api::{OVER_BUDGET, over_budget};
use crate::rules::manifest::{CRI_SOCKET, cluster_configuration};
use crate::rules::release::Release;

/// A Node as the API server returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeObject {
    /// Whether the Node is Ready.
    pub ready: bool,
    /// The version that the kubelet reported last.
    pub kubelet_version: KubernetesVersion,
    /// `spec.unschedulable`
    pub unschedulable: bool,
    /// The ID of the plan that cordoned the node. Liftlock stores this ID in an annotation. `None`
    /// if Liftlock has not cordoned the node.
    pub cordoned_by: Option<String>,
    /// Whether a taint keeps ordinary pods away.
    pub tainted: bool,
    /// Whether the Node has Liftlock's taint for nodes that are not upgraded yet.
    pub not_raised: bool,
    /// Whether the Node has the label of a control plane.
    pub control_plane: bool,
    /// The Node's labels, except the control-plane label and the zone label.
    pub labels: BTreeMap<String, String>,
    /// The label `topology.kubernetes.io/zone`. Empty if it is missing.
    pub zone: String,
    /// The value of the Node's annotation for blocked drains. The annotation tells Liftlock what to
    /// do if this node's drain is blocked. Empty if the Node has no such annotation.
    pub on_blocked: String,
    /// The path of the container runtime's socket, from kubeadm's annotation on the Node.
    pub cri_socket: Option<String>,
    /// The volumes that are attached to the machine.
    pub volumes: BTreeSet<String>,
}

/// A pod as the API server returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// The part of the pod's state that the drain needs.
    pub state: PodState,
    /// The node that the pod is bound to.
    pub node: Option<String>,
    /// The label value that disruption budgets use to select this pod.
    pub app: String,
    /// Whether the pod is Ready.
    pub ready: bool,
    /// How long the pod needs to terminate.
    pub grace: Duration,
    /// Whether the pod is detached from its controller, which has then started another one.
    pub detached: bool,
}

/// A `PodDisruptionBudget`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Budget {
    /// The budget's name.
    pub name: String,
    /// `spec.minAvailable`
    pub min_available: usize,
}

/// The two values of `etcd.local.imageTag` in kubeadm-config: the tag that the operator has set,
/// and the tag that Liftlock has set in its place.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pin {
    /// The etcd image tag that the operator has set. Empty if kubeadm chooses the tag.
    pub image_tag: String,
    /// The etcd image tag that Liftlock has set instead of the operator's tag.
    pub replaced_by: Option<String>,
}

/// The state that the simulated API server reports.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The version in the `ConfigMap` kubeadm-config.
    pub version: KubernetesVersion,
    /// The Nodes by name.
    pub nodes: BTreeMap<String, NodeObject>,
    /// The pods by uid.
    pub pods: BTreeMap<String, Pod>,
    /// The disruption budgets. The key is the name of the app whose pods the budget selects.
    pub budgets: BTreeMap<String, Budget>,
    /// The names of etcd's members. They are the names of the control planes.
    pub etcd_members: Vec<String>,
    /// The id of etcd's leader: its position among the members, counted from 1.
    pub etcd_leader: u64,
    /// Until this time, no kubelet starts the pod of a new Job.
    pub jobs_start_from: Duration,
    /// The target of etcd's downgrade, and the time by which the members have converted their data.
    pub etcd_downgrade: Option<(EtcdRelease, Duration)>,
    /// The etcd image tag that is set in kubeadm-config.
    pub etcd_pin: Pin,
    /// The replicas of `CoreDNS`.
    pub dns: Option<Replicas>,
    /// The API objects by their API path. Kinds that have their own field in this struct, such as
    /// pods, are not included.
    pub stored: Stored,
    /// The apps with one replica that ask for their new pod first.
    pub new_pod_first: BTreeSet<String>,
    /// Whether there is a Service of the type `LoadBalancer`.
    pub has_load_balancer: bool,
    /// Whether Liftlock holds kured's lock; `None` without kured.
    pub kured_lock: Option<bool>,
    /// The bootstrap tokens.
    pub(super) tokens: Vec<String>,
}

impl Cluster {
    pub(super) fn new(version: KubernetesVersion) -> Self {
        Self {
            version,
            nodes: BTreeMap::new(),
            pods: BTreeMap::new(),
            budgets: BTreeMap::new(),
            etcd_members: Vec::new(),
            etcd_leader: 1,
            jobs_start_from: Duration::ZERO,
            etcd_downgrade: None,
            etcd_pin: Pin::default(),
            dns: Some(Replicas { wanted: 2, ready: 2 }),
            stored: Stored::default(),
            new_pod_first: BTreeSet::new(),
            has_load_balancer: false,
            kured_lock: None,
            tokens: Vec::new(),
        }
    }

    /// `ClusterConfiguration` in kubeadm-config.
    pub(super) fn configuration(&self) -> String {
        let Pin { image_tag, replaced_by } = &self.etcd_pin;
        let etcd = match replaced_by.as_ref().unwrap_or(image_tag).as_str() {
            _ if self.etcd_members.is_empty() => {
                "external:\n    endpoints: ['https://10.0.0.9:2379']".to_owned()
            }
            "" => "local:\n    dataDir: /var/lib/etcd".to_owned(),
            tag => format!("local:\n    dataDir: /var/lib/etcd\n    imageTag: {tag}"),
        };
        cluster_configuration(Release(self.version), &etcd)
    }

    /// Applies one of kubeadm's add-ons in the same way as the kubeadm of `release` would.
    pub(super) fn apply_addon(&mut self, name: &str, release: Release) {
        for (path, object) in addons::objects(name, release) {
            self.stored.put(&path, Some("kubeadm"), object);
        }
    }

    pub(super) fn join(&mut self, name: &str, control_plane: bool, version: KubernetesVersion) {
        let object = NodeObject {
            ready: true,
            kubelet_version: version,
            unschedulable: false,
            cordoned_by: None,
            tainted: control_plane,
            not_raised: false,
            control_plane,
            labels: BTreeMap::new(),
            zone: String::new(),
            on_blocked: String::new(),
            cri_socket: (!Release(version).has_instance_config()).then(|| CRI_SOCKET.to_owned()),
            volumes: BTreeSet::new(),
        };
        self.nodes.insert(name.to_owned(), object);
        if control_plane && !self.etcd_members.iter().any(|member| member == name) {
            self.etcd_members.push(name.to_owned());
        }
        self.add_pod("kube-proxy", name, |pod| {
            pod.controller = Some("DaemonSet".to_owned());
        });
    }

    /// Adds a running pod. By default a `ReplicaSet` controls it.
    pub fn add_pod(&mut self, app: &str, node: &str, change: impl FnOnce(&mut PodState)) {
        let name = format!("{app}-{node}-{}", self.pods.len());
        let mut state = PodState {
            namespace: "default".to_owned(),
            uid: name.clone(),
            name: name.clone(),
            controller: Some("ReplicaSet".to_owned()),
            ..PodState::default()
        };
        change(&mut state);
        let pod = Pod {
            state,
            node: Some(node.to_owned()),
            app: app.to_owned(),
            ready: true,
            grace: Duration::from_secs(1),
            detached: false,
        };
        self.pods.insert(name, pod);
    }

    /// Returns the API server's error message if a disruption budget blocks the eviction of the pod
    /// `uid`.
    pub(super) fn blocked(&self, uid: &str) -> Option<String> {
        let pod = self.pods.get(uid)?;
        let budget = self.budgets.get(&pod.app)?;
        if !pod.ready || pod.state.terminating || pod.state.finished {
            return None;
        }
        let healthy = self
            .pods
            .values()
            .filter(|other| other.app == pod.app && other.ready && !other.state.terminating)
            .count();
        let why = over_budget(&budget.name, budget.min_available, healthy)?;
        Some(format!("{OVER_BUDGET} {why}"))
    }

    /// Binds waiting pods to nodes and returns their uids.
    pub(super) fn place_pods(&mut self) -> Vec<String> {
        let takes_pods = |node: &&NodeObject| node.ready && !node.unschedulable && !node.tainted;
        let mut placed = Vec::new();
        let mut load: BTreeMap<String, (bool, usize)> = BTreeMap::new();
        for (name, node) in self.nodes.iter().filter(|(_, node)| takes_pods(node)) {
            let bound = self.pods.values().filter(|pod| pod.node.as_deref() == Some(name)).count();
            load.insert(name.clone(), (node.not_raised, bound));
        }
        for (uid, pod) in self.pods.iter_mut().filter(|(_, pod)| pod.node.is_none()) {
            let Some((name, (_, bound))) = load.iter_mut().min_by_key(|(_, preference)| **preference) else {
                break;
            };
            *bound += 1;
            pod.node = Some(name.clone());
            placed.push(uid.clone());
        }
        placed
    }

    pub(super) fn node_state(&self, name: &str) -> Option<NodeState> {
        let node = self.nodes.get(name)?;
        Some(NodeState {
            name: name.to_owned(),
            kubelet_version: node.kubelet_version.to_string(),
            ready: node.ready,
            unschedulable: node.unschedulable,
            cordoned_by: node.cordoned_by.clone(),
            tainted: node.tainted,
            dedicated: false,
            control_plane: node.control_plane,
            container_runtime: "containerd://1.7.13".to_owned(),
            zone: node.zone.clone(),
            labels: node.labels.clone(),
            on_blocked: node.on_blocked.clone(),
            cri_socket: node.cri_socket.clone(),
            // A simulated Node stops being Ready as soon as its machine is off.
            boot_id: None,
            volumes_attached: node.volumes.clone(),
            volumes_in_use: node.volumes.clone(),
        })
    }
}
