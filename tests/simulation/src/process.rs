//! Simulates an agent's process. The agent's real session, engine and steps run as futures, and the
//! simulation polls these futures.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use liftlock_agent::identity::{Enrolled, IdentityStore};
use liftlock_agent::session::{Agent, AgentContext, Tasks};
use tokio::sync::watch;

use super::lock;

/// Tasks that an agent has started and that were not polled yet.
#[derive(Clone, Default)]
pub(super) struct Started(Arc<Mutex<Vec<BoxFuture<'static, ()>>>>);

impl Tasks for Started {
    fn start(&self, work: BoxFuture<'static, ()>) {
        lock(&self.0).push(work);
    }

    fn start_blocking(&self, work: BoxFuture<'static, ()>) {
        self.start(work);
    }
}

/// A running process. It ends immediately when this value is dropped.
pub(super) struct Process {
    started: Started,
    tasks: Vec<Task>,
    // This sender is kept only because dropping it would stop the agent.
    _stop: watch::Sender<bool>,
}

struct Task {
    work: BoxFuture<'static, ()>,
    woken: Arc<Woken>,
    waker: Waker,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The result of a poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Polled {
    /// The poll found no task that could make progress.
    Nothing,
    /// A task made progress during the poll.
    Moved,
    /// The agent has ended.
    Ended,
}

impl Task {
    fn new(work: BoxFuture<'static, ()>) -> Self {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&woken));
        Self { work, woken, waker }
    }
}

impl Process {
    /// Starts an agent in the same way as the agent's `main`. The future `before` runs first. It
    /// simulates another systemd unit that runs before the agent starts.
    pub(super) fn start(
        place: AgentContext,
        started: Started,
        store: IdentityStore,
        enrolled: Enrolled,
        before: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let main = async move {
            before.await;
            // Ignore the agent's errors. The simulation restarts an agent after any exit, as
            // systemd does.
            if let Ok(agent) = Agent::open(place, store, enrolled).await {
                let _ = agent.run(stopped).await;
            }
        };
        Self { started, tasks: vec![Task::new(Box::pin(main))], _stop: stop }
    }

    /// Polls the first woken task in the list. The task at index 0 is the agent itself.
    pub(super) fn poll(&mut self) -> Polled {
        for (index, task) in self.tasks.iter_mut().enumerate() {
            if !task.woken.0.swap(false, Ordering::Relaxed) {
                continue;
            }
            let ended = task.work.as_mut().poll(&mut Context::from_waker(&task.waker)) == Poll::Ready(());
            if ended && index == 0 {
                return Polled::Ended;
            }
            if ended {
                drop(self.tasks.remove(index));
            }
            let started = std::mem::take(&mut *lock(&self.started.0));
            self.tasks.extend(started.into_iter().map(Task::new));
            return Polled::Moved;
        }
        Polled::Nothing
    }
}
