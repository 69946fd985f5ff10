//! Measures soak times: how long new or upgraded nodes are observed before the rollout continues. A
//! soak time starts when a lease ends, and the store contains the system time of this moment. After
//! the keeper has read this time, it measures with the steady clock. So a change of the system time
//! does not change the length of a soak time.

use super::State;
use crate::clock::Clock;
use crate::core::rollout::Rollout;

#[derive(Debug)]
pub(super) struct Soak {
    /// The time at which the soak time started, in milliseconds since the Unix epoch. This number
    /// identifies the soak time.
    ended_at_ms: u64,
    /// The system time and the steady clock's time at which the keeper started to measure the soak
    /// time, both in milliseconds. The system time counts from the Unix epoch, and is never less
    /// than `ended_at_ms`.
    seen: (u64, u64),
}

impl State {
    /// If a new soak time has begun in the rollout, starts to measure it.
    pub(super) fn follow_soak(&mut self, rollout: &Rollout, clock: &dyn Clock) {
        let ended_at_ms = rollout.looked_at_since_ms();
        if self.soak.as_ref().map(|soak| soak.ended_at_ms) == ended_at_ms {
            return;
        }
        self.soak = ended_at_ms.map(|ended_at_ms| Soak {
            ended_at_ms,
            // If the coordinator was down, the system time shows how much time has passed.
            seen: (clock.unix_ms().max(ended_at_ms), clock.steady_ms()),
        });
    }

    /// The present time for measuring soak times, in milliseconds since the Unix epoch. If there is
    /// no soak time, this is the system time.
    pub(super) fn soak_time_ms(&self, clock: &dyn Clock) -> u64 {
        match &self.soak {
            None => clock.unix_ms(),
            Some(Soak { seen: (unix_ms, steady_ms), .. }) => {
                unix_ms.saturating_add(clock.steady_ms().saturating_sub(*steady_ms))
            }
        }
    }
}
