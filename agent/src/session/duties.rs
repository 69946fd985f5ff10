//! The work that this node does for the coordinator. The work continues even if the connection
//! breaks.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use liftlock_agent_engine::fence::{Fence, FenceError};
use liftlock_agent_engine::journal::{Header, Journal};
use liftlock_agent_engine::recovery::{Journals, LeaseAction};
use liftlock_agent_engine::runner::{Engine, EngineDeps, Stopped};
use liftlock_agent_engine::step::{Preparation, StepRunner};
use liftlock_agent_engine::transition::{End, Spent};
use liftlock_agent_host::disk::Disk;
use liftlock_agent_host::idle::WorkLock;
use liftlock_agent_host::lease::Lease;
use liftlock_agent_host::{Around, Host};
use liftlock_agent_node::backup::leases;
use liftlock_agent_node::resources::Resources;
use liftlock_proto::left_running::left_running;
use liftlock_proto::name::{FencingToken, NodeName, PlanId};
use liftlock_proto::plan::Purpose;
use liftlock_proto::retention::Retention;
use liftlock_proto::step::Step;
use liftlock_proto::v1;
use liftlock_proto::v1::agent_message::Message;

use crate::session::StartError;
use crate::session::admission;
use crate::session::advice::CoordinatorAdviser;
use crate::session::cleanup::tidy;
use crate::session::fact_requests::FactRequests;
use crate::session::join_credentials::{CredentialRequests, Mailbox};
use crate::session::lease_reporter::{LeaseReporter, reports};
use crate::session::outbox::Outbox;
use crate::session::preparing::Preparing;
use crate::session::questions::{Idleness, Questions};
use crate::session::taint_requests::TaintRequests;
use crate::session::tasks::{Task, TaskFailed, Tasks};
use crate::session::transport::Transport;
use crate::session::unchanged::is_unchanged;

/// A function that returns the [`StepRunner`] for a step. It returns `None` for a step that needs
/// no lease, such as a download.
pub type LeasedSteps = dyn Fn(&Step, &Resources) -> Option<Box<dyn StepRunner>> + Send + Sync;

/// A function that returns the implementation of a preparation step, or `None` for any other step.
/// A preparation step, such as a download, needs no lease.
pub type PreparationTable = dyn Fn(&Step) -> Option<Box<dyn Preparation>> + Send + Sync;

/// Everything that the agent's tasks need: the machine, the settings, and the code of the steps.
#[derive(Clone)]
pub struct AgentContext {
    /// The machine.
    pub host: Host,
    /// Settings of this node that only some steps need.
    pub resources: Resources,
    /// This node.
    pub node: NodeName,
    /// The agent's own files.
    pub disk: Arc<dyn Disk>,
    /// Looks up the implementation of each step that needs a lease.
    pub steps: Arc<LeasedSteps>,
    /// Finds the code that runs a preparation step, such as a download.
    pub preparations: Arc<PreparationTable>,
    /// Starts background tasks. The tasks run concurrently with the coordinator session.
    pub tasks: Arc<dyn Tasks>,
    /// How the agent reaches the coordinator.
    pub transport: Arc<dyn Transport>,
    /// Which backups are kept after a successful rollout.
    pub retention: Retention,
}

/// How long the agent waits before it retries a failed query for the running commands of a revoked
/// lease.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// All work in progress.
pub(crate) struct Duties {
    place: AgentContext,
    journals: Journals,
    fence: Arc<Mutex<Fence>>,
    outbox: Arc<Outbox>,
    held: Option<Held>,
    /// A granted lease that has not started yet. It starts when the work of the current lease has
    /// stopped.
    next: Option<Granted>,
    pub(crate) preparing: Preparing,
    inquiry: FactRequests,
    questions: Questions,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) adviser: Arc<CoordinatorAdviser>,
    pub(crate) marking: TaintRequests,
    turn: WorkLock,
    /// The error from reading the journal of the current lease. If this is set, the agent does not
    /// know which lease it has.
    unreadable: Option<String>,
}

/// The lease that this node is working on.
struct Held {
    plan: PlanId,
    token: FencingToken,
    stage: Stage,
}

