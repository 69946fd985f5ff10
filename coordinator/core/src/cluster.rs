//! The state of the cluster, combined from the reports of all agents. Plans are made from this
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::message;
use liftlock_proto::name::NodeName;
use liftlock_proto::packages::PackageSource;
use liftlock_proto::v1::NodeLimit;
use liftlock_proto::version::KubernetesVersion;

use crate::etcdctl::etcdctl;

pub mod edits;

use edits::{Edit, RewrittenFiles};

/// After the coordinator restarts, an agent needs at most this many seconds to reconnect. A
/// disconnected agent tries again at least every 10 s, and each attempt can take a few more
/// seconds.
pub const MAX_RECONNECT_S: u64 = 60;

/// The state of the cluster, as all agents together report it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// The newest report that a control plane has sent about the cluster; `None` if no control
    /// plane has sent one.
    pub cluster: Option<ControlPlaneReport>,
    /// Every node that is in the cluster or has an agent.
    pub nodes: BTreeMap<NodeName, NodeReport>,
    /// The nodes on which the coordinator runs. Empty if the coordinator runs outside the cluster.
    pub coordinator_on: BTreeSet<NodeName>,
    /// The nodes whose agents have enrolled. This includes agents that have not connected since the
    /// coordinator started.
    pub enrolled: BTreeSet<NodeName>,
}

/// What a control plane reports about the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlPlaneReport {
    /// `kubernetesVersion` in kubeadm-config.
    pub kubeadm_config_version: KubernetesVersion,
    /// The number of voting members of etcd; 0 if etcd is external.
    pub etcd_members: u32,
    /// The number of etcd members that answered and are healthy.
    pub etcd_healthy_members: u32,
    /// How many pods the Deployment `coredns` should have, and how many are ready. `None` if the
    /// Deployment does not exist.
    pub dns: Fact<Option<Replicas>>,
    /// Other facts about the cluster.
    pub findings: ClusterFindings,
}

/// A fact, or the reason why the agent could not find it out.
pub type Fact<T> = Result<T, String>;

/// The explanation to show if an agent's report lacks a fact.
pub(crate) const NOT_REPORTED: &str = "the agent does not report this information";

/// Returns the error value for a fact that the agent did not report.
pub fn not_reported<T>() -> Fact<T> {
    Err(NOT_REPORTED.to_owned())
}

/// Facts about the cluster. The agent on a control plane collects them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterFindings {
    /// The state of etcd, as its members report it.
    pub etcd: Fact<Etcd>,
    /// The same for an etcd that kubeadm does not manage. Its quota is unknown.
    pub external_etcd: Fact<Etcd>,
    /// The `apiVersion` in kubeadm-config, such as `kubeadm.k8s.io/v1beta4`. Empty if it is unknown.
    pub kubeadm_api_version: String,
    /// The Deployments and `DaemonSets` in kube-system that have fewer ready pods than desired.
    /// `CoreDNS` is not included.
    pub unready_workloads: Fact<Vec<Workload>>,
    /// The nodes whose kube-proxy has not written its rules yet. Known together with
    /// `unready_workloads`.
    pub starting_kube_proxies: Vec<String>,
    /// Additional arguments that kubeadm-config sets for control plane components.
    pub extra_arguments: Fact<Vec<ExtraArgument>>,
    /// The etcd release that is pinned in the `ConfigMap` kubeadm-config.
    pub etcd_pin: Fact<EtcdPin>,
    /// The number of stored objects for each resource kind that a Kubernetes release removes
    /// permanently, such as `podsecuritypolicies.policy`.
    pub stored: Fact<Vec<StoredKind>>,
    /// The storage objects that lack a copy of their data. Empty if the agent does not check this.
    pub degraded_storage: Fact<Vec<String>>,
    /// Whether the API server admits new pods; `None` if the agent does not check this.
    pub admission: Option<Fact<Admission>>,
}

