//! Waits for a change of API objects: lists the objects, watches for changes, and lists the objects
//! again whenever the watch ends.

use std::time::Duration;

use futures::StreamExt;
use kube::core::WatchEvent;
use liftlock_agent_host::{HostError, HostResult};
use serde::de::DeserializeOwned;

use super::access::{Access, REQUEST_TIMEOUT, Refusal};
use super::objects::List;

/// The duration of one watch, in seconds. After this time the agent lists the objects again. A
/// watch is kept short, because its connection can break without reporting an error.
const WATCH_TIMEOUT_SECS: u64 = 30;
/// The pause before the next request to an API server that did not answer. The agent must poll,
/// because no event reports that the server is available again.
pub(super) const PAUSE: Duration = Duration::from_millis(250);

/// The result of a list request, or an event of a watch.
pub(super) enum WatchUpdate<T> {
    /// All existing objects.
    All(Vec<T>),
    /// The watch reports that this object was created or changed.
    Is(T),
    /// An object was deleted.
    Gone(T),
}

impl<T> WatchUpdate<T> {
    /// Returns the objects in this list or watch event. Returns no object if the event is a
    /// deletion.
    pub(super) fn objects(self) -> Vec<T> {
        match self {
            Self::All(objects) => objects,
            Self::Is(object) => vec![object],
            Self::Gone(_) => Vec::new(),
        }
    }
}

/// Why a watch did not succeed within its time limit.
pub(super) enum WatchFailure {
    /// The time limit passed before the expected change happened.
    Limit,
    /// The API server did not answer. The field is the error of the last attempt.
    Unasked(HostError),
}

/// Watches the API objects at `path` until the closure `decide` returns a result.
/// Error messages start with the text in `what`. `path` must contain a `?`, because this function
/// appends more parameters with `&`. If the API server is unavailable, for example while it is
/// being upgraded, this function retries until the time limit.
pub(super) async fn watch<T, R>(
    access: &Access,
    what: &str,
    path: &str,
    limit: Duration,
    mut decide: impl FnMut(WatchUpdate<T>) -> Option<R> + Send,
) -> HostResult<Result<R, WatchFailure>>
where
    T: DeserializeOwned + Clone + Send,
    R: Send,
{
    let mut missed = WatchFailure::Limit;
    let watching = async {
        loop {
            match once(access, what, path, &mut decide).await {
                Ok(Some(result)) => return Ok(result),
                Ok(None) => missed = WatchFailure::Limit,
                Err(error @ HostError::Api { transient: false, .. }) => return Err(error),
                Err(error) => {
                    tracing::debug!(%error, "the API server did not answer; retrying");
                    missed = WatchFailure::Unasked(error);
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    };
    match tokio::time::timeout(limit, watching).await {
        Ok(result) => result.map(Ok),
        Err(_) => Ok(Err(missed)),
    }
}

/// Lists the objects and then watches them for changes, without retrying. Calls `decide` with the
/// list, and then with each change. As soon as `decide` returns a result, this function returns
/// that result. Returns `None` if the watch ends before that.
async fn once<T, R>(
    access: &Access,
    what: &str,
    path: &str,
    decide: &mut (impl FnMut(WatchUpdate<T>) -> Option<R> + Send),
) -> HostResult<Option<R>>
where
    T: DeserializeOwned + Clone + Send,
{
    let list: List<T> = access.json(what, &super::get(path)?).await?;
    if let Some(result) = decide(WatchUpdate::All(list.items)) {
        return Ok(Some(result));
    }
    let version = list.metadata.resource_version;
    let path = format!("{path}&watch=true&resourceVersion={version}&timeoutSeconds={WATCH_TIMEOUT_SECS}");
    let failed = |refusal| access.error(what, &refusal);
    let events = access.events::<T>(&super::get(&path)?).await.map_err(failed)?;
    let reading = async {
        let mut events = std::pin::pin!(events);
        while let Some(event) = events.next().await {
            let result = match event.map_err(Refusal::from) {
                Ok(WatchEvent::Added(object) | WatchEvent::Modified(object)) => {
                    decide(WatchUpdate::Is(object))
                }
                Ok(WatchEvent::Deleted(object)) => decide(WatchUpdate::Gone(object)),
                Ok(WatchEvent::Bookmark(_)) => None,
                // If the API server answers with an error, list the objects again. One such error
                // is 410, which means that the resource version is too old.
                Ok(WatchEvent::Error(_)) | Err(Refusal::Status(_)) => return Ok(None),
                Err(refusal) => return Err(failed(refusal)),
            };
            if result.is_some() {
                return Ok(result);
            }
        }
        Ok(None)
    };
    // The API server ends a watch after `WATCH_TIMEOUT_SECS`. If the watch lasts much longer,
    // assume that the connection has failed.
    let patience = Duration::from_secs(WATCH_TIMEOUT_SECS) + REQUEST_TIMEOUT;
    tokio::time::timeout(patience, reading).await.unwrap_or(Ok(None))
}
