//! Reasons why a running rollout waits before it upgrades the next node.
//!
//! The rollout continues automatically as soon as the reason no longer exists. These reasons can
//! delay a node only before its first lease. If a maintenance window or a gate closes during a
//! lease, the agent still completes its work. Retries of failed nodes do not wait either, and a
//! rollback waits only for etcd's quorum.
//!
//! The coordinator checks the possible reasons in this order: an agent upgrade in progress,
//! maintenance windows, alerts, a missing Node, gates, the node's files, the pool's budget, hooks.
//! The checks end at the first reason that applies, and the rollout then waits. So the coordinator
//! queries another system only if no earlier reason applies. Hooks come last, because only hooks
//! can change something outside of Liftlock.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use jiff::{SignedDuration, Timestamp};
use liftlock_proto::message;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlannedNode, Policy, Role};
use liftlock_proto::strategy::Part;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::{ClusterReport, UNREADABLE_FILE};
use crate::lists::listed;
use crate::plan::gates::{self, closed_before};
use crate::plan::path::Path;
use crate::plan::refusal::Refusal;
use crate::plan::situation::{Candidate, Situation};
use crate::rollout::Rollout;
use crate::rollout::alerts::Alarm;
use crate::rollout::conduct::Conduct;
use crate::rollout::duration::Expected;
use crate::rollout::window::{WindowWait, minutes, next_begin, openings, window_wait};

/// Why the next node is not upgraded yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hold {
    /// No window is open, or the open window closes too soon for the upgrade of the node.
    Window(WindowWait),
    /// At least one alert is firing, or the alerts could not be queried.
    Alerts(Alarm),
    /// A gate was checked again before a node's upgrade, and it is now closed.
    Gate {
        /// The gate's name.
        name: &'static str,
        /// What the gate found.
        found: String,
    },
    /// The rollback of a control plane would stop an etcd member that the quorum needs.
    Quorum {
        /// The control plane.
        node: NodeName,
        /// The state of the other members.
        found: String,
    },
    /// The rollback of a control plane would make its API server older than a kubelet.
    Skew {
        /// The version to which the API server would return.
        earlier: KubernetesVersion,
        /// The workers with a newer kubelet, in words.
        ahead: String,
    },
    /// The rollback of an undo would make a kubelet newer than an API server of this version.
    UndoWentOn(KubernetesVersion),
    /// The Node no longer exists in the cluster.
    NodeGone(NodeName),
    /// The agent of this node is being upgraded.
    AgentUpgrade(NodeName),
    /// The upgrade of this node would overwrite files that the agent cannot read.
    UnreadableFiles {
        /// The node's name.
        node: NodeName,
        /// The errors, each with the path of its file.
        errors: Vec<String>,
    },
    /// Settings were changed after the rollout had started. The upgrade of this node would discard
    /// these changes.
    LateEdits {
        /// The node's name.
        node: NodeName,
        /// The settings that would be lost. Each entry also names the file or object that contains
        /// the setting.
        lost: Vec<String>,
    },
    /// The pool's `maxUnavailable` allows no further lease, because too many nodes are unavailable
    /// for reasons unrelated to the rollout.
    Budget(String),
    /// Nodes are being replaced, and the cluster is not ready for the next step. The text gives the
    /// reason.
    Replacement(String),
    /// The rollout waits for a hook to succeed.
    Hook(String),
    /// The rollout waits for a recent report about the cluster. Either no control plane has
    /// reported yet, or some connected control planes have not reported for more than a minute. The
    /// list names the control planes whose reports are overdue.
    Silent(Vec<NodeName>),
}

impl Hold {
    /// Checks whether a lease can start now and end within the open maintenance window. If not,
    /// returns the reason to wait. `lease_ms` is the expected duration of the lease.
    pub fn by_windows(conduct: &Conduct, now: Timestamp, lease_ms: u64) -> Option<Self> {
        window_wait(&conduct.windows, now, duration(lease_ms)).map(Self::Window)
    }

    /// Checks the gates before the upgrade of a node with this role. Returns `None` if the gates
    /// allow the upgrade.
    pub fn by_gates(role: Role, situation: &Situation<'_>, policy: &Policy) -> Option<Self> {
        closed_before(role, situation, policy).map(|(name, found)| Self::Gate { name, found })
    }

    /// Checks whether the Node object still exists. If the object was deleted after the plan was
    /// made, the drain of the node would fail.
    pub fn by_node(planned: &PlannedNode, situation: &Situation<'_>) -> Option<Self> {
        let gone = situation.cluster().is_some()
            && situation.node(&planned.name).and_then(Candidate::object).is_none();
        gone.then(|| Self::NodeGone(planned.name.clone()))
    }

