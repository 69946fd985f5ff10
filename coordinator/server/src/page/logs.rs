//! The output of a node's commands as HTML.

use std::time::Duration;

use liftlock_keeper::{Keeper, KeeperError};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_proto::v1::reply::Kind as Answered;
use liftlock_proto::v1::{self, ListCommands, OutputText, ReadOutput};
use liftlock_view::logs::{CommandView, LogsView};
use liftlock_view::outputs::{self, last_lines};
use liftlock_view::paint::{Paint, Tone};
use maud::{Markup, html};

use super::text::{class, output};
use super::upgrade::Medium;

/// How long an agent may take to answer one question.
const LIMIT: Duration = Duration::from_secs(20);

/// The page shows at most this many bytes of each command's output. `liftlock logs` and reports
/// show the whole output.
const SHOWN: usize = 64 * 1024;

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

/// Renders the commands that were run on a node, newest first. Also shows the output of each
/// command, if `view` contains it.
pub(crate) fn commands(view: &LogsView, medium: Medium) -> Markup {
    html! {
        @if view.commands.is_empty() {
            p { "No step has run a command on this node yet." }
        }
        @for command in view.commands.iter().rev() {
            @match &command.output {
                Some(text) => { (with_output(command, text, medium)) }
                None if medium.is_page() => p {
                    a href={ "/nodes/" (view.node) "?step=" (command.step) } { (summary(command)) }
                }
                None => p { (summary(command)) }
            }
        }
    }
}

fn with_output(command: &CommandView, text: &str, medium: Medium) -> Markup {
    let shown = if medium.is_page() { last_lines(text, SHOWN) } else { text };
    let tone = if command.failed { Tone::Bad } else { Tone::Plain };
    html! {
        details open id={ "command-" (command.name) } {
            summary id={ "summary-" (command.name) } {
                code { "$ " (output(&command.command)) }
                " "
                span class=(class(tone)) { (summary(command)) }
            }
            @if shown.len() < text.len() {
                p { "This is only the end of the output. " code { "liftlock logs" } " shows everything." }
            }
            // `tabindex` lets users scroll a long output with the keyboard.
            pre id={ "output-" (command.name) } tabindex="0" { (output(shown)) }
        }
    }
}

/// The start time, the step and the result of a command, as in `liftlock logs`.
fn summary(command: &CommandView) -> String {
    output(command.summary(Paint::OFF).trim_end()).into_owned()
}
