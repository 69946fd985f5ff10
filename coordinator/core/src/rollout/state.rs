//! The stored state of a rollout. The [`Phase`](super::Phase) is computed from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use liftlock_proto::blocked::DrainOptions;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::{Plan, PlannedNode, Purpose};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

use super::conduct::Conduct;
use super::health::Baseline;
use super::hooks::{Moment, Progress as HookProgress};
use super::path_progress::PathProgress;
use super::{IndexedPlan, Kind, NodeStates};
use crate::cluster::edits::RewrittenFiles;

/// A plan that was applied, with its progress. Its `Phase` is computed from these fields and
/// never stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    /// The applied plan. It never changes. The rollout is cloned for each event, and the [`Arc`]
    /// keeps cloning cheap even if the plan has thousands of nodes.
    pub plan: Arc<IndexedPlan>,
    /// What the operator wants the rollout to do: run, pause or abort.
    pub intent: Intent,
    /// The state of each node, in the order of `plan.nodes`.
    pub nodes: NodeStates,
    /// The time at which the rollout started, in milliseconds since the Unix epoch.
    pub started_at_ms: u64,
    /// The operator who applied the plan.
    pub started_by: String,
    /// The time at which the rollout ended, in milliseconds since the Unix epoch.
    pub ended_at_ms: Option<u64>,
    /// The name and error message of the node whose failure caused an automatic rollback. `None` if
    /// there was no automatic rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered: Option<String>,
    /// The rollout's position in its path: the current stop and the later stops.
    #[serde(rename = "leg", default)]
    pub path: PathProgress,
    /// The name of the pool after which the rollout has paused, as the plan specifies. `None` if
    /// the rollout is not in such a pause. The pause lasts until an operator resumes the rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_after: Option<String>,
    /// The windows, alerts and hooks that decide when the upgrade of a node may start.
    #[serde(default, skip_serializing_if = "Conduct::is_default")]
    pub conduct: Conduct,
    /// Workers that could not be drained, with the reason. They are rolled back, and the rollout
    /// continues without them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quarantined: BTreeMap<NodeName, String>,
    /// Nodes whose certificate was revoked while they held a lease. No other node is upgraded until
    /// an operator decides how to continue.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dismissed: BTreeSet<NodeName>,
    /// The progress of the hooks, for each point in the rollout at which hooks are due.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hooks: Arc<BTreeMap<Moment, HookProgress>>,
    /// `metadata.name` of the `UpgradePlan` document that started the rollout, if the document has
    /// a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<String>,
    /// For each node, the state of the files that kubeadm will overwrite. This state was recorded
    /// at the start of the rollout. A node has no entry if its agent did not report the files.
    ///
    /// This state is used to detect later edits that the upgrade would overwrite. If an operator
    /// accepts the loss of such edits, the node's entry is removed, which turns the check off.
    #[serde(default)]
    pub known_files: Arc<BTreeMap<NodeName, RewrittenFiles>>,
    /// The health of the workloads when the rollout started. It is dropped when the rollout ends.
    #[serde(default, skip_serializing_if = "Baseline::is_empty")]
    pub baseline: Baseline,
    /// The nodes that an operator lets go down although storage is degraded.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub despite_storage: BTreeSet<NodeName>,
    /// The options that operators have added to the drains of single nodes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drain_options: BTreeMap<NodeName, DrainOptions>,
    /// The version of the oldest API server when the rollout started. Kubelets may have been older.
    /// `None` if a coordinator up to 0.2.0 has started the rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_servers_before: Option<KubernetesVersion>,
    /// The control planes whose present rollback may cost etcd its quorum, as an operator has accepted.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub despite_quorum: BTreeSet<NodeName>,
}

/// What the operator wants the rollout to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Intent {
    /// Continue the rollout to its end.
    Run,
    /// Let the nodes that hold a lease finish their work, then wait.
    Pause,
    /// Let the nodes that hold a lease finish their work, then end the rollout.
    Abort,
}

