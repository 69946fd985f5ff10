//! Renders an upgrade as HTML, for the web page and for reports. Shows the upgrade's state, its
//! nodes, a chart of the nodes' steps, and the events.

use std::collections::BTreeMap;

use crate::Named as _;
use crate::history::{HistoryEventView, HistoryView};
use crate::logs::LogsView;
use crate::paint::{Paint, Tone};
use crate::rollout::{RolloutNodeView, RolloutView};
use crate::standstill::Standstill;
use crate::time::{elapsed, format_duration};
use jiff::Timestamp;
use liftlock_core::lists::{LONGEST_LIST, listed};
use liftlock_core::rollout::window::minutes;
use liftlock_proto::last_error::last_error;
use liftlock_proto::message;
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use maud::{Html, html};

use super::buttons;
use super::chart::Chart;
use super::events;
use super::logs;
use super::text::{class, moment, prose};

/// How many events the web page shows. A fold of routine events counts as one.
const EVENTS: usize = 20;

/// Everything that is shown about an upgrade.
pub struct Upgrade {
    /// The rollout.
    pub rollout: RolloutView,
    /// The events since the start of the rollout, oldest first.
    pub events: Vec<HistoryEventView>,
    /// For each failed node, the output of its failed step, or the reason why this output is not
    /// available.
    pub outputs: BTreeMap<String, Result<LogsView, String>>,
    /// The current time.
    pub now: Timestamp,
}

/// Where an upgrade is shown: on the web page or in a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    /// The upgrade is shown on the web page. Unlike a report, the page has links to other pages.
    Page {
        /// Whether the page also has links for operators' commands, such as `pause`.
        may_order: bool,
    },
    /// The output is a report in a single file.
    Report,
}

impl Medium {
    /// Whether the output is for the web page rather than for a report.
    pub fn is_page(self) -> bool {
        self != Self::Report
    }

    fn may_order(self) -> bool {
        self == Self::Page { may_order: true }
    }
}

impl Upgrade {
    /// Collects the data that the web page or a report shows about a rollout. Does not collect the
    /// output of failed steps. `history` may contain events from every rollout of the same plan.
    /// Those of its other runs are left out.
    pub fn new(rollout: RolloutView, history: HistoryView, now: Timestamp) -> Self {
        let HistoryView(mut events) = history.since(rollout.started_at);
        let is_later_run = |event: &HistoryEventView| {
            event.kind == "plan-applied" && rollout.ended_at.is_some_and(|ended| event.time >= Some(ended))
        };
        if let Some(next) = events.iter().skip(1).position(is_later_run) {
            events.truncate(next + 1);
        }
        Self { rollout, events, outputs: BTreeMap::new(), now }
    }

    /// Whether the upgrade is in progress and continues without an operator's action.
    pub fn runs(&self) -> bool {
        !self.rollout.is_at_rest() && self.rollout.phase != RolloutPhase::Paused
    }

    /// Describes the state of the upgrade in a few words, such as `STUCK for 30 min` or `Running`.
    pub fn state(&self, medium: Medium) -> String {
        self.state_and_tone(self.rollout.standstill(self.now).as_ref(), medium).0
    }

    fn state_and_tone(&self, standstill: Option<&Standstill>, medium: Medium) -> (String, Tone) {
        match standstill {
            Some(Standstill { stuck: true, since, .. }) => {
                // Unlike the live page, a report omits how long the rollout has been stuck, because
                // a report is often read long after it was written.
                let since = since.filter(|_| medium.is_page());
                let lasts = since.map(|since| format!(" for {}", elapsed(self.now.duration_since(since))));
                (format!("STUCK{}", lasts.unwrap_or_default()), Tone::Bad)
            }
            Some(standstill) => (standstill.wait_label().to_owned(), Tone::Notice),
            None => (capitalized(&self.rollout.phase_name().replace('-', " ")), self.rollout.tone()),
        }
    }

