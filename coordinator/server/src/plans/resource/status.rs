//! The status of an `UpgradePlan` object: conditions in the Kubernetes format, and the progress of
//! the rollout.

use liftlock_proto::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum length of a condition's message, in characters. A longer message is truncated. In a
/// large cluster, a refusal that names every node can exceed this length.
const LONGEST_MESSAGE: usize = 8192;

/// The state of the upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    /// The generation of the spec that this status describes.
    observed_generation: i64,
    /// A human-readable state of the object or its rollout. Programs should read the conditions
    /// instead.
    phase: Phase,
    /// The id of the plan that is or was rolled out. You can pass this id to `liftlock get`.
    #[serde(skip_serializing_if = "Option::is_none")]
    plan_id: Option<String>,
    /// The hash of the plan that `planId` names.
    #[serde(skip_serializing_if = "Option::is_none")]
    plan_hash: Option<String>,
    /// The target version of the plan in `planId`. An upgrade over several minor versions has one
    /// plan per minor version.
    #[serde(skip_serializing_if = "Option::is_none")]
    plan_version: Option<String>,
    /// How many nodes have been upgraded, and which node is being upgraded now.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Nodes>,
    /// When the rollout of the plan in `planId` started.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    started_at: Option<String>,
    /// When the rollout ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    ended_at: Option<String>,
    /// The object's conditions. The main ones are Accepted, Progressing, Succeeded and Degraded.
    /// Three more (Ready, Reconciling and Stalled) repeat this information for tools that use
    /// kstatus.
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    conditions: Vec<Condition>,
}

/// The number of nodes in each state, and the node that is being upgraded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Nodes {
    /// The number of nodes in the plan.
    total: u32,
    /// The number of nodes that have completed the plan.
    raised: u32,
    /// The number of nodes that have failed.
    failed: u32,
    /// The node that is being upgraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    /// The step that is running on the node in `current`.
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<String>,
}

/// The phase of this `UpgradePlan` or of its rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
enum Phase {
    Waiting,
    Refused,
    Preparing,
    Running,
    Paused,
    Halted,
    Aborting,
    BetweenStops,
    Raised,
    Aborted,
    RollingBack,
    RolledBack,
    Unknown,
}

/// A condition of the object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Condition {
    /// The type of the condition.
    #[serde(rename = "type")]
    kind: Kind,
    /// Whether the condition holds.
    status: ConditionStatus,
    /// The reason in one word: the name of a phase, or the name of the gate that refuses the plan.
    reason: String,
    /// A message for people that explains the reason and says what to do.
    message: String,
    /// The generation of the spec that the condition describes.
    observed_generation: i64,
    /// When the status of the condition last changed.
    #[schemars(extend("format" = "date-time"))]
    last_transition_time: String,
}

/// The type of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
enum Kind {
    /// The upgrade was planned and started, or there was nothing to do.
    Accepted,
    /// The rollout is in progress.
    Progressing,
    /// Every node runs the target version.
    Succeeded,
    /// The rollout needs an operator, or was rolled back after a failure.
    Degraded,
    /// Has the same status as the condition `Succeeded`, except that `Unknown` becomes `False`.
    Ready,
    /// The upgrade will continue on its own, or after an operator resumes it.
    Reconciling,
    /// The upgrade will not complete until an operator acts.
    Stalled,
}

/// The status of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
enum ConditionStatus {
    True,
    False,
    Unknown,
}

/// The result of the coordinator's attempt to start the upgrade of an `UpgradePlan` object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Acceptance {
    /// The coordinator has started the upgrade that this `UpgradePlan` describes.
    Started,
    /// No upgrade was needed, because every node already had the target version.
    AlreadyThere,
    /// The object's status says that its upgrade was started, but this coordinator's store has no
    /// record of that upgrade.
    StartedElsewhere,
    /// The object's upgrade cannot start yet. The text says why.
    Waiting(String),
    /// The document cannot be parsed, or a closed gate prevents the upgrade.
    Refused {
        /// The name of the first gate that prevents the upgrade, such as `api-outage`. If the name
        /// was read from the object's status, it is in camel case, such as `ApiOutage`.
        rule: String,
        /// All reasons for the refusal.
        why: String,
    },
}

