//! Shows a rollout as an `UpgradePlan` document. The field `status` has the plan and the progress.

use liftlock_core::rollout::conduct::Conduct;
use liftlock_document::UpgradePlan;
use liftlock_proto::convert::MessageError;
use liftlock_proto::plan::Plan;
use liftlock_proto::v1;
use serde::Serialize;

use crate::View;
use crate::paint::Paint;
use crate::plan::PlanView;
use crate::rollout::RolloutView;

/// The output of `liftlock get`. It is valid input for `liftlock plan -f` and `liftlock apply -f`.
#[derive(Debug, Serialize)]
pub struct UpgradePlanView {
    /// The document that describes the rollout.
    #[serde(flatten)]
    pub document: UpgradePlan,
    /// The rollout's progress.
    pub status: StatusView,
}

/// A rollout and its plan.
#[derive(Debug, Serialize)]
pub struct StatusView {
    /// The plan that was applied.
    pub plan: PlanView,
    /// The rollout's progress.
    pub rollout: RolloutView,
}

impl TryFrom<v1::Rollout> for UpgradePlanView {
    type Error = MessageError;

    fn try_from(rollout: v1::Rollout) -> Result<Self, MessageError> {
        let plan = Plan::try_from(rollout.plan.clone().unwrap_or_default())?;
        let document = wanted(&plan, &rollout)?;
        Ok(Self { document, status: StatusView { plan: plan.into(), rollout: rollout.into() } })
    }
}

/// Makes a document that describes the whole upgrade: this plan and the plans of the later stops.
fn wanted(plan: &Plan, rollout: &v1::Rollout) -> Result<UpgradePlan, MessageError> {
    let target = rollout.onward.last().map(|stop| stop.to_version.parse()).transpose();
    let target = target.map_err(MessageError::of)?;
    let conduct = Conduct::try_from(rollout.conduct.clone().unwrap_or_default())?;
    let document =
        UpgradePlan::new(target.unwrap_or(plan.to_version), plan.policy.clone()).with_conduct(conduct);
    Ok(document.named(rollout.document.clone()))
}

impl View for UpgradePlanView {
    fn table(&self, paint: Paint) -> String {
        format!("{}\n{}", self.status.rollout.table(paint), self.status.plan.table(paint))
    }
}
