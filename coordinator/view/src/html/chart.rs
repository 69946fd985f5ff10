//! The Gantt chart of an upgrade: when each node was changed, and how long each of its steps took.
//! All times come from the history.

use std::collections::BTreeMap;

use crate::history::HistoryEventView;
use crate::paint::Tone;
use crate::time::format_duration;
use jiff::Timestamp;
use maud::{Html, html};

use super::text::{class, moment, prose, time_of_day};

/// The minimum width of a bar, in percent of the time axis.
const NARROWEST: f64 = 0.5;

/// A Gantt chart that shows all leases of an upgrade on one time axis.
pub(crate) struct Chart {
    /// The leases by fencing token.
    leases: BTreeMap<u64, Lease>,
    scale: Scale,
}

/// The time axis of a row of bars. If a lease or step has not ended, its bar extends to the right
/// end of the axis.
#[derive(Clone, Copy)]
struct Scale {
    from: Timestamp,
    to: Timestamp,
}

/// A lease with its steps.
struct Lease {
    node: String,
    bar: Bar,
    steps: Vec<Bar>,
}

/// A bar of the chart: a lease or a step, with its start and its end.
struct Bar {
    what: String,
    tone: Tone,
    from: Timestamp,
    /// The time at which the lease or step ended; `None` if it has not ended.
    to: Option<Timestamp>,
}

impl Chart {
    /// Makes the chart from the events of one plan, oldest first. If a lease or step has not ended,
    /// its bar ends at `now`. Returns `None` if no node has had a lease.
    pub(crate) fn of(events: &[HistoryEventView], now: Timestamp) -> Option<Self> {
        let mut leases: BTreeMap<u64, Lease> = BTreeMap::new();
        for event in events {
            let (Some(token), Some(node), Some(time)) = (event.fencing_token, &event.node, event.time) else {
                continue;
            };
            let tone = match event.kind.as_str() {
                "lease-granted" | "step-started" | "step-undone" => Tone::Notice,
                "lease-ended" | "step-succeeded" | "step-adopted" => Tone::Good,
                "lease-failed" | "step-failed" => Tone::Bad,
                _ => continue,
            };
            let what = event.text.strip_prefix(node).unwrap_or(&event.text).trim_start();
            // Remove the failure's reason from the text, because the page already shows the reason
            // beside the chart.
            let what = what.split_once(": ").filter(|_| tone == Tone::Bad).map_or(what, |(what, _)| what);
            let what = what.to_owned();
            let lease = leases.entry(token).or_insert_with(|| Lease::start(node, time));
            if event.kind != "lease-granted" {
                lease.add(&event.kind, time, Bar { what, tone, from: time, to: None });
            }
        }
        let from = leases.values().map(|lease| lease.bar.from).min()?;
        let last = leases.values().map(|lease| lease.bar.to.unwrap_or(now)).max()?;
        Some(Self { leases, scale: Scale { from, to: last.max(from) } })
    }

    /// Renders one row of the chart for each of `nodes` that has had a lease. A visitor can expand
    /// a row to see the node's steps.
    pub(crate) fn rows<'a>(&self, nodes: impl Iterator<Item = &'a str>) -> Html {
        let mut by_node: BTreeMap<&str, Vec<&Lease>> = BTreeMap::new();
        for lease in self.leases.values() {
            by_node.entry(&lease.node).or_default().push(lease);
        }
        html! {
            p.axis { (moment(self.scale.from)) " " (moment(self.scale.to)) }
            ul.chart {
                @for leases in nodes.filter_map(|node| by_node.get(node)) {
                    li { (self.row(leases)) }
                }
            }
        }
    }

    fn row(&self, leases: &[&Lease]) -> Html {
        let name = leases.first().map_or("", |lease| lease.node.as_str());
        let took: f64 = leases.iter().map(|lease| lease.bar.seconds(self.scale.to)).sum();
        html! {
            details id={ "steps-" (name) } {
                summary id={ "time-" (name) } {
                    span.name { (prose(name)) }
                    (self.scale.bars(leases.iter().map(|lease| &lease.bar)))
                    span.took { (format_duration(took)) }
                }
                @for lease in leases {
                    (self.steps(lease))
                }
            }
        }
    }

    /// The steps of a node's leases, each with its duration.
    pub(crate) fn steps_of(&self, node: &str) -> Html {
        html! {
            @for lease in self.leases.values().filter(|lease| lease.node == node) {
                (self.steps(lease))
            }
        }
    }

    /// Renders a table with the steps of a lease and a bar for each step. The time axis covers only
    /// this lease, because most steps are too short to be visible on the axis of the whole upgrade.
    fn steps(&self, lease: &Lease) -> Html {
        let scale = Scale { from: lease.bar.from, to: lease.bar.to.unwrap_or(self.scale.to) };
        html! {
            table {
                thead {
                    tr {
                        th scope="col" { "Step" }
                        td.bar {}
                        th scope="col" { "From (UTC)" }
                        th scope="col" { "Time" }
                    }
                }
                tbody {
                    @for step in lease.steps.iter().chain([&lease.bar]) {
                        tr {
                            th scope="row" class=(class(step.tone)) { (prose(&step.what)) }
                            td.bar { (scale.bars([step].into_iter())) }
                            td { (time_of_day(step.from)) }
                            td { (format_duration(step.seconds(scale.to))) }
                        }
                    }
                }
            }
        }
    }
}