/// The previous status of an `UpgradePlan` object.
#[derive(Debug, Clone, Default)]
pub(super) struct Before {
    observed_generation: i64,
    conditions: Vec<Condition>,
}

/// A change in the state of an `UpgradePlan` object.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StateChange<'a> {
    /// The reason in one word: the name of a phase, or the name of the gate that refuses the plan.
    pub(super) reason: &'a str,
    /// A description of the change, for people.
    pub(super) message: &'a str,
    /// True if the upgrade cannot continue until an operator acts.
    pub(super) is_warning: bool,
}

/// The status, reason and message of a condition.
type Verdict = (ConditionStatus, String, String);

impl Before {
    /// Reads an object's status, and ignores its invalid parts. Another program or another version
    /// of Liftlock may have written the status.
    pub(super) fn read(status: Option<&Value>) -> Self {
        let field = |name: &str| status.and_then(|status| status.get(name));
        let conditions = field("conditions").and_then(Value::as_array).into_iter().flatten();
        Self {
            observed_generation: field("observedGeneration").and_then(Value::as_i64).unwrap_or_default(),
            conditions: conditions.filter_map(|one| serde_json::from_value(one.clone()).ok()).collect(),
        }
    }

    fn condition(&self, kind: Kind) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.kind == kind)
    }

    /// Returns whether the status says that a coordinator has accepted this generation of the
    /// object's spec.
    pub(super) fn accepted(&self, generation: i64) -> bool {
        self.observed_generation == generation
            && self.condition(Kind::Accepted).is_some_and(|accepted| {
                accepted.status == ConditionStatus::True && accepted.observed_generation == generation
            })
    }

    /// Returns the refusal in this status, if the refusal applies to the given `generation` of the
    /// object's spec.
    pub(super) fn refusal(&self, generation: i64) -> Option<Acceptance> {
        let accepted = self.condition(Kind::Accepted)?;
        (accepted.status == ConditionStatus::False && accepted.observed_generation == generation)
            .then(|| Acceptance::Refused { rule: accepted.reason.clone(), why: accepted.message.clone() })
    }

    /// Whether this status says that the upgrade has ended, with or without success.
    pub(super) fn ended(&self) -> bool {
        self.condition(Kind::Succeeded).is_some_and(|succeeded| succeeded.status != ConditionStatus::Unknown)
    }
}

impl Status {
    /// Compares this status with the previous status, `before`, and describes the change. Returns
    /// `None` if the object's state has not changed.
    pub(super) fn news(&self, before: &Before) -> Option<StateChange<'_>> {
        let condition = |kind| self.conditions.iter().find(|condition| condition.kind == kind);
        let Condition { reason, message, .. } = condition(Kind::Ready)?;
        let known = before.condition(Kind::Ready).is_some_and(|known| known.reason == *reason);
        let is_warning = condition(Kind::Stalled)?.status == ConditionStatus::True;
        (!known).then_some(StateChange { reason, message, is_warning })
    }

    /// Returns whether both statuses are the same, except for the times of the conditions.
    pub(super) fn equals_ignoring_times(&self, other: &Self) -> bool {
        let timeless = |status: &Self| {
            let mut status = status.clone();
            status.conditions.iter_mut().for_each(|condition| condition.last_transition_time.clear());
            status
        };
        timeless(self) == timeless(other)
    }

    /// Makes the status of an `UpgradePlan` object from the object's rollout. `generation` is the
    /// object's generation.
    pub(super) fn of(
        acceptance: &Acceptance,
        rollout: Option<&v1::Rollout>,
        generation: i64,
        before: &Before,
        now_ms: u64,
    ) -> Self {
        let phase = phase(acceptance, rollout);
        let condition = |kind, (status, reason, message): Verdict| {
            let known = before.condition(kind).filter(|known| known.status == status);
            Condition {
                kind,
                status,
                reason,
                message: shortened(message),
                observed_generation: generation,
                last_transition_time: known
                    .map_or_else(|| time(now_ms), |known| known.last_transition_time.clone()),
            }
        };
        let plan = rollout.and_then(|rollout| rollout.plan.as_ref());
        let at = |ms: u64| (ms != 0).then(|| time(ms));
        Self {
            observed_generation: generation,
            phase,
            plan_id: plan.map(|plan| plan.id.clone()),
            plan_hash: plan.map(|plan| plan.hash.clone()),
            plan_version: plan.map(|plan| plan.to_version.clone()),
            nodes: rollout.map(Nodes::of),
            started_at: rollout.and_then(|rollout| at(rollout.started_at_ms)),
            ended_at: rollout.and_then(|rollout| at(rollout.ended_at_ms)),
            conditions: vec![
                condition(Kind::Accepted, accepted(acceptance, plan)),
                condition(Kind::Progressing, progressing(phase, rollout)),
                condition(Kind::Succeeded, succeeded(acceptance, phase)),
                condition(Kind::Degraded, degraded(phase, rollout)),
                condition(Kind::Ready, ready(acceptance, phase, rollout)),
                condition(Kind::Reconciling, reconciling(acceptance, phase, rollout)),
                condition(Kind::Stalled, stalled(acceptance, phase, rollout)),
            ],
        }
    }
}

