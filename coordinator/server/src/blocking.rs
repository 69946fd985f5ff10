//! Runs blocking work, such as disk access, on separate threads.

use std::future::pending;
use std::panic::resume_unwind;

use tokio::task::spawn_blocking;

/// Runs `work` on a thread where blocking is allowed. `work` finishes even if the caller stops
/// waiting. A panic in `work` is passed on to the caller, so that it is not mistaken for success.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => resume_unwind(panic),
        // The runtime is shutting down and never started the work.
        Err(Err(_)) => pending().await,
    }
}
