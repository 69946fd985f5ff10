//! Starts the upgrade that an `UpgradePlan` describes: makes a plan from new facts and applies it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use liftlock_core::plan::compatibility::Table;
use liftlock_core::plan::refusal::Refusal;
use liftlock_document::UpgradePlan;
use liftlock_keeper::{Followed, Keeper, KeeperError, addons};
use liftlock_proto::message;
use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;
use tokio::time::Instant;

use crate::blocking::blocking;

/// How long the coordinator waits before it retries a refused `UpgradePlan`. It retries sooner if
/// the cluster changes. The delay is long because the nodes update their package lists on every
/// attempt.
const TRY_AGAIN: Duration = Duration::from_mins(5);

/// How often the nodes update their package lists while a document follows patch releases.
const LOOK_FOR_PATCHES: Duration = Duration::from_hours(6);

/// A rollout that a document asks for.
#[derive(Clone)]
struct Request {
    target: KubernetesVersion,
    policy: Policy,
    /// Whether `spec.follow` asks for it.
    follows: bool,
}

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

impl From<KeeperError> for NotStarted {
    fn from(error: KeeperError) -> Self {
        Self::NotNow(vec![error.to_string()])
    }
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
    looked_for_patches: Option<Instant>,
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
        if keeper.has_outlived(document) {
            let (keeper, followed, hash) = (Arc::clone(keeper), followed.clone(), hash.to_owned());
            return Ok(blocking(move || keeper.fulfilled(&followed, hash)).await?);
        }
        let (target, policy) = document.clone().wanted();
        self.start(keeper, followed, document, hash, Request { target, policy, follows: false }).await
    }

    /// Starts what `spec.follow` asks for, if anything. Call this once the document's own upgrade is
    /// handled. The error is a message for operators.
    pub(super) async fn follow(
        &mut self,
        keeper: &Arc<Keeper>,
        followed: &Followed,
        document: &UpgradePlan,
        hash: &str,
    ) -> Result<(), String> {
        let Some(follow) = document.follow().filter(|_| keeper.unfinished().is_none()) else { return Ok(()) };
        if follow.patches_after_days.is_some()
            && self.looked_for_patches.is_none_or(|at| at.elapsed() >= LOOK_FOR_PATCHES)
        {
            keeper.refresh_facts(true).await;
            // After the coordinator's start, the agents may not have connected yet.
            self.looked_for_patches = keeper.cluster_facts_age().map(|_| Instant::now());
        }
        let (asked, copy) = (Arc::clone(keeper), document.clone());
        let due = blocking(move || asked.follow_up(&copy)).await;
        let Some((target, policy)) =
            due.map_err(|why| format!("{followed} cannot follow its minor. Cause: {why}"))?
        else {
            return Ok(());
        };
        let work =
            if policy.kind.is_upgrade() { format!("take {target}") } else { "reboot nodes".to_owned() };
        let started =
            self.start(keeper, followed, document, hash, Request { target, policy, follows: true }).await;
        started.map_err(|why| format!("{followed} cannot {work}. Cause: {why}"))
    }

    async fn start(
        &mut self,
        keeper: &Arc<Keeper>,
        followed: &Followed,
        document: &UpgradePlan,
        hash: &str,
        request: Request,
    ) -> Result<(), NotStarted> {
        let known = keeper
            .plan_with_conduct(request.target, &request.policy, &document.conduct())
            .err()
            .unwrap_or_default();
        if let Some(before) = &self.failed
            && before.hash == hash
            && before.known == known
            && before.at.elapsed() < TRY_AGAIN
        {
            return Err(before.why.clone());
        }
        let tried = begin(keeper, followed, document, hash, request).await;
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
    Request { target, policy, follows }: Request,
) -> Result<(), NotStarted> {
    let silent = keeper.require_facts(true).await;
    if !silent.is_empty() {
        return Err(NotStarted::NotNow(silent.into_iter().map(|refusal| refusal.message).collect()));
    }
    let conduct = document.conduct();
    if let Ok(path) = keeper.plan(target, &policy) {
        let mut against = addons::refused(&path, &keeper.preview_addons(&path).await);
        let (workloads, keeper, conduct) =
            (keeper.workloads_for(path.versions(), &conduct).await, Arc::clone(keeper), conduct.clone());
        let outlook = move || keeper.outlook(&path, &conduct, &workloads, &Table::built_in());
        against.extend(blocking(outlook).await.refusals);
        if !against.is_empty() {
            return Err(NotStarted::Refused(against));
        }
    }
    let (keeper, followed, hash) = (Arc::clone(keeper), followed.clone(), hash.to_owned());
    let name = document.name().cloned();
    blocking(move || {
        let apply = if follows { Keeper::apply_follow_up } else { Keeper::apply_document };
        match keeper.plan_with_conduct(target, &policy, &conduct) {
            Ok(path) => {
                apply(&keeper, &path, &conduct, name.as_ref(), &followed, hash)?;
                tracing::info!(%followed, plan = %path.first.id, "started the rollout that an UpgradePlan asks for");
                Ok(())
            }
            Err(refusals) if matches!(refusals.as_slice(), [only] if only.is_nothing_to_do()) => {
                if follows { Ok(()) } else { Ok(keeper.fulfilled(&followed, hash)?) }
            }
            Err(refusals) => Err(NotStarted::Refused(refusals)),
        }
    })
    .await
}
