//! Converts the types of `core` to gRPC messages.

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::message;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::{Plan, PlannedNode, Purpose};
use liftlock_proto::strategy::Part;
use liftlock_proto::v1;

use crate::history::HistoryRecord;
use crate::lists::listed;
use crate::plan::forecast::{Budget, Finding, FindingKind, Forbidden, Forecast};
use crate::plan::gates::{Acceptable, Gate, Verdict, When};
use crate::plan::membership::Membership;
use crate::plan::refusal::Refusal;
use crate::rollout::accepted_orders::AcceptedOrders;
use crate::rollout::duration::{Durations, RoleDuration};
use crate::rollout::membership::under_lease;
use crate::rollout::path_progress::Stop;
use crate::rollout::{Lease, NodeState, Phase, Progress, Rollout, Timings};

mod compatibility;
mod conduct;
mod edits;
pub mod findings;
mod restoration;
mod workloads;

pub use workloads::workloads;

/// The live status of a node, which the coordinator keeps in memory and does not store.
#[derive(Debug, Clone, Default)]
pub struct Live {
    /// True if the agent is connected.
    pub connected: bool,
    /// The time at which the agent disconnected, in milliseconds since the Unix epoch; 0 while it
    /// is connected.
    pub absent_since_ms: u64,
    /// True if the agent is not connected because its certificate was revoked.
    pub revoked: bool,
    /// The last line that a command printed on the node.
    pub last_output: String,
    /// What that line says about the node.
    pub last_output_kind: v1::OutputKind,
    /// The step that has printed that line.
    pub last_output_step: String,
    /// The time at which the node last made progress under its lease, in milliseconds since the
    /// Unix epoch; 0 without a lease.
    pub progressed_at_ms: u64,
}

/// The maximum number of findings in the gRPC message for a forecast. Most gRPC clients accept
/// messages of at most 4 MiB, and this message must also hold the plans. Findings about blocked and
/// refused drains are always sent, and do not count towards the limit.
const FINDINGS: usize = 1000;

/// Converts a gate and the result of its check to a gRPC message.
pub fn gate((gate, verdict, findings): (&Gate, Verdict, Vec<String>)) -> v1::Gate {
    let consent = match gate.acceptable {
        Acceptable::Never => v1::GateConsent::Never,
        Acceptable::IfUnknown => v1::GateConsent::ToTheUnknown,
        Acceptable::Always => v1::GateConsent::Always,
    };
    let verdict = match verdict {
        Verdict::Passed => v1::GateVerdict::Passed,
        Verdict::Accepted => v1::GateVerdict::Accepted,
        Verdict::Unknown => v1::GateVerdict::Unknown,
        Verdict::Refused => v1::GateVerdict::Refused,
    };
    v1::Gate {
        name: gate.name.to_owned(),
        about: gate.about.to_owned(),
        consent: consent.into(),
        between_nodes: gate.when != When::Before,
        verdict: verdict.into(),
        findings,
    }
}

