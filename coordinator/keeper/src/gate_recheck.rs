//! Checks the gates again before the upgrade of each node. While a gate is closed, the rollout
//! waits. When the gate opens, the rollout continues by itself.
//!
//! While a gate is closed, the coordinator polls the control planes for facts. It sends each
//! request at once, and the agents wait [`FACTS_INTERVAL_MS`] before they collect the facts. So the
//! coordinator needs no timer, and this code also works in the simulation's virtual time.

use std::collections::{BTreeMap, BTreeSet};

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

use super::facts::PendingFactsRequest;
use super::{State, findings};

/// The pause between two collections of facts, in milliseconds. The control planes keep collecting
/// facts while the next node's upgrade is blocked.
const FACTS_INTERVAL_MS: u32 = 5000;

/// How long the control planes may take to send new facts, in milliseconds. After this time,
/// `liftlock status` says that the rollout is waiting for their answers.
const LATE_MS: u64 = 60_000;

/// The most recent request for new facts that the coordinator sent to the control planes.
#[derive(Debug, Default)]
pub(super) struct GateRecheck {
    /// The state of the leases when the keeper last requested facts: the newest fencing token, and
    /// how many nodes held a lease. `None` before the first request.
    after: Option<(FencingToken, usize)>,
    /// When the keeper noticed that state, in milliseconds since the Unix epoch.
    settled_at_ms: u64,
    /// The control planes that were asked for new facts.
    asked: PendingFactsRequest,
    /// The time at which the keeper requested the facts, in milliseconds on the steady clock.
    asked_at_ms: u64,
    /// The ID of the last request for facts that the coordinator sent to each worker. The answer
    /// shows whether the worker's files have changed. The coordinator asks only workers that could
    /// get the next lease.
    workers: BTreeMap<NodeName, u64>,
}

/// Whether the next node may get its lease, according to the answers from the control planes or
/// from Prometheus.
pub(super) enum Clearance {
    /// An agent or Prometheus has not answered yet.
    Awaited,
    Closed(Hold),
    Open,
}

impl State {
    /// Checks whether the gates allow the upgrade of this node. Each time a lease has started or
    /// ended, first asks the control planes for new facts, and returns `Awaited` until all
    /// connected ones have answered.
    ///
    /// It also requests new facts from a worker that is about to get its lease. Only the worker's
    /// own agent can see whether the worker's files have changed.
    pub(super) fn clearance_from_control_planes(
        &mut self,
        rollout: &Rollout,
        planned: &PlannedNode,
        clock: &dyn Clock,
    ) -> Clearance {
        let Some(between) = &self.between else { return Clearance::Open };
        if between.after != Some(self.leases(rollout)) {
            self.ask_about_leases(rollout, clock);
            return Clearance::Awaited;
        }
        let settled_at_ms = between.settled_at_ms;
        let late = clock.steady_ms().saturating_sub(between.asked_at_ms) >= LATE_MS;
        let awaits_worker = self.awaits_worker(rollout, planned);
        if let Some(silent) = self.silent_control_planes() {
            if late {
                self.held = Some(Hold::Silent(silent));
            }
            return Clearance::Awaited;
        }
        // If a worker does not answer in time, it gets its lease anyway. Its agent then compares
        // the worker's files with their last known state (see `files_before_lease`).
        if awaits_worker && !late {
            return Clearance::Awaited;
        }
        let report = self.report();
        let situation =
            Situation::new(&report, rollout.plan.to_version).excusing(&rollout.unavailable_workers());
        // A machine may join an unhealthy cluster, because that can be the cure.
        let goes_down = !matches!(planned.part(), Part::Join | Part::End);
        let by_health = || goes_down.then(|| self.held_by_health(rollout, &planned.name, settled_at_ms))?;
        let hold = match Membership::of(&rollout.plan) {
            Some(membership) if rollout.is_retrying_drain(&planned.name) => {
                replacement::closed_before_retry(&report, planned, &membership).map(Hold::Replacement)
            }
            Some(membership) => {
                let counted_on = || {
                    let joined = self.joined_before(planned, &membership);
                    joined.iter().find_map(|with| replacement::takes_no_pods(&report, with, &planned.name))
                };
                let closed = replacement::closed_before(&report, &rollout.plan, planned, &membership);
                closed.or_else(counted_on).map(Hold::Replacement).or_else(by_health)
            }
            None => Hold::by_node(planned, &situation)
                .or_else(|| Hold::by_gates(planned.role, &situation, &rollout.plan.policy))
                .or_else(by_health)
                .or_else(|| Hold::by_files(rollout, planned, &report))
                .or_else(|| rollout.exceeds_max_unavailable(planned, &situation).map(Hold::Budget)),
        };
        let Some(hold) = hold else { return Clearance::Open };
        self.ask_control_planes(rollout, FACTS_INTERVAL_MS, clock);
        if matches!(hold, Hold::Gate { name, .. } if name == KURED_LOCK.name) {
            self.repeat_marks();
        }
        let between = self.between.as_ref();
        let is_asked = between.is_some_and(|between| between.workers.contains_key(&planned.name));
        // If the worker waits because its agent cannot read some files, also ask this agent for a
        // new report. Only this agent can see that the files were repaired.
        let is_broken = matches!(hold, Hold::UnreadableFiles { .. }) && !planned.role.is_control_plane();
        if is_asked || is_broken {
            self.ask_worker(&planned.name, FACTS_INTERVAL_MS);
        }
        Clearance::Closed(hold)
    }

