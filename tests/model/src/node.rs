//! Implements the host traits for one node of the simulated cluster.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use liftlock_agent_host::{HostError, HostResult};

use super::fault::Fault;
use super::machine::Machine;
use super::world::World;

/// Builds the error for a request that a server has refused or has not answered.
pub(super) fn refusal(what: &str, endpoint: &str, why: &str, transient: bool) -> HostError {
    HostError::Api { what: what.to_owned(), endpoint: endpoint.to_owned(), why: why.to_owned(), transient }
}

/// One agent's view of the simulated cluster.
#[derive(Clone)]
pub(super) struct NodeTwin {
    world: Arc<Mutex<World>>,
    pub(super) name: String,
}

impl NodeTwin {
    pub(super) fn new(world: Arc<Mutex<World>>, name: &str) -> Self {
        Self { world, name: name.to_owned() }
    }

    /// Reads or changes the cluster. The simulated time does not advance.
    pub(super) fn world<T>(&self, look: impl FnOnce(&mut World) -> T) -> T {
        look(&mut self.world.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads or changes this node's machine. The simulated time does not advance.
    pub(super) fn machine<T>(&self, look: impl FnOnce(&mut Machine) -> T) -> HostResult<T> {
        self.world(|world| world.machine_mut(&self.name).map(look)).ok_or_else(|| HostError::Malformed {
            what: format!("the simulated node {}", self.name),
            why: "it does not exist".to_owned(),
        })
    }

    /// Makes a change in the simulated cluster, unless an injected fault prevents it. If the fault
    /// makes the change fail, this function returns the error from `failure`. If the fault kills
    /// the agent, this function never returns.
    pub(super) async fn change<T>(
        &self,
        what: &str,
        failure: impl FnOnce() -> HostError,
        change: impl FnOnce(&mut World) -> T,
    ) -> HostResult<T> {
        match self.strike(what) {
            None => Ok(self.world(change)),
            Some(Fault::Fails | Fault::ChildDies) => Err(failure()),
            Some(Fault::AgentDies | Fault::PowerFails) => std::future::pending().await,
        }
    }

    /// Returns the fault to inject, if any, when the agent attempts a change. `what` describes the
    /// change. If the agent is already dead, always returns `AgentDies`.
    pub(super) fn strike(&self, what: &str) -> Option<Fault> {
        self.world(|world| {
            if world.machine(&self.name).is_some_and(|machine| machine.agent_is_dead) {
                return Some(Fault::AgentDies);
            }
            world.before(&self.name, what)
        })
    }

    /// Waits until `look` returns `Some`, and returns that value. Returns `None` when the time
    /// limit is reached.
    pub(super) async fn wait<T>(
        &self,
        limit: Duration,
        mut look: impl FnMut(&mut World) -> Option<T>,
    ) -> Option<T> {
        let deadline = self.world(|world| {
            let deadline = world.now().saturating_add(limit);
            world.wake_at(deadline);
            deadline
        });
        std::future::poll_fn(|context| {
            self.world(|world| {
                if let Some(seen) = look(world) {
                    Poll::Ready(Some(seen))
                } else if world.now() >= deadline {
                    Poll::Ready(None)
                } else {
                    world.wake_on_change(context.waker());
                    Poll::Pending
                }
            })
        })
        .await
    }
}
