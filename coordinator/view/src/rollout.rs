//! Shows a rollout: each node's progress, and how long each node held its lease.

use std::collections::HashMap;
use std::fmt::Write as _;

use jiff::Timestamp;
use liftlock_core::lists::{EXAMPLES, LONGEST_LIST, listed_if_any};
use liftlock_core::plan::maintenance;
use liftlock_core::plan::stop_kind::StopKind;
use liftlock_core::plan::undo::Stage;
use liftlock_core::rollout::absent::enrol_again;
use liftlock_core::rollout::cause::Cause;
use liftlock_core::rollout::window::minutes;
use liftlock_proto::frozen;
use liftlock_proto::plan::{PlannedNode, Policy, Role};
use liftlock_proto::v1::{self, NodePhase, RolloutPhase};
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::time::{format_duration, format_timestamp, from_unix_ms, seconds};
use crate::{Named, View, by_name, non_empty, value_name};

/// How many nodes of a large rollout get a line.
const URGENT_NODES: usize = 20;

/// The progress of a rollout, as `liftlock status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RolloutView {
    /// The plan's id.
    pub plan: String,
    /// The version before the upgrade.
    pub from_version: String,
    /// The target version.
    pub to_version: String,
    /// What the rollout is doing, such as `running` or `halted`.
    #[serde(serialize_with = "by_name")]
    pub phase: RolloutPhase,
    /// Why the rollout has halted or is waiting; null if it is neither halted nor waiting.
    pub reason: Option<String>,
    /// The time at which the waiting rollout will continue by itself; omitted if this time is
    /// unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_until: Option<Timestamp>,
    /// Since when the next node has waited for `waits_for`; omitted if this is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_since: Option<Timestamp>,
    /// The time at which the plan was applied.
    pub started_at: Option<Timestamp>,
    /// The time at which the rollout ended; null while it runs.
    pub ended_at: Option<Timestamp>,
    /// The operator who applied the plan.
    pub started_by: String,
    /// The nodes, in the order in which they get their leases.
    pub nodes: Vec<RolloutNodeView>,
    /// Which run of its plan this rollout is. Omitted for the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<u32>,
    /// The number of the current stop, counted from 1.
    pub stop: u32,
    /// The number of stops on the path.
    pub stops: u32,
    /// The remaining stops of the path, in order.
    pub onward: Vec<StopView>,
    /// Why the coordinator has not applied the `UpgradePlan` document that it watches. Null if
    /// there is no problem.
    pub plans: Option<String>,
    /// A text that says which nodes join the cluster and which leave it; omitted if all nodes stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub membership: Option<String>,
    /// The new release of etcd, if the plan upgrades only etcd; otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
    /// What the rollout downgrades, if it is part of an undo.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<Stage>,
    /// What the nodes get, if the plan keeps the version of Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<String>,
    /// The version that `liftlock undo` would return to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_to: Option<String>,
    /// Until when `liftlock undo` does so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_until: Option<Timestamp>,
    /// The name of the document that was applied; omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub document: Option<String>,
    /// Liftlock taints the nodes that are not upgraded yet. This field says why the taint could not
    /// be updated. Omitted if the taint is up to date.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taint: Option<String>,
    /// Describes what `liftlock abort` left unfinished, and gives the commands to clean up. Omitted
    /// if there is nothing to clean up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_behind: Vec<String>,
    /// Warnings for the operator; omitted if there are none. A warning describes either a problem
    /// that does not currently block the rollout, or something that Liftlock has done, such as
    /// restoring a file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The time of the rollout's last progress or of the last operator command, whichever is later.
    /// `None` if this time is unknown.
    #[serde(skip)]
    pub progressed_at: Option<Timestamp>,
    /// The time at which the rollout halted. `None` if it is not halted, or if the coordinator is
    /// too old to report this.
    #[serde(skip)]
    pub halted_at: Option<Timestamp>,
    /// What the rollout waits for. `None` if the rollout is not waiting, or if the coordinator is
    /// too old to report this.
    #[serde(skip)]
    pub waits_for: Option<Cause>,
    /// When all nodes are expected to have the version of the current stop. `None` if this time is
    /// unknown, or if the rollout is waiting.
    #[serde(skip)]
    pub expected_end: Option<Timestamp>,
    /// The operator commands, such as `liftlock resume`, that the coordinator would accept now.
    #[serde(skip)]
    pub accepted: v1::AcceptedOrders,
}

/// A later stop of the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StopView {
    /// The id of the plan for this stop.
    pub plan: String,
    /// The Kubernetes version that the cluster runs after this stop.
    pub to_version: String,
    /// A text that says which nodes join the cluster and which leave it; omitted if all nodes stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub membership: Option<String>,
}

