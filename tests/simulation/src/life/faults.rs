//! Draws the faults of an operation, and ends them.

use liftlock_proto::plan::Plan;

use super::time::{ROUND_TRIP, SETTLING};
use super::{Checked, Life};
use crate::schedule::{self, ScheduledFault, Verb};

impl Life {
    /// Schedules faults for the work on `plan` that starts now. `percent` is the chance of a fault
    /// that stops the rollout.
    pub(super) fn draw_faults(&mut self, plan: &Plan, percent: u64) {
        if self.operations_left == 0 {
            return;
        }
        let nodes: Vec<String> = self.site.nodes.keys().cloned().collect();
        let count = self.random.weighted(&[(6, 0), (3, 1), (1, 2)]);
        let mut faults: Vec<_> = (0..count).map(|_| schedule::fault(&mut self.random, &nodes, 1)).collect();
        // In a life, these two are operations of their own.
        faults.retain(|fault| {
            !matches!(fault, ScheduledFault::CoordinatorRestored { .. } | ScheduledFault::ClockSet { .. })
        });
        if self.random.percent(percent) {
            faults.extend(self.stopping_fault(plan));
        }
        for fault in &faults {
            self.tell(&format!("  scheduled: {fault:?}"));
        }
        self.site.arm(&faults);
    }

    fn stopping_fault(&mut self, plan: &Plan) -> Option<ScheduledFault> {
        if plan.nodes.len() > 1 && self.random.percent(25) {
            return Some(ScheduledFault::Order { at: self.random.time(0..60_000), verb: Verb::Pause });
        }
        let node = self.random.one(&plan.nodes)?;
        // A step that only looks has no change that could fail.
        let steps = node.steps.iter().map(liftlock_proto::step::Step::name);
        let steps: Vec<_> =
            steps.filter(|step| !step.starts_with("verify") && !step.ends_with("gate")).collect();
        let long = steps.iter().find(|step| step.starts_with("kubeadm") && node.role.is_control_plane());
        let (step, changes) = match long {
            Some(step) if self.random.percent(35) => (*step, 36),
            _ => (*self.random.one(&steps)?, 3),
        };
        Some(ScheduledFault::StepFails {
            node: node.name.to_string(),
            step,
            nth: self.random.within(1..changes),
        })
    }

    /// Removes the causes of failures, and waits for the end of every outage.
    pub(super) fn faults_end(&mut self) -> Checked {
        self.site.arm(&[]);
        while self.has_outage() {
            while self.has_outage() {
                self.pass(ROUND_TRIP)?;
            }
            self.pass(SETTLING)?;
        }
        Ok(())
    }

    /// Whether a fault lasts, or waits for its time.
    pub(super) fn has_outage(&self) -> bool {
        let site = &self.site;
        !site.all_is_well() || site.network.is_parted() || site.twin.world().api_is_away_until > site.now
    }
}
