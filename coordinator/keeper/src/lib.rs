//! Applies the decisions of the core, which does no I/O.
//!
//! The [`Keeper`] handles an operator's request, or a [`Turn`] of messages from agents, in this order:
//!
//! 1. The core computes the new state after each event ([`Rollout::after`]).
//! 2. The keeper stores this state in one batch with the history and, for leases, the fencing token
//!    (`storing.rs`). Then it publishes the state, and notifies watchers.
//! 3. The core decides which messages the agents need. The keeper sends each message once per
//!    session (`advance.rs`).
//!
//! Invariants: one request or turn has the state at a time, also during its commit. No message
//! leaves before the change on which it depends is stored. If a commit fails, the state in memory is
//! as before, and this keeper grants no more leases.
//!
//! Methods may wait for the disk, so call them from threads that may block. Those that say "never
//! waits" read only what is published.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::{Rollout, TransitionError};
use liftlock_identity::authority::{Authority, IdentityError};
use liftlock_identity::clock::Clock;
use liftlock_identity::revocation::Revocation;
use liftlock_identity::subject::Subject;
use liftlock_identity::token::TokenRefused;
use liftlock_proto::message;
use liftlock_store::records::Saved;
use liftlock_store::{Store, StoreError};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;
use tokio::task::block_in_place;

pub mod addons;
mod advance;
mod advice;
mod agent_upgrade;
mod alerts;
mod approvals;
mod catalogue;
mod certificates;
mod checkup;
mod consent;
mod early_warnings;
mod edit;
mod fact_requests;
mod facts;
mod follow;
mod forecast;
mod gate_recheck;
mod generation;
mod health;
mod heartbeats;
mod hold;
mod hook_orders;
mod inventory;
mod joining;
mod lease_reports;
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
mod state;
mod storing;
mod tokens;
mod turn;

#[cfg(test)]
mod tests;

pub use catalogue::{CatalogueSource, Fetched};
pub use certificates::Certified;
pub use checkup::Installation;
pub use facts::CoordinatorHost;
pub use follow::Needs;
pub use forecast::Outlook;
pub use heartbeats::LEASE_TTL_MS;
pub use hook_orders::HookOrder;
pub use liftlock_core::messages::findings::cluster_report;
pub use liftlock_core::messages::workloads;
pub use measurements::{Health, Measured};
pub use orders::{Order, right_for};
pub use path::RECHECK_INTERVAL;
pub use plans::Followed;
pub use sessions::{Outbox, SessionId};
use state::State;
pub use turn::Turn;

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
    published: RwLock<Published>,
    heartbeats: Arc<heartbeats::Heartbeats>,
    /// A copy of [`Saved::revocations`] with a lock of its own. The copy lets the coordinator check
    /// certificates while a commit holds the lock on `state` and waits for the disk.
    revoked: RwLock<BTreeMap<Subject, Revocation>>,
    revision: watch::Sender<u64>,
    measured: Measured,
}

/// A copy of those parts of the state that must be readable during a commit.
struct Published {
    /// The newest rollout, as it is in the store.
    rollout: Option<Rollout>,
    failure: Option<String>,
    stopping: bool,
    wants_alerts: bool,
    wants_hook: bool,
}

impl Published {
    fn of(state: &State) -> Self {
        Self {
            rollout: state.rollout().cloned(),
            failure: state.failure.clone(),
            stopping: state.sessions.are_stopped(),
            wants_alerts: state.wants_alerts(),
            wants_hook: state.hooks.due().is_some(),
        }
    }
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
        let state = State::new(saved, clock.unix_ms());
        Ok(Self {
            store,
            authority: authority.into(),
            clock,
            catalogue: None,
            installation: None,
            url: String::new(),
            published: RwLock::new(Published::of(&state)),
            heartbeats: Arc::clone(&state.heartbeats),
            state: Mutex::new(state),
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
        self.lock().facts.set_host(machine);
        self
    }

    /// Makes the keeper check the gates again before the upgrade of each node.
    #[must_use]
    pub fn with_gate_recheck(self) -> Self {
        self.lock().recheck.enable();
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
    /// Never waits.
    pub fn failure(&self) -> Option<String> {
        self.published().failure.clone()
    }

    /// Ends all sessions and refuses new ones, because the coordinator is stopping.
    pub fn stop(&self) {
        let mut state = self.lock();
        state.sessions.stop();
        self.publish(&state);
    }

    /// Returns whether [`Keeper::stop`] was called. Never waits.
    pub fn stopping(&self) -> bool {
        self.published().stopping
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.try_lock().ok().unwrap_or_else(|| {
            let wait = || self.state.lock().unwrap_or_else(PoisonError::into_inner);
            // The holder may wait for the disk. If this thread also serves connections, another
            // thread must take them over, or their heartbeats would wait too.
            let has_other_threads = Handle::try_current()
                .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
            if has_other_threads { block_in_place(wait) } else { wait() }
        })
    }

    fn published(&self) -> RwLockReadGuard<'_, Published> {
        self.published.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// `state` must have no staged changes.
    fn publish(&self, state: &State) {
        *self.published.write().unwrap_or_else(PoisonError::into_inner) = Published::of(state);
        self.announce();
    }

    fn announce(&self) {
        self.revision.send_modify(|revision| *revision += 1);
    }
}

/// Joins the messages of all refusals into one line.
fn reasons(refusals: &[Refusal]) -> String {
    message::joined(&refusals.iter().map(|refusal| refusal.message.as_str()).collect::<Vec<_>>())
}
