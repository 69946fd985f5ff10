//! Keeps the free resources of the simulated nodes, and chooses a node for a pod without looking at
//! every node.

#![expect(clippy::indexing_slicing, reason = "the scheduler itself numbers the nodes and the rules")]

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use liftlock_proto::name::NodeName;

use super::free_tree::{Free, Tree};
use super::{PodGroup, Room, UnschedulableReason, Workloads};

/// Up to this many nodes, a pod gets the best of all nodes that fit.
const SMALL_CLUSTER: usize = 500;

/// In a larger cluster, a pod gets the best of this many nodes that fit. The real scheduler also
/// compares only some (`percentageOfNodesToScore`).
const COMPARED: usize = 16;

pub(super) struct Scheduler<'a> {
    /// The nodes and the machines that may join, by name. A node's number is its index.
    sites: Vec<Site<'a>>,
    numbers: HashMap<&'a NodeName, usize>,
    /// The schedulable nodes of each [`Tier`].
    tiers: [Tree<Option<Free>>; 3],
    /// For each combination of required labels and tolerations: pods that have it, and the nodes
    /// that suit them.
    rules: Vec<(&'a PodGroup, Tree<bool>)>,
    rule_numbers: HashMap<(&'a [String], &'a BTreeSet<u32>), usize>,
    workload_numbers: HashMap<&'a str, usize>,
}

/// What the pods of a group need from a node.
#[derive(Clone, Copy)]
pub(super) struct Demand<'a> {
    pub(super) group: &'a PodGroup,
    /// The number of the pods' workload. It is less than the number of groups.
    pub(super) workload: usize,
    /// An index into [`Scheduler::rules`]; `None` if the pods name their nodes.
    rules: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tier {
    Preferred,
    Avoided,
    /// The node has reached its limit of pods.
    Full,
}

const TIERS: [Tier; 3] = [Tier::Preferred, Tier::Avoided, Tier::Full];

struct Site<'a> {
    name: &'a NodeName,
    leaf: usize,
    /// `None` while the machine is not in the cluster.
    room: Option<Cow<'a, Room>>,
    open: bool,
    avoided: bool,
    free: Free,
    /// How many more pods the node may run.
    pods: i128,
    /// The number of pods of each workload on this node.
    hosts: BTreeMap<usize, u32>,
}

impl<'a> Site<'a> {
    fn new(name: &'a NodeName, node: usize, leaf: usize, room: Option<Cow<'a, Room>>) -> Self {
        let &Room { cpu_m, memory_bytes, pods, schedulable, .. } =
            room.as_deref().unwrap_or(&Room::default());
        let free = Free { cpu_m: cpu_m.into(), memory_bytes: memory_bytes.into(), node };
        Self {
            name,
            leaf,
            room,
            open: schedulable,
            avoided: false,
            free,
            pods: pods.into(),
            hosts: BTreeMap::new(),
        }
    }

    fn tier(&self) -> Option<Tier> {
        let with_room = if self.avoided { Tier::Avoided } else { Tier::Preferred };
        self.open.then_some(if self.pods < 1 { Tier::Full } else { with_room })
    }

    fn suits(&self, group: &PodGroup) -> bool {
        self.room.as_ref().is_some_and(|room| group.suits(self.name, room))
    }

    /// How many pods of the workload run here; `None` if they keep another one away.
    fn siblings(&self, demand: Demand<'_>) -> Option<u32> {
        let count = self.hosts.get(&demand.workload).copied().unwrap_or_default();
        (count == 0 || !demand.group.apart).then_some(count)
    }
}

impl PodGroup {
    /// Whether the pods' scheduling rules allow this node.
    pub(super) fn suits(&self, node: &NodeName, room: &Room) -> bool {
        self.only_on.as_ref().is_none_or(|nodes| nodes.contains(node))
            && room.taints.is_subset(&self.tolerates)
            && self.node_labels.iter().all(|label| room.labels.contains(label))
    }

    /// A request of zero always fits, even if the node is overcommitted.
    fn fits_into(&self, free: Free) -> bool {
        let fits = |asked: u64, free: i128| asked == 0 || i128::from(asked) <= free;
        fits(self.cpu_m, free.cpu_m) && fits(self.memory_bytes, free.memory_bytes)
    }
}

