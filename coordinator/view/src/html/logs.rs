//! The output of a node's commands as HTML.

use maud::{Html, html};

use super::text::{class, output};
use super::upgrade::Medium;
use crate::logs::{CommandView, LogsView};
use crate::outputs::last_lines;
use crate::paint::{Paint, Tone};

/// The page shows at most this many bytes of each command's output. `liftlock logs` and reports
/// show the whole output.
pub const SHOWN: usize = 64 * 1024;

/// Renders the commands that were run on a node, newest first. Also shows the output of each
/// command, if `view` contains it.
pub fn commands(view: &LogsView, medium: Medium) -> Html {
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

fn with_output(command: &CommandView, text: &str, medium: Medium) -> Html {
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
