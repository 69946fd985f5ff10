//! `liftlock token create` for several nodes. For each node it creates a token, and prints the
//! command with which the node's agent enrols.

use std::collections::BTreeSet;
use std::path::Path;

use liftlock_identity::token::MAX_AT_ONCE;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::message::without_hints;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::{
    CreateTokenRequest, CreateTokenResponse, CreateTokensRequest, ListNodesRequest, RevokeTokenRequest,
    Subject,
};
use liftlock_survey::operator::Cluster;
use liftlock_trust::join_token::JoinToken;
use liftlock_view::counted;
use liftlock_view::format::Format;
use liftlock_view::time::{format_timestamp, from_unix_ms};
use liftlock_view::tokens::{JoinCommandView, JoinCommandsView};
use tonic::Code;

use crate::cli::CliContext;
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::node_list::NodeList;
use crate::cli::output::{self, OutputArgs};

/// Creates a token for each node, and prints the node's enrolment command. If printing fails,
/// revokes the unprinted tokens, because nobody could use them.
pub(super) async fn invite(
    context: &CliContext,
    NodeList(nodes): NodeList,
    scope: &str,
    ttl: u32,
    args: OutputArgs,
) -> Result<Exit, CliError> {
    if nodes.len() > MAX_AT_ONCE {
        return Err(CliError::Usage(format!(
            "the list has {} nodes, but one command creates at most {MAX_AT_ONCE} tokens. Hint: Split the \
             list, and run the command for each part",
            nodes.len()
        )));
    }
    let mut client = context.connect_options.connect().await?;
    let created = create(&mut client, &nodes, scope, ttl).await?;
    created.iter().try_for_each(|token| check_scope(token, scope))?;
    let until = format_timestamp(created.last().and_then(|token| from_unix_ms(token.expires_at_ms)));
    let mut printed = 0;
    if let Err(error) = print(context, &nodes, &created, args, &mut printed) {
        revoke(&mut client, created.get(printed..).unwrap_or_default()).await;
        return Err(error);
    }
    if args.output == Format::Table && !nodes.is_empty() {
        output::note(&format!(
            "Install the package liftlock-agent on each node. Then run the node's join command there as \
             root. Each command works once, until {until}. `liftlock nodes` shows which agents are \
             connected."
        ));
    }
    Ok(Exit::Done)
}

/// Fails if a new token does not have the requested scope (its role or rights). This happens with
/// an older coordinator, which ignores the scope and gives the token too many rights. Such a token
/// is never printed, so nobody can use it.
pub(super) fn check_scope(created: &CreateTokenResponse, wanted: &str) -> Result<(), CliError> {
    if created.scope == wanted { Ok(()) } else { Err(CliError::OtherVersion) }
}

/// Creates one token for each node. A single request asks for all of the tokens.
async fn create(
    client: &mut Client,
    nodes: &[NodeName],
    scope: &str,
    ttl: u32,
) -> Result<Vec<CreateTokenResponse>, CliError> {
    if nodes.is_empty() {
        return Ok(Vec::new());
    }
    let request = CreateTokensRequest {
        nodes: nodes.iter().map(ToString::to_string).collect(),
        ttl_seconds: ttl,
        scope: scope.to_owned(),
    };
    match client.create_tokens(request).await {
        Ok(created) => return Ok(created.into_inner().tokens),
        Err(status) if status.code() != Code::Unimplemented => return Err(status.into()),
        Err(_) => {}
    }
    // The coordinator is too old to create several tokens in one request, so send one request for
    // each node.
    let mut created = Vec::with_capacity(nodes.len());
    for node in nodes {
        let subject = Subject::Node.into();
        let request =
            CreateTokenRequest { subject, name: node.to_string(), ttl_seconds: ttl, scope: scope.to_owned() };
        created.push(client.create_token(request).await?.into_inner());
    }
    Ok(created)
}

/// Prints one command per node. Each command connects the node's agent to the coordinator. If
/// printing fails, `printed` says how many commands were already printed.
fn print(
    context: &CliContext,
    nodes: &[NodeName],
    created: &[CreateTokenResponse],
    args: OutputArgs,
    printed: &mut usize,
) -> Result<(), CliError> {
    let commands = nodes.iter().zip(created).map(|(node, created)| command(node, created));
    let commands = commands.collect::<Result<Vec<_>, _>>()?;
    // For JSON and YAML output, print all commands in a single document, so that programs can parse
    // it.
    if args.output != Format::Table {
        return context.show(&JoinCommandsView(commands), args).map(drop);
    }
    for command in commands {
        context.show(&JoinCommandsView(vec![command]), args)?;
        *printed += 1;
    }
    Ok(())
}