    /// Checks the files that this node's upgrade would overwrite. The node must wait if its agent
    /// cannot read the files. The node must also wait if the upgrade would discard edits that an
    /// operator has made since the rollout started.
    pub fn by_files(rollout: &Rollout, planned: &PlannedNode, report: &ClusterReport) -> Option<Self> {
        let node = planned.name.clone();
        let is_upgraded = matches!(planned.part(), Part::Raise | Part::UpgradeEtcd);
        let agent = report.agent(&node).filter(|_| is_upgraded);
        let errors = agent.into_iter().flat_map(|agent| agent.obstacles_of(UNREADABLE_FILE));
        let errors: Vec<String> = errors.map(str::to_owned).collect();
        if !errors.is_empty() {
            return Some(Self::UnreadableFiles { node, errors });
        }
        let lost = rollout.late_edits(planned, report);
        (!lost.is_empty()).then_some(Self::LateEdits { node, lost })
    }

    /// Returns a warning if the node must wait because its files are unreadable or were edited. The
    /// operator can then fix the files before the rollout reaches this node. Returns `None` if the
    /// node waits for another reason.
    pub fn warning(&self) -> Option<String> {
        self.in_files("cannot be upgraded yet")
    }

    /// If the node waits because of unreadable or edited files, returns a message with the cause
    /// and the fix. `what` follows the name of the node, as in "w1 cannot be upgraded yet".
    fn in_files(&self, what: &str) -> Option<String> {
        match self {
            Self::UnreadableFiles { node, errors } => Some(format!(
                "{node} {what}, because its agent cannot read files that kubeadm would overwrite. \
                 Cause: {}. Hint: Repair these files on {node}. The rollout then continues by itself",
                message::joined(errors)
            )),
            Self::LateEdits { node, lost } => Some(format!(
                "{node} {what}. Cause: kubeadm would overwrite settings that were edited during the \
                 rollout: {}. Hint: To keep these settings, add them to the ConfigMap kubeadm-config or \
                 kubelet-config. The rollout then continues by itself. Hint: To let kubeadm overwrite the \
                 settings instead, run `liftlock retry {node}`",
                listed(lost)
            )),
            _ => None,
        }
    }

    /// The time at which the rollout can continue, if this time is known.
    pub fn until(&self) -> Option<Timestamp> {
        match self {
            Self::Window(shut) => shut.next.as_ref().map(|opening| opening.opens),
            _ => None,
        }
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Window(shut) => write!(f, "{shut}"),
            Self::Alerts(alarm) => write!(f, "{alarm}"),
            Self::Gate { name, found } => {
                write!(f, "no node upgrade starts while the gate {name} is closed. Cause: {found}")
            }
            Self::Skew { earlier, ahead } => write!(
                f,
                "cannot take the control planes back to {earlier}, because a newer kubelet would stay on {ahead}. \
                 Cause: this rollout has not installed it. Hint: Run `liftlock abort` and then `liftlock undo`, \
                 which takes every node back"
            ),
            Self::UndoWentOn(version) => write!(
                f,
                "cannot bring the newer kubelets back, because a control plane has already gone back to {version}. \
                 Hint: Run `liftlock abort`. Then finish with `liftlock undo`, or upgrade again"
            ),
            Self::Quorum { node, found } => write!(
                f,
                "{node} cannot be rolled back now, because etcd would have no quorum while this node's member \
                 restarts. Cause: {found}. Hint: First bring the other control planes back. Hint: Or let the \
                 Kubernetes API go down meanwhile, with `liftlock rollback --cluster --accept api-outage` or \
                 `liftlock rollback {node} --accept api-outage`"
            ),
            Self::NodeGone(name) => write!(
                f,
                "{name} cannot be upgraded, because the cluster no longer has a Node of that name. Hint: To \
                 bring the Node back, run `systemctl restart kubelet` on {name}. Hint: If the node is a \
                 worker that you want to remove permanently, run `systemctl disable --now liftlock-agent` \
                 on it. The rollout then continues without it"
            ),
            Self::AgentUpgrade(name) => write!(
                f,
                "liftlock-agent on {name} is being upgraded. Note: The rollout continues when the agent \
                 reconnects"
            ),
            Self::UnreadableFiles { .. } | Self::LateEdits { .. } => {
                f.write_str(&self.in_files("must wait for its upgrade").unwrap_or_default())
            }
            Self::Budget(found) | Self::Hook(found) => f.write_str(found),
            Self::Silent(names) if names.is_empty() => f.write_str(
                "no control plane has a connected agent. Note: No node upgrade starts until a control plane \
                 reports the state of the cluster. Hint: See `systemctl status liftlock-agent` on the \
                 control planes",
            ),
            Self::Silent(names) => write!(
                f,
                "no node upgrade starts until every connected control plane reports the state of the \
                 cluster. Cause: no report has come from {} for more than a minute. Hint: Run `journalctl \
                 -u liftlock-agent` there to see why. Hint: To make the agent report again, run `systemctl \
                 restart liftlock-agent`",
                listed(names)
            ),
            Self::Replacement(found) => {
                write!(f, "the node replacement cannot continue yet. Cause: {found}")
            }
        }
    }
}

