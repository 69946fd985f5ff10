//! `liftlock uninstall`

use clap::Args;
use futures::{StreamExt as _, stream};
use liftlock_proto::v1::{NodeEntry, NodePhase, RolloutPhase};
use liftlock_view::counted;
use liftlock_view::rollout::RolloutView;

use super::machines::{Machine, MachineArgs, Site};
use super::{AT_ONCE, Failures, agents, coordinator, ending, grouped, show};
use crate::cli::CliContext;
use crate::cli::confirm::{ConfirmArgs, confirm};
use crate::cli::connect::{self, Client, newest_rollout};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output;

/// Options of `uninstall`.
#[derive(Debug, Args)]
pub struct UninstallArgs {
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    machines: MachineArgs,
}

pub(crate) async fn run(context: &CliContext, args: UninstallArgs) -> Result<Exit, CliError> {
    args.confirm.check()?;
    let site = args.machines.survey().await?;
    let has_agent = |machine: &&Machine| machine.state.has_agent || machine.state.enrolled.is_some();
    let agents: Vec<_> = site
        .nodes
        .iter()
        .filter_map(|node| Some((&node.name, node.machine.as_ref().ok().filter(has_agent)?)))
        .collect();
    let mut failures: Failures = site
        .nodes
        .iter()
        .filter_map(|node| Some((node.name.clone(), node.machine.as_ref().err()?.clone())))
        .collect();
    // An agent that has not enrolled cannot hold a lease, so its removal needs no coordinator.
    let is_enrolled = agents.iter().any(|(_, machine)| machine.state.enrolled.is_some());
    let (mut client, known) = if is_enrolled { Some(log_in(context, &site).await?) } else { None }.unzip();
    refuse_rollout(client.as_mut()).await?;
    let is_left =
        |entry: &NodeEntry| entry.connected && site.nodes.iter().all(|node| node.name.as_str() != entry.name);
    let is_needed = site.is_partial || known.iter().flatten().any(is_left);
    let own = site.coordinator().filter(|machine| machine.state.has_coordinator && !is_needed);
    let mut work =
        grouped(agents.iter().map(|(name, _)| (*name, "remove the agent and its certificate".to_owned())));
    work.extend(own.map(|machine| format!("coordinator on {}: remove it", machine.host)));
    show(&work, &failures)?;
    if own.is_none() && client.is_some() {
        let why = if is_needed { "other agents need it" } else { "no --on HOST names its machine" };
        output::note(&format!("The coordinator stays, because {why}."));
    }
    if work.is_empty() || args.confirm.dry_run {
        return ending(&failures, "Nothing was removed.");
    }
    if !args.confirm.yes {
        confirm("Remove these? [y/N] ".to_owned()).await?;
        refuse_rollout(client.as_mut()).await?;
    }
    let remove = async |(name, machine): &(_, &Machine)| {
        let removed = site.ssh.run(&machine.host, &["remove", agents::PACKAGE], &[]).await;
        removed
            .map(|_| output::note(&format!("{name}: removed the agent")))
            .err()
            .map(|why| (Clone::clone(*name), why))
    };
    let failed: Vec<_> = stream::iter(&agents).map(remove).buffer_unordered(AT_ONCE).collect().await;
    failures.extend(failed.into_iter().flatten());
    // The next run needs the coordinator to rule out a lease.
    if let Some(machine) = own.filter(|_| failures.is_empty()) {
        let failed = |why| {
            CliError::Failed(format!("cannot remove the coordinator from {}. Cause: {why}", machine.host))
        };
        site.ssh.run(&machine.host, &["remove", "liftlock"], &[]).await.map_err(failed)?;
        // The login may be for another coordinator, which then still answers.
        let options = context.connect_options.stored();
        if options.connect().await.is_err_and(|error| error.exit() == Exit::Unreachable) {
            connect::forget(options.folder()?)?;
        }
        output::note("coordinator: removed it. Its history and its CA stay in /var/lib/liftlock-coordinator");
    }
    ending(
        &failures,
        &format!("Removed {}. The backups stay in /etc/kubernetes/tmp.", counted(agents.len(), "agent")),
    )
}

async fn log_in(context: &CliContext, site: &Site) -> Result<(Client, Vec<NodeEntry>), CliError> {
    coordinator::logged_in(&context.connect_options, site).await?.ok_or_else(|| {
        CliError::Refused(
            "only the coordinator knows whether a node holds a lease, but you are not logged in. Hint: Run \
             `liftlock install` or `liftlock login` first"
                .to_owned(),
        )
    })
}

/// A rollout that has not ended can grant a lease at any moment.
async fn refuse_rollout(client: Option<&mut Client>) -> Result<(), CliError> {
    let Some(client) = client else { return Ok(()) };
    let Some(rollout) = newest_rollout(client).await?.map(RolloutView::from) else { return Ok(()) };
    let why = match rollout.nodes.iter().find(|node| node.phase == NodePhase::Leased) {
        Some(node) => format!("{} holds a lease", node.name),
        None if rollout.ended_at.is_none() || rollout.phase == RolloutPhase::BetweenStops => {
            format!("the rollout of plan {} has not ended", rollout.plan)
        }
        None => return Ok(()),
    };
    Err(CliError::Refused(format!(
        "{why}. Hint: Wait for the end of the rollout, or end it with `liftlock abort`"
    )))
}
