//! `liftlock etcd restore`

use clap::{Args, Subcommand, ValueEnum};
use liftlock_core::restoration::{Loss, Situation, Snapshot};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{DescribeEtcd, ListBackups, ListNodesRequest, RehearseSnapshot};
use liftlock_view::counted;
use liftlock_view::restoration::RestorationView;
use liftlock_view::time::{format_timestamp, from_unix_ms};

use crate::cli::CliContext;
use crate::cli::ask::{answer, ask};
use crate::cli::connect::{Client, newest_rollout};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};

/// Options of `etcd`.
#[derive(Debug, Args)]
pub struct EtcdArgs {
    #[command(subcommand)]
    verb: EtcdVerb,
}

#[derive(Debug, Subcommand)]
enum EtcdVerb {
    /// Show the commands that restore etcd from a backup.
    ///
    /// The commands are only printed, not run. First, the agent that has the backup verifies the
    /// backup and tests a restore from it. A restore loses everything that was written to etcd
    /// after the backup. Accept this loss with `--accept data-loss`.
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
struct RestoreArgs {
    #[command(flatten)]
    scope: Scope,
    /// Use a backup of this control plane [default: the control plane with the newest backup].
    #[arg(long, value_name = "NODE")]
    from: Option<NodeName>,
    /// The backup's name, as `liftlock backups list` shows it [default: the newest complete backup
    /// with an etcd snapshot].
    #[arg(long, value_name = "BACKUP")]
    backup: Option<String>,
    /// Accept the loss of everything that was written to etcd after the backup.
    #[arg(long, value_enum, value_name = "NAME")]
    accept: Vec<Accepted>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Scope {
    /// Print the commands that remove the etcd member on NODE and add it again. No backup is
    /// needed, because the member copies its data from the other members. If the other members have
    /// no quorum, use --cluster instead.
    #[arg(long, value_name = "NODE")]
    node: Option<NodeName>,
    /// Print the commands that restore every etcd member from one snapshot.
    #[arg(long)]
    cluster: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Accepted {
    /// A restore loses all writes to etcd that are newer than the snapshot.
    DataLoss,
}

pub(crate) async fn run(context: &CliContext, args: EtcdArgs) -> Result<Exit, CliError> {
    match args.verb {
        EtcdVerb::Restore(args) => restore(context, args).await,
    }
}

async fn restore(context: &CliContext, args: RestoreArgs) -> Result<Exit, CliError> {
    let mut client = context.connect_options.connect().await?;
    let situation = situation(&mut client).await?;
    if let Some(node) = &args.scope.node
        && !situation.members.iter().any(|member| member.node == *node)
    {
        return Err(CliError::NotFound(format!(
            "{node} runs no etcd member. Hint: Give the name of a control plane. `liftlock nodes` shows the \
             role of each node"
        )));
    }
    if let Some(node) = &args.scope.node
        && situation.members.len() > 1
    {
        if !situation.others_are_a_quorum(node) {
            return Err(CliError::Refused(format!(
                "cannot restore {node} on its own. Cause: the other etcd members have no quorum, so {node} \
                 cannot rejoin them. Note: Restoring {node} alone from a snapshot would start a second etcd \
                 cluster. Hint: Restore all members with --cluster"
            )));
        }
        let stages = situation.replace(node).unwrap_or_default();
        context.show(&RestorationView::replacement(node, stages), args.output)?;
        let why = format!(
            "the other etcd members are healthy and have newer data. Hint: Run the commands above, which \
             remove the member on {node} and add it again. The new member then copies the data from the \
             other members"
        );
        if args.from.is_some() || args.backup.is_some() || !args.accept.is_empty() {
            return Err(CliError::Refused(format!("cannot restore {node} from a snapshot. Cause: {why}")));
        }
        output::note(&format!("You need no snapshot, because {why}"));
        return Ok(Exit::Done);
    }
    let backup = choose(&mut client, &situation, &args).await?;
    let snapshot = rehearse(&mut client, &backup).await?;
    let loss = situation.loss(snapshot.revision);
    let description = describe_loss(loss, &snapshot);
    if loss != Loss::Nothing && !args.accept.contains(&Accepted::DataLoss) {
        return Err(CliError::Refused(format!(
            "{description} Hint: To accept this loss, give --accept data-loss"
        )));
    }
    let stages = situation.restore(&snapshot);
    context.show(&RestorationView::restore(&backup.name, &snapshot, loss, description, stages), args.output)
}

fn describe_loss(loss: Loss, snapshot: &Snapshot) -> String {
    let Snapshot { revision, taken_at, .. } = snapshot;
    match loss {
        Loss::Nothing => {
            format!("Nothing was written after the snapshot (revision {revision}, {taken_at}).")
        }
        Loss::Revisions(count) => format!(
            "The restore discards everything that was written after the snapshot (revision {revision}, \
             {taken_at}). You lose {}.",
            counted(count, "revision")
        ),
        Loss::AnotherHistory => format!(
            "The restore discards all data of the running etcd. The snapshot (revision {revision}, \
             {taken_at}) has a higher revision than the running etcd. It may be from another cluster, or \
             from before an earlier restore."
        ),
        Loss::RestoredSince => format!(
            "The restore discards everything that was written after the snapshot (revision {revision}, \
             {taken_at}). Liftlock cannot count these writes, because an earlier restore has changed etcd's \
             revision counter."
        ),
        Loss::Unknown => format!(
            "The restore discards everything that was written after the snapshot (revision {revision}, \
             {taken_at}). Liftlock cannot count these writes, because no etcd member answers."
        ),
    }
}

/// A backup that contains a snapshot of etcd.
struct Backup {
    node: NodeName,
    name: String,
    taken_at_ms: u64,
}

/// Finds the backup that the user named. If the user named none, finds the newest complete backup
/// that has an etcd snapshot.
async fn choose(client: &mut Client, situation: &Situation, args: &RestoreArgs) -> Result<Backup, CliError> {
    let mut newest: Option<Backup> = None;
    let mut failures = Vec::new();
    let members = situation.members.iter().map(|member| &member.node);
    for node in members.filter(|node| args.from.as_ref().is_none_or(|from| from == *node)) {
        let backups = match ask(client, node, Kind::ListBackups(ListBackups {}), answer!(Backups)).await {
            Ok(backups) => backups.backups,
            Err(error) => {
                let why = error.unlabelled();
                failures.push(format!(". Also: cannot list the backups on {node}. Cause: {why}"));
                continue;
            }
        };
        for entry in backups {
            let wanted =
                args.backup.as_ref().map_or(entry.whole && entry.etcd_snapshot, |name| *name == entry.name);
            if wanted && newest.as_ref().is_none_or(|newest| newest.taken_at_ms < entry.taken_at_ms) {
                newest =
                    Some(Backup { node: node.clone(), name: entry.name, taken_at_ms: entry.taken_at_ms });
            }
        }
    }
    newest.ok_or_else(|| {
        let failures = failures.concat();
        CliError::NotFound(match &args.backup {
            Some(name) => format!(
                "found no backup {name} on the control planes. Hint: `liftlock backups list NODE` shows the \
                 backups of a node{failures}"
            ),
            None => format!(
                "found no complete backup with a snapshot of etcd on the control planes. Hint: `liftlock \
                 backups list NODE` shows the backups of a node{failures}"
            ),
        })
    })
}

async fn rehearse(client: &mut Client, backup: &Backup) -> Result<Snapshot, CliError> {
    let asked = Kind::RehearseSnapshot(RehearseSnapshot { backup: backup.name.clone() });
    let rehearsal = ask(client, &backup.node, asked, answer!(Rehearsal)).await?;
    output::note(&format!(
        "Verified the backup {} on {} and tested its restore with {}. The snapshot is at revision {} and \
         contains {}.",
        backup.name,
        backup.node,
        rehearsal.with,
        rehearsal.revision,
        counted(rehearsal.keys, "key")
    ));
    Ok(Snapshot {
        node: backup.node.clone(),
        path: rehearsal.path,
        revision: rehearsal.revision,
        taken_at: format_timestamp(from_unix_ms(rehearsal.taken_at_ms)),
        without_kube_proxy: rehearsal.without_kube_proxy,
    })
}

/// Asks every control plane about its etcd member. Fails if any control plane does not answer. A
/// restore must include every member, because a skipped member would keep its old data.
async fn situation(client: &mut Client) -> Result<Situation, CliError> {
    let nodes = client.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
    let control_plane = |entry: &v1::NodeEntry| {
        let reported = entry.facts.as_ref().is_some_and(|facts| facts.control_plane);
        reported || entry.cluster_node.as_ref().is_some_and(|node| node.control_plane)
    };
    let newest = newest_rollout(client).await?.and_then(|rollout| rollout.plan?.policy);
    let mut situation = Situation {
        members: Vec::new(),
        workers: Vec::new(),
        running: None,
        ignore_preflight_errors: newest.map_or_default(|policy| policy.ignore_preflight_errors),
    };
    for entry in nodes {
        let node: NodeName = entry.name.parse().map_err(|_| CliError::OtherVersion)?;
        if !control_plane(&entry) {
            situation.workers.push(node);
            continue;
        }
        let etcd = ask(client, &node, Kind::DescribeEtcd(DescribeEtcd {}), answer!(Etcd)).await?;
        if !etcd.manifest_failure.is_empty() {
            return Err(CliError::Agent(format!(
                "cannot read the settings of the etcd member on {node}. Cause: {}",
                etcd.manifest_failure
            )));
        }
        situation.add(node, etcd);
    }
    if situation.members.is_empty() {
        return Err(CliError::NotFound(
            "the coordinator does not know of any control-plane node. Hint: See `liftlock nodes`".to_owned(),
        ));
    }
    Ok(situation)
}
