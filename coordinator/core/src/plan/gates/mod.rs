//! Gates: conditions that must hold before a rollout starts. Some are checked again before each
//! lease.
//!
//! A gate checks the agents' reports and returns the problems that it finds, called findings. The
//! plan is refused if there is a finding. Some gates let the operator accept their findings. A fact
//! is *unknown* if no agent could determine it. A gate never passes if a fact that it needs is
//! unknown.
//!
//! An operator can check an unknown fact by hand, and then override the gate with `--accept`. A
//! gate cannot be overridden if its problem is certain to make the upgrade fail.

use std::collections::BTreeMap;

use liftlock_proto::message::split_summary;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Policy, Role};

use crate::cluster::{ControlPlaneReport, Fact, UNREADABLE_FILE};
use crate::lists::{Joined, joined};
use crate::plan::gates::refusal::Refusal;
use crate::plan::situation::{Candidate, Situation};

pub mod add_ons;
mod addons;
mod admission;
mod agents;
pub mod alerts;
mod api;
mod catalogue;
mod certificates;
mod etcd;
mod kubeadm;
pub(crate) mod kubelets;
mod machines;
pub(super) mod maintenance;
mod manifests;
mod nodes;
mod occasion;
mod packages;
mod planning;
pub mod refusal;
mod removed;
pub mod request;
pub mod storage;
pub mod stored_manifests;
mod system;
pub mod without_agents;

#[cfg(test)]
mod tests;

pub(super) use agents::{NOT_CONNECTED as AGENT_NOT_CONNECTED, VERSION_NOT_OFFERED};
pub(super) use catalogue::OFF_CATALOGUE;
pub(super) use etcd::{
    ALARM as ETCD_ALARM, EXTERNAL as EXTERNAL_ETCD, QUORUM, VERSION as ETCD_VERSION, etcd_alarm,
};
pub(super) use machines::{CGROUP_V1, cannot_join_on_cgroup_v1};
pub(super) use manifests::DRIFT;
pub(super) use nodes::{NOT_READY as NODE_NOT_READY, not_ready};
pub use occasion::{Needs, Occasion};
pub(super) use planning::{DOWNGRADE, NO_CONTROL_PLANE, ON_BLOCKED};
pub use planning::{NOTHING_TO_DO, ROLLOUT_ACTIVE};
pub(super) use removed::{UNKNOWN_MINOR, unknown_minor_note};

/// A condition that must be true before an upgrade starts.
pub struct Gate {
    /// The gate's name, such as `node-not-ready`. Refusals show this name, and operators pass it to
    /// `--accept`.
    pub name: &'static str,
    /// A description of the gate's condition, for operators.
    pub about: &'static str,
    /// The kinds of plan that the gate applies to, and whether `liftlock check` can answer it.
    pub occasions: &'static [Occasion],
    /// The cases in which an operator can override this gate with `--accept`.
    pub acceptable: Acceptable,
    /// The points in a rollout at which the gate is checked.
    pub when: When,
    check: GateCheck,
}

/// Which findings of a gate an operator can accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acceptable {
    /// An operator cannot override this gate, because the upgrade would fail or could break the
    /// cluster.
    Never,
    /// An operator can accept the closed gate only if Liftlock could not check the gate's
    /// condition. The operator can then check the condition by hand.
    IfUnknown,
    /// An operator can accept every finding.
    Always,
}

impl Acceptable {
    /// Whether an operator can accept a finding. `is_unknown` says that the check could not run.
    fn covers(self, is_unknown: bool) -> bool {
        self == Self::Always || (self == Self::IfUnknown && is_unknown)
    }
}

/// The points in a rollout at which a gate is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// The gate is checked only before the rollout starts.
    Before,
    /// The gate is checked before the rollout starts, and again before each node is upgraded. Use
    /// this variant for a condition that can be false temporarily during a rollout.
    Between,
    /// The gate is checked before the rollout starts, and again before each worker is upgraded. Its
    /// condition does not matter for the upgrade of control planes.
    BeforeWorkers,
}

