//! Applies the decisions of the core, which does no I/O. The [`Keeper`] owns the current state and
//! the lock that protects it.
//!
//! The keeper handles every event in the same order:
//!
//! 1. The core computes the new state ([`Rollout::after`]).
//! 2. The keeper stores this state in one batch with the history and, for a lease, the fencing
//!    token.
//! 3. The keeper puts the new state into memory and notifies watchers.
//! 4. The core decides which messages each connected agent needs ([`decide`]). The keeper sends
//!    each message once per session.
//!
//! Invariants: the keeper handles one event at a time, and holds the lock during the commit. It
//! sends no message before the change is on disk. For example, it sends a lease only after it has
//! committed the lease. If a commit fails, the state in memory stays unchanged. From then on, the
//! keeper stores no changes and grants no leases.
//!
//! All methods that change something wait for the disk. Call them from threads that may block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::cause::Cause;
use liftlock_core::rollout::decide::{Decision, decide};
use liftlock_core::rollout::hold::Hold;
use liftlock_core::rollout::hook_urls::HookUrls;
use liftlock_core::rollout::hooks::Call;
use liftlock_core::rollout::sparing::Released;
use liftlock_core::rollout::{Event, Lease, NodeState, Phase, Rollout, TransitionError};
use liftlock_identity::authority::{Authority, IdentityError};
use liftlock_identity::clock::Clock;
use liftlock_identity::revocation::Revocation;
use liftlock_identity::subject::Subject;
use liftlock_identity::token::TokenRefused;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::{PlannedNode, Purpose};
use liftlock_proto::{message, v1};
use liftlock_store::records::{Change, Saved};
use liftlock_store::{Store, StoreError};
use tokio::sync::watch;

pub mod addons;
mod advice;
mod agent_upgrade;
mod alerts;
mod approvals;
mod catalogue;
mod certificates;
mod checkup;
mod early_warnings;
mod edit;
mod facts;
mod findings;
mod forecast;
mod gate_recheck;
mod health;
mod hold;
mod hook_orders;
mod joining;
mod marks;
mod measurements;
mod orders;
mod path;
mod plans;
mod preparation;
mod queries;
mod questions;
mod records;
mod removed_nodes;
mod roles;
mod sessions;
mod soak;
mod ssh_keys;
mod tokens;

#[cfg(test)]
mod tests;

pub use catalogue::{CatalogueSource, Fetched};
pub use certificates::Certified;
pub use checkup::Installation;
pub use facts::{CoordinatorHost, cluster_report};
pub use forecast::workloads;
pub use hook_orders::HookOrder;
pub use measurements::{Health, Measured};
pub use orders::{Order, right_for};
pub use path::RECHECK_INTERVAL;
pub use plans::Followed;
pub use sessions::{LEASE_TTL_MS, Outbox, SessionId};

/// The current state of the coordinator, and all functions that change this state.
pub struct Keeper {
    store: Box<dyn Store>,
    authority: Arc<Authority>,
    clock: Box<dyn Clock>,
    catalogue: Option<CatalogueSource>,
    /// The coordinator's own files. `None` in tests that have none.
    installation: Option<Installation>,
    /// The URL at which agents reach this coordinator.
    url: String,
    state: Mutex<State>,
    /// A copy of [`Saved::revocations`] with a lock of its own. The copy lets the coordinator check
    /// certificates while a commit holds the lock on `state` and waits for the disk.
    revoked: RwLock<BTreeMap<Subject, Revocation>>,
    revision: watch::Sender<u64>,
    measured: Measured,
}

