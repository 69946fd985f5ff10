//! Carries out an operator's commands for the newest rollout, as the program `liftlock` does.

use anyhow::Context as _;
use liftlock_keeper::Order;
use liftlock_proto::plan::Purpose;
use liftlock_proto::v1;

use super::hints::Command;
use super::{Checked, Life, signers};
use crate::schedule::Verb;

impl Life {
    /// The newest rollout. `None` if there is none, or if the coordinator is down.
    pub(super) fn rollout(&self) -> Option<v1::Rollout> {
        self.site.keeper.as_ref()?.rollout(None).ok()
    }

    /// Runs a command, and returns the message with which it was refused.
    pub(super) fn command(&mut self, command: &Command) -> Checked<Option<String>> {
        match command {
            Command::Apply(version) => return self.upgrade_to(*version),
            Command::Undo => return self.undo(),
            Command::Maintain => return self.maintain_again(),
            Command::Untaint => self.untaint(),
            Command::Uncordon(nodes) => nodes.iter().for_each(|node| self.cordon(node, false)),
            Command::DeleteNodes(nodes) => nodes.iter().for_each(|node| self.remove_node(node)),
            Command::Approve(purpose) => return Ok(self.approve(*purpose, usize::MAX)),
            Command::Rollback(_) => return self.refresh_facts().map(|()| self.order(command)),
            order => return Ok(self.order(order)),
        }
        Ok(None)
    }

    /// An operator gives an order without a look at the rollout.
    pub(super) fn interfere(&mut self, verb: &Verb) {
        let command = match verb {
            Verb::Pause => Some(Command::Pause),
            Verb::Resume => Some(Command::Resume),
            Verb::Abort => Some(Command::Abort),
            Verb::Retry(node) => node.parse().ok().map(Command::Retry),
            Verb::RollBackNode(node) => Some(Command::Rollback(node.parse().ok())),
            Verb::RollBackCluster => Some(Command::Rollback(None)),
            Verb::Edit => None,
        };
        if let Some(command) = command {
            self.order(&command);
        }
    }

    fn order(&mut self, command: &Command) -> Option<String> {
        let (verb, order) = match command.clone() {
            Command::Pause => ("pause", Order::Pause),
            Command::Resume => ("resume", Order::Resume),
            Command::Abort => ("abort", Order::Abort),
            Command::Retry(node) => ("retry", Order::Retry(node)),
            Command::Rollback(node) => ("rollback", Order::Rollback(node)),
            Command::RollbackDespiteOutage(node) => {
                ("rollback --accept api-outage", Order::RollbackDespiteOutage(node))
            }
            _ => return None,
        };
        let result = self.preview_and_order(&order);
        self.answered(verb, &format!("{order:?}"), result)
    }

    fn preview_and_order(&mut self, order: &Order) -> anyhow::Result<()> {
        let keeper = self.site.keeper.as_ref().context("the coordinator is down")?;
        for warning in keeper.preview(order)?.warnings {
            self.edits.accept_losses_in(&warning);
        }
        if let (Order::RollbackDespiteOutage(_), Some(run)) = (order, &mut self.run) {
            run.accepts_outage = true;
        }
        Ok(keeper.order(order, "simulated")?)
    }

    /// At most `most` of the required operators sign.
    pub(super) fn approve(&mut self, purpose: Purpose, most: usize) -> Option<String> {
        let count = self.site.signing.signers.as_ref()?.required.min(most);
        let result = signers::approve(self.site.keeper.as_ref()?, count, purpose, self.unix_ms());
        self.answered("approve", &format!("{purpose}, by {count}"), result)
    }

    /// Notes a command with its result, and returns the message with which it was refused.
    pub(super) fn answered(
        &mut self,
        verb: &str,
        detail: &str,
        result: anyhow::Result<()>,
    ) -> Option<String> {
        let refusal = result.err().map(|why| why.to_string());
        match &refusal {
            None => self.note(&format!("liftlock {verb}"), detail),
            Some(why) => self.note(&format!("refused {verb}"), &format!("{detail}: {why}")),
        }
        refusal
    }
}
