//! Starts the upgrade that an `UpgradePlan` describes: makes a plan from new facts and applies it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use liftlock_core::plan::refusal::Refusal;
use liftlock_document::UpgradePlan;
use liftlock_keeper::{Followed, Keeper, KeeperError, addons};
use liftlock_proto::message;
use tokio::time::Instant;

use crate::blocking::blocking;

/// How long the coordinator waits before it retries a refused `UpgradePlan`. It retries sooner if
/// the cluster changes. The delay is long because the nodes update their package lists on every
/// attempt.
const TRY_AGAIN: Duration = Duration::from_mins(5);

/// The reason why the coordinator did not start the upgrade that an `UpgradePlan` document
/// requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NotStarted {
    /// At least one gate refuses the upgrade.
    Refused(Vec<Refusal>),
    /// The upgrade cannot start now. For example, an agent has not answered, or the cluster has
    /// changed after the plan was made.
    NotNow(Vec<String>),
}

impl fmt::Display for NotStarted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why: Vec<String> = match self {
            Self::Refused(refusals) => {
                refusals.iter().map(|Refusal { rule, message, .. }| format!("{rule}: {message}")).collect()
            }
            Self::NotNow(why) => why.clone(),
        };
        f.write_str(&message::joined(&why))
    }
}

/// Remembers the last failed attempt to start an upgrade. If nothing has changed since then, the
/// coordinator need not ask the agents for new facts.
#[derive(Default)]
pub(super) struct Attempts {
    failed: Option<Failed>,
}

struct Failed {
    hash: String,
    /// The refusals that the gates returned just before the failed attempt. If the gates later
    /// return different refusals, the coordinator knows that the cluster has changed, and retries
    /// at once.
    known: Vec<Refusal>,
    why: NotStarted,
    at: Instant,
}

impl Attempts {
    /// Starts the upgrade that a document describes. If the document was refused recently and the
    /// gate results have not changed, returns the same refusal without trying again.
    pub(super) async fn begin(
        &mut self,
        keeper: &Arc<Keeper>,
        followed: &Followed,
        document: &UpgradePlan,
        hash: &str,
    ) -> Result<(), NotStarted> {
        let conduct = document.conduct();
        let (target, policy) = document.clone().wanted();
        let known = keeper.plan_with_conduct(target, &policy, &conduct).err().unwrap_or_default();
        if let Some(before) = &self.failed
            && before.hash == hash
            && before.known == known
            && before.at.elapsed() < TRY_AGAIN
        {
            return Err(before.why.clone());
        }
        let tried = begin(keeper, followed, document, hash).await;
        self.failed = tried.as_ref().err().map(|why| Failed {
            hash: hash.to_owned(),
            known,
            why: why.clone(),
            at: Instant::now(),
        });
        tried
    }
}

/// Updates the active rollout after its `UpgradePlan` document was edited. Only these settings may
/// change: maintenance windows, alert settings, and hooks that do not run on nodes.
pub(super) async fn edit(
    keeper: &Arc<Keeper>,
    followed: &Followed,
    document: &UpgradePlan,
    hash: &str,
) -> Result<(), String> {
    let (keeper, followed, document) = (Arc::clone(keeper), followed.clone(), document.clone());
    let hash = hash.to_owned();
    let edited = blocking(move || keeper.edit_by_document(&document, &followed, hash)).await;
    edited.map_err(|error| error.to_string())
}

async fn begin(
    keeper: &Arc<Keeper>,
    followed: &Followed,
    document: &UpgradePlan,
    hash: &str,
) -> Result<(), NotStarted> {
    let silent = keeper.require_facts(true).await;
    if !silent.is_empty() {
        return Err(NotStarted::NotNow(silent.into_iter().map(|refusal| refusal.message).collect()));
    }
    let conduct = document.conduct();
    let (target, policy) = document.clone().wanted();
    if let Ok(path) = keeper.plan(target, &policy) {
        let mut against = addons::refused(&path, &keeper.preview_addons(&path).await);
        let (workloads, keeper, conduct) =
            (keeper.workloads_for(&path).await, Arc::clone(keeper), conduct.clone());
        against.extend(blocking(move || keeper.forecast(&path, &conduct, workloads)).await.1);
        if !against.is_empty() {
            return Err(NotStarted::Refused(against));
        }
    }
    let (keeper, followed, hash) = (Arc::clone(keeper), followed.clone(), hash.to_owned());
    let name = document.name().cloned();
    blocking(move || {
        let because = |error: KeeperError| NotStarted::NotNow(vec![error.to_string()]);
        match keeper.plan_with_conduct(target, &policy, &conduct) {
            Ok(path) => {
                keeper.apply_document(&path, &conduct, name.as_ref(), &followed, hash).map_err(because)?;
                tracing::info!(%followed, plan = %path.first.id, "started an upgrade because an UpgradePlan is new or has changed");
                Ok(())
            }
            Err(refusals) if matches!(refusals.as_slice(), [only] if only.is_nothing_to_do()) => {
                keeper.fulfilled(&followed, hash).map_err(because)
            }
            Err(refusals) => Err(NotStarted::Refused(refusals)),
        }
    })
    .await
}
