//! Assigns workers to pools, and decides the order in which all nodes are upgraded.
//!
//! Label selectors define the pools. Within a pool, workers are upgraded zone by zone. If the
//! policy has no settings for workers, there are no pools, and workers are ordered by name.
//!
//! A pool's `maxUnavailable` can be a percentage. The plan converts the percentage to a number of
//! nodes. This number stays the same if nodes join or leave later.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{OnFailure, PlannedNode, Policy};
use liftlock_proto::workers::{Place, PlannedPool, Pool, Workers};

use crate::cluster::NodeObject;
use crate::lists::{listed, listed_if_any};
use crate::plan::gates;
use crate::plan::refusal::Refusal;
use crate::plan::selector::Selector;
use crate::plan::sequence::DRAIN_ONLY_NODE;
use crate::plan::situation::{Candidate, Situation};

/// The pool of all workers that no other pool selects.
pub const OTHERS: &str = "others";

/// The maximum length of a pool's name.
const LONGEST_NAME: usize = 63;

/// Whether an operator can give a pool this name. A valid name has 1 to 63 characters, contains
/// only lower-case letters, digits and dashes, and is not [`OTHERS`].
pub fn is_pool_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=LONGEST_NAME).contains(&name.len()) && name.bytes().all(plain) && name != OTHERS
}

/// The pool of a planned worker, if the plan has pools.
pub(crate) fn pool_of(planned: &PlannedNode) -> Option<&str> {
    planned.place.as_ref().map(|place| place.pool.as_str())
}

/// The upgrade order of all nodes, and the pool of each worker.
pub(super) struct Arrangement<'a> {
    ranks: BTreeMap<&'a NodeName, Rank<'a>>,
    places: BTreeMap<&'a NodeName, Place>,
    on_blocked: BTreeMap<&'a NodeName, OnBlocked>,
    /// The pools in the order of their upgrade. A pool is left out if it has no node to upgrade.
    pub(super) pools: Vec<PlannedPool>,
}

/// The sort key that gives a node its position in the upgrade order. Control planes come first,
/// then workers by pool, zone and name. If the coordinator runs on a node, that node comes last
/// among the nodes with the same role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank<'a> {
    worker: bool,
    runs_the_coordinator: bool,
    pool: usize,
    /// The sort key for the worker's zone. The first value is true if the worker has no zone, so
    /// such workers come last in their pool. The second value is the zone's name.
    zone: (bool, Option<&'a str>),
    name: &'a NodeName,
}

impl<'a> Arrangement<'a> {
    /// Puts the cluster's nodes in order and assigns the workers to pools. If a worker matches
    /// several pools, it belongs to the first one.
    pub(super) fn of(situation: &'a Situation<'_>, workers: &Workers) -> Self {
        let pooled = workers.affects_order_or_concurrency();
        let selectors = Selectors::of(workers);
        let pool_of = |node: &Candidate<'_>| if pooled { selectors.pool_of(node) } else { 0 };
        let zone_of = |node: &'a Candidate<'_>| node.object().and_then(|object| object.zone.as_deref());
        let (mut ranks, mut places, mut on_blocked) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let (mut sizes, mut raised) = (BTreeMap::<usize, usize>::new(), BTreeSet::new());
        for node in situation.nodes() {
            let worker = !node.control_plane();
            let (pool, zone) = (if worker { pool_of(node) } else { 0 }, zone_of(node));
            let in_zones = worker && pooled;
            let runs_the_coordinator = situation.runs_coordinator(node);
            let rank = Rank {
                worker,
                runs_the_coordinator,
                pool,
                zone: if in_zones { (zone.is_none(), zone) } else { (false, None) },
                name: node.name,
            };
            ranks.insert(node.name, rank);
            if !in_zones {
                continue;
            }
            *sizes.entry(pool).or_default() += 1;
            let setting = workers.pools.get(pool).and_then(|pool| pool.on_blocked);
            on_blocked.extend(setting.map(|setting| (node.name, setting)));
            // If the coordinator runs on a worker, that worker is upgraded alone, after all pools.
            if !runs_the_coordinator {
                let place = Place { pool: selectors.name(pool).to_owned(), zone: zone.map(str::to_owned) };
                places.insert(node.name, place);
                raised.extend(situation.raises(node).then_some(pool));
            }
        }
        let pools = raised.into_iter().map(|pool| {
            let size = sizes.get(&pool).copied().unwrap_or_default();
            planned(workers, workers.pools.get(pool), selectors.name(pool), size)
        });
        Self { ranks, places, on_blocked, pools: pools.collect() }
    }

