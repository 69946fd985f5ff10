//! Simulates the drains of a cluster's nodes, one after the other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Policy;
use liftlock_proto::v1::NewPodFirst;

use super::{Budget, Cause, FindingKind, Forbidden, PodGroup, Room, UnschedulableReason, Workloads};

/// One finding of a simulated drain: the name of the workload, the number of its affected pods, and
/// what happens to them.
pub(super) type DrainFinding = (String, u32, FindingKind);

pub(super) struct Simulation<'a> {
    pub(super) sites: BTreeMap<&'a NodeName, SimulatedNode<'a>>,
    pub(super) budgets: Vec<Budget>,
    /// For each `PodDisruptionBudget`, the number of pods that were deleted in violation of the
    /// budget. The same number of pods must become ready again before the budget allows another
    /// eviction.
    owed: Vec<u32>,
    pub(super) pods: Vec<Pod<'a>>,
    /// The number of ready pods of each workload.
    ready: BTreeMap<&'a str, u32>,
    old_agents: &'a BTreeSet<NodeName>,
}

/// A node and its free resources. The amount of a free resource is negative if the node is
/// overcommitted.
pub(super) struct SimulatedNode<'a> {
    room: Room,
    open: bool,
    /// Whether the scheduler avoids this node and prefers other nodes.
    avoided: bool,
    cpu_m: i128,
    memory_bytes: i128,
    pods: i128,
    /// The number of pods of each workload on this node.
    hosts: BTreeMap<&'a str, u32>,
}

#[derive(Clone, Copy)]
pub(super) struct Pod<'a> {
    pub(super) group: &'a PodGroup,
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

impl<'a> SimulatedNode<'a> {
    fn of(room: Room) -> Self {
        Self {
            open: room.schedulable,
            avoided: false,
            cpu_m: room.cpu_m.into(),
            memory_bytes: room.memory_bytes.into(),
            pods: room.pods.into(),
            hosts: BTreeMap::new(),
            room,
        }
    }

    fn take(&mut self, group: &'a PodGroup) {
        self.cpu_m -= i128::from(group.cpu_m);
        self.memory_bytes -= i128::from(group.memory_bytes);
        self.pods -= 1;
        *self.hosts.entry(&group.workload).or_default() += 1;
    }

    fn leave(&mut self, group: &'a PodGroup) {
        self.cpu_m += i128::from(group.cpu_m);
        self.memory_bytes += i128::from(group.memory_bytes);
        self.pods += 1;
        if let Some(count) = self.hosts.get_mut(group.workload.as_str()) {
            *count = count.saturating_sub(1);
        }
    }

    fn of_workload(&self, group: &PodGroup) -> u32 {
        self.hosts.get(group.workload.as_str()).copied().unwrap_or_default()
    }

    fn fits(&self, node: &NodeName, group: &PodGroup) -> bool {
        self.may_take(node, group) && self.satisfies_anti_affinity(group) && self.has_room(group)
    }

    fn may_take(&self, node: &NodeName, group: &PodGroup) -> bool {
        self.open && group.suits(node, &self.room)
    }

    fn satisfies_anti_affinity(&self, group: &PodGroup) -> bool {
        !group.apart || self.of_workload(group) == 0
    }

    fn has_room(&self, group: &PodGroup) -> bool {
        // A request of zero always fits. For example, a pod that requests no CPU fits even if the
        // node has no CPU left. The same applies to memory.
        let fits = |asked: u64, free: i128| asked == 0 || i128::from(asked) <= free;
        self.pods >= 1 && fits(group.cpu_m, self.cpu_m) && fits(group.memory_bytes, self.memory_bytes)
    }
}

impl PodGroup {
    /// Whether the pods' scheduling rules allow this node.
    pub(super) fn suits(&self, node: &NodeName, room: &Room) -> bool {
        self.only_on.as_ref().is_none_or(|nodes| nodes.contains(node))
            && room.taints.is_subset(&self.tolerates)
            && self.node_labels.iter().all(|label| room.labels.contains(label))
    }
}

