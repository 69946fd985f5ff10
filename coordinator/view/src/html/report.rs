//! The report of one upgrade, as a self-contained HTML file.

use crate::View as _;
use crate::paint::Paint;
use crate::plan::PlanView;
use maud::{DOCTYPE, Html, html};

use super::STYLE;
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
    framed(&title, &content)
}

/// Renders the section "What was changed" of a report. It shows the agents' remarks about settings
/// and files, and the commands of each step.
fn changes(upgrade: &Upgrade, plan: &PlanView) -> Html {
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

/// The Content Security Policy of reports. It allows a report's inline CSS, but forbids all scripts
/// and the loading of other files.
const REPORT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

/// Renders a report as one self-contained HTML file without scripts.
fn framed(title: &str, content: &Html) -> String {
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy" content=(REPORT_POLICY);
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body { main { (content) } }
        }
    };
    markup.into_string()
}
