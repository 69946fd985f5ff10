//! Simulates one rollout with one schedule of faults: sets up its cluster, acts as its operator, and
//! checks its end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use liftlock_core::plan::addons;
use liftlock_core::plan::gates::request::WORKLOADS_WORSE;
use liftlock_core::plan::stop_kind::StopKind;
use liftlock_document::UpgradePlan;
use liftlock_identity::authority::Authority;
use liftlock_keeper::{LEASE_TTL_MS, Order};
use liftlock_model::{Budget, Clients, Fault, Machine, Picture, Shape, Twin, World, redeploy};
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Plan;
use liftlock_proto::v1;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_proto::workload::EXCLUDE_FROM_LOAD_BALANCERS;

use super::maintenance;
use super::random::Random;
use super::sabotage::Sabotage;
use super::schedule::{Schedule, ScheduledFault, Verb};
use super::site::Site;
use super::undo::{self, EARLIER, LATER};
use super::violation::{Invariant, Violation};
use super::workload::{FROM, NEW, TO, TOO_LONG, WINDOW, Wanted};

/// The time limit of a simulated rollout. If a rollout takes longer, the simulation reports that it
/// never ends.
const PATIENCE: Duration = Duration::from_hours(6);

/// How long the simulation continues after the end of a rollout. In this time the last messages
/// arrive, and the kubelets finish their work.
const AFTERMATH: Duration = Duration::from_secs(90);

/// How long the deliberate bug [`Sabotage::OldFirst`] is active.
const OLD_FIRST: Duration = Duration::from_mins(3);

/// The result of one simulation run.
#[derive(Debug, Clone, Default)]
pub struct Ended {
    /// The state of the rollout when it ended or halted for the first time. The value stays the
    /// same if an operator later continues the rollout.
    pub end: Option<Outcome>,
    /// Whether a plan was ever applied.
    pub applied: bool,
    /// The number of simulated events: one for each message that arrived at the coordinator, and
    /// one for each simulated point in time.
    pub events: u64,
    /// How often each kind of fault occurred.
    pub struck: BTreeMap<&'static str, u64>,
    /// The first violation of an invariant.
    pub violation: Option<Violation>,
    /// The full log of the run. Empty unless the log was requested.
    pub story: Vec<String>,
}

/// The state in which a rollout stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Every node runs the target version.
    Raised,
    /// Every node is in the same state as before the rollout.
    RolledBack,
    /// An operator has aborted the rollout.
    Aborted,
    /// The rollout waits for an operator's decision.
    Asks,
}

/// The whole simulated world.
struct Simulation<'a> {
    schedule: &'a Schedule,
    sabotage: Option<Sabotage>,
    site: Site,
    random: Random,
    began: Duration,
    operator: Operator,
    events: u64,
    /// The state of each node at the start.
    pictures: BTreeMap<String, Picture>,
    /// The state of the nodes at the start of each stop. The key is the number of the stop's
    /// rollout. The first stop has no entry.
    at_stops: BTreeMap<u64, AtStop>,
    seen_commits: u64,
}

/// The state of the nodes before one stop of an upgrade path.
#[derive(Default)]
struct AtStop {
    pictures: BTreeMap<String, Picture>,
    /// The nodes that a forgotten rollout has left cordoned, without that cordon. A rollback may remove it.
    uncordoned: BTreeMap<String, Picture>,
    /// True once the rollout for this stop has granted its first lease. From then on, the rollout
    /// may modify the nodes.
    started: bool,
}

/// The state of the simulated operator, such as which actions it has already taken.
#[derive(Default)]
struct Operator {
    /// Whether the upgrade has finished, and the operator now wants to undo it.
    undoes: bool,
    applied: bool,
    /// Whether a plan was ever applied.
    ever_applied: bool,
    /// Why the last plan was refused.
    refused: String,
    /// The time at which the simulated operator checks the rollout again.
    looks_at: Duration,
    /// The outcome of the rollout, recorded the first time that it ends or halts.
    rest: Option<Outcome>,
    retries: u32,
    rollbacks: u32,
    ended_at: Option<Duration>,
    /// The time at which a rollout with skipped nodes began to wait for a decision. The simulated
    /// operator does not decide at once, so that the containers on the skipped nodes have time to
    /// restart.
    rests_since: Option<Duration>,
}

/// Runs one simulation with the faults in `schedule`. If `keep_log` is true, the result contains a
/// log of everything that happened.
pub fn run(
    schedule: &Schedule,
    sabotage: Option<Sabotage>,
    authority: &Arc<Authority>,
    keep_log: bool,
) -> Ended {
    let mut simulation = Simulation::new(schedule, sabotage, authority, keep_log);
    if schedule.wanted == Wanted::Undo {
        simulation.go_on();
        simulation.turn_to_undo();
    }
    simulation.arm();
    simulation.go_on();
    let Simulation { site: Site { invariants, .. }, operator, events, .. } = simulation;
    let violation = invariants.first_violation();
    let invariants = std::mem::take(&mut *invariants.lock());
    Ended {
        end: operator.rest,
        applied: operator.ever_applied,
        events,
        struck: invariants.struck,
        violation,
        story: invariants.story.unwrap_or_default(),
    }
}

