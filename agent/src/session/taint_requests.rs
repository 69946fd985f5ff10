//! Sets and removes the taint that marks Nodes as not upgraded yet. Each request from the
//! coordinator lists the Nodes that must have the taint. The agent carries out one request at a
//! time. So an older request never overrides a newer one, even after a reconnect.
//!
//! A request also settles the rollout's other marks in the cluster: kured's lock, and detached pods.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use liftlock_agent_host::{Host, HostError, HostResult, Marked};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::NodesMarked;

use crate::session::duties::AgentContext;
use crate::session::tasks::Task;

/// The time limit for all taint changes that one request asks for. A limit is needed because the
/// coordinator waits for the answer before it continues.
const LIMIT: Duration = Duration::from_secs(20);

/// A request from the coordinator. It lists the Nodes that must be tainted as not upgraded yet.
pub(crate) struct Order {
    /// The number of the request. The answer repeats it.
    pub(crate) id: u64,
    /// The Nodes that must carry the taint.
    pub(crate) nodes: BTreeSet<NodeName>,
    /// Whether Liftlock should hold kured's lock.
    pub(crate) hold_kured_lock: bool,
    /// The nodes whose detached pods go back to their Deployments.
    pub(crate) stopped: Vec<String>,
    /// How long to wait before changing taints.
    pub(crate) pause: Duration,
}

/// The coordinator's requests to taint Nodes. The agent runs one request at a time, and keeps only the
/// newest of those that have not started.
#[derive(Default)]
pub(crate) struct TaintRequests {
    under_way: Option<(u64, Task<HostResult<Marked>>)>,
    /// The request that starts next, and the pause that it waits for.
    next: Option<(Order, Task<()>)>,
}

impl TaintRequests {
    /// Queues a request, in place of any other that has not started. It takes over a running pause,
    /// because frequent requests would otherwise keep each other waiting.
    pub(crate) fn ask(&mut self, place: &AgentContext, order: Order) {
        let (clock, length) = (place.host.clock.clone(), order.pause);
        let pause = match self.next.take() {
            Some((_, running)) if !length.is_zero() => running,
            _ => Task::start(place.tasks.as_ref(), async move { clock.sleep(length).await }),
        };
        self.next = Some((order, pause));
    }

    /// Waits for the end of the next request's pause, and starts that request.
    async fn start_next(&mut self, place: &AgentContext) {
        let Some((_, pause)) = &mut self.next else { return };
        // A pause that has failed is over too.
        _ = pause.await;
        self.under_way = self.next.take().map(|(order, _)| {
            (order.id, Task::start(place.tasks.as_ref(), carry_out(place.host.clone(), order)))
        });
    }

    /// Waits until the agent has carried out the coordinator's request to taint Nodes. Waits
    /// forever if there is no request. Requests start only during this call, which may be cancelled.
    pub(crate) async fn done(&mut self, place: &AgentContext) -> NodesMarked {
        if self.under_way.is_none() {
            self.start_next(place).await;
        }
        let Some((id, under_way)) = &mut self.under_way else {
            return std::future::pending().await;
        };
        let id = *id;
        let failed = |failure: String| NodesMarked { id, failure, ..NodesMarked::default() };
        let answer = match under_way.await {
            Ok(Ok(Marked { added, removed })) => NodesMarked { id, added, removed, failure: String::new() },
            Ok(Err(error)) => failed(error.to_string()),
            Err(error) => failed(format!(
                "the agent had an internal error. Cause: {error}. Hint: Report this as a bug in Liftlock"
            )),
        };
        self.under_way = None;
        answer
    }
}

async fn carry_out(host: Host, order: Order) -> HostResult<Marked> {
    let limit = host.clock.sleep(LIMIT);
    let work = async {
        // One part that keeps failing must not prevent the others.
        let locked = host.kube.hold_kured_locks(order.hold_kured_lock).await;
        let reattached = host.kube.reattach_pods(&order.stopped, None).await;
        let marked = host.kube.mark_not_raised(&order.nodes).await;
        locked.and(reattached).and(marked)
    };
    let marked = match select(pin!(work), pin!(limit)).await {
        Either::Left((marked, _)) => marked?,
        Either::Right(((), _)) => {
            return Err(HostError::Timeout {
                what: "the Nodes' taints to be updated".to_owned(),
                limit: LIMIT,
                seen: "the API server had not finished the changes".to_owned(),
            });
        }
    };
    if marked != Marked::default() {
        tracing::info!(
            added = ?marked.added,
            removed = ?marked.removed,
            "updated the taint that marks a Node as not yet upgraded"
        );
    }
    Ok(marked)
}
