//! `liftlock plan VERSION`

use clap::Args;
use liftlock_view::format::Format;
use liftlock_view::plan::PlanAnswerView;
use liftlock_view::refusal::{reasons, upgrade_refused};

use crate::cli::CliContext;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};
use crate::cli::upgrade_options::UpgradeSpecArgs;

/// Options of `plan`.
#[derive(Debug, Args)]
pub struct PlanArgs {
    #[command(flatten)]
    wanted: UpgradeSpecArgs,
    /// Also list the commands of each step.
    #[arg(long)]
    commands: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: PlanArgs) -> Result<Exit, CliError> {
    let (request, _) = args.wanted.request()?;
    let (to_version, conduct) = (request.to_version.clone(), request.conduct.clone());
    let answer = context.connect_options.connect().await?.make_plan(request).await?.into_inner();
    let view = PlanAnswerView { with_commands: args.commands, ..PlanAnswerView::new(answer, conduct)? };
    if view.plan.is_none() {
        return refuse(context, &upgrade_refused(&to_version), &view, args.output);
    }
    show(context, &view, args.output)
}

/// Shows a plan, but does not apply it.
pub(crate) fn show(context: &CliContext, view: &PlanAnswerView, args: OutputArgs) -> Result<Exit, CliError> {
    context.show(view, args)?;
    if args.output == Format::Table && !view.with_commands {
        output::note("`--commands` also lists the commands of each step.");
    }
    Ok(Exit::Done)
}

/// Prints a refusal and its reasons to standard error. With `-o json` or `-o yaml`, also prints
/// `view` to standard output.
pub(crate) fn refuse(
    context: &CliContext,
    what: &str,
    view: &PlanAnswerView,
    args: OutputArgs,
) -> Result<Exit, CliError> {
    if args.output != Format::Table {
        context.show(view, args)?;
    }
    output::note(reasons(what, &view.refusals, context.error_paint).trim_end());
    Ok(Exit::Refused)
}
