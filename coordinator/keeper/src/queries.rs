//! Answers operators' requests for information, such as the rollout, the gates and the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use liftlock_core::cluster::edits::Edit;
use liftlock_core::cluster::{ClusterReport, MAX_RECONNECT_S};
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::messages::{self, Live};
use liftlock_core::plan::catalogue::Catalogue;
use liftlock_core::plan::gates::{ROLLOUT_ACTIVE, Verdict, When};
use liftlock_core::plan::path::{Path, gates_on_the_way};
use liftlock_core::plan::planning::refuse_unknown_gates;
use liftlock_core::plan::{coordinator_node, limits};
use liftlock_core::rollout::IndexedPlan;
use liftlock_core::rollout::budget::Wait;
use liftlock_core::rollout::cause::Cause;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::duration::Expected;
use liftlock_core::rollout::hold::Hold;
use liftlock_core::rollout::hooks::Call;
use liftlock_core::rollout::{Lease, Phase, Rollout};
use liftlock_proto::message;
use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::plan::Policy;
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;

use super::{Keeper, KeeperError, Result, State};

/// A warning that a node's facts may be outdated. [`Keeper::nodes`] adds it if the agent has sent
/// no facts since the node's last lease ended.
const OUTDATED: &str = "this node's details may be outdated, because its agent has sent no report since \
                        Liftlock last changed the node";

impl Keeper {
    /// The newest rollout of `plan`. If `plan` is `None`, the newest rollout of any plan.
    pub fn rollout(&self, plan: Option<&PlanId>) -> Result<v1::Rollout> {
        let (progress, plan) = self.progress(plan)?;
        Ok(messages::with_plan(progress, &plan))
    }

    /// Like [`Self::rollout`], but returns the plan apart from the message. That is much quicker.
    pub fn progress(&self, plan: Option<&PlanId>) -> Result<(v1::Rollout, Arc<IndexedPlan>)> {
        let state = self.lock();
        let now_ms = state.soak.time_ms(self.clock.as_ref());
        let (number, rollout) = match plan {
            None => state.require_rollout()?,
            Some(id) => state.newest_of(id).ok_or_else(|| {
                KeeperError::NotFound(format!(
                    "there is no rollout of plan {id}. Hint: See `liftlock history`"
                ))
            })?,
        };
        Ok((state.progress_message(number, rollout, now_ms), Arc::clone(&rollout.plan)))
    }

    /// One of the rollouts of `plan`. `run` counts them from 1, oldest first.
    pub fn run_of(&self, plan: &PlanId, run: u32) -> Result<v1::Rollout> {
        let state = self.lock();
        let runs = || state.saved.rollouts.iter().filter(|(_, rollout)| rollout.plan.id == *plan);
        let (_, (number, rollout)) = (1..).zip(runs()).find(|(own, _)| *own == run).ok_or_else(|| {
            let runs = liftlock_core::counted(runs().count(), "run");
            KeeperError::NotFound(format!(
                "there is no run {run} of plan {plan}. Note: The coordinator knows {runs}"
            ))
        })?;
        Ok(state.rollout_message(*number, rollout, state.soak.time_ms(self.clock.as_ref())))
    }

    /// When an operator last told a rollout to go on, in milliseconds since the Unix epoch; 0 if
    /// nobody has.
    pub fn continued_at_ms(&self) -> u64 {
        use HistoryKind::{Resumed, Retried, RollbackOrdered};
        let continues = |record: &&HistoryRecord| matches!(record.kind, Resumed | Retried | RollbackOrdered);
        self.lock().saved.history.values().rfind(continues).map_or(0, |record| record.at_ms)
    }

