//! `liftlock approve`, and the option `--sign` of the subcommands that start or roll back a
//! rollout.

use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use liftlock_core::approval::{MAX_DIGESTS, Proposal};
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::window::openings;
use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_identity::files;
use liftlock_proto::checksums;
use liftlock_proto::plan::Purpose;
use liftlock_proto::printable;
use liftlock_proto::v1::{self, ApproveRequest, GetProposalRequest, GetProposalResponse};
use liftlock_trust::approval::{NAMESPACE, Signature, statement};
use liftlock_view::View as _;
use liftlock_view::plan::{PlanAnswerView, PlanView};
use liftlock_view::rollout::RolloutView;
use liftlock_view::time::{format_timestamp, from_unix_ms};

use crate::cli::CliContext;
use crate::cli::confirm::{ConfirmArgs, confirm, dry_run_help};
use crate::cli::connect::{Client, newest_rollout};
use crate::cli::duration::parse_seconds;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};
use crate::cli::signing_key::SigningKey;

/// The options for signing a plan: `--sign` and `--valid-for`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Signing")]
pub(super) struct SignArgs {
    /// Sign with this SSH key. For a key in ssh-agent, you can give the .pub file [default: your
    /// --ssh-key, if the agents accept it].
    #[arg(long, value_name = "KEY")]
    sign: Option<PathBuf>,
    /// How long the signature is valid, from 1m (one minute) to 90d (90 days). If the signature
    /// expires, no other node is upgraded until you sign again.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = validity)]
    valid_for: u32,
}

/// The option `--package-digests`, which lists the packages that nodes may install. Only the first
/// operator who signs a plan sets this list.
#[derive(Debug, Args)]
#[command(next_help_heading = "Signing")]
pub(super) struct DigestArgs {
    /// File with package checksums, as sha256sum prints them. You sign the checksums together with
    /// the plan. Nodes then install a kubeadm, kubelet or kubectl package only if its checksum is
    /// in this file.
    #[arg(long, value_name = "FILE")]
    package_digests: Option<PathBuf>,
}

/// Options of `approve`.
#[derive(Debug, Args)]
#[command(mut_args(|option| dry_run_help(option, "Show what you would sign, and who has signed it")))]
pub struct ApproveArgs {
    /// Sign the rollback instead of the upgrade.
    #[arg(long, conflicts_with = "package_digests")]
    rollback: bool,
    /// Also list the commands of each step.
    #[arg(long)]
    commands: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    signing: SignArgs,
    #[command(flatten)]
    digests: DigestArgs,
}

/// An operator's key, and how long its signatures are valid.
pub(super) struct Signer {
    key: SigningKey,
    valid_for_ms: u64,
}

fn validity(text: &str) -> Result<u32, String> {
    let seconds = parse_seconds(text).map_err(|error| error.to_string())?;
    let is_allowed = (60..=90 * 24 * 3600).contains(&seconds);
    is_allowed
        .then_some(seconds)
        .ok_or_else(|| "a signature's validity must be between 1 minute and 90 days".to_owned())
}

