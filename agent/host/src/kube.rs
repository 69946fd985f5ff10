//! The Kubernetes API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::v1::{DescribeReplicas, KuredLock, Replica, ReplicaDescription, WorkloadDescription};
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workload::{WorkloadHealth, WorkloadName};

use crate::idle::Idle;
use crate::lease::Permit;
use crate::{BootstrapToken, HostResult, Route};

/// The Kubernetes API. A method uses the node's own credentials (kubelet.conf) unless its comment
/// mentions admin.conf.
#[async_trait]
pub trait Kube: Send + Sync {
    /// This node's Node object.
    async fn node(&self) -> HostResult<NodeState>;
    /// Whether this node's Node object exists. The kubelet creates the Node after the machine has
    /// joined. Since Kubernetes 1.34, `kubeadm join` does not wait for the Node of a worker.
    async fn has_node(&self) -> HostResult<bool>;
    /// Lists all Nodes. Uses admin.conf if this node has that file, and otherwise the kubelet's
    /// credentials. On Kubernetes 1.32 and later, a worker's kubelet is not allowed to list Nodes,
    /// so the request fails with 403.
    async fn nodes(&self) -> HostResult<Vec<NodeState>>;
    /// Whether one of [`Self::nodes`] passes the test. Reads no more Nodes than it needs.
    async fn any_node(&self, test: &NodeTest<'_>) -> HostResult<bool> {
        Ok(self.nodes().await?.iter().any(test))
    }
    /// Watches the Node object of this node until it satisfies `condition`.
    async fn wait_for_node(&self, condition: NodeCondition, limit: Duration) -> HostResult<NodeState>;
    /// Cordons this node and sets the annotation [`CORDONED_BY`], which names the plan. Both
    /// changes are in one patch. Otherwise a crash could leave a cordon without the annotation,
    /// which would look like an operator's cordon.
    async fn cordon(&self, permit: &Permit, plan: &PlanId) -> HostResult<()>;
    /// The Services of the type `LoadBalancer`, in all namespaces.
    async fn balanced_services(&self) -> HostResult<Vec<BalancedService>>;
    /// Labels this Node so that external load balancers drop it.
    async fn leave_load_balancers(&self, permit: &Permit) -> HostResult<()>;
    /// Undoes [`Self::cordon`] and [`Self::leave_load_balancers`] in one patch. Also succeeds if the
    /// node was not cordoned.
    async fn uncordon(&self, permit: &Permit) -> HostResult<()>;
    /// Writes the path of the container runtime's socket to the annotation [`CRI_SOCKET`] on this
    /// node's Node object. kubeadm reads the path from this annotation.
    async fn name_cri_socket(&self, permit: &Permit, socket: &str) -> HostResult<()>;
    /// The pods bound to this node.
    async fn pods(&self) -> HostResult<Vec<PodState>>;
    /// Lists the pods that this node's kubelet runs. Asks the kubelet through the API server. For a
    /// static pod, the list has the uid that the kubelet computes from the manifest. This uid
    /// differs from the uid of the mirror pod. Needs admin.conf.
    async fn pods_of_kubelet(&self) -> HostResult<Vec<PodState>>;
    /// The mirror pod with this name in kube-system; `None` if there is no such mirror pod.
    async fn mirror_pod(&self, name: &str) -> HostResult<Option<MirrorPod>>;
    /// Sets the phase of a mirror pod to `Running`. If the pod has changed or was deleted since it
    /// was read, succeeds without a change.
    async fn report_running(&self, permit: &Permit, pod: &MirrorPod) -> HostResult<()>;
    /// Asks for a pod's eviction (policy/v1, or v1beta1 for API servers before 1.22).
    async fn evict(&self, permit: &Permit, pod: &PodState) -> HostResult<Eviction>;
    /// Deletes a pod of this node even if a disruption budget protects it. Succeeds if the pod no
    /// longer exists. `grace` overrides the pod's own grace period. Only whole seconds of `grace`
    /// count.
    async fn delete_pod(&self, permit: &Permit, pod: &PodState, grace: Option<Duration>) -> HostResult<()>;
    /// Waits until one of the pods with these uids is removed, or until the time limit passes.
    /// Returns the pods that still exist.
    async fn wait_for_pods_gone(&self, uids: &[String], limit: Duration) -> HostResult<Vec<String>>;
    /// Reads `kubernetesVersion` from the `ConfigMap` kubeadm-config. A node's own credentials are
    /// enough for this request.
    async fn kubeadm_config_version(&self) -> HostResult<KubernetesVersion>;
    /// Reads etcd's version and image registry from the `ConfigMap` kubeadm-config.
    async fn etcd_pin(&self) -> HostResult<EtcdPin>;
    /// Sets the tag of etcd's image in kubeadm-config. If `tag` is `None`, restores the operator's
    /// own setting. If the tag is already as requested, succeeds without a change. Needs
    /// admin.conf.
    async fn pin_etcd(&self, permit: &Permit, tag: Option<&str>) -> HostResult<()>;
    /// A `ConfigMap` of kube-system as YAML; `None` if it does not exist. Needs admin.conf.
    async fn config_map(&self, name: &str) -> HostResult<Option<String>>;
    /// The names of all `ConfigMaps` in kube-system. Needs admin.conf.
    async fn config_map_names(&self) -> HostResult<Vec<String>>;
    /// Waits until a control-plane component, such as `kube-scheduler`, has a leader. The leader is
    /// the instance that renews the component's Lease. Needs admin.conf.
    async fn wait_for_leader(&self, component: &str, limit: Duration) -> HostResult<()>;
    /// Waits until every node runs a kube-proxy pod with the current template of the `DaemonSet`,
    /// and each new kube-proxy has finished its start. Returns whether this happened within the time
    /// limit. Returns true at once if the `DaemonSet` does not exist, or if it runs on more nodes
    /// than the argument `few` allows. Needs admin.conf.
    async fn wait_for_kube_proxies(&self, few: u32, limit: Duration) -> HostResult<bool>;
    /// The nodes whose kube-proxy runs, but has not finished its start. This reads all pods of
    /// kube-system, so it suits only small clusters. Needs admin.conf.
    async fn starting_kube_proxies(&self) -> HostResult<Vec<String>>;
    /// Waits until the taint `node.kubernetes.io/unschedulable` is removed from this node. Returns
    /// false if this takes longer than `limit`. The node controller removes the taint some time
    /// after the node was uncordoned (pkg/controller/nodelifecycle, `doNoScheduleTaintingPass`).
    /// Until the taint is removed, no pod is scheduled on the node.
    async fn wait_until_open(&self, limit: Duration) -> HostResult<bool>;
    /// The replica counts of the cluster's DNS Deployment; `None` if there is no such Deployment.
    /// kubeadm gives this Deployment the label `k8s-app: kube-dns`. Needs admin.conf.
    async fn cluster_dns(&self) -> HostResult<Option<Replicas>>;
    /// Waits until this node's own API server answers /readyz with "ok" and reports that it runs
    /// `version`. Connects to the server directly, not through the load balancer.
    async fn wait_for_own_api_server(&self, version: KubernetesVersion, limit: Duration) -> HostResult<()>;
    /// Asks this node's own API server whether it is ready. Sends one request, which does not go
    /// through the load balancer. Needs admin.conf.
    async fn own_api_server(&self) -> HostResult<OwnApiServer>;
    /// Finds the other API servers that are ready, and whose certificates are valid for the server
    /// that admin.conf names. `None` if the cluster has no other API server. Fails if it has some,
    /// but none is usable. Needs admin.conf.
    async fn route_to_other_api_servers(&self) -> HostResult<Option<Route>>;
    /// Lists the deprecated APIs that clients have used, such as
    /// `policy/v1beta1/podsecuritypolicies`. Covers all requests that this node's API server has
    /// received since the server started. Each entry includes the Kubernetes minor version that
    /// removes the API. This version is 0 if the server does not report one. Needs admin.conf.
    async fn deprecated_apis_in_use(&self) -> HostResult<Vec<(String, u16)>>;
    /// The Deployments and `DaemonSets` in kube-system that have fewer ready pods than desired. The
    /// cluster's DNS Deployment is not included. Each name includes the kind, as in `DaemonSet
    /// kube-proxy`. The list also has the `DaemonSets` of other namespaces that every node needs,
    /// such as `DaemonSet calico-system/calico-node`. Needs admin.conf.
    async fn unready_system_workloads(&self) -> HostResult<Vec<(String, Replicas)>>;
    /// A lower bound for the number of objects in the collection at this API path
    /// (`/apis/policy/v1beta1/…`). Returns 0 if the API server does not serve the path. Needs
    /// admin.conf.
    async fn stored_objects(&self, collection: &str) -> HostResult<u32>;
    /// Describes the cluster's workloads: the pods that draining the nodes would evict, the
    /// disruption budgets of these pods, and the free capacity of the nodes. Reads every Node,
    /// `PodDisruptionBudget` and pod of the cluster, page by page. Needs admin.conf.
    async fn workloads(&self) -> HostResult<WorkloadDescription>;
    /// The health of the Deployments, `StatefulSets` and `DaemonSets` of all namespaces. Needs
    /// admin.conf.
    async fn workload_health(&self) -> HostResult<Vec<WorkloadHealth>>;
    /// Names a pod of this workload that does not start, and quotes its error with secrets masked.
    /// `None` if there is no such pod, or if it cannot be found within seconds. Needs admin.conf.
    async fn pod_error(&self, _: &WorkloadHealth) -> Option<String> {
        None
    }
    /// All pods of the workloads that `wanted` names, or that have a pod on its node. Of a large
    /// `DaemonSet` with a pod on this node, only that pod. Needs admin.conf.
    async fn replicas(&self, wanted: &DescribeReplicas) -> HostResult<ReplicaDescription>;
    /// Detaches a pod from its Deployment, which then starts another one. The pod keeps serving.
    /// Fails unless Liftlock has cordoned the pod's node. Needs admin.conf, but no lease, because the
    /// lease belongs to that node.
    async fn detach_pod(&self, deployment: &WorkloadName, pod: &Replica) -> HostResult<()>;
    /// Gives the detached pods on these nodes back to their Deployments, or `only` the pod with this
    /// uid. Needs admin.conf.
    async fn reattach_pods(&self, nodes: &[String], only: Option<&str>) -> HostResult<()>;
    /// The lock of each installation of kured. Needs admin.conf.
    async fn kured_locks(&self) -> HostResult<Vec<KuredLock>>;
    /// Takes these locks where they are free, or releases them. Never removes another holder whose
    /// time has not run out. Needs admin.conf.
    async fn hold_kured_locks(&self, hold: bool) -> HostResult<()>;
    /// Creates a bootstrap token that lets a node join until `ends_at_ms` (milliseconds since the
    /// Unix epoch). Needs admin.conf.
    async fn create_bootstrap_token(
        &self,
        by: &Idle,
        token: &BootstrapToken,
        node: &NodeName,
        ends_at_ms: u64,
    ) -> HostResult<()>;
    /// Deletes the Node of a machine that has left the cluster; succeeds if the Node does not
    /// exist. Needs admin.conf, because Kubernetes 1.11 and later do not allow a kubelet to delete
    /// its Node.
    async fn delete_node(&self, permit: &Permit, node: &NodeName) -> HostResult<()>;
    /// Sets the taint [`not_raised`] on the Nodes in `nodes`, and removes it from all other Nodes.
    /// The taint marks Nodes that are not upgraded yet. This method needs admin.conf. It needs no
    /// lease, because it changes nothing but this taint.
    ///
    /// If another client has set a taint with the same key and effect, the agent neither adds a
    /// second taint nor removes that client's taint. If a Node changed after the agent read it, the
    /// agent reads it again. If one Node cannot be changed, the others are still changed.
    ///
    /// [`not_raised`]: liftlock_proto::not_raised
    async fn mark_not_raised(&self, nodes: &BTreeSet<NodeName>) -> HostResult<Marked>;
}