/// The state of one node in a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum NodeState {
    /// The node is not prepared yet.
    Pending,
    /// The node has downloaded all packages and images that it can download without a lease.
    Prepared,
    /// The preparation failed. Nothing was changed.
    Unprepared {
        /// What failed, why, and what to do.
        failure: String,
    },
    /// The node holds a lease.
    Leased {
        /// The lease.
        lease: Lease,
        /// The step that the node reported last.
        progress: Progress,
        /// The furthest step that was started under an earlier lease of this node. A node has
        /// earlier leases only if it is being retried or rolled back.
        #[serde(default)]
        earlier: Progress,
        /// What the lease is for, such as an upgrade or a rollback.
        purpose: Purpose,
        /// The files that kubeadm will overwrite, as they were when the lease began. If somebody
        /// has edited one of these files since then and kubeadm would overwrite the edit, the agent
        /// refuses the upgrade. An empty map disables this check.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        files_before: RewrittenFiles,
    },
    /// The node runs the target version.
    Raised {
        /// The lease under which the node was upgraded.
        lease: Lease,
        /// The time at which the end of the lease was recorded, in milliseconds since the Unix
        /// epoch.
        ended_at_ms: u64,
        /// The duration of each part of the lease.
        timings: Timings,
    },
    /// The node's upgrade or rollback failed, and its lease has ended.
    Failed {
        /// The lease that failed.
        lease: Lease,
        /// The time at which the end of the lease was recorded, in milliseconds since the Unix
        /// epoch.
        ended_at_ms: u64,
        /// The duration of each part of the lease.
        timings: Timings,
        /// The step that failed.
        progress: Progress,
        /// The furthest step that was started under an earlier lease of this node. A node has
        /// earlier leases only if it is being retried or rolled back.
        #[serde(default)]
        earlier: Progress,
        /// What failed, why, and what to do.
        failure: String,
        /// What the lease is for, such as an upgrade or a rollback.
        #[serde(default, skip_serializing_if = "is_to_raise")]
        purpose: Purpose,
    },
    /// The node waits for a new lease. The changes made under its last lease stay in place. A
    /// failed node enters this state when an operator retries it. A node also enters this state if
    /// its agent reports a lease that is unknown to the coordinator.
    ToRetry {
        /// The node's last lease.
        lease: Lease,
        /// How far the node got: the furthest step that it has started. If this is unknown, the
        /// last step in the node's plan is assumed.
        progress: Progress,
    },
    /// The node waits for a lease to roll back its changes.
    ToRollBack {
        /// The node's last lease.
        lease: Lease,
        /// The last step that the node started under its earlier leases, as far as the coordinator
        /// knows. This field is zero if the node's upgrade had finished before the rollback was
        /// ordered.
        #[serde(default)]
        progress: Progress,
    },
    /// The changes to the node were rolled back.
    RolledBack {
        /// The lease under which the node was rolled back.
        lease: Lease,
        /// The time at which the end of the lease was recorded, in milliseconds since the Unix
        /// epoch.
        ended_at_ms: u64,
        /// The duration of each part of the lease.
        timings: Timings,
    },
    /// The node's Node object no longer exists, and its agent is not connected. The rollout
    /// continues without this node.
    Gone,
}

/// A lease. The coordinator stores each lease before it sends the lease to the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Lease {
    /// The fencing token, which is higher than that of every earlier lease.
    pub token: FencingToken,
    /// The time at which the lease was granted, in milliseconds since the Unix epoch.
    pub granted_at_ms: u64,
}

/// The most recent step that a node has reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The step's position among the steps of the lease, counted from 0.
    pub index: u32,
    /// The number of the current attempt at the step, counted from 1. It is 0 before the first step
    /// starts.
    pub attempt: u32,
}

/// The duration of each part of a lease, in milliseconds, measured by the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Timings {
    /// The total time, from the agent's receipt of the lease until the end of the last step.
    pub lease_ms: u64,
    /// The time spent in child processes.
    pub child_ms: u64,
    /// The time that the agent spent waiting for Kubernetes.
    pub wait_ms: u64,
    /// The time that the agent spent taking the etcd snapshot.
    pub snapshot_ms: u64,
}
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_to_raise(purpose: &Purpose) -> bool {
    *purpose == Purpose::Raise
}

impl NodeState {
    /// Whether the node waits for its rollback, is being rolled back, or has failed during its
    /// rollback.
    pub fn is_rolling_back(&self) -> bool {
        matches!(
            self,
            Self::ToRollBack { .. }
                | Self::Leased { purpose: Purpose::RollBack, .. }
                | Self::Failed { purpose: Purpose::RollBack, .. }
        )
    }

