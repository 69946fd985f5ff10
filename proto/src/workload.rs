//! The name and the health of a workload, as rollouts and journals store them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::v1;

/// With `true`, this annotation gives a Deployment its new pod first. With `false`, no plan does.
pub const NEW_POD_FIRST: &str = "liftlock.dev/new-pod-first";

/// Load balancers send no traffic to a Node that has this label.
pub const EXCLUDE_FROM_LOAD_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The value of the label [`EXCLUDE_FROM_LOAD_BALANCERS`] if Liftlock has set it.
pub const EXCLUDED_BY_LIFTLOCK: &str = "liftlock";

/// The controller of some pods. It is shown as `Deployment shop/cart`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkloadName {
    /// `Deployment`, `DaemonSet`, or the kind of any other owner of pods.
    pub kind: String,
    /// The workload's namespace.
    pub namespace: String,
    /// The workload's name.
    pub name: String,
}

/// How many pods a workload wanted and had at some time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadHealth {
    /// The workload.
    pub workload: WorkloadName,
    /// Changes when someone rolls out other pods; empty if it is unknown.
    pub revision: String,
    /// The number of pods that the workload wants.
    pub wanted: u32,
    /// The number of ready pods.
    pub ready: u32,
}

impl WorkloadName {
    /// Whether the workload has one pod on each node. A drain does not evict such pods.
    pub fn is_daemon_set(&self) -> bool {
        self.kind == "DaemonSet"
    }

    /// Whether the workload's pods end by themselves.
    pub fn is_job(&self) -> bool {
        self.kind == "Job"
    }
}

impl WorkloadHealth {
    /// How many of the wanted pods are not ready.
    pub fn missing(&self) -> u32 {
        self.wanted.saturating_sub(self.ready)
    }
}

impl v1::NewPodFirst {
    /// Whether the workload gets its new pod first. `by_plan` is the plan's option of this name.
    pub fn applies(self, by_plan: bool) -> bool {
        self == Self::Always || (self == Self::ByPlan && by_plan)
    }
}

impl fmt::Display for WorkloadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind, self.namespace, self.name)
    }
}

impl From<WorkloadName> for v1::WorkloadName {
    fn from(WorkloadName { kind, namespace, name }: WorkloadName) -> Self {
        Self { kind, namespace, name }
    }
}

impl From<Option<v1::WorkloadName>> for WorkloadName {
    fn from(message: Option<v1::WorkloadName>) -> Self {
        let v1::WorkloadName { kind, namespace, name } = message.unwrap_or_default();
        Self { kind, namespace, name }
    }
}

impl From<WorkloadHealth> for v1::WorkloadHealth {
    fn from(WorkloadHealth { workload, revision, wanted, ready }: WorkloadHealth) -> Self {
        Self { workload: Some(workload.into()), revision, wanted, ready }
    }
}

impl From<v1::WorkloadHealth> for WorkloadHealth {
    fn from(v1::WorkloadHealth { workload, revision, wanted, ready }: v1::WorkloadHealth) -> Self {
        Self { workload: workload.into(), revision, wanted, ready }
    }
}
