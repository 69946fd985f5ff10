//! Questions that the coordinator passes to a node's agent.

use clap::Args;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::reply;
use liftlock_proto::v1::{AskRequest, Asked};

use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::output::OutputArgs;

/// Options for subcommands that only query one node's agent.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The node's name.
    #[arg(value_name = "NODE")]
    pub node: NodeName,
    /// The output format.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Makes a closure that extracts one kind of answer from a reply. Pass this closure to [`ask`] as
/// `wanted`.
macro_rules! answer {
    ($kind:ident) => {
        |reply| match reply {
            liftlock_proto::v1::reply::Kind::$kind(answer) => Some(answer),
            _ => None,
        }
    };
}
pub(crate) use answer;

/// Sends a question to a node's agent, and returns the answer. `wanted` is a closure, such as
/// `answer!(Backups)`, that extracts the expected kind of answer from the reply.
pub async fn ask<T>(
    client: &mut Client,
    node: &NodeName,
    kind: Kind,
    wanted: impl FnOnce(reply::Kind) -> Option<T>,
) -> Result<T, CliError> {
    let request = AskRequest { node: node.to_string(), asked: Some(Asked { kind: Some(kind) }) };
    let answer = client.ask(request).await?.into_inner();
    answer.reply.and_then(|reply| reply.kind).and_then(wanted).ok_or(CliError::OtherVersion)
}
