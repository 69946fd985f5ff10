//! `liftlock undo`

use std::path::PathBuf;

use clap::Args;
use liftlock_proto::plan::Policy;
use liftlock_proto::v1::{GetRequest, MakePlanRequest, UndoOffer};
use liftlock_proto::workers::{Share, Workers};
use tonic::Code;

use crate::cli::apply::{Planned, StartArgs};
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::general_options::SharedArgs;
use crate::cli::orders::{self, OldUndoArgs};
use crate::cli::{CliContext, document, plan};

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

/// The settings of a rollout that changes nodes in place, and installs no newer Kubernetes.
#[derive(Debug, Args)]
pub(super) struct InPlaceArgs {
    /// Take the pools, hooks, windows and other settings from this `UpgradePlan`. Its version does
    /// not count. Use `-` for standard input.
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["SharedArgs", "max_unavailable", "no_drain"])]
    file: Option<PathBuf>,
    /// Continue even if these gates (such as api-outage) are closed.
    #[arg(long, help_heading = "Policy", value_name = "NAME,…", value_delimiter = ',')]
    accept: Vec<String>,
    /// How many workers may be unavailable at once, such as 2 or 20%. [default: 1]
    #[arg(long, help_heading = "Policy", value_name = "N|PERCENT%")]
    max_unavailable: Option<Share>,
    /// Do not drain these control planes, for example the only node of a cluster.
    #[arg(long, help_heading = "Policy", value_name = "NODE,…", value_delimiter = ',')]
    no_drain: Vec<String>,
    #[command(flatten)]
    shared: SharedArgs,
}

impl InPlaceArgs {
    /// The request for a plan with these settings. It names no version.
    pub(super) fn request(&self) -> Result<MakePlanRequest, CliError> {
        let mut request = if let Some(file) = &self.file {
            document::request(document::read(file)?)
        } else {
            let workers = Workers { max_unavailable: self.max_unavailable, ..Workers::default() };
            let policy =
                Policy { workers, no_drain: self.no_drain.clone(), ..self.shared.set_in(Policy::default()) };
            MakePlanRequest { policy: Some(policy.into()), ..MakePlanRequest::default() }
        };
        request.policy.get_or_insert_default().accepted.extend(self.accept.iter().cloned());
        Ok(MakePlanRequest { to_version: String::new(), ..request })
    }
}

pub(crate) async fn run(context: &CliContext, args: UndoArgs) -> Result<Exit, CliError> {
    if args.rollback.is_given() {
        let StartArgs { confirm, output, signing, .. } = args.start;
        return orders::rollback(context, args.rollback.with(confirm, output, signing, args.settings.accept))
            .await;
    }
    let mut request = args.settings.request()?;
    let mut client = context.connect_options.connect().await?;
    let UndoOffer { from_version, to_version, .. } = offer(&mut client).await?;
    request.to_version.clone_from(&to_version);
    request.policy.get_or_insert_default().undoes = Some(from_version.clone());
    let planned = Planned::ask(&mut client, request, String::new()).await?;
    let mut planned = args.start.settle_halts(context, &mut client, planned).await?;
    args.start.rehearse_on_data(context, &client, &mut planned).await?;
    if planned.view.plan.is_none() {
        let what = format!("the cluster cannot go back to {to_version}");
        return plan::refuse(context, &what, &planned.view, args.start.output);
    }
    let question = format!("Take the cluster from {from_version} back to {to_version}? [y/N] ");
    args.start.start(context, client, planned, question).await
}

async fn offer(client: &mut Client) -> Result<UndoOffer, CliError> {
    let why = match client.get(GetRequest::default()).await.map(tonic::Response::into_inner) {
        Err(status) if status.code() == Code::NotFound => "Liftlock has not upgraded this cluster",
        Err(status) => return Err(status.into()),
        Ok(rollout) => match rollout.undo_offer {
            Some(offer) => return Ok(offer),
            None if rollout.ended_at_ms == 0 => {
                "a rollout is active. Hint: Roll it back with `liftlock rollback --cluster`. Hint: Or first \
                 end it with `liftlock abort`"
            }
            None => {
                "the last upgrade is undone already, or it has changed no control plane, or the coordinator \
                 is too old. Hint: See `liftlock history`"
            }
        },
    };
    Err(CliError::Refused(format!("there is no upgrade to undo. Cause: {why}")))
}