impl<'a> Simulation<'a> {
    fn new(
        schedule: &'a Schedule,
        sabotage: Option<Sabotage>,
        authority: &Arc<Authority>,
        keep_log: bool,
    ) -> Self {
        let Schedule { control_planes, workers, .. } = *schedule;
        let (version, offered) = if schedule.wanted == Wanted::Undo { (EARLIER, LATER) } else { (FROM, TO) };
        let twin = Twin::new(Shape { control_planes, workers, version, offered });
        let began = {
            let mut world = twin.world();
            if let Some(node) = schedule.cordoned.as_ref().and_then(|node| world.cluster.nodes.get_mut(node))
            {
                node.unschedulable = true;
            }
            if schedule.wanted == Wanted::Maintenance {
                for number in 1..=control_planes {
                    world.change(&format!("cp{number}"), Machine::add_ca_keys);
                }
            }
            if schedule.wanted.target() > offered {
                world.offered.push(schedule.wanted.target());
            }
            if let Some(machine) = schedule.wanted.joins() {
                world.add_machine(machine, FROM);
            }
            for node in schedule.nodes() {
                if world.cluster.nodes.contains_key(&node) {
                    world.cluster.add_pod("app", &node, |_| {});
                }
            }
            if schedule.seed.is_multiple_of(2) {
                add_neighbours(&mut world);
            }
            set_up_pools(&mut world, schedule);
            schedule.around.lay(&mut world);
            // Give the pods random grace periods, so that some drains take long enough to need a
            // renewal of the lease.
            let mut random = Random::apart(schedule.seed, 4);
            for pod in world.cluster.pods.values_mut() {
                pod.grace = random.time(500..40_000);
            }
            // Pods start so slowly that a plain drain would often evict the last ready one, but
            // well within the drain's time limit.
            world.pod_start = random.time(500..40_000);
            if let Some(dead) = schedule.wanted.dead() {
                world.strike(dead, Fault::PowerFails);
            }
            world.now()
        };
        let mut names = schedule.nodes();
        names.retain(|node| schedule.wanted.dead() != Some(node));
        let mut site = Site::new(twin.clone(), schedule, sabotage, authority, keep_log);
        for name in &names {
            site.add_agent(name);
        }
        Self {
            schedule,
            sabotage,
            site,
            random: Random::apart(schedule.seed, 3),
            began,
            operator: Operator { looks_at: began + Duration::from_secs(1), ..Operator::default() },
            events: 0,
            pictures: names
                .iter()
                .filter_map(|node| Some((node.clone(), twin.world().picture(node)?)))
                .collect(),
            at_stops: BTreeMap::new(),
            seen_commits: 0,
        }
    }

    /// Schedules the faults. Their times and points count from now.
    fn arm(&mut self) {
        self.site.arm(&self.schedule.faults);
        (self.began, self.seen_commits) = (self.site.now, 0);
    }

    /// Lets the operator undo the upgrade, which must have finished.
    fn turn_to_undo(&mut self) {
        if self.operator.rest != Some(Outcome::Raised) {
            let seen = format!("the upgrade before the undo has not finished: {}", self.describe_progress());
            self.site.invariants.broken(Invariant::Ends, seen);
        }
        if let Some(keeper) = &self.site.keeper {
            keeper.request_facts();
        }
        self.site.invariants.lock().leases.workers_first = true;
        self.operator = Operator {
            undoes: true,
            looks_at: self.site.now + Duration::from_secs(1),
            ..Operator::default()
        };
    }

    fn go_on(&mut self) {
        loop {
            let mut moved = self.site.come_back();
            moved |= self.faults();
            moved |= self.site.processes();
            moved |= self.site.network.pump();
            moved |= self.arrivals();
            moved |= self.outside();
            moved |= self.operator();
            let outage = self.site.twin.world().outages.pop_first();
            if let Some(app) = outage {
                self.site.invariants.broken(Invariant::LastPodStays, format!("{app} has no ready pod"));
            }
            if self.operator.undoes
                && let Some(seen) = undo::skew(&self.site.twin.world())
            {
                self.site.invariants.broken(Invariant::Skew, seen);
            }
            if self.site.invariants.first_violation().is_some() {
                return;
            }
            if moved {
                continue;
            }
            if let Some(at) = self.operator.ended_at {
                if !self.site.all_is_well() || self.site.network.is_parted() {
                    self.operator.ended_at = Some(self.site.now);
                } else if self.site.now >= at + AFTERMATH {
                    return self.look_at_the_end();
                }
            }
            if self.site.now > self.began + PATIENCE {
                // The rollout may never have started, for example if an early power cut broke the
                // only control plane.
                if self.site.keeper.is_some() && self.rollout().is_none() {
                    if self.schedule.must_be_applied() {
                        let seen = format!("no plan was applied in {PATIENCE:?}: {}", self.operator.refused);
                        self.site.invariants.broken(Invariant::Applied, seen);
                    }
                    return;
                }
                let seen =
                    format!("the rollout has not ended after {PATIENCE:?}: {}", self.describe_progress());
                return self.site.invariants.broken(Invariant::Ends, seen);
            }
            self.site.time_passes(self.operator.looks_at);
            self.events += 1;
        }
    }