impl When {
    /// Whether the gate is checked before the upgrade of each node with this role.
    fn is_before(self, role: Role) -> bool {
        match self {
            Self::Before => false,
            Self::Between => true,
            Self::BeforeWorkers => !role.is_control_plane(),
        }
    }
}

/// What a gate checks.
enum GateCheck {
    /// The gate checks only the agents' reports about their own machines, or the coordinator's own
    /// data. It does not need a control plane's report about the cluster.
    Machines(fn(&Situation<'_>) -> Vec<Finding>),
    /// The gate checks what agents report about their machines and about the cluster. Its result is
    /// unknown until a control plane has reported.
    Cluster(fn(&Situation<'_>, &ControlPlaneReport) -> Vec<Finding>),
    /// Like `Cluster`, but the gate returns at most one finding.
    Once(fn(&Situation<'_>, &ControlPlaneReport) -> Option<Finding>),
    /// The gate checks each node separately. Like a `Cluster` gate, it needs a report from a
    /// control plane.
    Nodes(fn(&Situation<'_>, &Candidate<'_>) -> Option<Finding>),
    /// The gate checks the plan's policy, as well as the reported state of the machines and the
    /// cluster. Like a `Cluster` gate, it needs a report from a control plane.
    Plan(fn(&Situation<'_>, &Policy) -> Vec<Finding>),
    /// The gate has no check function of its own. Other code checks the gate's condition.
    Elsewhere,
}

/// A problem that a gate found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The node that the problem is about; `None` if the problem is not about a particular node.
    pub node: Option<NodeName>,
    /// What is wrong, why, and what to do. If the gate could not check its condition, the message
    /// says only which fact is unknown.
    pub message: String,
    /// The reason why the gate could not check its condition. `None` if the gate did check the
    /// condition and found it false.
    pub unread: Option<String>,
    /// True if this finding is certain to make the upgrade fail. An operator cannot accept such a
    /// finding, even if the gate's other findings can be accepted.
    pub fatal: bool,
    /// True if the rehearsal decides this later, before the first change. It refuses no plan.
    pub deferred: bool,
}

impl Finding {
    /// Creates the finding for a gate whose condition is false.
    fn closed(message: impl Into<String>) -> Self {
        Self { node: None, message: message.into(), unread: None, fatal: false, deferred: false }
    }

    /// Creates the finding for a gate whose condition could not be checked. The argument `what`
    /// completes the message "it is unknown …". The argument `why` gives the reason.
    fn unknown(what: &str, why: &str) -> Self {
        Self::because(format!("it is unknown {what}"), why)
    }

    /// Creates a finding for a gate that could not be checked because of the error `cause`. If the
    /// same error affects several gates, the error is printed only once, with the first gate.
    fn because(message: String, cause: &str) -> Self {
        Self { node: None, message, unread: Some(cause.to_owned()), fatal: false, deferred: false }
    }

    /// The message, with the reason why the gate could not check its condition.
    fn described(&self) -> String {
        let (summary, advice) = split_summary(&self.message);
        let cause = self.unread.as_ref().map_or_default(|cause| format!(". Cause: {cause}"));
        format!("{summary}{cause}{advice}")
    }

    /// Sets the node that the finding is about. The finding's message must contain the node's name.
    fn on(self, node: &NodeName) -> Self {
        Self { node: Some(node.clone()), ..self }
    }

    /// Returns a finding if `fact` is unknown or shows a problem. If the fact is known, the
    /// callback `problem` checks it and describes any problem. For an unknown fact, the finding
    /// reads "it is unknown {what}" (see [`Finding::unknown`]).
    fn of<T>(what: &str, fact: &Fact<T>, problem: impl FnOnce(&T) -> Option<String>) -> Option<Self> {
        match fact {
            Ok(fact) => problem(fact).map(Self::closed),
            Err(why) => Some(Self::unknown(what, why)),
        }
    }
}

impl Candidate<'_> {
    /// Checks one fact about this node. The closure `problem` examines the fact, and describes the
    /// problem if there is one.
    ///
    /// `what` describes the fact, for example "whether there is swap". If the fact is unknown,
    /// [`Finding::of`] uses `what` in its message.
    fn check<T>(
        &self,
        what: &str,
        fact: &Fact<T>,
        problem: impl FnOnce(&T) -> Option<String>,
    ) -> Option<Finding> {
        Some(Finding::of(&format!("{what} on {}", self.name), fact, problem)?.on(self.name))
    }
}

/// Maps each error to the first gate that reported it in a refusal. Later gates with the same error
/// refer to that gate instead of repeating the error.
pub type Causes = BTreeMap<String, &'static str>;

/// The possible results of a gate, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The condition holds.
    Passed,
    /// The condition does not hold or could not be checked, but the operator accepted all of the
    /// gate's findings.
    Accepted,
    /// The condition could not be checked.
    Unknown,
    /// The condition does not hold.
    Refused,
}

/// The list follows the course of an upgrade: a gate comes first if its problem would
/// make the upgrade fail first.
static GATES: [&Gate; 60] = [
    &planning::ROLLOUT_ACTIVE,
    &planning::NO_CONTROL_PLANE,
    &planning::ON_BLOCKED,
    &planning::DOWNGRADE,
    &manifests::STRAY_MANIFEST,
    &manifests::UNREADABLE_FILE,
    &certificates::EXPIRED,
    &agents::WITHOUT_NODE,
    &agents::MISSING,
    &agents::NOT_CONNECTED,
    &catalogue::KNOWN_BAD,
    &catalogue::OFF_CATALOGUE,
    &catalogue::REQUIRED_STOP,
    &agents::PACKAGE_LISTS,
    &agents::VERSION_NOT_OFFERED,
    &packages::RUNTIME,
    &packages::LOCKED,
    &nodes::NOT_READY,
    &kubelets::UNKNOWN,
    &kubelets::SKEW,
    &kubelets::EMULATED,
    &kubelets::KUBEADM_SKEW,
    &kubeadm::INPUT,
    &api::UNREADY,
    &etcd::EXTERNAL,
    &etcd::QUORUM,
    &etcd::LEARNER,
    &etcd::ALARM,
    &etcd::VERSION,
    &etcd::SPACE,
    &etcd::API_OUTAGE,
    &system::COREDNS_UNREADY,
    &system::COREDNS_DEGRADED,
    &system::PODS,
    &system::KUBE_PROXIES,
    &storage::DEGRADED,
    &admission::JOB,
    &admission::LONE_WEBHOOK,
    &certificates::EXPIRING,
    &nodes::ONE_ZONE,
    &removed::UNKNOWN_MINOR,
    &removed::KUBELET_FLAG,
    &removed::FEATURE_GATE,
    &removed::ARGUMENT,
    &removed::ADMISSION_PLUGIN,
    &removed::API,
    &removed::STORED,
    &machines::CONTAINER_RUNTIME,
    &machines::CGROUP_V1,
    &machines::SWAP,
    &machines::SWAP_AT_BOOT,
    &machines::KUBELET_STATE,
    &machines::DISK_SPACE,
    &kubelets::AHEAD,
    &manifests::DRIFT,
    &addons::UNREADABLE,
    &addons::DIFFER,
    &alerts::FIRING,
    &planning::NOTHING_TO_DO,
    &nodes::DRAIN_ONLY_NODE,
];

/// Every gate that `liftlock gates` shows, in the order in which the gates are checked.
pub fn all() -> impl Iterator<Item = &'static Gate> {
    GATES.into_iter()
}

/// Those of [`all`] that apply to a plan with this policy.
pub(super) fn of(policy: &Policy) -> impl Iterator<Item = &'static Gate> {
    all().filter(|gate| gate.applies_to(policy))
}

/// Every gate that can refuse a plan or delay a node. The reference lists exactly these.
pub fn listed() -> impl Iterator<Item = &'static Gate> {
    all().chain(request::ALL.iter().copied()).chain(request::OF_ROLLOUTS)
}

/// The names of the gates that an `UpgradePlan` can accept. It also serves an undo and maintenance.
pub fn acceptable_names() -> impl Iterator<Item = &'static str> {
    use Occasion::{Maintenance, Renewal, Undo, Upgrade};
    acceptable_on(&[Upgrade, Undo, Maintenance, Renewal])
}

/// The names of the gates that an operator can accept on one of these occasions.
pub(super) fn acceptable_on(occasions: &[Occasion]) -> impl Iterator<Item = &'static str> {
    let gates = listed().filter(|gate| gate.occasions.iter().any(|own| occasions.contains(own)));
    gates.filter(|gate| gate.acceptable != Acceptable::Never).map(|gate| gate.name)
}

