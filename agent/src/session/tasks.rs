//! Starts the agent's background tasks, either on tokio's threads or in a simulation.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{AbortHandle, BoxFuture, abortable};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Starts background tasks. A task runs until it has finished, or until the agent's process ends.
pub trait Tasks: Send + Sync {
    /// Starts a background task that mostly waits, and so needs no thread of its own.
    fn start(&self, work: BoxFuture<'static, ()>);
    /// Starts work that may block its thread, such as disk access.
    fn start_blocking(&self, work: BoxFuture<'static, ()>);
}

/// The threads of the current tokio runtime.
#[derive(Debug, Clone, Copy, Default)]
pub struct Threads;

impl Tasks for Threads {
    fn start(&self, work: BoxFuture<'static, ()>) {
        tokio::spawn(work);
    }

    fn start_blocking(&self, work: BoxFuture<'static, ()>) {
        let handle = Handle::current();
        tokio::task::spawn_blocking(move || handle.block_on(work));
    }
}

/// A handle for the result of a background task. Dropping the handle does not stop the task.
pub(crate) struct Task<T> {
    result: oneshot::Receiver<Result<T, String>>,
    abort: AbortHandle,
}

/// The work panicked or was aborted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TaskFailed(String);

impl<T: Send + 'static> Task<T> {
    /// Starts a background task that mostly waits, and so needs no thread of its own.
    pub(crate) fn start(tasks: &dyn Tasks, work: impl Future<Output = T> + Send + 'static) -> Self {
        let (work, task) = Self::of(work);
        tasks.start(work);
        task
    }

    /// Starts work that may block its thread.
    pub(crate) fn start_blocking(tasks: &dyn Tasks, work: impl Future<Output = T> + Send + 'static) -> Self {
        let (work, task) = Self::of(work);
        tasks.start_blocking(work);
        task
    }

    fn of(work: impl Future<Output = T> + Send + 'static) -> (BoxFuture<'static, ()>, Self) {
        let (sender, result) = oneshot::channel();
        let (work, abort) = abortable(AssertUnwindSafe(work).catch_unwind());
        let work = work.map(move |ended| {
            if let Ok(ended) = ended {
                // The send fails if nothing waits for the result any more. That is fine.
                let _ = sender.send(ended.map_err(|panic| panic_message(panic.as_ref())));
            }
        });
        (work.boxed(), Self { result, abort })
    }

    /// Aborts the task at its next `await`.
    pub(crate) fn abort(&self) {
        self.abort.abort();
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, TaskFailed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.result.poll_unpin(cx).map(|ended| match ended {
            Ok(result) => result.map_err(TaskFailed),
            Err(_) => Err(TaskFailed("the task was cancelled".to_owned())),
        })
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("the work panicked").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn awaiting_a_task_returns_its_result_or_an_error_with_its_panic_message() {
        assert_eq!(Task::start(&Threads, async { 7 }).await.unwrap(), 7);
        let panics = Task::start_blocking(&Threads, async { panic!("no such step") });
        let failed: Result<(), TaskFailed> = panics.await;
        assert_eq!(failed.unwrap_err().to_string(), "no such step");
    }

    #[tokio::test]
    async fn aborted_task_returns_an_error() {
        let task = Task::start(&Threads, std::future::pending::<()>());
        task.abort();
        assert_eq!(task.await.unwrap_err().to_string(), "the task was cancelled");
    }
}
