//! Decides when a node has delayed a rollout for so long that the rollout is stuck. A halted
//! rollout is stuck from the start.

use jiff::{SignedDuration, Timestamp};
use liftlock_proto::v1::OutputKind;

use super::cause::Cause;

/// How long an agent may be disconnected before the rollout counts as stuck. A normal reboot takes
/// less time.
const DISCONNECTED_THRESHOLD: SignedDuration = SignedDuration::from_mins(5);

/// How long a planned reboot may take. A large server spends minutes in its firmware.
pub(super) const REBOOT_THRESHOLD: SignedDuration = SignedDuration::from_mins(15);

/// How long pods may block a drain before the rollout counts as stuck. A short delay is normal: a
/// disruption budget blocks the drain until the evicted pods have been replaced by ready pods.
const BLOCKED_DRAIN_THRESHOLD: SignedDuration = SignedDuration::from_mins(2);

/// How long a step may wait for pods or volumes before the rollout counts as stuck. This is half of
/// the default time limit, so an operator can still prevent the failure.
const WAITING_THRESHOLD: SignedDuration = SignedDuration::from_mins(5);

/// How long the next node may wait for a gate, a budget, an alert or a hook before the rollout
/// counts as stuck.
const HOLD_THRESHOLD: SignedDuration = SignedDuration::from_mins(30);

/// How long a step may run before the rollout counts as stuck. The agent has its own time limits
/// for commands, and nearly all of them are shorter than this.
const STEP_THRESHOLD: SignedDuration = SignedDuration::from_mins(30);

/// What a node is doing.
#[derive(Debug, Clone, Copy)]
pub struct Activity<'a> {
    /// Whether the agent is connected.
    pub connected: bool,
    /// When the agent disconnected.
    pub absent_since: Option<Timestamp>,
    /// When the node last made progress under its lease.
    pub progressed_at: Option<Timestamp>,
    /// The name of the current step; `None` before the first step.
    pub step: Option<&'a str>,
    /// The kind of the last line of output. The line may come from an earlier step.
    pub output: OutputKind,
}

/// How a node delays the rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DelayKind {
    /// The agent is not connected.
    AgentAway,
    /// The node has not returned from its reboot.
    NotBack,
    /// A command of a revoked lease still runs.
    CommandRuns,
    /// A program of the node does not start, and the last line quotes its error.
    NotStarting,
    /// The drain cannot evict some pods.
    DrainBlocked,
    /// A step waits for the pods or volumes that its last line names.
    Waiting,
    /// A step takes much longer than usual.
    StepSlow,
}

/// A delay that operators should know about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delay {
    /// How the node delays the rollout.
    pub kind: DelayKind,
    /// When the delay began.
    pub since: Timestamp,
    /// Whether an operator must act.
    pub stuck: bool,
}

impl Activity<'_> {
    /// The delay that this node causes while it holds a lease.
    pub fn delay_under_lease(&self, now: Timestamp) -> Option<Delay> {
        if !self.connected && self.step == Some("reboot") {
            let since = self.absent_since.filter(|since| now.duration_since(*since) >= REBOOT_THRESHOLD)?;
            return Some(Delay { kind: DelayKind::NotBack, since, stuck: true });
        }
        if !self.connected {
            return self.absence(now);
        }
        let since = self.progressed_at?;
        let (kind, threshold) = match (self.step, self.output) {
            (_, OutputKind::NotStarting) => (DelayKind::NotStarting, SignedDuration::MIN),
            (None, OutputKind::CommandRuns) => (DelayKind::CommandRuns, STEP_THRESHOLD),
            (Some("drain"), OutputKind::DrainBlocked) => (DelayKind::DrainBlocked, BLOCKED_DRAIN_THRESHOLD),
            (Some("drain" | "restore-schedulability"), OutputKind::Waiting) => {
                (DelayKind::Waiting, WAITING_THRESHOLD)
            }
            _ => (DelayKind::StepSlow, STEP_THRESHOLD),
        };
        let stuck = now.duration_since(since) >= threshold;
        // A leftover command is reported at once, because no step explains the wait.
        (stuck || kind == DelayKind::CommandRuns).then_some(Delay { kind, since, stuck })
    }

    /// The delay that this node causes if the rollout needs its agent.
    pub fn absence(&self, now: Timestamp) -> Option<Delay> {
        let since = self.absent_since.filter(|since| now.duration_since(*since) >= DISCONNECTED_THRESHOLD)?;
        Some(Delay { kind: DelayKind::AgentAway, since, stuck: true })
    }
}

/// Whether a rollout is stuck because its next node has waited for `cause` since this time.
pub fn is_held_too_long(cause: Cause, since: Timestamp, now: Timestamp) -> bool {
    !cause.is_wanted() && now.duration_since(since) >= HOLD_THRESHOLD
}