/// Converts a rollout to the gRPC message for operators. `obstacle` says why the rollout cannot
/// continue now. It is `None` if the rollout is just waiting for a lease to end or for an
/// operator's command.
///
/// The plan is left out, because it is large and never changes.
pub fn rollout(
    rollout: &Rollout,
    live: &dyn Fn(&NodeName, Option<Lease>) -> Live,
    obstacle: Option<&str>,
) -> v1::Rollout {
    let (phase, reason) = match rollout.phase() {
        Phase::Preparing => (v1::RolloutPhase::Preparing, None),
        Phase::Running => (v1::RolloutPhase::Running, None),
        Phase::Paused => {
            let after = rollout.paused_after.as_ref().map(|pool| format!("paused after pool {pool}"));
            let reasons: Vec<String> = pause_note(rollout).into_iter().chain(after).collect();
            (v1::RolloutPhase::Paused, Some(reasons.join("; ")).filter(|reasons| !reasons.is_empty()))
        }
        Phase::Halted { reason } => (v1::RolloutPhase::Halted, Some(reason)),
        Phase::Aborting => (v1::RolloutPhase::Aborting, None),
        Phase::BetweenStops => (v1::RolloutPhase::BetweenStops, None),
        Phase::Raised => (v1::RolloutPhase::Raised, None),
        Phase::Aborted => (v1::RolloutPhase::Aborted, None),
        Phase::RollingBack => (v1::RolloutPhase::RollingBack, rollout.answered.clone()),
        Phase::RolledBack => (v1::RolloutPhase::RolledBack, rollout.answered.clone()),
    };
    let one = |(planned, state): (&PlannedNode, &NodeState)| {
        let message = node(&rollout.plan, planned, state, live(&planned.name, state.lease()));
        match (rollout.quarantined.get(&planned.name), state) {
            (Some(why), NodeState::RolledBack { .. }) => {
                v1::RolloutNode { phase: v1::NodePhase::Quarantined.into(), failure: why.clone(), ..message }
            }
            _ => message,
        }
    };
    let reasons: Vec<String> = obstacle.map(str::to_owned).into_iter().chain(reason).collect();
    v1::Rollout {
        undo_offer: None,
        plan: None,
        phase: phase.into(),
        reason: message::joined(&reasons),
        nodes: rollout.nodes().map(one).collect(),
        started_at_ms: rollout.started_at_ms,
        ended_at_ms: rollout.ended_at_ms.unwrap_or(0),
        started_by: rollout.started_by.clone(),
        stop: rollout.path.stop,
        onward: rollout.path.onward.iter().map(stop).collect(),
        plans: String::new(),
        conduct: (!rollout.conduct.is_default()).then(|| rollout.conduct.clone().into()),
        held_until_ms: 0,
        held_since_ms: 0,
        run: 0,
        membership: describe_membership(rollout.plan.membership().cloned()),
        document: rollout.document.clone().unwrap_or_default(),
        taint: String::new(),
        left_behind: Vec::new(),
        progressed_at_ms: 0,
        halted_at_ms: 0,
        waits_for: String::new(),
        expected_end_ms: 0,
        warnings: Vec::new(),
        accepted_orders: None,
    }
}

/// Adds the plan to a message from [`rollout`].
pub fn with_plan(message: v1::Rollout, plan: &Plan) -> v1::Rollout {
    v1::Rollout { plan: Some(plan.clone().into()), ..message }
}

/// Makes a gRPC message that says which commands an operator may give now, such as pause or abort.
pub fn accepted_orders(orders: AcceptedOrders) -> v1::AcceptedOrders {
    let AcceptedOrders { pause, resume, abort, rollback, rollback_of_all } = orders;
    let rollback = rollback.into_iter().map(String::from).collect();
    v1::AcceptedOrders { pause, resume, abort, rollback, rollback_of_all }
}

/// Makes a note for a paused rollout. The note names the nodes that hold a lease, because their
/// upgrade continues despite the pause. `None` if no node holds a lease.
fn pause_note(rollout: &Rollout) -> Option<String> {
    let names: Vec<&str> = rollout.leased().map(|(planned, _)| planned.name.as_str()).collect();
    let names = listed(names);
    if names.is_empty() {
        None
    } else if rollout.finishes_despite_pause() {
        Some(format!("the pause comes too late, and Liftlock will finish its work on {names}"))
    } else {
        Some(format!("the pause takes effect when Liftlock has finished its work on {names}"))
    }
}

fn stop(ahead: &Stop) -> v1::Stop {
    v1::Stop {
        plan_id: ahead.id.to_string(),
        to_version: ahead.to_version.to_string(),
        membership: match ahead.membership() {
            None if ahead.upgrades_etcd() => "a newer etcd".to_owned(),
            membership => describe_membership(membership),
        },
    }
}

