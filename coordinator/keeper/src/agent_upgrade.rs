//! Upgrades of agents. The package manager on the agent's node installs the new version. The
//! coordinator only tells the agent to start the upgrade.
//!
//! The coordinator upgrades one agent at a time, and waits until this agent has reconnected with
//! the new version. The expected version is stored before the upgrade starts, so the wait continues
//! even if the coordinator restarts.
//!
//! A node normally gets no lease while its agent is being upgraded. But if the coordinator restarts
//! during that upgrade, the old agent may get a lease. The old agent then runs no steps while the
//! package manager is running.

use liftlock_core::agent_upgrade::obstacle;
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::rollout::hold::Hold;
use liftlock_proto::name::NodeName;
use liftlock_proto::packages::is_version;
use liftlock_proto::v1;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_store::records::{Change, Enrolled};

use super::questions::Waiting;
use super::sessions::clipped;
use super::{Keeper, KeeperError, Result, State};

impl Keeper {
    /// Records that an operator has started to upgrade this node's agent to `version`. Call this
    /// before the agent is told to upgrade. Fails if the agent must not be upgraded now.
    pub fn start_agent_upgrade(&self, node: &NodeName, version: &str, operator: &str) -> Result<()> {
        let mut state = self.lock();
        state.may_upgrade_agent(node)?;
        if !state.sessions.has(node) {
            // The agent is disconnected, so store nothing. No error is needed here: the caller's
            // request to upgrade the agent will fail and give the reason.
            return Ok(());
        }
        let version = clipped(version);
        let text = format!("started to upgrade the agent on {node} to version {version}");
        self.set_next_agent(&mut state, node, Some(version), Some(operator), text)
    }

    /// If the agent now runs the expected version, records that its upgrade has ended. `version` is
    /// the version that the agent reported. It may lack the package revision, such as `-1`.
    pub(super) fn agent_has_version(&self, state: &mut State, node: &NodeName, version: &str) -> Result<()> {
        let Some(next) = state.next_agent(node).filter(|next| is_version(next, version)) else {
            return Ok(());
        };
        let text = format!("the agent on {node} is connected with version {next}");
        self.set_next_agent(state, node, None, None, text)
    }

    /// If `answer` says that an agent could not be upgraded, records the reason in the history.
    pub(super) fn agent_upgrade_answered(
        &self,
        state: &mut State,
        node: &NodeName,
        answer: &v1::Answer,
    ) -> Result<()> {
        let Some(Outcome::Refusal(why) | Outcome::Failure(why)) = &answer.outcome else { return Ok(()) };
        let asked = state.sessions.get(node).and_then(|session| session.unanswered.get(&answer.id));
        if !matches!(asked, Some(Waiting::Upgrade(_))) {
            return Ok(());
        }
        let Some(version) = state.next_agent(node) else { return Ok(()) };
        let text = format!(
            "the agent on {node} could not be upgraded to version {version}. Cause: {}",
            clipped(why)
        );
        self.set_next_agent(state, node, None, None, text)
    }

    /// Stores the version to which this node's agent is being upgraded. Also adds `text` to the
    /// history.
    fn set_next_agent(
        &self,
        state: &mut State,
        node: &NodeName,
        next_agent: Option<String>,
        operator: Option<&str>,
        text: String,
    ) -> Result<()> {
        let enrolled = state.saved.enrolled.get(node).cloned();
        let enrolled = enrolled.map(|enrolled| (node.clone(), Enrolled { next_agent, ..enrolled }));
        let record = HistoryRecord {
            node: Some(node.clone()),
            operator: operator.map(str::to_owned),
            ..self.record(HistoryKind::AgentUpgrade, text)
        };
        Ok(self.commit(state, Change { history: vec![record], enrolled, ..Change::default() })?)
    }
}

impl State {
    /// Refuses a request to upgrade this node's agent if the agent must not be upgraded now. The
    /// same applies to a request to search for a newer agent version. All other requests are
    /// allowed.
    pub(super) fn refuse_agent_upgrade(&self, node: &NodeName, asked: &v1::Asked) -> Result<()> {
        let belongs_to_an_upgrade = match &asked.kind {
            Some(Asked::UpgradeAgent(_)) => true,
            Some(Asked::DescribeAgentPackage(wanted)) => wanted.refresh,
            _ => false,
        };
        if belongs_to_an_upgrade { self.may_upgrade_agent(node) } else { Ok(()) }
    }

    /// Fails if this node's agent must not be upgraded now. That is the case in these situations:
    /// - A rollout is changing nodes.
    /// - Any agent is being upgraded.
    /// - An upgraded agent has not reconnected yet.
    fn may_upgrade_agent(&self, node: &NodeName) -> Result<()> {
        let other = self.sessions.all().keys().find(|node| self.upgrades_agent(node)).map(|node| {
            format!(
                "the agent on {node} is being upgraded. Hint: Try again when `liftlock nodes` shows that \
                 this agent is connected"
            )
        });
        let why = other.or_else(|| self.lost_agent()).or_else(|| obstacle(self.rollout()?, node));
        why.map_or(Ok(()), |why| Err(KeeperError::NotNow(why)))
    }

    /// Returns a refusal if an upgraded agent has not yet reconnected with its new version. The new
    /// version may be broken, so no other agent may be upgraded until that agent reconnects. This
    /// function ignores agents with a revoked certificate.
    fn lost_agent(&self) -> Option<String> {
        let mut away = self.saved.enrolled.keys().filter(|node| !self.sessions.has(node));
        let (node, version) = away.find_map(|node| Some((node, self.next_agent(node)?)))?;
        Some(format!(
            "no other agent can be upgraded until the agent on {node} reconnects with its new version \
             {version}. Hint: To find the cause, run `journalctl -u liftlock-agent` on {node}. Repair the \
             agent on {node}, then try again. Hint: If {node} is lost, revoke its access with `liftlock \
             token revoke ID`. `liftlock token list` shows the ID"
        ))
    }

    /// The version to which the agent on this node is being upgraded.
    fn next_agent(&self, node: &NodeName) -> Option<&str> {
        let enrolled = self.saved.enrolled.get(node).filter(|_| !self.is_revoked(node))?;
        enrolled.next_agent.as_deref()
    }

    /// Returns whether the node must wait for its lease because its agent is being upgraded. If so,
    /// records this reason for operators.
    pub(super) fn awaits_new_agent(&mut self, node: &NodeName) -> bool {
        let waits = self.upgrades_agent(node);
        if waits {
            self.holding.hold(Hold::AgentUpgrade(node.clone()));
        } else if matches!(self.holding.reason(), Some(Hold::AgentUpgrade(_))) {
            self.holding.release();
        }
        waits
    }

    /// Returns whether this node's agent is being upgraded. An agent counts as being upgraded until
    /// it answers the upgrade request.
    ///
    /// If the upgrade fails, the agent answers with the error. If the upgrade succeeds, the agent
    /// restarts without answering. The keeper then drops the agent's session and forgets the
    /// request.
    fn upgrades_agent(&self, node: &NodeName) -> bool {
        let unanswered = self.sessions.get(node).map(|session| &session.unanswered);
        unanswered.is_some_and(|all| all.values().any(|waiting| matches!(waiting, Waiting::Upgrade(_))))
    }
}
