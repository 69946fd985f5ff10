//! `liftlock upgrade-agents [NODE…]`
//!
//! This command does not store its progress. If you run it again after an interruption, it checks
//! which agents still need the upgrade. The coordinator upgrades the next agent only after all
//! previously upgraded agents have reconnected.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use liftlock_core::agent_upgrade::{Agent, AgentState, next};
use liftlock_proto::name::NodeName;
use liftlock_proto::packages::is_version;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{
    AskRequest, Asked, DescribeAgentPackage, ListNodesRequest, NodeEntry, UpgradeAgent,
};
use liftlock_view::agents::AgentsView;
use liftlock_view::{View as _, counted};
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::cli::CliContext;
use crate::cli::ask::{answer, ask};
use crate::cli::confirm::{ConfirmArgs, confirm, dry_run_help};
use crate::cli::connect::Client;
use crate::cli::duration::parse_seconds;
use crate::cli::error::{CliError, is_connection_lost};
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};

/// How many agents look for newer packages at the same time.
const MAX_CONCURRENT_AGENTS: usize = 32;

/// The advice that is printed if no node's repositories offer a newer package of the agent.
const NOTHING_OFFERED: &str = "The nodes' package repositories have no newer version of liftlock-agent. \
     Build a newer package with `deploy/package` in Liftlock's source code, and add it to the repositories. \
     Or copy the package to each node, and run `apt install ./liftlock-agent_*.deb` or `dnf install \
     ./liftlock-agent-*.rpm` there.";

/// How often the command checks an agent's version while it waits for the agent to restart.
const PAUSE: Duration = Duration::from_secs(1);

/// Options of `upgrade-agents`.
#[derive(Debug, Args)]
#[command(mut_args(|option| dry_run_help(option, "Show which agents would be upgraded, and upgrade none")))]
pub struct UpgradeAgentsArgs {
    /// Upgrade the agents of these nodes, in the given order [default: every node with an agent].
    #[arg(value_name = "NODE", value_delimiter = ',')]
    nodes: Vec<NodeName>,
    /// Version of the package liftlock-agent, such as 0.2.0 [default: the version that each node's
    /// package manager would install].
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// How long to wait until an upgraded agent is connected again. If it does not connect in time,
    /// no other agent is upgraded.
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = parse_seconds)]
    timeout: u32,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: UpgradeAgentsArgs) -> Result<Exit, CliError> {
    args.confirm.check()?;
    let mut client = context.connect_options.connect().await?;
    let known = client.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
    let nodes = if args.nodes.is_empty() { with_agents(&known)? } else { args.nodes };
    let wanted = args.to.unwrap_or_default().trim_start_matches('v').to_owned();
    let mut agents = check_for_upgrades(&client, nodes, &wanted).await?;
    for agent in agents.iter_mut().filter(|agent| agent.version.is_empty()) {
        agent.version = running_version(&known, &agent.node);
    }
    let is_refused = same_reason(&agents).is_some();
    if let Some(why) = same_reason(&agents).filter(|_| !args.confirm.dry_run) {
        return Err(CliError::Refused(why.to_owned()));
    }
    let due = agents.iter().filter(|agent| matches!(agent.state, AgentState::Outdated(_))).count();
    if due > 0 && !args.confirm.dry_run {
        output::note(AgentsView::from(agents.as_slice()).table(context.error_paint).trim_end());
        if !args.confirm.yes {
            confirm(format!("Upgrade {}? [y/N] ", counted(due, "agent"))).await?;
        }
        upgrade_all(&mut client, &mut agents, Duration::from_secs(args.timeout.into())).await;
    }
    context.show(&AgentsView::from(agents.as_slice()), args.output)?;
    if wanted.is_empty() && agents.iter().all(|agent| agent.state == AgentState::Current) {
        output::note(NOTHING_OFFERED);
    }
    let is_left = |agent: &Agent| matches!(agent.state, AgentState::Skipped(_) | AgentState::Failed(_));
    Ok(if is_refused {
        Exit::Refused
    } else if agents.iter().any(is_left) {
        Exit::Error
    } else {
        Exit::Done
    })
}

/// The nodes whose agents have a certificate.
fn with_agents(known: &[NodeEntry]) -> Result<Vec<NodeName>, CliError> {
    let enrolled = known.iter().filter(|entry| entry.enrolled && !entry.revoked);
    let nodes: Vec<NodeName> = enrolled.filter_map(|entry| entry.name.parse().ok()).collect();
    if nodes.is_empty() {
        return Err(CliError::NotFound("no node has an agent yet. Hint: See `liftlock nodes`".to_owned()));
    }
    Ok(nodes)
}

/// The version that a node's agent has reported; empty if it has not reported any.
fn running_version(known: &[NodeEntry], node: &NodeName) -> String {
    let entry = known.iter().find(|entry| entry.name == node.as_str());
    let facts = entry.and_then(|entry| entry.facts.as_ref());
    facts.map_or_default(|facts| facts.agent_version.clone())
}