    /// The newest rollout. `None` if there is no rollout, or if the coordinator is not running. An
    /// upgrade that the operator wants to undo does not count.
    fn rollout(&self) -> Option<v1::Rollout> {
        let rollout = self.site.keeper.as_ref()?.rollout(None).ok()?;
        let undoes = rollout.plan.as_ref()?.policy.as_ref()?.undoes.is_some();
        (undoes == self.operator.undoes).then_some(rollout)
    }

    /// Runs the coordinator's hooks, and asks Prometheus for alerts. Returns whether there was
    /// anything to do.
    fn outside(&mut self) -> bool {
        let Some(keeper) = &self.site.keeper else { return false };
        let moved = self.site.outside.go_on(keeper, self.site.now);
        // Check whether the coordinator needs a restart. The store may have become full when the
        // coordinator tried to record a hook call.
        self.site.coordinator_lives_on();
        if moved {
            self.watch_grants();
        }
        moved
    }

    /// Gives the coordinator the messages that have arrived. Returns whether there were any.
    fn arrivals(&mut self) -> bool {
        let mut moved = false;
        while let Some(arrived) = self.site.network.arrive() {
            moved = true;
            self.events += 1;
            if !self.listens_to_no(&arrived.node, arrived.message.as_ref()) {
                self.site.hear(arrived);
            }
            self.site.coordinator_lives_on();
            self.watch_grants();
        }
        moved
    }

    /// Does two things if the store has new commits:
    ///
    /// - It records the state of the nodes at the start of each stop, except the first stop.
    /// - It simulates the deliberate bug `Sabotage::TwoLeases`, if that bug is selected.
    fn watch_grants(&mut self) {
        let commits = self.site.store.commits();
        if commits == self.seen_commits || self.site.keeper.is_none() {
            return;
        }
        self.seen_commits = commits;
        self.look_at_the_stop();
        if self.sabotage == Some(Sabotage::TwoLeases) {
            self.lease_another();
        }
    }

    /// Records the state of the nodes at the start of each stop except the first. If a stop is
    /// rolled back, the nodes must return to the state recorded for that stop.
    fn look_at_the_stop(&mut self) {
        let Some(stop) =
            self.site.store.newest().filter(|number| *number > 1 || self.at_stops.contains_key(number))
        else {
            return;
        };
        let started = !self.site.store.leases().is_empty();
        if self.at_stops.get(&stop).is_some_and(|at_stop| at_stop.started) {
            return;
        }
        let pictures =
            self.site.nodes.keys().filter_map(|node| Some((node.clone(), self.picture(node)?))).collect();
        let names = self.site.nodes.keys();
        let uncordoned = names.filter_map(|node| Some((node.clone(), self.uncordoned(node)?))).collect();
        self.at_stops.insert(stop, AtStop { pictures, uncordoned, started });
    }

    /// The state of a node without Liftlock's cordon. `None` if it has none.
    fn uncordoned(&self, name: &str) -> Option<Picture> {
        let cordoned = self.site.twin.world().cluster.nodes.get(name)?.clone();
        let mut open = cordoned.clone();
        open.cordoned_by.take()?;
        open.unschedulable = false;
        open.labels.remove(EXCLUDE_FROM_LOAD_BALANCERS);
        self.site.twin.world().cluster.nodes.insert(name.to_owned(), open);
        let picture = self.picture(name);
        self.site.twin.world().cluster.nodes.insert(name.to_owned(), cordoned);
        picture
    }

    /// Simulates the deliberate bug `Sabotage::TwoLeases`: while one node has a lease, the next
    /// node of the plan gets a lease too.
    fn lease_another(&mut self) {
        let Some(rollout) = self.rollout() else { return };
        let Some(plan) = &rollout.plan else { return };
        let leased = rollout.nodes.iter().position(|node| node.phase() == v1::NodePhase::Leased);
        let Some(leased) = leased.filter(|leased| rollout.nodes[*leased].step.is_empty()) else { return };
        let Some(next) = plan.nodes.get(leased + 1) else { return };
        self.forge_lease(plan, next, rollout.nodes[leased].fencing_token + 1);
    }

    /// Sends a forged lease to a node, as if the coordinator had granted it.
    fn forge_lease(&self, plan: &v1::Plan, node: &v1::PlannedNode, token: u64) {
        let grant = v1::Grant {
            plan_id: plan.id.clone(),
            plan_hash: plan.hash.clone(),
            fencing_token: token,
            ttl_ms: LEASE_TTL_MS,
            role: node.role,
            steps: node.steps.clone(),
            purpose: v1::Purpose::Raise.into(),
            known: Vec::new(),
            approval: None,
        };
        self.site.network.forge(&node.name, &ToAgent::Grant(grant));
    }

    /// While the deliberate bug `Sabotage::OldFirst` is active, returns the name of the node that
    /// is being replaced. Otherwise returns `None`.
    fn old_first(&self) -> Option<&str> {
        let lasts = self.sabotage == Some(Sabotage::OldFirst) && self.site.now <= self.began + OLD_FIRST;
        match &self.schedule.wanted {
            Wanted::Replacement { old, dead: false } if lasts => Some(old),
            _ => None,
        }
    }