    /// Lists every gate with its result for an upgrade to `target`. The default target is the
    /// newest version to which every node can be upgraded. A gate is listed as closed if it
    /// prevents a new plan ([`Keeper::plan`]), or if it blocks the active rollout.
    pub fn gates(&self, target: Option<KubernetesVersion>, policy: &Policy) -> Result<v1::ListGatesResponse> {
        if let Some(unknown) = refuse_unknown_gates(policy).next() {
            return Err(KeeperError::Invalid(unknown.message));
        }
        let (report, under_way, is_node_at_work) = {
            let state = self.lock();
            let leased = state.rollout().and_then(|rollout| rollout.leased().next());
            (Arc::clone(state.facts.report()), state.active_rollout_message(), leased.is_some())
        };
        let catalogue = self.catalogue()?;
        let target = target
            .or_else(|| newest_offered(&report, &catalogue))
            .ok_or_else(|| KeeperError::NotNow(report.no_report_message()))?;
        let mut gates = gates_on_the_way(&report, target, policy, &catalogue);
        if let Some(why) = under_way {
            for (gate, verdict, found) in &mut gates {
                // The rollout's own work can close a gate, for example by restarting an etcd
                // member. So a closed gate is shown as unknown while any node has a lease. If the
                // gate is checked only before the rollout starts, it is shown as unknown during the
                // whole rollout.
                let may_be_own_work = is_node_at_work || gate.when == When::Before;
                if gate.name == ROLLOUT_ACTIVE.name {
                    (*verdict, *found) = (Verdict::Refused, vec![why.clone()]);
                } else if may_be_own_work && *verdict > Verdict::Accepted {
                    (*verdict, *found) = (Verdict::Unknown, Vec::new());
                }
            }
        }
        let gates = gates.into_iter().map(messages::gate).collect();
        Ok(v1::ListGatesResponse { to_version: target.to_string(), gates })
    }

    /// The cluster's version, which kubeadm has written into `kubeadm-config`.
    pub fn cluster_version(&self) -> Result<KubernetesVersion> {
        let report = self.report();
        let cluster =
            report.cluster.as_ref().ok_or_else(|| KeeperError::NotNow(report.no_report_message()))?;
        Ok(cluster.kubeadm_config_version)
    }

    /// The nodes that Liftlock does not upgrade, because there is no agent for their operating
    /// system.
    pub fn raised_by_hand(&self) -> Vec<String> {
        self.report().raised_by_hand().map(ToString::to_string).collect()
    }

    /// Returns the manually changed settings that kubeadm would overwrite during this upgrade. The
    /// map lists the affected nodes for each setting.
    pub fn edits_on(&self, path: &Path) -> BTreeMap<Edit, Vec<NodeName>> {
        path.edits(&self.report())
    }

    /// What this path means for the coordinator's own node, if anything.
    pub fn coordinator_note(&self, path: &Path) -> Option<String> {
        coordinator_node::note(path, &self.report())
    }

    /// The limits of Liftlock that apply to this path.
    pub fn limits_of(&self, path: &Path) -> Vec<String> {
        limits::notes(path, &self.report())
    }

    /// Lists every node that has an agent or a Node object. If a node has not sent facts since its
    /// last lease ended, its entry has a note that the facts may be outdated.
    pub fn nodes(&self) -> Vec<v1::NodeEntry> {
        let state = self.lock();
        let objects = state.facts.nodes();
        let mut names: BTreeSet<NodeName> = state.saved.enrolled.keys().cloned().collect();
        names.extend(state.sessions.all().keys().cloned());
        names.extend(objects.keys().cloned());
        let outdated = state.unanswered(state.recheck.after_leases());
        let facts = |name: &NodeName| {
            let mut facts = state.facts.whole(name)?;
            if outdated.contains_key(name) {
                facts.errors.push(OUTDATED.to_owned());
            }
            Some(facts)
        };
        // Use the time of the agent's last message or of its disconnection, whichever is later. An
        // idle agent may send nothing for hours before it disconnects.
        let last_seen_ms = |name: &NodeName| {
            state.heartbeats.last_seen_ms(name).max(state.sessions.disconnected_at_ms(name))
        };
        let entry = |name: NodeName| v1::NodeEntry {
            enrolled: state.saved.enrolled.contains_key(&name),
            connected: state.sessions.has(&name),
            revoked: state.is_revoked(&name),
            last_seen_ms: last_seen_ms(&name).unwrap_or(0),
            facts: facts(&name),
            cluster_node: objects.get(&name).map(|node| node.message()),
            name: name.into(),
        };
        names.into_iter().map(entry).collect()
    }

    /// Returns the input for a forecast of the remaining rollout. The [`Path`] contains only the
    /// nodes that still wait for a lease. The [`Conduct`] contains the rollout's windows, alerts
    /// and hooks. Fails if the rollout has ended.
    pub fn not_started(&self) -> Result<(Path, Conduct)> {
        let state = self.lock();
        let (_, rollout) = state.require_rollout()?;
        if rollout.is_final() {
            return Err(KeeperError::NotNow(format!(
                "the rollout of plan {} has ended. Hint: To see the drain forecast for a new rollout, run \
                 `liftlock plan VERSION`",
                rollout.plan.id
            )));
        }
        Ok((rollout.not_started(), rollout.conduct.clone()))
    }