impl Scale {
    /// Draws bars on this time axis. The bars are hidden from screen readers, because the page also
    /// shows the same times as text.
    fn bars<'a>(self, bars: impl Iterator<Item = &'a Bar>) -> Html {
        html! {
            svg.bars aria-hidden="true" {
                @for bar in bars {
                    @let (start, width) = self.place(bar);
                    rect class=(class(bar.tone)) x=(start) width=(width) height="100%" {}
                }
            }
        }
    }

    /// Returns the start and the width of a bar, in percent of the time axis.
    fn place(self, bar: &Bar) -> (String, String) {
        let whole = self.to.duration_since(self.from).as_secs_f64().max(1.0);
        let percent = |seconds: f64| seconds / whole * 100.0;
        let start = percent(bar.from.duration_since(self.from).as_secs_f64()).clamp(0.0, 100.0 - NARROWEST);
        let width = percent(bar.seconds(self.to)).clamp(NARROWEST, 100.0 - start);
        (format!("{start:.2}%"), format!("{width:.2}%"))
    }
}

impl Lease {
    fn start(node: &str, from: Timestamp) -> Self {
        let bar = Bar { what: "all steps so far".to_owned(), tone: Tone::Notice, from, to: None };
        Self { node: node.to_owned(), bar, steps: Vec::new() }
    }

    /// Adds an event of this lease to the chart. The start of a step adds an unfinished bar. The
    /// end of the step replaces that bar with a finished one.
    fn add(&mut self, kind: &str, time: Timestamp, bar: Bar) {
        if kind.starts_with("lease-") {
            self.bar = Bar { from: self.bar.from, to: Some(time), ..bar };
            return;
        }
        let open = self.steps.pop_if(|step| step.to.is_none());
        if kind == "step-started" {
            // A new step starts. If the previous step's bar has no end yet, end it at the start of
            // the new step.
            self.steps.extend(open.map(|step| Bar { to: Some(time), ..step }));
            self.steps.push(bar);
            return;
        }
        let earlier = self.steps.last().and_then(|step| step.to).unwrap_or(self.bar.from);
        let from = open.map_or(earlier, |step| step.from);
        self.steps.push(Bar { from, to: Some(time), ..bar });
    }
}

impl Bar {
    /// The duration of the lease or step, in seconds. If it has not ended yet, returns the time
    /// from its start to `now`.
    fn seconds(&self, now: Timestamp) -> f64 {
        self.to.unwrap_or(now).duration_since(self.from).as_secs_f64().max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_767_268_800 + second).unwrap()
    }

    fn event(second: i64, kind: &str, text: &str) -> HistoryEventView {
        HistoryEventView {
            sequence: 1,
            time: Some(at(second)),
            kind: kind.to_owned(),
            plan: None,
            node: Some("w1".to_owned()),
            fencing_token: Some(7),
            operator: None,
            text: text.to_owned(),
        }
    }

    #[test]
    fn chart_shows_how_long_each_step_took() {
        let events = [
            event(0, "lease-granted", "lease 7 was granted to w1"),
            event(10, "step-started", "w1 started drain"),
            event(40, "step-succeeded", "w1 completed drain"),
            event(45, "step-adopted", "w1 found install-kubelet already complete"),
            event(50, "step-started", "w1 started <b>"),
        ];
        let chart = Chart::of(&events, at(100)).unwrap();
        let lease = &chart.leases[&7];
        let steps: Vec<(&str, f64)> =
            lease.steps.iter().map(|step| (step.what.as_str(), step.seconds(at(100)))).collect();
        let expected = [
            ("completed drain", 30.0),
            ("found install-kubelet already complete", 5.0),
            ("started <b>", 50.0),
        ];
        assert_eq!(steps, expected);
        let shown = chart.rows(["w0", "w1"].into_iter()).into_string();
        assert!(shown.contains("x=\"10.00%\" width=\"30.00%\""), "{shown}");
        assert!(shown.contains("started &lt;b&gt;") && !shown.contains("<b>"), "{shown}");
    }

    #[test]
    fn chart_draws_each_step_in_proportion_to_its_duration() {
        let later = |event: HistoryEventView| HistoryEventView { fencing_token: Some(8), ..event };
        let events = [
            event(0, "lease-granted", "lease 7 was granted to w1"),
            event(10, "step-started", "w1 started drain"),
            event(60, "step-succeeded", "w1 completed drain"),
            event(100, "lease-ended", "w1 is upgraded"),
            later(event(900, "lease-granted", "lease 8 was granted to w1")),
        ];
        let steps = Chart::of(&events, at(1000)).unwrap().steps_of("w1").into_string();
        assert!(steps.contains("x=\"10.00%\" width=\"50.00%\""), "{steps}");
    }

    #[test]
    fn chart_bar_of_a_failed_lease_ends_at_the_time_of_the_failure() {
        let events = [
            event(0, "lease-granted", "lease 7 was granted to w1"),
            event(60, "lease-failed", "w1 failed: it broke"),
        ];
        let chart = Chart::of(&events, at(500)).unwrap();
        let bar = &chart.leases[&7].bar;
        assert_eq!((bar.seconds(at(500)), bar.tone, bar.what.as_str()), (60.0, Tone::Bad, "failed"));
    }

    #[test]
    fn no_chart_is_drawn_before_the_first_lease_is_granted() {
        assert!(Chart::of(&[event(0, "paused", "the rollout is paused")], at(1)).is_none());
    }
}
