//! Runs the steps of a lease. For each step, the engine checks the host, captures what a rollback
//! needs, and writes the journal. Then it runs the step, checks the host again, and writes the
//! journal again. A rollback undoes the steps in reverse order.
//!
//! After a crash, the engine resumes from the last record in the journal. The engine first checks
//! the host, because the journal does not show whether the interrupted step is complete.

use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_host::lease::{Lease, LeaseLost};
use liftlock_agent_host::{Host, HostError};
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Purpose;
use liftlock_proto::step::Step;

use crate::context::{Context, Reporter};
use crate::journal::{Journal, JournalError};
use crate::meter::Meter;
use crate::step::{Observed, PreState, StepFailure, StepRunner};
use crate::transition::{End, Event, Runs, Spent, StepState};

/// If crashes interrupt a step this many times in one lease, the step fails. The limit protects
/// the disk: each interrupted `kubeadm upgrade` leaves another copy of etcd's data behind.
const MAX_INTERRUPTIONS: u32 = 5;

/// Receives each event of a step after the engine has written the event to the journal.
pub trait Observer: Send + Sync {
    /// Called for each event of a step. `attempt` counts the step's attempts from 1, and is 0 if
    /// the step never ran.
    fn journalled(&self, step: &str, attempt: u32, event: &Event);
}

/// Finds the code that runs a step. Returns `None` for a step that does not run under a lease.
pub(crate) type StepTable = dyn Fn(&Step) -> Option<Box<dyn StepRunner>> + Send + Sync;

/// The dependencies of an [`Engine`], such as the host, the lease and the code of the steps.
#[derive(Clone)]
pub struct EngineDeps {
    /// The machine on which the steps run.
    pub host: Host,
    /// This node's name.
    pub node: NodeName,
    /// The lease under which the steps run.
    pub lease: Arc<Lease>,
    /// Receives the output of the steps.
    pub reporter: Arc<dyn Reporter>,
    /// Receives the events of the journal.
    pub observer: Arc<dyn Observer>,
    /// Finds the code of each step.
    pub steps: Arc<StepTable>,
}