    /// Renders the whole upgrade as HTML. The most important part comes first.
    pub fn markup(&self, medium: Medium) -> Html {
        // The page stays small, because a browser loads all of it again after every change.
        let nodes: Vec<&RolloutNodeView> = if medium.is_page() && self.rollout.is_large() {
            self.rollout.by_urgency().take(LONGEST_LIST).collect()
        } else {
            self.rollout.nodes.iter().collect()
        };
        html! {
            (self.headline(medium))
            (self.notes())
            section aria-labelledby="nodes" {
                h2 id="nodes" { "Nodes" }
                @if self.rollout.is_large() {
                    (self.pools())
                }
                (self.table(&nodes, medium))
                @if let Some(note) = self.rollout.left_out(nodes.len()) {
                    p { (prose(&note)) }
                }
                @for node in nodes.iter().filter(|node| node.failure.is_some()) {
                    (self.failure(node, medium))
                }
            }
            @if let Some(chart) = Chart::of(&self.events, self.now) {
                section aria-labelledby="chart" {
                    h2 id="chart" { "Timeline" }
                    (chart.rows(nodes.iter().map(|node| node.name.as_str())))
                }
            }
            section aria-labelledby="events" {
                h2 id="events" { "Events" }
                @if medium.is_page() {
                    (events::folded(&self.events, EVENTS))
                    p { a id="all-events" href="/history" { "All events" } }
                } @else {
                    (events::list(self.events.iter()))
                }
            }
        }
    }

    /// Renders the top section of the page. It says whether the upgrade makes progress and, if not,
    /// what an operator can do.
    fn headline(&self, medium: Medium) -> Html {
        let rollout = &self.rollout;
        let standstill = rollout.standstill(self.now);
        let (state, tone) = self.state_and_tone(standstill.as_ref(), medium);
        let (count, total) = rollout.progress();
        html! {
            section class={ "state " (class(tone)) } aria-labelledby="state" {
                h1 id="state" { (state) }
                @if let Some(standstill) = &standstill {
                    p {
                        (prose(self.why(standstill, medium)))
                        @if let Some(since) = standstill.since { " (since " (moment(since)) ")" }
                    }
                    @if let Some(cause) = self.cause(standstill) {
                        p.cause { (prose(&cause)) }
                    }
                }
                @if medium.may_order() {
                    (buttons::links(rollout))
                }
                p { (prose(&rollout.headline(Paint::OFF))) }
                progress max=(total.max(1)) value=(count) aria-label="Finished nodes" {}
                p {
                    @if let Some(started) = rollout.started_at {
                        "Started " (moment(started)) " by " (prose(&rollout.started_by)) ". "
                    }
                    @if let Some(ended) = rollout.ended_at {
                        "Ended " (moment(ended)) ". "
                    }
                    @if let Some(end) = rollout.expected_end.filter(|end| *end > self.now) {
                        "Expected end" @if rollout.stops > 1 { " of this stop" } ": " (moment(end))
                        @if medium.is_page() { ", in " (minutes(end.duration_since(self.now))) }
                        ". "
                    }
                    @if let Some(run) = rollout.run { "This is run " (run) " of the plan. " }
                }
                @if let Some(help) = standstill.as_ref().and_then(|standstill| self.help(standstill)) {
                    p.help { (prose(&help)) }
                }
            }
        }
    }

    /// The deepest cause in the failure of the node that blocks the upgrade, in one line. If that is a
    /// failed command, it is the command's own error.
    fn cause(&self, standstill: &Standstill) -> Option<String> {
        let node = self.rollout.nodes.iter().find(|node| standstill.node.as_ref() == Some(&node.name))?;
        let parts = message::parts(node.failure.as_deref()?);
        let deepest =
            parts.iter().rev().find_map(|part| match part.strip_prefix("Command's last output: ") {
                Some(output) => Some(format!("Cause: {}", last_error(output)?)),
                None => part.starts_with("Cause: ").then(|| (*part).to_owned()),
            });
        deepest.as_deref().or(parts.first().copied())?.lines().next().map(str::to_owned)
    }

    /// Explains why the upgrade makes no progress. If the upgrade waits until a known time, the
    /// text includes that time. The web page also shows the remaining time, but a report does not.
    fn why<'a>(&'a self, standstill: &'a Standstill, medium: Medium) -> &'a str {
        let reason = self.rollout.reason.as_deref().filter(|_| self.rollout.held_until.is_some());
        let reason = reason.filter(|reason| !medium.is_page() && standstill.why.starts_with(reason));
        reason.unwrap_or(&standstill.why)
    }

    /// Returns advice for the operator if the upgrade makes no progress. For a halted upgrade, the
    /// advice lists all ways to continue or to end the upgrade.
    fn help(&self, standstill: &Standstill) -> Option<String> {
        let advice = (self.rollout.phase == RolloutPhase::Halted).then(|| self.rollout.advice());
        let is_given = |help: &String| !help.is_empty();
        advice.filter(is_given).or_else(|| Some(standstill.help.clone()).filter(is_given))
    }