/// Whether the API server admits new pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Admission {
    /// The reason why the API server refuses kubeadm's health check Job. Empty if the API server
    /// accepts the Job.
    pub job_refused: String,
    /// True if kubeadm's health check Job cannot be scheduled on any node. As an exception, the
    /// value is false if all nodes are cordoned, because kubeadm then skips this Job.
    pub job_without_node: bool,
    /// The admission webhooks whose pods all run on one node. A webhook is listed only if its
    /// outage would block every new pod, including the webhook's own pods.
    pub lone_webhooks: Vec<LoneWebhook>,
}

/// An admission webhook whose pods all run on one node. While the webhook is unavailable, no new
/// pod can be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoneWebhook {
    /// The name of the webhook: `validate.kyverno.svc-fail`
    pub name: String,
    /// The namespace and name of the webhook's Service, such as `kyverno/kyverno-svc`.
    pub service: String,
    /// The node that runs the webhook's pods.
    pub node: String,
}

impl Default for ClusterFindings {
    fn default() -> Self {
        Self {
            etcd: not_reported(),
            external_etcd: not_reported(),
            kubeadm_api_version: String::new(),
            unready_workloads: not_reported(),
            starting_kube_proxies: Vec::new(),
            extra_arguments: not_reported(),
            etcd_pin: not_reported(),
            stored: not_reported(),
            degraded_storage: Ok(Vec::new()),
            admission: None,
        }
    }
}

/// The state of etcd, as its members report it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Etcd {
    /// All members, including learners.
    pub members: Vec<EtcdMember>,
    /// The active etcd alarms. Each entry names the alarm and the affected member, such as `NOSPACE
    /// on cp2`.
    pub alarms: Vec<String>,
    /// etcd's storage quota, in bytes. A member refuses writes once its database reaches this size.
    pub quota_bytes: u64,
    /// The folder with the certificates of the control planes: `/etc/kubernetes/pki`
    pub certificates: String,
}

impl Etcd {
    /// Returns an [`etcdctl()`] command line without a subcommand. The command runs in the pod of a
    /// voting etcd member that has reported its version.
    pub(super) fn etcdctl(&self) -> String {
        let member = self.members.iter().find(|member| !member.version.is_empty() && !member.learner);
        etcdctl(member.map_or("CONTROL-PLANE", |member| member.name.as_str()), &self.certificates)
    }
}

/// One member of etcd.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdMember {
    /// The etcd member's name. If the member has not started yet, this is its ID.
    pub name: String,
    /// The etcd release that the member runs: `3.5.12`. Empty if the member did not answer.
    pub version: String,
    /// The size of the database file; 0 if the member did not answer.
    pub db_bytes: u64,
    /// Whether the member is a learner, which has no vote yet.
    pub learner: bool,
}

/// The etcd release that kubeadm-config sets (`etcd.local.imageTag`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdPin {
    /// The etcd image tag that the operator has set. Empty if kubeadm chooses the etcd release.
    pub image_tag: String,
    /// The etcd release that Liftlock has set in kubeadm-config for the duration of an etcd
    /// upgrade. `None` after Liftlock has removed this temporary setting.
    pub replaced_by: Option<EtcdRelease>,
}

/// A workload in kube-system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    /// The kind and name: `DaemonSet kube-proxy`
    pub name: String,
    /// How many pods the workload wants, and how many are ready.
    pub pods: Replicas,
    /// The last error of a pod that does not start, without secrets. Known only for some `DaemonSets`.
    pub error: Option<String>,
}

/// An argument that kubeadm-config sets for a component.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtraArgument {
    /// The component to which the argument is passed, such as `kube-apiserver`.
    pub component: String,
    /// The argument's name with its dashes: `--feature-gates`
    pub flag: String,
    /// The text after the equals sign: `A=true,B=false`
    pub value: String,
}

/// A resource kind and the number of its objects in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredKind {
    /// The resource's plural name and its API group, such as `podsecuritypolicies.policy`.
    pub kind: String,
    /// A lower bound for the number of stored objects of this kind.
    pub objects: u32,
}

