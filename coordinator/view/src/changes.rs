//! The changes between two states of a rollout, as log lines.

use std::collections::{HashMap, HashSet};

use jiff::Timestamp;
use liftlock_core::lists::LONGEST_LIST;
use liftlock_core::rollout::cause::Cause;
use liftlock_proto::v1::{NodePhase, RolloutPhase};

use crate::paint::{Paint, Tone};
use crate::rollout::{LeaseTime, RolloutNodeView, RolloutView};
use crate::summary::Urgency;
use crate::time::format_duration;
use crate::{Named as _, counted};

/// One human-readable line that describes a change of a rollout or of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The meaning of the line, which determines its colour.
    pub tone: Tone,
    /// The line, without a newline at its end.
    pub text: String,
    /// The time at which the change happened; `None` if the coordinator does not report it.
    pub at: Option<Timestamp>,
}

impl Change {
    fn of(tone: Tone, text: impl Into<String>) -> Self {
        Self { tone, text: text.into(), at: None }
    }

    fn plain(text: impl Into<String>) -> Self {
        Self::of(Tone::Plain, text)
    }

    fn with_time(self, at: Option<Timestamp>) -> Self {
        Self { at, ..self }
    }
}

/// Lists the changes since `before`. If `before` is `None`, describes the whole current state.
pub fn changes(before: Option<&RolloutView>, now: &RolloutView) -> Vec<Change> {
    let mut changes = Vec::new();
    // Ignore `before` if it belongs to another plan. This happens on an upgrade path, where each
    // stop has its own rollout.
    let before = before.filter(|before| before.plan == now.plan);
    if before.is_none() {
        let RolloutView { plan, from_version, to_version, nodes, .. } = now;
        let (count, stop) = (counted(nodes.len(), "node"), now.stop_of_several());
        let way = match (&now.etcd, &now.maintenance) {
            (Some(etcd), _) => format!("etcd upgrade to {etcd} on Kubernetes {to_version}"),
            (None, Some(_)) => format!("maintenance on Kubernetes {to_version}"),
            (None, None) => format!("{from_version} → {to_version}"),
        };
        let text = format!("rollout {plan}: {way}{stop}, {count}");
        changes.push(Change::plain(text).with_time(now.started_at));
    }
    changes.extend(of_nodes(before, now));
    // The first report covers the past of all nodes. A change without a time happens now.
    if let (None, [_heading, of_nodes @ ..]) = (before, changes.as_mut_slice()) {
        of_nodes.sort_by_key(|change| (change.at.is_none(), change.at));
    }
    // After a path reaches a stop, the phase changes twice before the next stop. Report only the
    // first change, so that the stop is not reported twice.
    if before.is_none_or(|before| {
        before.phase != now.phase && !(is_intermediate_stop_done(before) && is_intermediate_stop_done(now))
    }) {
        changes.push(phase(now));
    } else if let Some(waits) = now.wait_reason()
        && before.and_then(RolloutView::wait_reason) != Some(waits)
        // The reason for a soak contains the remaining time, so its text differs in every report.
        && !(changes.is_empty() && is_soaking(now) && before.is_some_and(is_soaking))
    {
        changes.push(Change::of(Tone::Notice, format!("on hold: {waits}")));
    }
    if let Some(taint) = &now.taint
        && before.and_then(|before| before.taint.as_ref()) != Some(taint)
    {
        changes.push(Change::of(Tone::Notice, format!("taint: {taint}")));
    }
    let known: HashSet<&String> = before.iter().flat_map(|before| &before.warnings).collect();
    let warnings = now.warnings.iter().filter(|warning| !known.contains(warning));
    changes.extend(warnings.map(|warning| Change::of(Tone::Notice, format!("warning: {warning}"))));
    changes
}

