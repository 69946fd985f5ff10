//! Measures how much time the steps of a lease spend on child processes, on waiting and on the etcd
//! snapshot. The meter receives the steps' progress reports, and forwards each one to the real
//! reporter.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::context::{Reporter, TimeSpent};
use crate::transition::Spent;

/// A reporter that adds up the time spent on child processes, on waits and on the etcd snapshot. It
/// passes every report on to the real reporter.
pub(crate) struct Meter {
    inner: Arc<dyn Reporter>,
    busy: Mutex<BTreeMap<TimeSpent, TimeRanges>>,
}

/// A set of time ranges on the monotonic clock. Overlapping ranges are merged, so parallel tasks do
/// not count the same time twice.
#[derive(Default)]
pub struct TimeRanges(Vec<Range<Duration>>);

impl TimeRanges {
    /// Adds a period, and merges it with those that it overlaps.
    pub fn add(&mut self, mut during: Range<Duration>) {
        self.0.retain(|known| {
            let apart = known.end < during.start || during.end < known.start;
            if !apart {
                during = known.start.min(during.start)..known.end.max(during.end);
            }
            apart
        });
        self.0.push(during);
    }

    /// The time that the periods cover together.
    pub fn total(&self) -> Duration {
        self.0.iter().map(|during| during.end.saturating_sub(during.start)).sum()
    }

    fn ms(&self) -> u64 {
        u64::try_from(self.total().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Meter {
    pub(crate) fn new(inner: Arc<dyn Reporter>) -> Self {
        Self { inner, busy: Mutex::default() }
    }

    fn busy(&self) -> MutexGuard<'_, BTreeMap<TimeSpent, TimeRanges>> {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time that this lease has spent so far on child processes, on waiting, and on the etcd
    /// snapshot.
    pub(crate) fn spent(&self) -> Spent {
        let busy = self.busy();
        let ms = |on| busy.get(&on).map_or(0, TimeRanges::ms);
        Spent {
            child_ms: ms(TimeSpent::Child),
            wait_ms: ms(TimeSpent::Wait),
            snapshot_ms: ms(TimeSpent::Snapshot),
        }
    }

    /// Returns the time spent since `before`, which is an earlier result of [`Self::spent`].
    pub(crate) fn since(&self, before: Spent) -> Spent {
        let now = self.spent();
        Spent {
            child_ms: now.child_ms.saturating_sub(before.child_ms),
            wait_ms: now.wait_ms.saturating_sub(before.wait_ms),
            snapshot_ms: now.snapshot_ms.saturating_sub(before.snapshot_ms),
        }
    }
}

impl Reporter for Meter {
    fn line(&self, step: &str, line: &str) {
        self.inner.line(step, line);
    }

    fn drain_blocked(&self, step: &str, line: &str) {
        self.inner.drain_blocked(step, line);
    }

    fn waiting(&self, step: &str, line: &str) {
        self.inner.waiting(step, line);
    }

    fn not_starting(&self, step: &str, line: &str) {
        self.inner.not_starting(step, line);
    }

    fn remark(&self, step: &str, text: &str) {
        self.inner.remark(step, text);
    }

    fn warn(&self, step: &str, text: &str) {
        self.inner.warn(step, text);
    }

    fn spent(&self, on: TimeSpent, during: Range<Duration>) {
        self.busy().entry(on).or_default().add(during.clone());
        self.inner.spent(on, during);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn overlapping_time_spans_are_not_counted_twice_in_the_total_duration(
            spans in prop::collection::vec((0..60u64, 0..20u64), 0..20)
        ) {
            let mut moments = TimeRanges::default();
            for (start, length) in &spans {
                moments.add(Duration::from_millis(*start)..Duration::from_millis(start + length));
            }
            let covered = (0..80).filter(|at| spans.iter().any(|(start, length)| (*start..start + length).contains(at)));
            prop_assert_eq!(moments.ms(), covered.count() as u64);
        }
    }
}