/// How many pods a workload asks for, and how many of them are ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replicas {
    /// The number of pods that the workload asks for.
    pub wanted: u32,
    /// The number of ready pods.
    pub ready: u32,
}

/// One node, as its agent and the cluster report it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// The agent's report; `None` if the node has no agent or its agent never reported.
    pub agent: Option<AgentReport>,
    /// The Node object; `None` if it does not exist.
    pub object: Option<NodeObject>,
}

impl ClusterReport {
    /// The report of this node's agent.
    pub fn agent(&self, name: &NodeName) -> Option<&AgentReport> {
        self.nodes.get(name)?.agent.as_ref()
    }

    /// The Node object with this name.
    pub fn object(&self, name: &NodeName) -> Option<&NodeObject> {
        self.nodes.get(name)?.object.as_ref()
    }

    /// Returns the error message to show if no control plane has reported the state of the cluster.
    /// The message gives the cause and says what to do. Even a connected agent may be unable to
    /// report, for example because the API server hangs.
    pub fn no_report_message(&self) -> String {
        let control_plane = |(name, node): (&NodeName, &NodeReport)| {
            let agent = node.agent.as_ref().filter(|agent| agent.connected && agent.control_plane)?;
            let cause = if agent.errors.is_empty() {
                String::new()
            } else {
                format!(". Cause: {}", message::joined(&agent.errors))
            };
            Some((name.clone(), cause))
        };
        match self.nodes.iter().find_map(control_plane) {
            Some((name, cause)) => format!(
                "{name}'s agent is connected, but cannot read the state of the cluster from the API \
                 server{cause}. Hint: Read the API server's log in \
                 /var/log/pods/kube-system_kube-apiserver-… on {name}"
            ),
            None => format!(
                "no control plane has reported the state of the cluster yet. Hint: If the coordinator has \
                 just started, wait up to {MAX_RECONNECT_S} s for the agents to connect. Hint: Otherwise, \
                 start liftlock-agent on the control planes and see `liftlock nodes`"
            ),
        }
    }

    /// The nodes that an operator must upgrade by hand, because Liftlock has no agent for their
    /// operating system.
    pub fn raised_by_hand(&self) -> impl Iterator<Item = &NodeName> {
        self.nodes.iter().filter(|(_, node)| node.is_raised_by_hand()).map(|(name, _)| name)
    }
}

impl NodeReport {
    /// Whether the node is a control plane. A node counts as a control plane if it has an API
    /// server, or if its Node object has the control plane label.
    pub fn is_control_plane(&self) -> bool {
        self.agent.as_ref().is_some_and(|agent| agent.control_plane)
            || self.object.as_ref().is_some_and(|object| object.control_plane)
    }

    /// Whether the machine belongs to no cluster. Plans never upgrade such a machine.
    pub fn is_unjoined(&self) -> bool {
        self.object.is_none() && self.agent.as_ref().is_some_and(|agent| agent.not_joined)
    }

    /// Whether the node runs Windows. No agent exists for Windows, so an operator upgrades the node
    /// by hand.
    pub fn is_raised_by_hand(&self) -> bool {
        self.agent.is_none() && self.object.as_ref().is_some_and(NodeObject::runs_windows)
    }

    /// The known versions of the node's API server and controllers.
    pub fn control_plane_versions(&self) -> impl Iterator<Item = KubernetesVersion> {
        self.agent.iter().flat_map(|agent| [agent.control_plane_version, agent.controllers_version]).flatten()
    }

    /// The version that the node's kubelet reports.
    pub fn kubelet_version(&self) -> Option<KubernetesVersion> {
        self.object.as_ref().and_then(|object| object.kubelet_version)
    }
}