/// The reason why the engine stopped in the middle of a lease. The journal stays open, so the work
/// can resume under the same lease.
#[derive(Debug, thiserror::Error)]
pub enum Stopped {
    /// The agent no longer holds the lease.
    #[error(transparent)]
    LeaseLost(#[from] LeaseLost),
    /// The journal could not be written, so the next action was not started.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// A step that failed and is not retried.
#[derive(Debug, PartialEq, Eq)]
struct GivenUp {
    /// What failed, why, and what to do.
    failure: String,
    /// Whether a `PodDisruptionBudget` blocked the drain until the step's time limit.
    blocked: bool,
}

/// Why one attempt at a step did not succeed.
enum AttemptError {
    /// The engine must stop now.
    Stopped(Stopped),
    /// The step failed.
    Failed(StepFailure),
}

impl From<LeaseLost> for AttemptError {
    fn from(lost: LeaseLost) -> Self {
        Self::Stopped(lost.into())
    }
}

impl From<JournalError> for AttemptError {
    fn from(error: JournalError) -> Self {
        Self::Stopped(error.into())
    }
}

impl From<StepFailure> for AttemptError {
    fn from(failure: StepFailure) -> Self {
        match failure {
            // A lost lease is not the step's fault. It must not count as an attempt, and the
            // journal must not record it as a failure of the step.
            StepFailure::Host(HostError::LeaseLost(lost)) => lost.into(),
            failure => Self::Failed(failure),
        }
    }
}

/// Runs one lease.
pub struct Engine {
    journal: Box<Journal>,
    gear: EngineDeps,
    meter: Arc<Meter>,
    /// The monotonic time at which this engine was created, and the age of the lease at that time.
    began: (Duration, Duration),
    /// If the lease is resumed: its earlier time that no step accounts for, such as a power cut. It
    /// counts as waiting, because it is not Liftlock's overhead.
    interrupted: Spent,
}

impl Engine {
    /// Creates an engine that resumes the lease after the journal's last record.
    pub fn new(journal: Box<Journal>, gear: EngineDeps) -> Self {
        let clock = &gear.host.clock;
        let before = clock.unix_ms().saturating_sub(journal.header().granted_at_ms);
        let began = (clock.monotonic(), Duration::from_millis(before));
        let meter = Arc::new(Meter::new(Arc::clone(&gear.reporter)));
        let Spent { child_ms, wait_ms, snapshot_ms } = journal.state().spent();
        let unaccounted = [child_ms, wait_ms, snapshot_ms].into_iter().fold(before, u64::saturating_sub);
        let wait_ms = if journal.state().has_begun() { unaccounted } else { 0 };
        Self { journal, gear, meter, began, interrupted: Spent { wait_ms, ..Spent::default() } }
    }

    /// Runs the lease to its end. An upgrade runs the steps in order. A rollback undoes the steps
    /// of the plan's earlier leases, in reverse order. In both cases, the lease ends when no step
    /// is left, or when a step or an undo fails.
    pub async fn run(&mut self) -> Result<End, Stopped> {
        if let Some(end) = self.journal.state().end() {
            return Ok(end.clone());
        }
        if self.journal.state().purpose() == Purpose::RollBack {
            while let Some(index) = self.journal.state().next_to_undo() {
                if let Err(left) = self.undo(index).await? {
                    return self
                        .end(Some(format!("the rollback of the node is incomplete. Cause: {left}")), false);
                }
            }
            return self.end(None, false);
        }
        while let Some(index) = self.journal.state().next_to_run() {
            if let Err(GivenUp { failure, blocked }) = self.step(index).await? {
                return self.end(Some(failure), blocked);
            }
        }
        self.end(None, false)
    }

    /// Runs one step until it succeeds or the engine gives up. If the engine gives up, the result
    /// is `Ok(Err(_))`.
    async fn step(&mut self, index: usize) -> Result<Result<(), GivenUp>, Stopped> {
        let (cx, runner) = match self.runner(index) {
            Ok(found) => found,
            Err(failure) => return Ok(Err(GivenUp { failure, blocked: false })),
        };
        let policy = runner.policy();
        let mut failed = self.runs(index).map_or(0, |runs| runs.failed);
        loop {
            cx.permit()?;
            let failure = match self.attempt(index, runner.as_ref(), &cx).await {
                Ok(()) => return Ok(Ok(())),
                Err(AttemptError::Stopped(stopped)) => return Err(stopped),
                Err(AttemptError::Failed(failure)) => failure,
            };
            failed = failed.saturating_add(1);
            let blocked = matches!(failure, StepFailure::Blocked(_));
            let pause = policy.pause_after(failed, &failure);
            let failure = format!("step {} did not complete. Cause: {failure}", cx.step);
            let Some(pause) = pause else { return Ok(Err(GivenUp { failure, blocked })) };
            tracing::warn!(%failure, "a step failed; the agent runs it again");
            self.gear.host.clock.sleep(pause).await;
        }
    }

    async fn attempt(
        &mut self,
        index: usize,
        runner: &dyn StepRunner,
        cx: &Context,
    ) -> Result<(), AttemptError> {
        let before = self.meter.spent();
        if matches!(self.journal.state().step_state(index), Some(StepState::Started(_))) {
            runner.recover(cx).await?;
        }
        let done = runner.check(cx).await? == Observed::Done;
        let runs = self.runs(index);
        if done {
            let succeeded = Event::Succeeded { index, spent: self.meter.since(before) };
            let event = if runs.is_some() { succeeded } else { Event::Adopted { index } };
            return Ok(self.journal(index, cx, &event)?);
        }
        let Runs { started, failed } = runs.unwrap_or_default();
        let cut_off = started.saturating_sub(failed);
        if cut_off >= MAX_INTERRUPTIONS {
            let why = format!(
                "the step was interrupted {cut_off} times, because the agent or the machine stopped. \
                 Hint: Look for the reason with `journalctl -u liftlock-agent` on the node, then run \
                 `liftlock retry {}`",
                cx.node
            );
            return Err(StepFailure::Unproven(why).into());
        }
        let pre = match self.journal.state().captured().get(cx.step) {
            Some(first) => first.clone(),
            None => runner.capture(cx).await?,
        };
        cx.permit()?;
        let attempt = started.saturating_add(1);
        self.journal(index, cx, &Event::Started { index, attempt, pre: pre.clone() })?;
        let ended = run_and_verify(runner, cx, &pre).await;
        let spent = self.meter.since(before);
        let event = match &ended {
            Ok(()) => Event::Succeeded { index, spent },
            Err(AttemptError::Failed(failure)) => {
                Event::Failed { index, failure: failure.to_string(), spent }
            }
            Err(AttemptError::Stopped(_)) => return ended,
        };
        self.journal(index, cx, &event)?;
        ended
    }

    async fn undo(&mut self, index: usize) -> Result<Result<(), String>, Stopped> {
        let (cx, runner) = match self.runner(index) {
            Ok(found) => found,
            Err(failure) => return Ok(Err(failure)),
        };
        let Some(pre) = cx.captured.get(cx.step) else {
            return Ok(Err(format!(
                "the agent cannot undo the step {}, because the journal does not record the node's \
                 earlier state",
                cx.step
            )));
        };
        cx.permit()?;
        if self.journal.state().step_state(index) != Some(StepState::Undoing) {
            self.journal(index, &cx, &Event::UndoStarted { index })?;
        }
        let (policy, before) = (runner.policy(), self.meter.spent());
        let mut failed = 0;
        loop {
            cx.permit()?;
            cx.reporter.line(cx.step, &format!("undoing the step {}", cx.step));
            let undo = async {
                runner.recover(&cx).await?;
                runner.undo(&cx, pre).await
            };
            let failure = match undo.await.map_err(AttemptError::from) {
                Ok(()) => break,
                Err(AttemptError::Stopped(stopped)) => return Err(stopped),
                Err(AttemptError::Failed(failure)) => failure,
            };
            failed += 1;
            let Some(pause) = policy.pause_after(failed, &failure) else {
                return Ok(Err(format!("step {} could not be undone. Cause: {failure}", cx.step)));
            };
            tracing::warn!(step = cx.step, %failure, "could not undo a step; the agent will try again");
            self.gear.host.clock.sleep(pause).await;
        }
        self.journal(index, &cx, &Event::Undone { index, spent: self.meter.since(before) })?;
        Ok(Ok(()))
    }

    fn end(&mut self, failure: Option<String>, blocked: bool) -> Result<End, Stopped> {
        let (from, before) = self.began;
        let lease = self.gear.host.clock.monotonic().saturating_sub(from).saturating_add(before);
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        let end =
            End { failure, lease_ms, spent: self.journal.state().spent().plus(self.interrupted), blocked };
        self.journal.append(self.gear.host.clock.unix_ms(), &Event::Ended(end.clone()))?;
        Ok(end)
    }

    fn journal(&mut self, index: usize, cx: &Context, event: &Event) -> Result<(), JournalError> {
        let attempt = match event {
            Event::Started { attempt, .. } => *attempt,
            _ => self.runs(index).map_or(0, |runs| runs.started),
        };
        self.journal.append(self.gear.host.clock.unix_ms(), event)?;
        tracing::info!(
            step = cx.step,
            attempt,
            event = event.name(),
            "wrote a step's progress to the journal"
        );
        self.gear.observer.journalled(cx.step, attempt, event);
        Ok(())
    }

    /// How many runs of the step have started and how many have failed under this lease. `None` if
    /// the step has not started, or if it is done.
    fn runs(&self, index: usize) -> Option<Runs> {
        match self.journal.state().step_state(index) {
            Some(StepState::Started(runs) | StepState::Failed(runs)) => Some(runs),
            _ => None,
        }
    }

    fn runner(&self, index: usize) -> Result<(Context, Box<dyn StepRunner>), String> {
        let step = self.journal.header().steps.get(index);
        let step = step.ok_or_else(|| {
            format!(
                "internal error: the agent tried to run step number {index}, which does not exist. \
                 Hint: Please report this bug"
            )
        })?;
        let runner = (self.gear.steps)(step).ok_or_else(|| {
            format!(
                "internal error: the step {} is in the wrong part of the plan. It must run before the \
                 node's upgrade starts. Hint: Please report this bug",
                step.name()
            )
        })?;
        let cx = Context {
            host: self.gear.host.clone(),
            node: self.gear.node.clone(),
            plan: self.journal.header().plan.clone(),
            step: step.name(),
            lease: Arc::clone(&self.gear.lease),
            captured: Arc::new(self.journal.state().captured().clone()),
            reporter: Arc::clone(&self.meter) as Arc<dyn Reporter>,
        };
        Ok((cx, runner))
    }
}

async fn run_and_verify(runner: &dyn StepRunner, cx: &Context, pre: &PreState) -> Result<(), AttemptError> {
    runner.recover(cx).await?;
    runner.run(cx, pre).await?;
    let why = match runner.check(cx).await? {
        Observed::Done => return Ok(()),
        Observed::Partial => {
            "the step ran without an error, but a check afterwards found only some of the expected changes"
        }
        Observed::Absent => {
            "the step ran without an error, but a check afterwards found none of the expected changes"
        }
    };
    Err(StepFailure::Unproven(why.to_owned()).into())
}

#[cfg(test)]
mod tests;