enum Stage {
    /// The lease's journal is open, but no step is running: the agent was restarted, or could not
    /// renew the lease in time. The agent continues when the coordinator grants the lease again.
    Open,
    /// The engine is running the steps of the lease.
    Running(Running),
    /// The coordinator revoked the lease while the engine was not running. Commands started under
    /// that lease, such as kubeadm, may still be running. The agent waits for them to end, and then
    /// closes the journal.
    AwaitingCommands(Task<()>),
    /// The lease has ended on this node. The agent keeps reporting the end until the coordinator
    /// confirms the report.
    Ended(v1::LeaseEnd),
}

struct Running {
    lease: Arc<Lease>,
    ttl: Duration,
    engine: Task<Outcome>,
    /// Whether the coordinator revoked the lease. If so, the journal is closed as soon as the
    /// engine stops.
    taken_back: bool,
}

struct Granted {
    lease: Box<Header>,
    ttl: Duration,
    /// The time at which the lease expires, on the monotonic clock.
    deadline: Duration,
    /// The files that kubeadm will overwrite. Each entry describes a file as the agent reported it
    /// before the lease was granted.
    known: Vec<v1::RewrittenFile>,
    approval: Option<v1::Approval>,
}

/// The result of a background task that has ended. The agent has not processed this result yet.
pub(crate) enum Finished {
    Engine(Result<Outcome, TaskFailed>),
    /// A task has produced a message that the agent must send to the coordinator.
    Report(Box<Message>),
}

/// The reason why the engine stopped running a lease.
pub(crate) enum Outcome {
    /// The lease has ended. The field says whether it succeeded or failed.
    Ended(End),
    /// The agent could not start the steps of the lease, or could not write the journal. The string
    /// gives the reason. No journal records this failure.
    Refused(String),
    /// The agent no longer holds the lease. The journal does not record the lease as ended.
    Lost(String),
}

/// The action that the session must take after a background task has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Done {
    /// The session has nothing to do, because the task's result is already in the queue of messages
    /// for the coordinator.
    Queued,
    /// The lease expired before the coordinator renewed it. The session must reconnect, because the
    /// coordinator will not grant this lease again until the agent sends a new `Hello`.
    LeaseLapsed,
}

/// A bug in the agent has stopped the engine. The journal is in the same state as after a crash, so
/// the agent can continue the lease's steps after a restart.
#[derive(Debug, thiserror::Error)]
#[error(
    "the agent had an internal error while it ran this node's steps, and now exits. Cause: {0}. Note: After \
     a restart, the agent continues where it stopped. Hint: Please report this bug"
)]
pub(crate) struct EngineFailed(String);

impl Duties {
    /// Opens the journals, and the file that stores the highest fencing token. Then finds the lease
    /// that an earlier agent process was working on.
    pub(crate) async fn open(mut place: AgentContext, outbox: Arc<Outbox>) -> Result<Self, StartError> {
        let adviser = Arc::new(CoordinatorAdviser::new(Arc::clone(&outbox), Arc::clone(&place.host.clock)));
        place.resources.adviser = Arc::clone(&adviser) as _;
        let state_dir = place.host.layout.state_dir.clone();
        let folder = state_dir.join("journal");
        let journals = Journals::new(Arc::clone(&place.disk), folder, place.node.clone())?;
        let mut fence = match Fence::open(Arc::clone(&place.disk), state_dir.join("fence")) {
            Err(FenceError::Damaged(path)) => match journals.newest()? {
                Some(newest) => Fence::restore(Arc::clone(&place.disk), path, newest)?,
                None => return Err(FenceError::Damaged(path).into()),
            },
            opened => opened?,
        };
        if fence.highest() == FencingToken::default()
            && let Some(token) = leases::newest(&place.host, &place.node).await
        {
            fence.admit(token)?;
        }
        let mut unreadable = None;
        let held = match journals.held() {
            Ok(journal) => journal.as_ref().map(Held::of),
            Err(error) => {
                // Keep running, so that the agent can report this error. The agent includes the
                // error in its facts. It also refuses every later lease, with this error as the
                // reason.
                tracing::error!(%error, "the agent cannot read its journal, so this node refuses every lease");
                unreadable = Some(error.to_string());
                None
            }
        };
        if let Some(held) = &held {
            tracing::info!(plan = %held.plan, token = %held.token, "this node still holds a lease from \
                before the agent's restart");
            // When a lease succeeds, the agent first writes the success to the journal. Then it
            // updates its record of the last signed lease, which it uses to check later leases. The
            // agent may have died between these two writes, so update the record now.
            if matches!(&held.stage, Stage::Ended(end) if end.failure.is_empty()) {
                record_success(&place, held.token);
            }
        }
        Ok(Self {
            place,
            journals,
            fence: Arc::new(Mutex::new(fence)),
            outbox,
            held,
            next: None,
            preparing: Preparing::default(),
            inquiry: FactRequests::default(),
            questions: Questions::default(),
            mailbox: Arc::default(),
            adviser,
            marking: TaintRequests::default(),
            turn: WorkLock::default(),
            unreadable,
        })
    }