/// What an agent reports about its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentReport {
    /// Whether the agent is connected now.
    pub connected: bool,
    /// Whether the machine has not joined any cluster.
    pub not_joined: bool,
    /// Whether the node has a kube-apiserver manifest or kubeadm's controller-manager.conf.
    pub control_plane: bool,
    /// The version of the running kube-apiserver; `None` on workers and if it is unknown.
    pub control_plane_version: Option<KubernetesVersion>,
    /// The older version of the controller manager and the scheduler; `None` if it is unknown.
    pub controllers_version: Option<KubernetesVersion>,
    /// The versions for which the repositories offer kubeadm, kubelet and kubectl.
    pub offered: Vec<KubernetesVersion>,
    /// Where the node gets its packages from.
    pub packages: PackageSource,
    /// Errors that occurred while the agent collected its facts.
    pub errors: Vec<String>,
    /// Static pod manifests that differ from what kubeadm would generate from kubeadm-config.
    pub drift: Fact<Vec<Drift>>,
    /// Conditions on the node that would make an upgrade fail.
    pub obstacles: Fact<Vec<Obstacle>>,
    /// The command that replaces the node's operating system; `None` if the agent's configuration
    /// has no such command.
    pub redeploy: Option<Redeploy>,
    /// The hooks in the agent's configuration, by name. Each value is the reason why the hook
    /// cannot run, or `None` if it can run.
    pub hooks: BTreeMap<String, Option<String>>,
    /// Other facts about the node.
    pub findings: NodeFindings,
}

impl AgentReport {
    /// The messages of the problems that the agent reported for this gate.
    pub fn obstacles_of<'a>(&'a self, gate: &'a str) -> impl Iterator<Item = &'a str> {
        let found = self.obstacles.iter().flatten().filter(move |one| one.rule == gate);
        found.map(|one| one.message.as_str())
    }

    /// Why the agent has found no repository for the minor of `version`, if it has looked for one.
    pub fn repository_error(&self, version: KubernetesVersion) -> Option<&str> {
        let is_later = self.offered.iter().all(|offered| offered.minor < version.minor);
        self.findings.next_repository_unread.as_deref().filter(|_| is_later)
    }

    /// Describes the package repository that the node needs in order to install `version`. Messages
    /// use this phrase. For v1.36.2, the phrase is `a repository that offers v1.36.2`. If the
    /// node's repositories have no v1.36 release at all, the phrase is `the repository of v1.36`.
    pub fn missing_repository(&self, version: KubernetesVersion) -> String {
        if self.offered.iter().any(|offered| offered.minor == version.minor) {
            format!("a repository that offers {version}")
        } else {
            format!("the repository of {}", version.minor_name())
        }
    }
}

/// Facts that an agent collects about its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFindings {
    /// How the kubelet is started.
    pub kubelet: Fact<Kubelet>,
    /// Whether the machine uses cgroup v2 only.
    pub cgroup_v2: Fact<bool>,
    /// The active swap devices, such as `/dev/sda2`.
    pub swap: Fact<Vec<String>>,
    /// The API server that the kubelet connects to: `https://lb.example:6443`.
    pub kubelet_api_server: Fact<String>,
    /// Certificates that expire within 30 days and are not renewed by an upgrade.
    pub expiring: Fact<Vec<ExpiringCertificate>>,
    /// Facts about the API server on this control plane. Workers do not report them.
    pub api_server: Fact<ApiServer>,
    /// The add-ons that are stored on the node. Each key is the name of a folder, such as `v1.20.2`
    /// or `v1.20`. Empty on workers.
    pub addons: Fact<BTreeMap<String, Addons>>,
    /// The settings that an operator has changed in the files that kubeadm overwrites. `None` if
    /// the agent does not look for such changes.
    pub edits: Option<Fact<Vec<Edit>>>,
    /// The files and objects that kubeadm overwrites. Empty if the agent does not report them.
    pub rewritten: RewrittenFiles,
    /// Why kubeadm cannot upgrade etcd in the folders that etcd uses now. `None` if it can.
    pub etcd_folder_refusal: Option<String>,
    /// Why the agent could not read the repository of the next minor after those that it offers.
    pub next_repository_unread: Option<String>,
    /// Whether the agent can rehearse an upgrade.
    pub rehearses: bool,
    /// Whether the agent knows the steps of an undo.
    pub downgrades: bool,
    /// Why this control plane cannot check an external etcd and take its snapshot. `None` if it can.
    pub external_etcd_unread: Option<String>,
    /// The packages of Kubernetes and of the runtime that dnf or zypper keeps at their version.
    pub locked_packages: Vec<String>,
    /// Whether kubeadm-flags.env exists and has no flag.
    pub kubeadm_flags_are_empty: bool,
    /// The limits of Liftlock that apply to this node.
    pub limits: Vec<NodeLimit>,
    /// What the package manager offers for the container runtime; `None` if that is unknown.
    pub runtime: Option<RuntimeOffer>,
    /// Whether the system asks for a reboot; `None` if the agent is too old for maintenance.
    pub needs_reboot: Option<Fact<bool>>,
    /// The swap areas that the next boot turns on.
    pub swap_at_boot: Vec<String>,
    /// The kernel settings and modules that pods rely on, and that no file brings back after a boot.
    pub lost_at_boot: Vec<String>,
    /// The version of the installed kubeadm.
    pub installed_kubeadm: Option<KubernetesVersion>,
    /// The version of the installed kubelet, which may not run yet.
    pub installed_kubelet: Option<KubernetesVersion>,
}