    /// Simulates the deliberate bug `Sabotage::OldFirst`: while the rollout is paused, the node
    /// that is being replaced gets a lease. Returns whether the bug is still active.
    fn lets_the_old_leave_first(&mut self, rollout: &v1::Rollout) -> bool {
        let Some(old) = self.old_first() else { return false };
        let is_prepared =
            |node: &v1::RolloutNode| node.name == old && node.phase() == v1::NodePhase::Prepared;
        if rollout.nodes.iter().any(is_prepared)
            && let Some(plan) = &rollout.plan
            && let Some(node) = plan.nodes.iter().find(|node| node.name == old)
        {
            self.forge_lease(plan, node, 1);
        }
        true
    }

    /// Returns true if an agent's message must be hidden from the coordinator.
    ///
    /// The deliberate bug `Sabotage::OldFirst` forges a lease. The coordinator must not see any
    /// message about that lease: neither renewal requests, nor step reports, nor the report that
    /// the lease has ended. If the agent asks to renew the lease or asks for advice, this function
    /// answers in place of the coordinator.
    fn listens_to_no(&self, node: &str, message: Option<&FromAgent>) -> bool {
        if self.old_first() != Some(node) {
            return false;
        }
        if let Some(FromAgent::RenewLease(renewal)) = message {
            let renewed = v1::LeaseRenewed { fencing_token: renewal.fencing_token, ttl_ms: LEASE_TTL_MS };
            self.site.network.forge(node, &ToAgent::LeaseRenewed(renewed));
        }
        if let Some(FromAgent::AskForAdvice(asked)) = message {
            let plain = v1::Advice { plain: true, ..v1::Advice::default() };
            let outcome = Some(v1::advice_answer::Outcome::Advice(plain));
            self.site
                .network
                .forge(node, &ToAgent::AdviceAnswer(v1::AdviceAnswer { number: asked.number, outcome }));
            return true;
        }
        matches!(message, Some(FromAgent::RenewLease(_) | FromAgent::StepReport(_) | FromAgent::LeaseEnd(_)))
    }

    /// Carries out the faults whose time has come.
    fn faults(&mut self) -> bool {
        let mut moved = false;
        while let Some(fault) = self.site.due_fault() {
            moved = true;
            match fault {
                ScheduledFault::CoordinatorRestored { copy, away, .. } => {
                    if self.site.store.put_back(copy) {
                        // The operator applies a new plan, and its rollback returns to the state at that time.
                        if self.site.store.newest().is_none() {
                            self.at_stops =
                                [(1, AtStop { pictures: self.pictures.clone(), ..AtStop::default() })].into();
                        }
                        self.site.end_coordinator(away);
                    }
                }
                ScheduledFault::Order { verb, .. } => {
                    self.order(&verb);
                }
                fault => self.site.strike(fault),
            }
        }
        moved
    }

    fn order(&mut self, verb: &Verb) -> bool {
        let Some(keeper) = &self.site.keeper else { return false };
        let named = |name: &String| name.parse::<NodeName>().ok();
        let order = match verb {
            Verb::Pause => Order::Pause,
            Verb::Resume => Order::Resume,
            Verb::Abort => Order::Abort,
            Verb::Retry(node) => match named(node) {
                Some(node) => Order::Retry(node),
                None => return false,
            },
            Verb::RollBackNode(node) => Order::Rollback(named(node)),
            Verb::RollBackCluster => Order::Rollback(None),
            Verb::Edit => return self.edit(),
        };
        let result = keeper.order(&order, "simulated");
        self.site.invariants.log(|| format!("an operator orders {verb:?}: {result:?}"));
        let taken = result.is_ok();
        self.site.coordinator_lives_on();
        self.watch_grants();
        taken
    }

    /// Simulates an operator who adds maintenance windows to the rollout with `liftlock edit`.
    /// Checks that the edit changes nothing else.
    fn edit(&mut self) -> bool {
        let Some(keeper) = &self.site.keeper else { return false };
        let before = keeper.rollout(None);
        let conduct = self.schedule.conduct_inside(WINDOW);
        let document = UpgradePlan::new(self.schedule.wanted.target(), self.schedule.policy());
        let result = match self.sabotage {
            Some(Sabotage::EditsAreLost) => before.as_ref().map(drop).map_err(ToString::to_string),
            Some(Sabotage::EditsAbort) => {
                keeper.order(&Order::Abort, "simulated").map_err(|error| error.to_string())
            }
            _ => keeper.edit(&document.with_conduct(conduct), "simulated").map_err(|error| error.to_string()),
        };
        self.site.invariants.log(|| format!("an operator edits: {result:?}"));
        if let (Ok(()), Ok(before), Ok(after)) = (&result, before, keeper.rollout(None)) {
            let sealed = |rollout: &v1::Rollout| rollout.plan.as_ref().map(|plan| plan.hash.clone());
            let ended = |rollout: &v1::Rollout| {
                let phase = rollout.phase();
                [v1::RolloutPhase::Aborted, v1::RolloutPhase::RolledBack].contains(&phase)
            };
            if sealed(&before) != sealed(&after) || ended(&before) != ended(&after) {
                let seen = format!("it was {:?} and is {:?}", before.phase(), after.phase());
                self.site.invariants.broken(Invariant::EditsConduct, seen);
            }
            self.site.invariants.lock().leases.edited = true;
        }
        self.site.coordinator_lives_on();
        self.watch_grants();
        result.is_ok()
    }