impl<'a> Scheduler<'a> {
    /// The cluster's nodes, without any pod.
    pub(super) fn of(workloads: &'a Workloads) -> Self {
        let names: BTreeSet<&NodeName> = workloads.nodes.keys().chain(workloads.machines.keys()).collect();
        let mut nodes: Vec<_> =
            names.into_iter().zip(0..).map(|(name, node)| (name, node, workloads.nodes.get(name))).collect();
        // Similar nodes become neighbours, so that a pod's rules exclude whole branches.
        nodes.sort_by_key(|&(_, _, room)| room.map(|room| (&room.taints, &room.labels)));
        let leaves = nodes.into_iter().enumerate();
        let mut sites: Vec<Site<'a>> = leaves
            .map(|(leaf, (name, node, room))| Site::new(name, node, leaf, room.map(Cow::Borrowed)))
            .collect();
        sites.sort_by_key(|site| site.free.node);
        let mut scheduler = Self {
            numbers: sites.iter().map(|site| (site.name, site.free.node)).collect(),
            tiers: TIERS.map(|_| Tree::new(sites.len())),
            sites,
            rules: Vec::new(),
            rule_numbers: HashMap::new(),
            workload_numbers: HashMap::new(),
        };
        for name in workloads.nodes.keys() {
            scheduler.change(name, |_| ());
        }
        scheduler
    }