/// What a node's package manager can do about its container runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeOffer {
    /// The runtime's package; `None` if the runtime comes from no package that Liftlock knows.
    pub package: Option<String>,
    /// The installed version and the newer ones. Empty if an upgrade first switches the repository.
    pub versions: Vec<String>,
}

impl Default for NodeFindings {
    fn default() -> Self {
        Self {
            kubelet: not_reported(),
            cgroup_v2: not_reported(),
            swap: not_reported(),
            kubelet_api_server: not_reported(),
            expiring: not_reported(),
            api_server: not_reported(),
            addons: Ok(BTreeMap::new()),
            edits: None,
            rewritten: RewrittenFiles::new(),
            etcd_folder_refusal: None,
            next_repository_unread: None,
            rehearses: false,
            downgrades: false,
            external_etcd_unread: None,
            locked_packages: Vec::new(),
            kubeadm_flags_are_empty: false,
            limits: Vec::new(),
            runtime: None,
            needs_reboot: None,
            swap_at_boot: Vec::new(),
            lost_at_boot: Vec::new(),
            installed_kubeadm: None,
            installed_kubelet: None,
        }
    }
}

/// How a kubelet is started: its flags and its configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Kubelet {
    /// The kubelet's command-line flags. Each entry also names the file that sets the flag.
    pub flags: Vec<Setting>,
    /// The feature gates that are explicitly enabled or disabled, each with the file that sets it.
    pub feature_gates: Vec<Setting>,
    /// Whether the kubelet refuses to start if swap is on. By default, a kubelet refuses.
    pub fails_on_swap: bool,
    /// Whether the kubelet's configuration allows cgroup v1. If it does not, newer kubelets refuse
    /// to start on a cgroup v1 node.
    pub starts_on_cgroup_v1: bool,
}

/// A setting and the file that contains it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The flag or the feature gate: `--network-plugin`, `NodeLease`
    pub name: String,
    /// The path of the file that contains the setting: `/var/lib/kubelet/config.yaml`
    pub file: String,
}

/// A certificate that expires soon and that no upgrade renews.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiringCertificate {
    /// The file with the certificate: `/etc/kubernetes/pki/ca.crt`
    pub path: String,
    /// The time at which the certificate expires: `expires on 2026-12-24 18:00:00 +00:00`
    pub ends: String,
    /// Why an upgrade does not renew the certificate.
    pub why: String,
}

/// The API server of one control plane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApiServer {
    /// The address on which the API server listens: `https://10.0.0.1:6443`.
    pub address: String,
    /// Why the API server is not ready: a summary of the response from `/readyz`, or the error if
    /// the request failed. Empty if the API server is ready.
    pub unready: String,
    /// The deprecated API versions that clients have requested since the API server started.
    pub deprecated: Vec<RequestedApi>,
}