/// One node of a rollout.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RolloutNodeView {
    /// The Node's name.
    pub name: String,
    /// The node's role: `first-control-plane`, `control-plane` or `worker`.
    pub role: &'static str,
    /// The worker's pool; `None` if it has none.
    #[serde(skip)]
    pub pool: Option<String>,
    /// The node's phase in the rollout, such as `prepared` or `leased`.
    #[serde(serialize_with = "by_name")]
    pub phase: NodePhase,
    /// The fencing token of the last lease; null if there was none.
    pub fencing_token: Option<u64>,
    /// The current or last step; null before the first lease.
    pub step: Option<String>,
    /// The step's number, counted from 1; 0 before the first lease.
    pub step_number: u32,
    /// The number of steps that the node runs under its lease.
    pub steps_total: u32,
    /// What failed on the node, why, and what to do; null if nothing failed.
    pub failure: Option<String>,
    /// The time at which the node's last lease was granted.
    pub leased_at: Option<Timestamp>,
    /// The time at which the node's last lease ended; null while the node still holds it.
    pub lease_ended_at: Option<Timestamp>,
    /// The duration of the node's last lease, and how this time was spent. All values are null
    /// until the lease ends.
    #[serde(flatten)]
    pub time: LeaseTime,
    /// Whether the node's agent is connected.
    pub connected: bool,
    /// The last line that a command printed, or null.
    pub last_output: Option<String>,
    /// What that line says about the node.
    #[serde(skip)]
    pub last_output_kind: v1::OutputKind,
    /// The time at which the node last made progress under its current lease; `None` if it has no
    /// lease.
    #[serde(skip)]
    pub progressed_at: Option<Timestamp>,
    /// The time at which the agent disconnected; `None` while it is connected.
    #[serde(skip)]
    pub absent_since: Option<Timestamp>,
    /// Whether the agent is disconnected because its certificate was revoked.
    #[serde(skip)]
    pub revoked: bool,
    /// Whether the node's current or last lease is for a rollback.
    #[serde(skip)]
    pub rolls_back: bool,
}

/// How long a lease took, and how this time was spent, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct LeaseTime {
    /// The seconds from when the agent received the lease until the last step ended.
    pub lease_s: Option<f64>,
    /// How long commands such as kubeadm ran during the lease, in seconds.
    pub child_s: Option<f64>,
    /// How long the steps waited for Kubernetes during the lease, in seconds.
    pub wait_s: Option<f64>,
    /// The time that the snapshot of etcd took, in seconds.
    pub snapshot_s: Option<f64>,
    /// Liftlock's own overhead during the lease, in seconds: `lease_s` minus the sum of `child_s`,
    /// `wait_s` and `snapshot_s`.
    pub overhead_s: Option<f64>,
}

impl Named for RolloutPhase {
    fn name(self) -> String {
        value_name(self.as_str_name(), "ROLLOUT_PHASE_")
    }
}

impl Named for NodePhase {
    fn name(self) -> String {
        value_name(self.as_str_name(), "NODE_PHASE_")
    }
}

impl From<v1::Rollout> for RolloutView {
    fn from(message: v1::Rollout) -> Self {
        let phase = message.phase();
        let plan = message.plan.unwrap_or_default();
        let onward: Vec<StopView> = message.onward.into_iter().map(Into::into).collect();
        // An older coordinator does not report the number of the current stop, so the field is 0.
        // Treat this as stop 1.
        let stop = message.stop.max(1);
        let pools: HashMap<&String, &String> =
            plan.nodes.iter().filter_map(|node| Some((&node.name, &node.place.as_ref()?.pool))).collect();
        let in_pool = |node: v1::RolloutNode| RolloutNodeView {
            pool: pools.get(&node.name).copied().cloned(),
            ..node.into()
        };
        let nodes: Vec<RolloutNodeView> = message.nodes.into_iter().map(in_pool).collect();
        // A later coordinator may have options and steps that this version cannot read.
        let policy = Policy::try_from(plan.policy.unwrap_or_default()).unwrap_or_default();
        let first = plan.nodes.first().and_then(|node| PlannedNode::try_from(node.clone()).ok());
        let kind = StopKind::of_nodes(&policy.kind, first.as_slice());
        Self {
            accepted: message.accepted_orders.unwrap_or_else(|| likely_orders(phase, &nodes)),
            run: Some(message.run).filter(|run| *run > 1),
            stop,
            stops: stop.saturating_add(u32::try_from(onward.len()).unwrap_or(u32::MAX)),
            onward,
            plans: non_empty(message.plans),
            membership: non_empty(message.membership),
            etcd: kind.etcd().map(|release| release.to_string()),
            undo: kind.stage(),
            maintenance: maintenance::described(&policy).filter(|_| kind == StopKind::Maintenance),
            undo_until: message.undo_offer.as_ref().and_then(|offer| from_unix_ms(offer.until_ms)),
            undo_to: message.undo_offer.map(|offer| offer.to_version),
            document: non_empty(message.document),
            taint: non_empty(message.taint),
            left_behind: message.left_behind,
            warnings: message.warnings,
            plan: plan.id,
            from_version: plan.from_version,
            to_version: plan.to_version,
            phase,
            reason: non_empty(message.reason),
            held_until: from_unix_ms(message.held_until_ms),
            held_since: from_unix_ms(message.held_since_ms),
            started_at: from_unix_ms(message.started_at_ms),
            ended_at: from_unix_ms(message.ended_at_ms),
            started_by: message.started_by,
            nodes,
            progressed_at: from_unix_ms(message.progressed_at_ms),
            halted_at: from_unix_ms(message.halted_at_ms),
            waits_for: message.waits_for.parse().ok(),
            expected_end: from_unix_ms(message.expected_end_ms),
        }
    }
}

