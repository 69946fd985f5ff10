//! Checks the gates again before the upgrade of each node. While a gate is closed, the rollout
//! waits. When the gate opens, the rollout continues by itself.
//!
//! The check has rounds. A round asks the control planes for facts once, for all nodes whose turn it
//! is at that moment. If a lease ends during a round, the round goes on as if that node were still at
//! work. Only the next round can give its place to another node.
//!
//! While a gate is closed, the coordinator polls the control planes for facts. It sends each
//! request at once, and the agents wait [`FACTS_INTERVAL_MS`] before they collect the facts. So the
//! coordinator needs no timer, and this code also works in the simulation's virtual time.

use std::collections::BTreeSet;

use liftlock_core::cluster::ClusterReport;
use liftlock_core::cluster::edits::RewrittenFiles;
use liftlock_core::plan::gates::request::KURED_LOCK;
use liftlock_core::plan::membership::Membership;
use liftlock_core::plan::replace::replacement;
use liftlock_core::plan::situation::Situation;
use liftlock_core::rollout::hold::Hold;
use liftlock_core::rollout::path_progress::Next;
use liftlock_core::rollout::{NodeState, Rollout};
use liftlock_identity::clock::Clock;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::PlannedNode;
use liftlock_proto::strategy::Part;

use super::State;
use super::fact_requests::Requests;
use liftlock_core::messages::findings;

/// The pause between two collections of facts, in milliseconds. The control planes keep collecting
/// facts while the next node's upgrade is blocked.
const FACTS_INTERVAL_MS: u32 = 5000;

/// How long the control planes may take to send new facts, in milliseconds. After this time,
/// `liftlock status` says that the rollout is waiting for their answers.
const LATE_MS: u64 = 60_000;

/// The requests for facts that a rollout has caused.
#[derive(Default)]
pub(super) struct GateRecheck {
    /// If false, the gates are checked only before the rollout.
    enabled: bool,
    round: Option<Round>,
    /// The nodes that were changed under leases whose ends are only staged.
    changed: BTreeSet<NodeName>,
    /// Whether a lease has ended since the last round began.
    is_round_due: bool,
    /// The requests whose answers will show what the ended leases have changed.
    after_leases: Requests,
    /// When a control plane was last asked whether disconnected nodes have left the cluster, in
    /// milliseconds on the steady clock.
    pub(super) asked_for_absent_ms: Option<u64>,
}

struct Round {
    /// The rollout when the round began.
    rollout: Rollout,
    /// The newest fencing token at that time, and the number of leases.
    leases: (FencingToken, usize),
    /// When the keeper first noticed these leases, in milliseconds since the Unix epoch.
    settled_at_ms: u64,
    /// When the round began, in milliseconds on the steady clock.
    asked_at_ms: u64,
    /// The nodes whose turn it was.
    due: BTreeSet<NodeName>,
    control_planes: Requests,
    /// Only a worker's own agent can see whether its files have changed.
    workers: Requests,
    /// Whether the round has had its result. The result stays valid until a lease starts or ends.
    is_decided: bool,
}

/// Whether leases may be granted, according to the answers from the control planes or from Prometheus.
pub(super) enum Clearance<T = ()> {
    /// An agent or Prometheus has not answered yet.
    Awaited,
    Closed(Hold),
    Open(T),
}

impl GateRecheck {
    pub(super) fn enable(&mut self) {
        self.enabled = true;
    }

    /// Makes the next lease wait for a new round.
    pub(super) fn discard(&mut self) {
        self.round = None;
    }

    pub(super) fn note_changed(&mut self, nodes: BTreeSet<NodeName>) {
        self.changed.extend(nodes);
    }

    pub(super) fn take_changed(&mut self) -> BTreeSet<NodeName> {
        std::mem::take(&mut self.changed)
    }

    pub(super) fn after_leases(&self) -> &Requests {
        &self.after_leases
    }
}

impl Round {
    fn is_late(&self, clock: &dyn Clock) -> bool {
        clock.steady_ms().saturating_sub(self.asked_at_ms) >= LATE_MS
    }
}

