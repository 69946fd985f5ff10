//! `liftlock plan VERSION`

use clap::Args;
use liftlock_view::format::Format;
use liftlock_view::plan::PlanAnswerView;
use liftlock_view::refusal::{self, upgrade_refused};

use crate::cli::apply::Planned;
use crate::cli::approve::{DigestArgs, SignArgs};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};
use crate::cli::upgrade_options::UpgradeSpecArgs;
use crate::cli::{CliContext, next_command, rehearse};

/// Options of `plan`.
#[derive(Debug, Args)]
#[command(mut_args(|option| if option.get_id() == "sign" { option.requires("rehearse") } else { option }))]
pub struct PlanArgs {
    #[command(flatten)]
    wanted: UpgradeSpecArgs,
    /// Also list each drain, the sources about add-ons, and the commands of each step.
    #[arg(long, visible_alias = "commands")]
    details: bool,
    /// Download the target's packages and images, and try its programs in a sandbox on each node.
    /// `liftlock apply` always does this before its first change. With signed plans, add --sign:
    /// that signature allows only the rehearsal.
    #[arg(long)]
    rehearse: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    signing: SignArgs,
    #[command(flatten)]
    digests: DigestArgs,
}

pub(crate) async fn run(context: &CliContext, args: PlanArgs) -> Result<Exit, CliError> {
    let (wanted, signer) = (args.wanted.read()?, args.signing.signer()?);
    let mut client = context.connect_options.connect().await?;
    let (request, document) = wanted.request(&mut client).await?;
    let to_version = request.to_version.clone();
    let mut planned = Planned::ask(&mut client, request, document).await?;
    let signer = signer.or_else(|| args.signing.own_signer(context, &planned.signer_keys));
    let needs_signatures = !planned.signer_keys.is_empty();
    if signer.is_none() {
        args.digests.refuse_unsigned()?;
    }
    if args.rehearse {
        rehearse::run(&client, &mut planned, rehearse::On::AllNodes, signer.as_ref(), &args.digests).await?;
    }
    planned.view.with_details = args.details;
    if planned.view.plan.is_none() {
        return refuse(context, &upgrade_refused(&to_version), &planned, args.output);
    }
    show(context, &planned.view, args.output)?;
    if needs_signatures {
        output::note(&match signer {
            Some(signer) => {
                format!("The agents run only signed plans. `liftlock apply` signs with {signer}.")
            }
            None => "The agents run only signed plans. Add --sign KEY to `liftlock apply`.".to_owned(),
        });
    }
    Ok(Exit::Done)
}

/// Shows a plan, but does not apply it.
pub(crate) fn show(context: &CliContext, view: &PlanAnswerView, args: OutputArgs) -> Result<Exit, CliError> {
    context.show(view, args)?;
    if args.output == Format::Table && !view.with_details {
        output::note("`--details` also lists each drain and the commands of each step.");
    }
    Ok(Exit::Done)
}

/// Prints a refusal and its reasons to standard error. With `-o json` or `-o yaml`, also prints
/// the answer to standard output.
pub(super) fn refuse(
    context: &CliContext,
    what: &str,
    Planned { view, consent, is_document, .. }: &Planned,
    args: OutputArgs,
) -> Result<Exit, CliError> {
    if args.output != Format::Table {
        context.show(view, args)?;
    } else if !view.rehearsal.is_empty() {
        output::note(liftlock_view::rehearsal::table(&view.rehearsal, context.error_paint).trim_start());
    }
    let command = consent.as_ref().map(|options| next_command::again(&next_command::words(), options));
    output::note(refusal::answer(what, view, command.as_deref(), context.error_paint).trim_end());
    if *is_document && view.refusals.iter().any(|refusal| refusal.acceptable) {
        output::note(next_command::ACCEPT_IN_DOCUMENT);
    }
    Ok(Exit::Refused)
}
