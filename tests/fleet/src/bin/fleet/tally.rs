//! Counts what the agents see. It knows the budgets itself, and does not rely on the coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::{CONTROL_PLANES, pool, zone};

#[derive(Default)]
pub(crate) struct Tally {
    /// The agents that have a session with the running coordinator.
    pub(crate) connected: usize,
    /// How often the coordinator was killed.
    pub(crate) kills: usize,
    /// Sessions that ended although their coordinator was not killed.
    pub(crate) connections_lost: usize,
    /// Leases beyond the budget, second leases of a node, and fencing tokens that were used twice.
    pub(crate) leases_doubled: usize,
    /// The requests for facts that control planes have received.
    pub(crate) cluster_reports: usize,
    pub(crate) most_leases: usize,
    pub(crate) ended: usize,
    /// Each pool's `maxUnavailable`.
    budgets: BTreeMap<&'static str, usize>,
    leased: BTreeSet<usize>,
    tokens: BTreeSet<u64>,
    place: Place,
    /// Since when all agents are connected. A wait for a restart is no handover.
    complete_since: Option<Instant>,
    handovers: Vec<Duration>,
}

/// The pool and zone whose nodes get leases now.
#[derive(Default)]
struct Place {
    name: (&'static str, usize),
    /// When the last lease of the previous place ended.
    opened: Option<Instant>,
    grants: usize,
    ends: Vec<Instant>,
}

impl Tally {
    /// `budget` gives a pool's `maxUnavailable` from its number of workers.
    pub(crate) fn new(size: usize, budget: impl Fn(usize) -> usize) -> Self {
        let mut workers = BTreeMap::new();
        (CONTROL_PLANES..size).for_each(|node| *workers.entry(pool(node)).or_default() += 1);
        Self {
            budgets: workers.into_iter().map(|(pool, count)| (pool, budget(count))).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn granted(&self) -> usize {
        self.leased.len()
    }

    pub(crate) fn welcome(&mut self) {
        self.connected += 1;
        self.complete_since = Some(Instant::now());
    }

    pub(crate) fn grant(&mut self, node: usize, token: u64) {
        let (others, budget) =
            (self.granted().saturating_sub(self.ended), self.budgets.get(pool(node)).copied().unwrap_or(1));
        let name = (pool(node), zone(node));
        let fits = others == 0 || self.place.name == name && others < budget;
        let is_new = self.leased.insert(node) && self.tokens.insert(token);
        self.leases_doubled += usize::from(!fits || !is_new);
        self.most_leases = self.most_leases.max(others + 1);
        if self.place.name != name {
            self.place = Place { name, opened: self.place.ends.last().copied(), ..Place::default() };
        }
        let replaces = self.place.grants.checked_sub(budget);
        let free_since = replaces.map_or(self.place.opened, |lease| self.place.ends.get(lease).copied());
        self.handovers
            .extend(free_since.filter(|_| free_since > self.complete_since).map(|since| since.elapsed()));
        self.place.grants += 1;
    }

    pub(crate) fn end(&mut self) {
        self.ended += 1;
        self.place.ends.push(Instant::now());
    }

    /// A percentile of the time from the end of a lease to the lease that takes its place, in milliseconds.
    pub(crate) fn handover_ms(&self, percentile: usize) -> Option<u128> {
        let mut times = self.handovers.clone();
        times.sort();
        times.get(times.len() * percentile / 100).map(Duration::as_millis)
    }
}
