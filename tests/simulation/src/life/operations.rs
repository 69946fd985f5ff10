//! Draws the next operation, and carries out those that start no rollout.

use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt as _;
use liftlock_document::UpgradePlan;
use liftlock_proto::plan::Plan;
use liftlock_proto::v1::{self, RolloutPhase};
use liftlock_store::Store as _;
use liftlock_store::backup::settle;
use serde_json::json;

use super::time::{ROUND_TRIP, SETTLING};
use super::{Checked, Life};
use crate::store::Entries;

/// Asks for a rollout, and returns the message with which it was refused.
type Start = fn(&mut Life) -> Checked<Option<String>>;
type Upkeep = fn(&mut Life) -> anyhow::Result<()>;

impl Life {
    /// Draws and starts an operation while no rollout is active.
    pub(super) fn operate(&mut self) -> Checked {
        if self.random.percent(35) {
            return self.operate_coordinator();
        }
        let newest = self.rollout();
        let can_undo = newest.as_ref().is_some_and(|rollout| rollout.undo_offer.is_some());
        // People repeat a command above all if Liftlock does not show it as done.
        let is_done = newest.is_some_and(|rollout| rollout.phase() == RolloutPhase::Raised);
        let start = self.random.weighted::<Start>(&[
            (30, Self::upgrade),
            (25, Self::maintain),
            (if can_undo { 30 } else { 0 }, Self::undo),
            (if self.nodes().len() > 1 { 8 } else { 1 }, Self::replace),
            (5, Self::follow),
            (self.last_request.as_ref().map_or(0, |_| if is_done { 10 } else { 60 }), Self::repeat),
        ]);
        let refusal = start(self)?;
        self.operations_left -= 1;
        if refusal.is_some() {
            self.switch_on()?;
            self.scrap_spare_machines()?;
        }
        Ok(())
    }

    fn repeat(&mut self) -> Checked<Option<String>> {
        self.last_request.clone().map_or(Ok(None), |request| self.start(request))
    }

    /// Draws and carries out an operation that is possible during a halt too.
    pub(super) fn operate_coordinator(&mut self) -> Checked {
        let (backups, restores) = if self.backup.is_some() { (2, 8) } else { (10, 0) };
        let (verb, upkeep) = self.random.weighted::<(_, Upkeep)>(&[
            (backups, ("backup", Self::back_up)),
            (restores, ("restore --replace", Self::restore)),
            (1, ("serve with a new store", |life| life.serve(Entries::new(), None))),
            (1, ("serve again", |life| life.serve(life.site.store.load()?, life.run.clone()))),
            (2, ("backups prune", Self::prune)),
            (2 * u64::from(self.is_rolling_out()), ("edit", Self::edit)),
        ]);
        self.operations_left -= 1;
        let result = upkeep(self);
        self.answered(verb, "", result);
        self.pass(SETTLING)?;
        self.site.invariants.lock().prunes = false;
        Ok(())
    }

    fn back_up(&mut self) -> anyhow::Result<()> {
        self.backup = Some((self.site.store.load()?, self.run.clone()));
        Ok(())
    }

    fn restore(&mut self) -> anyhow::Result<()> {
        let (entries, run) = self.backup.clone().context("there is no backup")?;
        self.serve(entries, run)?;
        self.site.invariants.lock().is_restored = true;
        settle(&self.site.store, self.unix_ms())?;
        Ok(())
    }

    /// Restarts the coordinator with these records, in which `run` is the newest.
    fn serve(&mut self, entries: Entries, run: Option<super::Run>) -> anyhow::Result<()> {
        anyhow::ensure!(self.site.keeper.is_some(), "the coordinator is down");
        self.site.end_coordinator(Duration::from_secs(1));
        if entries.is_empty() {
            self.site.invariants.loses_store(&self.nodes());
        }
        self.site.store.replace(entries);
        self.site.invariants.lock().leases.workers_first =
            run.as_ref().is_some_and(super::Run::may_start_with_workers);
        self.run = run;
        Ok(())
    }

    /// Gives the rollout maintenance windows that are always open.
    fn edit(&mut self) -> anyhow::Result<()> {
        let (rollout, keeper) =
            self.rollout().zip(self.site.keeper.as_ref()).context("there is no rollout")?;
        let plan = Plan::try_from(rollout.plan.unwrap_or_default())?;
        let target = rollout.onward.last().map_or(Ok(plan.to_version), |stop| stop.to_version.parse())?;
        let days = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
        let window = |(from, to)| json!({"days": days, "from": from, "to": to, "timeZone": "UTC"});
        let windows = [("00:00", "18:00"), ("12:00", "06:00")].map(window);
        let conduct = serde_json::from_value(json!({"windows": windows}))?;
        Ok(keeper.edit(&UpgradePlan::new(target, plan.policy).with_conduct(conduct), "simulated")?)
    }

    fn prune(&mut self) -> anyhow::Result<()> {
        let node = self.any_node().parse()?;
        let prune = v1::PruneBackups { kubeadm_leftovers: true, ..v1::PruneBackups::default() };
        let asked = v1::Asked { kind: Some(v1::asked::Kind::PruneBackups(prune)) };
        let keeper = self.site.keeper.as_ref().context("the coordinator is down")?;
        self.site.invariants.lock().prunes = true;
        // The first poll sends the question. It needs a timer, although nobody waits for the answer.
        let timers = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let _entered = timers.enter();
        keeper.ask(&node, asked, ROUND_TRIP).now_or_never().transpose()?;
        Ok(())
    }
}