    /// The highest fencing token that this node has seen, or 0.
    pub(crate) fn highest_token(&self) -> FencingToken {
        self.fence.lock().unwrap_or_else(PoisonError::into_inner).highest()
    }

    /// Describes the current lease for the message `Hello`, which the agent sends when it connects.
    pub(crate) fn held(&self) -> Option<v1::HeldLease> {
        let held = self.held.as_ref()?;
        let ended = match &held.stage {
            Stage::Ended(end) => Some(end.clone()),
            Stage::Open | Stage::Running(_) | Stage::AwaitingCommands(_) => None,
        };
        Some(v1::HeldLease { plan_id: held.plan.to_string(), fencing_token: held.token.0, ended })
    }

    /// All reports about the steps of the current lease, oldest first. Empty if the coordinator has
    /// revoked the lease.
    fn step_reports(&self) -> Vec<v1::StepReport> {
        let is_revoked = |held: &&Held| match &held.stage {
            Stage::Running(running) => running.taken_back,
            Stage::AwaitingCommands(_) => true,
            Stage::Open | Stage::Ended(_) => false,
        };
        let Some(held) = self.held.as_ref().filter(|held| !is_revoked(held)) else { return Vec::new() };
        match self.journals.records(&held.plan, held.token) {
            Ok((header, events)) => reports(&header, &events),
            // An error can be normal here: if the lease has just arrived, its journal does not
            // exist yet.
            Err(error) => {
                tracing::debug!(%error, "cannot resend earlier step reports to the coordinator: the \
                    lease's journal cannot be read");
                Vec::new()
            }
        }
    }

    /// Returns a renewal request for the current lease, together with the lease's time to live.
    pub(crate) fn to_renew(&self) -> Option<(v1::RenewLease, Duration)> {
        let (held, running) = self.running()?;
        if running.taken_back {
            return None;
        }
        let renew = v1::RenewLease { plan_id: held.plan.to_string(), fencing_token: held.token.0 };
        Some((renew, running.ttl))
    }

    /// The state of the lease as one line for operators.
    pub(crate) fn status(&self) -> String {
        match self.held.as_ref().map(|held| (held.token, &held.stage)) {
            None => "no lease".to_owned(),
            Some((token, Stage::Open)) => format!("waiting until the coordinator confirms lease {token}"),
            Some((token, Stage::Running(_))) => format!("running the steps of lease {token}"),
            Some((token, Stage::AwaitingCommands(_))) => {
                format!("lease {token} was revoked, but its last command may still be running")
            }
            Some((token, Stage::Ended(_))) => {
                format!("lease {token} has ended; waiting for the coordinator's confirmation")
            }
        }
    }

    /// Starts a new session with the coordinator. The agent resends its step reports, because the
    /// coordinator may have missed them.
    ///
    /// A request for facts from the previous session may still be unanswered. The agent sends those
    /// facts in the new session, but omits the request's sequence number.
    pub(crate) fn start_new_session(&mut self) {
        self.inquiry.start_new_session();
        self.outbox.clear_facts_request_numbers();
        self.outbox.repeat(self.step_reports());
    }

    /// Reads the node's facts for the coordinator. The facts must be newer than the coordinator's
    /// request. So if a read is already running, a second read starts when the first has ended.
    ///
    /// If an earlier attempt to read the journal failed, this function first repeats that attempt,
    /// because an operator may have moved the damaged file away.
    pub(crate) fn read_facts(&mut self, asked: v1::FactsRequest) {
        // Do not reread the journals during a lease, because the agent is then writing to a
        // journal.
        if self.unreadable.is_some() && self.held.is_none() && matches!(self.journals.held(), Ok(None)) {
            tracing::info!("the unreadable journal has been removed, so this node accepts leases again");
            self.unreadable = None;
        }
        self.inquiry.ask(&self.place, asked);
    }

