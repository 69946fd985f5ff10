//! Compares the clocks of machines. As in NTP, each machine reports when it received the request
//! and when it sent the response. With these two times, a slow response does not distort the
//! comparison.

use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_proto::v1::{Check, Checkup};

/// The largest difference between two clocks that `liftlock doctor` accepts without a warning, in
/// milliseconds. Liftlock also works with larger differences. But then logs are hard to compare,
/// and an agent's new certificate may not be valid yet on the agent's machine.
const MAX_CLOCK_SKEW_MS: u64 = 10_000;

/// The times at which `liftlock doctor` sent a question and received the answer. Both are read from
/// the local clock, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Exchange {
    asked_ms: u64,
    answered_ms: u64,
}

impl Exchange {
    /// Records when a question is sent. Call this just before sending the question.
    pub(super) fn begin() -> Self {
        let now_ms = SystemClock.unix_ms();
        Self { asked_ms: now_ms, answered_ms: now_ms }
    }

    /// Records the current time as the time at which the answer arrived.
    pub(super) fn end(self) -> Self {
        Self { answered_ms: SystemClock.unix_ms(), ..self }
    }

    /// How far the other machine's clock is ahead of this machine's clock, in milliseconds.
    /// Negative if it is behind.
    pub(super) fn ahead_ms(self, checkup: &Checkup) -> i64 {
        let minus = |later: u64, earlier: u64| later.wrapping_sub(earlier).cast_signed();
        let (there, back) =
            (minus(checkup.started_at_ms, self.asked_ms), minus(checkup.ended_at_ms, self.answered_ms));
        there.midpoint(back)
    }
}

/// Checks how far the clock of a node is ahead of the coordinator's clock.
pub(super) fn check(ahead_ms: i64, node: &str) -> Check {
    const NAME: &str = "clock";
    let difference_ms = ahead_ms.unsigned_abs();
    if difference_ms <= MAX_CLOCK_SKEW_MS {
        return Check::passed(NAME, "the clocks of the node and of the coordinator agree");
    }
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    Check::warning(
        NAME,
        format!("the node's clock is {} s {direction} the coordinator's clock", difference_ms / 1000),
        format!("compare `timedatectl` on {node} and on the coordinator's machine"),
    )
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::CheckResult;

    use super::*;

    #[test]
    fn slow_answer_does_not_distort_the_clock_comparison() {
        let exchange = Exchange { asked_ms: 100_000, answered_ms: 130_000 };
        let ahead_ms = |started_at_ms, ended_at_ms| {
            exchange.ahead_ms(&Checkup { started_at_ms, ended_at_ms, ..Checkup::default() })
        };
        assert_eq!(ahead_ms(100_010, 129_990), 0);
        assert_eq!(ahead_ms(160_010, 189_990), 60_000);
        assert_eq!(ahead_ms(40_010, 69_990), -60_000);
    }

    #[test]
    fn only_large_clock_differences_are_reported() {
        assert_eq!(check(-9_000, "w1").result(), CheckResult::Passed);
        let behind = check(-75_500, "w1");
        assert_eq!(behind.result(), CheckResult::Warning);
        assert!(behind.finding.contains("75 s behind the coordinator's clock"), "{}", behind.finding);
        assert!(check(75_500, "w1").finding.contains("75 s ahead of"));
    }
}