impl Nodes {
    fn of(rollout: &v1::Rollout) -> Self {
        let count = |phase| {
            let nodes = rollout.nodes.iter().filter(|node| node.phase() == phase).count();
            u32::try_from(nodes).unwrap_or(u32::MAX)
        };
        let leased = leased(rollout);
        Self {
            total: u32::try_from(rollout.nodes.len())
                .unwrap_or(u32::MAX)
                .saturating_sub(count(v1::NodePhase::Gone)),
            raised: [
                v1::NodePhase::Raised,
                v1::NodePhase::Joined,
                v1::NodePhase::Emptied,
                v1::NodePhase::Left,
                v1::NodePhase::Done,
            ]
            .map(count)
            .iter()
            .sum(),
            failed: count(v1::NodePhase::Failed),
            current: leased.map(|node| node.name.clone()),
            step: leased.map(|node| node.step.clone()).filter(|step| !step.is_empty()),
        }
    }
}

fn leased(rollout: &v1::Rollout) -> Option<&v1::RolloutNode> {
    rollout.nodes.iter().find(|node| node.phase() == v1::NodePhase::Leased)
}

fn phase(acceptance: &Acceptance, rollout: Option<&v1::Rollout>) -> Phase {
    if let Some(rollout) = rollout {
        return match rollout.phase() {
            v1::RolloutPhase::Preparing => Phase::Preparing,
            v1::RolloutPhase::Running => Phase::Running,
            v1::RolloutPhase::Paused => Phase::Paused,
            v1::RolloutPhase::Halted => Phase::Halted,
            v1::RolloutPhase::Aborting => Phase::Aborting,
            v1::RolloutPhase::BetweenStops => Phase::BetweenStops,
            v1::RolloutPhase::Raised => Phase::Raised,
            v1::RolloutPhase::Aborted => Phase::Aborted,
            v1::RolloutPhase::RollingBack => Phase::RollingBack,
            v1::RolloutPhase::RolledBack => Phase::RolledBack,
            v1::RolloutPhase::Unspecified => Phase::Unknown,
        };
    }
    match acceptance {
        Acceptance::AlreadyThere => Phase::Raised,
        Acceptance::Waiting(_) => Phase::Waiting,
        Acceptance::Refused { .. } => Phase::Refused,
        Acceptance::Started | Acceptance::StartedElsewhere => Phase::Unknown,
    }
}

fn accepted(acceptance: &Acceptance, plan: Option<&v1::Plan>) -> Verdict {
    match acceptance {
        Acceptance::Started => {
            let plan = plan.map(|plan| format!("plan {} was applied", plan.id));
            (
                ConditionStatus::True,
                "Begun".to_owned(),
                plan.unwrap_or_else(|| "the upgrade has started".to_owned()),
            )
        }
        Acceptance::AlreadyThere => (
            ConditionStatus::True,
            "AlreadyThere".to_owned(),
            "every node already runs the target version".to_owned(),
        ),
        Acceptance::StartedElsewhere => (
            ConditionStatus::True,
            "BegunElsewhere".to_owned(),
            "this upgrade was started, but the coordinator has no record of it. Cause: another coordinator \
             started it, or the database was lost. Note: The upgrade starts again only if you change the \
             spec, or delete the UpgradePlan and create it again"
                .to_owned(),
        ),
        Acceptance::Waiting(why) => (ConditionStatus::Unknown, "Waiting".to_owned(), why.clone()),
        Acceptance::Refused { rule, why } => (ConditionStatus::False, in_camel_case(rule), why.clone()),
    }
}

