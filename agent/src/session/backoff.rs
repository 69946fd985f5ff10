//! Computes how long to wait before the next attempt to connect.

use std::time::Duration;

const FIRST: Duration = Duration::from_millis(200);
const LONGEST: Duration = Duration::from_secs(10);

/// Computes the delays between connection attempts, using exponential backoff with full jitter. The
/// jitter prevents all agents from reconnecting at the same moment after a restart of the
/// coordinator.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Counts another failure and returns how long to wait. `random` sets the jitter: 0 gives no
    /// wait, and `u32::MAX` gives the longest wait that the backoff currently allows.
    pub(crate) fn next(&mut self, random: u32) -> Duration {
        let ceiling = self.ceiling();
        self.failures = self.failures.saturating_add(1);
        ceiling.mul_f64(f64::from(random) / f64::from(u32::MAX))
    }

    /// Resets the backoff if the last connection was stable. A connection is stable if it lasted at
    /// least as long as the current maximum delay. After a shorter connection, the delays keep
    /// growing. This happens, for example, if two agents use the same certificate.
    pub(crate) fn was_connected(&mut self, lasted: Duration) {
        if lasted >= self.ceiling() {
            self.failures = 0;
        }
    }

    /// The upper limit of the next wait before the agent tries to connect again.
    fn ceiling(&self) -> Duration {
        let doubled = 1_u32.checked_shl(self.failures).unwrap_or(u32::MAX);
        FIRST.saturating_mul(doubled).min(LONGEST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maximum_reconnect_delay_doubles_until_it_reaches_ten_seconds() {
        let mut backoff = Backoff::default();
        let ceilings: Vec<_> = (0..40).map(|_| backoff.next(u32::MAX).as_millis()).collect();
        assert_eq!(ceilings[..7], [200, 400, 800, 1600, 3200, 6400, 10_000]);
        assert!(ceilings[7..].iter().all(|wait| *wait == 10_000));
        backoff.was_connected(LONGEST / 2);
        assert_eq!(backoff.next(u32::MAX), LONGEST, "the connection was too short");
        backoff.was_connected(LONGEST);
        assert_eq!(backoff.next(u32::MAX), FIRST);
    }

    #[test]
    fn reconnect_delay_is_a_random_fraction_of_the_maximum_delay() {
        assert_eq!(Backoff::default().next(0), Duration::ZERO);
        assert_eq!(Backoff::default().next(u32::MAX / 2).as_millis(), 100);
    }
}
