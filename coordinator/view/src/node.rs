//! One node of a rollout, with the events of its last lease.

use std::fmt::Write as _;

use jiff::Timestamp;
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use serde::Serialize;

use crate::history::{HistoryEventView, HistoryView};
use crate::paint::{Paint, Tone};
use crate::rollout::{RolloutNodeView, RolloutView};
use crate::table::{Cell, Table};
use crate::time::{format_duration, format_timestamp};
use crate::{Named as _, View};

/// A node of a rollout.
#[derive(Debug, Serialize)]
pub struct RolloutNodeDetails {
    /// The plan's id.
    pub plan: String,
    /// The node's progress.
    #[serde(flatten)]
    pub node: RolloutNodeView,
    /// The events of the node's last lease, oldest first.
    pub events: Vec<HistoryEventView>,
    #[serde(skip)]
    rollout: RolloutView,
}

impl RolloutNodeDetails {
    /// Creates the details of the node `name`, or returns `None` if the node is not in `rollout`.
    /// `history` must contain only events of this node.
    pub fn new(rollout: RolloutView, name: &str, history: HistoryView) -> Option<Self> {
        let mut node = rollout.nodes.iter().find(|node| node.name == name)?.clone();
        let HistoryView(mut events) = history.since(rollout.started_at);
        node.failure = rollout.failure_of(&node, &events);
        events.retain(|event| event.fencing_token == node.fencing_token);
        Some(Self { plan: rollout.plan.clone(), node, events, rollout })
    }

    /// Describes the node in human-readable text. If the node still holds a lease, the lease's
    /// duration is measured up to `now`.
    pub(super) fn text(&self, now: Timestamp, paint: Paint) -> String {
        let node = &self.node;
        let standstill = self.rollout.standstill(now);
        let standstill = standstill.filter(|standstill| standstill.node.as_ref() == Some(&node.name));
        let mut text = standstill.map_or_default(|found| found.line(now, paint) + "\n");
        let agent = if node.connected { "" } else { "agent not connected" };
        let time = node.lease_seconds(now).map_or_default(format_duration);
        let step = node
            .step
            .as_ref()
            .map(|step| format!("step {} of {} ({step})", node.step_number, node.steps_total));
        let facts = [node.phase.shown(), step.unwrap_or_default(), time, agent.to_owned()];
        let facts: Vec<String> = facts.into_iter().filter(|fact| !fact.is_empty()).collect();
        let _ = writeln!(text, "{} ({}): {}", node.name, node.role, facts.join(", "));
        let is_shown = node.failure.as_ref().is_some_and(|failure| text.contains(failure.as_str()));
        if let Some(failure) = node.failure_line(paint).filter(|_| !is_shown) {
            let _ = writeln!(text, "{failure}");
        }
        if let Some(output) = node.last_output.as_ref().filter(|output| !text.contains(output.as_str())) {
            let _ = writeln!(text, "{} {output}", paint.paint(Tone::Strong, "Last output:"));
        }
        if !self.events.is_empty() {
            let _ = write!(text, "\n{}", self.steps().render(paint));
        }
        let _ = writeln!(text, "\n`liftlock logs {}` shows the output of the commands.", node.name);
        text
    }

    /// Makes a table of the events of the node's last lease. The table leaves out a `step-started`
    /// event if that step has since ended or another step has started.
    fn steps(&self) -> Table {
        let is_of_step =
            |event: &HistoryEventView| event.kind.starts_with("step-") && event.kind != "step-remarked";
        let last = self.events.iter().rposition(is_of_step);
        let mut table = Table::new(&["TIME", "EVENT"]);
        for (index, event) in self.events.iter().enumerate() {
            if event.kind != "step-started" || Some(index) == last {
                table.row(vec![
                    Cell::plain(format_timestamp(event.time)),
                    Cell::plain(self.without_failure(event)).full(),
                ]);
            }
        }
        table
    }

    /// The text of an event, without an error that the node's failure shows already.
    fn without_failure(&self, event: &HistoryEventView) -> String {
        let failure = self.node.failure.as_deref().filter(|_| event.kind.ends_with("-failed"));
        // The history may have cut the error short.
        let is_shown =
            |error: &str| failure.is_some_and(|failure| failure.contains(error.trim_end_matches('…')));
        match event.text.split_once(": ") {
            Some((what, error)) if is_shown(error) => format!("{what} (see above)"),
            _ => event.text.clone(),
        }
    }
}

impl RolloutView {
    /// Returns why a node failed, or `None` if it did not fail. After a node is rolled back, its
    /// state no longer contains the failure. The reason is then taken from this rollout's `events`.
    pub fn failure_of(&self, node: &RolloutNodeView, events: &[HistoryEventView]) -> Option<String> {
        let is_rolled_back = match node.phase {
            NodePhase::ToRollBack | NodePhase::RolledBack => true,
            NodePhase::Leased => self.phase == RolloutPhase::RollingBack,
            _ => false,
        };
        if node.failure.is_some() || !is_rolled_back {
            return node.failure.clone();
        }
        // The upgrade and the rollback have separate leases. Only the upgrade's lease shows whether
        // the upgrade failed, so skip the rollback's lease.
        let rollback = node.fencing_token.filter(|_| node.phase != NodePhase::ToRollBack);
        let last_end = events.iter().rfind(|event| {
            event.node.as_ref() == Some(&node.name)
                && event.fencing_token != rollback
                && matches!(event.kind.as_str(), "lease-ended" | "lease-failed")
        });
        let failed = last_end.filter(|event| event.kind == "lease-failed")?;
        let text = failed.text.strip_prefix(&format!("{} failed: ", node.name));
        Some(text.unwrap_or(&failed.text).to_owned())
    }
}

impl View for RolloutNodeDetails {
    fn table(&self, paint: Paint) -> String {
        self.text(Timestamp::now(), paint)
    }
}
