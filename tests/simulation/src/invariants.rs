//! Checks the invariants at every point where they could be broken: before each change of a node,
//! at each grant of a lease, and at each commit to the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use liftlock_agent_engine::journal::Header;
use liftlock_agent_engine::transition::Event;
use liftlock_model::rules::release::STATIC_PODS;
use liftlock_model::{Fault, Watch, World};
use liftlock_proto::plan::Purpose;
use liftlock_proto::step::Step;

use super::lease_invariants::{Bounds, LeaseInvariants, Written};
use super::lock;
use super::schedule::{Arrives, End, Moment, Schedule, ScheduledFault};
use super::violation::{Invariant, Violation};
use super::workload::{NEW, Wanted};

/// Checks the invariants, and holds the state that these checks need. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Invariants(Arc<Mutex<State>>);

#[derive(Default)]
pub(super) struct State {
    now: Duration,
    violations: Vec<Violation>,
    /// The log of everything that happens in the run, if it was requested.
    pub(super) story: Option<Vec<String>>,
    nodes: BTreeMap<String, NodeInvariants>,
    /// The fencing token of every lease that was ever in the store.
    committed: BTreeSet<u64>,
    /// The node and a description of each lease that an agent has started, by fencing token.
    started_leases: BTreeMap<u64, (String, String)>,
    /// Whether every node is upgraded, according to the store.
    pub(super) raised: bool,
    /// The nodes that leases have changed since a rollout last succeeded.
    pub(super) changed: BTreeSet<String>,
    /// Whether the store is from an earlier time. It can then know only of each node's own later leases.
    pub(super) is_restored: bool,
    /// Whether an operator has just asked to remove backups, which needs no lease.
    pub(super) prunes: bool,
    /// For each node, the highest fencing token of any lease that has changed the node.
    acted: BTreeMap<String, u64>,
    /// The state of the newest rollout, as the coordinator's store has recorded it.
    pub(super) leases: LeaseInvariants,
    wanted: Option<Wanted>,
    /// When the new machine of a replacement was last Ready.
    new_ready_at: Option<Duration>,
    /// Whether that machine was Ready while the old node worked, or just before.
    new_was_ready: bool,
    old_has_begun_to_leave: bool,
    /// How often each kind of fault has occurred.
    pub(super) struck: BTreeMap<&'static str, u64>,
    /// The faults that are scheduled for agents. Each fault is triggered at a certain point in the
    /// agent's work: a change to the node, a write to the journal, or an `await`.
    pub(super) faults: Vec<ScheduledFault>,
    /// The agents and machines that a fault has just hit. The simulation must stop them next.
    pub(super) ended: Vec<(String, End, Duration)>,
}

#[derive(Default)]
struct NodeInvariants {
    journal: Option<JournalSeen>,
    /// Maps each of the agent's leases to its expiry time, as the agent last learned it.
    held_until: BTreeMap<u64, Duration>,
    /// The plan for which the node was last backed up. `Invariant::BackupFirst` requires one backup
    /// per plan, not one per lease.
    backed_up: Option<String>,
    /// True while the node imports the data that was saved before its system was replaced.
    imports: bool,
    /// Whether the last change has removed a file.
    has_freed: bool,
    changes: u64,
    child_changes: u64,
    appends: u64,
    awaits: u64,
    step_changes: BTreeMap<&'static str, u64>,
}

/// A journal, as it is on the disk.
struct JournalSeen {
    token: u64,
    began: Duration,
    purpose: Purpose,
    plan: String,
    steps: Vec<Step>,
    /// The step that the agent is running or undoing now.
    open: Option<usize>,
    ended: bool,
}

/// The prefix that the paths of all backups share.
const BACKUPS: &str = "/etc/kubernetes/tmp/liftlock-";
/// The prefix of the folders that kubeadm leaves behind.
const KUBEADM_BACKUPS: &str = "/etc/kubernetes/tmp/kubeadm-";
/// The common prefix of the paths of all exports. An export is the set of files that an agent saves
/// before the node's operating system is replaced. If the agent starts the steps of a lease again
/// from the beginning, it replaces the old export with a new one.
const EXPORTS: &str = "/mnt/persistent/liftlock/";

/// When a node's operating system is replaced, the simulated cluster writes this entry to its
/// change log.
const REPLACES_SYSTEM: &str = "child: replace the system";
/// How long a node takes to boot.
const STARTS_ANEW: Duration = Duration::from_secs(20);

