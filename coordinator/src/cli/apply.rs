//! `liftlock apply VERSION`. Other subcommands that start a rollout also use this code.

use clap::Args;
use liftlock_core::approval::Proposal;
use liftlock_core::plan::consent;
use liftlock_proto::plan::{Plan, Policy, Purpose};
use liftlock_proto::v1::{self, ApplyRequest, MakePlanRequest};
use liftlock_view::format::Format;
use liftlock_view::plan::PlanAnswerView;
use liftlock_view::refusal::{reasons, upgrade_refused};
use liftlock_view::rollout::RolloutView;
use liftlock_view::{View as _, counted};

use crate::cli::CliContext;
use crate::cli::approve::{self, DigestArgs, SignArgs};
use crate::cli::confirm::{ConfirmArgs, can_ask, confirm, dry_run_help};
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::halts::Remedy;
use crate::cli::output::{self, OutputArgs};
use crate::cli::upgrade_options::UpgradeSpecArgs;
use crate::cli::{follow, older_coordinator, plan, progress, rehearse, screen};

/// Options of `apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    #[command(flatten)]
    wanted: UpgradeSpecArgs,
    #[command(flatten)]
    start: StartArgs,
}

/// Options shared by all subcommands that start a rollout.
#[derive(Debug, Args)]
#[command(mut_args(|option| dry_run_help(option, "Show the plan and change nothing")))]
pub(super) struct StartArgs {
    #[command(flatten)]
    pub(super) confirm: ConfirmArgs,
    /// Also list each drain, the sources about add-ons, and the commands of each step.
    #[arg(long, visible_alias = "commands")]
    details: bool,
    /// Return as soon as the rollout has started. Use `liftlock status --watch` to follow the
    /// rollout.
    #[arg(long, conflicts_with = "dry_run")]
    detach: bool,
    /// Do not show the full-screen view. Print a line for each change instead.
    #[arg(long)]
    plain: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    pub(super) signing: SignArgs,
    #[command(flatten)]
    digests: DigestArgs,
}

/// The plans that the coordinator has made for an operator's request.
pub(super) struct Planned {
    /// The request that applies these plans.
    pub(super) order: ApplyRequest,
    /// The plans as the operator sees them.
    pub(super) view: PlanAnswerView,
    asked: MakePlanRequest,
    terms: Option<v1::Terms>,
    pub(super) signer_keys: Vec<String>,
    /// Whether agents require more signatures than one command can give.
    pub(super) needs_other_signers: bool,
    /// The options with which a refused request would get a plan; `None` if there are no such options.
    pub(super) consent: Option<Vec<String>>,
    /// Whether the request comes from a document, which may have no name.
    pub(super) is_document: bool,
}

impl Planned {
    /// Asks the coordinator for plans. If the request comes from an `UpgradePlan` document,
    /// `document` is the name of that document, which may be empty.
    pub(super) async fn ask(
        client: &mut Client,
        asked: MakePlanRequest,
        document: Option<String>,
    ) -> Result<Self, CliError> {
        let mut answer = older_coordinator::make_plan(client, &asked).await?;
        let (plan, onward, conduct) = (answer.plan.clone(), answer.onward.clone(), asked.conduct.clone());
        let (terms, signer_keys) = (answer.terms.take(), std::mem::take(&mut answer.signer_keys));
        let needs_other_signers = answer.signatures_required > 1;
        let own = Policy::try_from(asked.policy.clone().unwrap_or_default())?;
        let wider = answer.consent.as_mut().and_then(|consent| consent.policy.take()).map(Policy::try_from);
        // Options cannot be combined with a document.
        let wider = wider.transpose()?.filter(|_| document.is_none());
        let consent = wider.map(|wider| consent::options(&own, &wider));
        let view = PlanAnswerView::new(answer, conduct.clone())?;
        Ok(Self {
            is_document: document.is_some(),
            order: ApplyRequest { plan, onward, conduct, document: document.unwrap_or_default() },
            view,
            asked,
            terms,
            signer_keys,
            needs_other_signers,
            consent,
        })
    }

    /// Returns the plans and settings for the operator to sign. Fails if the last plan does not
    /// have the requested target version and policy.
    pub(super) fn proposal(&self, digests: &DigestArgs) -> Result<Proposal, CliError> {
        let plans = self.order.plan.iter().chain(&self.order.onward).cloned().collect();
        let mut proposal = Proposal::try_from(v1::Proposal { plans, terms: self.terms.clone() })?;
        digests.set_terms(&mut proposal)?;
        let policy = Policy::try_from(self.asked.policy.clone().unwrap_or_default())?;
        let is_asked = |plan: &Plan| {
            // A request to replace a node does not specify a version, because the cluster keeps its
            // version.
            let target = self.asked.to_version.parse().unwrap_or(plan.from_version);
            plan.policy.as_asked() == policy && plan.to_version == target
        };
        if !proposal.plans.last().is_some_and(is_asked) {
            let why = "cannot sign the plan that the coordinator returned, because its target version or \
                       options differ from those that you requested";
            return Err(CliError::Refused(why.to_owned()));
        }
        approve::review(&proposal)?;
        Ok(proposal)
    }
}

