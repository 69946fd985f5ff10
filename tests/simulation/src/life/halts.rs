//! Sees a rollout through its halts, and checks that Liftlock's hints lead to an end.
//!
//! While operations are left, the operator may do anything at a halt. After that, no fault strikes,
//! and the operator runs only commands that Liftlock has named. An abort is no end: the hints after it
//! must lead to a rollout that finishes or is rolled back.

use std::time::Duration;

use liftlock_keeper::RECHECK_INTERVAL;
use liftlock_proto::plan::Plan;
use liftlock_proto::v1::{self, RolloutPhase};
use liftlock_view::rollout::RolloutView;

use super::hints::{Command, commands_in};
use super::time::SETTLING;
use super::{Checked, Life};
use crate::violation::Invariant;

/// After this time without progress and without a lease, the operator reads why the rollout waits.
const HELD: Duration = Duration::from_secs(20);
/// No wait without a lease may last this long.
const LONGEST_HOLD: Duration = Duration::from_mins(8);
/// No lease may last this long without progress.
const PATIENCE: Duration = Duration::from_mins(45);
/// How often the operator follows the same hint in one place.
const TRIES: usize = 2;

fn has_ended(rollout: &v1::Rollout) -> bool {
    matches!(rollout.phase(), RolloutPhase::Raised | RolloutPhase::Aborted | RolloutPhase::RolledBack)
}

/// The messages of `liftlock status`.
fn status(rollout: &v1::Rollout) -> String {
    let mut parts = vec![rollout.reason.clone()];
    let failures = rollout.nodes.iter().map(|node| node.failure.clone());
    parts.extend(failures.filter(|failure| !rollout.reason.contains(failure)));
    parts.extend(rollout.left_behind.iter().cloned());
    parts.push(RolloutView::from(rollout.clone()).advice());
    parts.retain(|part| !part.is_empty());
    parts.join(" | ").replace('\n', " ")
}

impl Life {
    /// Stays with the active rollout, if there is one, until it has ended.
    pub(super) fn attend(&mut self) -> Checked {
        if self.rollout().is_none_or(|rollout| has_ended(&rollout)) {
            return Ok(());
        }
        let (mut tried, mut acted_at, mut refusal) = (Vec::new(), self.site.now, None);
        let mut nodes = Vec::new();
        while let Some(rollout) = self.await_rest()? {
            let text = status(&rollout);
            self.note(&format!("rollout {:?}", rollout.phase()), &text);
            self.check_edits()?;
            if let Some(Ok(version)) = rollout.plan.as_ref().map(|plan| plan.to_version.parse()) {
                self.upgrades.aim_at(version);
            }
            if has_ended(&rollout) {
                return self.after_the_end(&rollout);
            }
            if rollout.nodes != nodes {
                (nodes, acted_at) = (rollout.nodes.clone(), self.site.now);
            }
            let hints = commands_in(&format!("{text} {}", refusal.take().unwrap_or_default()));
            let is_stopped = matches!(rollout.phase(), RolloutPhase::Halted | RolloutPhase::Paused);
            if is_stopped && self.operations_left > 0 {
                refusal = self.improvise(&rollout, &hints)?;
                if self.run.as_ref().is_none_or(|run| run.has_ended) {
                    break;
                }
                tried.clear();
            } else if !self.switch_on()? {
                let place =
                    (rollout.started_at_ms, rollout.nodes.iter().map(|node| node.phase).collect::<Vec<_>>());
                let times =
                    |hint: &Command| tried.iter().filter(|(at, one)| *at == place && one == hint).count();
                let open = hints.into_iter().filter(|hint| times(hint) < TRIES);
                let Some(hint) =
                    open.min_by_key(|hint| (*hint == Command::Abort || hint.plans(), times(hint)))
                else {
                    if is_stopped || self.site.now > acted_at + LONGEST_HOLD {
                        return Err(Invariant::HintsLeadOn.broken(format!("{:?}: {text}", rollout.phase())));
                    }
                    self.pass(self.site.now.saturating_sub(acted_at).min(5 * SETTLING))?;
                    continue;
                };
                refusal = self.command(&hint)?;
                tried.push((place, hint));
            }
            acted_at = self.site.now;
        }
        Ok(())
    }

