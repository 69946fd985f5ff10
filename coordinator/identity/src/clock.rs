//! The source of the current time. The `core` module never reads a clock. It gets the time as an
//! argument.

use std::sync::{Arc, LazyLock};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

/// The moment at which [`Clock::steady_ms`] of [`SystemClock`] starts counting.
#[expect(clippy::disallowed_methods, reason = "this is the clock that all other code uses")]
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A source of the current time.
pub trait Clock: Send + Sync {
    /// Milliseconds since the Unix epoch.
    fn unix_ms(&self) -> u64;

    /// Returns the current time. A time later than [`Timestamp::MAX`] is clamped to that value.
    fn now(&self) -> Timestamp {
        let ms = i64::try_from(self.unix_ms()).ok();
        ms.and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
    }

    /// Returns the milliseconds since an arbitrary moment in this process, for measuring durations.
    /// The value does not jump if someone changes the system time. The default implementation
    /// returns [`Clock::unix_ms`], which is sufficient for a clock that nobody changes.
    fn steady_ms(&self) -> u64 {
        self.unix_ms()
    }
}

/// The machine's clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the clock that all other code uses")]
    fn unix_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn steady_ms(&self) -> u64 {
        u64::try_from(STARTED.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl<C: Clock> Clock for Arc<C> {
    fn unix_ms(&self) -> u64 {
        C::unix_ms(self)
    }

    fn steady_ms(&self) -> u64 {
        C::steady_ms(self)
    }
}