impl Invariants {
    /// Creates the invariant checks for one simulated run of `schedule`. The run starts at the time
    /// `began`. If `keep_log` is true, the checks keep a log of the run.
    pub(super) fn new(schedule: &Schedule, keep_log: bool, began: Duration) -> Self {
        let invariants = Self::default();
        let mut state = invariants.lock();
        state.leases = LeaseInvariants::new(Bounds::of(schedule), began);
        state.wanted = Some(schedule.wanted.clone());
        state.story = keep_log.then(Vec::new);
        drop(state);
        invariants
    }

    /// Schedules the faults that occur at a point in an agent's work. The points count from now.
    pub(super) fn arm(&self, faults: &[ScheduledFault]) {
        let mut state = self.lock();
        state.faults = faults.to_vec();
        for node in state.nodes.values_mut() {
            (node.changes, node.child_changes, node.appends, node.awaits) = (0, 0, 0, 0);
            node.step_changes.clear();
        }
    }

    /// Locks the state that the invariant checks share. All other methods block until the returned
    /// guard is dropped.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Sets the current time. Call this function before anything happens at the new time.
    pub(super) fn tick(&self, world: &World) {
        let mut state = self.lock();
        state.now = world.now();
        if world.cluster.nodes.get(NEW).is_some_and(|new| new.ready) {
            state.new_ready_at = Some(state.now);
        }
    }

    /// Adds a line to the log of the run, if this log was requested.
    pub(super) fn log(&self, what: impl FnOnce() -> String) {
        self.lock().log(what);
    }

    /// Records the violation of an invariant.
    pub(super) fn broken(&self, invariant: Invariant, seen: String) {
        self.lock().broken(invariant, seen);
    }

    /// The first violation of an invariant in this run.
    pub(super) fn first_violation(&self) -> Option<Violation> {
        self.lock().violations.first().cloned()
    }

    /// Counts a fault that has occurred.
    pub(super) fn strikes(&self, fault: &ScheduledFault) {
        self.lock().strikes(fault);
    }

    /// Records that an agent has read the message that grants it a lease. From then on the agent
    /// may change its node.
    pub(super) fn granted(&self, node: &str, token: u64, ttl: Duration) {
        let mut state = self.lock();
        let until = state.now + ttl;
        state.node(node).held_until.insert(token, until);
        state.log(|| format!("{node} reads the grant of lease {token}"));
    }

    /// Records that an agent has received the renewal of its lease. `sent` is the time at which the
    /// agent requested the renewal.
    pub(super) fn renewed(&self, node: &str, token: u64, sent: Duration, ttl: Duration) {
        let mut state = self.lock();
        // A renewal may arrive after the agent has reported the end of its lease. Such a late
        // renewal must not extend the lease.
        if let Some(held) = state.node(node).held_until.get_mut(&token) {
            *held = (*held).max(sent + ttl);
        }
    }

    /// Records that an agent has reported the end of its lease. After that, the agent must not
    /// change anything under this lease.
    pub(super) fn gives_up(&self, node: &str, token: u64) {
        let mut state = self.lock();
        state.log(|| format!("{node} reports the end of lease {token}"));
        state.node(node).held_until.remove(&token);
    }

    /// Records that the coordinator is sending a lease. Checks that the coordinator has already
    /// stored this lease.
    pub(super) fn sends_lease(&self, node: &str, token: u64) {
        let mut state = self.lock();
        state.log(|| format!("the coordinator sends lease {token} to {node}"));
        if !state.committed.contains(&token) {
            let seen = format!("lease {token} of {node} was sent, but was never stored");
            state.broken(Invariant::LeaseDurable, seen);
        }
    }

    /// The store is lost. So nothing remembers the tokens of machines that are not among the `nodes`.
    pub(super) fn loses_store(&self, nodes: &[String]) {
        let mut state = self.lock();
        state.started_leases.retain(|_, (node, _)| nodes.contains(node));
        state.acted.retain(|node, _| nodes.contains(node));
    }

    /// Records the leases that a commit has added to the store, and checks their fencing tokens.
    /// `before` holds the leases before the commit, and `leases` those after it. Both map a node's
    /// position in the plan to its fencing token.
    pub(super) fn leased(&self, leases: &BTreeMap<usize, u64>, before: &BTreeMap<usize, u64>) {
        let mut state = self.lock();
        for (node, token) in leases.iter().filter(|(node, token)| before.get(node) != Some(token)) {
            state.log(|| format!("the store contains lease {token} of {node}"));
            if let Some((highest, (_, lease))) =
                state.started_leases.last_key_value().filter(|(at, _)| *at >= token)
            {
                let seen =
                    format!("lease {token} is granted, although lease {highest} ({lease}) has started");
                state.broken(Invariant::TokensRise, seen);
            }
            state.committed.insert(*token);
        }
    }