impl<'a> Simulation<'a> {
    pub(super) fn of(workloads: &'a Workloads) -> Self {
        let sites =
            workloads.nodes.iter().map(|(name, room)| (name, SimulatedNode::of(room.clone()))).collect();
        let budgets = workloads.budgets.clone();
        let owed = vec![0; budgets.len()];
        let mut simulation = Self {
            sites,
            budgets,
            owed,
            pods: Vec::new(),
            ready: BTreeMap::new(),
            old_agents: &workloads.old_agents,
        };
        for group in &workloads.pods {
            for node in &group.on {
                simulation.pods.push(Pod { group, place: Place::On(node) });
                if let Some(site) = simulation.sites.get_mut(node) {
                    site.take(group);
                }
                simulation.count_ready(group, 1);
            }
        }
        simulation
    }

    /// The number of overcommitted nodes.
    #[cfg(test)]
    pub(super) fn overcommitted(&self) -> usize {
        self.sites.values().filter(|site| site.cpu_m < 0 || site.memory_bytes < 0 || site.pods < 0).count()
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
            if let Some(site) = self.sites.get_mut(node) {
                site.open = open;
            }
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
        self.sites.remove(node);
        met
    }

    /// Cordons a node. Returns whether the node was schedulable before this call, or `None` if the
    /// node is unknown.
    fn cordon(&mut self, node: &NodeName) -> Option<bool> {
        Some(std::mem::replace(&mut self.sites.get_mut(node)?.open, false))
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
        self.sites.insert(node, SimulatedNode::of(room));
        self.schedule_pending();
    }

    /// Sets the nodes that the scheduler avoids. This replaces the previous set.
    pub(super) fn avoid(&mut self, nodes: &BTreeSet<&NodeName>) {
        for (node, site) in &mut self.sites {
            site.avoided = nodes.contains(node);
        }
    }

    fn schedule_pending(&mut self) {
        for id in 0..self.pods.len() {
            if self.pods.get(id).is_some_and(|pod| pod.place == Place::Pending) {
                self.reschedule(id);
            }
        }
    }

