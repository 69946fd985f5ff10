//! Follows the `UpgradePlan` objects in the cluster (`liftlock serve --plans-kubeconfig FILE`). The
//! coordinator starts each object's upgrade at most once. It writes the result into the object's
//! status.
//!
//! The kubeconfig is the coordinator's only access to the cluster. It grants only the permissions
//! that this module needs (deploy/kubernetes/rbac.yaml). The rollout itself never uses the
//! kubeconfig.
//!
//! The coordinator polls the objects instead of using a Kubernetes watch. Polling costs little,
//! because there are only a few objects. A watch would be less reliable: it can break while API
//! servers restart, and the coordinator could not tell a broken watch from an idle one. If an API
//! server does not answer because it is being upgraded, the next poll tries again.
//!
//! When the coordinator starts a rollout for an object, it stores the object's uid and the rollout
//! in one atomic write. It also records the start in the object's status. So the start is recorded
//! twice, and either record prevents a second start of the same upgrade.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use liftlock_identity::clock::Clock;
use liftlock_keeper::{Followed, Keeper};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;
use super::attempt::{self, Attempts, NotStarted};
use crate::blocking::blocking;

mod api;
mod definition;
mod event;
mod kubeconfig;
mod object;
mod status;
mod structural;

#[cfg(test)]
mod tests;

use api::{Api, ApiError};
pub use definition::definition;
use object::Object;
use status::{Acceptance, Status};

/// How long the API server must be unreachable before the coordinator tells operators. An upgrade
/// of the API server causes a shorter outage, which is not reported.
const OUTAGE_GRACE_PERIOD: Duration = Duration::from_mins(2);

/// The pause before the coordinator writes an object's status again. It applies after the API
/// server has refused the status, and after another program has changed the status. Without this
/// pause, two coordinators that watch the same objects would keep overwriting each other's status.
const WRITE_AGAIN: Duration = Duration::from_mins(1);

/// Watches the `UpgradePlan` objects of a cluster.
pub struct ResourceFollower {
    keeper: Arc<Keeper>,
    clock: Box<dyn Clock>,
    kubeconfig: PathBuf,
    /// The API client. `None` before the first request and after a failure.
    api: Option<Api>,
    /// The time at which the API server stopped answering; `None` while it answers.
    away: Option<Instant>,
    /// Set if the API server has refused a status update. Holds the time of the refusal and a
    /// message about it. Operators see the message until the coordinator retries the update.
    unwritten: Option<(Instant, String)>,
    /// For each object's uid: the status that the coordinator last wrote, and the time of that
    /// write.
    written: BTreeMap<String, (Status, Instant)>,
    /// The end of a pause that the API server has requested. The coordinator sends no requests
    /// before this time. `None` if no pause was requested.
    left_alone_until: Option<Instant>,
    /// For each `UpgradePlan` object, the last failed attempt to start its upgrade. The key is the
    /// object's uid.
    attempts: BTreeMap<String, Attempts>,
    /// The messages that the last check of the `UpgradePlan` objects produced for operators.
    messages: Vec<String>,
}

impl ResourceFollower {
    /// Creates a watcher for `UpgradePlan` objects. It has not checked any objects yet.
    pub fn new(keeper: Arc<Keeper>, clock: Box<dyn Clock>, kubeconfig: PathBuf) -> Self {
        Self {
            keeper,
            clock,
            kubeconfig,
            api: None,
            away: None,
            unwritten: None,
            written: BTreeMap::new(),
            left_alone_until: None,
            attempts: BTreeMap::new(),
            messages: Vec::new(),
        }
    }

