//! The fields of API objects that the agent reads. They are the same in every Kubernetes version
//! from 1.19 on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use liftlock_agent_host::{CORDONED_BY, CRI_SOCKET, MirrorPod, NodeState, PodState};
use liftlock_proto::blocked::ON_BLOCKED;
use liftlock_proto::workload::WorkloadName;
use serde::Deserialize;

use super::cordon_owner;
use super::quantity::Quantity;

/// A list of API objects, or one page of such a list.
#[derive(Debug, Deserialize)]
pub(super) struct List<T> {
    #[serde(default)]
    pub(super) metadata: ListMeta,
    pub(super) items: Vec<T>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ListMeta {
    pub(super) resource_version: String,
    #[serde(rename = "continue")]
    pub(super) next: String,
    /// The number of objects after this page; 0 if the API server does not know it.
    pub(super) remaining_item_count: usize,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ObjectMeta {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) uid: String,
    pub(super) generation: i64,
    pub(super) resource_version: String,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    owner_references: Vec<OwnerReference>,
    pub(super) creation_timestamp: Option<jiff::Timestamp>,
    pub(super) deletion_timestamp: Option<String>,
    #[serde(rename = "managedFields", deserialize_with = "cordon_owner::is_another")]
    is_cordoned_by_another: bool,
}

impl ObjectMeta {
    /// Whether the object has the label that kubeadm gives the cluster's DNS.
    pub(super) fn is_cluster_dns(&self) -> bool {
        self.labels.get("k8s-app").is_some_and(|app| app == "kube-dns")
    }

    pub(super) fn is_mirror(&self) -> bool {
        self.annotations.contains_key(MIRROR_ANNOTATION)
    }

    /// The owner reference of the object's controller, such as the `ReplicaSet` of a pod.
    pub(super) fn controller(&self) -> Option<&OwnerReference> {
        self.owner_references.iter().find(|owner| owner.controller)
    }

    /// The workload of a pod, such as the Deployment `shop` for a pod of the `ReplicaSet`
    /// `shop-66d5f5c67f`. `None` if the pod has no controller that would recreate it.
    pub(super) fn workload(&self) -> Option<WorkloadName> {
        let named = |kind: &str, name: &str| WorkloadName {
            kind: kind.to_owned(),
            namespace: self.namespace.clone(),
            name: name.to_owned(),
        };
        if let Some(deployment) = self.detached_from() {
            return Some(named("Deployment", deployment));
        }
        let owner = self.controller()?;
        let template = self.labels.get(TEMPLATE_HASH).filter(|_| owner.kind == "ReplicaSet");
        let deployment = template.and_then(|hash| owner.name.strip_suffix(hash)?.strip_suffix('-'));
        Some(deployment.map_or_else(|| named(&owner.kind, &owner.name), |name| named("Deployment", name)))
    }

    /// The name of the Deployment from which Liftlock has detached this pod.
    pub(super) fn detached_from(&self) -> Option<&str> {
        self.labels.get(DETACHED).and(self.annotations.get(DETACHED_FROM)).map(String::as_str)
    }

    /// Whether the cluster autoscaler would evict a pod with this metadata and these volumes,
    /// although the pod has no controller or loses emptyDir data.
    pub(super) fn is_safe_to_evict(&self, volumes: &[Volume]) -> bool {
        let disposable = |list: &String| {
            let is_listed = |volume: &Volume| list.split(',').any(|name| name.trim() == volume.name);
            self.workload().is_some() && volumes.iter().filter(|one| one.is_empty_dir()).all(is_listed)
        };
        self.annotations.get(SAFE_TO_EVICT).is_some_and(|value| value == "true")
            || self.annotations.get(SAFE_TO_EVICT_VOLUMES).is_some_and(disposable)
    }