    pub(super) fn rank(&self, node: &NodeName) -> Option<Rank<'a>> {
        self.ranks.get(node).copied()
    }

    /// The worker's pool and zone. They determine which workers may be upgraded together. `None` if
    /// the worker is upgraded alone.
    pub(super) fn place(&self, node: &NodeName) -> Option<Place> {
        self.places.get(node).cloned()
    }

    /// The `onBlocked` setting of the pool that this worker belongs to.
    pub(super) fn on_blocked(&self, node: &NodeName) -> Option<OnBlocked> {
        self.on_blocked.get(node).copied()
    }
}

/// Creates the plan's entry for a pool. The pool's `maxUnavailable` and canaries default to the
/// policy's settings for all workers.
fn planned(workers: &Workers, pool: Option<&Pool>, name: &str, size: usize) -> PlannedPool {
    let share = pool.and_then(|pool| pool.max_unavailable).or(workers.max_unavailable);
    let canary = pool.and_then(|pool| pool.canary).or(workers.canary);
    PlannedPool {
        name: name.to_owned(),
        max_unavailable: share.map(|share| share.of(size)),
        canary: canary.filter(|canary| canary.nodes > 0),
        pause_after: pool.is_some_and(|pool| pool.pause_after),
        on_blocked: pool.and_then(|pool| pool.on_blocked),
    }
}

/// The label selector of each pool in a policy. An entry is `None` if the selector cannot be
/// parsed.
pub(crate) struct Selectors<'a> {
    pools: &'a [Pool],
    selectors: Vec<Option<Selector>>,
}

impl<'a> Selectors<'a> {
    pub(crate) fn of(workers: &'a Workers) -> Self {
        let selectors = workers.pools.iter().map(|pool| pool.selector.parse().ok()).collect();
        Self { pools: &workers.pools, selectors }
    }

    /// The index of the first pool that selects this worker. If no pool selects the worker, returns
    /// the number of pools.
    fn pool_of(&self, node: &Candidate<'_>) -> usize {
        (0..self.pools.len()).find(|pool| self.selects(*pool, node)).unwrap_or(self.pools.len())
    }

    /// Whether the worker matches the selector of a pool. `pool` is the pool's index.
    fn selects(&self, pool: usize, node: &Candidate<'_>) -> bool {
        let labels = node.object().and_then(|object| object.labels.as_ref());
        let selector = self.selectors.get(pool).and_then(Option::as_ref);
        selector.zip(labels).is_some_and(|(selector, labels)| selector.selects(labels))
    }

    fn name(&self, pool: usize) -> &'a str {
        self.pools.get(pool).map_or(OTHERS, |pool| pool.name.as_str())
    }

    /// The name of the pool that the worker belongs to.
    pub(crate) fn pool_named(&self, node: &Candidate<'_>) -> &'a str {
        self.name(self.pool_of(node))
    }
}

/// Refuses worker and pool settings that are invalid regardless of the cluster.
pub(super) fn policy_rules(policy: &Policy) -> Vec<Refusal> {
    let workers = &policy.workers;
    let mut refusals = Vec::new();
    let shares = workers.pools.iter().map(|pool| pool.max_unavailable).chain([workers.max_unavailable]);
    for share in shares.flatten().filter(|share| !share.is_valid()) {
        refusals.push(refusal!(
            &gates::request::MAX_UNAVAILABLE,
            "the setting `maxUnavailable` cannot be {share}. Hint: Use a positive number, or a percentage \
             from 1% to 100%"
        ));
    }
    let mut names = BTreeSet::new();
    for pool in &workers.pools {
        if !is_pool_name(&pool.name) {
            refusals.push(Refusal::of(&gates::request::POOL_NAME, bad_pool_name(&pool.name)));
        }
        if !names.insert(&pool.name) {
            refusals.push(refusal!(
                &gates::request::POOL_NAME,
                "two pools are named `{}`. Hint: Rename one of them",
                pool.name
            ));
        }
        if let Err(error) = pool.selector.parse::<Selector>() {
            refusals.push(refusal!(
                &gates::request::POOL_SELECTOR,
                "the pool `{}` is invalid. Cause: {error}",
                pool.name
            ));
        }
    }
    if workers.failure_budget > 0 && policy.on_failure != OnFailure::Halt {
        refusals.push(refusal!(
            &gates::request::FAILURE_BUDGET,
            "the settings `failureBudget` and `onFailure` conflict. Cause: when a worker fails, \
             `failureBudget: {}` continues the rollout, but `onFailure: {}` starts a rollback. Hint: Set \
             only one of the two",
            workers.failure_budget,
            policy.on_failure
        ));
    }
    refusals
}