/// A known name is suggested for a mistyped name only if their similarity is at least this value.
/// The scale is from 0 to 1.
const SIMILAR: f64 = 0.6;

/// A mistyped name with at least this many bytes is not compared with the known names, because the
/// comparison would take too long.
const MAX_COMPARED_NAME_BYTES: usize = 100;

/// Suggests what to write instead of an unknown name: the most similar known name, or a list of all
/// known names.
pub fn suggestion(unknown: &str, known: &[&str]) -> String {
    let unknown =
        if unknown.len() < MAX_COMPARED_NAME_BYTES { unknown.to_lowercase() } else { String::new() };
    let similar = |name: &str| strsim::normalized_damerau_levenshtein(&unknown, name);
    let nearest = known.iter().max_by(|a, b| similar(a).total_cmp(&similar(b)));
    match nearest.filter(|name| similar(name) >= SIMILAR) {
        Some(name) => format!("did you mean {name}?"),
        None => format!("use one of {}", known.join(", ")),
    }
}

impl Gate {
    /// Whether the gate is checked for a plan with this policy.
    pub fn applies_to(&self, policy: &Policy) -> bool {
        self.occasions.contains(&Occasion::of(policy))
    }

    /// All problems that this gate finds for a plan with this policy.
    pub fn findings(&self, situation: &Situation<'_>, policy: &Policy) -> Vec<Finding> {
        let mut findings = match (&self.check, situation.cluster()) {
            (GateCheck::Machines(look), _) => look(situation),
            (GateCheck::Elsewhere, _) => Vec::new(),
            (_, None) => {
                vec![Finding::unknown("what state the cluster is in", &situation.unreported())]
            }
            (GateCheck::Cluster(look), Some(cluster)) => look(situation, cluster),
            (GateCheck::Once(look), Some(cluster)) => look(situation, cluster).into_iter().collect(),
            (GateCheck::Nodes(look), Some(_)) => {
                situation.nodes().filter_map(|node| Some(look(situation, node)?.on(node.name))).collect()
            }
            (GateCheck::Plan(look), Some(_)) => look(situation, policy),
        };
        if Occasion::of(policy) == Occasion::Renewal {
            let is_worker = |name: &NodeName| situation.node(name).is_some_and(|node| !node.control_plane());
            findings.retain(|finding| !finding.node.as_ref().is_some_and(is_worker));
        }
        findings
    }