    /// Answers an operator's question. The answer goes to the outbox.
    pub(crate) fn answer(&mut self, question: v1::Question) {
        let idle = || idle(&self.turn, self.held.as_ref(), self.unreadable.as_deref());
        let open = self.held.as_ref().filter(|held| !matches!(held.stage, Stage::Ended(_)));
        let lease = open.map_or(FencingToken::default(), |held| held.token);
        self.questions.ask(&self.place, question, idle, lease);
    }

    /// Cleans up after a successful rollout. Removes old backups according to the retention
    /// settings. Also removes other files that are no longer needed.
    pub(crate) fn tidy(&self) {
        let idle = match idle(&self.turn, self.held.as_ref(), self.unreadable.as_deref()) {
            Ok(idle) => idle,
            Err(why) => return tracing::info!(why, "skipped the removal of old backups"),
        };
        let (place, journals) = (self.place.clone(), self.journals.clone());
        let tidying = async move { tidy(&place, &journals, &idle).await };
        self.place.tasks.start_blocking(Box::pin(tidying));
    }

    /// Starts, continues or renews a lease that the coordinator has granted. The argument `known`
    /// describes the files that kubeadm will overwrite, as the agent reported them earlier.
    pub(crate) fn grant(
        &mut self,
        lease: Box<Header>,
        ttl: Duration,
        known: Vec<v1::RewrittenFile>,
        approval: Option<v1::Approval>,
    ) {
        let (plan, token) = (lease.plan.clone(), lease.token);
        let highest = self.highest_token();
        if token < highest {
            return self.refuse(&plan, token, &FenceError::Stale { offered: token, highest }.to_string());
        }
        let deadline = self.place.host.clock.monotonic().saturating_add(ttl);
        let granted = Granted { lease, ttl, deadline, known, approval };
        match self.held.as_mut().map(|held| (held.token == token && held.plan == plan, &mut held.stage)) {
            Some((true, Stage::Running(running))) if !running.taken_back => {
                running.ttl = ttl;
                running.lease.renew(deadline);
            }
            Some((true, Stage::Ended(end))) => self.outbox.push(Message::LeaseEnd(end.clone())),
            Some((same, Stage::Running(running))) => {
                if !same {
                    running.lease.lose(&format!("the coordinator has granted the newer lease {token}"));
                    running.taken_back = true;
                }
                self.next = Some(granted);
            }
            Some((_, Stage::AwaitingCommands(_))) => self.next = Some(granted),
            Some((false, stage @ Stage::Open)) => {
                *stage = Stage::awaiting_commands(&self.place, &self.outbox);
                self.next = Some(granted);
            }
            _ => self.begin(granted),
        }
    }

    /// Extends the lease after the coordinator has confirmed a renewal. `sent` is the time at which
    /// the agent requested the renewal, on the monotonic clock.
    pub(crate) fn renewed(&mut self, token: FencingToken, sent: Duration, ttl: Duration) {
        if let Some(Held { token: held, stage: Stage::Running(running), .. }) = &mut self.held
            && *held == token
        {
            running.ttl = ttl;
            running.lease.renew(sent.saturating_add(ttl));
        }
    }

    /// Handles the coordinator's message that a lease is over. The coordinator sends this message
    /// when it has revoked the lease or recorded its end. The agent starts no further step of the
    /// lease, and closes the lease's journal.
    pub(crate) async fn handle_lease_over(
        &mut self,
        token: FencingToken,
        why: &str,
    ) -> Result<(), StartError> {
        match &mut self.held {
            Some(Held { token: held, stage: Stage::Running(running), .. }) if *held == token => {
                tracing::warn!(%token, why, "the coordinator revoked the lease");
                running.lease.lose(why);
                running.taken_back = true;
                Ok(())
            }
            Some(Held { token: held, stage: stage @ Stage::Open, .. }) if *held == token => {
                tracing::warn!(%token, why, "the coordinator revoked the lease; the agent waits until the lease's last command has ended");
                *stage = Stage::awaiting_commands(&self.place, &self.outbox);
                Ok(())
            }
            Some(Held { token: held, stage: Stage::Ended(_), .. }) if *held == token => {
                tracing::info!(%token, "the coordinator has confirmed the end of the lease");
                self.close_lease().await
            }
            _ => Ok(()),
        }
    }

