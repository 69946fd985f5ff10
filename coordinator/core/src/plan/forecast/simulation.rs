//! Simulates the drains of a cluster's nodes, one after the other.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::discriminant;

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Policy;
use liftlock_proto::v1::NewPodFirst;

use super::scheduler::{Demand, Scheduler};
use super::{Budget, Cause, FindingKind, Forbidden, PodGroup, Room, Workloads};

/// One finding of a simulated drain: the name of the workload, the number of its affected pods, and
/// what happens to them.
pub(super) type DrainFinding = (String, u32, FindingKind);

pub(super) struct Simulation<'a> {
    pub(super) scheduler: Scheduler<'a>,
    pub(super) budgets: Vec<Budget>,
    /// For each `PodDisruptionBudget`, the number of pods that were deleted in violation of the
    /// budget. The same number of pods must become ready again before the budget allows another
    /// eviction.
    owed: Vec<u32>,
    pub(super) pods: Vec<Pod<'a>>,
    /// The pods on each node, as indexes into `pods`.
    on: HashMap<&'a NodeName, BTreeSet<usize>>,
    /// The pods for which no node had room.
    pending: BTreeSet<usize>,
    /// The number of ready pods of each workload, by [`Demand::workload`].
    ready: Vec<u32>,
    old_agents: &'a BTreeSet<NodeName>,
}

#[derive(Clone, Copy)]
pub(super) struct Pod<'a> {
    pub(super) demand: Demand<'a>,
    pub(super) place: Place<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place<'a> {
    On(&'a NodeName),
    /// A controller created the pod again, but no node has room for it.
    Pending,
    /// The pod was deleted, and nothing starts it again.
    Gone,
}

impl<'a> Simulation<'a> {
    pub(super) fn of(workloads: &'a Workloads) -> Self {
        let budgets = workloads.budgets.clone();
        let owed = vec![0; budgets.len()];
        let mut simulation = Self {
            scheduler: Scheduler::of(workloads),
            budgets,
            owed,
            pods: Vec::new(),
            on: HashMap::new(),
            pending: BTreeSet::new(),
            ready: vec![0; workloads.pods.len()],
            old_agents: &workloads.old_agents,
        };
        for group in &workloads.pods {
            let demand = simulation.scheduler.demand(group);
            for node in &group.on {
                simulation.pods.push(Pod { demand, place: Place::Pending });
                simulation.start(simulation.pods.len() - 1, node);
            }
        }
        simulation
    }

    /// Simulates nodes that are upgraded at the same time. The function cordons all `nodes`, drains
    /// them one by one, and then uncordons them. Returns the findings of each drain. Real drains
    /// can overlap, but the simulated drains do not. So the findings omit downtime that is caused
    /// only by an overlap.
    pub(super) fn drain<'n>(
        &mut self,
        nodes: impl Iterator<Item = (&'n NodeName, OnBlocked)>,
        policy: &Policy,
    ) -> Vec<(&'n NodeName, Vec<DrainFinding>)> {
        let cordoned = nodes.filter_map(|(node, on_blocked)| Some((node, on_blocked, self.cordon(node)?)));
        let cordoned: Vec<(&NodeName, OnBlocked, bool)> = cordoned.collect();
        let met = cordoned
            .iter()
            .map(|(node, on_blocked, _)| (*node, self.empty(node, *on_blocked, policy)))
            .collect();
        for (node, _, open) in cordoned {
            self.scheduler.set_open(node, open);
        }
        self.schedule_pending();
        met
    }

    /// Drains a node and leaves it cordoned. Returns what happens during the drain. The node always
    /// ends up empty: if the drain is blocked or cannot start, the simulation assumes that an
    /// operator removes the remaining pods. The simulation then moves these pods to other nodes as
    /// well.
    pub(super) fn drain_permanently(
        &mut self,
        node: &NodeName,
        on_blocked: OnBlocked,
        policy: &Policy,
    ) -> Vec<DrainFinding> {
        self.cordon(node);
        let mut met = self.empty(node, on_blocked, policy);
        self.vacate(node, &mut met);
        met
    }