/// Guesses which operator commands the coordinator would accept now. The guess is needed because
/// older coordinators do not report which commands they would accept.
fn likely_orders(phase: RolloutPhase, nodes: &[RolloutNodeView]) -> v1::AcceptedOrders {
    use RolloutPhase::{BetweenStops, Halted, Paused, Preparing, Running};
    let changed = |node: &&RolloutNodeView| node.phase == NodePhase::Failed && node.step.is_some();
    v1::AcceptedOrders {
        pause: matches!(phase, Preparing | Running | BetweenStops),
        resume: phase == Paused,
        abort: matches!(phase, Preparing | Running | BetweenStops | Paused | Halted),
        rollback: nodes.iter().filter(changed).map(|node| node.name.clone()).collect(),
        rollback_of_all: false,
    }
}

impl From<v1::Stop> for StopView {
    fn from(message: v1::Stop) -> Self {
        let v1::Stop { plan_id: plan, to_version, membership } = message;
        Self { plan, to_version, membership: non_empty(membership) }
    }
}

impl From<v1::RolloutNode> for RolloutNodeView {
    fn from(message: v1::RolloutNode) -> Self {
        let phase = message.phase();
        let last_output_kind = frozen::output_kind(message.last_output_kind(), &message.last_output);
        let ended = message.lease_ended_at_ms > 0;
        let rolls_back = message.purpose() == v1::Purpose::RollBack;
        Self {
            name: message.name,
            role: Role::try_from(message.role).map_or("unknown", Role::name),
            pool: None,
            phase,
            fencing_token: Some(message.fencing_token).filter(|&token| token > 0),
            step: non_empty(message.step),
            step_number: message.step_number,
            steps_total: message.steps_total,
            failure: non_empty(message.failure),
            leased_at: from_unix_ms(message.leased_at_ms),
            lease_ended_at: from_unix_ms(message.lease_ended_at_ms),
            time: message.timings.filter(|_| ended).map_or_default(Into::into),
            connected: message.connected,
            last_output: non_empty(message.last_output),
            last_output_kind,
            progressed_at: from_unix_ms(message.progressed_at_ms),
            absent_since: from_unix_ms(message.absent_since_ms),
            revoked: message.revoked,
            rolls_back,
        }
    }
}

impl From<v1::Timings> for LeaseTime {
    fn from(timings: v1::Timings) -> Self {
        let v1::Timings { lease_ms, child_ms, wait_ms, snapshot_ms } = timings;
        let spent = child_ms.saturating_add(wait_ms).saturating_add(snapshot_ms);
        Self {
            lease_s: Some(seconds(lease_ms)),
            child_s: Some(seconds(child_ms)),
            wait_s: Some(seconds(wait_ms)),
            snapshot_s: Some(seconds(snapshot_ms)),
            overhead_s: Some(seconds(lease_ms.saturating_sub(spent))),
        }
    }
}

impl RolloutView {
    /// A few words for each later stop. None follows an abort or a rollback.
    pub fn next_stops(&self) -> Vec<&str> {
        if matches!(self.phase, RolloutPhase::Aborted | RolloutPhase::RolledBack) {
            return Vec::new();
        }
        if let Some(present) = self.undo {
            let later = Stage::ALL.into_iter().filter(|stage| *stage > present);
            return later.take(self.onward.len()).map(Stage::subject).collect();
        }
        self.onward.iter().map(|stop| stop.membership.as_ref().unwrap_or(&stop.to_version).as_str()).collect()
    }