    /// Makes a group of pods known to the scheduler.
    pub(super) fn demand(&mut self, group: &'a PodGroup) -> Demand<'a> {
        let next = self.workload_numbers.len();
        let workload = *self.workload_numbers.entry(&group.workload).or_insert(next);
        let rules = group.only_on.is_none().then(|| {
            *self.rule_numbers.entry((&group.node_labels, &group.tolerates)).or_insert_with(|| {
                let mut suitable = Tree::new(self.sites.len());
                for site in &self.sites {
                    suitable.set(site.leaf, site.suits(group));
                }
                self.rules.push((group, suitable));
                self.rules.len() - 1
            })
        });
        Demand { group, workload, rules }
    }

    /// Changes a node and its leaves. Returns `None` if the node is not in the cluster.
    fn change<R>(&mut self, node: &NodeName, change: impl FnOnce(&mut Site<'a>) -> R) -> Option<R> {
        let site = &mut self.sites[*self.numbers.get(node)?];
        site.room.as_ref()?;
        let result = change(site);
        for (tier, tree) in TIERS.into_iter().zip(&mut self.tiers) {
            tree.set(site.leaf, (site.tier() == Some(tier)).then_some(site.free));
        }
        Some(result)
    }

    /// Adds one of [`Workloads::machines`] to the cluster.
    pub(super) fn join(&mut self, node: &NodeName, room: Room) {
        let Some(&number) = self.numbers.get(node) else { return };
        let site = &mut self.sites[number];
        *site = Site::new(site.name, number, site.leaf, Some(Cow::Owned(room)));
        for (group, suitable) in &mut self.rules {
            suitable.set(site.leaf, site.suits(group));
        }
        self.change(node, |_| ());
    }

    pub(super) fn remove(&mut self, node: &NodeName) {
        self.change(node, |site| *site = Site::new(site.name, site.free.node, site.leaf, None));
    }

    /// Uncordons or cordons a node. Returns whether it was schedulable, or `None` if it is unknown.
    pub(super) fn set_open(&mut self, node: &NodeName, open: bool) -> Option<bool> {
        self.change(node, |site| std::mem::replace(&mut site.open, open))
    }

    /// Sets whether the scheduler prefers other nodes to this one.
    pub(super) fn set_avoided(&mut self, node: &NodeName, avoided: bool) {
        self.change(node, |site| site.avoided = avoided);
    }

    /// The nodes that are in the cluster now.
    pub(super) fn nodes(&self) -> Vec<&'a NodeName> {
        self.sites.iter().filter(|site| site.room.is_some()).map(|site| site.name).collect()
    }

    /// Adds pods to a node, or removes them if `pods` is negative.
    pub(super) fn count(&mut self, node: &NodeName, demand: Demand<'_>, pods: i32) {
        self.change(node, |site| {
            site.free.cpu_m -= i128::from(pods) * i128::from(demand.group.cpu_m);
            site.free.memory_bytes -= i128::from(pods) * i128::from(demand.group.memory_bytes);
            site.pods -= i128::from(pods);
            let count = site.hosts.entry(demand.workload).or_default();
            *count = count.saturating_add_signed(pods);
        });
    }

    /// The most suitable node for a pod; `None` only if it fits nowhere. Like the default scheduler,
    /// this prefers the nodes that are not avoided, then those with the fewest pods of the workload,
    /// and then the one with the most free memory.
    pub(super) fn choose(&self, demand: Demand<'_>) -> Option<&'a NodeName> {
        let compared = if self.sites.len() <= SMALL_CLUSTER { usize::MAX } else { COMPARED };
        let rank = |siblings: u32, free: Free| {
            demand.group.fits_into(free).then_some((siblings, Reverse(free.memory_bytes), free.node))
        };
        let key = |free: Free| rank(self.sites[free.node].siblings(demand)?, free);
        let best_of = |tier| self.least(tier, demand, compared, |free| rank(0, free), key);
        let (_, _, node) = best_of(Tier::Preferred).or_else(|| best_of(Tier::Avoided))?;
        Some(self.sites[node].name)
    }

    /// Why [`Self::choose`] finds no node.
    pub(super) fn lack(&self, demand: Demand<'_>) -> UnschedulableReason {
        let most = |amount: fn(Free) -> i128| {
            let bound = |free| Some(Reverse(amount(free)));
            let key = |free: Free| self.sites[free.node].siblings(demand).and(bound(free));
            let of_tiers =
                TIERS.into_iter().filter_map(|tier| self.least(tier, demand, usize::MAX, bound, key));
            of_tiers.min().map(|Reverse(most)| u64::try_from(most).unwrap_or_default())
        };
        let has_suitable = |tier| self.least(tier, demand, 1, |_| Some(()), |_| Some(())).is_some();
        if let Some(cpu_m) = most(|free| free.cpu_m) {
            UnschedulableReason::Room {
                cpu_m,
                memory_bytes: most(|free| free.memory_bytes).unwrap_or_default(),
            }
        } else if TIERS.into_iter().any(has_suitable) {
            UnschedulableReason::Apart
        } else if demand.group.only_on.is_some() && !self.named_by(demand.group).any(|site| site.open) {
            UnschedulableReason::Bound
        } else {
            UnschedulableReason::Node
        }
    }

    /// [`Tree::least`] among the nodes of a tier that suit the pods.
    fn least<K: Ord + Copy>(
        &self,
        tier: Tier,
        demand: Demand<'_>,
        compared: usize,
        bound: impl Fn(Free) -> Option<K>,
        key: impl Fn(Free) -> Option<K>,
    ) -> Option<K> {
        if let Some(rules) = demand.rules {
            return self.tiers[tier as usize].least(&self.rules[rules].1, compared, bound, key);
        }
        let named =
            self.named_by(demand.group).filter(|site| site.tier() == Some(tier) && site.suits(demand.group));
        named.filter_map(|site| key(site.free)).min()
    }

    fn named_by(&self, group: &PodGroup) -> impl Iterator<Item = &Site<'a>> {
        group.only_on.iter().flatten().filter_map(|name| Some(&self.sites[*self.numbers.get(name)?]))
    }

    /// The number of overcommitted nodes.
    #[cfg(test)]
    pub(super) fn overcommitted(&self) -> usize {
        self.sites
            .iter()
            .filter(|site| site.free.cpu_m < 0 || site.free.memory_bytes < 0 || site.pods < 0)
            .count()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures::name;
    use crate::plan::forecast::tests::any_pods;

    proptest! {
        #[test]
        fn search_finds_the_same_node_as_a_look_at_every_node(
            rooms in prop::collection::vec((0..5000_u64, 0..5_u64, 0..5_u32, any::<[bool; 3]>()), 1..40),
            mut pods in any_pods(40, 0),
        ) {
            let mut workloads = Workloads::default();
            for (number, (cpu_m, memory, pods, [schedulable, tainted, _])) in rooms.iter().copied().enumerate() {
                let (memory_bytes, taints) = (memory * 1000, tainted.then_some(0).into_iter().collect());
                let room = Room { cpu_m, memory_bytes, pods, schedulable, taints, ..Room::default() };
                workloads.nodes.insert(name(&format!("w{number}")), room);
            }
            for group in pods.iter_mut().step_by(2) {
                group.tolerates.insert(0);
            }
            let mut scheduler = Scheduler::of(&workloads);
            for (node, (.., [.., avoided])) in workloads.nodes.keys().zip(rooms) {
                scheduler.set_avoided(node, avoided);
            }
            for (group, on) in pods.iter().flat_map(|group| group.on.iter().map(move |on| (group, on))) {
                let demand = scheduler.demand(group);
                let best = scheduler.sites.iter()
                    .filter(|site| site.open && site.pods > 0 && site.suits(group) && group.fits_into(site.free))
                    .filter_map(|site| Some((site.avoided, site.siblings(demand)?, -site.free.memory_bytes, site.name)))
                    .min()
                    .map(|(.., node)| node);
                prop_assert_eq!(scheduler.choose(demand), best);
                scheduler.count(best.unwrap_or(on), demand, 1);
            }
        }
    }
}