    /// The human-readable name of the state.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Prepared => "prepared",
            Self::Leased { .. } => "leased",
            Self::Raised { .. } => "upgraded",
            Self::Unprepared { .. } | Self::Failed { .. } => "failed",
            Self::ToRetry { .. } => "to-retry",
            Self::ToRollBack { .. } => "to-roll-back",
            Self::RolledBack { .. } => "rolled-back",
            Self::Gone => "gone",
        }
    }

    /// The lease that the node holds now.
    pub fn lease(&self) -> Option<Lease> {
        match self {
            Self::Leased { lease, .. } => Some(*lease),
            _ => None,
        }
    }

    /// Whether the node runs the target version.
    pub(super) fn is_raised(&self) -> bool {
        matches!(self, Self::Raised { .. })
    }

    /// Whether the changes to the node were rolled back.
    pub(super) fn is_rolled_back(&self) -> bool {
        matches!(self, Self::RolledBack { .. })
    }

    /// Whether the node ever had a lease.
    pub(super) fn is_started(&self) -> bool {
        Kind::STARTED.contains(&Kind::of(self))
    }

    /// Whether the rollout may have made changes to the node that are not rolled back.
    pub(super) fn may_be_changed(&self) -> bool {
        Kind::CHANGED.contains(&Kind::of(self))
    }

    /// Returns the index of the furthest step that the node has started, or `None` if this is
    /// unknown. For an upgraded node, this is the last step.
    pub(super) fn reached(&self, planned: &PlannedNode) -> Option<usize> {
        let furthest = match self {
            Self::Raised { .. } => return planned.steps.len().checked_sub(1),
            Self::Leased { progress, earlier, .. } | Self::Failed { progress, earlier, .. } => {
                progress.max(earlier)
            }
            Self::ToRetry { progress, .. } => progress,
            _ => return None,
        };
        if furthest.attempt > 0 { usize::try_from(furthest.index).ok() } else { None }
    }

    /// The steps that an upgrade has started on the node. Returns no steps if the node currently
    /// holds a lease, or if its rollback has failed.
    pub(super) fn started_steps<'a>(&self, planned: &'a PlannedNode) -> impl Iterator<Item = &'a Step> {
        let count = match self {
            Self::Leased { .. } | Self::Failed { purpose: Purpose::RollBack, .. } => 0,
            _ => self.reached(planned).map_or(0, |reached| reached.saturating_add(1)),
        };
        planned.steps.iter().take(count)
    }

    /// The error message, if the node failed.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Unprepared { failure } | Self::Failed { failure, .. } => Some(failure),
            _ => None,
        }
    }
}

impl Rollout {
    /// The version at the end of this rollout's path.
    pub fn target(&self) -> KubernetesVersion {
        self.path.onward.last().map_or(self.plan.to_version, |stop| stop.to_version)
    }

    /// Starts a rollout of this plan.
    pub fn start(plan: Plan, started_by: String, at_ms: u64) -> Self {
        let nodes = plan.nodes.iter().map(|_| NodeState::Pending).collect();
        Self {
            plan: Arc::new(plan.into()),
            intent: Intent::Run,
            nodes,
            started_at_ms: at_ms,
            started_by,
            ended_at_ms: None,
            answered: None,
            path: PathProgress::default(),
            paused_after: None,
            conduct: Conduct::default(),
            quarantined: BTreeMap::new(),
            dismissed: BTreeSet::new(),
            hooks: Arc::default(),
            document: None,
            known_files: Arc::default(),
            baseline: Baseline::default(),
            despite_storage: BTreeSet::new(),
            drain_options: BTreeMap::new(),
            api_servers_before: None,
            despite_quorum: BTreeSet::new(),
        }
    }

    /// Sets the rollout's place in its upgrade path: the current stop and the remaining stops.
    #[must_use]
    pub fn with_path(self, path: PathProgress) -> Self {
        Self { path, ..self }
    }

    /// Sets the rollout's maintenance windows, alert settings and hooks.
    #[must_use]
    pub fn with_conduct(self, conduct: Conduct) -> Self {
        Self { conduct, ..self }
    }

    /// Sets the name of the `UpgradePlan` document that started the rollout.
    #[must_use]
    pub fn with_document(self, document: Option<String>) -> Self {
        Self { document, ..self }
    }

    /// Each node of the plan with its state, in the order in which nodes get their leases.
    pub fn nodes(&self) -> impl Iterator<Item = (&PlannedNode, &NodeState)> {
        self.plan.nodes.iter().zip(self.nodes.iter())
    }

    /// Like [`Self::nodes`], but only the nodes whose states are of these kinds. It is quick if there
    /// are few.
    pub fn nodes_that_are(
        &self,
        kinds: &[Kind],
    ) -> impl Iterator<Item = (&PlannedNode, &NodeState)> + use<'_> {
        self.nodes
            .of_kinds(kinds)
            .filter_map(|(position, state)| Some((self.plan.nodes.get(position)?, state)))
    }

    pub(super) fn nodes_of_pool(
        &self,
        pool: &str,
    ) -> impl Iterator<Item = (&PlannedNode, &NodeState)> + use<'_> {
        self.plan.of_pool(pool).iter().filter_map(|position| self.node_at(*position))
    }

    fn node_at(&self, position: usize) -> Option<(&PlannedNode, &NodeState)> {
        self.plan.nodes.get(position).zip(self.nodes.get(position))
    }

    /// One node with its state.
    pub fn node(&self, name: &NodeName) -> Option<(&PlannedNode, &NodeState)> {
        self.node_at(self.plan.position(name)?)
    }

    /// The options that operators have added to the drain of this node.
    pub fn drain_options_of(&self, name: &NodeName) -> DrainOptions {
        self.drain_options.get(name).copied().unwrap_or_default()
    }

    /// The nodes that hold a lease.
    pub fn leased(&self) -> impl Iterator<Item = (&PlannedNode, Lease)> {
        self.nodes_that_are(&[Kind::Leased]).filter_map(|(planned, state)| Some((planned, state.lease()?)))
    }
}