/// The error message for an invalid pool name.
pub fn bad_pool_name(name: &str) -> String {
    format!(
        "\"{name}\" is not a valid name for a pool. Hint: Use up to {LONGEST_NAME} lower-case letters, \
         digits and dashes. Do not use the reserved name \"{OTHERS}\""
    )
}

/// Checks the policy's settings for workers against this cluster, and returns any refusals.
pub(super) fn cluster_rules(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    let mut refusals = pool_rules(situation, &policy.workers);
    if !policy.accepts(DRAIN_ONLY_NODE) {
        refusals.extend(nowhere_to_go(situation, &policy.workers));
    }
    refusals
}

/// Refuses a `maxUnavailable` that would allow all schedulable nodes to be drained at once. The
/// evicted pods would then have nowhere to run. Such a drain could also fail, because a drain
/// refuses to start if no other node accepts pods.
fn nowhere_to_go(situation: &Situation<'_>, workers: &Workers) -> Option<Refusal> {
    let takers = situation.nodes().filter(|node| node.object().is_some_and(NodeObject::takes_pods));
    let takers: Vec<&Candidate<'_>> = takers.collect();
    let arrangement = Arrangement::of(situation, workers);
    let (first, others) = takers.split_first()?;
    let place = arrangement.place(first.name)?;
    let pool = arrangement.pools.iter().find(|pool| pool.name == place.pool)?;
    let most = usize::try_from(pool.max_unavailable?).unwrap_or(usize::MAX);
    let together = |node: &&Candidate<'_>| {
        situation.raises(node) && arrangement.place(node.name).as_ref() == Some(&place)
    };
    let all = !others.is_empty() && takers.len() <= most && takers.iter().all(together);
    all.then(|| {
        refusal!(
            &gates::request::MAX_UNAVAILABLE,
            "the setting `maxUnavailable` is too high. Cause: Liftlock could drain {} at the same time, and \
             no other node accepts pods. Hint: Set `maxUnavailable` to at most {}. Hint: To continue \
             anyway, use --accept {DRAIN_ONLY_NODE}",
            listed(takers.iter().map(|node| node.name)),
            others.len()
        )
    })
}

/// Refuses selectors that select no worker, because they are usually mistakes.
fn pool_rules(situation: &Situation<'_>, workers: &Workers) -> Vec<Refusal> {
    if workers.pools.is_empty() {
        return Vec::new();
    }
    let candidates = || situation.nodes().filter(|node| !node.control_plane());
    let labels_unknown =
        candidates().filter(|node| node.object().is_some_and(|object| object.labels.is_none()));
    if let Some(names) = listed_if_any(labels_unknown.map(|node| node.name)) {
        return vec![refusal!(
            &gates::request::LABELS_UNKNOWN,
            "cannot match the labels of {names} against the pools' selectors. Cause: an agent reports \
             up to 8 KiB of labels for one Node, and 20 MiB for all. Hint: Remove labels that you do not \
             need, first from these Nodes, then from others. Hint: Or make the plan without pools"
        )];
    }
    let selectors = Selectors::of(workers);
    let taken: BTreeSet<usize> = candidates().map(|node| selectors.pool_of(node)).collect();
    let empty = workers.pools.iter().enumerate().filter(|(position, _)| !taken.contains(position));
    let refusal = |(position, Pool { name, selector, .. }): (usize, &Pool)| {
        let why = if candidates().any(|node| selectors.selects(position, node)) {
            "matches only workers of other pools. Note: A worker belongs to the first pool that matches it. \
             Hint: Move this pool up in the list, or remove it"
        } else {
            "matches no worker. Hint: To see the labels, run `kubectl get nodes --show-labels`. Then fix \
             the selector, or remove the pool"
        };
        refusal!(
            &gates::request::POOL_EMPTY,
            "the pool `{name}` is empty, because its selector \"{selector}\" {why}"
        )
    };
    empty.map(refusal).collect()
}

#[cfg(test)]
mod tests;