pub(crate) async fn run(context: &CliContext, args: ApplyArgs) -> Result<Exit, CliError> {
    let wanted = args.wanted.read()?;
    let mut client = context.connect_options.connect().await?;
    let (request, document) = wanted.request(&mut client).await?;
    let to_version = request.to_version.clone();
    let mut planned = Planned::ask(&mut client, request, document).await?;
    // A document must say what runs, so its options are never changed.
    if !planned.is_document {
        planned = args.start.settle_halts(context, &mut client, planned).await?;
    }
    let answer = &planned.view;
    let Some(view) = &answer.plan else {
        return args.start.refuse(context, &upgrade_refused(&to_version), planned);
    };
    let (nodes, stops) = (counted(view.nodes.len(), "node"), stops(answer.onward.len()));
    let question = format!("Upgrade {nodes} to {to_version}{stops}? [y/N] ");
    Box::pin(args.start.start(context, client, planned, question)).await
}

/// Returns the part of the confirmation prompt that gives the number of stops, such as
/// ` in 2 stops`. `onward` is the number of stops after the first one. The result is empty if there
/// is only one stop.
fn stops(onward: usize) -> String {
    if onward == 0 { String::new() } else { format!(" in {} stops", onward + 1) }
}

impl StartArgs {
    /// Says that `what` is refused, and why.
    pub(super) fn refuse(
        &self,
        context: &CliContext,
        what: &str,
        mut planned: Planned,
    ) -> Result<Exit, CliError> {
        planned.view.with_details = self.details;
        plan::refuse(context, what, &planned, self.output)
    }

    /// If the plan is refused only because a drain would halt the rollout, asks on the terminal what
    /// to do, and plans again.
    pub(super) async fn settle_halts(
        &self,
        context: &CliContext,
        client: &mut Client,
        mut planned: Planned,
    ) -> Result<Planned, CliError> {
        if self.confirm.yes || self.confirm.dry_run || !can_ask() {
            return Ok(planned);
        }
        while let Some(remedy) = Remedy::for_refusal(&planned.view) {
            let PlanAnswerView { refusals, forecast, .. } = &planned.view;
            output::note(
                reasons("the rollout would halt", refusals, forecast.as_ref(), context.error_paint)
                    .trim_end(),
            );
            confirm(remedy.question().to_owned()).await?;
            remedy.add_to(planned.asked.policy.get_or_insert_default());
            planned = Planned::ask(client, planned.asked, None).await?;
        }
        Ok(planned)
    }

    /// Lets the first control plane rehearse, so that the operator decides with the result. If that
    /// needs a signature which this command cannot give, only the rollout rehearses.
    pub(super) async fn rehearse_on_data(
        &self,
        context: &CliContext,
        client: &Client,
        planned: &mut Planned,
    ) -> Result<(), CliError> {
        let signer =
            self.signing.signer()?.or_else(|| self.signing.own_signer(context, &planned.signer_keys));
        if planned.view.plan.is_none() {
            return Ok(());
        }
        if planned.needs_other_signers || (signer.is_none() && !planned.signer_keys.is_empty()) {
            output::note(
                "The data is not checked yet. The rollout checks it once it has all signatures, before it changes a node.",
            );
            return Ok(());
        }
        self.confirm.check()?;
        rehearse::run(client, planned, rehearse::On::FirstControlPlane, signer.as_ref(), &self.digests).await
    }

    /// Shows the plan, asks for confirmation, applies the plan, and follows the rollout. With
    /// `--dry-run` it only shows the plan.
    pub(super) async fn start(
        self,
        context: &CliContext,
        mut client: Client,
        planned: Planned,
        question: String,
    ) -> Result<Exit, CliError> {
        let mut signing = None;
        if let Some(signer) =
            self.signing.signer()?.or_else(|| self.signing.own_signer(context, &planned.signer_keys))
        {
            signer.check(&planned.signer_keys).await?;
            signer.warn_of_expiry(&planned.view.conduct);
            signing = Some((signer, planned.proposal(&self.digests)?));
        } else if !planned.signer_keys.is_empty() {
            output::note(
                "The agents run only signed plans. Without --sign KEY, the rollout waits for `liftlock approve`.",
            );
        }
        if signing.is_none() {
            self.digests.refuse_unsigned()?;
        }
        let Planned { order, view, .. } = planned;
        let answer = PlanAnswerView { with_details: self.details, ..view };
        if self.confirm.dry_run {
            return plan::show(context, &answer, self.output);
        }
        self.confirm.check()?;
        let format = self.output.output;
        match format {
            Format::Table => output::write_wrapped(&answer.table(context.paint))?,
            Format::Json | Format::Yaml => output::note(answer.table(context.error_paint).trim_end()),
        }
        if let Some((signer, proposal)) = &signing {
            output::note(&format!(
                "You sign with {signer}. {}",
                approve::describe_terms(proposal).trim_end()
            ));
        }
        if !self.confirm.yes {
            confirm(question).await?;
        }
        // Sign first, so that no rollout starts if the key does not work.
        let approval = match signing {
            Some((signer, proposal)) => Some(signer.sign(proposal, Purpose::Raise).await?),
            None => None,
        };
        let mut rollout = client.apply(order).await?;
        if let Some(approval) = approval {
            rollout = client.approve(approval).await.inspect_err(|_| {
                output::note("The rollout has started, but it lacks your signature: run `liftlock approve --sign KEY`.");
            })?;
        }
        let rollout = RolloutView::from(rollout.into_inner());
        if self.detach {
            return context.show(&rollout, self.output);
        }
        if format == Format::Table && !self.plain && screen::is_possible(context) {
            return screen::follow(context, client, rollout).await;
        }
        let mut display = progress::lines(format, context);
        follow::to_the_end(context, client, &rollout.plan, display.as_mut(), format).await
    }
}