    /// Converts this gate's findings into refusals. Findings that the operator has accepted are
    /// included. Nodes with the same problem share one refusal.
    ///
    /// Several gates may be unable to run their checks because of the same problem. Then only the
    /// first gate's refusal explains the problem, and the other refusals refer to that gate. If the
    /// problem is an unreadable file, only the gate `unreadable-file` reports it.
    pub fn refusals(&self, situation: &Situation<'_>, policy: &Policy, causes: &mut Causes) -> Vec<Refusal> {
        let findings = self.findings(situation, policy).into_iter();
        let findings = findings.filter(|finding| !self.awaits_repair(finding, causes));
        let findings = joined(findings.map(|Finding { node, message, unread, fatal, deferred }| {
            (node, message, (unread, fatal, deferred))
        }));
        let refusal = |found: Joined<(Option<String>, bool, bool)>| {
            let mut message = found.with_others(&self.describe(&found, causes));
            let (unread, fatal, deferred) = found.kind;
            if deferred {
                return Refusal::of(self, message).deferred();
            }
            let acceptable = self.acceptable.covers(unread.is_some()) && !fatal;
            if acceptable {
                message = format!("{message}. Hint: To continue anyway, use --accept {}", self.name);
            }
            let refusal = Refusal::of(self, message).acceptable_if(acceptable);
            // Remember which gate explains why a fact is unknown. Later gates then refer to that
            // gate instead of repeating the explanation. Skip accepted refusals, because the plan
            // does not show them.
            if let Some(cause) = unread.filter(|_| !refusal.is_accepted(policy)) {
                causes.entry(cause).or_insert(self.name);
            }
            refusal
        };
        findings.into_iter().map(refusal).collect()
    }

