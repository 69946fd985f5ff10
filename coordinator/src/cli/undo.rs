//! `liftlock undo`

use clap::Args;
use liftlock_proto::plan::Policy;
use liftlock_proto::v1::{self, GetRequest, MakePlanRequest, UndoOffer};
use tonic::Code;

use crate::cli::CliContext;
use crate::cli::apply::{Planned, StartArgs};
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::in_place_options::InPlaceArgs;
use crate::cli::orders::{self, OldUndoArgs};

/// Options of `undo`.
#[derive(Debug, Args)]
pub struct UndoArgs {
    #[command(flatten)]
    settings: InPlaceArgs,
    #[command(flatten)]
    start: StartArgs,
    #[command(flatten)]
    rollback: OldUndoArgs,
}

pub(crate) async fn run(context: &CliContext, mut args: UndoArgs) -> Result<Exit, CliError> {
    let named = args.rollback.take_version();
    if args.rollback.is_given() {
        let StartArgs { confirm, output, signing, .. } = args.start;
        return orders::rollback(context, args.rollback.with(confirm, output, signing, args.settings.accept))
            .await;
    }
    let (policy, conduct) = args.settings.read()?;
    let mut client = context.connect_options.connect().await?;
    let UndoOffer { from_version, to_version, .. } = offer(&mut client).await?;
    if let Some(named) = named.filter(|named| !to_version.parse().is_ok_and(|release| named.covers(release)))
    {
        return Err(CliError::Refused(format!(
            "an undo cannot go to {named}. Cause: it goes back to {to_version}, the version before the last \
             upgrade. Hint: To go there, run `liftlock undo`"
        )));
    }
    let policy = v1::Policy {
        undoes: Some(from_version.clone()),
        ..policy.changing_systems_like(&Policy::default()).into()
    };
    let request = MakePlanRequest {
        to_version: to_version.clone(),
        policy: Some(policy),
        conduct,
        ..Default::default()
    };
    let planned = Planned::ask(&mut client, request, None).await?;
    let mut planned = args.start.settle_halts(context, &mut client, planned).await?;
    args.start.rehearse_on_data(context, &client, &mut planned).await?;
    if planned.view.plan.is_none() {
        let what = format!("the cluster cannot go back to {to_version}");
        return args.start.refuse(context, &what, planned);
    }
    let question = format!("Take the cluster from {from_version} back to {to_version}? [y/N] ");
    Box::pin(args.start.start(context, client, planned, question)).await
}

async fn offer(client: &mut Client) -> Result<UndoOffer, CliError> {
    let why = match client.get(GetRequest::default()).await.map(tonic::Response::into_inner) {
        Err(status) if status.code() == Code::NotFound => "Liftlock has not upgraded this cluster",
        Err(status) => return Err(status.into()),
        Ok(rollout) => match rollout.undo_offer {
            Some(offer) => return Ok(offer),
            None if rollout.ended_at_ms == 0 => {
                return Err(CliError::Refused(
                    "no undo can start while a rollout is active. Hint: `liftlock status` says how to continue \
                     that rollout or roll it back. Hint: Or first end it with `liftlock abort`"
                        .to_owned(),
                ));
            }
            None => {
                "there was none, or the last one is undone already, or it has changed no control plane, or the coordinator \
                 is too old. Hint: See `liftlock history`"
            }
        },
    };
    Err(CliError::Refused(format!("there is no upgrade to undo. Cause: {why}")))
}
