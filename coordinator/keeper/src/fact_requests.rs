//! Asks agents for new facts, and waits for their answers.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_core::plan::gates;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::Rollout;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;

use super::{Keeper, Order, State};

/// The time limit for agents to report facts. It includes the time in which they update their
/// package lists.
const LIMIT: Duration = Duration::from_mins(1);

/// An order can do without new facts, because its leases wait for them.
const LIMIT_BEFORE_ORDER: Duration = Duration::from_secs(8);

/// Facts of this age are as good as new ones for a list of the nodes.
const FRESH: Duration = Duration::from_secs(3);

/// For each agent that was asked for facts, the number of the request. The answer to a later request
/// is as good.
pub(super) type Requests = BTreeMap<NodeName, u64>;

impl Keeper {
    /// Asks every connected agent for new facts and waits at most one minute for the answers.
    /// Returns the nodes that did not answer. If `refresh_packages` is true, the agents also update
    /// their package lists. During a rollout, the package lists are not updated, because a step may
    /// need the package manager's lock.
    pub async fn refresh_facts(&self, refresh_packages: bool) -> Vec<NodeName> {
        let mut asked = Requests::new();
        // The caller will use the facts of an agent that connects meanwhile, so it is asked too.
        let everyone = async {
            loop {
                let more = self.lock().ask_for_facts(refresh_packages, &asked);
                if more.is_empty() {
                    break;
                }
                asked.extend(more);
                self.wait_for_facts(&asked, LIMIT).await;
            }
        };
        let _ = tokio::time::timeout(LIMIT, everyone).await;
        let silent = self.lock().unanswered(&asked);
        // If a lease ended during the wait, the agents' answers may be outdated. The end of a lease
        // triggers a new request for facts, so wait for those facts too.
        if silent.is_empty() {
            self.facts_after_leases(LIMIT).await;
        }
        silent.into_keys().collect()
    }

    /// If the state of the Nodes is outdated, asks the control planes for it, and the agents that
    /// have reported an error. Waits at most `limit` for the answers.
    pub async fn refresh_nodes(&self, limit: Duration) {
        if self.cluster_facts_age().is_some_and(|age| age < FRESH) {
            return;
        }
        let asked = {
            let mut state = self.lock();
            let mut nodes = state.sessions.nodes();
            let matters = |facts: &v1::NodeFacts| facts.control_plane || !facts.errors.is_empty();
            nodes.retain(|node| state.facts.get(node).is_some_and(matters));
            state.ask(nodes, false, 0)
        };
        self.wait_for_facts(&asked, limit).await;
    }

    /// Asks the control planes about etcd, if the keeper may refuse this order for its quorum.
    pub async fn refresh_for(&self, order: &Order) {
        let asked = {
            let mut state = self.lock();
            let control_planes = state.connected_control_planes();
            if !matches!(order, Order::Rollback(_)) || control_planes.len() < 2 {
                return;
            }
            state.ask(control_planes, false, 0)
        };
        self.wait_for_facts(&asked, LIMIT_BEFORE_ORDER).await;
    }

    /// How long ago a control plane has reported the state of the cluster; `None` if none has.
    pub fn cluster_facts_age(&self) -> Option<Duration> {
        let at_ms = self.lock().facts.clusters().map(|cluster| cluster.at_ms).max()?;
        Some(Duration::from_millis(self.clock.unix_ms().saturating_sub(at_ms)))
    }

    /// What to call the cluster; `None` if no control plane has reported a name.
    pub fn cluster_name(&self) -> Option<String> {
        Some(self.lock().facts.cluster()?.facts.name.clone()).filter(|name| !name.is_empty())
    }

    /// Asks the agents for new facts, and does not wait for their answers.
    pub fn request_facts(&self) {
        self.lock().ask_for_facts(false, &Requests::new());
    }

    /// Asks every connected agent for new facts and waits for the answers
    /// ([`Keeper::refresh_facts`]). If any agents do not answer, returns a refusal that names them.
    pub async fn require_facts(&self, refresh_packages: bool) -> Vec<Refusal> {
        let silent = self.refresh_facts(refresh_packages).await;
        let refusal = |node: &NodeName| {
            Refusal::of(
                &gates::request::AGENT_SILENT,
                format!(
                    "{node}'s agent is connected but did not report the node's state within {} s. \
                     Hint: Check `journalctl -u liftlock-agent` on that node",
                    LIMIT.as_secs()
                ),
            )
        };
        Refusal::joined(silent.iter().map(|node| (node, refusal(node))))
    }

    /// When a lease ends, the coordinator requests new facts from the agents. This function waits
    /// at most `limit` for the answers to the last such request.
    pub async fn facts_after_leases(&self, limit: Duration) {
        let asked = self.lock().recheck.after_leases().clone();
        self.wait_for_facts(&asked, limit).await;
    }

    async fn wait_for_facts(&self, asked: &Requests, limit: Duration) {
        let mut changes = self.changes();
        let answers = async {
            while !self.lock().unanswered(asked).is_empty() {
                // This task wakes up for every answer, and checking thousands of agents each time
                // would be slow. So wait for the agents one at a time.
                for (node, number) in asked {
                    while self.lock().awaits_answer(node, *number) {
                        if changes.changed().await.is_err() {
                            return;
                        }
                    }
                }
            }
        };
        let _ = tokio::time::timeout(limit, answers).await;
    }
}

impl State {
    fn ask_for_facts(&mut self, refresh_packages: bool, except: &Requests) -> Requests {
        let idle = self.rollout().is_none_or(Rollout::is_final);
        let nodes = self.sessions.nodes().into_iter().filter(|node| !except.contains_key(node));
        self.ask(nodes, refresh_packages && idle, 0)
    }

    /// Asks these agents for new facts. Each agent puts the request's number into its answer. Without
    /// the number, a late answer to an earlier request would look like the answer to this request.
    pub(super) fn ask(
        &mut self,
        nodes: impl IntoIterator<Item = NodeName>,
        refresh_packages: bool,
        pause_ms: u32,
    ) -> Requests {
        let number = self.sessions.next_question(0);
        let request =
            v1::FactsRequest { refresh_packages, pause_ms, number, objects: self.checked_objects() };
        let asked: Requests = nodes.into_iter().map(|node| (node, number)).collect();
        for node in asked.keys() {
            self.send(node, ToAgent::FactsRequest(request.clone()));
        }
        asked
    }

    /// The requests whose agents are still connected and have not answered.
    pub(super) fn unanswered(&self, asked: &Requests) -> Requests {
        let open = asked.iter().filter(|(node, number)| self.awaits_answer(node, **number));
        open.map(|(node, number)| (node.clone(), *number)).collect()
    }

    /// Returns whether the agent of `node` is still connected and has not yet answered the request
    /// for facts with this `number`.
    pub(super) fn awaits_answer(&self, node: &NodeName, number: u64) -> bool {
        self.sessions.has(node) && self.facts.answered(node) < number
    }
}
