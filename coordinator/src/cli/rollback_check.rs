//! Checks the cluster's data before `liftlock rollback --cluster`.

use liftlock_core::plan::rehearsal;
use liftlock_core::rollout::point_of_no_return::{Cause, PointOfNoReturn, point_of_no_return};
use liftlock_proto::plan::Plan;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{GetRequest, NodePhase, RehearsalVerdict, RehearseRollback, UpgradeRehearsal};

use crate::cli::ask::{answer, ask};
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::output;

/// Fails if the cluster is past its point of no return, and the API server that a rollback restores
/// would lose data. If that cannot be tried, only warns: a rollback is often what repairs a cluster.
pub(super) async fn require_readable_data(client: &mut Client) -> Result<(), CliError> {
    let rollout = client.get(GetRequest::default()).await?.into_inner();
    let plan = Plan::try_from(rollout.plan.unwrap_or_default())?;
    let PointOfNoReturn::At { node, step, cause: Cause::ApiMinor } = point_of_no_return(&plan) else {
        return Ok(());
    };
    let steps = plan.nodes.iter().filter(|planned| planned.name == node).flat_map(|planned| &planned.steps);
    let point = (1..).zip(steps).find(|(_, planned)| planned.name() == step).map(|(number, _)| number);
    let first = rollout.nodes.iter().find(|one| one.name == node.as_str());
    if !first.is_some_and(|one| one.phase() == NodePhase::Raised || Some(one.step_number) > point) {
        return Ok(());
    }
    output::note(&format!("{node} checks that {} can read a copy of today's data.", plan.from_version));
    let question = Kind::RehearseRollback(RehearseRollback { plan_id: plan.id.to_string() });
    let answer = ask(client, &node, question, answer!(UpgradeRehearsal)).await;
    let result = answer.unwrap_or_else(|error| UpgradeRehearsal::none(error.to_string()));
    if let Some(why) = rehearsal::data_loss(plan.from_version, &result) {
        return Err(CliError::Refused(format!("{why}. Hint: To roll back anyway, use --accept data-loss")));
    }
    if let Some(gap) = result.checks.iter().find(|check| check.verdict() != RehearsalVerdict::Passed) {
        output::note(&format!("warning: the data is not checked. Cause: {}", gap.text));
    }
    Ok(())
}