pub(crate) async fn run(context: &CliContext, args: ApproveArgs) -> Result<Exit, CliError> {
    let signer = args.signing.signer()?;
    let no_key = || {
        CliError::Usage(
            "no signing key was given. Hint: Add --sign KEY. Hint: Or use --dry-run to only show the plan"
                .to_owned(),
        )
    };
    if signer.is_none() && !args.confirm.dry_run && context.connect_options.own_key_file().is_none() {
        return Err(no_key());
    }
    args.confirm.check()?;
    let mut client = context.connect_options.connect().await?;
    let GetProposalResponse { proposal, signatures, signer_keys } =
        client.get_proposal(GetProposalRequest {}).await?.into_inner();
    let mut proposal = Proposal::try_from(proposal.unwrap_or_default())?;
    if signatures.is_empty() {
        args.digests.set_terms(&mut proposal)?;
    } else if args.digests.read()?.is_some_and(|digests| digests != proposal.terms.package_digests) {
        return Err(CliError::Refused(
            "the plan was already signed with different package digests. Hint: To sign the same digests, \
             leave out --package-digests. Hint: To change the digests, run `liftlock abort` and apply the \
             plan again"
                .to_owned(),
        ));
    }
    review(&proposal)?;
    let mut plans = proposal.plans.iter().cloned().map(PlanView::from);
    let view = PlanAnswerView {
        plan: plans.next(),
        onward: plans.collect(),
        with_details: args.commands,
        ..PlanAnswerView::default()
    };
    output::note(&format!(
        "{}\n{}{}",
        view.table(context.error_paint),
        describe_terms(&proposal),
        signed_by(&signatures)
    ));
    if args.rollback {
        output::note(
            "With --rollback, you allow nodes to undo this plan and to return to their earlier version.",
        );
    }
    let Some(signer) = signer.or_else(|| args.signing.own_signer(context, &signer_keys)) else {
        return if args.confirm.dry_run { Ok(Exit::Done) } else { Err(no_key()) };
    };
    signer.check(&signer_keys).await?;
    if let Some(conduct) =
        newest_rollout(&mut client).await?.and_then(|rollout| rollout.conduct).filter(|_| !args.rollback)
    {
        signer.warn_of_expiry(&conduct.try_into()?);
    }
    if args.confirm.dry_run {
        return Ok(Exit::Done);
    }
    let (purpose, what) = if args.rollback {
        (Purpose::RollBack, "the rollback of this plan")
    } else {
        (Purpose::Raise, "this plan")
    };
    if !args.confirm.yes {
        confirm(format!("Sign {what}? [y/N] ")).await?;
    }
    let request = signer.sign(proposal, purpose).await?;
    context.show(&RolloutView::from(client.approve(request).await?.into_inner()), args.output)
}

impl SignArgs {
    /// Reads the operator's signing key. Returns `None` if `--sign` was not given.
    pub(super) fn signer(&self) -> Result<Option<Signer>, CliError> {
        let valid_for_ms = u64::from(self.valid_for) * 1000;
        self.sign.as_deref().map(|file| Ok(Signer { key: SigningKey::read(file)?, valid_for_ms })).transpose()
    }

    /// The key with which the operator logs in, if it is one of the `accepted` fingerprints.
    pub(super) fn own_signer(&self, context: &CliContext, accepted: &[String]) -> Option<Signer> {
        let key = context.connect_options.own_key().filter(|key| accepted.contains(&key.fingerprint))?;
        Some(Signer { key, valid_for_ms: u64::from(self.valid_for) * 1000 })
    }
}

impl fmt::Display for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key.file.display().fmt(f)
    }
}

impl DigestArgs {
    /// Fails if there are digests, because they mean nothing without a signature.
    pub(super) fn refuse_unsigned(&self) -> Result<(), CliError> {
        match self.package_digests {
            Some(_) => Err(CliError::Usage("--package-digests needs --sign KEY".to_owned())),
            None => Ok(()),
        }
    }

    /// Adds the current time and the package digests to a proposal. Only the first signer of a plan
    /// sets these values.
    pub(super) fn set_terms(&self, proposal: &mut Proposal) -> Result<(), CliError> {
        proposal.terms.proposed_at_ms = SystemClock.unix_ms();
        proposal.terms.package_digests = self.read()?.unwrap_or_default();
        Ok(())
    }

    fn read(&self) -> Result<Option<Vec<String>>, CliError> {
        self.package_digests.as_deref().map(read_digests).transpose()
    }
}

fn read_digests(file: &Path) -> Result<Vec<String>, CliError> {
    let unusable =
        |why: String| CliError::Usage(format!("cannot use the digests in {}. Cause: {why}", file.display()));
    let text = files::read(file)?.ok_or_else(|| CliError::NoFile(file.to_owned()))?;
    let digests = checksums::digests(&text).map_err(unusable)?;
    if !(1..=MAX_DIGESTS).contains(&digests.len()) {
        return Err(unusable(format!(
            "the file lists {} digests, but must list between 1 and {MAX_DIGESTS}",
            digests.len()
        )));
    }
    Ok(digests)
}

impl Signer {
    /// Fails if this signer's key cannot sign, or if no connected agent accepts the key. `accepted`
    /// has the fingerprints of the keys that the agents accept.
    pub(super) async fn check(&self, accepted: &[String]) -> Result<(), CliError> {
        if accepted.contains(&self.key.fingerprint) {
            return self.key.check().await;
        }
        Err(CliError::Refused(format!(
            "no connected agent accepts signatures made with your key {}. Hint: Add it with `liftlock install \
             --add-key KEY`. Hint: Or add it to `keys` under [signing] in /etc/liftlock/agent.toml on the nodes. \
             Then restart liftlock-agent",
            self.key.fingerprint
        )))
    }

