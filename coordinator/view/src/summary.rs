//! Sums up a rollout that has too many nodes for one line each.

use std::collections::BTreeMap;

use liftlock_core::lists::LONGEST_LIST;
use liftlock_proto::plan::Role;
use liftlock_proto::v1::NodePhase;

use crate::paint::Tone;
use crate::rollout::{RolloutNodeView, RolloutView};
use crate::table::{Cell, Table};
use crate::{Named as _, counted};

/// How much a node needs an operator's attention, the most first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// The node has failed or is quarantined.
    Failed,
    /// The node holds a lease, but its agent is not connected.
    Silent,
    /// The rollout will need the node's agent, but it is not connected.
    Absent,
    /// The node holds a lease.
    Leased,
    /// The node is retried, rolled back or gone.
    Unusual,
    /// The node waits for its turn.
    Waiting,
    /// The node has finished.
    Done,
}

/// The nodes of one pool. The control planes count as a pool, and so do the workers without one.
#[derive(Debug)]
pub struct PoolSummary<'a> {
    /// The pool's name.
    pub name: &'a str,
    /// The number of its nodes.
    pub nodes: usize,
    /// How many nodes are in each state, the most urgent first: `1 failed, 20 upgraded`.
    pub states: String,
    /// The colour of the most urgent state.
    pub tone: Tone,
}

impl Urgency {
    fn lacks_agent(self) -> bool {
        matches!(self, Self::Silent | Self::Absent)
    }

    fn tone(self) -> Tone {
        match self {
            Self::Failed | Self::Silent | Self::Absent => Tone::Bad,
            Self::Leased | Self::Unusual => Tone::Notice,
            Self::Waiting => Tone::Plain,
            Self::Done => Tone::Good,
        }
    }
}

impl RolloutView {
    /// Whether people get a summary instead of every node.
    pub fn is_large(&self) -> bool {
        self.nodes.len() > LONGEST_LIST
    }

    /// How much this node needs an operator's attention.
    pub fn urgency(&self, node: &RolloutNodeView) -> Urgency {
        let is_absent = self.ended_at.is_none() && node.lacks_agent();
        match (node.tone(), node.phase) {
            (Tone::Bad, _) => Urgency::Failed,
            (_, NodePhase::Leased) if is_absent => Urgency::Silent,
            _ if is_absent => Urgency::Absent,
            (_, NodePhase::Leased) => Urgency::Leased,
            (Tone::Notice, _) => Urgency::Unusual,
            (Tone::Good, _) => Urgency::Done,
            _ => Urgency::Waiting,
        }
    }

    /// All nodes, the most urgent first, and otherwise in the order of the plan.
    pub fn by_urgency(&self) -> impl Iterator<Item = &RolloutNodeView> {
        let mut classes: BTreeMap<Urgency, Vec<&RolloutNodeView>> = BTreeMap::new();
        for node in &self.nodes {
            classes.entry(self.urgency(node)).or_default().push(node);
        }
        classes.into_values().flatten()
    }