async fn revoke(client: &mut Client, created: &[CreateTokenResponse]) {
    let mut ids: Vec<String> = created.iter().map(|token| token.id.clone()).collect();
    let Some(id) = ids.pop() else { return };
    let count = counted(created.len(), "token");
    match client.revoke_token(RevokeTokenRequest { id, fenced: false, unused: ids }).await {
        Ok(_) => output::note(&format!(
            "Liftlock could not print all join commands, so it revoked the {count} that you did not receive."
        )),
        Err(status) => {
            output::note(&format!(
                "Liftlock could not print all join commands, and then failed to revoke the {count} that you \
                 did not receive. Cause: {}. Note: An unused token stays valid until it expires",
                status.message()
            ));
        }
    }
}

fn command(node: &NodeName, created: &CreateTokenResponse) -> Result<JoinCommandView, CliError> {
    if created.coordinator.is_empty() {
        return Err(CliError::Failed(
            "the coordinator runs an older version of Liftlock and does not report its own address. \
             Hint: Install the same version on this machine and on the coordinator. Hint: Or create a token \
             for a single node with --node"
                .to_owned(),
        ));
    }
    let token: JoinToken = created.token.parse()?;
    let coordinator = created.coordinator.parse::<CoordinatorUrl>().map_err(|_invalid| {
        CliError::Failed(format!(
            "cannot print the join commands, because the coordinator's address \"{}\" is invalid. Hint: To \
             set the coordinator's DNS name or IP address, run `liftlock init --name NAME` on the \
             coordinator's machine",
            created.coordinator
        ))
    })?;
    Ok(JoinCommandView::new(node, &token, &coordinator, created.expires_at_ms))
}

/// The cluster's Nodes whose agents have not enrolled yet.
pub(super) async fn without_agent(context: &CliContext, kubeconfig: &Path) -> Result<NodeList, CliError> {
    let listed = async {
        let cluster =
            Cluster::open(Some(kubeconfig), None).await.map_err(|error| without_hints(&error.to_string()))?;
        let names = cluster.machines().await?.into_iter().map(|machine| machine.name.parse::<NodeName>());
        names.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())
    };
    let nodes = listed.await.map_err(|why| {
        CliError::Failed(format!(
            "cannot list the Nodes of the cluster. Cause: {why}. Hint: Give another kubeconfig with \
             --kubeconfig. Hint: Or run `kubectl get nodes -o name | liftlock token create --nodes-file -`"
        ))
    })?;
    let mut client = context.connect_options.connect().await?;
    let known = client.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
    let enrolled: BTreeSet<&str> =
        known.iter().filter(|node| node.enrolled).map(|node| node.name.as_str()).collect();
    let (done, left): (Vec<NodeName>, Vec<NodeName>) =
        nodes.into_iter().partition(|node| enrolled.contains(node.as_str()));
    if !done.is_empty() {
        output::note(&format!(
            "Skipped {} with an agent that is already enrolled.",
            counted(done.len(), "node")
        ));
    }
    Ok(NodeList(left))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created(coordinator: &str) -> CreateTokenResponse {
        CreateTokenResponse {
            token: format!("liftlock1.{}.{}.{}", "0".repeat(8), "1".repeat(64), "2".repeat(64)),
            coordinator: coordinator.to_owned(),
            ..CreateTokenResponse::default()
        }
    }

    #[test]
    fn join_command_passes_the_token_on_standard_input() {
        let created = created("https://lift.example:7443");
        let command = command(&"cp1".parse().unwrap(), &created).unwrap().command;
        let (before, agent) = command.split_once(" | ").unwrap();
        assert_eq!(before, format!("echo {}", created.token));
        assert_eq!(agent, "liftlock-agent join cp1 --coordinator https://lift.example:7443");
    }

    #[test]
    fn join_command_requires_a_valid_coordinator_address() {
        for (address, expected) in [("", "older version"), ("https://two names:7443", "liftlock init --name")]
        {
            let error = command(&"cp1".parse().unwrap(), &created(address)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
