//! The coordinator's simulated store. Every commit is durable at once, as the trait `Store`
//! requires. Commits fail when the store is full or the coordinator has crashed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use liftlock_core::rollout::{Intent, NodeState};
use liftlock_proto::plan::PlannedNode;
use liftlock_store::{Batch, Store, StoreError};
use serde::Deserialize;

use super::invariants::Invariants;
use super::lease_invariants::{RolloutState, Written};
use super::lock;
use super::schedule::{Commit, ScheduledFault};

/// The records of a store, by key.
pub(super) type Entries = BTreeMap<String, Vec<u8>>;

/// The coordinator's simulated store. Its data survives a crash of the coordinator. Clones share
/// the data.
#[derive(Clone)]
pub(super) struct SimulatedStore {
    invariants: Invariants,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    entries: Entries,
    /// The key of the main record of the newest rollout, such as `rollout/1`. `None` if there is no
    /// rollout.
    newest: Option<String>,
    commits: u64,
    copies: BTreeMap<u64, Entries>,
    /// The faults to inject at certain commits to the store.
    faults: Vec<ScheduledFault>,
    /// How long the coordinator stays down after it crashed at a commit. `None` if there was no
    /// such crash.
    dead: Option<std::time::Duration>,
    /// How long the store stays full; `None` if the store has room.
    full: Option<std::time::Duration>,
}

impl SimulatedStore {
    pub(super) fn new(invariants: &Invariants) -> Self {
        Self { invariants: invariants.clone(), state: Arc::default() }
    }

    /// Schedules the faults that occur at a commit. The next commit is number 1.
    pub(super) fn arm(&self, faults: &[ScheduledFault]) {
        let at_commit = |one: &&ScheduledFault| {
            matches!(
                one,
                ScheduledFault::StoreFull { .. }
                    | ScheduledFault::CoordinatorRestored { .. }
                    | ScheduledFault::CoordinatorEnds { at: Commit::Before(_) | Commit::After(_), .. }
            )
        };
        let mut state = lock(&self.state);
        (state.faults, state.commits) = (faults.iter().filter(at_commit).cloned().collect(), 0);
    }

    /// If the coordinator has crashed at a commit, returns how long it stays down.
    pub(super) fn ended(&self) -> Option<std::time::Duration> {
        lock(&self.state).dead
    }

    /// How long the store stays full; `None` if the store has room.
    pub(super) fn full(&self) -> Option<std::time::Duration> {
        lock(&self.state).full
    }

    /// Prepares the store for the start of a coordinator. If the store was full, it has room again,
    /// as if an operator had made room.
    pub(super) fn coordinator_starts(&self) {
        let mut state = lock(&self.state);
        state.dead = None;
        state.full = None;
    }

    /// Restores the store to its state after commit number `copy`. Returns false if no copy of that
    /// state was saved.
    pub(super) fn put_back(&self, copy: u64) -> bool {
        let entries = lock(&self.state).copies.get(&copy).cloned();
        entries.map(|entries| self.replace(entries)).is_some()
    }

    /// Replaces all records.
    pub(super) fn replace(&self, entries: Entries) {
        let mut state = lock(&self.state);
        state.entries = entries;
        state.newest = state.newest_head();
        let records = state.entries.iter().map(|(key, value)| (key.as_str(), value.as_slice()));
        self.invariants.put_back(state.names(), state.written(records));
    }

    /// The number of the newest rollout.
    pub(super) fn newest(&self) -> Option<u64> {
        lock(&self.state).newest.as_ref()?.split('/').nth(1)?.parse().ok()
    }

    /// The number of commits.
    pub(super) fn commits(&self) -> u64 {
        lock(&self.state).commits
    }

    /// The fencing tokens of the nodes that hold a lease in the newest rollout. The key is the
    /// node's position in the plan.
    pub(super) fn leases(&self) -> BTreeMap<usize, u64> {
        lock(&self.state).leases()
    }
}

/// A rollout's main record, reduced to the fields that the invariant checks need.
#[derive(Deserialize)]
struct Head {
    intent: Intent,
}

/// The part of a node's record that says why the node was skipped.
#[derive(Deserialize)]
struct Skipped {
    quarantined: Option<String>,
}

impl State {
    fn newest_head(&self) -> Option<String> {
        let keys = self.entries.range("rollout/".to_owned().."rollout0".to_owned()).rev();
        let numbers = keys.filter_map(|(key, _)| key.split('/').nth(1));
        let mut heads = numbers.map(|number| format!("rollout/{number}"));
        heads.find(|head| self.entries.contains_key(head))
    }

    /// The nodes of the newest rollout's plan.
    fn names(&self) -> Vec<String> {
        let prefix = self.newest.as_ref().map_or_default(|head| format!("{head}/plan/"));
        let plan = self.entries.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        let planned = plan.filter_map(|(_, value)| serde_json::from_slice::<PlannedNode>(value).ok());
        planned.map(|planned| planned.name.to_string()).collect()
    }