fn progressing(phase: Phase, rollout: Option<&v1::Rollout>) -> Verdict {
    let goes_on = match phase {
        Phase::Preparing | Phase::Running | Phase::Aborting | Phase::BetweenStops | Phase::RollingBack => {
            ConditionStatus::True
        }
        Phase::Unknown => ConditionStatus::Unknown,
        _ => ConditionStatus::False,
    };
    let message = rollout.map_or_else(|| "no upgrade is running for this object".to_owned(), progress);
    (goes_on, phase_reason(phase), message)
}

/// Describes the progress of a rollout for people, such as
/// `stop 1 of 2 (v1.35.3); w1 at step 4 of 12, drain; 1 of 3 nodes are upgraded`.
fn progress(rollout: &v1::Rollout) -> String {
    let Nodes { total, raised, .. } = Nodes::of(rollout);
    let version = rollout.plan.as_ref().map_or_default(|plan| plan.to_version.as_str());
    let stops = usize::try_from(rollout.stop).unwrap_or_default() + rollout.onward.len();
    let path = (stops > 1).then(|| format!("stop {} of {stops} ({version}); ", rollout.stop));
    let leased = leased(rollout).map(|node| match node.step.as_str() {
        "" => format!("{} is being changed; ", node.name),
        step => format!("{} at step {} of {}, {step}; ", node.name, node.step_number, node.steps_total),
    });
    let details = [rollout.reason.as_str(), rollout.taint.as_str()];
    let details: Vec<&str> = details.into_iter().filter(|detail| !detail.is_empty()).collect();
    let details = if details.is_empty() {
        String::new()
    } else {
        format!("; {}", liftlock_proto::message::joined(&details))
    };
    format!(
        "{}{}{raised} of {total} nodes are upgraded{details}",
        path.unwrap_or_default(),
        leased.unwrap_or_default(),
    )
}

fn succeeded(acceptance: &Acceptance, phase: Phase) -> Verdict {
    // The upgrade of the current spec has not started. Any active rollout belongs to an earlier
    // spec, so ignore its result.
    if matches!(acceptance, Acceptance::Waiting(_) | Acceptance::Refused { .. }) {
        return (ConditionStatus::Unknown, phase_reason(phase), "the upgrade has not started".to_owned());
    }
    let (is, message) = match phase {
        Phase::Raised => (ConditionStatus::True, "every node runs the target version"),
        Phase::Aborted => (ConditionStatus::False, "an operator aborted the upgrade"),
        Phase::RolledBack => (ConditionStatus::False, "every changed node was rolled back"),
        _ => (ConditionStatus::Unknown, "the upgrade has not ended"),
    };
    (is, phase_reason(phase), message.to_owned())
}

fn degraded(phase: Phase, rollout: Option<&v1::Rollout>) -> Verdict {
    let reason = rollout.map_or_default(|rollout| rollout.reason.clone());
    match phase {
        Phase::Halted => {
            let mut nodes = rollout.into_iter().flat_map(|rollout| &rollout.nodes);
            let todo = match nodes.find(|node| node.phase() == v1::NodePhase::Failed) {
                // The node has not started its first step, so there is nothing to undo.
                Some(v1::RolloutNode { name: node, step, .. }) if step.is_empty() => format!(
                    "Fix the cause and run `liftlock retry {node}`. Hint: Or end the upgrade with `liftlock \
                     abort`"
                ),
                Some(v1::RolloutNode { name: node, .. }) => format!(
                    "Fix the cause and run `liftlock retry {node}`. Hint: Or roll back this node with \
                     `liftlock rollback --node {node}`. Hint: Or end the upgrade with `liftlock abort`"
                ),
                None => "See `liftlock status`".to_owned(),
            };
            (ConditionStatus::True, phase_reason(phase), format!("{reason}. Hint: {todo}"))
        }
        Phase::RollingBack | Phase::RolledBack if !reason.is_empty() => {
            (ConditionStatus::True, phase_reason(phase), reason)
        }
        Phase::Unknown => {
            (ConditionStatus::Unknown, phase_reason(phase), "the state of the upgrade is unknown".to_owned())
        }
        _ => (ConditionStatus::False, phase_reason(phase), "no action is needed".to_owned()),
    }
}

