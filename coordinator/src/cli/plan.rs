//! `liftlock plan VERSION`

use std::fmt::Write as _;

use clap::Args;

use crate::cli::CliContext;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, Format, OutputArgs};
use crate::cli::upgrade_options::UpgradeSpecArgs;
use crate::view::paint::{Paint, Tone};
use crate::view::plan::{PlanAnswerView, RefusalView};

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

/// Returns the heading for a refused upgrade to `to_version`. [`refuse`] prints this heading before
/// the reasons.
pub(crate) fn upgrade_refused(to_version: &str) -> String {
    format!("the cluster cannot be upgraded to {to_version}")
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

/// Formats a refusal: a first line that says what is refused, and then one line for each reason.
pub(crate) fn reasons(what: &str, refusals: &[RefusalView], paint: Paint) -> String {
    let mut text = format!("{} {what}:\n", paint.paint(Tone::Bad, "refused:"));
    for refusal in refusals {
        let hint = if refusal.acceptable && !refusal.message.contains("--accept") {
            format!(". Hint: To continue anyway, use --accept {}", refusal.rule)
        } else {
            String::new()
        };
        let rule = paint.paint(Tone::Strong, &refusal.rule);
        let _ = writeln!(text, "  {rule}: {}{hint}", refusal.message);
    }
    text
}
