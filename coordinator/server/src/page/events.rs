//! The history as HTML.

use liftlock_view::history::HistoryEventView;
use maud::{Markup, html};

use super::text::{moment, prose};

/// A list of events.
pub(crate) fn list<'a>(events: impl Iterator<Item = &'a HistoryEventView>) -> Markup {
    html! {
        ul.events {
            @for event in events {
                li { (line(event)) }
            }
        }
    }
}

/// Renders a list of events that may belong to different plans. If an event belongs to a plan, the
/// list shows the plan's id as a link to its upgrade.
pub(crate) fn list_with_plans(events: &[HistoryEventView]) -> Markup {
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

fn line(event: &HistoryEventView) -> Markup {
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
