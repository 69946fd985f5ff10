//! Plans again with wider policies, so that one answer names everything that refuses a plan.

use liftlock_core::messages;
use liftlock_core::plan::compatibility::Table;
use liftlock_core::plan::consent::{self, Attempt, Consent};
use liftlock_core::plan::forecast::Workloads;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_proto::plan::Policy;
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;

use super::Keeper;

impl Keeper {
    /// What follows if the operator accepts the refusals `known` of a plan, and those that they hide.
    /// Also returns the verdict on the add-ons, if a plan has come that far. Changes nothing.
    pub fn consent(
        &self,
        (target, policy, conduct): (KubernetesVersion, &Policy, &Conduct),
        known: &[Refusal],
        workloads: &Result<Workloads, String>,
        table: &Table,
    ) -> (v1::Consent, Option<v1::Compatibility>) {
        let (mut hidden, mut compatibility, mut is_hopeless) = (Vec::<Refusal>::new(), None, false);
        let Consent { policy, forecast } = consent::find(policy, |policy| {
            let (mut refusals, forecast) = match self.plan_with_conduct(target, policy, conduct) {
                Ok(path) => {
                    let outlook = self.outlook(&path, conduct, workloads, table);
                    compatibility = outlook.compatibility;
                    (outlook.refusals, Some(outlook.forecast))
                }
                Err(refusals) => (refusals, None),
            };
            is_hopeless = refusals.iter().any(|refusal| !refusal.acceptable);
            let closed = refusals.iter().filter(|_| !is_hopeless).map(|one| one.rule.to_owned()).collect();
            refusals.retain(|refusal| !known.contains(refusal) && !hidden.contains(refusal));
            hidden.extend(refusals);
            Attempt { closed, forecast }
        });
        let refusals = hidden.into_iter().map(messages::refusal).collect();
        (
            v1::Consent { policy: policy.filter(|_| !is_hopeless).map(Into::into), refusals, forecast },
            compatibility,
        )
    }
}