    /// Records the start of a rollout of these nodes.
    pub(super) fn rollout_started(&self, nodes: Vec<String>) {
        let mut state = self.lock();
        (state.raised, state.is_restored) = (false, false);
        state.leases.begin(nodes);
    }

    /// Records and checks how one store commit changes the newest rollout.
    pub(super) fn written(&self, written: Written) {
        let mut state = self.lock();
        let now = state.now;
        for Violation { invariant, seen } in state.leases.written(now, written) {
            state.broken(invariant, seen);
        }
    }

    /// Records whether a node is importing its saved data after its operating system was replaced.
    /// The import runs on the new system, before the agent starts.
    pub(super) fn imports(&self, node: &str, imports: bool) {
        self.lock().node(node).imports = imports;
    }

    /// Records that the coordinator's store was restored from a copy. `nodes` and `written`
    /// describe the newest rollout in that copy.
    pub(super) fn put_back(&self, nodes: Vec<String>, written: Written) {
        let mut state = self.lock();
        let now = state.now;
        state.leases.begin(nodes);
        state.leases.put_back(now, written);
    }

    /// The workers that the newest rollout has skipped, according to the store.
    pub(super) fn passed_over(&self) -> Vec<String> {
        self.lock().leases.passed_over().map(str::to_owned).collect()
    }

    /// Records that an agent has started a new journal on its disk.
    pub(super) fn journal_started(&self, node: &str, header: Header) {
        let mut state = self.lock();
        let (token, plan) = (header.token.0, header.plan.to_string());
        let lease = format!("{:?} of {node} by {}", header.purpose, header.plan);
        state.log(|| format!("{node} starts the journal of lease {token}, {lease}"));
        match state.started_leases.get(&token) {
            Some((_, earlier)) if *earlier != lease => {
                let seen = format!("token {token} belongs to two leases: {lease}, and {earlier}");
                state.broken(Invariant::TokensRise, seen);
            }
            _ => {
                state.started_leases.insert(token, (node.to_owned(), lease));
            }
        }
        let seen = JournalSeen {
            token,
            began: state.now,
            purpose: header.purpose,
            plan,
            steps: header.steps,
            open: None,
            ended: false,
        };
        state.node(node).journal = Some(seen);
    }

    /// Whether the last lease of `node` was for a rollback.
    pub(super) fn has_rolled_back(&self, node: &str) -> bool {
        self.lock().node(node).journal.as_ref().is_some_and(|journal| journal.purpose == Purpose::RollBack)
    }

    /// Since when the agent of `node` works under its lease. `None` if it has none.
    pub(super) fn works_since(&self, node: &str) -> Option<Duration> {
        self.lock().node(node).journal.as_ref().filter(|journal| !journal.ended).map(|journal| journal.began)
    }

    /// Records that an agent has written this event into its journal.
    pub(super) fn journalled(&self, node: &str, event: &Event) {
        let mut state = self.lock();
        let Some(journal) = &mut state.node(node).journal else {
            return;
        };
        match event {
            Event::Started { index, .. } | Event::UndoStarted { index } => journal.open = Some(*index),
            Event::Adopted { .. } | Event::Succeeded { .. } | Event::Failed { .. } | Event::Undone { .. } => {
                journal.open = None;
            }
            Event::Ended(_) => journal.ended = true,
        }
        let (token, step, plan) = (journal.token, journal.step(event), journal.plan.clone());
        let whole =
            matches!(event, Event::Adopted { .. } | Event::Succeeded { .. }) && step == "back-up-node";
        let failure = match event {
            Event::Failed { failure, .. } => failure.clone(),
            Event::Ended(end) => end.failure.clone().unwrap_or_default(),
            _ => String::new(),
        };
        if whole {
            state.node(node).backed_up = Some(plan);
        }
        state.log(|| {
            format!("{node} writes to the journal of lease {token}: {step} {} {failure}", event.name())
        });
    }