    /// Lets the simulated operator act. The operator either applies a plan, or decides how a
    /// waiting rollout continues.
    fn operator(&mut self) -> bool {
        if self.site.now < self.operator.looks_at || self.operator.ended_at.is_some() {
            return false;
        }
        self.operator.looks_at = self.site.now + Duration::from_secs(3);
        let Some(keeper) = &self.site.keeper else { return false };
        // Let the keeper check whether a waiting rollout can continue. In the real coordinator, a
        // timer makes this call at about the same interval.
        keeper.recheck_rollout();
        // If a rollout exists, the plan was applied. The operator may not know this, because the
        // coordinator can crash after it has stored the rollout and before it answers.
        let rollout = self.rollout();
        self.operator.applied |= rollout.is_some();
        self.operator.ever_applied |= self.operator.applied;
        if !self.operator.applied && self.sabotage == Some(Sabotage::PlansAreLost) {
            return false;
        }
        if !self.operator.applied {
            let (target, policy) = match &self.schedule.wanted {
                Wanted::Undo if self.operator.undoes => (EARLIER, self.schedule.undo_policy()),
                Wanted::Undo => (LATER, self.schedule.policy()),
                wanted => (wanted.target(), self.schedule.policy()),
            };
            let mut conduct = self.schedule.conduct();
            if self.sabotage == Some(Sabotage::LongWindows) && !conduct.windows.is_empty() {
                conduct = self.schedule.conduct_inside(WINDOW + TOO_LONG);
            }
            let path = match keeper.plan_with_conduct(target, &policy, &conduct) {
                Ok(path) => path,
                Err(refusals) => {
                    let why: Vec<&str> = refusals.iter().map(|refusal| refusal.message.as_str()).collect();
                    self.operator.refused = why.join("; ");
                    self.site.invariants.log(|| format!("no plan is made: {}", self.operator.refused));
                    // The agents sent their facts at startup. If an outage affected those facts,
                    // every plan is refused. So if there is still no plan after 30 minutes, request
                    // new facts. (The real `liftlock plan` always requests new facts.)
                    if self.site.now > self.began + Duration::from_mins(30) {
                        keeper.request_facts();
                    }
                    return false;
                }
            };
            let applied = keeper.apply_with_conduct(&path, &conduct, None, "simulated");
            self.site.invariants.log(|| format!("an operator applies the plan: {applied:?}"));
            self.operator.applied = applied.is_ok();
            self.operator.ever_applied |= applied.is_ok();
            if self.sabotage == Some(Sabotage::OldFirst) && self.schedule.wanted.joins().is_some() {
                self.order(&Verb::Pause);
            }
            self.site.coordinator_lives_on();
            self.watch_grants();
            return true;
        }
        let Some(rollout) = rollout else {
            // There is no rollout, because the store was restored from a backup that predates the
            // rollout.
            self.operator.applied = false;
            return false;
        };
        let leased = rollout.nodes.iter().any(|node| node.phase() == v1::NodePhase::Leased);
        match rollout.phase() {
            v1::RolloutPhase::Raised => self.ends(Outcome::Raised),
            v1::RolloutPhase::RolledBack => self.ends(Outcome::RolledBack),
            v1::RolloutPhase::Aborted => self.ends(Outcome::Aborted),
            v1::RolloutPhase::Paused if self.lets_the_old_leave_first(&rollout) => false,
            v1::RolloutPhase::Paused if !leased && self.site.all_is_well() => self.resume(),
            v1::RolloutPhase::Halted if !leased && self.site.all_is_well() => {
                self.has_settled() && self.decide(&rollout)
            }
            // A coordinator that was restored during an undo may try to roll back what cannot be
            // rolled back any more. It then waits, and tells the operator to abort. In any other run
            // this wait is a fault, so the operator lets the run fail.
            v1::RolloutPhase::RollingBack
                if !leased
                    && self.site.all_is_well()
                    && self.operator.undoes
                    && self.schedule.restores_the_coordinator()
                    && rollout.reason.contains("has already gone back") =>
            {
                self.order(&Verb::Abort)
            }
            v1::RolloutPhase::Running if self.site.all_is_well() => self.accept_pods_without_room(&rollout),
            _ => false,
        }
    }

    /// Resumes the rollout, or aborts it if the coordinator says so.
    fn resume(&mut self) -> bool {
        let refusal = self.site.keeper.as_ref().and_then(|keeper| keeper.preview(&Order::Resume).err());
        let must_end = refusal.is_some_and(|why| why.to_string().contains("`liftlock abort`"));
        self.order(if must_end { &Verb::Abort } else { &Verb::Resume })
    }

    /// Lets the next node start if it waits for pods that fit on no node. The gate must open by
    /// itself in every other case.
    fn accept_pods_without_room(&mut self, rollout: &v1::Rollout) -> bool {
        let lacks_room = self.site.twin.world().cluster.pods.values().any(|pod| pod.node.is_none());
        let is_held = lacks_room && rollout.reason.contains(WORKLOADS_WORSE.name);
        let next = rollout.nodes.iter().find(|node| is_held && node.phase() == v1::NodePhase::Prepared);
        next.is_some_and(|next| self.order(&Verb::Retry(next.name.clone())))
    }