    /// The colour in which the phase is shown.
    pub fn tone(&self) -> Tone {
        match self.phase {
            RolloutPhase::Raised => Tone::Good,
            RolloutPhase::Halted | RolloutPhase::Aborted => Tone::Bad,
            RolloutPhase::Paused
            | RolloutPhase::Aborting
            | RolloutPhase::RollingBack
            | RolloutPhase::RolledBack => Tone::Notice,
            _ => Tone::Plain,
        }
    }

    /// The number of nodes that have finished their part of the plan.
    pub fn raised(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_done()).count()
    }

    /// The number of nodes that are still in the cluster.
    pub fn total(&self) -> usize {
        self.nodes.iter().filter(|node| node.phase != NodePhase::Gone).count()
    }

    /// Whether every node has finished its part of the plan.
    pub fn is_raised(&self) -> bool {
        self.raised() == self.total()
    }

    /// Returns true if the rollout will do nothing more by itself. This is the case if the rollout
    /// has ended, or if it has halted and no node holds a lease. Between two stops of a path the
    /// result is false, because the next stop starts automatically.
    pub fn is_at_rest(&self) -> bool {
        match self.phase {
            // Even in a halted rollout, a worker that holds a lease continues until its work is
            // done.
            RolloutPhase::Halted => self.nodes.iter().all(|node| node.phase != NodePhase::Leased),
            RolloutPhase::Aborted | RolloutPhase::RolledBack => true,
            RolloutPhase::Raised => self.onward.is_empty(),
            _ => false,
        }
    }

    /// Returns whether this node holds a lease or still waits for one. Always returns false if the
    /// rollout is at rest ([`Self::is_at_rest`]). A rollout is at rest if it has ended, or if it
    /// has halted and no node holds a lease.
    pub fn is_unfinished(&self, node: &str) -> bool {
        use NodePhase::{Leased, Pending, Prepared, ToRetry, ToRollBack};
        let node = self.nodes.iter().find(|one| one.name == node);
        let is_due =
            node.is_some_and(|node| matches!(node.phase, Pending | Prepared | Leased | ToRetry | ToRollBack));
        is_due && !self.is_at_rest()
    }

    /// Returns why the rollout is waiting. Returns `None` if it is not waiting, or if it needs an
    /// operator's action.
    pub fn wait_reason(&self) -> Option<&str> {
        self.reason.as_deref().filter(|_| self.phase == RolloutPhase::Running)
    }

    /// Returns a text that names the current stop, such as `, stop 1 of 2`. The text is empty if
    /// the path has only one stop.
    pub fn stop_of_several(&self) -> String {
        if self.stops > 1 { format!(", stop {} of {}", self.stop, self.stops) } else { String::new() }
    }

    /// Returns the name of the phase, as tables show it. A completed rollout is normally called
    /// `upgraded`. It is called `done` if its plan replaces machines or upgrades only etcd.
    pub fn phase_name(&self) -> String {
        match self.phase {
            RolloutPhase::Raised
                if self.membership.is_some()
                    || self.etcd.is_some()
                    || self.undo.is_some()
                    || self.maintenance.is_some() =>
            {
                "done".to_owned()
            }
            phase => phase.shown(),
        }
    }

    /// One line with the plan, the phase and the number of finished nodes.
    pub fn headline(&self, paint: Paint) -> String {
        let (what, done) = match (&self.membership, &self.etcd) {
            (Some(membership), _) => (format!("{membership} ({})", self.to_version), "done"),
            (None, Some(etcd)) => {
                (format!("etcd upgrade to {etcd} on Kubernetes {}", self.to_version), "done")
            }
            (None, None) if let Some(work) = &self.maintenance => (format!("maintenance ({work})"), "done"),
            (None, None) if let Some(stage) = self.undo => {
                (format!("undo {} → {} ({})", self.from_version, self.to_version, stage.subject()), "done")
            }
            (None, None) => (format!("{} → {}", self.from_version, self.to_version), "upgraded"),
        };
        let done = if self.rollback_progress().is_some() { "rolled back" } else { done };
        let (count, total) = self.progress();
        format!(
            "Rollout {}, {what}{}: {}, {count} of {total} nodes {done}",
            self.plan,
            self.stop_of_several(),
            paint.paint(self.tone(), &self.phase_name())
        )
    }

    /// How many nodes are finished, and of how many. A rollback counts only the nodes that it covers.
    pub fn progress(&self) -> (usize, usize) {
        self.rollback_progress().unwrap_or_else(|| (self.raised(), self.total()))
    }

    /// How many nodes are rolled back, and how many nodes the rollback covers. `None` unless the
    /// rollout is rolling back or was rolled back.
    fn rollback_progress(&self) -> Option<(usize, usize)> {
        let is_covered = |node: &&RolloutNodeView| match node.phase {
            NodePhase::ToRollBack | NodePhase::RolledBack => true,
            NodePhase::Leased | NodePhase::Failed => node.rolls_back,
            _ => false,
        };
        let total = self.nodes.iter().filter(is_covered).count();
        let count = self.nodes.iter().filter(|node| node.phase == NodePhase::RolledBack).count();
        let is_rollback = matches!(self.phase, RolloutPhase::RollingBack | RolloutPhase::RolledBack);
        (is_rollback && total > 0).then_some((count, total))
    }

    /// Returns a text that says when the rollout is expected to end, such as `expected end
    /// 2026-01-31T12:00:00Z, in 25 min`. Returns `None` if the time is unknown. On a path with
    /// several stops, the text gives the end of the current stop.
    pub fn expected_end_text(&self, now: Timestamp) -> Option<String> {
        let end = self.expected_end?;
        let what = if self.stops > 1 { "expected end of the current plan" } else { "expected end" };
        let left = end.duration_since(now);
        let left = match left.as_secs() {
            _ if !left.is_positive() => " (late)".to_owned(),
            0..60 => ", in less than a minute".to_owned(),
            _ => format!(", in {}", minutes(left)),
        };
        Some(format!("{what} {}{left}", format_timestamp(Some(end))))
    }

    /// Returns whether `liftlock retry` is useful for this node. It is useful if the node has
    /// failed or was rolled back. It is also useful if the node is waiting because its upgrade
    /// would overwrite an operator's changes.
    pub fn can_retry(&self, node: &RolloutNodeView) -> bool {
        self.retry_test()(node)
    }

    /// [`Self::can_retry`] for many nodes: it looks at the whole rollout only once.
    pub fn retry_test(&self) -> impl Fn(&RolloutNodeView) -> bool {
        use NodePhase::{Failed, Quarantined, RolledBack};
        // A node in the phase `Failed` may have failed during its rollback. So the cluster's
        // rollback counts as ended only if no node is in that phase.
        let has_rollback_ended = !self.nodes.iter().any(|other| other.phase == Failed);
        let asks = self.phase == RolloutPhase::Running && self.waits_for == Some(Cause::Decision);
        let asking = self.next().filter(|_| asks);
        move |node| {
            let has_failed = self.phase != RolloutPhase::RollingBack
                && (matches!(node.phase, Failed | Quarantined)
                    || (node.phase == RolledBack && has_rollback_ended));
            self.ended_at.is_none() && (has_failed || asking.is_some_and(|next| next.name == node.name))
        }
    }

    /// Returns advice on what an operator can do now. The advice names only commands that the
    /// coordinator would accept. It is empty if the operator does not need to act.
    pub fn advice(&self) -> String {
        // Return no advice while the coordinator cannot write to its store, because the coordinator
        // then refuses every command. `Self::standstill` explains what to do in this case.
        if self.waits_for == Some(Cause::Store) {
            return String::new();
        }
        let target = self.onward.last().map_or(&self.to_version, |stop| &stop.to_version);
        match self.phase { RolloutPhase::Halted => self.advice_on_halt(),
            RolloutPhase::Paused => "`liftlock resume` continues the rollout.".to_owned(),
            RolloutPhase::RolledBack if self.undo == Some(Stage::Kubelets) => {
                "The changes of this undo are rolled back. `liftlock undo` starts it again.".to_owned()
            }
            RolloutPhase::Aborted | RolloutPhase::RolledBack if self.undo.is_some() => format!(
                "The undo is not complete. `liftlock undo` continues it, and `liftlock apply {}` upgrades again.",
                self.from_version
            ),
            RolloutPhase::Aborted | RolloutPhase::RolledBack if self.maintenance.is_some() => {
                "The maintenance is not complete. `liftlock maintain` plans it anew.".to_owned()
            }
            RolloutPhase::Aborted if self.membership.is_some() => {
                "New nodes stay in the cluster, and removed nodes do not return: `liftlock nodes` shows the current nodes."
                    .to_owned()
            }
            RolloutPhase::Aborted if self.is_raised() => {
                format!("The control planes run {}. `liftlock plan {target}` shows how to continue.",
                    self.to_version
                )
            }
            RolloutPhase::Aborted if self.etcd.is_some() && self.raised() > 0 => format!(
                "At least {} of {} etcd members are upgraded. `liftlock plan {target}` shows how to continue.",
                self.raised(),
                self.total()
            ),
            // The message says "At least" because nodes with an incomplete upgrade or rollback may
            // also run the new version.
            RolloutPhase::Aborted if self.raised() > 0 => format!(
                "At least {} of {} nodes run {}. `liftlock plan {}` shows how to upgrade the others.",
                self.raised(),
                self.total(),
                self.to_version,
                self.to_version
            ),
            RolloutPhase::RolledBack if self.membership.is_none() => format!(
                "The changes of this rollout are undone. `liftlock plan {target}` shows how to upgrade the nodes again."
            ),
            _ => String::new(),
        }
    }

    /// Returns advice for the operator of a halted rollout. The advice lists the commands that
    /// continue or end the rollout.
    fn advice_on_halt(&self) -> String {
        let retry = |phase: NodePhase| {
            let nodes = self.nodes.iter().filter(|node| node.phase == phase);
            commands("retry", nodes.map(|node| node.name.as_str()))
        };
        let failed = retry(NodePhase::Failed);
        let quarantined = retry(NodePhase::Quarantined);
        let rolled_back = retry(NodePhase::RolledBack);
        let revoked = self.nodes.iter().find(|node| node.phase == NodePhase::Failed && node.revoked);
        let v1::AcceptedOrders { resume, rollback, rollback_of_all, .. } = &self.accepted;
        let mut ways = Vec::new();
        if let Some(node) = revoked {
            ways.push(format!("{}, then run {failed}", enrol_again(&node.name)));
        } else if !failed.is_empty() {
            ways.push(format!("fix the problem and run {failed}"));
        } else if !quarantined.is_empty() {
            ways.push(format!("fix what blocks the drain and run {quarantined}"));
        } else if !rolled_back.is_empty() {
            ways.push(format!("repeat the upgrade with {rolled_back}"));
        }
        if *resume {
            let what =
                if self.is_raised() { "try to continue the upgrade" } else { "continue without the node" };
            ways.push(format!("{what} with `liftlock resume`"));
        }
        if self.membership.is_some() {
            let back = "return to the old nodes with `liftlock rollback --cluster`";
            ways.extend(rollback_of_all.then(|| back.to_owned()));
        } else if !rollback.is_empty() {
            let rollback = commands("rollback", rollback.iter().map(String::as_str));
            ways.push(format!("undo the changes with {rollback}"));
        } else if *rollback_of_all && failed.is_empty() {
            ways.push("roll back the other nodes as well with `liftlock rollback --cluster`".to_owned());
        }
        if ways.is_empty() {
            return "To cancel the rest of the rollout, run `liftlock abort`.".to_owned();
        }
        sentence(&format!("{}. Or cancel the rest of the rollout with `liftlock abort`", ways.join(". Or ")))
    }
}

