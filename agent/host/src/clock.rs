//! The clock.

use std::time::Duration;

use async_trait::async_trait;

/// The clock.
#[async_trait]
pub trait Clock: Send + Sync {
    /// The time that has passed since a fixed moment. This clock never runs backwards, and it keeps
    /// running while the machine is suspended (`CLOCK_BOOTTIME`).
    fn monotonic(&self) -> Duration;
    /// The time in milliseconds since the Unix epoch. Use it for times that people read, and in
    /// file names.
    fn unix_ms(&self) -> u64;
    /// Waits for this duration.
    async fn sleep(&self, duration: Duration);
}