/// Describes the machines that join or leave the cluster. Returns an empty text if there are none.
fn describe_membership(membership: Option<Membership>) -> String {
    membership.map_or_default(|membership| membership.to_string())
}

fn node(plan: &Plan, planned: &PlannedNode, state: &NodeState, live: Live) -> v1::RolloutNode {
    let phase = match state {
        NodeState::Pending => v1::NodePhase::Pending,
        NodeState::Prepared => v1::NodePhase::Prepared,
        NodeState::Leased { .. } => v1::NodePhase::Leased,
        NodeState::Raised { .. } => match planned.part() {
            Part::Raise if !plan.policy.kind.is_upgrade() => v1::NodePhase::Done,
            Part::Raise => v1::NodePhase::Raised,
            Part::Join => v1::NodePhase::Joined,
            Part::Empty => v1::NodePhase::Emptied,
            Part::Leave => v1::NodePhase::Left,
            Part::End | Part::UpgradeEtcd => v1::NodePhase::Done,
        },
        NodeState::Unprepared { .. } | NodeState::Failed { .. } => v1::NodePhase::Failed,
        NodeState::ToRetry { .. } => v1::NodePhase::ToRetry,
        NodeState::ToRollBack { .. } => v1::NodePhase::ToRollBack,
        NodeState::RolledBack { .. } => v1::NodePhase::RolledBack,
        NodeState::Gone => v1::NodePhase::Gone,
    };
    let mut last = Last::of(planned, state);
    let steps = match state {
        NodeState::Leased { purpose, .. } | NodeState::Failed { purpose, .. } => {
            &under_lease(plan, planned, *purpose).0
        }
        _ => &planned.steps,
    };
    // A rollback reports a step only when it is undone, so only its output tells the current one.
    if matches!(state, NodeState::Leased { purpose: Purpose::RollBack, .. }) {
        last.step =
            (0..).zip(steps).find(|(_, step)| step.name() == live.last_output_step).map(|(index, _)| index);
    }
    let step = last.step.and_then(|index| steps.get(usize::try_from(index).ok()?));
    v1::RolloutNode {
        name: planned.name.to_string(),
        role: planned.role.into(),
        phase: phase.into(),
        fencing_token: last.lease.map_or(0, |lease| lease.token.0),
        step: step.map_or_default(|step| step.name().to_owned()),
        step_number: last.step.filter(|_| step.is_some()).map_or(0, |index| index + 1),
        steps_total: u32::try_from(steps.len()).unwrap_or(u32::MAX),
        failure: state.failure().unwrap_or_default().to_owned(),
        leased_at_ms: last.lease.map_or(0, |lease| lease.granted_at_ms),
        lease_ended_at_ms: last.ended_at_ms,
        timings: last.timings.map(|Timings { lease_ms, child_ms, wait_ms, snapshot_ms }| v1::Timings {
            lease_ms,
            child_ms,
            wait_ms,
            snapshot_ms,
        }),
        connected: live.connected,
        last_output: live.last_output,
        last_output_kind: live.last_output_kind.into(),
        purpose: purpose(state).into(),
        progressed_at_ms: live.progressed_at_ms,
        absent_since_ms: live.absent_since_ms,
        revoked: live.revoked,
    }
}

/// The purpose of a node's last lease.
fn purpose(state: &NodeState) -> v1::Purpose {
    match state {
        NodeState::Pending | NodeState::Prepared | NodeState::Unprepared { .. } | NodeState::Gone => {
            v1::Purpose::Unspecified
        }
        NodeState::Leased { purpose, .. } | NodeState::Failed { purpose, .. } => (*purpose).into(),
        NodeState::Raised { .. } | NodeState::ToRetry { .. } | NodeState::ToRollBack { .. } => {
            v1::Purpose::Raise
        }
        NodeState::RolledBack { .. } => v1::Purpose::RollBack,
    }
}

