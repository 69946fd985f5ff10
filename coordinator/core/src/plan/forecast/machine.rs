//! Predicts how much room for pods a new machine will have once it joins the cluster.

use std::collections::BTreeSet;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Role;
use liftlock_proto::version::KubernetesVersion;

use super::{Requests, Room};

/// The amount of memory that the kubelet keeps free. If less memory is free, the kubelet evicts
/// pods
/// (<https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/#hard-eviction-thresholds>).
/// By default the kubelet reserves no CPU and no further memory for itself or the system
/// (<https://kubernetes.io/docs/tasks/administer-cluster/reserve-compute-resources/>).
const KEPT_BACK_BYTES: u64 = 100 << 20;

/// The default maximum number of pods on a node: `maxPods` of
/// <https://kubernetes.io/docs/reference/config-api/kubelet-config.v1beta1/>.
const MAX_PODS: u32 = 110;

/// The ID of an imaginary taint that no pod tolerates. The forecast uses it if a node will
/// certainly have a taint, but the exact taint is unknown.
const UNTOLERATED_TAINT: u32 = u32::MAX;

/// The resources of a machine, as its agent reports them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// The number of online CPUs.
    pub cpus: u64,
    /// The total memory, in bytes.
    pub memory_bytes: u64,
    /// The architecture's name in Kubernetes: `amd64`.
    pub architecture: String,
}

impl Machine {
    /// Predicts how much room for pods this machine will have after it has joined in this role.
    ///
    /// The forecast subtracts the kubelet's default reserve from the machine's resources. It also
    /// subtracts the resource requests of pods that a drain does not evict, such as `DaemonSet`
    /// pods. The new machine runs no such pods yet, so the forecast estimates their requests. The
    /// estimate is the highest value on any node that leaves the cluster (`goers`).
    ///
    /// A new control plane gets the taints of the control plane that it replaces. If that node has
    /// no taints, the forecast adds one, because kubeadm taints every new control plane. In the
    /// forecast, no pod tolerates this added taint.
    pub(super) fn room<'a>(
        &self,
        name: &NodeName,
        role: Role,
        version: KubernetesVersion,
        goers: impl Iterator<Item = &'a Room>,
    ) -> Room {
        let (mut unmoved, mut taints) = (Requests::default(), BTreeSet::new());
        for goer in goers {
            unmoved = unmoved.max_per_resource(goer.unmoved);
            if role.is_control_plane() {
                taints.clone_from(&goer.taints);
            }
        }
        if role.is_control_plane() && taints.is_empty() {
            taints.insert(UNTOLERATED_TAINT);
        }
        Room {
            cpu_m: self.cpus.saturating_mul(1000).saturating_sub(unmoved.cpu_m),
            memory_bytes: self
                .memory_bytes
                .saturating_sub(KEPT_BACK_BYTES)
                .saturating_sub(unmoved.memory_bytes),
            pods: MAX_PODS.saturating_sub(unmoved.pods),
            schedulable: true,
            labels: self.labels(name, role, version).into_iter().collect(),
            taints,
            unmoved,
        }
    }

    /// The labels that the kubelet and kubeadm set on every node
    /// (<https://kubernetes.io/docs/reference/labels-annotations-taints/>).
    fn labels(&self, name: &NodeName, role: Role, version: KubernetesVersion) -> Vec<String> {
        let Self { architecture, .. } = self;
        let mut labels = vec![
            format!("kubernetes.io/hostname={name}"),
            "kubernetes.io/os=linux".to_owned(),
            "beta.kubernetes.io/os=linux".to_owned(),
            format!("kubernetes.io/arch={architecture}"),
            format!("beta.kubernetes.io/arch={architecture}"),
        ];
        if role.is_control_plane() {
            // kubeadm 1.20 and later set the label `control-plane`. Versions before 1.24 set the
            // label `master`.
            if version.minor >= 20 {
                labels.push("node-role.kubernetes.io/control-plane=".to_owned());
            }
            if version.minor < 24 {
                labels.push("node-role.kubernetes.io/master=".to_owned());
            }
        }
        labels
    }
}

impl Requests {
    fn max_per_resource(self, other: Self) -> Self {
        Self {
            cpu_m: self.cpu_m.max(other.cpu_m),
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
            pods: self.pods.max(other.pods),
        }
    }
}
