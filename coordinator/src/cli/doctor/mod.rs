//! `liftlock doctor [NODE]`

use std::time::Duration;

use clap::Args;
use futures::StreamExt as _;
use futures::stream;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{
    Check, CheckCoordinatorRequest, CheckCoordinatorResponse, CheckMachine, Checkup, ListNodesRequest,
    NodeEntry,
};
use liftlock_view::doctor::{CheckView, Component, DoctorView};
use tokio::time::timeout;
use tonic::Code;

use crate::cli::CliContext;
use crate::cli::ask::{answer, ask};
use crate::cli::connect::{Client, ConnectOptions};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;

mod clocks;
mod connection;
pub(super) mod machine;
mod nodes;

use clocks::Exchange;

/// How long an agent may take for its checks.
const AGENT_TIMEOUT: Duration = Duration::from_mins(1);

/// How many agents are asked at the same time.
const MAX_CONCURRENT_AGENTS: usize = 32;

/// Options of `doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Check only this node and its agent [default: the whole installation].
    #[arg(value_name = "NODE")]
    node: Option<NodeName>,
    /// Also list the checks that have passed. With NODE, they are always listed.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: DoctorArgs) -> Result<Exit, CliError> {
    let Examination { view, failure, .. } = examine(&context.connect_options, args.node.as_ref()).await?;
    if args.all || args.node.is_some() {
        context.show(&view, args.output)?;
    } else {
        context.show(&liftlock_view::doctor::Problems(&view), args.output)?;
    }
    Ok(match failure {
        Some(exit) => exit,
        None if view.first_failure().is_some() => Exit::Refused,
        None => Exit::Done,
    })
}

/// The result of all checks.
pub(super) struct Examination {
    pub(super) view: DoctorView,
    /// What the coordinator reports about itself. `None` if the coordinator does not answer, or if
    /// its version is too old to make this report.
    pub(super) coordinator: Option<CheckCoordinatorResponse>,
    /// The exit code for a failed connection to the coordinator, or `None` if the coordinator has
    /// answered. If the connection fails, `liftlock doctor` exits with the same code as any other
    /// subcommand.
    failure: Option<Exit>,
}

/// Runs all checks of `liftlock doctor`. If a node is given, checks only that node.
pub(super) async fn examine(
    connect_options: &ConnectOptions,
    node: Option<&NodeName>,
) -> Result<Examination, CliError> {
    let mut checks = if node.is_some() { Vec::new() } else { machine::check().await };
    let (mut client, exchange, coordinator) = match reach(connect_options).await {
        Ok(reached) => reached,
        Err(error) => {
            checks.extend(connection::explain(connect_options, &error).await);
            let (view, failure) = (DoctorView { checks }, Some(error.exit()));
            return Ok(Examination { view, coordinator: None, failure });
        }
    };
    checks.push(Component::Here.checked(connection::identity(connect_options)));
    let checkup = coordinator.as_ref().and_then(|coordinator| coordinator.checkup.clone());
    if node.is_none() || checkup.is_none() {
        checks.extend(of_coordinator(checkup.as_ref()));
    }
    let mut entries = client.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
    let version = checkup.as_ref().map_or(liftlock_proto::VERSION, |checkup| checkup.version.as_str());
    let is_reported = entries.iter().any(|entry| entry.cluster_node.is_some());
    if let Some(node) = node {
        entries.retain(|entry| entry.name == node.as_str());
        if entries.is_empty() {
            return Err(CliError::NotFound(format!("there is no node {node}. Hint: See `liftlock nodes`")));
        }
    } else {
        checks.push(Component::Coordinator.checked(nodes::check_report(is_reported)));
    }
    let clock = checkup.as_ref().map(|checkup| exchange.ahead_ms(checkup));
    let each = stream::iter(entries).map(|entry| {
        let client = client.clone();
        async move {
            let place = Component::Node(entry.name.clone());
            let mut checks = nodes::check(&entry, is_reported, version);
            // `clock` is `None` if the coordinator's version is too old to ask agents to check
            // their machines.
            if let Some(clock) = clock.filter(|_| entry.connected) {
                checks.extend(of_agent(client, &entry, clock).await);
            }
            checks.into_iter().map(|check| place.clone().checked(check)).collect::<Vec<CheckView>>()
        }
    });
    checks.extend(each.buffered(MAX_CONCURRENT_AGENTS).collect::<Vec<_>>().await.into_iter().flatten());
    Ok(Examination { view: DoctorView { checks }, coordinator, failure: None })
}

/// Connects to the coordinator and asks it to check itself. The answer is `None` if the
/// coordinator's version is too old to support this request.
async fn reach(
    connect_options: &ConnectOptions,
) -> Result<(Client, Exchange, Option<CheckCoordinatorResponse>), CliError> {
    let mut client = connect_options.connect().await?;
    let exchange = Exchange::begin();
    match client.check_coordinator(CheckCoordinatorRequest {}).await {
        Ok(answer) => Ok((client, exchange.end(), Some(answer.into_inner()))),
        Err(status) if status.code() == Code::Unimplemented => Ok((client, exchange.end(), None)),
        Err(status) => Err(status.into()),
    }
}

fn of_coordinator(checkup: Option<&Checkup>) -> Vec<CheckView> {
    const NAME: &str = "version";
    let own = liftlock_proto::VERSION;
    let fix = "install the same version of Liftlock on this machine and on the coordinator's machine";
    let (version, others) = match checkup {
        None => {
            let finding = "the coordinator's version is too old for `liftlock doctor`, so some checks of \
                           the coordinator and the nodes were skipped";
            (Check::warning(NAME, finding, fix), Vec::new())
        }
        Some(Checkup { version, checks, .. }) if version == own => (
            Check::passed(NAME, format!("the coordinator answers and has version {version}")),
            checks.clone(),
        ),
        Some(Checkup { version, checks, .. }) => {
            let finding = format!("the coordinator has version {version}, but this `liftlock` has {own}");
            (Check::warning(NAME, finding, fix), checks.clone())
        }
    };
    [version].into_iter().chain(others).map(|check| Component::Coordinator.checked(check)).collect()
}

/// Asks an agent to check its machine, and compares the agent's clock with the coordinator's clock.
async fn of_agent(mut client: Client, entry: &NodeEntry, coordinator_ahead_ms: i64) -> Vec<Check> {
    const NAME: &str = "agent-checks";
    let Ok(node) = entry.name.parse::<NodeName>() else { return Vec::new() };
    let exchange = Exchange::begin();
    let asked = ask(&mut client, &node, Kind::CheckMachine(CheckMachine {}), answer!(Checkup));
    match timeout(AGENT_TIMEOUT, asked).await {
        Ok(Ok(checkup)) => {
            let ahead_ms = exchange.end().ahead_ms(&checkup).saturating_sub(coordinator_ahead_ms);
            [clocks::check(ahead_ms, &entry.name)].into_iter().chain(checkup.checks).collect()
        }
        // If the agent is too old for this check, the request fails with an error that tells the
        // operator what to install.
        Ok(Err(error)) => vec![Check::warning(NAME, error.to_string(), "")],
        Err(_) => vec![Check::failed(
            NAME,
            format!("the agent is connected but did not answer within {} s", AGENT_TIMEOUT.as_secs()),
            format!("`journalctl -u liftlock-agent` on {node} shows why"),
        )],
    }
}