/// A node's last lease, and how far the work under this lease has progressed.
#[derive(Default)]
struct Last {
    lease: Option<Lease>,
    /// The number of the newest step that has started, counted from 0. `None` before the first
    /// step. Also `None` if the node waits for its rollback or has been rolled back.
    step: Option<u32>,
    ended_at_ms: u64,
    timings: Option<Timings>,
}

impl Last {
    fn of(planned: &PlannedNode, state: &NodeState) -> Self {
        let started_step = |progress: &Progress| (progress.attempt > 0).then_some(progress.index);
        match state {
            NodeState::Pending | NodeState::Prepared | NodeState::Unprepared { .. } | NodeState::Gone => {
                Self::default()
            }
            NodeState::Leased { lease, progress, .. } | NodeState::ToRetry { lease, progress } => {
                Self { lease: Some(*lease), step: started_step(progress), ..Self::default() }
            }
            NodeState::Raised { lease, ended_at_ms, timings } => Self {
                lease: Some(*lease),
                step: u32::try_from(planned.steps.len()).ok().and_then(|steps| steps.checked_sub(1)),
                ended_at_ms: *ended_at_ms,
                timings: Some(*timings),
            },
            NodeState::Failed { lease, ended_at_ms, timings, progress, .. } => Self {
                lease: Some(*lease),
                step: started_step(progress),
                ended_at_ms: *ended_at_ms,
                timings: Some(*timings),
            },
            NodeState::ToRollBack { lease, .. } => Self { lease: Some(*lease), ..Self::default() },
            NodeState::RolledBack { lease, ended_at_ms, timings } => Self {
                lease: Some(*lease),
                ended_at_ms: *ended_at_ms,
                timings: Some(*timings),
                ..Self::default()
            },
        }
    }
}

/// Converts a refusal to a message. A refusal is a reason why a plan cannot be made.
pub fn refusal(refusal: Refusal) -> v1::Refusal {
    let Refusal { rule, message, acceptable, .. } = refusal;
    v1::Refusal { rule: rule.to_owned(), message, acceptable }
}

/// Builds a gRPC message from an upgrade's forecast and its expected duration. The argument `met`
/// is either the forecast or the reason why there is none.
pub fn forecast(met: Result<Forecast, String>, durations: Durations) -> v1::Forecast {
    let (unknown, Forecast { mut findings, bound_otherwise, .. }) = match met {
        Ok(forecast) if !forecast.unmeasured.is_empty() => (unmeasured(&forecast.unmeasured), forecast),
        Ok(forecast) => (String::new(), forecast),
        Err(why) => (why, Forecast::default()),
    };
    let all = findings.len();
    let mut bearable = 0;
    findings.retain(|finding| {
        bearable += usize::from(!finding.what.is_always_shown());
        finding.what.is_always_shown() || bearable <= FINDINGS
    });
    let role = |known: RoleDuration| v1::RoleDuration {
        role: known.role.into(),
        lease_ms: known.lease_ms,
        leases: known.leases,
        part: if known.part.is_raise() { String::new() } else { known.part.name().to_owned() },
    };
    v1::Forecast {
        graceful_api_servers: Vec::new(),
        unknown,
        left_out: u32::try_from(all - findings.len()).unwrap_or(u32::MAX),
        findings: findings.into_iter().map(forecast_finding).collect(),
        bound_otherwise,
        durations: durations.roles.into_iter().map(role).collect(),
        duration_ms: durations.total_ms,
        windows: String::new(),
    }
}

/// Explains that there is no forecast, because the CPUs and memory of these machines are unknown.
fn unmeasured(machines: &[NodeName]) -> String {
    let names: Vec<&str> = machines.iter().map(NodeName::as_str).collect();
    format!(
        "the coordinator does not know the CPU and memory capacity of {}. Hint: Check the output of \
         `liftlock-agent facts` there. Hint: Install the same version of Liftlock on all machines",
        listed(names)
    )
}

