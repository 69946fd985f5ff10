//! Simulates many lives, and counts what has happened in them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use liftlock_identity::authority::Authority;
use serde::Serialize;

use super::{Lived, live};
use crate::lock;
use crate::violation::{Invariant, Violation};

/// The combined result of many lives.
#[derive(Debug, Default, Serialize)]
pub struct Tally {
    /// How many lives were simulated.
    pub lives: u64,
    /// How many of them broke no invariant.
    pub passed: u64,
    /// The seeds of the others, by the invariant that they broke.
    pub failed: BTreeMap<String, BTreeSet<u64>>,
    /// How often each operation, act, fault and end has occurred.
    pub exercised: BTreeMap<String, u64>,
}

impl Tally {
    fn add(&mut self, lived: Lived) {
        self.lives += 1;
        self.passed += u64::from(lived.violation.is_none());
        if let Some(Violation { invariant, .. }) = lived.violation {
            self.failed.entry(format!("{invariant:?}")).or_default().insert(lived.seed);
        }
        for (kind, count) in lived.exercised {
            *self.exercised.entry(kind).or_default() += count;
        }
    }
}

/// Simulates a life for each seed on `jobs` threads, and shows each to `ended`.
pub fn simulate(
    seeds: Range<u64>,
    jobs: usize,
    verbose: bool,
    authority: &Arc<Authority>,
    ended: impl Fn(&Lived) + Sync,
) -> Tally {
    let (seeds, tally) = (Mutex::new(seeds), Mutex::new(Tally::default()));
    let work = || {
        for seed in std::iter::from_fn(|| lock(&seeds).next()) {
            let lived =
                catch_unwind(AssertUnwindSafe(|| live(seed, verbose, authority))).unwrap_or_else(|_| {
                    let violation = Invariant::NoPanic.broken("the code panicked: see the message above");
                    Lived { seed, violation: Some(violation), ..Lived::default() }
                });
            ended(&lived);
            lock(&tally).add(lived);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(work);
        }
    });
    std::mem::take(&mut lock(&tally))
}
