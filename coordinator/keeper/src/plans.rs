//! Remembers which `UpgradePlan`s have started a rollout. The coordinator reads `UpgradePlan`s from
//! a folder or from the cluster (see `plans` in `liftlock-server`).

use std::fmt;

use liftlock_core::rollout::Rollout;
use liftlock_core::rollout::path_progress::Next;
use liftlock_proto::name::PlanId;
use liftlock_proto::v1;
use liftlock_store::records::{ActedOn, ActedOnObject, Change};

use super::{Keeper, Result, State};

/// The file or the object from which the coordinator reads an `UpgradePlan`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Followed {
    /// A file in the folder that the coordinator watches. This folder may contain only one
    /// `UpgradePlan` at a time.
    File {
        /// The file's name.
        name: String,
    },
    /// An `UpgradePlan` object in the cluster.
    Object {
        /// `metadata.name`
        name: String,
        /// `metadata.uid`. An object that was deleted and created again has another UID.
        uid: String,
    },
}

/// Formats the document's name for the history. A history record shows this name in place of an
/// operator's name.
impl fmt::Display for Followed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { name } => write!(f, "plans:{name}"),
            Self::Object { name, .. } => write!(f, "upgradeplan:{name}"),
        }
    }
}

impl Followed {
    /// Returns a [`Change`] that marks this document as handled. A handled document starts no
    /// further rollout until someone edits it. `document` is the document's current hash, and
    /// `rollout` is the number of its rollout.
    pub(super) fn remember(&self, document: String, rollout: Option<u64>) -> Change {
        match self {
            Self::File { .. } => Change { acted_on: Some(ActedOn { document }), ..Change::default() },
            Self::Object { uid, .. } => Change {
                object: Some((uid.clone(), ActedOnObject { document, rollout })),
                ..Change::default()
            },
        }
    }
}

impl State {
    /// Returns the hash of the last version of this `UpgradePlan` that the coordinator has handled.
    /// A version counts as handled if the coordinator started a rollout for it, or found that no
    /// upgrade was needed.
    pub(super) fn acted_on(&self, followed: &Followed) -> Option<&str> {
        match followed {
            Followed::File { .. } => Some(self.saved.acted_on.as_ref()?.document.as_str()),
            Followed::Object { uid, .. } => Some(self.saved.objects.get(uid)?.document.as_str()),
        }
    }
}

impl Keeper {
    /// Returns the hash that the document had when it last started a rollout, or when the
    /// coordinator last found that it needs no upgrade. The document starts no new rollout until
    /// its hash changes.
    pub fn acted_on(&self, followed: &Followed) -> Option<String> {
        self.lock().acted_on(followed).map(str::to_owned)
    }

    /// Returns the plan ID of the newest rollout. Returns `None` if there is no rollout, or if that
    /// rollout has ended and has no more hooks to call.
    pub fn unfinished(&self) -> Option<PlanId> {
        let state = self.lock();
        let goes_on = |rollout: &Rollout| !rollout.is_final() || rollout.hook_after().is_some();
        state.rollout().filter(|rollout| goes_on(rollout)).map(|rollout| rollout.plan.id.clone())
    }

    /// Returns the rollout that was started for an `UpgradePlan` object. If the upgrade has several
    /// stops, returns the rollout of the latest stop that has started.
    pub fn rollout_of(&self, uid: &str) -> Option<v1::Rollout> {
        let state = self.lock();
        let mut number = state.saved.objects.get(uid)?.rollout?;
        let mut rollout = state.saved.rollouts.get(&number)?;
        while rollout.path.next == Next::Started
            && let Some(next) = state.saved.rollouts.get(&(number + 1))
        {
            (number, rollout) = (number + 1, next);
        }
        Some(state.rollout_message(number, rollout, state.soak.time_ms(self.clock.as_ref())))
    }

    /// Returns true if the `UpgradePlan` object with this `uid` once started a rollout, but the
    /// store no longer contains that rollout.
    pub fn rollout_is_forgotten(&self, uid: &str) -> bool {
        let state = self.lock();
        let began = state.saved.objects.get(uid).and_then(|object| object.rollout);
        began.is_some_and(|number| !state.saved.rollouts.contains_key(&number))
    }

    /// Records in the store that an `UpgradePlan` document requires no upgrade. `document` is the
    /// hash of that document.
    pub fn fulfilled(&self, followed: &Followed, document: String) -> Result<()> {
        let mut state = self.lock();
        Ok(self.commit(&mut state, followed.remember(document, None))?)
    }

    /// Sets the messages that operators see about the watched `UpgradePlan`s. `messages` replaces
    /// the previous list. Only messages that were not in the previous list are logged.
    pub fn report_plans(&self, messages: Vec<String>) {
        let mut state = self.lock();
        state.announcements.publish();
        if state.plans == messages {
            return;
        }
        for new in messages.iter().filter(|new| !state.plans.contains(new)) {
            tracing::warn!("{new}");
        }
        state.plans = messages;
        drop(state);
        self.announce();
    }
}