    /// Asks this worker to report on the files that kubeadm overwrites, and returns true while the
    /// report is pending. Asks again only after a lease has started or ended.
    ///
    /// Does not ask if the rollout has no earlier record of these files to compare the report with.
    fn awaits_worker(&mut self, rollout: &Rollout, planned: &PlannedNode) -> bool {
        let node = &planned.name;
        if planned.role.is_control_plane() {
            return false;
        }
        if let Some(asked) = self.between.as_ref().and_then(|between| between.workers.get(node).copied()) {
            return self.awaits_answer(node, asked);
        }
        if !rollout.known_files.contains_key(node) {
            return false;
        }
        self.ask_worker(node, 0);
        true
    }

    /// Whether the coordinator is still waiting for a worker to report on the files that kubeadm
    /// overwrites. The coordinator asks only the workers that could get the next lease.
    pub(super) fn awaits_workers(&self) -> bool {
        let mut asked = self.between.iter().flat_map(|between| &between.workers);
        asked.any(|(node, number)| self.awaits_answer(node, *number))
    }

    fn ask_worker(&mut self, node: &NodeName, pause_ms: u32) {
        let asked = self.ask(&[node.clone()].into(), false, pause_ms);
        self.update_gate_recheck(|between| {
            between.workers.insert(node.clone(), asked);
        });
    }

    /// Describes the files that kubeadm will overwrite on this node, as they are before the node's
    /// next lease.
    ///
    /// The first matching case applies:
    /// 1. If no lease has started or ended since the agent's latest report, uses that report.
    /// 2. If the node has not had a lease yet, uses the description from the start of the rollout.
    /// 3. Otherwise returns an empty description, because the earlier one may be outdated.
    pub(super) fn files_before_lease(&self, node: &NodeName) -> RewrittenFiles {
        let Some(between) = &self.between else { return RewrittenFiles::new() };
        let asked = between.workers.get(node).copied().unwrap_or(between.asked.number);
        if let Some(reported) = self.facts.get(node).filter(|_| self.facts_answer(node) >= asked) {
            return reported.facts.rewritten.iter().map(findings::rewritten).collect();
        }
        let is_first = matches!(self.planned(node), Some((_, NodeState::Prepared)));
        let known = self.rollout().filter(|_| is_first).and_then(|rollout| rollout.known_files.get(node));
        known.cloned().unwrap_or_default()
    }

    /// Asks for new facts after the end of a lease. Each agent in `changed` is asked about its own
    /// node, and the control planes are asked about the whole cluster. The answers of the control
    /// planes decide whether the next node may get its lease.
    pub(super) fn ask_after_lease(&mut self, changed: BTreeSet<NodeName>, clock: &dyn Clock) {
        let Some(rollout) = self.rollout().cloned() else { return };
        let mut asked = self.ask_about_leases(&rollout, clock);
        let late = self.unanswered(&self.after_leases);
        let others = changed.into_iter().chain(late).filter(|node| !asked.nodes.contains(node));
        let others: BTreeSet<NodeName> = others.collect();
        self.ask(&others, false, 0);
        asked.nodes.extend(others);
        self.after_leases = asked;
    }

    /// Asks the control planes for new facts, because a lease has started or ended.
    fn ask_about_leases(&mut self, rollout: &Rollout, clock: &dyn Clock) -> PendingFactsRequest {
        let (asked, leases) = (self.ask_control_planes(rollout, 0, clock), self.leases(rollout));
        self.update_gate_recheck(|between| {
            between.after = Some(leases);
            between.settled_at_ms = clock.unix_ms();
            between.workers.clear();
        });
        self.held = None;
        asked
    }

    /// Returns the fencing token of the newest lease, and the number of nodes that hold a lease.
    fn leases(&self, rollout: &Rollout) -> (FencingToken, usize) {
        (self.saved.fence, rollout.leased().count())
    }

    /// The connected control planes that have not answered the last request for new facts. `None`
    /// if the rollout is not waiting for an answer.
    pub(super) fn silent_control_planes(&self) -> Option<Vec<NodeName>> {
        let asked = &self.between.as_ref().filter(|between| between.after.is_some())?.asked;
        let answered = asked.nodes.iter().any(|name| self.facts_answer(name) >= asked.number);
        let silent = self.unanswered(asked);
        (!answered || !silent.is_empty()).then_some(silent)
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
        before.and_then(|before| Membership::of(&before.plan)).unwrap_or_default().joins
    }

    /// Discards the agents' last answers. The coordinator then asks for new facts before it grants
    /// the next lease. Call this if the answers may be outdated, or if another rollout starts.
    pub(super) fn reset_gate_recheck(&mut self) {
        self.update_gate_recheck(|between| *between = GateRecheck::default());
        self.held = None;
    }

    fn ask_control_planes(
        &mut self,
        rollout: &Rollout,
        pause_ms: u32,
        clock: &dyn Clock,
    ) -> PendingFactsRequest {
        // Ask all control planes, including those that the plan leaves out because they already run
        // the target version.
        let reported = self.facts.iter().filter(|(_, reported)| reported.facts.control_plane);
        let planned = rollout.nodes().filter(|(planned, _)| planned.role.is_control_plane());
        let names = reported.map(|(name, _)| name).chain(planned.map(|(planned, _)| &planned.name));
        let nodes: BTreeSet<NodeName> = names.cloned().collect();
        let asked = PendingFactsRequest { number: self.ask(&nodes, false, pause_ms), nodes };
        let (kept, asked_at_ms) = (asked.clone(), clock.steady_ms());
        self.update_gate_recheck(|between| {
            between.asked = kept;
            between.asked_at_ms = asked_at_ms;
        });
        asked
    }

    fn update_gate_recheck(&mut self, change: impl FnOnce(&mut GateRecheck)) {
        if let Some(between) = &mut self.between {
            change(between);
        }
    }
}
