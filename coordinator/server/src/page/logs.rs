//! Asks a node for the output of its commands.

use std::time::Duration;

use liftlock_keeper::{Keeper, KeeperError};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_proto::v1::reply::Kind as Answered;
use liftlock_proto::v1::{self, ListCommands, OutputText, ReadOutput};
use liftlock_view::html::logs::SHOWN;
use liftlock_view::logs::LogsView;
use liftlock_view::outputs;

/// How long an agent may take to answer one question.
const LIMIT: Duration = Duration::from_secs(20);

/// Reads command output from a node. If `step` is empty, reads the output of the newest command.
/// Otherwise finds the newest plan that ran `step`, and reads the output of all commands of that
/// step. If an output is too long for the web page, only its end is kept.
pub(super) async fn read(keeper: &Keeper, node: &NodeName, step: &str) -> Result<LogsView, KeeperError> {
    let wanted = Asked::ListCommands(ListCommands { step: step.to_owned() });
    let Some(Answered::Commands(commands)) = answer(keeper, node, wanted).await? else {
        return Err(unexpected(node));
    };
    let mut view = LogsView::new(node, commands, !step.is_empty());
    // The page shows only the end of a long output. Read more than the page shows, to detect
    // whether the output is too long.
    outputs::read(&mut view, 2 * SHOWN, |wanted| output_of(keeper, node, wanted)).await?;
    Ok(view)
}

async fn output_of(keeper: &Keeper, node: &NodeName, wanted: ReadOutput) -> Result<OutputText, KeeperError> {
    match answer(keeper, node, Asked::ReadOutput(wanted)).await? {
        Some(Answered::Output(output)) => Ok(output),
        _ => Err(unexpected(node)),
    }
}

async fn answer(keeper: &Keeper, node: &NodeName, kind: Asked) -> Result<Option<Answered>, KeeperError> {
    Ok(keeper.ask(node, v1::Asked { kind: Some(kind) }, LIMIT).await?.kind)
}

fn unexpected(node: &NodeName) -> KeeperError {
    KeeperError::Agent(format!(
        "the agent on {node} sent an answer that this coordinator does not understand. Hint: Install the \
         same version of Liftlock on both machines"
    ))
}