    /// Whether a pod asks the cluster autoscaler not to evict it.
    pub(super) fn is_unsafe_to_evict(&self) -> bool {
        self.annotations.get(SAFE_TO_EVICT).is_some_and(|value| value == "false")
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct OwnerReference {
    pub(super) kind: String,
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    controller: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Node {
    pub(super) metadata: ObjectMeta,
    #[serde(default)]
    pub(super) spec: NodeSpec,
    #[serde(default)]
    pub(super) status: NodeStatus,
}

impl Node {
    /// Whether the Node is fully uncordoned: `spec.unschedulable` is false, and the taint that
    /// Kubernetes adds during a cordon is gone.
    pub(super) fn is_uncordoned(&self) -> bool {
        !self.spec.unschedulable && self.spec.taints.iter().all(|taint| taint.key != CORDON_TAINT)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct NodeSpec {
    pub(super) unschedulable: bool,
    pub(super) taints: Vec<Taint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Taint {
    pub(super) key: String,
    #[serde(default)]
    pub(super) value: String,
    pub(super) effect: String,
}

impl Taint {
    /// Whether pods need a toleration for this taint. Returns false for the taint that Kubernetes
    /// adds to a cordoned Node, because the agent detects a cordon from `spec.unschedulable`
    /// instead.
    pub(super) fn needs_toleration(&self) -> bool {
        self.key != CORDON_TAINT && matches!(self.effect.as_str(), "NoSchedule" | "NoExecute")
    }

    /// Whether Kubernetes gives this taint to every Node that is not Ready.
    pub(super) fn marks_unready_node(&self) -> bool {
        matches!(self.key.as_str(), "node.kubernetes.io/not-ready" | "node.kubernetes.io/unreachable")
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct NodeStatus {
    pub(super) conditions: Vec<Condition>,
    pub(super) allocatable: BTreeMap<String, Quantity>,
    node_info: NodeInfo,
    volumes_attached: Vec<Named>,
    volumes_in_use: BTreeSet<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    message: String,
}

impl Condition {
    /// Whether the scheduler has tried to place a pod and has found no node.
    pub(super) fn is_unschedulable(&self) -> bool {
        self.kind == "PodScheduled" && self.status == "False" && self.reason == "Unschedulable"
    }

    /// Why a Deployment or a `ReplicaSet` cannot create pods, if this condition says so.
    pub(super) fn replica_failure(&self) -> Option<&str> {
        (self.kind == "ReplicaFailure" && self.status == "True").then_some(&self.message)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.kind == "Ready" && self.status == "True"
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct NodeInfo {
    kubelet_version: String,
    container_runtime_version: String,
    #[serde(rename = "bootID")]
    boot_id: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Pod {
    pub(super) metadata: ObjectMeta,
    #[serde(default)]
    pub(super) spec: PodSpec,
    #[serde(default)]
    pub(super) status: PodStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct PodSpec {
    pub(super) node_name: String,
    priority_class_name: String,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
    volumes: Vec<Volume>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    name: String,
    readiness_probe: Option<Probe>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Probe {
    period_seconds: u32,
}

impl PodSpec {
    /// An init container can have a probe if it is a sidecar.
    fn readiness_period(&self) -> Option<Duration> {
        let containers = self.containers.iter().chain(&self.init_containers);
        let probes = containers.filter_map(|container| container.readiness_probe.as_ref());
        probes.map(|probe| Duration::from_secs(probe.period_seconds.into())).max()
    }

    pub(super) fn has_claims(&self) -> bool {
        self.volumes.iter().any(|volume| volume.claim().is_some())
    }

    /// Whether a node cannot work without this pod: the pod says so, or it installs a network
    /// plug-in.
    pub(super) fn is_node_critical(&self) -> bool {
        let mut paths = self.volumes.iter().filter_map(|volume| volume.host_path.as_ref());
        self.priority_class_name == "system-node-critical"
            || paths.any(|host| host.path.trim_end_matches('/').ends_with("/cni/net.d"))
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Named {
    name: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Volume {
    #[serde(default)]
    name: String,
    host_path: Option<HostPath>,
    empty_dir: Option<serde::de::IgnoredAny>,
    persistent_volume_claim: Option<Claim>,
}

#[derive(Debug, Clone, Deserialize)]
struct HostPath {
    path: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Claim {
    claim_name: String,
}

impl Volume {
    pub(super) fn claim(&self) -> Option<&str> {
        self.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.as_str())
    }

    /// Whether the volume is an `emptyDir`, whose data are deleted with the pod.
    pub(super) fn is_empty_dir(&self) -> bool {
        self.empty_dir.is_some()
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct PodStatus {
    pub(super) phase: String,
    pub(super) conditions: Vec<Condition>,
}

impl PodStatus {
    /// Whether all containers of the pod have ended permanently.
    pub(super) fn is_finished(&self) -> bool {
        matches!(self.phase.as_str(), "Succeeded" | "Failed")
    }
}

/// The answer to `/version`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Version {
    pub(super) git_version: String,
}

/// The labels that mark a Node as a control plane. kubeadm introduced the `control-plane` label in
/// 1.20, and dropped the `master` label in 1.24.
const CONTROL_PLANE_LABELS: [&str; 2] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// The node controller sets this taint while `spec.unschedulable` is true.
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";
/// The label that contains the zone of a Node.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The kubelet sets this annotation on the mirror pod of a static pod. Its value is the uid of the
/// static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// The label by which a Deployment's `ReplicaSet` selects its pods.
pub(super) const TEMPLATE_HASH: &str = "pod-template-hash";
/// A detached pod has this label instead of [`TEMPLATE_HASH`], with the same value.
pub(super) const DETACHED: &str = "liftlock.dev/detached";
/// This annotation of a detached pod names its Deployment.
pub(super) const DETACHED_FROM: &str = "liftlock.dev/detached-from";
/// With `true`, the cluster autoscaler may evict the pod in any case. With `false`, it never does.
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";
/// The names of the volumes whose data the cluster autoscaler may discard, separated by commas.
const SAFE_TO_EVICT_VOLUMES: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";

impl From<Node> for NodeState {
    fn from(Node { metadata, spec, status }: Node) -> Self {
        Self {
            kubelet_version: status.node_info.kubelet_version,
            ready: status.conditions.iter().any(Condition::is_ready),
            unschedulable: spec.unschedulable,
            cordoned_by: metadata
                .annotations
                .get(CORDONED_BY)
                .filter(|_| spec.unschedulable && !metadata.is_cordoned_by_another)
                .cloned(),
            tainted: spec.taints.iter().any(Taint::needs_toleration),
            dedicated: spec
                .taints
                .iter()
                .any(|taint| taint.needs_toleration() && !CONTROL_PLANE_LABELS.contains(&taint.key.as_str())),
            control_plane: CONTROL_PLANE_LABELS.iter().any(|label| metadata.labels.contains_key(*label)),
            container_runtime: status.node_info.container_runtime_version,
            boot_id: Some(status.node_info.boot_id).filter(|id| !id.is_empty()),
            zone: metadata.labels.get(ZONE_LABEL).cloned().unwrap_or_default(),
            labels: metadata.labels,
            on_blocked: metadata.annotations.get(ON_BLOCKED).cloned().unwrap_or_default(),
            cri_socket: metadata.annotations.get(CRI_SOCKET).cloned(),
            volumes_attached: status.volumes_attached.into_iter().map(|volume| volume.name).collect(),
            volumes_in_use: status.volumes_in_use,
            name: metadata.name,
        }
    }
}

impl Pod {
    /// Converts this pod to a [`MirrorPod`]. Returns `None` if it is not a mirror pod.
    pub(super) fn into_mirror(mut self) -> Option<MirrorPod> {
        Some(MirrorPod {
            static_uid: self.metadata.annotations.remove(MIRROR_ANNOTATION)?,
            name: self.metadata.name,
            resource_version: self.metadata.resource_version,
            containers: self.spec.containers.into_iter().map(|container| container.name).collect(),
            pending: self.status.phase == "Pending",
            seen_by_kubelet: !self.status.conditions.is_empty(),
        })
    }
}

impl From<Pod> for PodState {
    fn from(Pod { metadata, spec, status }: Pod) -> Self {
        Self {
            controller: match metadata.detached_from() {
                Some(_) => Some("ReplicaSet".to_owned()),
                None => metadata.controller().map(|owner| owner.kind.clone()),
            },
            mirror: metadata.is_mirror(),
            empty_dir: spec.volumes.iter().any(Volume::is_empty_dir),
            safe_to_evict: metadata.is_safe_to_evict(&spec.volumes),
            has_claims: spec.has_claims(),
            readiness_period: spec.readiness_period(),
            finished: status.is_finished(),
            terminating: metadata.deletion_timestamp.is_some(),
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
        }
    }
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;

    use super::*;

    /// The body of a recorded `curl -i` answer.
    fn body(recorded: &str) -> &str {
        recorded.split_once("\r\n\r\n").map_or(recorded, |(_, body)| body)
    }

    fn node(recorded: &str) -> NodeState {
        serde_json::from_str::<Node>(body(recorded)).unwrap().into()
    }

    // Invariant: NODE-4
    #[test]
    fn cordon_is_liftlocks_only_if_it_was_written_together_with_the_annotation() {
        let mut object: serde_json::Value = serde_json::from_str(body(recorded!("api/cordon-self"))).unwrap();
        object["metadata"]["annotations"][CORDONED_BY] = "p-1".into();
        assert_eq!(node(&object.to_string()).cordoned_by, None);
        let managers = object["metadata"]["managedFields"].as_array_mut().unwrap();
        let cordoner = managers.iter_mut().find(|entry| entry["manager"] == "curl").unwrap();
        cordoner["fieldsV1"]["f:metadata"]["f:annotations"][format!("f:{CORDONED_BY}")] =
            serde_json::json!({});
        assert_eq!(node(&object.to_string()).cordoned_by.as_deref(), Some("p-1"));
    }

    #[test]
    fn control_plane_node_of_kubernetes_1_19_is_parsed() {
        let read = node(recorded!("api/node-control-plane"));
        let expected = NodeState {
            name: "cp1".to_owned(),
            kubelet_version: "v1.19.7".to_owned(),
            ready: true,
            unschedulable: false,
            cordoned_by: None,
            tainted: true,
            dedicated: false,
            control_plane: true,
            container_runtime: "containerd://1.6.20".to_owned(),
            zone: String::new(),
            labels: read.labels.clone(),
            on_blocked: String::new(),
            cri_socket: read.cri_socket.clone(),
            boot_id: Some(read.boot_id.clone().unwrap()),
            ..NodeState::default()
        };
        assert_eq!(read, expected);
        assert_eq!(read.labels.get("kubernetes.io/hostname").map(String::as_str), Some("cp1"));
    }

    #[test]
    fn unschedulable_field_shows_whether_a_worker_is_cordoned() {
        let read = node(recorded!("api/cordon-self"));
        assert!(read.unschedulable && !read.tainted && !read.control_plane && read.ready);
        let back = node(recorded!("api/uncordon-self"));
        assert!(!back.unschedulable);
    }

    #[test]
    fn parsed_pods_include_the_kind_of_their_controller() {
        let list: List<Pod> = serde_json::from_str(body(recorded!("api/pods-kube-system"))).unwrap();
        let pods: Vec<PodState> = list.items.into_iter().map(PodState::from).collect();
        let of = |start: &str| pods.iter().find(|pod| pod.name.starts_with(start)).unwrap();
        assert_eq!(of("coredns-").controller.as_deref(), Some("ReplicaSet"));
        assert_eq!(of("kube-proxy-").controller.as_deref(), Some("DaemonSet"));
        assert_eq!(of("coredns-").readiness_period, Some(Duration::from_secs(10)));
        assert_eq!(of("kube-proxy-").readiness_period, None);
        let static_pod = of("kube-apiserver-");
        assert_eq!((static_pod.controller.as_deref(), static_pod.mirror), (Some("Node"), true));
        let failed = of("upgrade-health-check-");
        assert!(failed.finished && failed.terminating);
        assert_eq!(pods.iter().filter(|pod| pod.finished || pod.terminating).count(), 1);
    }

    #[test]
    fn annotations_of_the_autoscaler_make_a_pod_safe_to_evict() {
        let owned = serde_json::json!([{"kind": "ReplicaSet", "name": "x", "controller": true}]);
        let bare = serde_json::json!([]);
        for (key, value, owners, safe) in [
            (SAFE_TO_EVICT, "true", &bare, true),
            (SAFE_TO_EVICT, "false", &owned, false),
            (SAFE_TO_EVICT_VOLUMES, "cache, tmp", &owned, true),
            (SAFE_TO_EVICT_VOLUMES, "cache", &owned, false),
            (SAFE_TO_EVICT_VOLUMES, "cache,tmp", &bare, false),
        ] {
            let pod = serde_json::json!({
                "metadata": {"annotations": {key: value}, "ownerReferences": owners},
                "spec": {"volumes": [{"name": "tmp", "emptyDir": {}}, {"name": "cache", "emptyDir": {}}, {"name": "x"}]},
            });
            let read = PodState::from(serde_json::from_value::<Pod>(pod).unwrap());
            assert_eq!(read.safe_to_evict, safe, "{key}: {value}");
        }
    }

    #[test]
    fn empty_dir_volume_is_detected_with_any_storage_medium() {
        let pod = |volumes: &str| -> PodState {
            let text = format!(r#"{{"metadata": {{"name": "p"}}, "spec": {{"volumes": {volumes}}}}}"#);
            serde_json::from_str::<Pod>(&text).unwrap().into()
        };
        assert!(pod(r#"[{"name": "x", "emptyDir": {}}]"#).empty_dir);
        assert!(
            pod(r#"[{"name": "y", "configMap": {}}, {"name": "x", "emptyDir": {"medium": "Memory"}}]"#)
                .empty_dir
        );
        assert!(!pod(r#"[{"name": "y", "configMap": {"name": "z"}}]"#).empty_dir);
    }
}
