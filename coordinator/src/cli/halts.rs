//! Asks the operator what to do about drains that are certain to halt the rollout.

use liftlock_core::plan::gates::request::DRAIN_WILL_HALT;
use liftlock_proto::v1::{Policy, Undeletable};
use liftlock_view::plan::PlanAnswerView;

/// What lets a drain pass that would halt the rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    DeleteEmptyDirData,
    DeleteUnmanagedPods,
    /// Start anyway. The operator can still change a disruption budget before the drain.
    Accept,
}

impl Remedy {
    /// The next thing to ask; `None` unless `drain-will-halt` is the only closed gate.
    pub(super) fn for_refusal(answer: &PlanAnswerView) -> Option<Self> {
        let findings = &answer.forecast.as_ref().filter(|_| answer.plan.is_none())?.findings;
        let has = |kind| findings.iter().any(|finding| finding.undeletable == kind);
        answer.refusals.iter().all(|refusal| refusal.rule == DRAIN_WILL_HALT.name).then(|| {
            if has(Undeletable::EmptyDirData) {
                Self::DeleteEmptyDirData
            } else if has(Undeletable::UnmanagedPod) {
                Self::DeleteUnmanagedPods
            } else {
                Self::Accept
            }
        })
    }

    pub(super) fn question(self) -> &'static str {
        match self {
            Self::DeleteEmptyDirData => "May the drains delete the data in emptyDir volumes? [y/N] ",
            Self::DeleteUnmanagedPods => {
                "May the drains delete pods that no controller would recreate? [y/N] "
            }
            Self::Accept => "Plan the rollout although it will halt at these drains? [y/N] ",
        }
    }

    pub(super) fn add_to(self, policy: &mut Policy) {
        match self {
            Self::DeleteEmptyDirData => policy.delete_empty_dir_data = true,
            Self::DeleteUnmanagedPods => policy.delete_unmanaged_pods = true,
            Self::Accept => policy.accepted.push(DRAIN_WILL_HALT.name.to_owned()),
        }
    }
}
