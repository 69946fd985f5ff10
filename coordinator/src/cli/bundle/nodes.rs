//! Collects what each agent knows: its facts, its configuration, its log, and the output of the
//! commands that steps ran.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream;
use liftlock_proto::name::NodeName;
use liftlock_proto::secrets::{is_operator_command, starts_entry};
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{AgentDescription, DescribeAgent, NodeEntry};
use liftlock_view::format::{Format, render};
use liftlock_view::paint::Paint;
use tokio::time::timeout;

use super::archive::Archive;
use crate::cli::ask::{answer, ask};
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::logs::Source;
use crate::cli::masking;

/// How long an agent may take to answer one question.
const AGENT_TIMEOUT: Duration = Duration::from_mins(2);

/// How many agents are asked at the same time.
const MAX_CONCURRENT_AGENTS: usize = 8;

/// The largest number of commands whose output is collected from each node. The newest commands are
/// chosen.
const COMMANDS: usize = 100;

/// The limit for the command output that a bundle collects from one agent, in bytes. When an agent
/// has sent this much, no more output is requested from it.
const MAX_OUTPUT_BYTES: usize = 2 * 1024 * 1024;

/// What an agent has answered.
struct Answers {
    node: String,
    description: Result<AgentDescription, CliError>,
    commands: Result<String, CliError>,
}

/// Adds the facts of every node, and the answers of every connected agent, to the archive.
pub(super) async fn add(
    client: &Client,
    entries: Vec<NodeEntry>,
    archive: &mut Archive,
) -> Result<(), CliError> {
    let mut connected = Vec::new();
    for mut entry in entries {
        if let Some(redeploy) = entry.facts.as_mut().and_then(|facts| facts.redeploy.as_mut()) {
            // Remove the arguments of the redeploy command, because they can contain a secret.
            redeploy.command.truncate(1);
        }
        let name = format!("nodes/{}/facts.txt", entry.name);
        archive.text(
            &name,
            "what the agent reported about its node and the cluster",
            &format!("{entry:#?}"),
            |_| true,
        )?;
        match entry.name.parse::<NodeName>() {
            Ok(node) if entry.connected => connected.push(node),
            _ => archive.leave_out(&format!("nodes/{}", entry.name), "the node's agent is not connected"),
        }
    }
    let mut answers =
        stream::iter(connected).map(|node| ask_agent(client.clone(), node)).buffered(MAX_CONCURRENT_AGENTS);
    while let Some(Answers { node, description, commands }) = answers.next().await {
        let name = |file: &str| format!("nodes/{node}/{file}");
        match description {
            Ok(AgentDescription { configuration, log }) => {
                archive.text(&name("configuration.json"), "agent.toml", &configuration, |_| true)?;
                archive.text(&name("log.txt"), "`journalctl -u liftlock-agent`", &log, starts_entry)?;
            }
            Err(error) => archive.leave_out(&name("log.txt"), &error.to_string()),
        }
        match commands {
            Ok(text) => {
                archive.text(
                    &name("commands.txt"),
                    &format!("the output of `liftlock logs {node}`"),
                    &text,
                    |_| true,
                )?;
            }
            Err(error) => archive.leave_out(&name("commands.txt"), &error.to_string()),
        }
    }
    Ok(())
}

async fn ask_agent(client: Client, node: NodeName) -> Answers {
    let late = || CliError::Agent(format!("the agent did not answer within {} s", AGENT_TIMEOUT.as_secs()));
    let mut asking = client.clone();
    let description = ask(&mut asking, &node, Kind::DescribeAgent(DescribeAgent {}), answer!(Agent));
    let description = timeout(AGENT_TIMEOUT, description).await.unwrap_or_else(|_| Err(late()));
    let commands =
        timeout(AGENT_TIMEOUT, commands(client, node.clone())).await.unwrap_or_else(|_| Err(late()));
    Answers { node: node.into(), description, commands }
}

/// Lists the commands that the steps ran on a node. Includes the output of the newest
/// commands.
async fn commands(client: Client, node: NodeName) -> Result<String, CliError> {
    let mut source = Source { client, node, step: String::new() };
    let mut view = source.commands().await?;
    let mut bytes = 0;
    for (number, command) in view.commands.iter_mut().rev().enumerate() {
        command.output = None;
        if number >= COMMANDS || bytes >= MAX_OUTPUT_BYTES || is_operator_command(&command.command) {
            continue;
        }
        let (mut text, mut offset) = (String::new(), 0);
        while bytes < MAX_OUTPUT_BYTES
            && let Some(page) = source.page(&command.name, &mut offset).await?
        {
            bytes += page.len();
            text.push_str(&page);
        }
        command.output = Some(text);
    }
    Ok(render(&masking::logs(view), Format::Table, Paint::OFF)?)
}