    fn left_on(&self, node: &NodeName) -> Vec<usize> {
        let on = |pod: &Pod<'_>| matches!(pod.place, Place::On(on) if on == node);
        (0..).zip(&self.pods).filter(|(_, pod)| on(pod)).map(|(id, _)| id).collect()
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
            left.retain(|&id| !self.move_new_pod_first(id, policy));
        }
        while !left.is_empty() {
            let before = if in_turn { at_first.clone() } else { self.ready_before(&left) };
            let mut had_turn = BTreeSet::new();
            let (going, staying): (Vec<usize>, Vec<usize>) = left.iter().partition(|&&id| {
                let serving =
                    self.group(id).filter(|group| in_turn && group.ready).map(|group| &group.workload);
                let goes = serving.is_none_or(|workload| !had_turn.contains(workload)) && self.try_evict(id);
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

    fn has_place_for(&self, group: &PodGroup) -> bool {
        self.sites.iter().any(|(node, site)| site.fits(node, group))
    }

    /// Moves a pod without downtime, if its new pod comes first. Returns whether the pod has moved.
    fn move_new_pod_first(&mut self, id: usize, policy: &Policy) -> bool {
        let Some(group) = self.group(id) else { return false };
        // The new pod counts as healthy too, so a budget that is just met allows one eviction.
        let is_allowed = match group.budgets.as_slice() {
            [] => true,
            [only] => self.budgets.get(*only).is_some_and(|budget| budget.healthy >= budget.needed),
            _ => false,
        };
        let moves = group.ready
            && group.new_pod_first.applies(policy.new_pod_first)
            && is_allowed
            && self.has_place_for(group);
        if moves {
            self.force_delete(id);
            self.reschedule(id);
        }
        moves
    }

    fn reschedule_all(&mut self, met: &mut Vec<DrainFinding>, gone: Vec<usize>) {
        for id in gone {
            if let Some((group, lack)) = self.reschedule(id) {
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
    fn ready_before(&self, pods: &[usize]) -> BTreeMap<&'a str, u32> {
        let of_these = |id: &usize| {
            let workload = self.group(*id)?.workload.as_str();
            Some((workload, self.ready_of(workload)))
        };
        pods.iter().filter_map(of_these).collect()
    }

    fn group(&self, id: usize) -> Option<&'a PodGroup> {
        self.pods.get(id).map(|pod| pod.group)
    }

    /// Evicts a pod unless a disruption budget forbids the eviction. Returns whether the pod was
    /// evicted. The simulation follows the rules of the API server
    /// (<https://github.com/kubernetes/kubernetes/blob/v1.30.0/pkg/registry/core/pod/storage/eviction.go>).
    fn try_evict(&mut self, id: usize) -> bool {
        let Some(Pod { group, .. }) = self.pods.get(id) else { return false };
        let group = *group;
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
        let Some(Pod { group, place }) = self.pods.get_mut(id) else { return };
        let group = *group;
        if let Place::On(node) = *place
            && let Some(site) = self.sites.get_mut(node)
        {
            site.leave(group);
        }
        *place = if group.controlled { Place::Pending } else { Place::Gone };
        self.count_ready(group, -1);
    }

    /// Starts a pending pod on the most suitable node. If no node can take the pod, returns the
    /// pod's `PodGroup` and the reason.
    fn reschedule(&mut self, id: usize) -> Option<(&'a PodGroup, UnschedulableReason)> {
        let pod = self.pods.get_mut(id)?;
        let group = pod.group;
        if pod.place == Place::Gone {
            return None;
        }
        let suits = self.sites.iter_mut().filter(|(node, site)| site.fits(node, group));
        // Like the default scheduler, prefer the nodes that are not `avoided`. Among them, choose
        // the node with the fewest pods of this workload. On a tie, choose the node with the most
        // free memory.
        let best =
            suits.min_by_key(|(_, site)| (site.avoided, site.of_workload(group), Reverse(site.memory_bytes)));
        let Some((node, site)) = best else {
            return Some((group, self.unschedulable_reason(group)));
        };
        site.take(group);
        pod.place = Place::On(node);
        self.count_ready(group, 1);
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

    fn unschedulable_reason(&self, group: &PodGroup) -> UnschedulableReason {
        let takers =
            || self.sites.iter().filter(|(node, site)| site.may_take(node, group)).map(|(_, site)| site);
        let rooms = || takers().filter(|site| site.satisfies_anti_affinity(group));
        let most = |free: fn(&SimulatedNode<'_>) -> i128| {
            u64::try_from(rooms().map(free).max().unwrap_or_default()).unwrap_or_default()
        };
        if takers().next().is_none() {
            let bound = group
                .only_on
                .as_ref()
                .is_some_and(|nodes| !nodes.iter().any(|node| self.is_schedulable(node)));
            if bound { UnschedulableReason::Bound } else { UnschedulableReason::Node }
        } else if rooms().next().is_none() {
            UnschedulableReason::Apart
        } else {
            UnschedulableReason::Room {
                cpu_m: most(|site| site.cpu_m),
                memory_bytes: most(|site| site.memory_bytes),
            }
        }
    }

    fn is_schedulable(&self, node: &NodeName) -> bool {
        self.sites.get(node).is_some_and(|site| site.open)
    }

    fn ready_of(&self, workload: &str) -> u32 {
        self.ready.get(workload).copied().unwrap_or_default()
    }

    fn count_ready(&mut self, group: &'a PodGroup, change: i32) {
        if group.ready {
            let ready = self.ready.entry(&group.workload).or_default();
            *ready = ready.saturating_add_signed(change);
        }
    }

    /// Reports each workload that has no ready pod left, with the cause. `gone` lists the pods that
    /// were evicted together. `before` holds each workload's number of ready pods before the
    /// eviction (see [`Self::ready_before`]).
    fn record_downtime(&self, met: &mut Vec<DrainFinding>, gone: &[usize], before: &BTreeMap<&str, u32>) {
        for group in gone.iter().filter_map(|&id| self.group(id)) {
            if !group.controlled {
                record_problem(met, group, FindingKind::Downtime(Cause::NoController));
            } else if group.workload.starts_with("Job ") {
                // An evicted pod of a Job loses its progress, so every such eviction is reported.
                record_problem(met, group, FindingKind::Downtime(Cause::Interrupted));
            } else if group.ready && self.ready_of(&group.workload) == 0 {
                let had = before.get(group.workload.as_str()).copied().unwrap_or_default();
                let cause = match had {
                    1 if group.new_pod_first == NewPodFirst::ByPlan && self.has_place_for(group) => {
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
