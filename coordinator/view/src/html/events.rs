//! The history as HTML.

use crate::history::HistoryEventView;
use maud::{Html, html};

use super::text::{moment, prose};

/// A list of events.
pub fn list<'a>(events: impl Iterator<Item = &'a HistoryEventView>) -> Html {
    html! {
        ul.events {
            @for event in events {
                li { (line(event)) }
            }
        }
    }
}

/// The kinds of events that every upgrade has many of.
const ROUTINE: [&str; 7] = [
    "node-prepared",
    "lease-granted",
    "step-started",
    "step-adopted",
    "step-succeeded",
    "hook-began",
    "hook-succeeded",
];

/// A fold shows at most this many events.
const FOLDED: usize = 40;

/// A list of at most `most` entries, newest first. Routine events in a row share one folded entry.
/// `events` has the oldest first.
pub fn folded(events: &[HistoryEventView], most: usize) -> Html {
    let is_routine = |event: &HistoryEventView| ROUTINE.contains(&event.kind.as_str());
    html! {
        ul.events {
            @for group in events.chunk_by(|a, b| is_routine(a) && is_routine(b)).rev().take(most) {
                li {
                    @match group {
                        [first, _, ..] => details id={ "events-" (first.sequence) } {
                            summary { (group.len()) " routine events" }
                            (list(group.iter().rev().take(FOLDED)))
                        },
                        _ => @for event in group { (line(event)) },
                    }
                }
            }
        }
    }
}

/// Renders a list of events that may belong to different plans. If an event belongs to a plan, the
/// list shows the plan's id as a link to its upgrade.
pub fn list_with_plans(events: &[HistoryEventView]) -> Html {
    html! {
        ul.events {
            @for event in events {
                li {
                    (line(event))
                    @if let Some(plan) = &event.plan {
                        " " a href={ "/upgrades/" (plan) } { (prose(plan)) }
                    }
                }
            }
        }
    }
}

fn line(event: &HistoryEventView) -> Html {
    html! {
        @if let Some(time) = event.time {
            (moment(time)) " "
        }
        (prose(&event.sentence()))
        @if let Some(operator) = &event.operator {
            " (by " (prose(operator)) ")"
        }
    }
}