impl State {
    /// Returns those of the `nodes` that the gates let go down together. Begins a round if the last
    /// one is not valid for them. The `nodes` must be due.
    pub(super) fn clearance_from_control_planes<'a>(
        &mut self,
        rollout: &Rollout,
        mut nodes: Vec<&'a PlannedNode>,
        clock: &dyn Clock,
    ) -> Clearance<Vec<&'a PlannedNode>> {
        if !self.recheck.enabled {
            return Clearance::Open(nodes);
        }
        let (leases, mut names) = (self.leases(rollout), nodes.iter().map(|planned| &planned.name));
        let is_valid = self.finishes_round(rollout, names.clone(), clock);
        let round = self.recheck.round.take_if(|round| {
            is_valid || round.leases == leases && names.any(|name| round.due.contains(name))
        });
        let mut round = round.unwrap_or_else(|| self.new_round(rollout, clock));
        nodes.retain(|planned| round.due.contains(&planned.name));
        let clearance = self.continue_round(&mut round, rollout, nodes, clock);
        self.recheck.round = Some(round);
        clearance
    }

    fn continue_round<'a>(
        &mut self,
        round: &mut Round,
        rollout: &Rollout,
        mut nodes: Vec<&'a PlannedNode>,
        clock: &dyn Clock,
    ) -> Clearance<Vec<&'a PlannedNode>> {
        // Without an earlier record of a worker's files, there is nothing to compare them with.
        let workers =
            nodes.iter().filter(|planned| !planned.role.is_control_plane()).map(|planned| &planned.name);
        let unasked: Vec<NodeName> = workers
            .filter(|node| !round.workers.contains_key(*node) && rollout.known_files.contains_key(*node))
            .cloned()
            .collect();
        if !unasked.is_empty() {
            round.workers.extend(self.ask(unasked, false, 0));
        }
        // If the plan has only workers, a restarted coordinator knows no control plane until one reports.
        let mut unasked = self.control_planes();
        unasked.retain(|node| !round.control_planes.contains_key(node));
        if !unasked.is_empty() {
            round.control_planes.extend(self.ask(unasked, false, 0));
        }
        let (is_late, silent) = (round.is_late(clock), self.unanswered(&round.control_planes));
        let has_answer =
            round.control_planes.iter().any(|(node, number)| self.facts.answered(node) >= *number);
        if !has_answer || !silent.is_empty() {
            return if is_late {
                Clearance::Closed(Hold::Silent(silent.into_keys().collect()))
            } else {
                Clearance::Awaited
            };
        }
        round.is_decided |= !self.awaits_taint_update();
        // If a worker does not answer in time, it gets its lease anyway. Its agent then compares
        // the worker's files with their last known state (see `files_before_lease`).
        let awaited = self.unanswered(&round.workers);
        nodes.retain(|planned| is_late || !awaited.contains_key(&planned.name));
        let Some(first) = nodes.first().copied() else { return Clearance::Awaited };
        let is_outdated = round.leases != self.leases(rollout);
        let hold = match self.passing(
            round,
            if is_outdated { &round.rollout } else { rollout },
            &nodes,
            is_outdated,
        ) {
            Ok(passed) => {
                nodes.truncate(passed);
                return Clearance::Open(nodes);
            }
            Err(hold) => hold,
        };
        round.is_decided = true;
        if is_outdated {
            return Clearance::Awaited;
        }
        round.control_planes = self.ask(self.control_planes(), false, FACTS_INTERVAL_MS);
        round.asked_at_ms = clock.steady_ms();
        if matches!(hold, Hold::Gate { name, .. } if name == KURED_LOCK.name) {
            self.repeat_marks();
        }
        // Only the worker's agent can see that its files were repaired. The other workers are asked
        // again when it is their turn.
        let is_broken = matches!(hold, Hold::UnreadableFiles { .. }) && !first.role.is_control_plane();
        if is_broken || round.workers.contains_key(&first.name) {
            round.workers = self.ask([first.name.clone()], false, FACTS_INTERVAL_MS);
        }
        round.due = [first.name.clone()].into();
        Clearance::Closed(hold)
    }

    /// Returns how many of the first `nodes` may go down together, or why not even one may.
    fn passing(
        &self,
        round: &Round,
        rollout: &Rollout,
        nodes: &[&PlannedNode],
        is_outdated: bool,
    ) -> Result<usize, Hold> {
        let Some((first, others)) = nodes.split_first() else { return Ok(0) };
        let report = self.facts.report();
        if rollout.rollback_needs_facts(&first.name, report) {
            let outage = rollout
                .rollback_outage(report)
                .filter(|_| rollout.rollback_needs_quorum(&first.name, report));
            return rollout.rollback_skew_of(&first.name, report).or(outage).map_or(Ok(1), Err);
        }
        let by_health =
            || self.held_by_health(rollout, &first.name, (!is_outdated).then_some(round.settled_at_ms));
        if let Some(membership) = rollout.plan.membership() {
            return self
                .held_in_replacement(report, rollout, first, membership, by_health)
                .map_or(Ok(1), Err);
        }
        let situation = Situation::new(report, rollout.plan.to_version).excusing(&rollout.excused_nodes());
        let mut budget = rollout.budget_of(first, &situation);
        let mut by_own_state = |planned: &PlannedNode| {
            Hold::by_files(rollout, planned, report)
                .or_else(|| budget.as_mut()?.take(&planned.name).err().map(Hold::Budget))
        };
        // Nodes that are due together have the same role, so the gates say the same about them.
        let hold = Hold::by_node(first, &situation)
            .or_else(|| Hold::by_gates(first.role, &situation, &rollout.plan.policy))
            .or_else(by_health)
            .or_else(|| by_own_state(first));
        let passed = others.iter().take_while(|planned| {
            let by_storage = || self.held_by_storage(rollout, &planned.name, None);
            Hold::by_node(planned, &situation).or_else(by_storage).or_else(|| by_own_state(planned)).is_none()
        });
        hold.map_or_else(|| Ok(1 + passed.count()), Err)
    }

    fn held_in_replacement(
        &self,
        report: &ClusterReport,
        rollout: &Rollout,
        planned: &PlannedNode,
        membership: &Membership,
        by_health: impl FnOnce() -> Option<Hold>,
    ) -> Option<Hold> {
        if rollout.is_retrying_drain(&planned.name) {
            return replacement::closed_before_retry(report, planned, membership).map(Hold::Replacement);
        }
        let counted_on = || {
            let joined = self.joined_before(planned, membership);
            joined.iter().find_map(|with| replacement::takes_no_pods(report, with, &planned.name))
        };
        // A machine may join an unhealthy cluster, because that can be the cure.
        let goes_down = !matches!(planned.part(), Part::Join | Part::End);
        let closed = replacement::closed_before(report, &rollout.plan, planned, membership);
        closed.or_else(counted_on).map(Hold::Replacement).or_else(|| goes_down.then(by_health)?)
    }

    /// Returns the machines that joined the cluster under the previous plan in order to take over
    /// the pods of the node `planned`. Returns an empty list if `planned` stays in the cluster, or
    /// if the current plan adds machines itself.
    fn joined_before(&self, planned: &PlannedNode, membership: &Membership) -> Vec<NodeName> {
        if planned.part() != Part::Leave || !membership.joins.is_empty() {
            return Vec::new();
        }
        let before =
            self.saved.newest().and_then(|(number, _)| self.saved.rollouts.get(&number.checked_sub(1)?));
        let before = before.filter(|before| before.path.next == Next::Started);
        before.and_then(|before| before.plan.membership().cloned()).unwrap_or_default().joins
    }

    /// Whether the round goes on for one of these `due` nodes, although a lease has started or ended
    /// since it began.
    pub(super) fn finishes_round<'a>(
        &self,
        rollout: &Rollout,
        mut due: impl Iterator<Item = &'a NodeName>,
        clock: &dyn Clock,
    ) -> bool {
        self.recheck.round.as_ref().is_some_and(|round| {
            !round.is_decided
                && round.leases != self.leases(rollout)
                && due.any(|node| round.due.contains(node))
                && !round.is_late(clock)
        })
    }

    /// Asks for new facts about the nodes whose leases have just ended. The control planes are
    /// asked in the next round.
    pub(super) fn ask_after_leases(&mut self) {
        let mut changed = self.recheck.take_changed();
        if changed.is_empty() {
            return;
        }
        let control_planes = self.control_planes();
        changed.retain(|node| !control_planes.contains(node));
        let (asked, number) = (self.ask(changed, false, 0), self.sessions.last_question());
        self.recheck.after_leases.extend(control_planes.into_iter().map(|node| (node, number)).chain(asked));
        self.recheck.is_round_due = true;
    }

    /// Begins a round if a lease has ended since the last one began.
    pub(super) fn start_round_after_leases(&mut self, rollout: &Rollout, clock: &dyn Clock) {
        if self.recheck.is_round_due {
            let round = self.new_round(rollout, clock);
            self.recheck.round = self.recheck.enabled.then_some(round);
        }
    }

    fn new_round(&mut self, rollout: &Rollout, clock: &dyn Clock) -> Round {
        let (last, leases) = (self.recheck.round.take(), self.leases(rollout));
        let due = rollout.due(self.soak.time_ms(clock)).unwrap_or_default();
        self.holding.release();
        self.recheck.is_round_due = false;
        self.recheck.after_leases.retain(|node, number| self.facts.answered(node) < *number);
        Round {
            rollout: rollout.clone(),
            leases,
            settled_at_ms: last
                .as_ref()
                .filter(|last| last.leases == leases)
                .map_or_else(|| clock.unix_ms(), |last| last.settled_at_ms),
            asked_at_ms: clock.steady_ms(),
            due: due.into_iter().map(|(planned, _)| planned.name.clone()).collect(),
            control_planes: self.ask(self.control_planes(), false, 0),
            // A worker that is slower than the control planes would never answer the newest request.
            workers: last.map_or_default(|last| self.unanswered(&last.workers)),
            is_decided: false,
        }
    }

    /// Discards the agents' last answers. The coordinator then asks for new facts before it grants
    /// the next lease. Call this if the answers may be outdated, or if another rollout starts.
    pub(super) fn reset_gate_recheck(&mut self) {
        self.recheck.discard();
        self.holding.release();
    }

    /// Describes the files that kubeadm will overwrite on this node, as they are before the node's
    /// next lease.
    ///
    /// The first matching case applies:
    /// 1. If the agent has reported in the current round, uses that report.
    /// 2. If the node has not had a lease yet, uses the description from the start of the rollout.
    /// 3. Otherwise returns an empty description, because the earlier one may be outdated.
    pub(super) fn files_before_lease(&self, node: &NodeName) -> RewrittenFiles {
        if !self.recheck.enabled {
            return RewrittenFiles::new();
        }
        let asked = self
            .recheck
            .round
            .as_ref()
            .and_then(|round| round.workers.get(node).or_else(|| round.control_planes.values().next()));
        if let Some(facts) =
            self.facts.get(node).filter(|_| asked.is_none_or(|asked| self.facts.answered(node) >= *asked))
        {
            return facts.rewritten.iter().map(findings::rewritten).collect();
        }
        let is_first = matches!(self.planned(node), Some((_, NodeState::Prepared)));
        let known = self.rollout().filter(|_| is_first).and_then(|rollout| rollout.known_files.get(node));
        known.cloned().unwrap_or_default()
    }

    /// Returns the fencing token of the newest lease, and the number of nodes that hold a lease.
    fn leases(&self, rollout: &Rollout) -> (FencingToken, usize) {
        (self.saved.fence, rollout.leased().count())
    }

    /// All control planes, including those that the plan leaves out because they already run the
    /// target version.
    pub(super) fn control_planes(&self) -> BTreeSet<NodeName> {
        let planned = self.rollout().into_iter().flat_map(|rollout| rollout.plan.control_planes());
        self.facts.control_planes().map(|(node, _)| node).chain(planned).cloned().collect()
    }
}