/// A deprecated API version that a client requested.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestedApi {
    /// The group, version and resource: `policy/v1beta1/podsecuritypolicies`
    pub api: String,
    /// The Kubernetes minor version that removes this API version, as reported by the API server. 0
    /// if the API server does not say.
    pub removed_in: u16,
}

/// The add-on manifests of one version on one control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Addons {
    /// The add-on manifests are valid, so an upgrade would apply them.
    Whole {
        /// The SHA-256 of the add-ons, in lower-case hexadecimal.
        digest: String,
    },
    /// The add-ons have a problem, so none of the manifests would be applied.
    Refused {
        /// The problem and what to do.
        why: String,
    },
}

/// The command that replaces a node's whole operating system, and whether the command can run now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redeploy {
    /// The command that replaces the operating system, from the agent's configuration.
    pub command: Vec<String>,
    /// Why the operating system cannot be replaced now, and what to do.
    pub refusal: Option<String>,
}

/// The name of the gate that closes if an agent cannot read a file that kubeadm will overwrite.
pub const UNREADABLE_FILE: &str = "unreadable-file";

/// The name of the gate that checks whether the disks have enough free space for an upgrade.
pub const DISK_SPACE: &str = "disk-space";

/// The name of the gate that closes if a node cannot refresh its package lists.
pub const PACKAGE_LISTS: &str = "package-lists";

/// The name of the gate that closes if a kubelet would refuse one of its state files.
pub const KUBELET_STATE: &str = "kubelet-state";

/// A problem on a node that must be fixed before any upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// The name of the gate that reports the problem, such as `stray-manifest` or
    /// `certificate-expired`.
    pub rule: &'static str,
    /// What is wrong, why it matters, and what to do.
    pub message: String,
}

/// A static pod manifest that was edited by hand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drift {
    /// The manifest's file: `/etc/kubernetes/manifests/kube-apiserver.yaml`
    pub path: String,
    /// The difference: `-` marks lines that kubeadm would remove, `+` lines that it would add.
    pub lines: Vec<String>,
}

/// A node's labels, by key.
pub type Labels = BTreeMap<String, String>;

/// A Node object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeObject {
    /// The version that the node's kubelet reports.
    pub kubelet_version: Option<KubernetesVersion>,
    /// Whether the Node has a control plane label.
    pub control_plane: bool,
    /// Whether the Ready condition is True.
    pub ready: bool,
    /// Whether the node is cordoned.
    pub unschedulable: bool,
    /// Whether a taint keeps ordinary pods away.
    pub tainted: bool,
    /// The name and version of the runtime: `containerd://1.6.8`
    pub container_runtime: String,
    /// The label `topology.kubernetes.io/zone`; `None` if the Node has no such label.
    pub zone: Option<String>,
    /// All labels of the Node; `None` if they were too large for the control plane's report.
    pub labels: Option<Arc<Labels>>,
    /// The annotation `liftlock.dev/on-blocked`; `None` if the Node has none.
    pub on_blocked: Option<String>,
}

impl NodeObject {
    /// Whether an ordinary Linux pod that is evicted from another node can be scheduled on this
    /// node.
    pub fn takes_pods(&self) -> bool {
        self.ready && !self.unschedulable && !self.tainted && !self.runs_windows()
    }

    /// Whether the Node has the label `kubernetes.io/os=windows`. Every kubelet sets
    /// `kubernetes.io/os`.
    fn runs_windows(&self) -> bool {
        let system = self.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/os"));
        system.is_some_and(|system| system == "windows")
    }

    /// Whether this node is cordoned, but would accept ordinary pods after an uncordon. Such a node
    /// is Ready and has no taint that keeps ordinary pods away.
    pub fn is_only_cordoned(&self) -> bool {
        self.ready && self.unschedulable && !self.tainted
    }
}
