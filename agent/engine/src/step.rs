//! The interface between the engine and the steps.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_host::HostError;
use liftlock_agent_host::lease::LeaseLost;
use serde::{Deserialize, Serialize};

use crate::context::{Context, PrepareContext};

/// Says whether a step is done, partly done or not done on the host. [`StepRunner::check`] returns
/// this value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Observed {
    /// None of the step's changes are present on the host.
    Absent,
    /// The step started and did not finish. Running it again completes it.
    Partial,
    /// The step is complete.
    Done,
}

/// The data that is needed to undo a step. The engine captures this data and writes it to the
/// journal before the step runs.
pub type PreState = serde_json::Value;

/// How the engine retries a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepPolicy {
    /// The maximum number of times that the engine tries the step; at least 1.
    pub attempts: u32,
    /// How long the engine waits between attempts, so that a temporary problem can pass.
    pub pause: Duration,
}

impl StepPolicy {
    /// How long the engine waits before it retries a step. `failed` is the number of failed
    /// attempts so far. Returns `None` if no attempts are left, or if the step was refused for a
    /// reason that only an operator can remove.
    ///
    /// If a command was killed during the step's first attempt, the engine retries at once. If a
    /// command was killed during a later attempt, the machine may be short of memory, so the engine
    /// waits as usual.
    pub fn pause_after(&self, failed: u32, failure: &StepFailure) -> Option<Duration> {
        if failed >= self.attempts || matches!(failure, StepFailure::Refused(_)) {
            return None;
        }
        // If a signal killed the command in the first attempt, retry at once. The node's state did
        // not cause the kill, so a pause would not help.
        let killed = matches!(failure, StepFailure::Host(HostError::CommandKilled { .. }));
        Some(if failed == 1 && killed { Duration::ZERO } else { self.pause })
    }
}

impl Default for StepPolicy {
    fn default() -> Self {
        Self { attempts: 1, pause: Duration::from_secs(2) }
    }
}

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub enum StepFailure {
    /// An operation on the machine failed.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The step failed because of a problem that only an operator can fix. The text says what is
    /// wrong, why, and what to do. The engine does not retry, even if the policy allows more
    /// attempts.
    #[error("{0}")]
    Refused(String),
    /// The drain timed out because a `PodDisruptionBudget` blocked it.
    #[error(transparent)]
    Blocked(HostError),
    /// The step ran but is incomplete. Either its final check failed, or the step was interrupted
    /// too many times.
    #[error("{0}")]
    Unproven(String),
    /// The data that the step saved for a rollback cannot be parsed.
    #[error("cannot parse the data that this step saved for a rollback. Cause: {0}")]
    PreState(#[from] serde_json::Error),
}

impl From<LeaseLost> for StepFailure {
    fn from(lost: LeaseLost) -> Self {
        Self::Host(lost.into())
    }
}

/// One step of a node's upgrade.
///
/// The engine first calls `check`. If the step is already complete, the engine notes this in the
/// journal and skips the step. Otherwise the engine calls `capture`, writes the journal, calls
/// `run`, calls `check` again, and writes the result to the journal.
///
/// Every method must be idempotent, because the engine may call it again after a crash. After a
/// crash, the engine starts again with `check`. It calls `run` with the state that was captured in
/// the first attempt.
#[async_trait]
pub trait StepRunner: Send + Sync {
    /// Repairs what an interruption has damaged, so that the other methods can trust the node's
    /// files. The engine calls this before `run` and `undo`, and before it checks an interrupted step.
    async fn recover(&self, _: &Context) -> Result<(), StepFailure> {
        Ok(())
    }
    /// Examines the machine to find out whether the step is done, partly done or not done. The
    /// engine calls this after every crash, so it must be cheap and change nothing.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure>;
    /// Records the state that `undo` will need, without changing the node. Most steps record
    /// nothing, because `undo` can restore everything from the node's backup.
    async fn capture(&self, _: &Context) -> Result<PreState, StepFailure> {
        Ok(PreState::Null)
    }
    /// Runs the step.
    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure>;
    /// Undoes the step: restores the state that was captured before the step ran. This method must
    /// work even if the step ran only partly, or was already undone. A step that only checks
    /// something has nothing to undo.
    async fn undo(&self, _: &Context, _: &PreState) -> Result<(), StepFailure> {
        Ok(())
    }
    /// How the engine retries this step.
    fn policy(&self) -> StepPolicy {
        StepPolicy::default()
    }
}

/// A step that runs before any lease, on all nodes at the same time. It does not disturb the node,
/// so it needs no [`Permit`](liftlock_agent_host::lease::Permit), no journal and no undo. It is
/// safe to repeat the step at any time. The step returns at once if its work is already done.
#[async_trait]
pub trait Preparation: Send + Sync {
    /// Prepares the node for its lease. Returns an error if it finds a problem that would make the
    /// upgrade fail later.
    async fn run(&self, cx: &PrepareContext) -> Result<(), StepFailure>;
}
