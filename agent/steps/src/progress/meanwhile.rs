//! Does something on the side while a step waits.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use liftlock_agent_host::Clock;

/// Waits for `work`. `aside` runs beside it, and is dropped when `work` ends.
pub(crate) async fn meanwhile<T>(work: impl Future<Output = T>, aside: impl Future) -> T {
    let mut work = pin!(work);
    if let Either::Left((ended, _)) = select(work.as_mut(), pin!(aside)).await {
        return ended;
    }
    work.await
}

/// Waits for `work`. After `limit`, drops it and returns `None`.
pub(crate) async fn within<T>(
    clock: &dyn Clock,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(work), clock.sleep(limit)).await {
        Either::Left((ended, _)) => Some(ended),
        Either::Right(_) => None,
    }
}
