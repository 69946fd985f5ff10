//! `liftlock get`

use clap::Args;
use liftlock_proto::v1::GetRequest;
use liftlock_view::upgrade_plan::UpgradePlanView;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;
use crate::cli::{CliContext, plan_or_node};

/// Options of `get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// The plan's id, as `liftlock history` shows it [default: the newest rollout].
    #[arg(value_name = "PLAN", default_value = "", hide_default_value = true, value_parser = plan_or_node::plan)]
    plan: String,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: GetArgs) -> Result<Exit, CliError> {
    let request = GetRequest { plan_id: args.plan, run: 0, changes_only: false };
    let rollout = context.connect_options.connect().await?.get(request).await?.into_inner();
    context.show(&UpgradePlanView::try_from(rollout)?, args.output)
}