    /// Returns whether the containers of the skipped nodes have had enough time to restart. Also
    /// returns true if no node was skipped.
    fn has_settled(&mut self) -> bool {
        if self.site.invariants.passed_over().is_empty() {
            return true;
        }
        let since = *self.operator.rests_since.get_or_insert(self.site.now);
        self.site.now >= since + AFTERMATH
    }

    fn ends(&mut self, outcome: Outcome) -> bool {
        self.site.invariants.log(|| format!("the rollout has ended: {outcome:?}"));
        self.operator.rest.get_or_insert(outcome);
        self.operator.ended_at = Some(self.site.now);
        // The rollout has ended, so cancel the faults that have not occurred yet.
        self.site.disarm();
        true
    }

    /// Makes the simulated operator's decision for a halted rollout: retry a node, roll the cluster
    /// back, or abort.
    fn decide(&mut self, rollout: &v1::Rollout) -> bool {
        if self.operator.rest.is_none() {
            self.operator.rest = Some(Outcome::Asks);
            // Liftlock repeats its own commands, but not the operator's. A killed replacement of the
            // system may have done half of its work.
            let is_unclear = rollout.reason.contains(&format!("`{}` was killed", redeploy::COMMAND));
            if self.schedule.needs_nobody() && !is_unclear {
                let seen =
                    format!("the rollout waits for a decision, but no fault requires it: {}", rollout.reason);
                self.site.invariants.broken(Invariant::AsksNobody, seen);
            }
        }
        self.look_at_the_passed_over(rollout);
        self.operator.rests_since = None;
        if self.schedule.wanted.asks() && self.random.percent(50) {
            self.site
                .invariants
                .log(|| "an operator removes the disruption budget that blocks the drain".to_owned());
            self.site.twin.world().cluster.budgets.clear();
        }
        let stuck = rollout.nodes.iter().find(|node| {
            use v1::NodePhase::{Failed, Quarantined, RolledBack};
            matches!(node.phase(), Failed | RolledBack | Quarantined)
        });
        let verb = match stuck {
            // Every node has been upgraded to this stop's version. The rollout has halted because
            // the new plan for the next stop differs from the plan that the operator applied.
            None if rollout.nodes.iter().all(|node| self.has_reached_stop(node)) => Verb::Abort,
            Some(node) if self.operator.retries < 3 && self.random.percent(60) => {
                self.operator.retries += 1;
                Verb::Retry(node.name.clone())
            }
            _ if self.operator.rollbacks < 6 => {
                self.operator.rollbacks += 1;
                Verb::RollBackCluster
            }
            Some(node) if self.operator.retries < 9 => {
                self.operator.retries += 1;
                Verb::Retry(node.name.clone())
            }
            // The agent has refused the rollback, because its node may have changes that no journal
            // records. The agent's error message recommends an abort, and the simulated operator
            // follows this advice.
            _ if rollout.reason.contains("`liftlock abort`") => Verb::Abort,
            _ => {
                let seen = format!("neither a retry nor a rollback ends the rollout: {}", rollout.reason);
                self.site.invariants.broken(Invariant::Ends, seen);
                return true;
            }
        };
        self.order(&verb)
    }

    fn has_reached_stop(&self, node: &v1::RolloutNode) -> bool {
        let is_done = self.operator.undoes || self.schedule.wanted == Wanted::Maintenance;
        node.phase() == if is_done { v1::NodePhase::Done } else { v1::NodePhase::Raised }
    }

    /// Describes the state of the rollout and its nodes. The simulation reports this text if the
    /// rollout never ends.
    fn describe_progress(&self) -> String {
        let Some(rollout) = self.rollout() else { return "there is no rollout".to_owned() };
        let nodes = rollout.nodes.iter().map(|node| {
            let connected = if node.connected { "" } else { " (not connected)" };
            format!("{} {:?} at {}{connected}", node.name, node.phase(), node.step)
        });
        let nodes: Vec<String> = nodes.collect();
        format!("{:?} {} {}", rollout.phase(), rollout.reason, nodes.join(", "))
    }