/// The changes of the nodes. In a large rollout, what happens to many nodes at once is counted.
fn of_nodes(before: Option<&RolloutView>, now: &RolloutView) -> Vec<Change> {
    let earlier: HashMap<&String, &RolloutNodeView> =
        before.iter().flat_map(|before| &before.nodes).map(|node| (&node.name, node)).collect();
    let pairs = now.nodes.iter().map(|node| (earlier.get(&node.name).copied(), node));
    let mut changes = if now.is_large() { totals(before, now) } else { Vec::new() };
    let is_wave =
        pairs.clone().filter_map(|(earlier, node)| connection(earlier, node)).count() > LONGEST_LIST;
    if is_wave {
        let connected = now.nodes.iter().filter(|node| node.connected).count();
        changes.push(Change::of(
            Tone::Notice,
            format!("{connected} of {} agents are connected", now.nodes.len()),
        ));
    }
    for (earlier, node) in pairs {
        changes.extend(connection(earlier, node).filter(|_| !is_wave));
        let is_in_totals =
            node.phase == NodePhase::Prepared || (before.is_none() && now.urgency(node) != Urgency::Failed);
        if !(now.is_large() && is_in_totals) {
            changes.extend(lease(earlier, node));
            changes.extend(outcome(earlier, node));
        }
    }
    changes
}

/// At first the state of each pool, and later a line for each tenth of the preparation.
fn totals(before: Option<&RolloutView>, now: &RolloutView) -> Vec<Change> {
    let Some(before) = before else {
        return now
            .pools()
            .iter()
            .map(|pool| Change::of(pool.tone, format!("pool {}: {}", pool.name, pool.states)))
            .collect();
    };
    let is_prepared = |node: &&RolloutNodeView| !matches!(node.phase, NodePhase::Pending | NodePhase::Failed);
    let [earlier, prepared] = [before, now].map(|rollout| rollout.nodes.iter().filter(is_prepared).count());
    let all = now.nodes.len();
    let is_news = before.phase == RolloutPhase::Preparing && 10 * prepared / all > 10 * earlier / all;
    is_news.then(|| Change::plain(format!("{prepared} of {all} nodes are prepared"))).into_iter().collect()
}

fn connection(before: Option<&RolloutNodeView>, now: &RolloutNodeView) -> Option<Change> {
    let name = &now.name;
    match (before.is_none_or(|before| before.connected), now.connected) {
        (true, false) => Some(Change::of(Tone::Notice, format!("{name}: the agent is not connected"))),
        (false, true) => Some(Change::plain(format!("{name}: the agent is connected again"))),
        (true, true) | (false, false) => None,
    }
}

fn lease(before: Option<&RolloutNodeView>, now: &RolloutNodeView) -> Vec<Change> {
    let name = &now.name;
    let mut changes = Vec::new();
    let new_lease = before.map(|before| before.fencing_token) != Some(now.fencing_token);
    if let Some(token) = now.fencing_token
        && new_lease
    {
        changes.push(Change::plain(format!("{name}: lease {token} granted")).with_time(now.leased_at));
    }
    let new_step = new_lease || before.map(|before| before.step_number) != Some(now.step_number);
    if now.step.is_some() && new_step {
        let at = now.progressed_at.or(now.lease_ended_at);
        changes.push(Change::plain(format!("{name}: step {}", now.progress())).with_time(at));
    }
    changes
}