    /// Waits until the rollout needs its operator or has ended. Meanwhile, the person may edit files.
    fn await_rest(&mut self) -> Checked<Option<v1::Rollout>> {
        let (mut commits, mut progressed_at) = (self.site.store.commits(), self.site.now);
        loop {
            self.pass(RECHECK_INTERVAL)?;
            self.upgrades.observe(&self.site.twin.world());
            if commits != self.site.store.commits() {
                (commits, progressed_at) = (self.site.store.commits(), self.site.now);
            }
            if !self.site.store.leases().is_empty() && self.site.now < progressed_at + PATIENCE {
                if self.site.now < progressed_at + HELD && self.random.percent(2) {
                    self.edit_own_file();
                }
                continue;
            }
            if self.site.keeper.is_none() {
                continue;
            }
            let Some(rollout) = self.rollout() else { return Ok(None) };
            let is_stopped = matches!(rollout.phase(), RolloutPhase::Halted | RolloutPhase::Paused);
            if is_stopped || has_ended(&rollout) {
                self.faults_end()?;
                self.pass(SETTLING)?;
                if self.site.store.leases().is_empty() || self.site.now >= progressed_at + PATIENCE {
                    return Ok(self.rollout());
                }
            } else if self.site.now >= progressed_at + HELD && !self.has_outage() {
                return Ok(Some(rollout));
            }
        }
    }

    /// The person acts, and the operator draws a command, whether or not Liftlock has named it.
    fn improvise(&mut self, rollout: &v1::Rollout, hints: &[Command]) -> Checked<Option<String>> {
        self.person_acts()?;
        let command = match self.random.within(0..100) {
            0..10 => return self.operate_coordinator().map(|()| None),
            10..30 => Command::Rollback(None),
            30..36 => Command::Abort,
            36..55 => hints.first().cloned().unwrap_or(Command::Abort),
            _ => self.random.one(hints).cloned().unwrap_or(Command::Abort),
        };
        self.operations_left -= 1;
        let refusal = self.command(&command)?;
        if refusal.is_none()
            && command != Command::Abort
            && let Some(Ok(plan)) = rollout.plan.clone().map(Plan::try_from)
        {
            self.draw_faults(&plan, 15);
        }
        Ok(refusal)
    }

    fn after_the_end(&mut self, rollout: &v1::Rollout) -> Checked {
        if let Some(run) = &mut self.run {
            run.has_ended = true;
            run.check(&self.site.twin.world(), rollout.phase(), &self.upgrades)?;
        }
        for hint in commands_in(&rollout.left_behind.join(" ")) {
            if matches!(hint, Command::DeleteNodes(_))
                || matches!(hint, Command::Uncordon(_)) && self.random.percent(50)
            {
                self.command(&hint)?;
            }
        }
        self.scrap_spare_machines()
    }

    /// If the last rollout was aborted, follows the hints until its work is finished or rolled back.
    pub(super) fn finish_aborted_work(&mut self) -> Checked {
        self.switch_on()?;
        let (mut tried, mut refusals) = (Vec::new(), String::new());
        while let Some(rollout) = self.rollout().filter(|rollout| rollout.phase() == RolloutPhase::Aborted) {
            let text = format!("{refusals} {}", status(&rollout));
            let hints = commands_in(&text);
            if !hints.iter().any(Command::plans) {
                break;
            }
            let times = |hint: &Command| tried.iter().filter(|one| *one == hint).count();
            let hint = hints.into_iter().filter(|hint| times(hint) < TRIES).min_by_key(times);
            let hint =
                hint.ok_or_else(|| Invariant::HintsLeadOn.broken(format!("after an abort: {text}")))?;
            match self.command(&hint)? {
                Some(refusal) if refusal.starts_with("nothing-to-do") => break,
                // After the remedy, the operator returns to the command that an earlier refusal has named.
                Some(refusal) => refusals = format!("{refusal} {refusals}"),
                None => self.attend()?,
            }
            tried.push(hint);
        }
        self.check_edits()
    }

    /// Checks that everything is still there that the person has set.
    pub(super) fn check_edits(&mut self) -> Checked {
        let began = self.run.as_ref().map_or_default(|run| run.began);
        self.edits.check(&self.site.twin.world(), began, |node| self.site.invariants.has_rolled_back(node))
    }
}