    /// Checks that each node's real state matches its state in the rollout.
    fn look_at_the_end(&mut self) {
        let Some(rollout) = self.rollout() else { return };
        let aborted = rollout.phase() == v1::RolloutPhase::Aborted;
        let forgot_a_stop = self.at_stops.keys().next_back().copied() > self.site.store.newest();
        for node in &rollout.nodes {
            let seen = match node.phase() {
                // The store was restored, and the node may be anywhere in a later stop.
                v1::NodePhase::Done if aborted && forgot_a_stop => Vec::new(),
                _ if self.has_reached_stop(node) => match &self.schedule.wanted {
                    Wanted::Replacement { old, .. } => self.why_not_replaced(&node.name, old),
                    _ => self.why_not_raised(&node.name, rollout.plan.as_ref()),
                },
                v1::NodePhase::RolledBack | v1::NodePhase::Pending | v1::NodePhase::Prepared if !aborted => {
                    self.why_not_as_it_was(&node.name)
                }
                _ => Vec::new(),
            };
            if !seen.is_empty() {
                let seen = format!("{} is {:?}, but: {}", node.name, node.phase(), seen.join("; "));
                self.site.invariants.broken(Invariant::EndIsTrue, seen);
            }
        }
        if self.operator.undoes && rollout.phase() == v1::RolloutPhase::Raised {
            // The last stop has no workers, so look at every node.
            let mut left = undo::leftovers(&self.site.twin.world());
            left.extend(
                self.site.nodes.keys().flat_map(|node| self.why_not_raised(node, rollout.plan.as_ref())),
            );
            if !left.is_empty() {
                self.site.invariants.broken(Invariant::EndIsTrue, format!("the undo has left {left:?}"));
            }
        }
        // Check that Liftlock's marks are gone. This check is skipped during an API outage,
        // because the agents can remove them only after the outage.
        let marked = self.still_marked();
        if !marked.is_empty() {
            let seen = format!("the rollout has ended, but has left these behind: {marked:?}");
            self.site.invariants.broken(Invariant::EndIsTrue, seen);
        }
        let leases = self.site.store.leases();
        if !leases.is_empty() {
            self.site.invariants.broken(Invariant::EndIsTrue, format!("leases are left: {leases:?}"));
        }
        for (name, node) in &self.site.nodes {
            let open = node.disk.open_journals();
            if !open.is_empty() && node.process.is_some() {
                let seen = format!("{name} keeps journals open: {}", open.join(", "));
                self.site.invariants.broken(Invariant::EndIsTrue, seen);
            }
        }
    }

    /// Checks that every skipped node is back in its original state, and that the rollout reports
    /// the node as skipped.
    fn look_at_the_passed_over(&self, rollout: &v1::Rollout) {
        for name in self.site.invariants.passed_over() {
            let entry = rollout.nodes.iter().find(|node| node.name == name);
            let is_reported = entry
                .is_some_and(|node| node.phase() == v1::NodePhase::Quarantined && !node.failure.is_empty());
            if !is_reported {
                self.site
                    .invariants
                    .broken(Invariant::PassedOver, format!("{name} was skipped without a report"));
            }
            let mut why =
                if self.site.twin.world().api_is_up() { self.why_not_as_it_was(&name) } else { Vec::new() };
            // Ignore differences in cluster-wide objects. These objects changed when the control
            // planes were upgraded. Rolling back a skipped worker does not restore them.
            why.retain(|why| {
                !["coredns:", "kube-proxy:", "kubeadm-config:"].iter().any(|of_all| why.starts_with(of_all))
            });
            if !why.is_empty() {
                let seen = format!("{name} was skipped, but: {}", why.join("; "));
                self.site.invariants.broken(Invariant::PassedOver, seen);
            }
        }
    }

    fn still_marked(&self) -> Vec<String> {
        let world = self.site.twin.world();
        let nodes = world.cluster.nodes.iter();
        let tainted =
            nodes.clone().filter(|(_, node)| node.not_raised).map(|(name, _)| format!("the taint of {name}"));
        let excluded = nodes
            .clone()
            .filter(|(_, node)| !node.unschedulable && node.labels.contains_key(EXCLUDE_FROM_LOAD_BALANCERS));
        let detours = nodes.filter(|(name, _)| {
            world
                .machine(name)
                .is_some_and(|machine| [machine.clients, machine.etcd_clients] != [Clients::Here; 2])
        });
        let detached = world.cluster.pods.values().filter(|pod| pod.detached && !pod.state.terminating);
        tainted
            .chain(excluded.map(|(name, _)| format!("the label of {name}")))
            .chain(detours.map(|(name, _)| format!("the detour of {name}")))
            .chain(detached.map(|pod| format!("the detached pod {}", pod.state.name)))
            .chain((world.cluster.kured_lock == Some(true)).then(|| "kured's lock".to_owned()))
            .filter(|_| world.api_is_up())
            .collect()
    }

    /// Checks the final state of the node `name` in a rollout that replaces the node `old`. Returns
    /// a description of each problem.
    fn why_not_replaced(&self, name: &str, old: &str) -> Vec<String> {
        let world = self.site.twin.world();
        let mut why = Vec::new();
        let (there, member) = (world.cluster.nodes.get(name), |name: &str| {
            world.cluster.etcd_members.iter().any(|member| member == name)
        });
        if name == NEW {
            let control_plane = old.starts_with("cp");
            if !there.is_some_and(|node| node.ready && !node.unschedulable && node.kubelet_version == FROM) {
                why.push(format!("its Node is {there:?}"));
            }
            if member(NEW) != control_plane {
                why.push(format!("the members of etcd are {:?}", world.cluster.etcd_members));
            }
        } else if name == old {
            // The old node has left the cluster if its kubelet.conf is gone. The kubelet may keep
            // restarting, but it cannot connect to the cluster without this file.
            let kubeconfig = "/etc/kubernetes/kubelet.conf";
            if world.machine(name).is_some_and(|machine| machine.disk.exists(kubeconfig.into())) {
                why.push("its machine is still in the cluster".to_owned());
            }
        } else if world.cluster.nodes.contains_key(old) || member(old) {
            why.push(format!("{old} is still a member of the cluster"));
        }
        why
    }

