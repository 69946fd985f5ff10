//! Decides whether the next node may get its lease now. The possible reasons to wait are checked
//! one after the other.

use liftlock_core::plan::gates;
use liftlock_core::plan::path::Path;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::duration::Expected;
use liftlock_core::rollout::hold::{self, Hold};
use liftlock_core::rollout::{NodeState, Rollout};
use liftlock_identity::clock::Clock;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;

use super::gate_recheck::Clearance;
use super::{Keeper, State};

impl Keeper {
    /// Plans an upgrade from the current facts, but does not start it. Also checks that the upgrade
    /// is possible with the maintenance windows, alerts and hooks in `conduct`. If the upgrade is
    /// not possible, returns all refusals.
    pub fn plan_with_conduct(
        &self,
        target: KubernetesVersion,
        policy: &Policy,
        conduct: &Conduct,
    ) -> Result<Path, Vec<Refusal>> {
        let path = self.plan(target, policy)?;
        let refusals = self.lock().conduct_refusals(&path, conduct, self.clock.as_ref());
        if refusals.is_empty() { Ok(path) } else { Err(refusals) }
    }

    /// Estimates when the upgrade can start, and how many maintenance windows the whole `path`
    /// needs. Returns the estimate as a text for operators. Returns `None` if there are no windows,
    /// or if one of the leases fits into no window.
    pub fn fit_into_windows(&self, path: &Path, conduct: &Conduct) -> Option<String> {
        let expected = Expected::of(&path.first.policy, self.lock().saved.rollouts.values());
        hold::estimate_schedule(path, conduct, self.clock.now(), &expected)
    }
}

impl State {
    pub(super) fn conduct_refusals(&self, path: &Path, conduct: &Conduct, clock: &dyn Clock) -> Vec<Refusal> {
        let expected = Expected::of(&path.first.policy, self.saved.rollouts.values());
        let mut refusals = hold::refusals(path, conduct, clock.now(), &expected);
        refusals.extend(self.hook_refusals(path, conduct));
        refusals.extend(self.drain_option_refusal(path));
        refusals.extend(self.health_check_refusal(conduct));
        if !conduct.alerts.is_default() && self.alerts.is_none() {
            refusals.push(Refusal::of(
                &gates::request::ALERTS_NOT_CONFIGURED,
                "the UpgradePlan sets `spec.alerts`, but no Prometheus is configured for this \
                 coordinator. Hint: Add [alerts] with the `url` of your Prometheus to \
                 /etc/liftlock/coordinator.toml and run `systemctl restart liftlock`. Hint: Or \
                 remove `spec.alerts`",
            ));
        }
        refusals
    }

    /// Checks whether the next node may get its lease. If the node must wait, remembers the reason.
    ///
    /// A node normally waits only before its first lease. Later leases are granted at once, because
    /// an earlier lease may have left the node unhealthy, and only a new lease can repair it. The
    /// one exception is a node that is being replaced by a new machine. If the drain of such a node
    /// is retried, the retry waits until the new machine accepts pods.
    pub(super) fn may_begin(&mut self, rollout: &Rollout, node: &NodeName, clock: &dyn Clock) -> bool {
        let Some((planned, state)) = rollout.node(node) else { return true };
        if rollout.is_retrying_drain(node) {
            return match self.clearance_from_control_planes(rollout, planned, clock) {
                Clearance::Awaited => false,
                Clearance::Closed(hold) => self.held_by(hold),
                Clearance::Open => {
                    self.held = None;
                    true
                }
            };
        }
        if !matches!(state, NodeState::Prepared) {
            return true;
        }
        if !rollout.conduct.windows.is_empty() {
            let expected = Expected::of(&rollout.plan.policy, self.saved.rollouts.values());
            let lease_ms = expected.lease_ms(planned.role);
            if let Some(hold) = Hold::by_windows(&rollout.conduct, clock.now(), lease_ms) {
                // Discard the facts from the control planes, because they will be outdated by the
                // time the maintenance window opens.
                self.reset_gate_recheck();
                return self.held_by(hold);
            }
        }
        match self.clearance_from_alerts(rollout, clock) {
            Clearance::Awaited => return false,
            Clearance::Closed(hold) => {
                self.reset_gate_recheck();
                return self.held_by(hold);
            }
            Clearance::Open => {}
        }
        match self.clearance_from_control_planes(rollout, planned, clock) {
            Clearance::Awaited => false,
            Clearance::Closed(hold) => self.held_by(hold),
            Clearance::Open => {
                if let Some(hold) = self.held_by_hook(rollout.hook_in_the_way(node)) {
                    return self.held_by(hold);
                }
                self.held = None;
                true
            }
        }
    }

    fn held_by(&mut self, hold: Hold) -> bool {
        if self.held.as_ref() != Some(&hold) {
            tracing::info!("{hold}");
        }
        self.held = Some(hold);
        false
    }
}
