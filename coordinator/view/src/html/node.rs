//! The web page of one node. It shows the node's progress in the upgrade, and the output of the
//! commands that ran on the node.

use crate::Named as _;
use crate::logs::LogsView;
use crate::time::format_duration;
use maud::{Html, html};

use super::chart::Chart;
use super::logs;
use super::text::{class, prose};
use super::upgrade::{Medium, Upgrade};

/// The page of a node. `upgrade` is the newest upgrade, if there is one.
pub fn markup(upgrade: Option<&Upgrade>, name: &str, logs: &Result<LogsView, String>) -> Html {
    let found = upgrade.and_then(|upgrade| {
        let node = upgrade.rollout.nodes.iter().find(|node| node.name == name)?;
        Some((upgrade, node))
    });
    html! {
        h1 { (prose(name)) }
        @if let Some((upgrade, node)) = found {
            p {
                span class=(class(node.tone())) { (node.phase.shown()) }
                " " (prose(&node.progress()))
                @if let Some(seconds) = node.lease_seconds(upgrade.now) {
                    ", " (format_duration(seconds))
                }
            }
            @if let Some(failure) = upgrade.rollout.failure_of(node, &upgrade.events) {
                p.bad { (prose(&failure)) }
            }
            @if let Some(chart) = Chart::of(&upgrade.events, upgrade.now) {
                h2 { "Steps" }
                (chart.steps_of(name))
            }
        }
        h2 { "Output of commands, newest first" }
        @match logs {
            Ok(view) => { (logs::commands(view, Medium::Page { may_order: false })) }
            Err(why) => p { (prose(why)) }
        }
    }
}