    /// Returns the changes that these store records make to the newest rollout.
    fn written<'a>(&self, records: impl Iterator<Item = (&'a str, &'a [u8])>) -> Written {
        let mut written = Written::default();
        let Some(head) = &self.newest else { return written };
        for (key, value) in records {
            let Some(rest) = key.strip_prefix(head.as_str()) else { continue };
            if let Some(index) = rest.strip_prefix("/node/")
                && let (Ok(index), Ok(state)) = (index.parse(), serde_json::from_slice(value))
            {
                written.states.push((index, state));
            }
        }
        let head = self.entries.get(head).and_then(|value| serde_json::from_slice(value).ok());
        written.rollout =
            head.map(|Head { intent }| RolloutState { intent, passed_over: self.passed_over() });
        written
    }

    fn passed_over(&self) -> BTreeSet<String> {
        let skipped = self.nodes().filter(|(_, value)| {
            matches!(serde_json::from_slice(value), Ok(Skipped { quarantined: Some(_) }))
        });
        skipped.filter_map(|(index, _)| self.names().into_iter().nth(index)).collect()
    }

    /// The node records of the newest rollout, each with the node's position in the plan.
    fn nodes(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let newest = self.newest.iter().map(|head| format!("{head}/node/"));
        newest.flat_map(|prefix| {
            let nodes = self.entries.range(prefix.clone()..);
            nodes.map_while(move |(key, value)| {
                Some((key.strip_prefix(&prefix)?.parse().ok()?, value.as_slice()))
            })
        })
    }

    fn all_raised(&self) -> bool {
        let mut any = false;
        self.nodes().all(|(_, value)| {
            any = true;
            value.starts_with(br#"{"phase":"raised""#)
        }) && any
    }

    fn leases(&self) -> BTreeMap<usize, u64> {
        let states = self.nodes().filter_map(|(index, value)| {
            // A node's record starts with this prefix only if the node holds a lease. Checking the
            // prefix is faster than parsing every record.
            if !value.starts_with(br#"{"phase":"leased""#) {
                return None;
            }
            let state: NodeState = serde_json::from_slice(value).ok()?;
            Some((index, state.lease()?.token.0))
        });
        states.collect()
    }

    /// Removes and returns the first planned fault that matches `wanted`. Also records that the
    /// fault has occurred.
    fn strike(
        &mut self,
        invariants: &Invariants,
        wanted: impl Fn(&ScheduledFault) -> bool,
    ) -> Option<ScheduledFault> {
        let position = self.faults.iter().position(wanted)?;
        let struck = self.faults.remove(position);
        invariants.strikes(&struck);
        Some(struck)
    }

    /// Crashes the coordinator if a crash is scheduled for this commit. Returns whether the
    /// coordinator is down.
    fn ends_at(&mut self, invariants: &Invariants, commit: Commit) -> bool {
        let ends =
            |one: &ScheduledFault| matches!(one, ScheduledFault::CoordinatorEnds { at, .. } if *at == commit);
        if let Some(ScheduledFault::CoordinatorEnds { away, .. }) = self.strike(invariants, ends) {
            self.dead = Some(away);
        }
        self.dead.is_some()
    }
}

fn refused() -> StoreError {
    StoreError::Io { path: "/simulated".into(), what: "written", source: io::ErrorKind::StorageFull.into() }
}

impl Store for SimulatedStore {
    fn load(&self) -> Result<Entries, StoreError> {
        Ok(lock(&self.state).entries.clone())
    }

    fn commit(&self, batch: &Batch) -> Result<(), StoreError> {
        let mut state = lock(&self.state);
        if state.dead.is_some() || state.full.is_some() {
            return Err(refused());
        }
        let number = state.commits + 1;
        if state.ends_at(&self.invariants, Commit::Before(number)) {
            return Err(refused());
        }
        let fills = |one: &ScheduledFault| matches!(one, ScheduledFault::StoreFull { commit, .. } if *commit == number);
        if let Some(ScheduledFault::StoreFull { lasts, .. }) = state.strike(&self.invariants, fills) {
            state.full = Some(lasts);
            return Err(refused());
        }
        state.commits = number;
        let leases_before = batch.writes().any(|(key, _)| key.contains("/node/")).then(|| state.leases());
        for (key, value) in batch.writes() {
            if value.is_empty() {
                state.entries.remove(key);
            } else {
                state.entries.insert(key.to_owned(), value.to_vec());
            }
        }
        let copies = |one: &ScheduledFault| matches!(one, ScheduledFault::CoordinatorRestored { copy, .. } if *copy == number);
        if state.faults.iter().any(copies) {
            let entries = state.entries.clone();
            state.copies.insert(number, entries);
        }
        let newest = state.newest_head();
        if newest != state.newest {
            state.newest = newest;
            self.invariants.rollout_started(state.names());
        }
        self.invariants.written(state.written(batch.writes()));
        if let Some(before) = leases_before {
            self.invariants.leased(&state.leases(), &before);
            if state.all_raised() {
                let mut invariants = self.invariants.lock();
                invariants.raised = true;
                invariants.changed.clear();
            }
        }
        if state.ends_at(&self.invariants, Commit::After(number)) { Err(refused()) } else { Ok(()) }
    }
}