    /// Waits until one of the agent's background tasks has ended. Waits forever if no task runs.
    /// This call may be cancelled without losing a result. Pass the result to [`Self::take`] before
    /// the next call.
    pub(crate) async fn finished(&mut self) -> Finished {
        let message = tokio::select! {
            biased;
            outcome = engine(&mut self.held) => return Finished::Engine(outcome),
            report = self.preparing.done() => Message::PrepareReport(report),
            mut facts = self.inquiry.done(&self.place) => {
                facts.errors.extend(self.unreadable.clone());
                Message::Facts(Box::new(facts))
            }
            answer = self.questions.done() => Message::Answer(answer),
            marked = self.marking.done(&self.place) => Message::NodesMarked(marked),
        };
        Finished::Report(Box::new(message))
    }

    /// Processes the result of a background task, and queues the reports about it for the
    /// coordinator.
    pub(crate) async fn take(&mut self, finished: Finished) -> Result<Done, EngineFailed> {
        match finished {
            Finished::Engine(Ok(outcome)) => self.stopped(outcome).await,
            Finished::Engine(Err(error)) => Err(EngineFailed(error.to_string())),
            Finished::Report(message) => {
                self.outbox.push(*message);
                Ok(Done::Queued)
            }
        }
    }

    async fn stopped(&mut self, outcome: Outcome) -> Result<Done, EngineFailed> {
        let Some(held) = &mut self.held else {
            return Ok(Done::Queued);
        };
        let taken_back = match &held.stage {
            Stage::Running(running) => running.taken_back,
            Stage::AwaitingCommands(_) => true,
            Stage::Open | Stage::Ended(_) => false,
        };
        let mut done = Done::Queued;
        match outcome {
            Outcome::Lost(why) => {
                tracing::warn!(token = %held.token, why, "the agent lost its lease, so it stopped its work on this node");
                held.stage = Stage::Open;
                if !taken_back {
                    done = Done::LeaseLapsed;
                }
            }
            Outcome::Ended(end) => held.ended(lease_end(&held.plan, held.token, end), &self.outbox),
            Outcome::Refused(failure) => {
                tracing::error!(token = %held.token, %failure, "cannot run the steps of the lease");
                held.ended(lease_end(&held.plan, held.token, not_run(Some(failure))), &self.outbox);
            }
        }
        if taken_back {
            self.close_lease().await.map_err(|error| EngineFailed(error.to_string()))?;
        }
        if let Some(next) = self.next.take() {
            self.begin(next);
            done = Done::Queued;
        }
        Ok(done)
    }

    fn begin(&mut self, granted: Granted) {
        let Granted { lease: header, ttl, deadline, known, approval } = granted;
        let (plan, token) = (header.plan.clone(), header.token);
        tracing::info!(%plan, %token, steps = header.steps.len(), "running the steps of a lease");
        let lease = Arc::new(Lease::new(token, deadline).with_rewritten_files(known));
        let (place, outbox, mailbox) =
            (self.place.clone(), Arc::clone(&self.outbox), Arc::clone(&self.mailbox));
        let (fence, journals) = (Arc::clone(&self.fence), self.journals.clone());
        let (turn, held) = (self.turn.clone(), Arc::clone(&lease));
        // The engine needs its own thread, because each fsync of the journal blocks.
        let work = async move {
            let _busy = turn.take().await;
            // Check the lease before its fencing token is stored. Otherwise a forged lease with a
            // very high token would make the node refuse all later leases.
            let admitted = match admission::lease(&place, &journals, &header, approval.as_ref()).await {
                Ok(admitted) => admitted,
                Err(refused) => return Outcome::Refused(refused.to_string()),
            };
            if admitted.is_done {
                tracing::info!(%token, "this node has already completed the signed plan, so it does not run the steps again");
                return Outcome::Ended(not_run(None));
            }
            let gear = engine_deps(&place, &header.plan, held, admitted, outbox, mailbox);
            let outcome = carry_out(&fence, &journals, *header, gear).await;
            for around in [Around::Etcd, Around::ApiServer] {
                if let Some(detour) = &place.host.detour
                    && let Err(error) = detour.close(around).await
                {
                    tracing::warn!(%error, "cannot remove the rules of a detour; they have no effect");
                }
            }
            if matches!(outcome, Outcome::Ended(End { failure: None, .. })) {
                record_success(&place, token);
            }
            outcome
        };
        let engine = Task::start_blocking(self.place.tasks.as_ref(), work);
        let running = Running { lease, ttl, engine, taken_back: false };
        self.held = Some(Held { plan, token, stage: Stage::Running(running) });
    }

