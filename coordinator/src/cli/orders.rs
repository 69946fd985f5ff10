//! The commands that change the current rollout: `liftlock pause`, `resume`, `abort`, `retry`,
//! `rollback` and `edit`. Each command prints the changed rollout. `resume`, `abort`, `retry` and
//! `rollback` first show what they will do, and ask for confirmation if there is a terminal.

use clap::Args;
use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{OnFailure, PlanKind, Policy};
use liftlock_proto::v1::preview_request::Order;
use liftlock_proto::v1::{
    AbortRequest, DrainOptions, EditRequest, GetProposalRequest, GetRequest, NodePhase, PauseRequest,
    PreviewRequest, Purpose, ResumeRequest, RetryRequest, RollbackRequest, Rollout, RolloutNode,
    SignatureEntry,
};
use liftlock_view::format::Format;
use liftlock_view::paint::Paint;
use liftlock_view::preview::{Preview, question, reminder};
use liftlock_view::rollout::RolloutView;
use tonic::{Code, Response, Status};

use crate::cli::approve::SignArgs;
use crate::cli::confirm::{ConfirmArgs, can_ask, confirm};
use crate::cli::connect::Client;
use crate::cli::document::{self, DocumentArgs};
use crate::cli::duration::parse_seconds;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};
use crate::cli::{CliContext, rollback_check, target};

/// Options of `resume`, `abort`, `retry` and `rollback`.
#[derive(Debug, Args)]
pub struct OrderArgs {
    /// Do not ask for confirmation. If there is no terminal, the command does not ask, even without
    /// this option.
    #[arg(short, long)]
    yes: bool,
    /// Show what the command would do, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `pause`.
#[derive(Debug, Args)]
pub struct PauseArgs {
    /// Why you pause the rollout. The status and the history show it.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `retry`.
#[derive(Debug, Args)]
pub struct RetryArgs {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    drain: DrainArgs,
}

/// The options that `retry` adds to the drain of its node.
#[derive(Debug, Args)]
#[command(next_help_heading = "Drain of this node")]
struct DrainArgs {
    /// Another time limit for the drain, and for the recovery of the node's workloads.
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    drain_timeout: Option<u32>,
    /// Delete this node's pods that no controller would recreate.
    #[arg(long)]
    delete_unmanaged_pods: bool,
    /// Delete this node's pods that have emptyDir volumes, with their data.
    #[arg(long)]
    delete_empty_dir_data: bool,
    /// With `force`, delete the pods that still cannot be evicted at the time limit.
    #[arg(long, value_name = "WHAT", value_parser = ["force"], ignore_case = true)]
    on_blocked: Option<String>,
    /// Evict this node's pods at once, and do not wait until their workloads have recovered.
    #[arg(long)]
    plain_drain: bool,
}

/// The argument that selects a node. The user can write either `NODE` or `--node NODE`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Target {
    /// The node to retry, such as a node that failed or was rolled back.
    #[arg(value_name = "NODE")]
    node: Option<NodeName>,
    /// The node to retry. This option is an alternative to the argument NODE.
    #[arg(long = "node", value_name = "NODE")]
    named: Option<NodeName>,
}

/// Options of `rollback`.
#[derive(Debug, Args)]
pub struct RollbackArgs {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    signing: SignArgs,
    /// With `data-loss`, roll the cluster back even if the earlier API server cannot read all data.
    /// With `api-outage`, roll control planes back even if etcd has no quorum while they restart.
    #[arg(long, value_name = "NAME", value_parser = ["data-loss", "api-outage"], value_delimiter = ',', ignore_case = true)]
    accept: Vec<String>,
}

/// With a node or `--cluster`, `undo` is another name for `rollback`, as in Liftlock 0.1.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(super) struct OldUndoArgs {
    #[arg(hide = true)]
    node: Option<NodeName>,
    #[arg(hide = true, long = "node")]
    named: Option<NodeName>,
    #[arg(hide = true, long)]
    cluster: bool,
}

impl OldUndoArgs {
    /// Takes the argument if it is a version, as in `undo v1.35.3`. `--node` can still name such a node.
    pub(super) fn take_version(&mut self) -> Option<target::Target> {
        let version =
            self.node.as_ref()?.as_str().parse().ok().filter(|one| *one != target::Target::Latest)?;
        self.node = None;
        Some(version)
    }

    pub(super) fn is_given(&self) -> bool {
        self.cluster || self.node.is_some() || self.named.is_some()
    }

