//! Short labels for the reasons why a rollout makes no progress. Metrics, alerts and notifications
//! use these labels.

use liftlock_proto::named;

use crate::rollout::hold::Hold;

named! {
    /// Why a rollout makes no progress.
    pub enum Cause {
        /// A node failed, so the rollout halted.
        NodeFailed = "node-failed",
        /// The rollout has halted for a reason other than a failed node.
        Halted = "halted",
        /// A drain cannot evict some pods, or a node was skipped for this reason.
        DrainBlocked = "drain-blocked",
        /// A step takes much longer than usual.
        StepSlow = "step-slow",
        /// A static pod, the kubelet, the runtime or the pod of a `DaemonSet` does not start.
        NotStarting = "not-starting",
        /// A lease was revoked, but one of its commands is still running.
        CommandRuns = "command-runs",
        /// An agent is not connected.
        AgentAway = "agent-away",
        /// A node has not returned from its reboot.
        NotBack = "not-back",
        /// The coordinator cannot store changes.
        Store = "store",
        /// An operator must decide how the rollout continues.
        Decision = "decision",
        /// An operator paused the rollout.
        Paused = "paused",
        /// The next maintenance window is not open yet.
        Window = "window",
        /// The rollout waits until the soak time of the canaries or of the new nodes has passed.
        Soak = "soak",
        /// Prometheus reports firing alerts, or does not answer.
        Alerts = "alerts",
        /// A closed gate or another unmet condition delays the upgrade of the next node.
        Gate = "gate",
        /// Too many nodes of the pool are unavailable.
        Budget = "budget",
        /// The rollout waits for a hook that has not succeeded yet.
        Hook = "hook",
        /// Another reason.
        Other = "other",
    }
}

impl Cause {
    /// Whether the wait is intended: a pause, a soak time, or a wait for a maintenance window.
    /// Intended waits cause no notification.
    pub fn is_wanted(self) -> bool {
        matches!(self, Self::Paused | Self::Window | Self::Soak)
    }
}

impl From<&Hold> for Cause {
    fn from(hold: &Hold) -> Self {
        match hold {
            Hold::Window(_) => Self::Window,
            Hold::Alerts(_) => Self::Alerts,
            Hold::AgentUpgrade(_) => Self::AgentAway,
            Hold::Gate { .. }
            | Hold::NodeGone(_)
            | Hold::UnreadableFiles { .. }
            | Hold::Quorum { .. }
            | Hold::Replacement(_)
            | Hold::Silent(_) => Self::Gate,
            Hold::LateEdits { .. } | Hold::Skew { .. } | Hold::UndoWentOn(_) => Self::Decision,
            Hold::Budget(_) => Self::Budget,
            Hold::Hook(_) => Self::Hook,
        }
    }
}