    /// Counts one more write to a node's journal. If a fault interrupts this write, returns how
    /// much of the record reaches the disk.
    pub(super) fn append(&self, node: &str) -> Option<Arrives> {
        let mut state = self.lock();
        let appends = &mut state.node(node).appends;
        *appends += 1;
        let appends = *appends;
        let mut arrives = None;
        let in_step = state.node(node).count_in_step();
        state.end_at(node, |at| match at {
            at if Some(at) == in_step.as_ref() => {
                arrives = Some(Arrives::Nothing);
                true
            }
            Moment::Append(nth, what) if *nth == appends => {
                arrives = Some(*what);
                true
            }
            _ => false,
        });
        arrives
    }

    /// Counts one more `await` point that this node's agent has reached. If a fault is scheduled at
    /// this `await` point, stops the agent or its machine.
    pub(super) fn awaits(&self, node: &str) {
        let mut state = self.lock();
        let awaits = &mut state.node(node).awaits;
        *awaits += 1;
        let awaits = *awaits;
        state.end_at(node, |at| *at == Moment::Await(awaits));
    }
}

impl JournalSeen {
    fn step(&self, event: &Event) -> &'static str {
        let index = match event {
            Event::Started { index, .. }
            | Event::Adopted { index }
            | Event::Succeeded { index, .. }
            | Event::Failed { index, .. }
            | Event::UndoStarted { index }
            | Event::Undone { index, .. } => *index,
            Event::Ended(_) => return "the lease",
        };
        self.steps.get(index).map_or("?", Step::name)
    }
}

impl State {
    fn node(&mut self, node: &str) -> &mut NodeInvariants {
        self.nodes.entry(node.to_owned()).or_default()
    }

    fn log(&mut self, what: impl FnOnce() -> String) {
        let now = self.now;
        if let Some(story) = &mut self.story {
            story.push(format!("{:10.3} {}", now.as_secs_f64(), what()));
        }
    }

    fn broken(&mut self, invariant: Invariant, seen: String) {
        self.log(|| format!("VIOLATION {invariant:?}: {seen}"));
        self.violations.push(Violation { invariant, seen });
    }

    fn strikes(&mut self, fault: &ScheduledFault) {
        *self.struck.entry(fault.kind()).or_default() += 1;
        self.log(|| format!("fault: {fault:?}"));
    }

    /// Injects a planned fault that kills a node's agent or stops its machine. The callback `now`
    /// decides whether the fault is due. Each fault occurs only once. Returns whether a fault
    /// occurred.
    fn end_at(&mut self, node: &str, mut now: impl FnMut(&Moment) -> bool) -> bool {
        let position = self.faults.iter().position(
            |one| matches!(one, ScheduledFault::Ends { node: on, at, .. } if on == node && now(at)),
        );
        let Some(position) = position else { return false };
        let struck = self.faults.remove(position);
        self.strikes(&struck);
        if let ScheduledFault::Ends { node, what, away, .. } = struck {
            self.ended.push((node, what, away));
        }
        true
    }

    /// Counts one more change to a node. If a fault is scheduled to occur just before this change,
    /// returns that fault. `child` is true if the change is made by a child process of the agent.
    fn fault(&mut self, node: &str, change: &str, child: bool) -> Option<Fault> {
        let invariants = self.node(node);
        invariants.changes += 1;
        invariants.child_changes += u64::from(child);
        let (changes, child_changes) = (invariants.changes, invariants.child_changes);
        let in_step = invariants.count_in_step();
        let frees = change.starts_with("remove /");
        let has_room = std::mem::replace(&mut invariants.has_freed, frees) && change.starts_with("write /");
        if self.end_at(node, |at| *at == Moment::Change(changes) || Some(at) == in_step.as_ref()) {
            let power = self.ended.last().is_some_and(|(_, what, _)| what.cuts_power());
            return Some(if power { Fault::PowerFails } else { Fault::AgentDies });
        }
        if let Some(Moment::Step(running, number)) = in_step {
            let lasting = self.faults.iter().find_map(|one| match one {
                ScheduledFault::StepFails { node: on, step, nth }
                    if on == node && *step == running && *nth <= number =>
                {
                    Some((one.clone(), *nth == number))
                }
                _ => None,
            });
            if let Some((fault, is_first)) = lasting {
                if is_first {
                    self.strikes(&fault);
                }
                return (!frees && !has_room).then_some(Fault::Fails);
            }
        }
        let position = self.faults.iter().position(|one| match one {
            ScheduledFault::ChangeFails { node: on, nth } => on == node && *nth == changes,
            ScheduledFault::ChildDies { node: on, nth } => child && on == node && *nth == child_changes,
            _ => false,
        })?;
        let struck = self.faults.remove(position);
        self.strikes(&struck);
        Some(if matches!(struck, ScheduledFault::ChildDies { .. }) { Fault::ChildDies } else { Fault::Fails })
    }