    /// Returns true if this gate cannot be checked because a file is unreadable. An operator must
    /// repair the file first.
    fn awaits_repair(&self, finding: &Finding, causes: &Causes) -> bool {
        let explained_by = finding.unread.as_ref().and_then(|cause| causes.get(cause));
        explained_by.is_some_and(|gate| *gate == UNREADABLE_FILE && *gate != self.name)
    }

    fn describe(&self, found: &Joined<(Option<String>, bool, bool)>, causes: &Causes) -> String {
        let Some(cause) = &found.kind.0 else { return found.message.clone() };
        if let Some(gate) = causes.get(cause).filter(|gate| **gate != self.name) {
            let on = found.nodes.first().map_or_default(|node| format!(" on {node}"));
            format!(
                "Liftlock cannot run this check{on}. Note: The gate `{gate}` has the same problem, and \
                 shows its cause"
            )
        } else {
            let (summary, advice) = split_summary(&found.message);
            format!("{summary}. Cause: {cause}{advice}")
        }
    }

    /// Like [`Self::refusals`], but works without a report about the cluster. Returns an empty list
    /// if the gate needs such a report.
    pub fn on_machines(
        &self,
        situation: &Situation<'_>,
        policy: &Policy,
        causes: &mut Causes,
    ) -> Vec<Refusal> {
        match self.check {
            GateCheck::Machines(_) => self.refusals(situation, policy, causes),
            _ => Vec::new(),
        }
    }

    /// Returns the gate's verdict under this policy, and the gate's findings.
    pub fn verdict(
        &self,
        situation: &Situation<'_>,
        policy: &Policy,
        causes: &mut Causes,
    ) -> (Verdict, Vec<String>) {
        let findings = self.findings(situation, policy);
        let known = findings.iter().any(|finding| finding.unread.is_none() || finding.fatal);
        let awaits_repair = findings.iter().any(|finding| self.awaits_repair(finding, causes));
        let refusals = self.refusals(situation, policy, causes);
        let refused = refusals.iter().any(|refusal| !refusal.is_accepted(policy));
        let verdict = match (refusals.is_empty(), refused, known) {
            (_, false, _) if awaits_repair => Verdict::Unknown,
            (true, ..) => Verdict::Passed,
            (false, false, _) => Verdict::Accepted,
            (false, true, true) => Verdict::Refused,
            (false, true, false) => Verdict::Unknown,
        };
        (verdict, refusals.into_iter().map(|refusal| refusal.message).collect())
    }
}

/// Finds the first closed gate that delays the next node's upgrade. `role` is the role of that
/// node. Returns the gate's name and message. Ignores gates that the operator has accepted. Also
/// ignores gates that are checked only before the rollout starts. The rollout continues as soon as
/// no gate delays the node.
pub fn closed_before(
    role: Role,
    situation: &Situation<'_>,
    policy: &Policy,
) -> Option<(&'static str, String)> {
    // `Hold::by_storage` checks storage, because it also knows the age of the report.
    let asked = of(policy).filter(|gate| gate.when.is_before(role) && gate.name != storage::DEGRADED.name);
    let mut refusals = asked.flat_map(|gate| gate.refusals(situation, policy, &mut Causes::new()));
    let closed = refusals.find(|refusal| !refusal.is_accepted(policy))?;
    Some((closed.rule, closed.message))
}