    pub(super) fn with(
        self,
        confirm: ConfirmArgs,
        output: OutputArgs,
        signing: SignArgs,
        accept: Vec<String>,
    ) -> RollbackArgs {
        let Self { node, named, cluster } = self;
        let order = OrderArgs { yes: confirm.yes, dry_run: confirm.dry_run, output };
        RollbackArgs { scope: Scope { node, named, cluster }, order, signing, accept }
    }
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Scope {
    /// The node to roll back. Before you roll back a control plane, roll back all nodes that were
    /// upgraded after it.
    #[arg(value_name = "NODE")]
    node: Option<NodeName>,
    /// The node to roll back. This option is an alternative to the argument NODE.
    #[arg(long = "node", value_name = "NODE")]
    named: Option<NodeName>,
    /// Roll back every node that the rollout changed, one at a time, starting with the node that
    /// was changed last.
    #[arg(long)]
    cluster: bool,
}

/// Options of `edit`.
#[derive(Debug, Args)]
pub struct EditArgs {
    #[command(flatten)]
    document: DocumentArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn pause(context: &CliContext, args: PauseArgs) -> Result<Exit, CliError> {
    let request = PauseRequest { reason: args.reason.unwrap_or_default() };
    show(context, context.connect_options.connect().await?.pause(request).await?, args.output)
}

pub(crate) async fn resume(context: &CliContext, args: OrderArgs) -> Result<Exit, CliError> {
    args.carry_out(context, Order::Resume(ResumeRequest {}), None).await
}

pub(crate) async fn abort(context: &CliContext, args: OrderArgs) -> Result<Exit, CliError> {
    args.carry_out(context, Order::Abort(AbortRequest {}), None).await
}

pub(crate) async fn retry(context: &CliContext, args: RetryArgs) -> Result<Exit, CliError> {
    let RetryArgs { target: Target { node, named }, order, drain } = args;
    let drain = Some(DrainOptions {
        timeout_seconds: drain.drain_timeout,
        delete_unmanaged_pods: drain.delete_unmanaged_pods,
        delete_empty_dir_data: drain.delete_empty_dir_data,
        force: drain.on_blocked.is_some(),
        plain: drain.plain_drain,
    });
    let request = RetryRequest { node: node.or(named).map_or_default(String::from), drain };
    order.carry_out(context, Order::Retry(request), None).await
}

pub(crate) async fn rollback(context: &CliContext, args: RollbackArgs) -> Result<Exit, CliError> {
    let RollbackArgs { scope: Scope { node, named, cluster }, order, signing, accept } = args;
    let accepts = |name: &str| accept.iter().any(|gate| gate.eq_ignore_ascii_case(name));
    let request = RollbackRequest {
        node: node.or(named).map_or_default(String::from),
        accept_api_outage: accepts("api-outage"),
    };
    if cluster && !accepts("data-loss") {
        let mut client = context.connect_options.connect().await?;
        // A rollback that the coordinator refuses needs no rehearsal.
        preview(&mut client, &Order::Rollback(request.clone()), Paint::OFF).await?;
        rollback_check::require_readable_data(&mut client).await?;
    }
    order.carry_out(context, Order::Rollback(request), Some(&signing)).await?;
    if !order.dry_run {
        output::note("`liftlock status --watch` follows the rollback.");
    }
    Ok(Exit::Done)
}

pub(crate) async fn edit(context: &CliContext, args: EditArgs) -> Result<Exit, CliError> {
    let wanted = document::request(args.document.read()?);
    let request =
        EditRequest { to_version: wanted.to_version, policy: wanted.policy, conduct: wanted.conduct };
    let has_checks = super::older_coordinator::needs_sparing(None, request.conduct.as_ref());
    let answer = context.connect_options.connect().await?.edit(request).await?;
    if has_checks && !super::older_coordinator::needs_sparing(None, answer.get_ref().conduct.as_ref()) {
        return Err(super::older_coordinator::too_old());
    }
    show(context, answer, args.output)
}

fn show(context: &CliContext, answer: Response<Rollout>, args: OutputArgs) -> Result<Exit, CliError> {
    context.show(&RolloutView::from(answer.into_inner()), args)
}

impl OrderArgs {
    /// Runs `order`, which is a command such as `abort` or `retry`. The function first prints a
    /// preview to standard error, and asks for confirmation if there is a terminal. If the command
    /// is a rollback and there is a key, the function signs the rollback. It then sends the
    /// command to the coordinator and prints the rollout. Fails if the coordinator refuses.
    async fn carry_out(
        &self,
        context: &CliContext,
        order: Order,
        signing: Option<&SignArgs>,
    ) -> Result<Exit, CliError> {
        let mut signer = signing.map(SignArgs::signer).transpose()?.flatten();
        let mut client = context.connect_options.connect().await?;
        output::note(preview(&mut client, &order, context.error_paint).await?.trim_end());
        if let (Order::Rollback(request), Some(signing), None) = (&order, signing, &signer)
            && let Some(accepted) = keys_needed(&mut client, &request.node).await?
        {
            signer = signing.own_signer(context, &accepted);
            output::note(&match &signer {
                Some(signer) => format!("You sign the rollback with {signer}."),
                None => UNSIGNED.to_owned(),
            });
        }
        match (self.dry_run, self.output.output) {
            (true, Format::Table) => return Ok(Exit::Done),
            (true, _) => {
                return show(
                    context,
                    client.preview(PreviewRequest { order: Some(order) }).await?,
                    self.output,
                );
            }
            (false, _) => {}
        }
        if !self.yes && can_ask() {
            confirm(format!("{} [y/N] ", question(&order))).await?;
        }
        if let Some(signer) = signer {
            signer.approve_rollback(&mut client).await?;
        }
        show(context, send_order(&mut client, order).await?, self.output)
    }
}

const UNSIGNED: &str = "warning: this rollback will stop at the first upgraded node, because an operator must sign it. \
                        Hint: Add --sign KEY. Hint: Or first run `liftlock approve --rollback --sign KEY`";

/// If the rollback of `node` lacks a signature, returns the keys that can give it. An empty `node`
/// stands for the whole cluster.
async fn keys_needed(client: &mut Client, node: &str) -> Result<Option<Vec<String>>, CliError> {
    let rollout = client.get(GetRequest::default()).await?.into_inner();
    let policy = Policy::try_from(rollout.plan.and_then(|plan| plan.policy).unwrap_or_default())?;
    let ends_as_done = matches!(policy.kind, PlanKind::Undo { .. } | PlanKind::Maintenance(_));
    let is_undone = |one: &RolloutNode| {
        (one.phase() == NodePhase::Raised || (one.phase() == NodePhase::Done && ends_as_done))
            && (node.is_empty() || one.name == node)
    };
    if !rollout.nodes.iter().any(is_undone) {
        return Ok(None);
    }
    // A coordinator that knows no signatures has no proposal.
    let Ok(answer) = client.get_proposal(GetProposalRequest {}).await.map(Response::into_inner) else {
        return Ok(None);
    };
    let covers = |entry: &SignatureEntry| {
        entry.expires_at_ms > SystemClock.unix_ms()
            && (entry.purpose() == Purpose::RollBack || policy.on_failure == OnFailure::RollBackCluster)
    };
    Ok(Some(answer.signer_keys).filter(|keys| !keys.is_empty() && !answer.signatures.iter().any(covers)))
}

/// Sends `order` to the coordinator. Returns the rollout as it is afterwards.
pub(super) async fn send_order(client: &mut Client, order: Order) -> Result<Response<Rollout>, Status> {
    match order {
        Order::Resume(request) => client.resume(request).await,
        Order::Abort(request) => client.abort(request).await,
        Order::Retry(request) => client.retry(request).await,
        Order::Rollback(request) => client.rollback(request).await,
    }
}

/// Asks the coordinator what `order` will do. Fails if the coordinator would refuse `order`.
pub(super) async fn preview(client: &mut Client, order: &Order, paint: Paint) -> Result<String, CliError> {
    let answer = client.preview(PreviewRequest { order: Some(order.clone()) }).await;
    let text = preview_text(order, answer, paint)?;
    if !matches!(order, Order::Retry(_)) {
        return Ok(text);
    }
    let now = RolloutView::from(client.get(GetRequest::default()).await?.into_inner());
    Ok(reminder(order, &now, paint) + &text)
}

fn preview_text(
    order: &Order,
    answer: Result<Response<Rollout>, Status>,
    paint: Paint,
) -> Result<String, CliError> {
    let preview = match answer {
        Ok(rollout) => Preview::try_from(rollout.into_inner())?,
        Err(status) if status.code() == Code::Unimplemented => {
            return Ok("The coordinator's version of Liftlock is too old to show a preview of this command."
                .to_owned());
        }
        Err(status) => return Err(status.into()),
    };
    preview.text(order, paint).map_err(CliError::Refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abort_works_with_an_older_coordinator() {
        let preview = |status| preview_text(&Order::Abort(AbortRequest {}), Err(status), Paint::OFF);
        assert!(preview(Status::unimplemented("")).unwrap().contains("too old"));
        assert_eq!(preview(Status::permission_denied("no")).unwrap_err().exit(), Exit::NotPermitted);
    }
}