/// The keeper's state. It consists of the data in the store and of data that is kept only in
/// memory.
#[derive(Default)]
struct State {
    saved: Saved,
    sessions: BTreeMap<NodeName, sessions::Session>,
    last_session: u64,
    /// The sequence number of the coordinator's most recent question to an agent.
    last_question: u64,
    facts: BTreeMap<NodeName, facts::Reported>,
    /// The unfiltered facts of each node that claims to be a control plane. They stay in this map
    /// until a known control plane confirms the claim. Until then, the coordinator uses a filtered
    /// copy without the claim (see [`State::within_role`]).
    unconfirmed: BTreeMap<NodeName, v1::NodeFacts>,
    /// The request for new facts that the keeper sent when the last lease ended.
    after_leases: facts::PendingFactsRequest,
    /// The last request for new facts. The coordinator needs them to check the gates again before
    /// each node's upgrade. `None` if the gates are checked only before the rollout.
    between: Option<gate_recheck::GateRecheck>,
    /// The machine that the coordinator runs on, if it is known.
    machine: Option<CoordinatorHost>,
    /// The last answer from Prometheus about firing alerts. `None` if no Prometheus is configured.
    alerts: Option<alerts::Alerts>,
    /// Why the next node's upgrade cannot start yet.
    held: Option<Hold>,
    /// Since when a hold of this kind has lasted, in milliseconds since the Unix epoch.
    held_since: Option<(Cause, u64)>,
    /// The pods that the drain under each lease was allowed to evict.
    released: BTreeMap<(NodeName, FencingToken), Released>,
    /// The nodes that cannot be upgraded yet because of a problem with their files. Each value
    /// describes the problem. For example, the upgrade would overwrite a manually changed setting.
    ahead: BTreeMap<NodeName, Hold>,
    /// The names of the hooks in the coordinator's configuration. `None` if hooks are not called.
    hooks: Option<BTreeSet<String>>,
    /// The URLs that an `UpgradePlan` document is allowed to use as hooks.
    hook_urls: HookUrls,
    /// A message that says which node is waiting for signatures. A node waits if its agent requires
    /// more signatures than the plan has. The keeper sends no order to that agent in the meantime.
    unsigned: Option<String>,
    /// The next hook to call. The rollout waits until this hook has succeeded.
    hook: Option<Call>,
    /// The state of Liftlock's taint, which marks the nodes that are not upgraded yet. `None` if
    /// the coordinator does not manage this taint.
    marks: Option<marks::TaintState>,
    /// The last time that the coordinator asked a control plane whether the disconnected nodes have
    /// left the cluster. The time is in milliseconds on the monotonic clock.
    asked_for_absent_ms: Option<u64>,
    last_seen_ms: BTreeMap<NodeName, u64>,
    /// The time at which a node's last session ended, in milliseconds since the Unix epoch.
    disconnected_at_ms: BTreeMap<NodeName, u64>,
    /// The time at which the coordinator started, in milliseconds since the Unix epoch.
    started_at_ms: u64,
    last_output: BTreeMap<NodeName, (v1::OutputKind, String)>,
    /// Nodes whose agents have reported their lease since this coordinator started.
    heard: BTreeSet<NodeName>,
    /// Leases that agents hold but the store does not contain. This happens if the store was
    /// restored from an older copy.
    unknown_leases: BTreeMap<NodeName, FencingToken>,
    soak: Option<soak::Soak>,
    /// The most recent check of the cluster. The keeper makes such checks between two stops of an
    /// upgrade path.
    look: Option<path::StopCheck>,
    /// Messages for operators about the `UpgradePlan` documents that the coordinator watches.
    plans: Vec<String>,
    /// The time for which a lease lasts without renewal, in milliseconds.
    lease_ttl_ms: u32,
    /// The error of the first commit that failed.
    failure: Option<String>,
    stopping: bool,
}

type Result<T, E = KeeperError> = std::result::Result<T, E>;

