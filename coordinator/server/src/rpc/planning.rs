//! Answers an operator's request for a plan.

use std::sync::Arc;

use liftlock_core::messages;
use liftlock_core::plan::compatibility::Table;
use liftlock_core::plan::path::Path;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_keeper::Keeper;
use liftlock_keeper::addons::refused;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlanKind, Policy};
use liftlock_proto::v1::{MakePlanRequest, MakePlanResponse};
use liftlock_proto::version::KubernetesVersion;
use tonic::Status;

use super::operators::{invalid, read_conduct};
use super::with_keeper;

struct Asked {
    target: KubernetesVersion,
    policy: Policy,
    conduct: Conduct,
    table: Table,
}

/// The plans, or why there are none. `refresh` makes the nodes update their package lists first.
pub(super) async fn answer(
    keeper: &Arc<Keeper>,
    request: MakePlanRequest,
    refresh: bool,
) -> Result<MakePlanResponse, Status> {
    let MakePlanRequest { to_version, policy, conduct, add_ons } = request;
    let policy = Policy::try_from(policy.unwrap_or_default()).map_err(invalid)?;
    let (conduct, table) = (read_conduct(conduct)?, Table::built_in());
    let table =
        if add_ons.is_empty() { table } else { table.with(&add_ons).map_err(Status::invalid_argument)? };
    let mut refusals = keeper.require_facts(refresh).await;
    // Maintenance keeps the cluster's version. By default, a new machine joins with it.
    let keeps_version = match policy.kind {
        PlanKind::Maintenance(_) => true,
        PlanKind::Replacement(_) => to_version.is_empty(),
        PlanKind::Upgrade | PlanKind::Undo { .. } => false,
    };
    let target = if keeps_version {
        with_keeper(keeper, Keeper::cluster_version).await?
    } else {
        to_version.parse().map_err(invalid)?
    };
    let asked = Arc::new(Asked { target, policy, conduct, table });
    let own = Arc::clone(&asked);
    let planned =
        with_keeper(keeper, move |keeper| Ok(keeper.plan_with_conduct(target, &own.policy, &own.conduct)));
    let path = planned.await?.map_err(|more| refusals.extend(more)).ok();
    let mut answer = MakePlanResponse {
        knows_sparing: true,
        signatures_required: keeper.signatures_required(),
        ..MakePlanResponse::default()
    };
    if let Some(path) = path.as_ref().filter(|_| refusals.is_empty()) {
        answer.addons = keeper.preview_addons(path).await;
        refusals.extend(refused(path, &answer.addons));
    }
    if !can_accept(&refusals) {
        return Ok(refusing(answer, refusals));
    }
    let versions = match &path {
        Some(path) => path.versions(),
        None => (with_keeper(keeper, Keeper::cluster_version).await.unwrap_or(target), target),
    };
    let workloads = keeper.workloads_for(versions, &asked.conduct).await;
    with_keeper(keeper, move |keeper| {
        let Asked { target, policy, conduct, table } = &*asked;
        if let Some(path) = path.filter(|_| refusals.is_empty()) {
            let outlook = keeper.outlook(&path, conduct, &workloads, table);
            (answer.forecast, answer.compatibility) = (Some(outlook.forecast), outlook.compatibility);
            refusals = outlook.refusals;
            if refusals.is_empty() {
                return Ok(offering(answer, keeper, path));
            }
        }
        if can_accept(&refusals) {
            let (consent, compatibility) =
                keeper.consent((*target, policy, conduct), &refusals, &workloads, table);
            (answer.consent, answer.compatibility) = (Some(consent), compatibility);
        }
        Ok(refusing(answer, refusals))
    })
    .await
}

fn can_accept(refusals: &[Refusal]) -> bool {
    refusals.iter().all(|refusal| refusal.acceptable)
}

fn refusing(answer: MakePlanResponse, refusals: Vec<Refusal>) -> MakePlanResponse {
    MakePlanResponse { refusals: refusals.into_iter().map(messages::refusal).collect(), ..answer }
}

fn offering(answer: MakePlanResponse, keeper: &Keeper, path: Path) -> MakePlanResponse {
    let names = |nodes: Vec<NodeName>| nodes.into_iter().map(Into::into).collect();
    let (terms, signer_keys) = keeper.terms_for(&path);
    MakePlanResponse {
        edits: keeper.edits_on(&path).into_iter().map(|(edit, nodes)| edit.on_nodes(names(nodes))).collect(),
        raised_by_hand: keeper.raised_by_hand(),
        terms: Some(terms.into()),
        signer_keys,
        coordinator_note: keeper.coordinator_note(&path).unwrap_or_default(),
        limits: keeper.limits_of(&path),
        plan: Some(path.first.into()),
        onward: path.onward.into_iter().map(Into::into).collect(),
        ..answer
    }
}
