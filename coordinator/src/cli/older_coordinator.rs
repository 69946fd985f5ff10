//! Refuses settings that an older coordinator would ignore.

use liftlock_proto::v1::{Conduct, MakePlanRequest, MakePlanResponse, Policy};

use crate::cli::connect::Client;
use crate::cli::error::CliError;

/// Asks for the plans. Fails if the coordinator is too old for a setting, which it would ignore.
pub(super) async fn make_plan(
    client: &mut Client,
    asked: &MakePlanRequest,
) -> Result<MakePlanResponse, CliError> {
    let answer = client.make_plan(asked.clone()).await?.into_inner();
    if !answer.knows_sparing && needs_sparing(asked.policy.as_ref(), asked.conduct.as_ref()) {
        return Err(too_old());
    }
    // An upgrade that only finishes the workers has no verdict on add-ons.
    let changes_version =
        answer.plan.iter().chain(&answer.onward).any(|plan| plan.from_version != plan.to_version);
    if changes_version && !asked.add_ons.is_empty() && answer.compatibility.is_none() {
        let why =
            "the coordinator is too old for --add-ons. Hint: Upgrade the package liftlock on its machine";
        return Err(CliError::Refused(why.to_owned()));
    }
    Ok(answer)
}

/// Whether a request has a setting that coordinators before 0.2.0 do not know.
pub(super) fn needs_sparing(policy: Option<&Policy>, conduct: Option<&Conduct>) -> bool {
    policy.is_some_and(|policy| {
        policy.new_pod_first
            || !policy.wait_for_jobs.is_empty()
            || !policy.no_drain.is_empty()
            || !policy.runtime.is_empty()
            || policy.system_updates
            || policy.reboot != 0
    }) || conduct.is_some_and(|conduct| !conduct.health_checks.is_empty())
}

pub(super) fn too_old() -> CliError {
    CliError::Refused(
        "the coordinator is too old for `spec.healthChecks`, --new-pod-first, --wait-for-jobs, \
         --no-drain and the maintenance of nodes. Hint: Upgrade the package liftlock on its machine"
            .to_owned(),
    )
}