/// The reason why a request has failed. A failed request changes nothing, with one exception: after
/// [`KeeperError::Store`], the data on the disk may have changed.
#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    /// The request names something that does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request is valid, but cannot be fulfilled now.
    #[error("{0}")]
    NotNow(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The caller may not do this.
    #[error("{0}")]
    Denied(String),
    /// An agent answered a question with an error, or with a reply that the coordinator does not
    /// understand.
    #[error("{0}")]
    Agent(String),
    /// An agent is older than the question that it was asked.
    #[error("{0}")]
    UnknownQuestion(String),
    /// An agent did not answer.
    #[error("{0}")]
    Unanswered(String),
    /// The state of the rollout does not allow the request.
    #[error(transparent)]
    Transition(#[from] TransitionError),
    /// The join token is refused.
    #[error(transparent)]
    Token(#[from] TokenRefused),
    /// A certificate could not be created.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The change could not be stored.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Keeper {
    /// Loads the state from the store.
    pub fn open(
        store: Box<dyn Store>,
        authority: impl Into<Arc<Authority>>,
        clock: Box<dyn Clock>,
    ) -> Result<Self, StoreError> {
        let saved = Saved::load(store.as_ref())?;
        let revoked = RwLock::new(saved.revocations.clone());
        let started_at_ms = clock.unix_ms();
        let state = State { saved, started_at_ms, lease_ttl_ms: LEASE_TTL_MS, ..State::default() };
        let state = Mutex::new(state);
        Ok(Self {
            store,
            authority: authority.into(),
            clock,
            catalogue: None,
            installation: None,
            url: String::new(),
            state,
            revoked,
            revision: watch::Sender::new(0),
            measured: Measured::default(),
        })
    }

    /// Sets the URL at which agents reach this coordinator.
    #[must_use]
    pub fn with_url(self, url: String) -> Self {
        Self { url, ..self }
    }

    /// The URL at which agents reach this coordinator. Empty if it was not set.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Sets how long a lease lasts without renewal, in milliseconds.
    #[must_use]
    pub fn with_lease_ttl(self, ttl_ms: u32) -> Self {
        self.lock().lease_ttl_ms = ttl_ms;
        self
    }

    /// Restricts upgrades to the versions in this catalogue. The coordinator reads the catalogue
    /// again each time it makes a plan.
    #[must_use]
    pub fn with_catalogue(self, catalogue: Option<CatalogueSource>) -> Self {
        Self { catalogue, ..self }
    }

    /// Sets the machine that the coordinator runs on. If this machine is a node, it is upgraded
    /// after all other nodes with the same role (control plane or worker).
    #[must_use]
    pub fn with_host(self, machine: Option<CoordinatorHost>) -> Self {
        self.lock().machine = machine;
        self
    }

    /// Makes the keeper check the gates again before the upgrade of each node.
    #[must_use]
    pub fn with_gate_recheck(self) -> Self {
        self.lock().between = Some(gate_recheck::GateRecheck::default());
        self
    }

    /// Enables Liftlock's taint management. The control plane agents set and remove the taint. If
    /// `wished` is true, each node stays tainted until the rollout has upgraded it. If `wished` is
    /// false, the taint is removed from every node.
    #[must_use]
    pub fn with_taints(self, wished: bool) -> Self {
        self.lock().marks = Some(marks::TaintState::new(wished));
        self
    }

    /// Returns a receiver that is notified whenever the state shown to operators may have changed.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Returns why the coordinator can no longer store changes, or `None` if it still can.
    pub fn failure(&self) -> Option<String> {
        self.lock().failure.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a change and then applies it to the state. No other function changes stored data.
    fn commit(&self, state: &mut State, change: Change) -> Result<(), StoreError> {
        let (revocations, unenrolled) = (change.revocations.clone(), change.unenrolled.clone());
        let result = state.saved.commit(self.store.as_ref(), change);
        if let Err(error) = &result
            && state.failure.is_none()
        {
            tracing::error!(%error, "the coordinator cannot write to its database, so it upgrades no node \
                                     until you fix the cause and restart the coordinator");
            state.failure = Some(error.to_string());
        }
        if result.is_ok() {
            self.revoke(revocations);
            for node in &unenrolled {
                state.disconnect(node, "this machine has left the cluster, so its certificate was revoked");
                state.facts.remove(node);
            }
        }
        self.announce();
        result
    }

    fn announce(&self) {
        self.revision.send_modify(|revision| *revision += 1);
    }

    /// Applies an event to the current rollout. Stores the changed rollout together with the
    /// records in `history`.
    fn apply_event(&self, state: &mut State, event: &Event, history: Vec<HistoryRecord>) -> Result<()> {
        self.apply_event_with(state, event, Change { history, ..Change::default() })
    }

    /// Applies an event to the current rollout. Stores the updated rollout and `change` in the same
    /// batch.
    fn apply_event_with(&self, state: &mut State, event: &Event, mut change: Change) -> Result<()> {
        let (number, before) = state.require_rollout()?;
        let after = before.after(event)?;
        if let Event::LeaseGranted { lease, .. } = event {
            change.fence = Some(lease.token);
        }
        if after.answered != before.answered
            && let Some(failure) = &after.answered
        {
            let text = format!(
                "a failure has triggered an automatic rollback (the setting `onFailure` is {}). \
                 Cause: {failure}",
                after.plan.policy.on_failure
            );
            change.history.push(self.record(HistoryKind::RollbackOrdered, text));
        }
        if after.paused_after != before.paused_after
            && let Some(pool) = &after.paused_after
        {
            let text = format!("the rollout is paused as planned after the pool `{pool}`");
            change.history.push(self.record(HistoryKind::Paused, text));
        }
        for node in after.quarantined.keys().filter(|node| !before.quarantined.contains_key(*node)) {
            let text = format!(
                "{node} could not be drained, so it is rolled back. The rollout continues without this \
                 node. Hint: When nothing blocks the drain any more, run `liftlock retry {node}`"
            );
            let record = self.record(HistoryKind::NodeQuarantined, text);
            change.history.push(HistoryRecord { node: Some(node.clone()), ..record });
        }
        if after.is_final() && !before.is_final() {
            self.revoke_removed_nodes(state, number, &after, &mut change);
            change.history.push(self.ended(&after));
        }
        change.enrolled = change.enrolled.or_else(|| state.role_after(event));
        for record in &mut change.history {
            record.plan = Some(after.plan.id.clone());
        }
        if after != *before {
            change.rollouts.insert(number, after);
        }
        Ok(self.commit(state, change)?)
    }

    /// Sends each pending message, at most once per session. Grants the leases that the rollout's
    /// rules allow, one after the other. If the cluster has reached a stop of its upgrade path,
    /// starts the rollout for the next stop.
    fn advance(&self, state: &mut State) {
        let seen = |state: &State| {
            (state.held.clone(), state.wants_alerts(), state.hook.clone(), state.unsigned.clone())
        };
        let before = seen(state);
        self.carry_on(state);
        let cause = state.held.as_ref().map(Cause::from);
        if state.held_since.map(|(earlier, _)| earlier) != cause {
            state.held_since = cause.map(|cause| (cause, self.clock.unix_ms()));
        }
        if seen(state) != before {
            self.announce();
        }
    }

    fn carry_on(&self, state: &mut State) {
        loop {
            self.request_taint_update(state);
            while let Some((node, purpose)) = state.send_due_messages(self.clock.as_ref()) {
                if let Err(error) = self.grant(state, &node, purpose) {
                    tracing::error!(%error, "could not grant a lease to {node}");
                    return;
                }
            }
            match self.try_start_next_stop(state) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    tracing::error!(%error, "could not start the next plan of an upgrade over several \
                        versions");
                    return;
                }
            }
        }
    }

    fn grant(&self, state: &mut State, node: &NodeName, purpose: Purpose) -> Result<()> {
        let token = FencingToken(state.saved.fence.0.saturating_add(1));
        if token == state.saved.fence {
            return Err(KeeperError::NotNow(
                "internal error in Liftlock: no node can be changed, because the coordinator has run out of \
                 lease numbers. Hint: Report this error"
                    .to_owned(),
            ));
        }
        self.record_baseline(state)?;
        let soak_time_ms = state.soak_time_ms(self.clock.as_ref());
        let lease = Lease { token, granted_at_ms: self.clock.unix_ms() };
        let text = match purpose {
            Purpose::Raise => format!("lease {token} was granted to {node}"),
            Purpose::RollBack => format!("lease {token} was granted to {node}, to roll it back"),
        };
        let record = state.about(node, token, self.record(HistoryKind::LeaseGranted, text));
        let files = state.files_before_lease(node);
        let event = Event::LeaseGranted { node: node.clone(), lease, purpose, soak_time_ms, files };
        self.apply_event(state, &event, vec![record])
    }

    /// The history record for the end of a rollout.
    fn ended(&self, rollout: &Rollout) -> HistoryRecord {
        let end = match rollout.phase() {
            Phase::Aborted => "aborted",
            Phase::RolledBack => "rolled back",
            _ => "upgraded",
        };
        let text = format!("the rollout has ended: {end}");
        HistoryRecord { plan: Some(rollout.plan.id.clone()), ..self.record(HistoryKind::RolloutEnded, text) }
    }

    fn record(&self, kind: HistoryKind, text: String) -> HistoryRecord {
        HistoryRecord {
            at_ms: self.clock.unix_ms(),
            kind,
            plan: None,
            node: None,
            token: None,
            operator: None,
            text,
        }
    }
}

impl State {
    /// The newest rollout.
    fn rollout(&self) -> Option<&Rollout> {
        self.saved.newest().map(|(_, rollout)| rollout)
    }

    /// A node's entry in the plan of the newest rollout, and the node's state in that rollout.
    fn planned(&self, node: &NodeName) -> Option<(&PlannedNode, &NodeState)> {
        self.rollout()?.node(node)
    }

    /// Returns the newest rollout and its number. Returns an error if no rollout exists.
    fn require_rollout(&self) -> Result<(u64, &Rollout)> {
        self.saved.newest().ok_or_else(|| {
            let none = "there is no rollout yet. Hint: Start one with `liftlock apply VERSION`";
            let parts = std::iter::once(none).chain(self.plans.iter().map(String::as_str));
            KeeperError::NotFound(message::joined(&parts.collect::<Vec<_>>()))
        })
    }

    fn connected(&self) -> BTreeSet<NodeName> {
        self.sessions.keys().cloned().collect()
    }

    /// Uses the stored state to decide which messages the agents need now, and sends them. Returns
    /// the node that should get a lease next.
    fn send_due_messages(&mut self, clock: &dyn Clock) -> Option<(NodeName, Purpose)> {
        let (number, rollout) = self.saved.newest()?;
        let rollout = rollout.clone();
        // Select only the `after-…` hooks here. They run when a node, a pool or the plan is
        // finished. The `before-…` hooks are selected in the function `may_begin`, once nothing
        // else blocks the next node.
        self.hook = rollout.hook_after();
        let (stranger, silent) = (self.holder_of_unknown_lease(), self.node_not_yet_connected());
        self.follow_soak(&rollout, clock);
        let mut due = None;
        self.unsigned = None;
        for decision in decide(&rollout, &self.connected(), self.soak_time_ms(clock)) {
            if self.awaits_signatures(&decision, clock) {
                continue;
            }
            match decision {
                Decision::Prepare { node } => self.send_prepare(number, &rollout, &node),
                Decision::Tidy { node } => self.send_tidy(number, &rollout, &node),
                Decision::Resume { node, lease, purpose } => {
                    self.send_lease(&rollout, &node, lease, purpose);
                }
                // If the store was restored from an old copy, it may lack the newest lease. The
                // coordinator cannot detect this alone, so it grants no lease until every agent has
                // reported its current lease. If a reported lease is missing from the store, all
                // other nodes wait until the agent reports that this lease has ended.
                Decision::Grant { node, purpose } => {
                    if due.is_none()
                        && silent.is_none()
                        && stranger.as_ref().is_none_or(|holder| *holder == node)
                        && !self.awaits_new_agent(&node)
                        && self.may_begin(&rollout, &node, clock)
                        && !self.awaits_taint_update(&rollout, &node)
                    {
                        due = Some((node, purpose));
                    }
                }
            }
        }
        due.filter(|_| self.failure.is_none())
    }
}

/// Joins the messages of all refusals into one line.
fn reasons(refusals: &[Refusal]) -> String {
    message::joined(&refusals.iter().map(|refusal| refusal.message.as_str()).collect::<Vec<_>>())
}