    fn check_change(&mut self, world: &World, node: &str, change: &str, child: bool) {
        let now = self.now;
        let raised = self.raised || (self.is_restored && !self.changed.contains(node));
        if self.prunes && change.starts_with("remove ") && change.contains("/etc/kubernetes/tmp/") {
            return;
        }
        let invariants = self.node(node);
        if invariants.imports {
            return;
        }
        let journal = invariants.journal.as_ref().filter(|journal| !journal.ended);
        let in_step = journal.is_some_and(|journal| journal.open.is_some());
        if removes(change, BACKUPS)
            || (removes(change, EXPORTS) || removes(change, KUBEADM_BACKUPS)) && !in_step
        {
            if journal.is_some() || !raised {
                self.broken(Invariant::BackupsStay, format!("{node}: {change}"));
            }
            return;
        }
        let Some(journal) = journal else {
            return self.broken(Invariant::IntentFirst, format!("{node}: {change}, without a lease"));
        };
        let (token, plan) = (journal.token, journal.plan.clone());
        let until = invariants.held_until.get(&token).copied().unwrap_or_default();
        let Some(step) = journal.open.and_then(|index| journal.steps.get(index)).map(Step::name) else {
            return self.broken(Invariant::IntentFirst, format!("{node}: {change}, but no step has started"));
        };
        let newer = self
            .acted
            .iter()
            .find(|(other, acted)| **acted > token && !self.bounds().side_by_side(node, other));
        if let Some((_, acted)) = newer {
            let seen = format!("{node}: {change} under lease {token}, after lease {acted} was used");
            self.broken(Invariant::StaleLease, seen);
        }
        self.changed.insert(node.to_owned());
        let acted = self.acted.entry(node.to_owned()).or_default();
        *acted = (*acted).max(token);
        if !child && now >= until {
            let seen = format!("{node}: {change} at {now:?} under lease {token}, which ended at {until:?}");
            self.broken(Invariant::LapsedLease, seen);
        }
        let others =
            self.nodes.iter().filter(|(other, invariants)| *other != node && invariants.may_act(now));
        let others: Vec<&String> = others.map(|(other, _)| other).collect();
        let bounds = self.bounds();
        let within = others.len() < bounds.at_once(node)
            && others.iter().all(|other| bounds.side_by_side(node, other));
        if let Some(other) = others.first().filter(|_| !within) {
            let seen = format!("{node}: {change} under lease {token}, while {other} has one too");
            self.broken(Invariant::OneLease, seen);
        }
        let saves = matches!(step, "etcd-quorum-gate" | "etcd-snapshot" | "back-up-node");
        let backed_up = self.node(node).backed_up.as_ref() == Some(&plan);
        if saves && !backed_up && !change.contains("/etc/kubernetes/tmp") {
            self.broken(
                Invariant::BackupFirst,
                format!("{node}: {change}, in the step {step}, before the backup"),
            );
        }
        self.check_kind(world, node, change);
        self.check_membership(world, node, change);
    }

    fn bounds(&self) -> &Bounds {
        self.leases.bounds()
    }

    /// Checks two invariants during the replacement of a node: etcd must have a quorum, and the new
    /// node must be Ready before the old node leaves.
    fn check_membership(&mut self, world: &World, node: &str, change: &str) {
        let Some(Wanted::Replacement { old, .. }) = &self.wanted else { return };
        let (old, members) = (old.clone(), &world.cluster.etcd_members);
        let runs = |member: &str| {
            world.machine(member).is_some_and(|machine| machine.containers.contains_key("etcd"))
        };
        // Do not check etcd's members after a power cut. A member may be down because of the power
        // cut, even though the node was replaced correctly.
        if !self.struck.contains_key("power-cut")
            && let Some(seen) = membership_is_broken(members, runs)
        {
            self.broken(Invariant::Quorum, format!("{node}: {change}: {seen}"));
        }
        if node != old || self.old_has_begun_to_leave {
            return;
        }
        // A worker cannot see other Nodes, so it cannot notice that the new one fails during its drain.
        // Nor can the coordinator know of a failure while the report that preceded it is on its way.
        self.new_was_ready |= self.new_ready_at.is_some_and(|at| self.now <= at + Duration::from_secs(5));
        self.old_has_begun_to_leave = change.starts_with("start `kubeadm reset");
        let lacks_member = members.iter().any(|member| member == NEW) && !runs(NEW);
        if self.old_has_begun_to_leave && (lacks_member || !self.new_was_ready) {
            self.broken(Invariant::NewBeforeOld, format!("{node}: {change}, but {NEW} is not Ready"));
        }
    }