/// Lists the command `liftlock VERB NODE` for each node, such as `liftlock retry w1` and
/// `liftlock retry w2`.
fn commands<'a>(verb: &str, nodes: impl Iterator<Item = &'a str>) -> String {
    let nodes: Vec<&str> = nodes.collect();
    if nodes.len() > LONGEST_LIST {
        return format!("`liftlock {verb} NODE` for each of the {} nodes", nodes.len());
    }
    nodes.iter().map(|node| format!("`liftlock {verb} {node}`")).collect::<Vec<_>>().join(" and ")
}

/// Turns `text` into a sentence: makes the first letter a capital, and adds a full stop.
pub(super) fn sentence(text: &str) -> String {
    let mut rest = text.chars();
    let first: String = rest.next().into_iter().flat_map(char::to_uppercase).collect();
    first + rest.as_str() + "."
}

impl RolloutNodeView {
    /// Whether the node has finished its part of the plan.
    fn is_done(&self) -> bool {
        use NodePhase::{Done, Emptied, Joined, Left, Raised};
        matches!(self.phase, Raised | Joined | Emptied | Left | Done)
    }

    /// The colour in which the phase is shown.
    pub fn tone(&self) -> Tone {
        match self.phase {
            _ if self.is_done() => Tone::Good,
            NodePhase::Failed | NodePhase::Quarantined => Tone::Bad,
            NodePhase::Leased
            | NodePhase::ToRetry
            | NodePhase::ToRollBack
            | NodePhase::RolledBack
            | NodePhase::Gone => Tone::Notice,
            _ => Tone::Plain,
        }
    }

