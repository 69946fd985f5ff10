//! Decides whether the next node may get its lease now. The possible reasons to wait are checked
//! one after the other.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_core::plan::gates;
use liftlock_core::plan::path::Path;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::cause::Cause;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::duration::Expected;
use liftlock_core::rollout::hold::{self, Hold};
use liftlock_core::rollout::{NodeState, Rollout};
use liftlock_identity::clock::Clock;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlannedNode, Policy, Purpose};
use liftlock_proto::version::KubernetesVersion;

use super::gate_recheck::Clearance;
use super::{Keeper, State};

/// Why nodes wait.
#[derive(Default)]
pub(super) struct Holding {
    reason: Option<Hold>,
    since_ms: Option<(Cause, u64)>,
    /// The problems with the files of nodes whose turn has not come yet.
    pub(super) ahead: BTreeMap<NodeName, Hold>,
}

impl Holding {
    /// Why the next node's upgrade cannot start yet.
    pub(super) fn reason(&self) -> Option<&Hold> {
        self.reason.as_ref()
    }

    /// Since when the rollout has been held for this cause, in milliseconds since the Unix epoch.
    pub(super) fn since_ms(&self, cause: Cause) -> Option<u64> {
        self.since_ms.filter(|(held, _)| *held == cause).map(|(_, at_ms)| at_ms)
    }

    pub(super) fn hold(&mut self, reason: Hold) {
        if self.reason.as_ref() != Some(&reason) {
            tracing::info!("{reason}");
        }
        self.reason = Some(reason);
    }

    pub(super) fn release(&mut self) {
        self.reason = None;
    }

    /// Call this after a decision. A hold that was released and set again in it keeps its time.
    pub(super) fn note_time(&mut self, clock: &dyn Clock) {
        let cause = self.reason.as_ref().map(Cause::from);
        self.since_ms = cause.map(|cause| (cause, self.since_ms(cause).unwrap_or_else(|| clock.unix_ms())));
    }
}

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

    /// Returns those of the `due` nodes that may get their leases now. If nodes must wait, remembers why.
    ///
    /// A node normally waits only before its first lease. Later leases are granted at once, because
    /// an earlier lease may have left the node unhealthy, and only a new lease can repair it. There
    /// are two exceptions. If the drain of a node that is being replaced is retried, the retry waits
    /// until the new machine accepts pods. And a control plane's rollback waits for etcd's quorum,
    /// and while a kubelet would be too new for it.
    pub(super) fn cleared(
        &mut self,
        rollout: &Rollout,
        mut due: Vec<(NodeName, Purpose)>,
        clock: &dyn Clock,
    ) -> Vec<(NodeName, Purpose)> {
        due.retain(|(node, _)| !self.awaits_new_agent(node));
        let is_untouched = |node: &NodeName| matches!(rollout.node(node), Some((_, NodeState::Prepared)));
        let those = |are: &dyn Fn(&NodeName) -> bool| -> Vec<&PlannedNode> {
            due.iter()
                .filter(|(node, _)| are(node))
                .filter_map(|(node, _)| Some(rollout.node(node)?.0))
                .collect()
        };
        let checked_again = those(&|node| {
            rollout.is_retrying_drain(node) || rollout.rollback_needs_facts(node, self.facts.report())
        });
        let clearance = if checked_again.is_empty() {
            self.clearance_for_first_leases(rollout, those(&is_untouched), clock)
        } else {
            self.clearance_from_control_planes(rollout, checked_again.clone(), clock)
        };
        let mut passed = BTreeSet::new();
        match clearance {
            Clearance::Awaited => {}
            Clearance::Closed(hold) => self.holding.hold(hold),
            Clearance::Open(nodes) => {
                self.holding.release();
                passed.extend(nodes.into_iter().map(|planned| &planned.name));
            }
        }
        due.retain(|(node, _)| {
            passed.contains(node)
                || !(is_untouched(node) || checked_again.iter().any(|planned| planned.name == *node))
        });
        due
    }

    fn clearance_for_first_leases<'a>(
        &mut self,
        rollout: &Rollout,
        nodes: Vec<&'a PlannedNode>,
        clock: &dyn Clock,
    ) -> Clearance<Vec<&'a PlannedNode>> {
        let Some(first) = nodes.first() else { return Clearance::Awaited };
        let by_windows = self.held_by_windows(rollout, first, clock);
        match by_windows.map_or_else(|| self.clearance_from_alerts(rollout, clock), Clearance::Closed) {
            Clearance::Awaited => return Clearance::Awaited,
            Clearance::Closed(hold) => {
                // The facts from the control planes will be outdated when this wait ends.
                self.recheck.discard();
                return Clearance::Closed(hold);
            }
            Clearance::Open(()) => {}
        }
        let mut nodes = match self.clearance_from_control_planes(rollout, nodes, clock) {
            Clearance::Open(nodes) => nodes,
            waiting => return waiting,
        };
        let call = |planned: &&PlannedNode| rollout.hook_in_the_way(&planned.name);
        if let Some(hold) = self.hooks.wait_for(nodes.first().and_then(call)) {
            return Clearance::Closed(hold);
        }
        nodes.retain(|planned| !self.awaits_taint_update() && call(planned).is_none());
        Clearance::Open(nodes)
    }

    fn held_by_windows(&self, rollout: &Rollout, next: &PlannedNode, clock: &dyn Clock) -> Option<Hold> {
        if rollout.conduct.windows.is_empty() {
            return None;
        }
        let expected = Expected::of(&rollout.plan.policy, self.saved.rollouts.values());
        Hold::by_windows(&rollout.conduct, clock.now(), expected.lease_ms(next.role))
    }
}
