//! The kernel's clocks.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_host::Clock;
use rustix::time::{ClockId, Timespec, clock_gettime};

/// The machine's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealClock;

#[async_trait]
impl Clock for RealClock {
    fn monotonic(&self) -> Duration {
        since(ClockId::Boottime)
    }

    fn unix_ms(&self) -> u64 {
        u64::try_from(since(ClockId::Realtime).as_millis()).unwrap_or(u64::MAX)
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

/// `CLOCK_MONOTONIC`, which systemd uses for the start times of units.
pub(super) fn systemd_monotonic() -> Duration {
    since(ClockId::Monotonic)
}

fn since(clock: ClockId) -> Duration {
    let Timespec { tv_sec, tv_nsec } = clock_gettime(clock);
    Duration::new(tv_sec.try_into().unwrap_or_default(), tv_nsec.try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The monotonic clock does not run backwards, and the wall clock shows the year 2000 or later.
    #[test]
    fn real_clock_returns_plausible_times() {
        let clock = RealClock;
        let earlier = clock.monotonic();
        assert!(clock.monotonic() >= earlier);
        assert!(clock.unix_ms() > 946_684_800_000, "before the year 2000");
    }
}
