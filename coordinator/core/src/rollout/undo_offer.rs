//! Finds the upgrade that can be undone, and says until when.

use jiff::Timestamp;
use liftlock_proto::plan::Policy;
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;

use super::path_progress::Next;
use super::{Phase, Rollout};
use crate::plan::gates::request::{UNDO, UNDO_EXPIRED};
use crate::plan::refusal::Refusal;
use crate::plan::undo;

/// For how many days an upgrade can be undone, unless its plan says otherwise.
const DAYS: u32 = 7;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// An upgrade that has ended, and that can be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndoOffer {
    /// The version that the upgrade has installed.
    pub from: KubernetesVersion,
    /// The version that the control planes had before.
    pub to: KubernetesVersion,
    /// When the offer ends, in Unix milliseconds.
    pub until_ms: u64,
}

impl UndoOffer {
    /// The offer after these rollouts, the newest first. There is none during a rollout, and none
    /// after a complete undo. Of an upgrade over several minors, only the last is offered.
    pub fn after<'a>(rollouts: impl Iterator<Item = &'a Rollout>) -> Option<Self> {
        let mut until_ms = None;
        for rollout in rollouts {
            let (plan, ended_at_ms) = (&rollout.plan, rollout.ended_at_ms?);
            if plan.policy.undoes.is_some() {
                if rollout.phase() == Phase::Raised && rollout.path.next != Next::Started {
                    return None;
                }
                continue;
            }
            let mut changed = rollout.nodes().filter(|(_, state)| state.may_be_changed()).peekable();
            if plan.from_version == plan.to_version || changed.peek().is_none() {
                continue;
            }
            // The time counts from the last plan of the upgrade, which may have had only workers.
            let days = plan.policy.undo_days.unwrap_or(DAYS);
            let until_ms = *until_ms.get_or_insert(ended_at_ms.saturating_add(u64::from(days) * DAY_MS));
            if changed.any(|(planned, _)| planned.role.is_control_plane()) {
                let (from, to) = (plan.to_version, plan.from_version);
                return undo::is_possible(from, to).then_some(Self { from, to, until_ms });
            }
        }
        None
    }

    /// Why a plan to `to` with this policy must not start now. `None` also if it is no undo.
    pub fn refusal(
        offer: Option<Self>,
        to: KubernetesVersion,
        policy: &Policy,
        now_ms: u64,
    ) -> Option<Refusal> {
        let from = policy.undoes?;
        let Some(offer) = offer.filter(|offer| (offer.from, offer.to) == (from, to)) else {
            return Some(Refusal::of(
                &UNDO,
                format!("the last upgrade did not lead from {to} to {from}. Hint: See `liftlock status`"),
            ));
        };
        let end = Timestamp::from_second((offer.until_ms / 1000).cast_signed()).unwrap_or_default();
        let why = format!(
            "the time to undo the upgrade to {from} has ended at {end}. Note: Workloads may depend on the new \
             version by now. Hint: To continue anyway, use --accept {}",
            UNDO_EXPIRED.name
        );
        (now_ms >= offer.until_ms && !policy.accepts(UNDO_EXPIRED.name))
            .then(|| Refusal::of(&UNDO_EXPIRED, why).acceptable_if(true))
    }
}

impl From<UndoOffer> for v1::UndoOffer {
    fn from(UndoOffer { from, to, until_ms }: UndoOffer) -> Self {
        Self { from_version: from.to_string(), to_version: to.to_string(), until_ms }
    }
}

impl Rollout {
    /// The [generation](Policy::generation) of the plans that follow this rollout.
    pub fn next_generation(&self) -> u32 {
        let policy = &self.plan.policy;
        policy.generation.saturating_add(policy.undoes.is_some().into())
    }
}