    /// Returns up to `most` history records whose sequence number is below `sequence`, newest
    /// first.
    pub fn history_before(&self, sequence: u64, most: usize) -> Vec<(u64, HistoryRecord)> {
        let state = self.lock();
        let newest_first = state.saved.history.range(..sequence).rev().take(most);
        newest_first.map(|(sequence, record)| (*sequence, record.clone())).collect()
    }

    /// Up to `most` of the newest `wanted` history records, oldest first, with sequence numbers.
    pub fn newest_history(
        &self,
        most: usize,
        wanted: impl Fn(&HistoryRecord) -> bool,
    ) -> Vec<(u64, HistoryRecord)> {
        let state = self.lock();
        let newest_first = state.saved.history.iter().rev().filter(|(_, record)| wanted(record)).take(most);
        let mut records: Vec<_> =
            newest_first.map(|(sequence, record)| (*sequence, record.clone())).collect();
        records.reverse();
        records
    }

    /// The current facts. Work on them does not keep the agents waiting.
    pub(super) fn report(&self) -> Arc<ClusterReport> {
        Arc::clone(self.lock().facts.report())
    }

    /// The history, oldest first, with sequence numbers.
    pub fn history(&self, plan: Option<&PlanId>) -> Vec<(u64, HistoryRecord)> {
        self.newest_history(usize::MAX, |record| plan.is_none() || record.plan.as_ref() == plan)
    }
}

/// Returns the newest version to which the cluster can be upgraded. Every node's repository must
/// offer this version, and the catalogue must allow it. The version must be at most one minor
/// version ahead of the cluster. If there is no such version, returns the cluster's version.
fn newest_offered(report: &ClusterReport, catalogue: &Catalogue) -> Option<KubernetesVersion> {
    let present = report.cluster.as_ref()?.kubeadm_config_version;
    let agents = || report.nodes.values().filter_map(|node| node.agent.as_ref());
    let offered = agents().flat_map(|agent| &agent.offered).copied();
    let near = offered.filter(|version| *version > present && version.minor <= present.minor + 1);
    let near = near.filter(|version| catalogue.allows(*version));
    Some(
        near.filter(|version| agents().all(|agent| agent.offered.contains(version))).max().unwrap_or(present),
    )
}

/// The time of the newest history record that shows progress of the rollout; 0 if there is no such
/// record.
fn last_progress_ms<'a>(oldest_first: impl DoubleEndedIterator<Item = &'a HistoryRecord>) -> u64 {
    let mut newest_first = oldest_first.rev();
    newest_first.find(|record| record.kind.is_progress()).map_or(0, |record| record.at_ms)
}

impl State {
    fn newest_of(&self, id: &PlanId) -> Option<(u64, &Rollout)> {
        let mut newest_first = self.saved.rollouts.iter().rev();
        newest_first.find(|(_, rollout)| rollout.plan.id == *id).map(|(number, rollout)| (*number, rollout))
    }

    /// If a rollout is active, returns a message that tells the operator to wait for its end and
    /// then plan again. Planning during a rollout does not work, because the gates would mistake
    /// unfinished changes for cluster problems. Returns `None` if no rollout is active, or if every
    /// node has reached the current stop.
    pub(super) fn active_rollout_message(&self) -> Option<String> {
        let rollout = self.rollout().filter(|rollout| !rollout.is_final() && !rollout.is_raised())?;
        let now = match rollout.phase() {
            Phase::Paused => {
                "is paused. Hint: Continue it with `liftlock resume` or end it with `liftlock abort`. Plan \
                 again when the rollout has ended"
            }
            Phase::Halted { .. } => {
                "is halted. Hint: `liftlock status` shows how to continue or end it. Plan again when the \
                 rollout has ended"
            }
            _ => {
                "is still changing the cluster. Hint: Follow the rollout with `liftlock status --watch`, \
                 and plan again when it has ended"
            }
        };
        Some(format!("the rollout of plan {} {now}", rollout.plan.id))
    }

    /// Converts a rollout to the gRPC message that operators receive. `now_ms` must come from
    /// the clock for soak times.
    pub(super) fn rollout_message(&self, number: u64, rollout: &Rollout, now_ms: u64) -> v1::Rollout {
        messages::with_plan(self.progress_message(number, rollout, now_ms), &rollout.plan)
    }