    fn check_kind(&mut self, world: &World, node: &str, change: &str) {
        let object = world.cluster.nodes.get(node);
        let Some(machine) = world.machine(node) else { return };
        if change.starts_with("start `kubeadm upgrade") && object.is_some_and(|node| node.control_plane) {
            let missing = |component: &&&str| machine.manifest(component).is_none_or(<[u8]>::is_empty);
            if let Some(missing) = STATIC_PODS.iter().find(missing) {
                self.broken(Invariant::ManifestsBack, format!("{node}: {change} without {missing}.yaml"));
            }
        }
        if change == "uncordon" && object.is_some_and(|node| node.unschedulable && node.cordoned_by.is_none())
        {
            self.broken(Invariant::Cordons, format!("{node}: a cordon that Liftlock did not set is removed"));
        }
    }
}

/// Returns a description of the problem if etcd has no quorum or if two etcd members have the same
/// name.
fn membership_is_broken(members: &[String], runs: impl Fn(&str) -> bool) -> Option<String> {
    let names: BTreeSet<&String> = members.iter().collect();
    if names.len() < members.len() {
        return Some(format!("several members of etcd have the same name: {members:?}"));
    }
    let running = members.iter().filter(|member| runs(member)).count();
    (running <= members.len() / 2).then(|| format!("only {running} of etcd's members {members:?} run"))
}

/// Returns whether `change` removes a whole backup folder or export folder. Removing something
/// inside the folder does not count. `start` is the prefix of the folder's path: [`BACKUPS`] or
/// [`EXPORTS`].
fn removes(change: &str, start: &str) -> bool {
    let path = change.strip_prefix("remove all of ");
    path.and_then(|path| path.strip_prefix(start)).is_some_and(|name| !name.contains('/'))
}

impl NodeInvariants {
    /// Counts one more change in the running step, and returns this moment.
    fn count_in_step(&mut self) -> Option<Moment> {
        let journal = self.journal.as_ref().filter(|journal| !journal.ended)?;
        let step = journal.steps.get(journal.open?)?.name();
        let changes = self.step_changes.entry(step).or_default();
        *changes += 1;
        Some(Moment::Step(step, *changes))
    }

    /// Whether the agent holds a lease that has neither ended nor expired.
    fn may_act(&self, now: Duration) -> bool {
        self.journal.as_ref().is_some_and(|journal| {
            !journal.ended && self.held_until.get(&journal.token).is_some_and(|until| *until > now)
        })
    }
}

impl Watch for Invariants {
    fn before(&self, world: &World, node: &str, change: &str) -> Option<Fault> {
        // Do not check image pulls or changes to Liftlock's marks, such as the taint. These actions
        // disrupt nothing and need no lease.
        let is_of_pull = change.starts_with("pull ")
            || change == "sync the images"
            || change.ends_with("/unsynced-images.json");
        if is_of_pull || change.starts_with("mark ") {
            return None;
        }
        let child = change.starts_with("child: ");
        let mut state = self.lock();
        if let Some(fault) = state.fault(node, change, child) {
            return Some(fault);
        }
        state.log(|| format!("{node}: {change}"));
        state.check_change(world, node, change, child);
        if change == REPLACES_SYSTEM || change == "child: reboot" {
            state.ended.push((node.to_owned(), End::Power, STARTS_ANEW));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulation_reports_a_lost_etcd_quorum_or_a_duplicate_etcd_member_as_a_violation() {
        let members = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let runs = |running: &'static [&str]| move |member: &str| running.contains(&member);
        let broken = |of: &[&str], running| membership_is_broken(&members(of), runs(running));
        assert_eq!(broken(&["cp1", "cp2", "cp3"], &["cp1", "cp3"]), None);
        assert_eq!(broken(&["cp1", "cp2", "cp3", "n1"], &["cp1", "cp2", "cp3"]), None);
        // Only two of the four members run, so there is no quorum: cp2 is dead, and the new member
        // n1 has not started.
        assert!(broken(&["cp1", "cp2", "cp3", "n1"], &["cp1", "cp3"]).is_some());
        assert!(broken(&["cp1", "cp2"], &["cp1"]).is_some());
        assert!(broken(&["cp1", "n1", "n1"], &["cp1", "n1"]).is_some());
    }
}
