//! Lets time pass in a life. Quorum and skew are checked at every moment.

use std::time::Duration;

use liftlock_keeper::RECHECK_INTERVAL;

use super::checks::skew;
use super::{Checked, Life};
use crate::schedule::ScheduledFault;
use crate::violation::Invariant;

/// A request and its answer cross the network within this time.
pub(super) const ROUND_TRIP: Duration = Duration::from_secs(7);

/// Within this time, agents reconnect, static pods restart, and a dead connection is noticed.
pub(super) const SETTLING: Duration = Duration::from_secs(45);

/// Idle days do not count.
const LONGEST_LIFE: Duration = Duration::from_hours(8);

const DAY_MS: i64 = 24 * 3_600_000;

impl Life {
    /// Lets the cluster and Liftlock work for some time.
    pub(super) fn pass(&mut self, time: Duration) -> Checked {
        self.site.clock_follows();
        let until = self.site.now + time;
        if until > LONGEST_LIFE {
            let state = self.rollout().map(|rollout| (rollout.phase(), rollout.reason));
            return Err(
                Invariant::Ends.broken(format!("the life has not ended after {LONGEST_LIFE:?}: {state:?}"))
            );
        }
        loop {
            while self.anything_moves() {}
            self.site.invariants.first_violation().map_or(Ok(()), Err)?;
            let world = self.site.twin.world();
            let is_accepted = self.run.as_ref().is_some_and(|run| run.accepts_outage);
            self.quorum
                .check(&world, |node| self.site.invariants.works_since(node).filter(|_| !is_accepted))?;
            skew::check(&world)?;
            drop(world);
            if self.site.now >= until {
                return Ok(());
            }
            self.site.time_passes(until.min(self.rechecks_at));
        }
    }

    fn anything_moves(&mut self) -> bool {
        let mut moved = self.site.come_back();
        while let Some(fault) = self.site.due_fault() {
            moved = true;
            match fault {
                ScheduledFault::Order { verb, .. } => self.interfere(&verb),
                fault => self.site.strike(fault),
            }
        }
        if self.site.now >= self.rechecks_at {
            self.rechecks_at = self.site.now + RECHECK_INTERVAL;
            self.site.keeper.iter().for_each(liftlock_keeper::Keeper::recheck_rollout);
        }
        if self.site.keeper.is_some() {
            self.site.coordinator_lives_on();
        }
        moved |= self.site.processes();
        moved |= self.site.network.pump();
        while let Some(arrived) = self.site.network.arrive() {
            moved = true;
            self.site.hear(arrived);
            self.site.coordinator_lives_on();
        }
        moved
    }

    /// Sets all wall clocks to the same later day, which is cheaper than to simulate idle days.
    pub(super) fn days_pass(&mut self, days: i64) {
        let clocks = &mut self.site.twin.world().wall_clock_off_by;
        let ahead = *clocks.entry("coordinator".to_owned()).or_default() + days * DAY_MS;
        clocks.extend(self.site.nodes.keys().map(|node| (node.clone(), ahead)));
        for clock in clocks.values_mut() {
            *clock = ahead;
        }
    }

    /// The coordinator's wall clock.
    pub(super) fn unix_ms(&self) -> u64 {
        self.site.twin.world().unix_ms("coordinator")
    }
}