fn forecast_finding(finding: Finding) -> v1::ForecastFinding {
    let message = finding.to_string();
    let Finding { node, to_version, workload, pods, what } = finding;
    let undeletable = match what {
        FindingKind::Refused(Forbidden::Unmanaged) => v1::Undeletable::UnmanagedPod,
        FindingKind::Refused(Forbidden::EmptyDir) => v1::Undeletable::EmptyDirData,
        _ => v1::Undeletable::Unspecified,
    };
    let nothing = || (OnBlocked::default(), Vec::new());
    let (kind, (on_blocked, budgets)) = match what {
        FindingKind::Blocked { on_blocked, budgets } => (v1::ForecastKind::Blocked, (on_blocked, budgets)),
        FindingKind::Refused(_) => (v1::ForecastKind::Refused, nothing()),
        FindingKind::Downtime(_) => (v1::ForecastKind::Downtime, nothing()),
        FindingKind::NoRoom { .. } => (v1::ForecastKind::NoRoom, nothing()),
    };
    v1::ForecastFinding {
        kind: kind.into(),
        node: node.into(),
        to_version: to_version.to_string(),
        workload,
        pods,
        budgets: budgets.into_iter().map(disruption_budget).collect(),
        message,
        on_blocked: on_blocked.into(),
        undeletable: undeletable.into(),
    }
}

fn disruption_budget(budget: Budget) -> v1::DisruptionBudget {
    let (namespace, name) = budget.name.split_once('/').unwrap_or_default();
    v1::DisruptionBudget {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        rule: budget.rule,
        disruptions_allowed: budget.allowed,
        current_healthy: budget.healthy,
        desired_healthy: budget.needed,
        unhealthy_may_go: budget.unhealthy_may_go,
        lifted_on_cordon: budget.lifted_on_cordon,
    }
}

/// Converts a record of the history to a message.
pub fn history_event(sequence: u64, record: HistoryRecord) -> v1::HistoryEvent {
    let HistoryRecord { at_ms, kind, plan, node, token, operator, text } = record;
    v1::HistoryEvent {
        sequence,
        at_ms,
        kind: kind.name().to_owned(),
        plan_id: plan.map_or_default(String::from),
        node: node.map_or_default(String::from),
        fencing_token: token.map_or(0, |FencingToken(number)| number),
        operator: operator.unwrap_or_default(),
        text,
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::plan::Purpose;

    use super::*;
    use crate::plan::forecast::{Cause, Forbidden};

    #[test]
    fn failed_rollback_is_not_reported_as_a_failed_upgrade() {
        let failed = NodeState::Failed {
            lease: Lease { token: FencingToken(3), granted_at_ms: 1 },
            ended_at_ms: 2,
            timings: Timings::default(),
            progress: Progress::default(),
            earlier: Progress::default(),
            failure: "no files".to_owned(),
            purpose: Purpose::RollBack,
        };
        assert_eq!(purpose(&failed), v1::Purpose::RollBack);
    }

    #[test]
    fn shortened_forecast_still_lists_drain_errors() {
        let finding = |number: usize, what| Finding {
            node: "w1".parse().unwrap(),
            to_version: "v1.31.2".parse().unwrap(),
            workload: format!("Deployment default/app-{number}"),
            pods: 1,
            what,
        };
        let mut findings: Vec<Finding> =
            (0..1500).map(|number| finding(number, FindingKind::Downtime(Cause::OneReplica))).collect();
        findings.push(finding(1500, FindingKind::Refused(Forbidden::EmptyDir)));
        let met = Forecast { findings, ..Forecast::default() };
        let message = forecast(Ok(met), Durations::default());
        assert_eq!((message.findings.len(), message.left_out), (1001, 500));
        assert_eq!(message.findings.last().unwrap().kind(), v1::ForecastKind::Refused);
        assert_eq!(message.findings[999].workload, "Deployment default/app-999");
    }
}