    /// Removes a node and its pods from the simulated cluster, and returns the findings.
    /// Controllers start replacement pods on other nodes.
    pub(super) fn remove(&mut self, node: &NodeName) -> Vec<DrainFinding> {
        self.cordon(node);
        let mut met = Vec::new();
        self.vacate(node, &mut met);
        self.scheduler.remove(node);
        met
    }

    /// Cordons a node. Returns whether the node was schedulable before this call, or `None` if the
    /// node is unknown.
    fn cordon(&mut self, node: &NodeName) -> Option<bool> {
        self.scheduler.set_open(node, false)
    }

    /// Moves the remaining pods of a cordoned node to other nodes, even if this violates their
    /// disruption budgets.
    fn vacate(&mut self, node: &NodeName, met: &mut Vec<DrainFinding>) {
        let left = self.left_on(node);
        for id in &left {
            self.force_delete(*id);
        }
        self.reschedule_all(met, left);
        for (_, _, what) in met {
            if let FindingKind::NoRoom { comes_back, .. } = what {
                *comes_back = false;
            }
        }
    }

    /// Adds a machine to the simulated cluster, and then starts the pending pods that now fit on a
    /// node.
    pub(super) fn join(&mut self, node: &'a NodeName, room: Room) {
        self.scheduler.join(node, room);
        self.schedule_pending();
    }

    /// Sets the nodes that the scheduler avoids. This replaces the previous set.
    pub(super) fn avoid(&mut self, nodes: &BTreeSet<&NodeName>) {
        for node in self.scheduler.nodes() {
            self.scheduler.set_avoided(node, nodes.contains(node));
        }
    }

