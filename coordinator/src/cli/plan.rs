//! `liftlock plan VERSION`

use std::fmt::Write as _;

use clap::Args;
use liftlock_proto::plan::Plan;
use liftlock_proto::v1::{self, MakePlanResponse};

use crate::cli::Desk;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, Format, OutputArgs};
use crate::cli::wanted::WantedArgs;
use crate::core::rollout::conduct::Conduct;
use crate::view::paint::{Paint, Tone};
use crate::view::plan::{PlanAnswerView, PlanView, RefusalView};

/// Options of `plan`.
#[derive(Debug, Args)]
pub struct PlanArgs {
    #[command(flatten)]
    wanted: WantedArgs,
    /// Also list the commands of each step.
    #[arg(long)]
    commands: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(desk: &Desk, args: PlanArgs) -> Result<Exit, CliError> {
    let (request, _) = args.wanted.request()?;
    let (to_version, conduct) = (request.to_version.clone(), request.conduct.clone());
    let answer = desk.whereabouts.connect().await?.make_plan(request).await?.into_inner();
    let view = PlanAnswerView { with_commands: args.commands, ..view(answer, conduct)? };
    if view.plan.is_none() {
        return refuse(desk, &upgrade_refused(&to_version), &view, args.output);
    }
    show(desk, &view, args.output)
}

/// Shows a plan, but does not apply it.
pub(crate) fn show(desk: &Desk, view: &PlanAnswerView, args: OutputArgs) -> Result<Exit, CliError> {
    desk.show(view, args)?;
    if args.output == Format::Table && !view.with_commands {
        output::note("`--commands` also lists the commands of each step.");
    }
    Ok(Exit::Done)
}

/// Converts the coordinator's answer to a plan request into a printable form. The result contains
/// either the plans of all stops or the reasons why the upgrade is refused.
pub(crate) fn view(
    answer: MakePlanResponse,
    conduct: Option<v1::Conduct>,
) -> Result<PlanAnswerView, CliError> {
    let conduct = Conduct::try_from(conduct.unwrap_or_default())?;
    let refusals: Vec<RefusalView> = answer.refusals.into_iter().map(Into::into).collect();
    let Some(plan) = answer.plan.filter(|_| refusals.is_empty()) else {
        return Ok(PlanAnswerView { conduct, refusals, ..PlanAnswerView::default() });
    };
    let view = |plan| Plan::try_from(plan).map(PlanView::from);
    Ok(PlanAnswerView {
        plan: Some(view(plan)?),
        onward: answer.onward.into_iter().map(view).collect::<Result<_, _>>()?,
        forecast: answer.forecast.map(Into::into),
        addons: answer.addons.into_iter().map(Into::into).collect(),
        edits: answer.edits.into_iter().map(Into::into).collect(),
        raised_by_hand: answer.raised_by_hand,
        conduct,
        refusals,
        with_commands: false,
    })
}

/// Returns the heading which says that the upgrade to `to_version` is refused. [`refuse`] prints
/// this heading before the reasons.
pub(crate) fn upgrade_refused(to_version: &str) -> String {
    format!("the cluster cannot be upgraded to {to_version}")
}

/// Prints what is refused, and why, to standard error. With `-o json` or `-o yaml`, also prints
/// `view` to standard output.
pub(crate) fn refuse(
    desk: &Desk,
    what: &str,
    view: &PlanAnswerView,
    args: OutputArgs,
) -> Result<Exit, CliError> {
    if args.output != Format::Table {
        desk.show(view, args)?;
    }
    output::note(reasons(what, &view.refusals, desk.error_paint).trim_end());
    Ok(Exit::Refused)
}

/// Formats a refusal: a first line that says what is refused, and then one line for each reason.
pub(crate) fn reasons(what: &str, refusals: &[RefusalView], paint: Paint) -> String {
    let mut text = format!("{} {what}:\n", paint.paint(Tone::Bad, "refused:"));
    for refusal in refusals {
        let consent = if refusal.acceptable && !refusal.message.contains("--accept") {
            format!(" (accept with --accept {})", refusal.rule)
        } else {
            String::new()
        };
        let rule = paint.paint(Tone::Strong, &refusal.rule);
        let _ = writeln!(text, "  {rule}: {}{consent}", refusal.message);
    }
    text
}