    /// The pools, the most urgent first, and otherwise in the order of the plan.
    pub fn pools(&self) -> Vec<PoolSummary<'_>> {
        let (mut order, mut pools) = (Vec::new(), BTreeMap::new());
        for node in self.by_urgency() {
            let by_role = if node.role == Role::Worker.name() { "(workers)" } else { "(control planes)" };
            let (name, urgency) = (node.pool.as_deref().unwrap_or(by_role), self.urgency(node));
            let counts = pools.entry(name).or_insert_with(|| {
                order.push((name, urgency.tone()));
                BTreeMap::<(Urgency, NodePhase), usize>::new()
            });
            *counts.entry((urgency, node.phase)).or_default() += 1;
        }
        let state = |((urgency, phase), count): ((Urgency, NodePhase), usize)| {
            format!(
                "{count} {}{}",
                phase.shown(),
                if urgency.lacks_agent() { " but not connected" } else { "" }
            )
        };
        let summary = |(name, tone)| {
            let counts = pools.remove(name).unwrap_or_default();
            let nodes = counts.values().sum();
            PoolSummary {
                name,
                nodes,
                tone,
                states: counts.into_iter().map(state).collect::<Vec<_>>().join(", "),
            }
        };
        order.into_iter().map(summary).collect()
    }

    /// A table with one row for each of [`Self::pools`].
    pub fn pool_table(&self) -> Table {
        let mut table = Table::new(&["POOL", "NODES", "STATES"]);
        for PoolSummary { name, nodes, states, tone } in self.pools() {
            table.row(vec![
                Cell::plain(name),
                Cell::plain(nodes.to_string()),
                Cell::new(tone, states).full(),
            ]);
        }
        table
    }

    /// Says how to see the other nodes, if only `shown` of them have a line.
    pub fn left_out(&self, shown: usize) -> Option<String> {
        let others = counted(self.nodes.len().checked_sub(shown).filter(|count| *count > 0)?, "other node");
        Some(format!("Not shown here: {others}. `liftlock status -o wide` lists all nodes."))
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use liftlock_proto::plan::{Plan, PlannedNode};
    use liftlock_proto::v1;
    use liftlock_proto::workers::Place;
    use liftlock_testing::{plan, planned};

    use super::*;
    use crate::changes::changes;
    use crate::paint::Paint;
    use crate::plan::{PlanView, RefusalView};
    use crate::refusal::reasons;

    fn large_plan() -> Plan {
        let worker = |number| PlannedNode {
            place: Some(Place { pool: if number < 1000 { "db" } else { "web" }.to_owned(), zone: None }),
            ..planned(&format!("w{number}"), Role::Worker, Vec::new())
        };
        plan(
            [planned("cp1", Role::FirstControlPlane, Vec::new())]
                .into_iter()
                .chain((1..5000).map(worker))
                .collect(),
        )
    }

    fn large() -> RolloutView {
        let plan = v1::Plan::from(large_plan());
        let node = |(number, planned): (usize, &v1::PlannedNode)| {
            let phase = match number {
                0..2000 => NodePhase::Raised,
                2000..2200 => NodePhase::Leased,
                2200 => NodePhase::Failed,
                _ => NodePhase::Prepared,
            };
            let (name, role, connected) = (planned.name.clone(), planned.role, number != 4999);
            v1::RolloutNode { name, role, connected, phase: phase.into(), ..v1::RolloutNode::default() }
        };
        let nodes = plan.nodes.iter().enumerate().map(node).collect();
        v1::Rollout { nodes, plan: Some(plan), ..v1::Rollout::default() }.into()
    }

    #[test]
    fn status_of_5000_nodes_is_short_and_starts_with_what_needs_attention() {
        let rollout = large();
        let text = rollout.text(Timestamp::UNIX_EPOCH, Paint::OFF);
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in [
            "STATES web 4000 1 failed, 1 prepared but not connected, 200 leased, 2798 prepared, 1000 upgraded",
            "(control planes) 1 1 upgraded db 999 999 upgraded",
            "AGENT w2200 failed - - - w4999 prepared - - not connected w2000 leased",
            "4980 other nodes. `liftlock status -o wide`",
        ] {
            assert!(words.contains(part), "{part}: {text}");
        }
        assert!(text.lines().count() < 40, "{text}");
        assert!(rollout.text(Timestamp::UNIX_EPOCH, Paint::OFF.widened()).lines().count() > 5000);
        assert_eq!(serde_json::to_value(&rollout).unwrap()["nodes"].as_array().unwrap().len(), 5000);
    }

    #[test]
    fn log_of_5000_nodes_counts_what_happens_to_many_at_once() {
        let (before, mut now) = (large(), large());
        let first = changes(None, &before);
        assert!(first.len() < 10 && first.iter().any(|line| line.text == "w2200: failed"), "{first:?}");
        for node in &mut now.nodes {
            node.connected = false;
        }
        now.nodes[2000].phase = NodePhase::Raised;
        let lines: Vec<String> = changes(Some(&before), &now).into_iter().map(|line| line.text).collect();
        assert_eq!(lines, ["0 of 5000 agents are connected", "w2000: upgraded"]);
    }

    #[test]
    fn plan_of_5000_nodes_has_a_line_for_each_pool() {
        let text = PlanView::from(large_plan()).summary(Paint::OFF);
        assert!(
            text.contains("\n1001  4000 workers of the pool web, 0 steps each; first w1000, last w4999\n"),
            "{text}"
        );
        assert!(text.len() < 1500 && text.contains("   1  cp1, first control plane"), "{text}");
    }

    #[test]
    fn gate_that_refuses_thousands_of_nodes_hides_no_other_gate() {
        let refusal =
            |rule: &str| RefusalView { rule: rule.to_owned(), message: "no".to_owned(), acceptable: false };
        let all: Vec<_> = std::iter::repeat_n("disk", 5000).chain(["etcd"]).map(refusal).collect();
        let text = reasons("it", &all, None, Paint::OFF);
        assert!(text.contains("etcd: no") && text.contains("disk: 4990 more") && text.len() < 500, "{text}");
    }
}
