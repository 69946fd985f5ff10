//! Gives each run a plan ID of its own.
//!
//! Agents file backups, marks and journals under the plan's ID. A second run with the same ID would
//! take the first run's work for its own. So a plan that may have run before gets a new
//! generation, which its hash covers.

use liftlock_core::history::HistoryKind;
use liftlock_core::plan::path::Path;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::plan::seal;
use liftlock_proto::plan::{Plan, PlanKind};

use super::State;

impl State {
    /// The path with IDs that no node has seen. It must have no generation yet.
    pub(super) fn as_new_run(&self, path: Path) -> Result<Path, Vec<Refusal>> {
        // A `liftlock` of 0.1.0 knows these two kinds, but cannot sign a plan with a generation.
        let is_of_old_kind = matches!(path.first.policy.kind, PlanKind::Upgrade | PlanKind::Replacement(_));
        let has_run = |plan: &Plan| self.saved.rollouts.values().any(|rollout| rollout.plan.id == plan.id);
        if is_of_old_kind && self.knows_every_run() && !path.plans().any(has_run) {
            return Ok(path);
        }
        let generation = self.next_generation();
        let renewed = |plan| seal::in_generation(plan, generation);
        Ok(Path {
            first: renewed(path.first)?,
            onward: path.onward.into_iter().map(renewed).collect::<Result<_, _>>()?,
        })
    }

    /// Whether a plan is as the coordinator made it. A client of 0.1.0 returns it without its generation.
    pub(super) fn is_intact(&self, plan: &Plan) -> bool {
        seal::is_sealed(plan)
            || seal::in_generation(plan.clone(), self.next_generation())
                .is_ok_and(|whole| whole.hash == plan.hash)
    }

    /// False if rollouts were pruned, or if an agent has had a lease that this store did not grant.
    fn knows_every_run(&self) -> bool {
        self.saved.rollouts.keys().next().is_none_or(|oldest| *oldest == 1)
            && self.saved.history.values().all(|record| record.kind != HistoryKind::FenceRaised)
    }

    /// Every run that changes a node raises the highest token, and the node reports it even to a restored
    /// or a new coordinator. The store's fence would not do: a new leader raises it between `plan` and `apply`.
    fn next_generation(&self) -> u32 {
        let highest_token = self.saved.history.values().filter_map(|record| record.token).max();
        seal::generation_after(self.saved.newest().map_or(0, |(number, _)| number), highest_token)
    }
}