    /// Closes the journal of the current lease and forgets the lease.
    ///
    /// If the coordinator revoked the lease, the agent also reports that none of the lease's steps
    /// is running. A coordinator whose store was restored from an older copy waits for this report
    /// before it grants another lease.
    async fn close_lease(&mut self) -> Result<(), StartError> {
        if let Some(Held { plan, token, stage }) = self.held.take() {
            if let Stage::Open = stage {
                self.refuse(
                    &plan,
                    token,
                    "the coordinator revoked this node's lease (its permission to run steps) before the \
                     steps had finished. Note: None of these steps is still running",
                );
            }
            let journals = self.journals.clone();
            let close = async move { journals.close(&plan, token) };
            let closed = Task::start_blocking(self.place.tasks.as_ref(), close);
            closed.await.map_err(|error| StartError::Thread(error.to_string()))??;
        }
        Ok(())
    }

    fn refuse(&self, plan: &PlanId, token: FencingToken, why: &str) {
        tracing::error!(%plan, %token, why, "the agent will not run the steps of this lease, and has \
             reported the reason to the coordinator");
        self.outbox.push(Message::LeaseEnd(lease_end(plan, token, not_run(Some(why.to_owned())))));
    }

    fn running(&self) -> Option<(&Held, &Running)> {
        let held = self.held.as_ref()?;
        match &held.stage {
            Stage::Running(running) => Some((held, running)),
            Stage::Open | Stage::AwaitingCommands(_) | Stage::Ended(_) => None,
        }
    }
}

impl Stage {
    /// Waits for commands that were started before the agent restarted. If the agent cannot find
    /// out whether these commands have ended, it keeps waiting. The wait has no time limit. The
    /// agent reports which command it is waiting for, so that an operator can identify a command
    /// that hangs.
    fn awaiting_commands(place: &AgentContext, outbox: &Arc<Outbox>) -> Self {
        let (host, outbox) = (place.host.clone(), Arc::clone(outbox));
        let commands = async move {
            let waits = |unit: &str| {
                let line = left_running(unit);
                tracing::warn!("{line}");
                let kind = v1::OutputKind::CommandRuns.into();
                // The message's fields for the plan and the step stay empty. `line` already
                // contains the name of the systemd unit, and that name includes the plan and the
                // step.
                outbox.push(Message::OutputLine(v1::OutputLine { line, kind, ..v1::OutputLine::default() }));
            };
            while let Err(error) = host.commands.until_idle(&waits).await {
                tracing::warn!(%error, "cannot tell whether the commands of the revoked lease are still \
                                        running; the agent will check again");
                host.clock.sleep(RETRY_AFTER).await;
            }
        };
        Self::AwaitingCommands(Task::start(place.tasks.as_ref(), commands))
    }
}

impl Held {
    fn of(journal: &Journal) -> Self {
        let Header { plan, token, .. } = journal.header().clone();
        let stage = match journal.state().end() {
            Some(end) => Stage::Ended(lease_end(&plan, token, end.clone())),
            None => Stage::Open,
        };
        Self { plan, token, stage }
    }

    fn ended(&mut self, end: v1::LeaseEnd, outbox: &Outbox) {
        tracing::info!(token = %self.token, failure = end.failure, "the lease has ended");
        outbox.push(Message::LeaseEnd(end.clone()));
        self.stage = Stage::Ended(end);
    }
}

/// Records that the work under a lease has succeeded. The agent uses this record to check later
/// leases against a signed plan.
fn record_success(place: &AgentContext, token: FencingToken) {
    if let Err(error) = admission::succeeded(place, token) {
        tracing::warn!(%error, "cannot record that this node has completed the signed plan");
    }
}

