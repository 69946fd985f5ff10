//! Decides whether agents may be upgraded now, and which one is next.

use liftlock_proto::name::NodeName;

use crate::rollout::{NodeState, Phase, Rollout};

/// An agent and the state of its upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agent {
    /// The agent's node.
    pub node: NodeName,
    /// The version of the agent's installed package. If that is unknown, the version of the running
    /// agent. Empty if both are unknown.
    pub version: String,
    /// The state of the upgrade.
    pub state: AgentState,
}

/// Whether an agent needs an upgrade, or how its upgrade ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgentState {
    /// The agent already has the requested version, or no newer version is available.
    Current,
    /// The node's package manager offers this newer version.
    Outdated(String),
    /// The agent was upgraded and has connected again.
    Upgraded,
    /// The agent cannot be upgraded, and the text says why. Nothing was changed.
    Skipped(String),
    /// The upgrade failed: the new version was not installed, or the agent did not connect again.
    /// The text says why.
    Failed(String),
}

/// Returns the next agent to upgrade, and its new version. Returns `None` if no agent is outdated,
/// or if the upgrade of any agent has failed.
pub fn next(agents: &mut [Agent]) -> Option<(&mut Agent, String)> {
    if agents.iter().any(|agent| matches!(agent.state, AgentState::Failed(_))) {
        return None;
    }
    agents.iter_mut().find_map(|agent| match agent.state.clone() {
        AgentState::Outdated(version) => Some((agent, version)),
        _ => None,
    })
}

/// Returns the reason why the agent of `node` may not be upgraded now, if any. An agent may be
/// upgraded in either of these cases:
/// - The rollout has ended.
/// - The rollout is paused or halted, no node holds a lease, and `node` has finished its
///   preparation steps, such as downloads.
pub fn obstacle(rollout: &Rollout, node: &NodeName) -> Option<String> {
    let plan = &rollout.plan.id;
    match rollout.phase() {
        Phase::Raised | Phase::Aborted | Phase::RolledBack => None,
        Phase::Preparing | Phase::Running | Phase::BetweenStops => Some(format!(
            "the rollout of plan {plan} is running. Hint: Wait until it has ended, or run `liftlock pause`. \
             Then upgrade the agents"
        )),
        Phase::Aborting | Phase::RollingBack => Some(format!(
            "the rollout of plan {plan} is still changing nodes. Hint: Wait until `liftlock status --watch` \
             shows that it has ended. Then upgrade the agents"
        )),
        Phase::Paused | Phase::Halted { .. } => {
            let holder = rollout.leased().next().map(|(holder, lease)| {
                format!(
                    "the rollout of plan {plan} is still changing {} (lease {}). Hint: Wait until `liftlock \
                     status` shows that the work on this node has ended. Then upgrade the agents",
                    holder.name, lease.token
                )
            });
            holder.or_else(|| {
                let is_pending = matches!(rollout.node(node), Some((_, NodeState::Pending)));
                is_pending.then(|| {
                    format!(
                        "{node} is still downloading packages for plan {plan}. Hint: Upgrade the node's \
                         agent when the download has finished"
                    )
                })
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::plan::Role;

    use super::*;
    use crate::fixtures::{after, ended, failed, granted, name, plan, planned, prepared, ready};
    use crate::rollout::Event;

    fn agent(node: &str, state: AgentState) -> Agent {
        Agent { node: name(node), version: "0.1.0-1".to_owned(), state }
    }

    #[test]
    fn agents_are_upgraded_in_order_until_one_fails() {
        let outdated = || AgentState::Outdated("0.2.0-1".to_owned());
        let mut agents = [
            agent("cp1", AgentState::Current),
            agent("cp2", AgentState::Skipped("it is too old".to_owned())),
            agent("w1", outdated()),
            agent("w2", outdated()),
        ];
        for expected in ["w1", "w2"] {
            let (agent, version) = next(&mut agents).unwrap();
            assert_eq!((agent.node.as_str(), version.as_str()), (expected, "0.2.0-1"));
            agent.state = AgentState::Upgraded;
        }
        assert_eq!(next(&mut agents), None);
        agents[3].state = outdated();
        agents[2].state = AgentState::Failed("it did not connect again".to_owned());
        assert_eq!(next(&mut agents), None);
    }

    #[test]
    fn agents_cannot_be_upgraded_while_a_rollout_runs_or_a_lease_is_held() {
        let nodes = ["w1", "w2"].map(|node| planned(node, Role::Worker, Vec::new()));
        let ready = ready(plan(nodes.into()));
        let obstacle = |events: &[Event]| obstacle(&after(&ready, events), &name("w1")).unwrap_or_default();
        assert!(obstacle(&[]).contains("`liftlock pause`"));
        assert_eq!(obstacle(&[Event::Paused]), "");
        let leased = [granted("w1", 7), Event::Paused];
        assert!(obstacle(&leased).contains("is still changing w1 (lease 7). "));
        assert_eq!(obstacle(&[granted("w1", 7), Event::Paused, ended("w1", 7, None)]), "");
        assert_eq!(obstacle(&[granted("w1", 7), failed("w1", 7)]), "", "the rollout waits for an operator");
        assert_eq!(obstacle(&[Event::Aborted { at_ms: 1 }]), "");
    }

    /// In a paused rollout, an agent can be upgraded as soon as its own node has finished its
    /// downloads. Other nodes may still be downloading packages.
    #[test]
    fn agent_cannot_be_upgraded_while_its_node_still_downloads_packages() {
        let nodes = ["w1", "w2"].map(|node| planned(node, Role::Worker, Vec::new()));
        let started = Rollout::start(plan(nodes.into()), "alice".to_owned(), 0);
        let paused = after(&started, &[prepared("w1"), Event::Paused]);
        assert_eq!(obstacle(&paused, &name("w1")), None);
        assert!(obstacle(&paused, &name("w2")).unwrap().starts_with("w2 is still downloading packages"));
    }
}