/// What [`Kube::any_node`] looks for.
pub type NodeTest<'a> = dyn Fn(&NodeState) -> bool + Sync + 'a;

/// A Service of the type `LoadBalancer`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BalancedService {
    /// The Service's namespace.
    pub namespace: String,
    /// Whether it has `externalTrafficPolicy: Local`.
    pub local_traffic: bool,
}

/// The etcd release that is set in kubeadm-config (`etcd.local.imageTag`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdPin {
    /// The registry of etcd's image: `registry.k8s.io`.
    pub registry: String,
    /// The tag that the operator has set for etcd's image; empty if kubeadm chooses the release.
    pub image_tag: String,
    /// The tag that Liftlock has temporarily set for etcd's image. `None` if the operator's setting
    /// is in effect.
    pub replaced_by: Option<String>,
}

impl EtcdPin {
    /// The image of this release of etcd in the cluster's registry.
    pub fn image(&self, release: EtcdRelease) -> String {
        format!("{}/etcd:{}", self.registry, release.image_tag())
    }
}

/// The Nodes that [`Kube::mark_not_raised`] has tainted or untainted. The taint means "not upgraded
/// yet".
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Marked {
    /// The Nodes that received the taint `liftlock.dev/not-raised`.
    pub added: Vec<String>,
    /// The Nodes from which the taint `liftlock.dev/not-raised` was removed.
    pub removed: Vec<String>,
}

