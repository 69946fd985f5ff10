//! Collects the pods that a drain would move, the disruption budgets that cover them, and the free
//! resources of the nodes. The objects are read page by page, and only the fields needed to predict
//! the drains are kept.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_proto::v1;
use serde::Deserialize;

use super::affinity::{AllowedNodes, HOSTNAME, NodeRule, VolumeObject};
use super::objects::{Condition, Node, ObjectMeta, PodStatus, Taint, Volume};
use super::quantity::Quantity;
use super::selector::Selector;
use super::workload::Workload;

/// A `PodDisruptionBudget` of policy/v1 or policy/v1beta1.
#[derive(Deserialize)]
pub(super) struct BudgetObject {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: BudgetSpec,
    #[serde(default)]
    status: BudgetStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BudgetSpec {
    selector: Option<Selector>,
    min_available: Option<IntOrPercent>,
    max_unavailable: Option<IntOrPercent>,
    unhealthy_pod_eviction_policy: String,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum IntOrPercent {
    Int(u32),
    Percent(String),
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BudgetStatus {
    disruptions_allowed: i32,
    current_healthy: i32,
    desired_healthy: i32,
}

/// A pod, with the fields that decide where it may run.
#[derive(Deserialize)]
pub(super) struct PodObject {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: PodSpec,
    #[serde(default)]
    status: PodStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    node_name: String,
    host_network: bool,
    node_selector: BTreeMap<String, String>,
    tolerations: Vec<Toleration>,
    affinity: Affinity,
    topology_spread_constraints: Vec<SpreadConstraint>,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
    /// The resource requests of the pod as a whole, not those of its containers.
    resources: Resources,
    overhead: Requests,
    volumes: Vec<Volume>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Toleration {
    key: String,
    operator: String,
    value: String,
    effect: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Affinity {
    #[serde(rename = "nodeAffinity")]
    to_nodes: Required<Option<NodeRule>>,
    #[serde(rename = "podAffinity")]
    to_pods: Required<Vec<AffinityTerm>>,
    #[serde(rename = "podAntiAffinity")]
    against_pods: Required<Vec<AffinityTerm>>,
}

/// The rules that the scheduler must follow. Rules that only express a preference are ignored.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Required<T> {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    rules: T,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AffinityTerm {
    topology_key: String,
    label_selector: Option<Selector>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SpreadConstraint {
    when_unsatisfiable: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    resources: Resources,
    ports: Vec<Port>,
    restart_policy: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Resources {
    requests: Requests,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Port {
    host_port: u32,
}

/// The requested quantities by resource name.
#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Requests(BTreeMap<String, Quantity>);

impl Requests {
    fn cpu_and_memory(&self) -> CpuAndMemory {
        let of = |name: &str| self.0.get(name).copied().unwrap_or_default();
        CpuAndMemory { cpu_m: of("cpu").thousandths(), memory_bytes: of("memory").whole() }
    }

    /// Whether the requests include a resource that not every node has, such as a GPU.
    fn has_special_resources(&self) -> bool {
        self.0.keys().any(|name| !matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct CpuAndMemory {
    cpu_m: u64,
    memory_bytes: u64,
}

impl CpuAndMemory {
    fn plus(self, other: Self) -> Self {
        Self {
            cpu_m: self.cpu_m.saturating_add(other.cpu_m),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
        }
    }

    fn max_each(self, other: Self) -> Self {
        Self { cpu_m: self.cpu_m.max(other.cpu_m), memory_bytes: self.memory_bytes.max(other.memory_bytes) }
    }
}

impl PodSpec {
    /// The resources that the scheduler reserves for the pod.
    ///
    /// The scheduler computes several sums. For the running pod, it adds up the requests of all
    /// containers and sidecars. For each init container, it adds up the requests of that container
    /// and of the sidecars that start earlier. The scheduler reserves the largest of these sums
    /// (<https://kubernetes.io/docs/concepts/workloads/pods/sidecar-containers/#resource-sharing-within-containers>).
    /// Pod-level requests override these sums
    /// (<https://kubernetes.io/docs/tasks/configure-pod-container/assign-pod-level-resources/>).
    /// The pod's overhead is added to the result.
    fn effective_requests(&self) -> CpuAndMemory {
        let requests = |container: &Container| container.resources.requests.cpu_and_memory();
        let (mut sidecars, mut starting) = (CpuAndMemory::default(), CpuAndMemory::default());
        for container in &self.init_containers {
            if container.restart_policy == "Always" {
                sidecars = sidecars.plus(requests(container));
            } else {
                starting = starting.max_each(sidecars.plus(requests(container)));
            }
        }
        let running = self.containers.iter().map(requests).fold(sidecars, CpuAndMemory::plus);
        let of_containers = running.max_each(starting);
        let of_pod = self.resources.requests.cpu_and_memory();
        let asked = |name: &str| self.resources.requests.0.contains_key(name);
        let requested = CpuAndMemory {
            cpu_m: if asked("cpu") { of_pod.cpu_m } else { of_containers.cpu_m },
            memory_bytes: if asked("memory") { of_pod.memory_bytes } else { of_containers.memory_bytes },
        };
        requested.plus(self.overhead.cpu_and_memory())
    }

    fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|toleration| {
            let Toleration { key, operator, value, effect } = toleration;
            (effect.is_empty() || *effect == taint.effect)
                && ((key.is_empty() && operator == "Exists") || *key == taint.key)
                && (operator == "Exists" || *value == taint.value)
        })
    }

    /// Evaluates the pod's scheduling rules, and returns two booleans. The first is true if an
    /// anti-affinity rule forbids two pods with this pod's `labels` on the same node. The second is
    /// true if any other rule, such as a host port, restricts where the pod may run.
    fn bounds(&self, labels: &BTreeMap<String, String>) -> (bool, bool) {
        let Affinity { to_pods, against_pods, .. } = &self.affinity;
        let own = |term: &&AffinityTerm| {
            let selects = |selector: &Selector| !selector.is_empty() && selector.selects(labels);
            term.topology_key == HOSTNAME && term.label_selector.as_ref().is_some_and(selects)
        };
        let apart = against_pods.rules.iter().filter(own).count();
        let containers = || self.containers.iter().chain(&self.init_containers);
        let otherwise = apart < against_pods.rules.len()
            || !to_pods.rules.is_empty()
            || self.topology_spread_constraints.iter().any(|one| one.when_unsatisfiable == "DoNotSchedule")
            || containers().any(|container| container.resources.requests.has_special_resources())
            || containers().any(|container| container.ports.iter().any(|port| port.host_port != 0));
        (apart > 0, otherwise)
    }
}

/// The properties of a group of similar pods. In the drain forecast, pods belong to the same group
/// if all these properties are equal.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct PodGroupKey {
    namespace: String,
    workload: String,
    pod: String,
    ready: bool,
    asked: CpuAndMemory,
    empty_dir: bool,
    safe_to_evict: bool,
    host_network: bool,
    node_labels: Vec<String>,
    tolerates: Vec<u32>,
    budgets: Vec<u32>,
    apart: bool,
    only_on: Option<BTreeSet<String>>,
    bound_otherwise: bool,
    /// The names of the pods' `PersistentVolumeClaim`s. The method `bind` uses them to find the
    /// nodes on which the volumes are available, and then empties this list.
    claims: Vec<String>,
}

/// Collects the objects needed to predict how drains will go. Add the objects in this order:
/// disruption budgets, Nodes, pods, volumes.
#[derive(Default)]
pub(super) struct DrainForecastInput {
    budgets: Vec<(Option<Selector>, v1::DisruptionBudget)>,
    /// Indexes into `budgets`, by namespace and by one label value that the budget requires, or else
    /// the empty string. So a pod is compared with few budgets.
    budget_index: BTreeMap<String, BTreeMap<String, Vec<usize>>>,
    taints: Vec<Taint>,
    nodes: BTreeMap<String, (v1::NodeRoom, BTreeMap<String, String>)>,
    /// Maps each value of the hostname label to the names of the Nodes with that value.
    hostnames: BTreeMap<String, BTreeSet<String>>,
    /// Maps each group of similar pods to the nodes that run them. The list has one entry per pod,
    /// so a node can appear more than once.
    pods: BTreeMap<PodGroupKey, Vec<String>>,
    /// For each persistent volume claim: the nodes where its volume is available. The key is the
    /// claim's namespace and name.
    volumes: BTreeMap<(String, String), AllowedNodes>,
    /// Whether each Deployment can get its new pod first, by namespace and workload.
    new_pod_first: BTreeMap<(String, String), v1::NewPodFirst>,
}

impl DrainForecastInput {
    /// Adds a disruption budget. If `empty_selects` is true, an empty selector selects every pod of
    /// the namespace, as in policy/v1. Otherwise it selects no pod, as in policy/v1beta1.
    pub(super) fn add_budget(&mut self, budget: BudgetObject, empty_selects: bool) {
        let BudgetObject { metadata, spec, status } = budget;
        let count = |counted: i32| u32::try_from(counted).unwrap_or_default();
        let rule = match (&spec.min_available, &spec.max_unavailable) {
            (Some(least), _) => format!("minAvailable: {}", least.written()),
            (None, Some(most)) => format!("maxUnavailable: {}", most.written()),
            (None, None) => "no rule".to_owned(),
        };
        let selector = spec.selector.filter(|selector| empty_selects || !selector.is_empty());
        let budget = v1::DisruptionBudget {
            namespace: metadata.namespace,
            name: metadata.name,
            rule,
            disruptions_allowed: count(status.disruptions_allowed),
            current_healthy: count(status.current_healthy),
            desired_healthy: count(status.desired_healthy),
            unhealthy_may_go: spec.unhealthy_pod_eviction_policy == "AlwaysAllow",
            // `description` sets this, when the pods are known.
            lifted_on_cordon: false,
        };
        if let Some(selector) = &selector {
            let index = self.budget_index.entry(budget.namespace.clone()).or_default();
            let rarest = selector.required_values().min_by_key(|value| index.get(*value).map(Vec::len));
            index.entry(rarest.unwrap_or_default().to_owned()).or_default().push(self.budgets.len());
        }
        self.budgets.push((selector, budget));
    }

    /// The numbers of the budgets that select a pod, in ascending order.
    fn budgets_of(&self, pod: &ObjectMeta) -> Vec<u32> {
        let Some(index) = self.budget_index.get(&pod.namespace) else { return Vec::new() };
        let values = pod.labels.values().map(String::as_str).chain([""]);
        let candidates: BTreeSet<usize> =
            values.filter_map(|value| index.get(value)).flatten().copied().collect();
        let selects = |at: &usize| matches!(self.budgets.get(*at), Some((Some(selector), _)) if selector.selects(&pod.labels));
        candidates.into_iter().filter(selects).filter_map(|at| at.try_into().ok()).collect()
    }

    pub(super) fn add_deployment(&mut self, deployment: &Workload) {
        let health = deployment.health("Deployment");
        // With more replicas, the new pod only saves time. It changes nothing that a forecast says.
        if let (of, 1) = (health.workload, health.wanted) {
            self.new_pod_first
                .insert((of.namespace, format!("{} {}", of.kind, of.name)), deployment.new_pod_first());
        }
    }

    pub(super) fn add_node(&mut self, node: Node) {
        let Node { metadata, spec, status } = node;
        let of = |name: &str| status.allocatable.get(name).copied().unwrap_or_default();
        let free = v1::Resources {
            cpu_m: of("cpu").thousandths(),
            memory_bytes: of("memory").whole(),
            pods: u32::try_from(of("pods").whole()).unwrap_or(u32::MAX),
        };
        let taints = spec
            .taints
            .into_iter()
            // `schedulable` says that the node is not Ready, and an undo may change that.
            .filter(|taint| taint.needs_toleration() && !taint.marks_unready_node())
            .map(|taint| self.intern_taint(taint))
            .collect();
        let room = v1::NodeRoom {
            name: metadata.name.clone(),
            free: Some(free),
            schedulable: status.conditions.iter().any(Condition::is_ready) && !spec.unschedulable,
            labels: Vec::new(),
            taints,
            unmoved: Some(v1::Resources::default()),
        };
        if let Some(hostname) = metadata.labels.get(HOSTNAME) {
            self.hostnames.entry(hostname.clone()).or_default().insert(metadata.name.clone());
        }
        self.nodes.insert(metadata.name, (room, metadata.labels));
    }

    fn intern_taint(&mut self, taint: Taint) -> u32 {
        let at = self.taints.iter().position(|known| *known == taint).unwrap_or_else(|| {
            self.taints.push(taint);
            self.taints.len() - 1
        });
        u32::try_from(at).unwrap_or(u32::MAX)
    }

    /// Adds a pod to the input of the drain forecast. Ignores unscheduled, finished and terminating
    /// pods, because a drain does not move them.
    pub(super) fn add_pod(&mut self, pod: PodObject) {
        let PodObject { metadata, spec, status } = pod;
        if spec.node_name.is_empty() || status.is_finished() || metadata.deletion_timestamp.is_some() {
            return;
        }
        let asked = spec.effective_requests();
        let controller = metadata.controller();
        if metadata.is_mirror() || controller.is_some_and(|owner| owner.kind == "DaemonSet") {
            self.take(&spec.node_name, asked);
            return;
        }
        let numbers = (0_u32..).zip(&self.taints);
        let tolerates =
            numbers.filter(|(_, taint)| spec.tolerates(taint)).map(|(number, _)| number).collect();
        // Disruption budgets do not protect a pod in the phase `Pending` from eviction.
        let budgets = if status.phase == "Pending" { Vec::new() } else { self.budgets_of(&metadata) };
        let (apart, otherwise) = spec.bounds(&metadata.labels);
        let AllowedNodes { only_on, otherwise: bound_otherwise } =
            self.allowed_nodes(&spec).and(AllowedNodes { only_on: None, otherwise });
        let workload = metadata.workload().map_or_default(|of| format!("{} {}", of.kind, of.name));
        let safe_to_evict = metadata.is_safe_to_evict(&spec.volumes);
        let alike = PodGroupKey {
            pod: if workload.is_empty() { metadata.name } else { String::new() },
            workload,
            namespace: metadata.namespace,
            ready: status.conditions.iter().any(Condition::is_ready),
            asked,
            empty_dir: spec.volumes.iter().any(Volume::is_empty_dir),
            safe_to_evict,
            host_network: spec.host_network,
            node_labels: spec
                .node_selector
                .iter()
                .filter(|(key, _)| *key != HOSTNAME)
                .map(|(key, value)| format!("{key}={value}"))
                .collect(),
            tolerates,
            budgets,
            apart,
            only_on,
            bound_otherwise,
            claims: spec.volumes.iter().filter_map(Volume::claim).map(str::to_owned).collect(),
        };
        self.pods.entry(alike).or_default().push(spec.node_name);
    }

    /// Returns the nodes on which the pod may run, according to its node selector and node
    /// affinity. Considers only the rules that select nodes by name or hostname.
    fn allowed_nodes(&self, spec: &PodSpec) -> AllowedNodes {
        let hostname = spec.node_selector.get(HOSTNAME);
        let named = |hostname| self.hostnames.get(hostname).cloned().unwrap_or_default();
        let selected = hostname.map(named).map_or_else(AllowedNodes::default, AllowedNodes::to);
        let rule = &spec.affinity.to_nodes.rules;
        let ruled = rule.as_ref().map_or_else(AllowedNodes::default, |rule| rule.bounds(&self.hostnames));
        selected.and(ruled)
    }

    /// Whether any pod uses a persistent volume. If so, the caller must also read the
    /// `PersistentVolume` objects.
    pub(super) fn asks_for_volumes(&self) -> bool {
        self.pods.keys().any(|alike| !alike.claims.is_empty())
    }

    pub(super) fn add_volume(&mut self, volume: VolumeObject) {
        if let Some((claim, rule)) = volume.bound() {
            self.volumes.insert(claim, rule.bounds(&self.hostnames));
        }
    }

    /// Restricts each pod to the nodes on which all of its volumes are available.
    fn bind(&mut self) {
        for (mut alike, on) in std::mem::take(&mut self.pods) {
            let own = AllowedNodes { only_on: alike.only_on.take(), otherwise: alike.bound_otherwise };
            let of_claim = |claim: String| self.volumes.get(&(alike.namespace.clone(), claim)).cloned();
            let claims = std::mem::take(&mut alike.claims).into_iter();
            let bounds = claims.filter_map(of_claim).fold(own, AllowedNodes::and);
            (alike.only_on, alike.bound_otherwise) = (bounds.only_on, bounds.otherwise);
            self.pods.entry(alike).or_default().extend(on);
        }
    }

    /// Subtracts a pod's requests from the free resources of its node. Called for pods that stay on
    /// the node during a drain.
    fn take(&mut self, node: &str, asked: CpuAndMemory) {
        if let Some((v1::NodeRoom { free: Some(free), unmoved: Some(unmoved), .. }, _)) =
            self.nodes.get_mut(node)
        {
            unmoved.cpu_m = unmoved.cpu_m.saturating_add(asked.cpu_m);
            unmoved.memory_bytes = unmoved.memory_bytes.saturating_add(asked.memory_bytes);
            unmoved.pods = unmoved.pods.saturating_add(1);
            free.cpu_m = free.cpu_m.saturating_sub(asked.cpu_m);
            free.memory_bytes = free.memory_bytes.saturating_sub(asked.memory_bytes);
            free.pods = free.pods.saturating_sub(1);
        }
    }

    /// Whether a storage operator lifts this budget by itself when the pod's node is cordoned.
    fn is_lifted_on_cordon(&self, selector: &Selector, budget: &v1::DisruptionBudget) -> bool {
        // CloudNativePG makes another instance the primary, so it needs a second instance.
        if let Some(cluster) = selector.required("cnpg.io/cluster") {
            let (namespace, workload) = (budget.namespace.clone(), format!("Cluster {cluster}"));
            let first = PodGroupKey { namespace, workload, ..PodGroupKey::default() };
            let is_instance =
                |pods: &PodGroupKey| pods.namespace == first.namespace && pods.workload == first.workload;
            let instances =
                self.pods.range(&first..).take_while(|(pods, _)| is_instance(pods)).flat_map(|(_, on)| on);
            return budget.name == format!("{cluster}-primary") && instances.count() > 1;
        }
        // Once one OSD is down, Rook replaces its budget by one for each of the other failure domains.
        budget.name == "rook-ceph-osd"
            || budget.name.starts_with("rook-ceph-osd-")
            || selector.required("longhorn.io/component") == Some("instance-manager")
    }

    pub(super) fn description(mut self) -> v1::WorkloadDescription {
        self.bind();
        let with_lift = |(selector, budget): (Option<Selector>, v1::DisruptionBudget)| v1::DisruptionBudget {
            lifted_on_cordon: selector.is_some_and(|selector| self.is_lifted_on_cordon(&selector, &budget)),
            ..budget
        };
        let budgets = self.budgets.iter().cloned().map(with_lift).collect();
        let numbers: BTreeMap<String, u32> = self.nodes.keys().cloned().zip(0..).collect();
        let named: BTreeSet<&String> = self.pods.keys().flat_map(|alike| &alike.node_labels).collect();
        let with_labels = |(mut room, labels): (v1::NodeRoom, BTreeMap<String, String>)| {
            let labels = labels.iter().map(|(key, value)| format!("{key}={value}"));
            room.labels = labels.filter(|label| named.contains(label)).collect();
            room
        };
        let nodes = self.nodes.into_values().map(with_labels).collect();
        // Convert node names to indices in the list of Nodes. Skip nodes that joined the cluster
        // after this list was read.
        let places = |on: Vec<String>| on.iter().filter_map(|node| numbers.get(node).copied()).collect();
        let groups = self.pods.into_iter().map(|(mut alike, on)| {
            let only_on = alike.only_on.take();
            let bound_to_nodes = only_on.is_some();
            let only_on = places(only_on.into_iter().flatten().collect());
            let new_pod_first = self.new_pod_first.get(&(alike.namespace.clone(), alike.workload.clone()));
            let new_pod_first = new_pod_first.copied().unwrap_or_default().into();
            v1::PodGroup { bound_to_nodes, only_on, new_pod_first, ..alike.into_pod_group(places(on)) }
        });
        v1::WorkloadDescription {
            manifests: None,
            installed: None,
            unreportable: Vec::new(),
            nodes,
            budgets,
            pods: groups.filter(|group| !group.nodes.is_empty()).collect(),
        }
    }
}

impl IntOrPercent {
    fn written(&self) -> String {
        match self {
            Self::Int(number) => number.to_string(),
            Self::Percent(text) => text.clone(),
        }
    }
}

impl PodGroupKey {
    fn into_pod_group(self, nodes: Vec<u32>) -> v1::PodGroup {
        let CpuAndMemory { cpu_m, memory_bytes } = self.asked;
        v1::PodGroup {
            nodes,
            namespace: self.namespace,
            workload: self.workload,
            pod: self.pod,
            ready: self.ready,
            cpu_m,
            memory_bytes,
            empty_dir: self.empty_dir,
            safe_to_evict: self.safe_to_evict,
            host_network: self.host_network,
            node_labels: self.node_labels,
            tolerates: self.tolerates,
            budgets: self.budgets,
            apart: self.apart,
            bound_otherwise: self.bound_otherwise,
            ..v1::PodGroup::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_rooks_budgets_for_osds_are_lifted() {
        let mut input = DrainForecastInput::default();
        for name in ["rook-ceph-osd", "rook-ceph-osd-host-w1", "rook-ceph-mon-pdb"] {
            let spec = json!({"maxUnavailable": 1, "selector": {"matchLabels": {"app": name}}});
            let budget = json!({"metadata": {"name": name, "namespace": "rook-ceph"}, "spec": spec});
            input.add_budget(serde_json::from_value(budget).unwrap(), true);
        }
        let lifted: Vec<bool> =
            input.description().budgets.iter().map(|budget| budget.lifted_on_cordon).collect();
        assert_eq!(lifted, [true, true, false]);
    }
}
