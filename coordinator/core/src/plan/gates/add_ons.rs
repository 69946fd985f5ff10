//! The gate for add-ons that an upgrade is known to break.

use liftlock_proto::plan::Policy;

use super::Finding;
use super::refusal::Refusal;
use super::request::ADD_ON_BREAKS;
use crate::plan::compatibility::Compatibility;

/// The gate's refusals; none if the operator has accepted it.
pub fn refusals(compatibility: &Compatibility, policy: &Policy) -> Vec<Refusal> {
    let refusal = |finding: Finding| Refusal::of(&ADD_ON_BREAKS, finding.described()).acceptable_if(true);
    findings(compatibility).into_iter().map(refusal).filter(|refusal| !refusal.is_accepted(policy)).collect()
}

pub(super) fn findings(compatibility: &Compatibility) -> Vec<Finding> {
    match &compatibility.add_ons {
        Ok(all) => all.iter().filter_map(|one| one.breakage.as_ref()).map(Finding::closed).collect(),
        Err(why) => vec![Finding::unknown("which add-ons the cluster runs", why)],
    }
}
