//! Retries requests during a short outage of an API server or the container runtime.

use std::time::Duration;

use liftlock_agent_engine::context::{Context, PrepareContext};
use liftlock_agent_host::{Host, HostError, HostResult, Lines};
use liftlock_proto::message;

/// The pause before a failed request is repeated. The agent must poll, because no event reports
/// that the server is available again.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Repeats a request while it fails with a transient API error. When the configured API timeout has
/// passed, returns the last of these errors. An error that is not transient is returned at once.
pub(crate) async fn retry_transient<T, A>(cx: &Context, ask: impl FnMut() -> A) -> HostResult<T>
where
    A: Future<Output = HostResult<T>>,
{
    retry(&cx.host, cx, ask).await
}

/// Like [`retry_transient`]. After a power cut, the preparation can start before the API server does.
pub(crate) async fn retry_in_preparation<T, A>(cx: &PrepareContext, ask: impl FnMut() -> A) -> HostResult<T>
where
    A: Future<Output = HostResult<T>>,
{
    retry(&cx.host, cx, ask).await
}

async fn retry<T, A>(host: &Host, lines: &dyn Lines, mut ask: impl FnMut() -> A) -> HostResult<T>
where
    A: Future<Output = HostResult<T>>,
{
    let clock = &host.clock;
    let deadline = clock.monotonic() + host.api_timeout;
    let mut retry_logged = false;
    loop {
        match ask().await {
            Err(error @ HostError::Api { transient: true, .. }) if clock.monotonic() < deadline => {
                if !retry_logged {
                    let error = message::without_hints(&error.to_string());
                    lines.line(&format!("retrying a failed request. Cause: {error}"));
                    retry_logged = true;
                }
                clock.sleep(RETRY_INTERVAL).await;
            }
            answer => return answer,
        }
    }
}
