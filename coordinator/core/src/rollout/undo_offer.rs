//! Finds the upgrade that can be undone, and says until when.

use jiff::Timestamp;
use liftlock_proto::plan::{PlanKind, Policy};
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;

use super::{Kind, Rollout};
use crate::cluster::ClusterReport;
use crate::plan::gates::request::{UNDO, UNDO_EXPIRED};
use crate::plan::refusal::Refusal;
use crate::plan::stop_kind::StopKind;
use crate::plan::undo;

/// For how many days an upgrade can be undone, unless its plan says otherwise.
const DAYS: u32 = 7;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// An upgrade that has ended, and that can be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndoOffer {
    /// The version that the upgrade has installed.
    pub from: KubernetesVersion,
    /// The version that the API servers had before.
    pub to: KubernetesVersion,
    /// When the offer ends, in Unix milliseconds.
    pub until_ms: u64,
    /// How far the cluster is between the two versions.
    pub standing: Standing,
}

/// Where the last rollouts have left an upgrade that can be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The upgrade was aborted.
    HalfUpgraded,
    /// The upgrade is complete.
    Upgraded,
    /// An undo has changed nodes, and has not finished.
    HalfUndone,
}

impl UndoOffer {
    /// The offer after these rollouts, the oldest first. There is none during a rollout, and none
    /// after a complete undo. Of an upgrade over several minors, only the last is offered.
    pub fn after<'a>(rollouts: impl DoubleEndedIterator<Item = &'a Rollout> + Clone) -> Option<Self> {
        rollouts.clone().next_back()?.ended_at_ms?;
        let with_changes = rollouts.filter(|rollout| rollout.nodes.any(Kind::CHANGED));
        with_changes.fold(None, |offer, rollout| match rollout.plan.stop_kind() {
            StopKind::Upgrade => Self::after_upgrade(offer, rollout),
            StopKind::Undo(_) if rollout.is_raised() && rollout.path.onward.is_empty() => None,
            StopKind::Undo(_) => Some(Self { standing: Standing::HalfUndone, ..offer? }),
            StopKind::Etcd(_) | StopKind::Membership(_) | StopKind::Maintenance => offer,
        })
    }

    fn after_upgrade(offer: Option<Self>, rollout: &Rollout) -> Option<Self> {
        let plan = &rollout.plan;
        let (from, to) = (plan.to_version, rollout.api_servers_before.unwrap_or(plan.from_version));
        let days = plan.policy.undo_days.unwrap_or(DAYS);
        let until_ms = rollout.ended_at_ms?.saturating_add(u64::from(days) * DAY_MS);
        let standing = if rollout.is_raised() { Standing::Upgraded } else { Standing::HalfUpgraded };
        if to < from
            && rollout.nodes_that_are(Kind::CHANGED).any(|(planned, _)| planned.role.is_control_plane())
        {
            return undo::is_possible(from, to).then_some(Self { from, to, until_ms, standing });
        }
        // Only kubelets have caught up. The time starts anew if they continue an aborted upgrade in time.
        let offer = offer?;
        Some(if offer.standing == Standing::HalfUpgraded && rollout.started_at_ms < offer.until_ms {
            Self { until_ms, standing, ..offer }
        } else {
            Self { standing: Standing::Upgraded, ..offer }
        })
    }

    /// Fails if a plan to `to` with this policy is an undo that is not on offer at `now_ms`.
    pub fn admit(
        offer: Option<Self>,
        to: KubernetesVersion,
        policy: &Policy,
        now_ms: u64,
    ) -> Result<(), Vec<Refusal>> {
        let PlanKind::Undo { from } = policy.kind else { return Ok(()) };
        let Some(offer) = offer.filter(|offer| (offer.from, offer.to) == (from, to)) else {
            let why =
                format!("the last upgrade did not lead from {to} to {from}. Hint: See `liftlock status`");
            return Err(vec![Refusal::of(&UNDO, why)]);
        };
        if now_ms < offer.until_ms || policy.accepts(UNDO_EXPIRED.name) {
            return Ok(());
        }
        let end = Timestamp::from_second((offer.until_ms / 1000).cast_signed()).unwrap_or_default();
        let why = format!(
            "the time to undo the upgrade to {from} has ended at {end}. Note: Workloads may depend on the new \
             version by now. Hint: To continue anyway, use --accept {}",
            UNDO_EXPIRED.name
        );
        Err(vec![Refusal::of(&UNDO_EXPIRED, why).acceptable_if(true)])
    }
}

impl From<UndoOffer> for v1::UndoOffer {
    fn from(UndoOffer { from, to, until_ms, .. }: UndoOffer) -> Self {
        Self { from_version: from.to_string(), to_version: to.to_string(), until_ms }
    }
}

impl Rollout {
    /// Records the version to which an undo of this rollout would lead.
    #[must_use]
    pub fn with_api_servers(self, report: &ClusterReport) -> Self {
        let running = report.nodes.values().filter_map(|node| node.agent.as_ref()?.control_plane_version);
        Self { api_servers_before: running.min(), ..self }
    }
}