/// Liftlock sets this annotation on a Node when it cordons the Node. The value is the plan's id.
/// Setting the annotation needs only the node's own credentials.
pub const CORDONED_BY: &str = "liftlock.dev/cordoned-by";

/// The annotation in which kubeadm stores the socket of the node's container runtime. Since version
/// 1.34, kubeadm removes this annotation.
pub const CRI_SOCKET: &str = "kubeadm.alpha.kubernetes.io/cri-socket";

/// How many pods a workload, such as a Deployment, should have, and how many of its pods are ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replicas {
    /// The number of pods that the workload wants.
    pub wanted: u32,
    /// The number of ready pods.
    pub ready: u32,
}

/// The API server of one control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnApiServer {
    /// The server's own address: `https://172.30.0.11:6443`.
    pub address: String,
    /// Why the API server is not ready: its answer to the readiness check, or the reason why it did
    /// not answer. Empty if the server is ready.
    pub unready: String,
}

/// What [`Kube::wait_for_node`] waits for, besides the Node being Ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeCondition {
    /// The version that the Node's kubelet must report; `None` accepts any version.
    pub kubelet_version: Option<KubernetesVersion>,
}

/// A Node object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeState {
    /// The Node's name.
    pub name: String,
    /// The version that the Node's kubelet reports: `v1.19.7`.
    pub kubelet_version: String,
    /// Whether the Ready condition is True.
    pub ready: bool,
    /// The field `spec.unschedulable`, which a cordon sets.
    pub unschedulable: bool,
    /// The plan that was running when Liftlock cordoned the node, read from the annotation
    /// [`CORDONED_BY`]. `None` if the node is not cordoned, or if somebody else cordoned it.
    pub cordoned_by: Option<String>,
    /// Whether the Node has a `NoSchedule` or `NoExecute` taint. The taint that marks a cordoned
    /// Node does not count.
    pub tainted: bool,
    /// Whether the Node has a `NoSchedule` or `NoExecute` taint. Two taints are ignored: the taint
    /// that marks a cordoned node, and kubeadm's control-plane taint.
    pub dedicated: bool,
    /// Whether the Node has the label `node-role.kubernetes.io/control-plane` or the older label
    /// `node-role.kubernetes.io/master` (Kubernetes before 1.20).
    pub control_plane: bool,
    /// The container runtime that the Node's kubelet reports: `containerd://1.4.4`.
    pub container_runtime: String,
    /// The label `topology.kubernetes.io/zone`; empty if it is missing.
    pub zone: String,
    /// All labels by key.
    pub labels: BTreeMap<String, String>,
    /// The annotation `liftlock.dev/on-blocked`, which says what to do if disruption budgets block
    /// the drain. Empty if the Node does not have this annotation.
    pub on_blocked: String,
    /// The value of the annotation [`CRI_SOCKET`], such as
    /// `unix:///run/containerd/containerd.sock`.
    pub cri_socket: Option<String>,
    /// The boot in which the kubelet last reported; `None` if it does not say.
    pub boot_id: Option<String>,
    /// The volumes that are attached to the machine (`status.volumesAttached`).
    pub volumes_attached: BTreeSet<String>,
    /// The attached volumes that the kubelet still uses (`status.volumesInUse`).
    pub volumes_in_use: BTreeSet<String>,
}