    fn why_not_raised(&self, name: &str, plan: Option<&v1::Plan>) -> Vec<String> {
        let target = plan.and_then(|plan| plan.to_version.parse().ok()).unwrap_or(TO);
        let world = self.site.twin.world();
        let mut why = Vec::new();
        let (Some(machine), Some(node)) = (world.machine(name), world.cluster.nodes.get(name)) else {
            return vec!["there is no such node".to_owned()];
        };
        let stage = plan
            .and_then(|plan| StopKind::of(&Plan::try_from(plan.clone()).ok()?).stage())
            .filter(|_| node.control_plane);
        let version = |program| stage.map_or(target, |stage| undo::version_after(stage, program));
        let cordoned = self.schedule.cordoned.as_deref() == Some(name);
        if node.unschedulable != cordoned || node.cordoned_by.is_some() {
            why.push(format!("cordoned before: {cordoned}, after: {}", node.unschedulable));
        }
        if !node.ready || node.kubelet_version != target {
            why.push(format!("its Node has Ready={} and the kubelet {}", node.ready, node.kubelet_version));
        }
        if self.schedule.wanted == Wanted::Maintenance {
            why.extend(maintenance::lacks(machine));
        }
        for (package, state) in &machine.packages {
            if !state.held || !state.configured || state.version != format!("{}-1.1", version(package).bare())
            {
                why.push(format!("{package} is {state:?}"));
            }
        }
        for (component, container) in &machine.containers {
            if component != "etcd" && !container.image.ends_with(&version(component).to_string()) {
                why.push(format!("{component} runs {}", container.image));
            }
        }
        // An abort can come before the last control plane, which applies the add-ons.
        let is_left_to_another = plan
            .and_then(|plan| Plan::try_from(plan.clone()).ok())
            .is_some_and(|plan| addons::applied_by(&plan).is_some_and(|(by, ..)| by.name.as_str() != name));
        if node.control_plane && !is_left_to_another {
            why.extend(self.schedule.around.why_not_added(&world));
        }
        if node.control_plane && machine.containers.len() < 4 {
            let running: Vec<&String> = machine.containers.keys().collect();
            why.push(format!("it runs only {running:?}"));
        }
        why
    }

    fn why_not_as_it_was(&self, name: &str) -> Vec<String> {
        let at_stop = self.site.store.newest().and_then(|number| self.at_stops.get(&number));
        let before = at_stop.map_or(&self.pictures, |at_stop| &at_stop.pictures).get(name);
        let (now, before) = match at_stop.and_then(|at_stop| at_stop.uncordoned.get(name)) {
            Some(uncordoned) => (self.uncordoned(name).or_else(|| self.picture(name)), Some(uncordoned)),
            None => (self.picture(name), before),
        };
        match (now, before) {
            (Some(now), Some(before)) => now.differences(before),
            _ => vec!["there is no such node".to_owned()],
        }
    }

    /// The state of a node, except for Liftlock's taint, which is checked separately.
    fn picture(&self, name: &str) -> Option<Picture> {
        let mut world = self.site.twin.world();
        let mark = |world: &mut World, mark| {
            let node = world.cluster.nodes.get_mut(name);
            node.is_some_and(|node| std::mem::replace(&mut node.not_raised, mark))
        };
        let marked = mark(&mut world, false);
        // The rollback of an undo keeps the annotation with the socket, which the newer kubeadm ignores.
        let node = world.cluster.nodes.get_mut(name).filter(|_| self.operator.undoes);
        let socket = node.and_then(|node| node.cri_socket.take());
        let picture = world.picture(name);
        if socket.is_some() {
            world.cluster.nodes.get_mut(name)?.cri_socket = socket;
        }
        mark(&mut world, marked);
        picture
    }
}

/// Adds kured, a load balancer, and an app that gets its new pod first.
fn add_neighbours(world: &mut World) {
    let cluster = &mut world.cluster;
    (cluster.kured_lock, cluster.has_load_balancer) = (Some(false), true);
    if cluster.nodes.contains_key("w1") {
        cluster.add_pod("single", "w1", |_| {});
        cluster.new_pod_first.insert("single".to_owned());
    }
}

/// Gives the workers their labels and zones from the schedule. If the schedule says that a worker's
/// drain is blocked, adds a disruption budget that blocks the drain. Also adds the annotation that
/// says how to handle the blocked drain, if the schedule has one for this worker.
fn set_up_pools(world: &mut World, schedule: &Schedule) {
    let Some(pools) = schedule.wanted.pools() else { return };
    for (position, standing) in pools.workers.iter().enumerate() {
        let labels = pools.labels(position);
        if let Some(node) = world.cluster.nodes.get_mut(&format!("w{}", position + 1)) {
            node.labels = labels;
            standing.zone.unwrap_or_default().clone_into(&mut node.zone);
        }
    }
    let Some(blocked) = &pools.blocked else { return };
    if let Some(node) = world.cluster.nodes.get_mut(&blocked.node) {
        node.on_blocked = blocked.annotation.map_or_default(|setting| setting.name().to_owned());
    }
    world.cluster.add_pod("guarded", &blocked.node, |_| {});
    let budget = Budget { name: "guard".to_owned(), min_available: 1 };
    world.cluster.budgets.insert("guarded".to_owned(), budget);
}