/// Returns an `Idle` guard if this node holds no lease and the agent has no other task. Otherwise
/// the error says why the node may be busy.
fn idle(turn: &WorkLock, held: Option<&Held>, unreadable: Option<&str>) -> Idleness {
    match (held, unreadable) {
        (Some(held), _) => Err(format!(
            "this node is busy with a rollout (it holds lease {}). Hint: Try again when `liftlock status` \
             shows that the node's steps have ended",
            held.token
        )),
        (None, Some(why)) => Err(format!(
            "the agent cannot find out whether a rollout is still changing this node. Cause: {why}"
        )),
        (None, None) => turn.idle().ok_or_else(|| {
            "the agent on this node is busy with another task, such as a rehearsal, testing a backup or \
             finishing a lease. Hint: Try again later"
                .to_owned()
        }),
    }
}

/// Waits until the engine has stopped, or until the commands of a revoked lease have ended. If
/// there is nothing to wait for, the function never returns.
async fn engine(held: &mut Option<Held>) -> Result<Outcome, TaskFailed> {
    match held {
        Some(Held { stage: Stage::Running(running), .. }) => (&mut running.engine).await,
        Some(Held { stage: Stage::AwaitingCommands(commands), .. }) => {
            commands.await.map(|()| Outcome::Lost("the coordinator revoked the lease".to_owned()))
        }
        _ => std::future::pending().await,
    }
}

/// Gathers everything that the engine needs to run the steps of a lease.
fn engine_deps(
    place: &AgentContext,
    plan: &PlanId,
    lease: Arc<Lease>,
    admitted: admission::Admitted,
    outbox: Arc<Outbox>,
    mailbox: Arc<Mailbox>,
) -> EngineDeps {
    let clock = Arc::clone(&place.host.clock);
    let reporter =
        Arc::new(LeaseReporter::new(Arc::clone(&outbox), Arc::clone(&clock), plan.clone(), lease.token()));
    let key = place.resources.invitation_key.clone();
    let invitations =
        Arc::new(CredentialRequests { outbox, mailbox, clock, key, cluster_ca: admitted.cluster_ca });
    let resources =
        Resources { invitations, package_digests: admitted.package_digests, ..place.resources.clone() };
    let steps = Arc::clone(&place.steps);
    EngineDeps {
        host: place.host.clone(),
        node: place.node.clone(),
        lease,
        reporter: Arc::clone(&reporter) as _,
        observer: reporter,
        steps: Arc::new(move |step: &Step| steps(step, &resources)),
    }
}

/// Runs a lease: stores its fencing token, opens its journal, and runs its steps. No journal is
/// opened for a rollback that has nothing to undo.
async fn carry_out(
    fence: &Mutex<Fence>,
    journals: &Journals,
    mut header: Header,
    gear: EngineDeps,
) -> Outcome {
    let admitted = fence.lock().unwrap_or_else(PoisonError::into_inner).admit(header.token);
    if let Err(error) = admitted {
        return Outcome::Refused(error.to_string());
    }
    if header.purpose == Purpose::RollBack && is_unchanged(&gear.host, journals, &header).await {
        tracing::info!(plan = %header.plan, "the plan has changed nothing on this node, so the agent has nothing to undo");
        return Outcome::Ended(not_run(None));
    }
    header.granted_at_ms = gear.host.clock.unix_ms();
    let journal = match journals.begin(header) {
        Ok(LeaseAction::Run(journal)) => journal,
        Ok(LeaseAction::Ended(end)) => return Outcome::Ended(end),
        Err(error) => return Outcome::Refused(error.to_string()),
    };
    match Engine::new(journal, gear).run().await {
        Ok(end) => Outcome::Ended(end),
        Err(Stopped::LeaseLost(lost)) => Outcome::Lost(lost.to_string()),
        Err(Stopped::Journal(error)) => Outcome::Refused(error.to_string()),
    }
}

/// Creates the result of a lease when no journal records how the lease ended. `failure` says why
/// the lease failed. It is `None` if the lease had no work to do.
fn not_run(failure: Option<String>) -> End {
    End { failure, lease_ms: 0, spent: Spent::default(), blocked: false }
}

fn lease_end(plan: &PlanId, token: FencingToken, end: End) -> v1::LeaseEnd {
    let Spent { child_ms, wait_ms, snapshot_ms } = end.spent;
    v1::LeaseEnd {
        plan_id: plan.to_string(),
        fencing_token: token.0,
        failure: end.failure.unwrap_or_default(),
        timings: Some(v1::Timings { lease_ms: end.lease_ms, child_ms, wait_ms, snapshot_ms }),
        blocked: end.blocked,
    }
}
