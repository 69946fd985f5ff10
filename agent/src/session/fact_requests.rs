//! Collects the node's facts when the coordinator asks for them. Only one collection runs at a
//! time.

use std::time::Duration;

use liftlock_agent_host::outputs::Origin;
use liftlock_agent_host::{Host, Lines};
use liftlock_agent_node::resources::Resources;
use liftlock_agent_steps::runtime_offer;
use liftlock_proto::v1::{FactsRequest, NodeFacts, RuntimeOffer};

use crate::facts;
use crate::session::duties::AgentContext;
use crate::session::tasks::Task;

/// Handles the coordinator's requests for facts about this node. One request is processed at a
/// time, and at most one more waits.
#[derive(Default)]
pub(crate) struct FactRequests {
    /// The running task that collects facts, and the number of the request that it answers.
    under_way: Option<(u64, Task<NodeFacts>)>,
    /// A request that arrived while the agent was already collecting facts. The running collection
    /// may have read some facts before the request arrived, so the agent must collect the facts
    /// again.
    again: Option<FactsRequest>,
    /// The package manager is asked for this only after a refresh, because it takes about a second.
    runtime: Option<RuntimeOffer>,
}

impl FactRequests {
    /// Collects the node's facts for the coordinator. If a collection is already running, queues
    /// another one, because the coordinator needs facts that were collected after its request.
    pub(crate) fn ask(&mut self, place: &AgentContext, asked: FactsRequest) {
        if self.under_way.is_some() {
            // If another request is already queued, merge the two. Use the smaller `pause_ms` (the
            // delay before facts are collected), because an early answer does no harm.
            let earlier = self.again.take().unwrap_or_else(|| asked.clone());
            self.again = Some(FactsRequest {
                refresh_packages: earlier.refresh_packages || asked.refresh_packages,
                pause_ms: earlier.pause_ms.min(asked.pause_ms),
                number: earlier.number.max(asked.number),
                objects: asked.objects,
            });
        } else {
            let number = asked.number;
            let reading = read(place.host.clone(), place.resources.clone(), asked);
            self.under_way = Some((number, Task::start(place.tasks.as_ref(), reading)));
        }
    }

    /// Call this when a new session with the coordinator starts. The agent may still be collecting
    /// facts for a request of the previous session. These facts must not count as an answer in the
    /// new session, because a restarted coordinator may use the same request numbers again.
    pub(crate) fn start_new_session(&mut self) {
        if let Some((number, _)) = &mut self.under_way {
            *number = 0;
        }
        if let Some(asked) = &mut self.again {
            asked.number = 0;
        }
    }

    /// Waits until the node's facts have been collected. Waits forever if the coordinator has
    /// requested no facts.
    pub(crate) async fn done(&mut self, place: &AgentContext) -> NodeFacts {
        let Some((number, under_way)) = &mut self.under_way else {
            return std::future::pending().await;
        };
        let mut facts = under_way.await.unwrap_or_else(|error| NodeFacts {
            errors: vec![format!(
                "the agent had an internal error while it inspected this node. Cause: {error}. Hint: Please \
                 report this bug"
            )],
            ..NodeFacts::default()
        });
        facts.answers = *number;
        if let Some(maintenance) = &mut facts.maintenance {
            self.runtime = maintenance.runtime.take().or(self.runtime.take());
            maintenance.runtime.clone_from(&self.runtime);
        }
        self.under_way = None;
        if let Some(asked) = self.again.take() {
            self.ask(place, asked);
        }
        facts
    }
}

async fn read(host: Host, resources: Resources, asked: FactsRequest) -> NodeFacts {
    host.clock.sleep(Duration::from_millis(asked.pause_ms.into())).await;
    let to_log = ToLog("refreshing the package lists");
    let refreshed = if asked.refresh_packages { host.packages.refresh(&to_log).await } else { Ok(()) };
    let mut facts = facts::gather(&host, &resources).await;
    if let Some(cluster) = &mut facts.cluster {
        cluster.objects = facts::objects::find(&host, &resources.signing, asked.objects).await;
    }
    if let Some(maintenance) = facts.maintenance.as_mut().filter(|_| asked.refresh_packages) {
        maintenance.runtime = runtime_offer(&host).await.ok();
    }
    facts.errors.extend(refreshed.err().map(|error| error.to_string()));
    facts
}

/// Writes the output of a command to the log at the debug level, because the output matters only if
/// the command fails. The `&str` field says what the command does, and is used as the message of
/// each log entry.
pub(crate) struct ToLog(pub(crate) &'static str);

impl Lines for ToLog {
    fn line(&self, line: &str) {
        tracing::debug!(line, "{}", self.0);
    }

    fn origin(&self) -> Option<Origin> {
        None
    }
}