    fn progress_message(&self, number: u64, rollout: &Rollout, now_ms: u64) -> v1::Rollout {
        let newest = self.saved.newest().is_some_and(|(newest, _)| newest == number);
        let plans = if newest { message::joined(&self.plans) } else { String::new() };
        let (cause, obstacle) = self.obstacle(newest, now_ms).unzip();
        let cause = cause.or_else(|| rollout.paused_after.as_ref().map(|_| Cause::Decision));
        let taint = self.taint_warning(now_ms).filter(|_| newest).unwrap_or_default();
        let live = |node: &NodeName, lease: Option<Lease>| self.live(node, lease, newest);
        let mut message = messages::rollout(rollout, &live, obstacle.as_deref());
        // If the coordinator cannot write to its store, show this problem instead of any other
        // reason. Operators must fix it first.
        if let (Some(Cause::Store), Some(failure)) = (cause, &obstacle) {
            message.reason.clone_from(failure);
        }
        let held_until_ms = self.held_until_ms(newest, now_ms);
        let of_the_plan = |record: &&HistoryRecord| record.plan.as_ref() == Some(&rollout.plan.id);
        let history = || self.saved.history.values().filter(of_the_plan);
        if rollout.phase() == Phase::Paused
            && let Some(last) =
                history().rfind(|record| matches!(record.kind, HistoryKind::Paused | HistoryKind::Resumed))
            && last.kind == HistoryKind::Paused
            && last.text.starts_with(super::orders::PAUSED_BECAUSE)
        {
            let reasons = [last.text.as_str(), &message.reason];
            message.reason =
                reasons.into_iter().filter(|reason| !reason.is_empty()).collect::<Vec<_>>().join("; ");
        }
        let earlier = self.saved.rollouts.range(..=number);
        let run = earlier.map(|(_, other)| u32::from(other.plan.id == rollout.plan.id)).sum();
        let progressed_at_ms = if newest { last_progress_ms(history()) } else { 0 };
        let halted_at_ms = if newest && matches!(rollout.phase(), Phase::Halted { .. }) {
            last_progress_ms(history().filter(|record| !record.kind.only_changes_settings()))
        } else {
            0
        };
        let left_behind = rollout.left_behind(self.facts.certificates(), || self.facts.report());
        let mut accepted = rollout.accepted_orders();
        accepted.abort |= newest && self.rollback_is_stuck(now_ms);
        let accepted_orders = Some(messages::accepted_orders(accepted));
        let waits_for = cause.map_or_default(|cause| cause.name().to_owned());
        let goes_on = newest && obstacle.is_none();
        let expected_end_ms = if goes_on { self.expected_end_ms(rollout, progressed_at_ms) } else { 0 };
        let warnings = if newest { self.warnings(rollout) } else { Vec::new() };
        v1::Rollout {
            undo_offer: self.undo_offer().filter(|_| newest).map(Into::into),
            run,
            plans,
            taint,
            held_until_ms,
            held_since_ms: cause.and_then(|cause| self.holding.since_ms(cause)).unwrap_or(0),
            progressed_at_ms,
            halted_at_ms,
            left_behind,
            waits_for,
            expected_end_ms,
            warnings,
            accepted_orders,
            ..message
        }
    }

    /// Estimates the time at which the rollout will end, in milliseconds since the Unix epoch.
    /// Returns 0 if this time is unknown. `progressed_at_ms` is the time at which the rollout last
    /// made progress or got a command from an operator.
    fn expected_end_ms(&self, rollout: &Rollout, progressed_at_ms: u64) -> u64 {
        let expected = Expected::of(&rollout.plan.policy, self.saved.rollouts.values());
        rollout.expected_end_ms(&expected, progressed_at_ms).unwrap_or(0)
    }

    fn live(&self, node: &NodeName, lease: Option<Lease>, newest: bool) -> Live {
        let connected = self.sessions.has(node);
        let (last_output_kind, last_output) =
            self.heartbeats.last_output(node).filter(|_| newest).unwrap_or_default();
        Live {
            connected,
            revoked: self.is_revoked(node),
            absent_since_ms: if connected { 0 } else { self.sessions.absent_since_ms(node) },
            last_output,
            last_output_kind,
            last_output_step: lease.map_or_default(|_| self.heartbeats.last_output_step(node)),
            progressed_at_ms: lease.map_or(0, |lease| last_progress_ms(self.saved.history_of(lease.token))),
        }
    }