    fn schedule_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.retain(|&id| self.reschedule(id).is_some());
        self.pending = pending;
    }

    fn left_on(&self, node: &NodeName) -> Vec<usize> {
        self.on.get(node).into_iter().flatten().copied().collect()
    }

    /// Evicts the pods of a node, and returns the problems that the drain runs into.
    fn empty(&mut self, node: &NodeName, on_blocked: OnBlocked, policy: &Policy) -> Vec<DrainFinding> {
        let mut left = self.left_on(node);
        let mut met = Vec::new();
        let is_old = self.old_agents.contains(node);
        for group in left.iter().filter_map(|&id| self.group(id)) {
            if let Some(why) = forbidden(group, policy).filter(|_| is_old || !group.safe_to_evict) {
                record_problem(&mut met, group, FindingKind::Refused(why));
            }
        }
        if !met.is_empty() {
            return met;
        }
        let (in_turn, at_first) = (!is_old && !policy.plain_drain, self.ready_before(&left));
        if in_turn {
            left.retain(|&id| !self.move_new_pod_first(&mut met, id, policy));
        }
        while !left.is_empty() {
            let before = if in_turn { at_first.clone() } else { self.ready_before(&left) };
            let mut had_turn = BTreeSet::new();
            let (going, staying): (Vec<usize>, Vec<usize>) = left.iter().partition(|&&id| {
                let serving =
                    self.demand(id).filter(|pod| in_turn && pod.group.ready).map(|pod| pod.workload);
                let goes = serving.is_none_or(|workload| !had_turn.contains(&workload)) && self.try_evict(id);
                had_turn.extend(serving.filter(|_| goes));
                goes
            });
            left = staying;
            if going.is_empty() {
                break;
            }
            self.record_downtime(&mut met, &going, &before);
            self.reschedule_all(&mut met, going);
        }
        for group in left.iter().filter_map(|&id| self.group(id)) {
            let budgets = group.budgets.iter().filter_map(|&at| self.budgets.get(at)).cloned().collect();
            record_problem(&mut met, group, FindingKind::Blocked { on_blocked, budgets });
        }
        if on_blocked == OnBlocked::Force {
            let before = self.ready_before(&left);
            for id in &left {
                self.force_delete(*id);
            }
            self.record_downtime(&mut met, &left, &before);
            self.reschedule_all(&mut met, left);
        }
        met
    }

    /// Moves a pod, if its new pod comes first. Returns whether the pod has moved.
    fn move_new_pod_first(&mut self, met: &mut Vec<DrainFinding>, id: usize, policy: &Policy) -> bool {
        let Some(demand @ Demand { group, .. }) = self.demand(id) else { return false };
        // The new pod counts as healthy too, so a budget that is just met allows one eviction.
        let is_allowed = match group.budgets.as_slice() {
            [] => true,
            [only] => self.budgets.get(*only).is_some_and(|budget| budget.healthy >= budget.needed),
            _ => false,
        };
        let moves = group.ready
            && group.new_pod_first.applies(policy.new_pod_first)
            && is_allowed
            && self.scheduler.choose(demand).is_some();
        if moves {
            if group.host_network && group.on.len() == 1 {
                record_problem(met, group, FindingKind::Downtime(Cause::AddressChanges));
            }
            self.force_delete(id);
            self.reschedule(id);
        }
        moves
    }

    fn reschedule_all(&mut self, met: &mut Vec<DrainFinding>, gone: Vec<usize>) {
        for id in gone {
            if let Some(demand @ Demand { group, .. }) = self.reschedule(id) {
                self.pending.insert(id);
                let lack = self.scheduler.lack(demand);
                let (cpu_m, memory_bytes) = (group.cpu_m, group.memory_bytes);
                record_problem(
                    met,
                    group,
                    FindingKind::NoRoom { cpu_m, memory_bytes, lack, comes_back: true },
                );
            }
        }
    }

    /// Finds the workloads that own the pods in `pods`. Returns how many ready pods each of these
    /// workloads has in the whole cluster.
    fn ready_before(&self, pods: &[usize]) -> BTreeMap<usize, u32> {
        let of_these = |id: &usize| {
            let workload = self.demand(*id)?.workload;
            Some((workload, self.ready_of(workload)))
        };
        pods.iter().filter_map(of_these).collect()
    }

    fn group(&self, id: usize) -> Option<&'a PodGroup> {
        self.demand(id).map(|demand| demand.group)
    }

    fn demand(&self, id: usize) -> Option<Demand<'a>> {
        self.pods.get(id).map(|pod| pod.demand)
    }

    /// Evicts a pod unless a disruption budget forbids the eviction. Returns whether the pod was
    /// evicted. The simulation follows the rules of the API server
    /// (<https://github.com/kubernetes/kubernetes/blob/v1.30.0/pkg/registry/core/pod/storage/eviction.go>).
    fn try_evict(&mut self, id: usize) -> bool {
        let Some(group) = self.group(id) else { return false };
        match group.budgets.as_slice() {
            [] => {}
            [only] if self.budgets.get(*only).is_some_and(|budget| budget.lifted_on_cordon) => {}
            [only] => {
                let Some(budget) = self.budgets.get_mut(*only) else { return false };
                let unhealthy = !group.ready
                    && (budget.unhealthy_may_go || (budget.healthy >= budget.needed && budget.needed > 0));
                if !unhealthy && budget.allowed == 0 {
                    return false;
                }
                // Only the eviction of a ready pod uses up the budget, because Kubernetes'
                // disruption controller counts only ready pods.
                if group.ready {
                    budget.allowed -= 1;
                    budget.healthy = budget.healthy.saturating_sub(1);
                }
            }
            _ => return false,
        }
        self.leave(id);
        true
    }

    /// Deletes a pod although its disruption budgets do not allow an eviction.
    fn force_delete(&mut self, id: usize) {
        let Some(group) = self.group(id) else { return };
        for at in group.budgets.iter().filter(|_| group.ready) {
            if let (Some(budget), Some(owed)) = (self.budgets.get_mut(*at), self.owed.get_mut(*at)) {
                budget.healthy = budget.healthy.saturating_sub(1);
                match budget.allowed.checked_sub(1) {
                    Some(allowed) => budget.allowed = allowed,
                    None => *owed += 1,
                }
            }
        }
        self.leave(id);
    }

    /// Removes a pod from its node.
    fn leave(&mut self, id: usize) {
        let Some(&mut Pod { demand, ref mut place }) = self.pods.get_mut(id) else { return };
        if let Place::On(node) = *place {
            self.scheduler.count(node, demand, -1);
            self.on.entry(node).or_default().remove(&id);
        }
        *place = if demand.group.controlled { Place::Pending } else { Place::Gone };
        self.count_ready(demand, -1);
    }

    /// Puts a pending pod on a node.
    fn start(&mut self, id: usize, node: &'a NodeName) {
        let Some(&mut Pod { demand, ref mut place }) = self.pods.get_mut(id) else { return };
        *place = Place::On(node);
        self.scheduler.count(node, demand, 1);
        self.on.entry(node).or_default().insert(id);
        self.count_ready(demand, 1);
    }

    /// Starts a pending pod on the most suitable node. If no node can take the pod, returns what it
    /// needs.
    fn reschedule(&mut self, id: usize) -> Option<Demand<'a>> {
        let demand @ Demand { group, .. } = self.pods.get(id).filter(|pod| pod.place != Place::Gone)?.demand;
        let Some(node) = self.scheduler.choose(demand) else { return Some(demand) };
        self.start(id, node);
        for at in group.budgets.iter().filter(|_| group.ready) {
            if let (Some(budget), Some(owed)) = (self.budgets.get_mut(*at), self.owed.get_mut(*at)) {
                budget.healthy = budget.healthy.saturating_add(1);
                match owed.checked_sub(1) {
                    Some(less) => *owed = less,
                    None => budget.allowed = budget.allowed.saturating_add(1),
                }
            }
        }
        None
    }

    fn ready_of(&self, workload: usize) -> u32 {
        self.ready.get(workload).copied().unwrap_or_default()
    }

    fn count_ready(&mut self, demand: Demand<'_>, change: i32) {
        if let Some(ready) = self.ready.get_mut(demand.workload).filter(|_| demand.group.ready) {
            *ready = ready.saturating_add_signed(change);
        }
    }

    /// Reports each workload that has no ready pod left, with the cause. `gone` lists the pods that
    /// were evicted together. `before` holds each workload's number of ready pods before the
    /// eviction (see [`Self::ready_before`]).
    fn record_downtime(&self, met: &mut Vec<DrainFinding>, gone: &[usize], before: &BTreeMap<usize, u32>) {
        for demand @ Demand { group, workload, .. } in gone.iter().filter_map(|&id| self.demand(id)) {
            if !group.controlled {
                record_problem(met, group, FindingKind::Downtime(Cause::NoController));
            } else if group.workload.starts_with("Job ") {
                // An evicted pod of a Job loses its progress, so every such eviction is reported.
                record_problem(met, group, FindingKind::Downtime(Cause::Interrupted));
            } else if group.ready && self.ready_of(workload) == 0 {
                let had = before.get(&workload).copied().unwrap_or_default();
                let cause = match had {
                    1 if group.new_pod_first == NewPodFirst::ByPlan
                        && self.scheduler.choose(demand).is_some() =>
                    {
                        Cause::OldPodFirst
                    }
                    1 => Cause::OneReplica,
                    _ => Cause::AllOnOneNode,
                };
                let finding = (group.workload.clone(), had, FindingKind::Downtime(cause));
                if !met.contains(&finding) {
                    met.push(finding);
                }
            }
        }
    }
}

/// Returns why the plan's policy forbids deleting these pods, or `None` if the policy allows it. A
/// drain does not start if it would have to delete such a pod.
fn forbidden(group: &PodGroup, policy: &Policy) -> Option<Forbidden> {
    if !group.controlled && !policy.delete_unmanaged_pods {
        Some(Forbidden::Unmanaged)
    } else if group.empty_dir && !policy.delete_empty_dir_data {
        Some(Forbidden::EmptyDir)
    } else {
        None
    }
}

/// Counts one more pod of `group` as affected by a problem. The argument `what` is the kind of
/// problem. The argument `met` lists the problems found so far, with the number of affected pods
/// for each workload.
fn record_problem(met: &mut Vec<DrainFinding>, group: &PodGroup, what: FindingKind) {
    let same = |(workload, _, known): &&mut DrainFinding| {
        *workload == group.workload && discriminant(known) == discriminant(&what)
    };
    match met.iter_mut().find(same) {
        Some((_, pods, _)) => *pods += 1,
        None => met.push((group.workload.clone(), 1, what)),
    }
}
