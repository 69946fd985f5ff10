//! The links to the web page's actions.

use liftlock_proto::v1;
use maud::{Html, html};

use super::text::prose;
use crate::rollout::RolloutView;

/// The buttons at the top of the page retry at most this many nodes. The table has one for each.
const RETRIES: usize = 3;

/// The buttons that retry a node, and that pause, resume or end the upgrade. A button is shown only
/// if the coordinator would accept its command now. The way forward comes first.
pub(crate) fn links(rollout: &RolloutView) -> Html {
    let v1::AcceptedOrders { pause, resume, abort, .. } = rollout.accepted;
    let can_retry = rollout.retry_test();
    let retries: Vec<_> = rollout.nodes.iter().filter(|node| can_retry(node)).take(RETRIES).collect();
    let orders = [(resume, "resume", "Resume"), (pause, "pause", "Pause"), (abort, "abort", "End")];
    html! {
        @if pause || resume || abort || !retries.is_empty() {
            nav.orders aria-label="Orders" {
                @for node in retries {
                    a.button.forward id={ "first-retry-" (node.name) } href={ "/orders/retry?node=" (node.name) } {
                        "Retry " (prose(&node.name))
                    }
                }
                @for (_, order, label) in orders.into_iter().filter(|(accepted, ..)| *accepted) {
                    a.button.forward[order == "resume"] id=(order) href={ "/orders/" (order) } { (label) " the upgrade" }
                }
            }
        }
    }
}

/// The button that retries a node.
pub(crate) fn retry_link(node: &str) -> Html {
    html! {
        a.button id={ "retry-" (node) } href={ "/orders/retry?node=" (node) } { "Retry " (prose(node)) }
    }
}
