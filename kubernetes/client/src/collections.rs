//! The collections that a control plane reads again for each upgraded node, and the little that it
//! keeps of their objects.

use std::sync::Arc;

use liftlock_agent_host::objects::Judge;
use liftlock_agent_host::{NodeState, Replicas};
use liftlock_proto::workload::WorkloadHealth;

use super::access::{Access, Refusal};
use super::marks::Taints;
use super::mirror::Mirrors;
use super::objects::Node;
use super::pages::{PAGE, PAGE_OF_PODS, parse};
use super::replicas::RunningPod;
use super::workload::Workload;

pub(super) struct Collections {
    nodes: Mirrors<SlimNode>,
    workloads: Mirrors<SlimWorkload>,
    pods: Mirrors<Option<RunningPod>>,
    problems: Mirrors<Option<String>>,
}

pub(super) struct SlimNode {
    /// The Node without its labels.
    state: NodeState,
    /// One line of the form `key=value` for each label. A map would take several times the memory.
    labels: String,
    pub(super) taints: Taints,
}

pub(super) struct SlimWorkload {
    pub(super) health: WorkloadHealth,
    /// The name and the pods of a workload of the system, if it is not ready.
    pub(super) unready: Option<(String, Replicas)>,
    /// The JSON of a `DaemonSet` that may be kured's.
    pub(super) kured: Option<String>,
}

impl SlimNode {
    fn of(json: &str) -> Result<Self, Refusal> {
        let mut state = NodeState::from(parse::<Node>(json)?);
        let labels = std::mem::take(&mut state.labels);
        let lines: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        Ok(Self { state, labels: lines.join("\n"), taints: parse(json)? })
    }

    pub(super) fn state(&self) -> NodeState {
        let pairs = self.labels.lines().filter_map(|line| line.split_once('='));
        let labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        NodeState { labels, ..self.state.clone() }
    }
}

impl SlimWorkload {
    fn of(kind: &str, json: &str) -> Result<Self, Refusal> {
        let workload: Workload = parse(json)?;
        Ok(Self {
            health: workload.health(kind),
            unready: if workload.is_of_the_system() { workload.unready(kind) } else { None },
            kured: (kind == "DaemonSet" && json.contains("kured")).then(|| json.to_owned()),
        })
    }
}

impl Collections {
    pub(super) fn new(admin: &Arc<Access>) -> Self {
        Self {
            nodes: Mirrors::new(admin, PAGE),
            workloads: Mirrors::new(admin, PAGE_OF_PODS),
            pods: Mirrors::new(admin, PAGE_OF_PODS),
            problems: Mirrors::new(admin, PAGE_OF_PODS),
        }
    }

    pub(super) async fn nodes<R>(&self, pick: impl FnMut(&SlimNode) -> Option<R>) -> Result<Vec<R>, Refusal> {
        self.nodes.read("/api/v1/nodes", SlimNode::of, pick).await
    }

    pub(super) async fn workloads<R>(
        &self,
        kind: &'static str,
        path: &str,
        pick: impl FnMut(&SlimWorkload) -> Option<R>,
    ) -> Result<Vec<R>, Refusal> {
        self.workloads.read(path, move |json| SlimWorkload::of(kind, json), pick).await
    }

    pub(super) async fn pods<R>(
        &self,
        path: &str,
        mut pick: impl FnMut(&RunningPod) -> Option<R>,
    ) -> Result<Vec<R>, Refusal> {
        self.pods.read(path, |json| parse(json).map(RunningPod::of), |pod| pick(pod.as_ref()?)).await
    }

    pub(super) async fn problems(&self, path: &str, judge: Judge) -> Result<Vec<String>, Refusal> {
        self.problems.read(path, move |json| Ok(judge(&parse(json)?)), Clone::clone).await
    }
}