    /// The number and name of the current step, such as `4/12 install-kubeadm`; empty before the
    /// first lease.
    pub fn progress(&self) -> String {
        match &self.step {
            Some(step) => format!("{}/{} {step}", self.step_number, self.steps_total),
            None => String::new(),
        }
    }

    /// Returns the duration of the node's last lease, in seconds. If the node still holds the
    /// lease, the duration is counted up to `now`.
    pub fn lease_seconds(&self, now: Timestamp) -> Option<f64> {
        let since = self.leased_at.filter(|_| self.phase == NodePhase::Leased);
        let so_far = since.map(|since| now.duration_since(since).as_secs_f64().max(0.0));
        self.time.lease_s.or(so_far)
    }

    /// The node's failure as a line, such as `w1 failed: …`; `None` if the node has not failed.
    pub fn failure_line(&self, paint: Paint) -> Option<String> {
        let what = if self.phase == NodePhase::Quarantined { "is quarantined" } else { "failed" };
        let who = paint.paint(Tone::Bad, &format!("{} {what}:", self.name));
        // Further lines are a command's output. Without indentation, they look like Liftlock's advice.
        self.failure.as_ref().map(|failure| format!("{who} {}", failure.replace('\n', "\n    ")))
    }

    /// Whether the rollout still needs this node's agent, but the agent is disconnected.
    pub fn lacks_agent(&self) -> bool {
        !self.connected && !self.is_done() && self.phase != NodePhase::Gone
    }
}