/// A pod, with the fields that a drain needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodState {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's uid. A later pod of the same name has another uid.
    pub uid: String,
    /// The kind of the owner that controls the pod: `ReplicaSet`, `DaemonSet`, `Node`, …
    pub controller: Option<String>,
    /// Whether the pod is the mirror pod of a static pod.
    pub mirror: bool,
    /// Whether the pod has an emptyDir volume.
    pub empty_dir: bool,
    /// Whether annotations of the cluster autoscaler allow the pod's eviction, although it has no
    /// controller or loses emptyDir data.
    pub safe_to_evict: bool,
    /// Whether the pod has a `PersistentVolumeClaim`.
    pub has_claims: bool,
    /// The longest period of the pod's readiness probes; `None` if it has none.
    pub readiness_period: Option<Duration>,
    /// Whether the pod's phase is `Succeeded` or `Failed`.
    pub finished: bool,
    /// Whether the pod has a deletion timestamp.
    pub terminating: bool,
}

/// A mirror pod: the API object for a static pod in kube-system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorPod {
    /// The pod's name: `kube-apiserver-cp1`.
    pub name: String,
    /// The `resourceVersion` of the mirror pod when the agent read it.
    pub resource_version: String,
    /// The uid of the static pod that this mirror pod represents. The static pod's containers have
    /// the same value in [`crate::RunningContainer::pod_uid`].
    pub static_uid: String,
    /// The names of the pod's containers, without init containers.
    pub containers: Vec<String>,
    /// Whether the pod's phase is `Pending`.
    pub pending: bool,
    /// Whether the kubelet has written the mirror pod's status. If so, the kubelet has already
    /// received the mirror pod from the API server.
    pub seen_by_kubelet: bool,
}

/// How the API server answered an eviction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Eviction {
    /// The pod is being deleted, or no longer exists.
    Accepted,
    /// A `PodDisruptionBudget` does not allow the eviction now (429).
    Blocked {
        /// The API server's message, which names the disruption budget.
        message: String,
    },
}