    /// Warns if a signature from now would expire before the next maintenance window opens.
    pub(super) fn warn_of_expiry(&self, conduct: &Conduct) {
        let (now, ends) =
            (SystemClock.now(), from_unix_ms(SystemClock.unix_ms().saturating_add(self.valid_for_ms)));
        let opens = openings(&conduct.windows, now).into_iter().map(|opening| opening.opens).min();
        if opens > ends {
            output::note(&format!(
                "warning: your signature expires at {}, but the next maintenance window opens at {}. Hint: Use a \
                 longer --valid-for",
                format_timestamp(ends),
                format_timestamp(opens)
            ));
        }
    }

    /// Signs a proposal, and returns the request that carries the signature to the coordinator. If
    /// the signature is for an upgrade, the caller must first check the proposal with [`review`].
    pub(super) async fn sign(
        &self,
        proposal: Proposal,
        purpose: Purpose,
    ) -> Result<ApproveRequest, CliError> {
        let expires_at_ms = SystemClock.unix_ms().saturating_add(self.valid_for_ms);
        let text = statement(&proposal.root(), purpose, expires_at_ms);
        let pem = self.key.sign(NAMESPACE, &text).await?;
        let signature = Signature { purpose, expires_at_ms, pem };
        Ok(ApproveRequest { terms: Some(proposal.terms.into()), signature: Some(signature.into()) })
    }

    /// Signs the rollback of the current rollout. The caller does not need to call [`review`],
    /// because the first signer has reviewed the plans. Agents refuse to roll back a plan that
    /// nobody has signed.
    pub(super) async fn approve_rollback(&self, client: &mut Client) -> Result<(), CliError> {
        let answer = client.get_proposal(GetProposalRequest {}).await?.into_inner();
        self.check(&answer.signer_keys).await?;
        let proposal = Proposal::try_from(answer.proposal.unwrap_or_default())?;
        client.approve(self.sign(proposal, Purpose::RollBack).await?).await?;
        Ok(())
    }
}

/// Checks a proposal before an operator signs it. Fails if the proposal is invalid, or if the time
/// of its first signature is in the future.
pub(super) fn review(proposal: &Proposal) -> Result<(), CliError> {
    let is_early = proposal.terms.is_from_the_future(SystemClock.unix_ms());
    let early = is_early.then(|| {
        "the plan's first signature is dated in the future. Hint: Compare the clocks of this machine and of \
         the first signer's machine"
            .to_owned()
    });
    match proposal.flaw().or(early) {
        None => Ok(()),
        Some(why) => Err(CliError::Refused(format!("this plan cannot be signed. Cause: {why}"))),
    }
}

/// Describes what a signature covers besides the plans, such as the cluster's CA and the package
/// digests.
pub(super) fn describe_terms(proposal: &Proposal) -> String {
    let terms = &proposal.terms;
    let mut text = format!(
        "The signature is for the cluster with the CA {}.\n",
        printable::line(&terms.cluster_ca.join(", "))
    );
    if !terms.package_digests.is_empty() {
        text.push_str("Nodes install only packages with one of these checksums:\n");
    }
    for digest in &terms.package_digests {
        let _ = writeln!(text, "  {}", printable::line(digest));
    }
    if !terms.invitation_keys.is_empty() {
        text.push_str(
            "Only these machines get the credentials to join the cluster. On each machine, check that \
             `liftlock-agent keys` prints the key shown below:\n",
        );
    }
    for (node, key) in &terms.invitation_keys {
        let _ = writeln!(text, "  {}  {}", printable::line(node), printable::line(key));
    }
    text
}

fn signed_by(signatures: &[v1::SignatureEntry]) -> String {
    let line = |entry: &v1::SignatureEntry| {
        let what = if entry.purpose() == v1::Purpose::RollBack { "rollback" } else { "plan" };
        let validity =
            if entry.expires_at_ms > SystemClock.unix_ms() { "is valid until" } else { "expired at" };
        let until = format_timestamp(from_unix_ms(entry.expires_at_ms));
        printable::line(&format!(
            "{} has signed the {what} with the key {}. The signature {validity} {until}.",
            entry.operator, entry.key
        ))
        .into_owned()
    };
    if signatures.is_empty() {
        "Nobody has signed yet.".to_owned()
    } else {
        signatures.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