/// Checks that the maintenance windows are long enough to upgrade a node. Compares the expected
/// duration for each node role in `path` with the longest window. Returns one refusal for each role
/// that needs more time.
pub fn refusals(path: &Path, conduct: &Conduct, now: Timestamp, expected: &Expected) -> Vec<Refusal> {
    if conduct.windows.is_empty() {
        return Vec::new();
    }
    let longest = openings(&conduct.windows, now).into_iter().min_by_key(|opening| Reverse(opening.lasts()));
    let mut roles: BTreeSet<Role> =
        path.plans().flat_map(|plan| &plan.nodes).map(|planned| planned.role).collect();
    roles.retain(|role| next_begin(&conduct.windows, now, duration(expected.lease_ms(*role))).is_err());
    let refusal = |role: Role| {
        let name = role.name();
        let known = match expected.leases(role) {
            0 => "Liftlock has not timed such an upgrade yet, so it assumes the drain timeout plus 30 min"
                .to_owned(),
            1 => "This time was measured in one earlier upgrade of a node with this role".to_owned(),
            leases => format!("This time was measured in {leases} earlier upgrades of nodes with this role"),
        };
        let longest = longest.as_ref().map_or_else(
            || {
                "No window in the field `spec.windows` opens in the next two weeks. Hint: Set a window that \
                 opens sooner and is long enough"
                    .to_owned()
            },
            |opening| {
                format!(
                    "The longest window in the field `spec.windows` opens {} and lasts {}. Hint: Set a \
                     longer window",
                    opening.zone.format_time(opening.opens),
                    minutes(opening.lasts())
                )
            },
        );
        refusal!(
            &gates::request::WINDOW_TOO_SHORT,
            "no maintenance window is long enough to upgrade a {name} node (about {}). Note: {known}. \
             Note: {longest}",
            minutes(duration(expected.lease_ms(role)))
        )
    };
    roles.into_iter().map(refusal).collect()
}

/// Estimates when an upgrade path would start and end. Assumes that the nodes are upgraded one
/// after the other, and only within the maintenance windows. Returns `None` if there are no
/// windows, or if no window is long enough for a node's upgrade.
pub fn estimate_schedule(
    path: &Path,
    conduct: &Conduct,
    now: Timestamp,
    expected: &Expected,
) -> Option<String> {
    let (mut at, mut first, mut used) = (now, None, Vec::new());
    for planned in path.plans().flat_map(|plan| &plan.nodes) {
        let takes = duration(expected.lease_ms(planned.role));
        let (begins, Some(opening)) = next_begin(&conduct.windows, at, takes).ok()? else { return None };
        first.get_or_insert(begins);
        at = begins.checked_add(takes).ok()?;
        if used.last() != Some(&opening.closes) {
            used.push(opening.closes);
        }
        if used.len() > MAX_ESTIMATED_WINDOWS {
            return Some(format!("the upgrade takes more than {MAX_ESTIMATED_WINDOWS} maintenance windows"));
        }
    }
    let (zone, begins) = (&conduct.windows.first()?.time_zone, first?);
    let begins = if begins == now {
        "the upgrade can start now".to_owned()
    } else {
        format!("the upgrade can start on {}", zone.format_time(begins))
    };
    let windows = if used.len() == 1 {
        "fits into one maintenance window".to_owned()
    } else {
        format!("takes {} maintenance windows", used.len())
    };
    Some(format!("{begins}. It {windows} and would end around {}", zone.format_time(at)))
}

/// [`estimate_schedule`] gives no end time if the upgrade needs more than this number of
/// maintenance windows.
const MAX_ESTIMATED_WINDOWS: usize = 52;

fn duration(ms: u64) -> SignedDuration {
    SignedDuration::from_millis(i64::try_from(ms).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests;