impl RolloutView {
    /// A table of these nodes with only the columns that matter during an upgrade. It fits into a
    /// terminal of 80 columns.
    pub fn brief_table<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a RolloutNodeView>,
        now: Timestamp,
    ) -> Table {
        let absent = self.ended_at.is_none() && self.nodes.iter().any(RolloutNodeView::lacks_agent);
        let mut heading = vec!["NODE", "PHASE", "STEP", "TIME"];
        heading.extend(absent.then_some("AGENT"));
        let mut table = Table::new(&heading);
        for node in nodes {
            // If a node is done, show only the number of its last step, not the step's name.
            let step = match &node.step {
                Some(_) if node.is_done() => format!("{}/{}", node.step_number, node.steps_total),
                _ => node.progress(),
            };
            let mut cells = vec![
                Cell::plain(&node.name),
                Cell::new(node.tone(), node.phase.shown()),
                Cell::plain(step),
                Cell::plain(node.lease_seconds(now).map_or_default(format_duration)),
            ];
            let agent =
                if node.lacks_agent() { Cell::new(Tone::Bad, "not connected") } else { Cell::plain("") };
            cells.extend(absent.then_some(agent));
            table.row(cells);
        }
        table
    }

    /// The wide table of the nodes. It includes all columns.
    fn wide_table(&self, now: Timestamp) -> Table {
        let mut table = Table::new(&[
            "NODE", "ROLE", "PHASE", "LEASE", "STEP", "TIME", "COMMANDS", "WAITS", "SNAPSHOT", "OVERHEAD",
            "AGENT",
        ]);
        for node in &self.nodes {
            let time = |seconds: Option<f64>| Cell::plain(seconds.map_or_default(format_duration));
            let agent =
                if node.connected { Cell::plain("connected") } else { Cell::new(Tone::Bad, "not connected") };
            table.row(vec![
                Cell::plain(&node.name),
                Cell::plain(node.role),
                Cell::new(node.tone(), node.phase.shown()),
                Cell::plain(node.fencing_token.map_or_default(|token| token.to_string())),
                Cell::plain(node.progress()),
                time(node.lease_seconds(now)),
                time(node.time.child_s),
                time(node.time.wait_s),
                time(node.time.snapshot_s),
                time(node.time.overhead_s),
                agent,
            ]);
        }
        table
    }

    /// Appends the table of the nodes and their failures.
    fn write_nodes(&self, text: &mut String, now: Timestamp, paint: Paint) {
        let nodes: Vec<&RolloutNodeView> = if self.is_large() && !paint.is_wide() {
            let _ = writeln!(text, "{}", self.pool_table().render(paint));
            self.by_urgency().take(URGENT_NODES).collect()
        } else {
            self.nodes.iter().collect()
        };
        let table =
            if paint.is_wide() { self.wide_table(now) } else { self.brief_table(nodes.iter().copied(), now) };
        text.push_str(&table.render(paint));
        text.extend(self.left_out(nodes.len()).map(|note| note + "\n"));
        for failure in nodes.iter().filter_map(|node| node.failure_line(paint)) {
            let _ = writeln!(text, "\n{failure}");
        }
    }

    /// Describes the rollout as human-readable text. The duration of an active lease is measured
    /// from its start to `now`.
    pub(super) fn text(&self, now: Timestamp, paint: Paint) -> String {
        let standstill = self.standstill(now);
        let first = standstill.as_ref().map(|standstill| standstill.line(now, paint) + "\n");
        let mut text = first.unwrap_or_default();
        let _ = writeln!(text, "{}", self.headline(paint));
        let _ = write!(text, "Started {} by {}", format_timestamp(self.started_at), self.started_by);
        if let Some(document) = &self.document {
            let _ = write!(text, ", from the UpgradePlan {document}");
        }
        if self.ended_at.is_some() {
            let _ = write!(text, ", ended {}", format_timestamp(self.ended_at));
        } else if let Some(end) = self.expected_end_text(now) {
            let _ = write!(text, ", {end}");
        }
        text.push('\n');
        if let Some((to, until)) =
            self.undo_to.as_ref().zip(self.undo_until).filter(|(_, until)| now < *until)
        {
            let _ =
                writeln!(text, "`liftlock undo` can return to {to} until {}", format_timestamp(Some(until)));
        }
        if self.phase == RolloutPhase::Raised && self.from_version < self.to_version {
            text.push_str(
                "Copies of admin.conf, such as ~/.kube/config, keep their old expiry: copy it again\n",
            );
        }
        if let stops @ [_, ..] = self.next_stops().as_slice() {
            let _ = writeln!(text, "Next stops: {}", stops.join(" → "));
        }
        // If the rollout has halted because a node failed, do not print the reason here. The node's
        // failure is printed below the table.
        let below = self.phase == RolloutPhase::Halted && !self.is_raised();
        let is_first = |reason: &str| standstill.as_ref().is_some_and(|first| first.why.starts_with(reason));
        if let Some(reason) = self.reason.as_ref().filter(|reason| !below && !is_first(reason)) {
            let hold = self.wait_reason().map(|_| paint.paint(Tone::Notice, "On hold:") + " ");
            let _ = writeln!(text, "{}{}", hold.unwrap_or_default(), paint.paint(self.tone(), reason));
        }
        if let Some(plans) = &self.plans {
            let _ = writeln!(text, "{} {plans}", paint.paint(Tone::Notice, "UpgradePlan:"));
        }
        if let Some(taint) = &self.taint {
            let _ = writeln!(text, "{} {taint}", paint.paint(Tone::Notice, "Taint:"));
        }
        let is_long = self.is_large() && !paint.is_wide() && self.warnings.len() > LONGEST_LIST;
        let more = is_long
            .then(|| format!("`liftlock status -o wide` shows {} more", self.warnings.len() - EXAMPLES));
        for warning in self.warnings.iter().take(if is_long { EXAMPLES } else { usize::MAX }).chain(&more) {
            let _ = writeln!(text, "{} {warning}", paint.paint(Tone::Notice, "Warning:"));
        }
        text.push('\n');
        self.write_nodes(&mut text, now, paint);
        let gone = self.nodes.iter().filter(|node| node.phase == NodePhase::Gone);
        if let Some(gone) = listed_if_any(gone.map(|node| &node.name)) {
            let _ = writeln!(text, "\n{} {gone}", paint.paint(Tone::Notice, "No longer in the cluster:"));
        }
        for left in &self.left_behind {
            let _ = writeln!(text, "\n{} {left}", paint.paint(Tone::Notice, "Unfinished:"));
        }
        let advice = self.advice();
        if !advice.is_empty() && standstill.is_none_or(|first| first.help != advice) {
            let _ = writeln!(text, "\n{advice}");
        }
        text
    }
}

