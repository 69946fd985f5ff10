//! The report of one upgrade, as a self-contained HTML file.

use liftlock_view::View as _;
use liftlock_view::paint::Paint;
use liftlock_view::plan::PlanView;
use maud::{Markup, html};

use super::frame;
use super::text::{moment, output, prose};
use super::upgrade::Medium;
pub use super::upgrade::Upgrade;

/// The whole report. `plan` is the plan of the upgrade.
pub fn document(upgrade: &Upgrade, plan: &PlanView) -> String {
    let title = format!("Upgrade {} → {}, {}", plan.from_version, plan.to_version, plan.id);
    let content = html! {
        p { (title) ". Made " (moment(upgrade.now)) "." }
        (upgrade.markup(Medium::Report))
        (changes(upgrade, plan))
    };
    frame::report(&title, &content)
}

/// Renders the section "What was changed" of a report. It shows the agents' remarks about settings
/// and files, and the commands of each step.
fn changes(upgrade: &Upgrade, plan: &PlanView) -> Markup {
    let notes: Vec<&str> = upgrade
        .events
        .iter()
        .filter(|event| event.kind == "step-remarked" || event.kind == "warning")
        .map(|event| event.text.as_str())
        .collect();
    html! {
        section aria-labelledby="changes" {
            h2 id="changes" { "What was changed" }
            @if !notes.is_empty() {
                ul.events {
                    @for note in notes {
                        li { (prose(note)) }
                    }
                }
            }
            details {
                summary { "Steps of the plan, with their commands" }
                pre tabindex="0" { (output(&plan.table(Paint::OFF))) }
            }
        }
    }
}