    /// Checks the `UpgradePlan` objects regularly, and reports problems to operators.
    pub async fn follow(mut self) {
        loop {
            self.messages = self.poll_once().await;
            self.keeper.report_plans(self.messages.clone());
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks all objects once. Returns messages for operators.
    async fn poll_once(&mut self) -> Vec<String> {
        if self.is_backing_off() {
            return self.messages.clone();
        }
        let listed = match self.list().await {
            Ok(listed) => listed,
            Err(error) => {
                self.back_off(&error);
                return self.unlisted(&error);
            }
        };
        self.away = None;
        let (mut objects, mut messages) = (Vec::new(), Vec::new());
        for object in listed.into_iter().map(Object::read) {
            match object {
                Ok(object) => objects.push(object),
                Err(why) => messages.push(why),
            }
        }
        // Handle the oldest object first. An object's upgrade starts only after the rollouts of all
        // older objects have ended.
        objects.sort_by(|one, other| (&one.created, &one.name).cmp(&(&other.created, &other.name)));
        let there: BTreeSet<&str> = objects.iter().map(|object| object.uid.as_str()).collect();
        self.attempts.retain(|uid, _| there.contains(uid.as_str()));
        self.written.retain(|uid, _| there.contains(uid.as_str()));
        self.unwritten = self.unwritten.take().filter(|(at, _)| at.elapsed() < WRITE_AGAIN);
        for object in &objects {
            let acceptance = self.accept(object).await;
            match &acceptance {
                Acceptance::Waiting(why) => {
                    messages.push(format!("the object `{}` is not applied. Cause: {why}", object.name));
                }
                Acceptance::Refused { why, .. } => {
                    messages.push(format!("the object `{}` is refused. Cause: {why}", object.name));
                }
                Acceptance::Started | Acceptance::AlreadyThere | Acceptance::StartedElsewhere => {
                    messages.extend(self.follow_up(object).await);
                }
            }
            messages.extend(self.write_status(object, &acceptance).await);
        }
        messages.extend(self.unwritten.iter().map(|(_, why)| why.clone()));
        messages
    }

    async fn list(&mut self) -> Result<Vec<Value>, ApiError> {
        let api = if let Some(api) = self.api.take() {
            api
        } else {
            let path = self.kubeconfig.clone();
            blocking(move || Api::open(&path)).await?
        };
        // Keep the client only if this request succeeds. A failure may mean that the token in the
        // kubeconfig has been replaced. So after a failure, the next check reads the kubeconfig
        // again and creates a new client.
        let listed = api.list().await?;
        self.api = Some(api);
        Ok(listed)
    }

    /// Returns the messages for operators after a failed attempt to list the `UpgradePlan` objects.
    /// An error that may be temporary is reported only after [`OUTAGE_GRACE_PERIOD`]. Until then,
    /// this function returns the previous messages.
    fn unlisted(&mut self, error: &ApiError) -> Vec<String> {
        let since = *self.away.get_or_insert_with(Instant::now);
        if error.is_transient() && since.elapsed() < OUTAGE_GRACE_PERIOD {
            tracing::debug!(%error, "could not list the UpgradePlans, trying again");
            return self.messages.clone();
        }
        vec![format!(
            "cannot list the UpgradePlan objects in the cluster. Cause: {error}. Hint: To set up the \
             kubeconfig {} and its permissions, see docs/guides/objects.md",
            self.kubeconfig.display()
        )]
    }

    /// Starts the upgrade that an `UpgradePlan` object describes, if possible.
    async fn accept(&mut self, object: &Object) -> Acceptance {
        let (document, hash) = match &object.document {
            Ok(read) => read,
            Err(why) => return Acceptance::Refused { rule: "unreadable".to_owned(), why: why.clone() },
        };
        let followed = Followed::Object { name: object.name.clone(), uid: object.uid.clone() };
        if let Some(acceptance) = self.acted_on(&followed, hash) {
            return acceptance;
        }
        if object.before.accepted(object.generation) {
            return Acceptance::StartedElsewhere;
        }
        if object.is_deleted {
            return Acceptance::Waiting("the object is being deleted".to_owned());
        }
        if let Some(plan) = self.keeper.unfinished() {
            let waits = format!("the active rollout (plan {plan}) has not ended yet");
            // The active rollout may belong to this `UpgradePlan` object. If so, edits to the
            // object take effect immediately.
            if self.keeper.rollout_of(&object.uid).is_some_and(|rollout| rollout.ended_at_ms == 0) {
                return match attempt::edit(&self.keeper, &followed, document, hash).await {
                    Ok(()) => Acceptance::Started,
                    Err(why) => Acceptance::Waiting(format!(
                        "{waits}, and your changes to the spec cannot be applied to it. Cause: {why}"
                    )),
                };
            }
            // Another rollout is active, so do not check this object until that rollout ends.
            // Meanwhile, an earlier refusal stays in the object's status, even if the coordinator
            // restarts.
            return object.before.refusal(object.generation).unwrap_or(Acceptance::Waiting(waits));
        }
        let attempts = self.attempts.entry(object.uid.clone()).or_default();
        match attempts.begin(&self.keeper, &followed, document, hash).await {
            Ok(()) => self.acted_on(&followed, hash).unwrap_or(Acceptance::Started),
            Err(why) => refused(&why).unwrap_or_else(|| Acceptance::Waiting(why.to_string())),
        }
    }

    /// Starts what `spec.follow` asks for, unless another coordinator has handled the object. Returns a
    /// message for operators if that fails.
    async fn follow_up(&mut self, object: &Object) -> Option<String> {
        let (document, hash) = object.document.as_ref().ok().filter(|_| !object.is_deleted)?;
        let followed = Followed::Object { name: object.name.clone(), uid: object.uid.clone() };
        self.keeper.acted_on(&followed).filter(|handled| handled == hash)?;
        self.attempts
            .entry(object.uid.clone())
            .or_default()
            .follow(&self.keeper, &followed, document, hash)
            .await
            .err()
    }

    /// Checks whether the coordinator has already handled this version of an `UpgradePlan` object.
    /// `hash` is the hash of the object's content. Returns the earlier result, such as
    /// [`Acceptance::Started`], or `None` if the coordinator has not handled this version.
    fn acted_on(&self, followed: &Followed, hash: &str) -> Option<Acceptance> {
        let Followed::Object { uid, .. } = followed else { return None };
        self.keeper.acted_on(followed).filter(|acted_on| acted_on == hash)?;
        Some(match self.keeper.rollout_of(uid) {
            Some(_) => Acceptance::Started,
            // The store no longer has the rollout. The status of the `UpgradePlan` object already
            // shows the result, so leave the status unchanged.
            None if self.keeper.rollout_is_forgotten(uid) => Acceptance::StartedElsewhere,
            None => Acceptance::AlreadyThere,
        })
    }

    /// Writes an object's status if the status has changed. Returns a message for operators if
    /// there is a problem.
    async fn write_status(&mut self, object: &Object, acceptance: &Acceptance) -> Option<String> {
        if self.unwritten.is_some() || self.is_backing_off() {
            return None;
        }
        let elsewhere = *acceptance == Acceptance::StartedElsewhere;
        if elsewhere && object.before.ended() {
            return None;
        }
        // If the object's spec has changed since the rollout started, the rollout's result does not
        // apply to the new spec. The status then shows the rollout only while it is in progress.
        let rollout = self.keeper.rollout_of(&object.uid);
        let rollout =
            rollout.filter(|rollout| *acceptance == Acceptance::Started || rollout.ended_at_ms == 0);
        let now_ms = self.clock.unix_ms();
        let status = Status::of(acceptance, rollout.as_ref(), object.generation, &object.before, now_ms);
        let (Some(whole), Some(api)) = (object.with_status(&status), &self.api) else { return None };
        let earlier =
            self.written.get(&object.uid).filter(|(earlier, _)| earlier.equals_ignoring_times(&status));
        // If another coordinator started the rollout, that coordinator reports the progress. Write
        // the status only once in this case, to avoid overwriting the other coordinator's updates.
        if earlier.is_some_and(|(_, at)| elsewhere || at.elapsed() < WRITE_AGAIN) {
            return Some(format!(
                "another program keeps changing the status of the UpgradePlan `{}`. Hint: Make sure that \
                 only one coordinator watches the UpgradePlans of this cluster. Hint: Make sure that the \
                 CustomResourceDefinition matches the coordinator's version. `liftlock schema --crd` prints \
                 the definition",
                object.name
            ));
        }
        match api.put_status(&object.name, &whole).await {
            Ok(()) => {
                if let Some(news) = status.news(&object.before) {
                    let posted = api.post_event(&event::event(object, &news, now_ms)).await;
                    let _ = posted.inspect_err(|error| {
                        tracing::debug!(%error, name = object.name, "could not create an event about this UpgradePlan");
                    });
                }
                self.written.insert(object.uid.clone(), (status, Instant::now()));
            }
            Err(error) if error.is_transient() || error.is_stale_object() => {
                tracing::debug!(%error, name = object.name, "could not write the status of this UpgradePlan, trying again");
                self.back_off(&error);
            }
            Err(error) => {
                let message = format!(
                    "the status of the UpgradePlan `{}` cannot be written. Cause: {error}. Note: The \
                     upgrade continues anyway",
                    object.name
                );
                self.unwritten = Some((Instant::now(), message));
            }
        }
        None
    }

    /// Records when requests may resume, if the error has a `Retry-After` delay.
    fn back_off(&mut self, error: &ApiError) {
        self.left_alone_until = error.retry_after().map(|wanted| Instant::now() + wanted);
    }

    fn is_backing_off(&self) -> bool {
        self.left_alone_until.is_some_and(|until| Instant::now() < until)
    }
}

/// Returns [`Acceptance::Refused`] if the upgrade did not start because of a closed gate. Otherwise
/// returns `None`.
fn refused(why: &NotStarted) -> Option<Acceptance> {
    let NotStarted::Refused(refusals) = why else { return None };
    let rule = refusals.first()?.rule.to_owned();
    Some(Acceptance::Refused { rule, why: why.to_string() })
}
