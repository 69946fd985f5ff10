//! Measures soak times. During a soak time, the rollout waits and observes the new or upgraded
//! nodes.
//!
//! A soak time starts when a lease ends. The start is stored as a system time. The coordinator
//! reads this start time only once. After that, it measures the elapsed time with the monotonic
//! clock. So changing the system time does not shorten or extend a soak time.

use liftlock_core::rollout::Rollout;
use liftlock_identity::clock::Clock;

/// The clock for soak times.
#[derive(Debug, Default)]
pub(super) struct SoakClock {
    soak: Option<Soak>,
}

#[derive(Debug)]
struct Soak {
    /// The start of the soak period, in milliseconds since the Unix epoch. This value also
    /// distinguishes one soak period from the next.
    ended_at_ms: u64,
    /// When the coordinator started to measure the soak time, as (Unix time, monotonic time) in
    /// milliseconds. The Unix time is never before `ended_at_ms`.
    seen: (u64, u64),
}

impl SoakClock {
    /// Starts measuring the rollout's soak time if a new soak has started.
    pub(super) fn follow(&mut self, rollout: &Rollout, clock: &dyn Clock) {
        let ended_at_ms = rollout.soak_started_at_ms();
        if self.soak.as_ref().map(|soak| soak.ended_at_ms) == ended_at_ms {
            return;
        }
        self.soak = ended_at_ms.map(|ended_at_ms| Soak {
            ended_at_ms,
            // Start measuring from the system time, so that the soak time includes any period in
            // which the coordinator was down.
            seen: (clock.unix_ms().max(ended_at_ms), clock.steady_ms()),
        });
    }

    /// The current time on the clock that measures soak times, in milliseconds since the Unix
    /// epoch. If no soak time is being measured, this is the system time.
    pub(super) fn time_ms(&self, clock: &dyn Clock) -> u64 {
        match &self.soak {
            None => clock.unix_ms(),
            Some(Soak { seen: (unix_ms, steady_ms), .. }) => {
                unix_ms.saturating_add(clock.steady_ms().saturating_sub(*steady_ms))
            }
        }
    }
}
