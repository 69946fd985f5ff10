//! Does something on the side while a step waits.

use std::pin::pin;

use futures::future::{Either, select};

/// Waits for `work`. `aside` runs beside it, and is dropped when `work` ends.
pub(crate) async fn meanwhile<T>(work: impl Future<Output = T>, aside: impl Future) -> T {
    let mut work = pin!(work);
    if let Either::Left((ended, _)) = select(work.as_mut(), pin!(aside)).await {
        return ended;
    }
    work.await
}
