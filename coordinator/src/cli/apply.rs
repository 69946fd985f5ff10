//! `liftlock apply VERSION`. Other subcommands that start a rollout also use this code.

use clap::Args;
use liftlock_proto::v1::ApplyRequest;

use crate::cli::Desk;
use crate::cli::confirm::{ConfirmArgs, confirm, dry_run_help};
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, Format, OutputArgs};
use crate::cli::wanted::WantedArgs;
use crate::cli::{follow, plan, progress, screen};
use crate::view::plan::PlanAnswerView;
use crate::view::rollout::RolloutView;
use crate::view::{View as _, counted};

/// Options of `apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    #[command(flatten)]
    wanted: WantedArgs,
    #[command(flatten)]
    start: StartArgs,
}

/// Options of every verb that starts a rollout.
#[derive(Debug, Args)]
#[command(mut_args(|option| dry_run_help(option, "Show the plan and change nothing")))]
pub(super) struct StartArgs {
    #[command(flatten)]
    confirm: ConfirmArgs,
    /// Also list the commands of each step.
    #[arg(long)]
    commands: bool,
    /// Return as soon as the rollout has started. `liftlock status --watch` follows it.
    #[arg(long, conflicts_with = "dry_run")]
    detach: bool,
    /// Print a line for each change instead of the full-screen view.
    #[arg(long)]
    plain: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

pub(crate) async fn run(desk: &Desk, args: ApplyArgs) -> Result<Exit, CliError> {
    let (request, document) = args.wanted.request()?;
    let (to_version, conduct) = (request.to_version.clone(), request.conduct.clone());
    let mut client = desk.whereabouts.connect().await?;
    let answer = client.make_plan(request).await?.into_inner();
    let (plan, onward) = (answer.plan.clone(), answer.onward.clone());
    let order = ApplyRequest { plan, onward, conduct: conduct.clone(), document };
    let answer = plan::view(answer, conduct)?;
    let Some(view) = &answer.plan else {
        return plan::refuse(desk, &plan::upgrade_refused(&to_version), &answer, args.start.output);
    };
    let (nodes, stops) = (counted(view.nodes.len(), "node"), stops(answer.onward.len()));
    let question = format!("Upgrade {nodes} to {to_version}{stops}? [y/N] ");
    args.start.start(desk, client, order, answer, question).await
}

/// Returns the part of the confirmation prompt that gives the number of stops, such as
/// ` in 2 stops`. `onward` is the number of stops after the first one. The result is empty if there
/// is only one stop.
fn stops(onward: usize) -> String {
    if onward == 0 { String::new() } else { format!(" in {} stops", onward + 1) }
}

impl StartArgs {
    /// Shows the plan, asks for confirmation, applies the plan, and follows the rollout. With
    /// `--dry-run` it only shows the plan.
    pub(super) async fn start(
        self,
        desk: &Desk,
        mut client: Client,
        order: ApplyRequest,
        answer: PlanAnswerView,
        question: String,
    ) -> Result<Exit, CliError> {
        let answer = PlanAnswerView { with_commands: self.commands, ..answer };
        if self.confirm.dry_run {
            return plan::show(desk, &answer, self.output);
        }
        self.confirm.check()?;
        let format = self.output.output;
        match format {
            Format::Table => output::tell(&answer.table(desk.paint))?,
            Format::Json | Format::Yaml => output::note(answer.table(desk.error_paint).trim_end()),
        }
        if !self.confirm.yes {
            confirm(question).await?;
        }
        let rollout = RolloutView::from(client.apply(order).await?.into_inner());
        if self.detach {
            return desk.show(&rollout, self.output);
        }
        if format == Format::Table && !self.plain && screen::is_possible(desk) {
            return screen::follow(desk, client, rollout).await;
        }
        let mut display = progress::lines(format, desk);
        follow::to_the_end(desk, client, &rollout.plan, display.as_mut(), format).await
    }
}