/// If all agents are skipped for the same reason, returns this reason. Otherwise returns `None`.
fn same_reason(agents: &[Agent]) -> Option<&str> {
    let AgentState::Skipped(first) = &agents.first()?.state else { return None };
    let is_same = |agent: &Agent| matches!(&agent.state, AgentState::Skipped(why) if why == first);
    agents.iter().all(is_same).then_some(first.as_str())
}

/// Asks the agents on `nodes` whether their package managers offer a newer agent package. If
/// `wanted` is not empty, looks only for that version.
async fn check_for_upgrades(
    client: &Client,
    mut nodes: Vec<NodeName>,
    wanted: &str,
) -> Result<Vec<Agent>, CliError> {
    let mut seen = BTreeSet::new();
    nodes.retain(|node| seen.insert(node.clone()));
    let each = stream::iter(nodes).map(|node| check_for_upgrade(client.clone(), node, wanted.to_owned()));
    each.buffered(MAX_CONCURRENT_AGENTS).try_collect().await
}

async fn check_for_upgrade(mut client: Client, node: NodeName, wanted: String) -> Result<Agent, CliError> {
    let question = DescribeAgentPackage { refresh: true, version: wanted.clone() };
    let asked = Kind::DescribeAgentPackage(question);
    let (version, state) = match ask(&mut client, &node, asked, answer!(AgentPackage)).await {
        Ok(package) if !package.offered.is_empty() => {
            (package.installed, AgentState::Outdated(package.offered))
        }
        Ok(package) if wanted.is_empty() || is_version(&package.installed, &wanted) => {
            (package.installed, AgentState::Current)
        }
        Ok(package) => {
            let why = format!(
                "cannot upgrade the agent from {} to {wanted}. Hint: Check that {wanted} is a newer version \
                 and is in the node's package repository",
                package.installed
            );
            (package.installed, AgentState::Skipped(why))
        }
        Err(CliError::UnknownQuestion(_)) => {
            let why = format!(
                "the agent on {node} is too old to upgrade itself. Hint: Copy the new package to \
                 {node}. Then run `apt install ./liftlock-agent_*.deb` or `dnf install \
                 ./liftlock-agent-*.rpm` there"
            );
            (String::new(), AgentState::Skipped(why))
        }
        Err(CliError::Refused(why) | CliError::Agent(why)) => (String::new(), AgentState::Skipped(why)),
        Err(error) => return Err(error),
    };
    Ok(Agent { node, version, state })
}

/// Upgrades one agent after the other, until one fails.
async fn upgrade_all(client: &mut Client, agents: &mut [Agent], limit: Duration) {
    while let Some((agent, version)) = next(agents) {
        output::note(&format!("{}: installing version {version} of the agent", agent.node));
        match upgrade(client, &agent.node, &version, limit).await {
            Ok(()) => {
                output::note(&format!("{}: the agent is connected with version {version}", agent.node));
                agent.version = version;
                agent.state = AgentState::Upgraded;
            }
            Err(error) => agent.state = AgentState::Failed(error.to_string()),
        }
    }
}

/// Upgrades an agent, and waits until it is connected with the new version.
async fn upgrade(
    client: &mut Client,
    node: &NodeName,
    version: &str,
    limit: Duration,
) -> Result<(), CliError> {
    let kind = Kind::UpgradeAgent(UpgradeAgent { version: version.to_owned() });
    let request = AskRequest { node: node.to_string(), asked: Some(Asked { kind: Some(kind) }) };
    match client.ask(request).await {
        // A timeout or a broken connection does not mean that the upgrade failed. The request times
        // out if the package installation restarts the agent before the agent has answered. The
        // connection breaks if the coordinator stops. In that case the agent still continues its
        // upgrade.
        Err(status) if status.code() == Code::DeadlineExceeded || is_connection_lost(&status) => {}
        answered => drop(answered?),
    }
    let mut seen = String::new();
    let back = async {
        loop {
            let asked = Kind::DescribeAgentPackage(DescribeAgentPackage::default());
            seen = match ask(client, node, asked, answer!(AgentPackage)).await {
                Ok(package) if package.installed == version => return,
                Ok(package) => format!(". Last state: the agent still has version {}", package.installed),
                Err(error) => format!(". Last state: {}", error.quotable()),
            };
            sleep(PAUSE).await;
        }
    };
    let waited = timeout(limit, back).await;
    waited.map_err(|_elapsed| {
        CliError::Agent(format!(
            "the agent did not report the new version {version} within {} s{seen}. Hint: To find out why, \
             run `journalctl -u liftlock-agent` on {node}. Repair this agent before you upgrade the others",
            limit.as_secs()
        ))
    })
}
