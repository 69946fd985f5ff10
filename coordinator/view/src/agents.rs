//! The output of `liftlock upgrade-agents`: the agents, their versions and their upgrades.

use std::fmt::Write as _;

use liftlock_core::agent_upgrade::{Agent, AgentState};
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::{View, non_empty};

/// The agents, in the order in which they are upgraded.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct AgentsView(pub Vec<AgentView>);

/// One agent.
#[derive(Debug, Serialize)]
pub struct AgentView {
    /// The node's name.
    pub node: String,
    /// The version of the agent's installed package. If that is unknown, the version of the running
    /// agent; null if both are unknown.
    pub version: Option<String>,
    /// The newer version that the node's package manager offers; null if there is none.
    pub offered_version: Option<String>,
    /// The state of the agent's upgrade: `current`, `outdated`, `upgraded`, `skipped` or `failed`.
    pub state: &'static str,
    /// Why the agent was skipped or its upgrade failed; null otherwise.
    pub problem: Option<String>,
}

impl From<&[Agent]> for AgentsView {
    fn from(agents: &[Agent]) -> Self {
        Self(agents.iter().cloned().map(Into::into).collect())
    }
}

impl From<Agent> for AgentView {
    fn from(Agent { node, version, state }: Agent) -> Self {
        let (state, offered_version, problem) = match state {
            AgentState::Current => ("current", None, None),
            AgentState::Outdated(offered) => ("outdated", Some(offered), None),
            AgentState::Upgraded => ("upgraded", None, None),
            AgentState::Skipped(why) => ("skipped", None, Some(why)),
            AgentState::Failed(why) => ("failed", None, Some(why)),
        };
        Self { node: node.into(), version: non_empty(version), offered_version, state, problem }
    }
}

impl AgentsView {
    /// Groups the nodes by their problem.
    fn problems(&self) -> Vec<(&str, Vec<&str>)> {
        let mut problems: Vec<(&str, Vec<&str>)> = Vec::new();
        for agent in &self.0 {
            let Some(problem) = agent.problem.as_deref() else { continue };
            match problems.iter_mut().find(|(known, _)| *known == problem) {
                Some((_, nodes)) => nodes.push(&agent.node),
                None => problems.push((problem, vec![agent.node.as_str()])),
            }
        }
        problems
    }
}

impl View for AgentsView {
    fn table(&self, paint: Paint) -> String {
        let mut table = Table::new(&["NODE", "VERSION", "NEW VERSION", "UPGRADE"]);
        for agent in &self.0 {
            table.row(vec![
                Cell::plain(&agent.node),
                Cell::plain(agent.version.clone().unwrap_or_default()),
                Cell::plain(agent.offered_version.clone().unwrap_or_default()),
                match agent.state {
                    "outdated" => Cell::new(Tone::Notice, "to be upgraded"),
                    "upgraded" => Cell::new(Tone::Good, "upgraded"),
                    "current" => Cell::plain("not necessary"),
                    state => Cell::new(Tone::Bad, state),
                },
            ]);
        }
        let mut text = table.render(paint);
        for (problem, nodes) in self.problems() {
            let _ = writeln!(text, "{} {problem}", paint.paint(Tone::Bad, &format!("{}:", nodes.join(", "))));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test also checks the line below the table. That line says why some agents are skipped.
    #[test]
    fn agent_table_shows_the_upgrade_state_of_each_agent() {
        let skipped = || AgentState::Skipped("it is too old".to_owned());
        let agents = [
            ("w1", AgentState::Current),
            ("w2", AgentState::Outdated("0.2.0-1".to_owned())),
            ("w3", skipped()),
            ("w4", skipped()),
        ];
        let agents = agents.map(|(node, state)| Agent {
            node: node.parse().unwrap(),
            version: "0.1.0-1".to_owned(),
            state,
        });
        assert_eq!(
            AgentsView::from(agents.as_slice()).table(Paint::OFF),
            "NODE  VERSION  NEW VERSION  UPGRADE\n\
             w1    0.1.0-1  -            not necessary\n\
             w2    0.1.0-1  0.2.0-1      to be upgraded\n\
             w3    0.1.0-1  -            skipped\n\
             w4    0.1.0-1  -            skipped\n\
             w3, w4: it is too old\n"
        );
    }
}