/// Builds the condition `Ready`, which `kubectl wait --for=condition=Ready` reads.
///
/// Tools that use kstatus, such as Flux, need the conditions `Ready`, `Reconciling` and `Stalled`.
/// Without these conditions, the tools would report success as soon as `status.observedGeneration`
/// matches the object's generation
/// (<https://github.com/kubernetes-sigs/cli-utils/blob/master/pkg/kstatus/README.md>).
fn ready(acceptance: &Acceptance, phase: Phase, rollout: Option<&v1::Rollout>) -> Verdict {
    let (fulfilled, reason, message) = succeeded(acceptance, phase);
    if fulfilled == ConditionStatus::True {
        return (ConditionStatus::True, reason, message);
    }
    let (_, reason, message) = [stalled, reconciling]
        .map(|verdict| verdict(acceptance, phase, rollout))
        .into_iter()
        .find(|(is, ..)| *is == ConditionStatus::True)
        .unwrap_or((ConditionStatus::False, reason, message));
    (ConditionStatus::False, reason, message)
}

fn reconciling(acceptance: &Acceptance, phase: Phase, rollout: Option<&v1::Rollout>) -> Verdict {
    match (acceptance, phase) {
        (Acceptance::Waiting(why), _) => (ConditionStatus::True, "Waiting".to_owned(), why.clone()),
        (Acceptance::Refused { .. }, _) => {
            (ConditionStatus::False, "Refused".to_owned(), "the upgrade was refused".to_owned())
        }
        (_, Phase::Paused) => {
            let message = "the rollout is paused. Hint: To continue it, run `liftlock resume`";
            (ConditionStatus::True, phase_reason(phase), message.to_owned())
        }
        _ => {
            let (is, reason, message) = progressing(phase, rollout);
            (if is == ConditionStatus::True { is } else { ConditionStatus::False }, reason, message)
        }
    }
}

fn stalled(acceptance: &Acceptance, phase: Phase, rollout: Option<&v1::Rollout>) -> Verdict {
    if let Acceptance::Refused { .. } = acceptance {
        let (_, reason, message) = accepted(acceptance, None);
        return (ConditionStatus::True, reason, message);
    }
    match (acceptance, phase) {
        (Acceptance::Waiting(_), _) => {
            (ConditionStatus::False, "Waiting".to_owned(), "the upgrade is waiting to start".to_owned())
        }
        (_, Phase::Halted) => degraded(phase, rollout),
        (_, Phase::Aborted | Phase::RolledBack) => {
            let (_, reason, message) = succeeded(acceptance, phase);
            let message = format!(
                "{message}. Note: The upgrade starts again only if you change the spec, or delete the \
                 UpgradePlan and create it again"
            );
            (ConditionStatus::True, reason, message)
        }
        _ => (ConditionStatus::False, phase_reason(phase), "no action is needed".to_owned()),
    }
}

/// Converts a phase to the `reason` field of a Kubernetes condition, such as `BetweenStops`. This
/// field must not contain dashes.
fn phase_reason(phase: Phase) -> String {
    format!("{phase:?}")
}

/// Converts a gate's name to the `reason` field of a Kubernetes condition: `api-outage` becomes
/// `ApiOutage`.
fn in_camel_case(rule: &str) -> String {
    rule.split('-')
        .flat_map(|part| {
            let mut letters = part.chars();
            letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters)
        })
        .collect()
}

fn shortened(message: String) -> String {
    match message.char_indices().nth(LONGEST_MESSAGE) {
        Some((end, _)) => format!("{}…", message.get(..end).unwrap_or_default()),
        None => message,
    }
}

/// A time in the format of the Kubernetes API: RFC 3339 in UTC, whole seconds.
pub(super) fn time(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::UNIX_EPOCH).to_string()
}
