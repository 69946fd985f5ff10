//! Asks nodes to rehearse before the operator decides: for `plan --rehearse` and `undo`.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use liftlock_core::approval::{Approved, Received};
use liftlock_core::messages;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::plan::rehearsal;
use liftlock_proto::plan::{Plan, PlannedNode, Purpose, Role};
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{RehearseUpgrade, UpgradeRehearsal};
use liftlock_trust::approval::Signature;
use liftlock_view::counted;
use liftlock_view::plan::PlanAnswerView;
use liftlock_view::rehearsal::RehearsalView;

use crate::cli::apply::Planned;
use crate::cli::approve::{DigestArgs, Signer};
use crate::cli::ask::{answer, ask};
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::output;

/// How many nodes download and rehearse at the same time.
const AT_ONCE: usize = 50;

/// The nodes of the first stop that rehearse.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum On {
    AllNodes,
    FirstControlPlane,
}

/// Adds the results to the view. If they refuse the plan, the view loses the plan.
pub(super) async fn run(
    client: &Client,
    planned: &mut Planned,
    on: On,
    signer: Option<&Signer>,
    digests: &DigestArgs,
) -> Result<(), CliError> {
    let Some(plan) = planned.order.plan.clone().filter(|_| planned.view.plan.is_some()) else {
        return Ok(());
    };
    let plan = Plan::try_from(plan)?;
    let nodes = plan.nodes.iter().filter(|node| on == On::AllNodes || node.role == Role::FirstControlPlane);
    let nodes: Vec<&PlannedNode> = nodes.filter(|node| rehearsal::is_due(&plan, node)).collect();
    if nodes.is_empty() && on == On::FirstControlPlane {
        return Ok(());
    }
    if nodes.is_empty() {
        return Err(CliError::Usage(
            "there is nothing to rehearse. Cause: --accept rehearsal skips the rehearsal, or the first stop upgrades \
             no node in place"
                .to_owned(),
        ));
    }
    if planned.needs_other_signers {
        return Err(CliError::Refused(
            "the agents require several signatures, and only a rollout can collect them. Hint: Run `liftlock apply \
             VERSION --detach` and `liftlock pause`, and then let the others run `liftlock approve`. The nodes \
             rehearse, and none changes before `liftlock resume`"
                .to_owned(),
        ));
    }
    let approved = match signer {
        Some(signer) => Some(sign(planned, signer, digests).await?),
        None if planned.signer_keys.is_empty() => None,
        None => {
            return Err(CliError::Refused(
                "the agents run only what an operator has signed. Hint: Add --sign KEY. Note: That signature allows \
                 only the downloads and the rehearsal"
                    .to_owned(),
            ));
        }
    };
    output::note(&format!(
        "Rehearsing {} on {}. The nodes download it, and install nothing.",
        plan.to_version,
        counted(nodes.len(), "node")
    ));
    let rehearse = async |node: &&PlannedNode| {
        let order = RehearseUpgrade {
            plan_id: plan.id.to_string(),
            steps: node.prepare.iter().cloned().map(Into::into).collect(),
            approval: approved.as_ref().and_then(|approved| approved.approval(0, &node.name)),
        };
        match ask(&mut client.clone(), &node.name, Kind::RehearseUpgrade(order), answer!(UpgradeRehearsal))
            .await
        {
            Err(CliError::UnknownQuestion(_)) => Ok(UpgradeRehearsal::of_older_agent()),
            Err(CliError::Refused(why)) => Err(CliError::Refused(format!(
                "{} cannot be prepared for the rehearsal. Cause: {why}",
                node.name
            ))),
            answer => answer,
        }
    };
    let results: Vec<UpgradeRehearsal> =
        stream::iter(&nodes).map(rehearse).buffered(AT_ONCE).try_collect().await?;

    let results = nodes.into_iter().zip(results);
    let found = results.clone().flat_map(|(node, result)| {
        rehearsal::refusals(&plan, node, &result).into_iter().map(|refusal| (&node.name, refusal))
    });
    let refusals =
        Refusal::joined(found).into_iter().map(|one| messages::refusal(one).into()).collect::<Vec<_>>();
    if !refusals.is_empty() {
        planned.view = PlanAnswerView { refusals, ..PlanAnswerView::default() };
    }
    planned.view.rehearsal =
        results.map(|(node, result)| RehearsalView::new(node.name.to_string(), result)).collect();
    Ok(())
}

async fn sign(planned: &Planned, signer: &Signer, digests: &DigestArgs) -> Result<Approved, CliError> {
    signer.check(&planned.signer_keys).await?;
    let proposal = planned.proposal(digests)?.only_to_rehearse();
    let mut approved = Approved::new(0, proposal.clone());
    let signature = signer.sign(proposal, Purpose::Raise).await?.signature.unwrap_or_default();
    let signature = Signature::try_from(signature)?;
    let received = signature.verify(&approved.root()).map(|signed| Received {
        operator: String::new(),
        signature,
        signed,
    });
    approved.signatures.extend(received);
    Ok(approved)
}