    /// The time at which the waiting rollout will continue by itself, in milliseconds since the
    /// Unix epoch. Returns 0 if the rollout is not waiting, if the time is unknown, or if the
    /// rollout is not the current one (`newest` is false).
    fn held_until_ms(&self, newest: bool, now_ms: u64) -> u64 {
        // Whether the rollout is ready to grant its next lease now. Outside obstacles (`Hold`),
        // such as a closed gate, are ignored here.
        let is_due = newest && self.rollout().is_some_and(|rollout| rollout.due(now_ms).is_ok());
        let until = self.holding.reason().filter(|_| is_due).and_then(Hold::until);
        until.and_then(|until| u64::try_from(until.as_millisecond()).ok()).unwrap_or(0)
    }

    /// Returns why the current rollout is blocked: a `Cause`, and a text for operators.
    ///
    /// Returns `None` if the rollout is not blocked. Waiting for the end of a lease or for an
    /// operator's command does not count as being blocked. Always returns `None` for an older
    /// rollout (`newest` is false).
    fn obstacle(&self, newest: bool, now_ms: u64) -> Option<(Cause, String)> {
        if !newest {
            return None;
        }
        let unknown_lease = || {
            self.sessions.holder_of_unknown_lease().map(|node| {
                let left = self
                    .heartbeats
                    .last_output(node)
                    .filter(|(kind, _)| *kind == v1::OutputKind::CommandRuns);
                let left = left.map_or_default(|(_, line)| format!(". Also: on {node}, {line}"));
                format!(
                    "the agent on {node} may be changing that node, but the coordinator has no record of \
                     this work. Cause: the coordinator's database was restored from an old backup. Note: No \
                     other node is upgraded until {node} reports that its work has ended. Hint: If the \
                     machine is lost, switch it off and revoke its join token (`liftlock token list`, \
                     `liftlock token revoke ID --fenced`){left}"
                )
            })
        };
        let unheard = self.not_yet_connected().min_by_key(|node| self.rollout()?.plan.position(node));
        let expected = || {
            unheard.filter(|_| self.sessions.awaits_agents(now_ms)).map(|node| {
                format!(
                    "the coordinator has just started and is waiting for {node}'s agent to reconnect. \
                     Note: This should take less than {MAX_RECONNECT_S} s"
                )
            })
        };
        let away = || {
            unheard.map(|node| {
                format!(
                    "the coordinator started more than {MAX_RECONNECT_S} s ago, but {node}'s agent has not \
                     reconnected. Note: The agent may still be changing {node}, so no node is upgraded \
                     until the agent connects. Hint: Check `systemctl status liftlock-agent` on {node}. \
                     Hint: If the machine is lost, switch it off and revoke its join token (`liftlock token \
                     list`, `liftlock token revoke ID --fenced`). Hint: If it has left the cluster, \
                     run `liftlock abort` and plan again"
                )
            })
        };
        let awaited = || expected().or_else(away);
        let absent = || {
            let is_revoked = |node: &NodeName| self.dismissed(node);
            let absent = self.rollout()?.waits_for_absent(&self.sessions.nodes(), is_revoked, now_ms)?;
            Some(expected().unwrap_or(absent))
        };
        let of = |cause: Cause| move |text: String| (cause, text);
        let without_agent = || awaited().or_else(absent).map(of(Cause::AgentAway));
        let held = || self.holding.reason().map(|hold| (Cause::from(hold), hold.to_string()));
        let held_up = || match self.rollout()?.due(now_ms) {
            Ok(_) => without_agent().or_else(held),
            Err(soaking @ (Wait::Soaking { .. } | Wait::LookingAtNewNodes { .. })) => {
                Some((Cause::Soak, soaking.to_string()))
            }
            Err(Wait::For(_)) => {
                let next_stop = self.next_stop_blocker().map(of(Cause::Gate));
                next_stop.or_else(|| absent().map(of(Cause::AgentAway)))
            }
        };
        // Report only the most important reason for the wait. The reasons below are in order of
        // importance.
        let hook = |counts: fn(&Call) -> bool| {
            let call = self.hooks.due().filter(|call| counts(call));
            call.map(|call| (Cause::Hook, call.waiting()))
        };
        let failure = self.failure.clone().map(of(Cause::Store));
        failure
            .or_else(|| unknown_lease().map(of(Cause::AgentAway)))
            .or_else(|| self.unsigned(now_ms).map(of(Cause::Decision)))
            .or_else(|| hook(|call| call.failure().is_some()))
            .or_else(held_up)
            .or_else(|| hook(|_| true))
    }
}