impl View for RolloutView {
    fn table(&self, paint: Paint) -> String {
        self.text(Timestamp::now(), paint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(phase: RolloutPhase, nodes: &[(NodePhase, v1::Purpose)]) -> Option<(usize, usize)> {
        let nodes = nodes.iter().map(|&(phase, purpose)| v1::RolloutNode {
            phase: phase.into(),
            purpose: purpose.into(),
            ..v1::RolloutNode::default()
        });
        let rollout = v1::Rollout { phase: phase.into(), nodes: nodes.collect(), ..v1::Rollout::default() };
        RolloutView::from(rollout).rollback_progress()
    }

    #[test]
    fn output_lines_in_a_failure_are_indented() {
        let node =
            v1::RolloutNode { name: "w1".into(), failure: "a\nb".into(), ..v1::RolloutNode::default() };
        assert_eq!(RolloutNodeView::from(node).failure_line(Paint::OFF).unwrap(), "w1 failed: a\n    b");
    }

    #[test]
    fn rollback_progress_counts_only_the_nodes_that_the_rollback_covers() {
        use NodePhase::{Failed, Leased, Prepared, Raised, RolledBack, ToRollBack};
        use v1::Purpose::{Raise, RollBack};
        let covered = [(RolledBack, RollBack), (Leased, RollBack), (Failed, RollBack), (ToRollBack, Raise)];
        let others = [(Raised, Raise), (Leased, Raise), (Failed, Raise), (Prepared, Raise)];
        assert_eq!(progress(RolloutPhase::RollingBack, &[covered, others].concat()), Some((1, 4)));
        assert_eq!(progress(RolloutPhase::RolledBack, &[(RolledBack, RollBack)]), Some((1, 1)));
        assert_eq!(progress(RolloutPhase::RollingBack, &others), None);
        assert_eq!(progress(RolloutPhase::Halted, &covered), None);
    }
}
