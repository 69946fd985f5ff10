//! Warns operators early about files that would prevent a node's upgrade. The warning comes as soon
//! as the node's agent reports the files, which may be hours before the upgrade.

use liftlock_core::cluster::{ClusterReport, NodeReport};
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::rollout::hold::Hold;
use liftlock_core::rollout::{NodeState, Rollout};
use liftlock_proto::name::NodeName;
use liftlock_store::records::Change;

use super::{Keeper, Result, State};
use liftlock_core::messages::findings::agent_report;

impl Keeper {
    /// Checks the files that a node has reported. If they would prevent the node's upgrade, adds a
    /// warning to the history. Skips the warning if it is identical to the last warning about this
    /// node.
    pub(super) fn record_file_warning(&self, state: &mut State, node: &NodeName) -> Result<()> {
        let Some(hold) = state.predicted_file_hold(node) else {
            state.holding.ahead.remove(node);
            return Ok(());
        };
        if state.holding.ahead.get(node) == Some(&hold) {
            return Ok(());
        }
        let text = hold.warning().unwrap_or_default();
        state.holding.ahead.insert(node.clone(), hold);
        let plan = state.rollout().map(|rollout| rollout.plan.id.clone());
        let last = state.saved.warnings().rev().find(|record| record.node.as_ref() == Some(node));
        if last.is_some_and(|last| last.text == text && last.plan == plan) {
            return Ok(());
        }
        let record =
            HistoryRecord { plan, node: Some(node.clone()), ..self.record(HistoryKind::Warning, text) };
        Ok(self.stage(state, Change { history: vec![record], ..Change::default() })?)
    }
}

impl State {
    /// Checks the files on a node that is waiting for its upgrade. If an unreadable or edited file
    /// would block that upgrade, returns the reason. Otherwise returns `None`.
    fn predicted_file_hold(&self, node: &NodeName) -> Option<Hold> {
        let rollout = self.rollout().filter(|rollout| !rollout.is_final())?;
        let (planned, _) = rollout.node(node).filter(|(_, state)| waits(state))?;
        let agent = agent_report(self.facts.get(node)?, true);
        let nodes = [(node.clone(), NodeReport { agent: Some(agent), object: None })].into();
        Hold::by_files(rollout, planned, &ClusterReport { nodes, ..ClusterReport::default() })
    }

    /// Returns the warnings about the newest rollout, to be shown to operators. Some warnings
    /// describe a problem that does not currently block the rollout. Others report a change, such
    /// as a restored file.
    pub(super) fn warnings(&self, rollout: &Rollout) -> Vec<String> {
        let is_final = rollout.is_final();
        let waiting = rollout.nodes().filter(|(_, state)| !is_final && waits(state));
        let ahead = waiting.filter_map(|(planned, _)| self.holding.ahead.get(&planned.name));
        let ahead = ahead.filter(|hold| self.holding.reason() != Some(*hold)).filter_map(Hold::warning);
        // Show all warnings about this plan's leases, however old. The problems that they describe
        // do not go away by themselves.
        let of_leases = self.saved.warnings().filter(|record| record.token.is_some());
        let of_leases = of_leases.filter(|record| record.plan.as_ref() == Some(&rollout.plan.id));
        let paused = "the rollout is paused, so a retry starts only after `liftlock resume`";
        let paused = rollout.is_also_paused().then(|| paused.to_owned());
        let too_late = "the pause cannot stop this upgrade, because the last node is already being \
                        upgraded. Note: When that node is done, the upgrade is complete and cannot be \
                        rolled back";
        let too_late = rollout.finishes_despite_pause().then(|| too_late.to_owned());
        paused
            .into_iter()
            .chain(too_late)
            .chain(ahead)
            .chain(self.announcements.shown.iter().cloned())
            .chain(of_leases.map(|record| record.text.clone()))
            .collect()
    }
}

/// Whether the node is still waiting for its upgrade to start.
fn waits(state: &NodeState) -> bool {
    matches!(state, NodeState::Pending | NodeState::Prepared)
}