fn outcome(before: Option<&RolloutNodeView>, now: &RolloutNodeView) -> Option<Change> {
    if before.map(|before| before.phase) == Some(now.phase) {
        return None;
    }
    let phase = now.phase.name();
    let (tone, text) = match now.phase {
        NodePhase::Unspecified | NodePhase::Pending | NodePhase::Leased => return None,
        NodePhase::Prepared => (Tone::Plain, phase),
        NodePhase::Raised => (Tone::Good, format!("upgraded{}", time(&now.time))),
        NodePhase::Joined => (Tone::Good, format!("joined the cluster{}", time(&now.time))),
        NodePhase::Emptied => (Tone::Good, format!("drained{}", time(&now.time))),
        NodePhase::Left => (Tone::Good, format!("left the cluster{}", time(&now.time))),
        NodePhase::Done => (Tone::Good, phase + &time(&now.time)),
        NodePhase::Failed | NodePhase::Quarantined => {
            let text = now.failure_line(Paint::OFF).unwrap_or_else(|| format!("{}: {phase}", now.name));
            return Some(Change::of(Tone::Bad, text).with_time(now.lease_ended_at));
        }
        NodePhase::ToRetry => (Tone::Notice, "will be retried".to_owned()),
        NodePhase::ToRollBack => (Tone::Notice, "will be rolled back".to_owned()),
        NodePhase::RolledBack => (Tone::Notice, format!("rolled back{}", time(&now.time))),
        NodePhase::Gone => {
            (Tone::Notice, "has left the cluster; the rollout continues without it".to_owned())
        }
    };
    Some(Change::of(tone, format!("{}: {text}", now.name)).with_time(now.lease_ended_at))
}

fn is_soaking(rollout: &RolloutView) -> bool {
    rollout.waits_for == Some(Cause::Soak)
}

/// Whether the current stop is complete and another stop follows.
fn is_intermediate_stop_done(rollout: &RolloutView) -> bool {
    let goes_on = matches!(rollout.phase, RolloutPhase::BetweenStops | RolloutPhase::Raised);
    goes_on && !rollout.onward.is_empty()
}

/// Describes the rollout's new phase. The reason for a halt is left out if it only repeats a
/// node's failure, because the line about that node already shows it.
fn phase(now: &RolloutView) -> Change {
    let state = format!("the rollout is {}", now.phase.name().replace('-', " "));
    let text = match (now.phase, &now.reason) {
        _ if now.membership.is_some()
            && (is_intermediate_stop_done(now) || now.phase == RolloutPhase::Raised) =>
        {
            format!("done: {}", now.membership.as_deref().unwrap_or_default())
        }
        _ if now.etcd.is_some() && (is_intermediate_stop_done(now) || now.phase == RolloutPhase::Raised) => {
            format!("done: etcd {} runs on every control plane", now.etcd.as_deref().unwrap_or_default())
        }
        _ if let Some(stage) = now.undo.filter(|_| is_intermediate_stop_done(now)) => {
            format!("downgraded {}", stage.subject())
        }
        (RolloutPhase::Raised, _) if let Some(work) = &now.maintenance => format!("done: {work}"),
        (RolloutPhase::Raised, _) if now.undo.is_some() => {
            format!("undone: the cluster runs {} again", now.to_version)
        }
        _ if is_intermediate_stop_done(now) => {
            format!("reached an intermediate version: the control planes run {}", now.to_version)
        }
        (RolloutPhase::Raised, _) => format!("upgraded: every node runs {}", now.to_version),
        (RolloutPhase::Halted, Some(reason)) if repeats_a_failure(reason, now) => state,
        (_, Some(reason)) => format!("{state}: {reason}"),
        (_, None) => state,
    };
    let at = match now.phase {
        RolloutPhase::Paused | RolloutPhase::Halted => now.progressed_at,
        _ => now.ended_at,
    };
    Change::of(now.tone(), text).with_time(at)
}

fn repeats_a_failure(reason: &str, rollout: &RolloutView) -> bool {
    let failed = rollout.nodes.iter().filter(|node| node.phase == NodePhase::Failed);
    failed.filter_map(|node| node.failure.as_deref()).any(|failure| reason.ends_with(failure))
}

fn time(time: &LeaseTime) -> String {
    let spent = |seconds: Option<f64>| seconds.map_or_default(format_duration);
    let Some(lease) = time.lease_s.map(format_duration) else { return String::new() };
    format!(
        " in {lease} (commands {}, waiting for Kubernetes {}, etcd snapshot {}, overhead {})",
        spent(time.child_s),
        spent(time.wait_s),
        spent(time.snapshot_s),
        spent(time.overhead_s)
    )
}
