//! The history: a record of each event.

use liftlock_proto::name::{FencingToken, NodeName, PlanId};
use serde::{Deserialize, Serialize};

/// One stored event. Its sequence number is its key in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryRecord {
    /// The time at which the event was recorded, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The kind of event.
    pub kind: HistoryKind,
    /// The plan that the event belongs to, if any.
    pub plan: Option<PlanId>,
    /// The node that the event belongs to, if any.
    pub node: Option<NodeName>,
    /// The lease that the event belongs to, if any.
    pub token: Option<FencingToken>,
    /// The operator who caused the event, if any.
    pub operator: Option<String>,
    /// The text that tells operators what happened.
    pub text: String,
}

/// Defines [`HistoryKind`]. Each kind of event gets one name, which the store, the messages and the
/// tables all use.
macro_rules! history_kinds {
    ($($kind:ident = $name:tt,)*) => {
        /// The kind of a recorded event.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        #[allow(missing_docs, reason = "the names are self-explanatory")]
        pub enum HistoryKind {
            $(#[serde(rename = $name)] $kind,)*
        }

        impl HistoryKind {
            /// The name of this kind of record, such as `lease-granted`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

history_kinds! {
    PlanApplied = "plan-applied",
    NodePrepared = "node-prepared",
    NodeUnprepared = "node-unprepared",
    LeaseGranted = "lease-granted",
    LeaseResumed = "lease-resumed",
    StepStarted = "step-started",
    StepAdopted = "step-adopted",
    StepSucceeded = "step-succeeded",
    StepFailed = "step-failed",
    StepUndone = "step-undone",
    LeaseEnded = "lease-ended",
    LeaseFailed = "lease-failed",
    Paused = "paused",
    Resumed = "resumed",
    Aborted = "aborted",
    Retried = "retried",
    RollbackOrdered = "rollback-ordered",
    RolloutEnded = "rollout-ended",
    TokenCreated = "token-created",
    TokenUsed = "token-used",
    TokenRevoked = "token-revoked",
    NodeEnrolled = "node-enrolled",
    FenceRaised = "fence-raised",
    BackupsPruned = "backups-pruned",
    StopReached = "stop-reached",
    PathHalted = "path-halted",
    Edited = "edited",
    NodeQuarantined = "node-quarantined",
    NodeGone = "node-gone",
    NodeBack = "node-back",
    StepRemarked = "step-remarked",
    HookBegan = "hook-began",
    HookSucceeded = "hook-succeeded",
    HookFailed = "hook-failed",
    Warning = "warning",
    AgentUpgrade = "agent-upgrade",
    PlanSigned = "plan-signed",
    CaReplaced = "ca-replaced",
}

impl HistoryKind {
    /// Returns true if the event counts as progress: the rollout has advanced, or an operator has
    /// acted. These events do not count: a resumed lease, a message from a step, the start or
    /// failure of a hook, and a warning.
    pub fn is_progress(self) -> bool {
        !matches!(
            self,
            Self::LeaseResumed | Self::StepRemarked | Self::HookBegan | Self::HookFailed | Self::Warning
        )
    }

    /// Whether the event records that an operator has paused, resumed, edited or signed the
    /// rollout. Such events never halt a rollout, so Liftlock ignores them when it looks for the
    /// start time of a halt.
    pub fn only_changes_settings(self) -> bool {
        matches!(self, Self::Paused | Self::Resumed | Self::Edited | Self::PlanSigned)
    }

    /// Whether the event is about a single step: the step has started, has ended, was already done,
    /// or was undone.
    pub fn is_of_step(self) -> bool {
        matches!(
            self,
            Self::StepStarted | Self::StepAdopted | Self::StepSucceeded | Self::StepFailed | Self::StepUndone
        )
    }
}