    /// Renders additional notes about the upgrade, each with a label.
    fn notes(&self) -> Html {
        let RolloutView { reason, document, plans, taint, left_behind, warnings, .. } = &self.rollout;
        let standstill = self.rollout.standstill(self.now);
        // Do not show the reason again if it already appears in the headline or in a node's failure
        // message.
        let is_shown = |reason: &String| {
            standstill.as_ref().is_some_and(|standstill| standstill.why.starts_with(reason))
                || self.rollout.phase == RolloutPhase::Halted && !self.rollout.is_raised()
        };
        let stops = self.rollout.next_stops();
        let gone = self.rollout.nodes.iter().filter(|node| node.phase == NodePhase::Gone);
        let gone: Vec<&str> = gone.map(|node| node.name.as_str()).collect();
        let some = |text: String| Some(text).filter(|text| !text.is_empty());
        let help = standstill.as_ref().and_then(|standstill| self.help(standstill));
        let advice = some(self.rollout.advice()).filter(|advice| help.as_ref() != Some(advice));
        let notes = [
            ("Reason", reason.clone().filter(|reason| !is_shown(reason))),
            ("Next stops", some(stops.join(" → "))),
            ("Started from UpgradePlan", document.clone()),
            ("UpgradePlan", plans.clone()),
            ("Taint", taint.clone()),
            ("No longer in the cluster", some(listed(gone))),
            ("Unfinished", some(left_behind.join("\n"))),
            ("Warnings", some(warnings.join("\n"))),
            ("What you can do", advice),
        ];
        let notes: Vec<(&str, String)> =
            notes.into_iter().filter_map(|(label, text)| Some((label, text?))).collect();
        html! {
            @if !notes.is_empty() {
                dl {
                    @for (label, text) in &notes {
                        dt { (label) }
                        dd { (prose(text)) }
                    }
                }
            }
        }
    }

    fn pools(&self) -> Html {
        html! {
            table {
                thead {
                    tr {
                        th scope="col" { "Pool" }
                        th scope="col" { "Nodes" }
                        th scope="col" { "States" }
                    }
                }
                tbody {
                    @for pool in self.rollout.pools() {
                        tr {
                            th scope="row" { (prose(pool.name)) }
                            td { (pool.nodes) }
                            td class=(class(pool.tone)) { (pool.states) }
                        }
                    }
                }
            }
        }
    }

    fn table(&self, nodes: &[&RolloutNodeView], medium: Medium) -> Html {
        html! {
            table {
                thead {
                    tr {
                        th scope="col" { "Node" }
                        th scope="col" { "State" }
                        th scope="col" { "Step" }
                        th scope="col" { "Time" }
                    }
                }
                tbody {
                    @for node in nodes {
                        tr {
                            th scope="row" { (name(node, medium)) }
                            td { (self.node_state(node, medium)) }
                            td { (step(node)) }
                            td { (node.lease_seconds(self.now).map_or_default(format_duration)) }
                        }
                    }
                }
            }
        }
    }

    fn node_state(&self, node: &RolloutNodeView, medium: Medium) -> Html {
        html! {
            span class={ "badge " (class(node.tone())) } { (node.phase.shown()) }
            @if self.rollout.ended_at.is_none() && node.lacks_agent() {
                span.bad { ", agent not connected" }
            }
            @if medium.may_order() && self.rollout.can_retry(node) {
                " " (buttons::retry_link(&node.name))
            }
        }
    }

    fn failure(&self, node: &RolloutNodeView, medium: Medium) -> Html {
        html! {
            section.failure aria-labelledby={ "failure-" (node.name) } {
                h3 id={ "failure-" (node.name) } { "Failure of " (prose(&node.name)) }
                p { (prose(node.failure.as_deref().unwrap_or_default())) }
                @match self.outputs.get(&node.name) {
                    Some(Ok(output)) => { (logs::commands(output, medium)) }
                    Some(Err(why)) => p { (prose(&format!("The output of the failed step is not available. \
                        Cause: {why}"))) }
                    None if medium.is_page() => {
                        p { a id={ "output-" (node.name) } href={ "/nodes/" (node.name) } { "Output" } }
                    }
                    None => {}
                }
            }
        }
    }
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// Renders the node's name. On the web page, the name links to the node's steps and their output.
fn name(node: &RolloutNodeView, medium: Medium) -> Html {
    html! {
        @if medium.is_page() {
            a id={ "node-" (node.name) } href={ "/nodes/" (node.name) } { (prose(&node.name)) }
        } @else {
            (prose(&node.name))
        }
    }
}

/// Shows the node's current step. While the node holds a lease, also shows the last line of command
/// output.
fn step(node: &RolloutNodeView) -> Html {
    let output = node.last_output.as_ref().filter(|_| node.phase == NodePhase::Leased);
    html! {
        (prose(&node.progress()))
        @if let Some(output) = output {
            div.output { (prose(output)) }
        }
    }
}
