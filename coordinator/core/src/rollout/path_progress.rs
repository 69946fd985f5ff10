//! The progress of a rollout on its path: the current stop and the later stops.
//!
//! The store does not keep the plans of later stops. For each such plan, it keeps only the plan's
//! hash and the name and role of each node. The coordinator plans each stop again before it starts.
//! The stored data is enough to check whether the new plan is the same, and to describe any
//! differences. Each stop keeps the exact version that was planned, so a newly published patch
//! release does not change the path.

use std::collections::BTreeSet;
use std::sync::Arc;

use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::plan::{Plan, PlannedNode, Role};
use liftlock_proto::strategy::Part;
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::lists::listed_if_any;
use crate::plan::membership::Membership;

/// The length, in hexadecimal digits, of the hash of a node's entry in a plan. The hashes are
/// short, because one is stored per node and later stop, and there may be thousands of nodes. They
/// only need to detect accidental changes, not attacks.
const SEAL: usize = 16;

/// The current stop of an upgrade path, and the stops that follow. Only the field `next` changes
/// during a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PathProgress {
    /// The number of this plan's stop in the upgrade path. The first stop is 1.
    pub stop: u32,
    /// The remaining stops of the path, in order.
    pub onward: Vec<Stop>,
    /// The state of the next stop.
    pub next: Next,
}

/// A future stop of an upgrade path, with a summary of its plan. When the coordinator plans the
/// stop again, it compares the new plan with this summary to show what has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Stop {
    /// The ID of this stop's plan.
    pub id: PlanId,
    /// The plan's hash.
    pub hash: String,
    /// The version that the cluster should have when the plan starts.
    pub from_version: KubernetesVersion,
    /// The version that the cluster runs after the plan.
    pub to_version: KubernetesVersion,
    /// The plan's nodes, in the order in which they get their leases.
    pub nodes: Arc<Vec<NodeSummary>>,
}

/// Summarises what a later stop's plan will do to one node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeSummary {
    /// The Kubernetes Node's name.
    pub name: NodeName,
    /// The role that the node will have in a later plan of the upgrade path.
    pub role: Role,
    /// The kind of work that this plan does on the node.
    #[serde(default, skip_serializing_if = "Part::is_raise")]
    pub part: Part,
    /// A hash of everything that the plan contains for this node. Empty if an older version of
    /// Liftlock stored this record.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub seal: String,
}

/// The state of the next stop.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum Next {
    /// The next stop starts automatically when the current stop is complete.
    #[default]
    Awaited,
    /// The rollout to the next stop has started.
    #[serde(rename = "begun")]
    Started,
    /// The next stop cannot start, because the cluster is not in the state that the path's plans
    /// expect.
    Halted {
        /// A message that says how the cluster differs from the expected state, and what to do.
        reason: String,
    },
}

impl Default for PathProgress {
    fn default() -> Self {
        Self { stop: 1, onward: Vec::new(), next: Next::Awaited }
    }
}

impl PathProgress {
    /// Returns the initial progress for a path's first stop. `onward` holds the plans of the later
    /// stops.
    pub fn first(onward: &[Plan]) -> Self {
        Self { onward: onward.iter().map(Stop::of).collect(), ..Self::default() }
    }

    /// Returns the initial `PathProgress` for the next stop's rollout.
    #[must_use]
    pub fn following(&self) -> Self {
        Self {
            stop: self.stop.saturating_add(1),
            onward: self.onward.get(1..).unwrap_or_default().to_vec(),
            next: Next::Awaited,
        }
    }

    /// The next stop of the path. `None` if there is none, or if the rollout to it has already
    /// started.
    pub fn ahead(&self) -> Option<&Stop> {
        self.onward.first().filter(|_| self.next != Next::Started)
    }

    /// The version of the stop after the next one, if there is such a stop. Stops that upgrade only
    /// etcd do not count.
    pub fn after_next(&self) -> Option<KubernetesVersion> {
        let stops = self.onward.iter().skip(1);
        stops.filter(|stop| !stop.upgrades_etcd()).map(|stop| stop.to_version).next()
    }

    /// The number of stops on the whole path.
    pub fn stops(&self) -> u32 {
        self.stop.saturating_add(u32::try_from(self.onward.len()).unwrap_or(u32::MAX))
    }
}

impl Stop {
    /// The stop that this plan leads to.
    pub fn of(plan: &Plan) -> Self {
        Self {
            id: plan.id.clone(),
            hash: plan.hash.clone(),
            from_version: plan.from_version,
            to_version: plan.to_version,
            nodes: Arc::new(plan.nodes.iter().map(NodeSummary::of).collect()),
        }
    }

    /// Returns the nodes that this plan adds to the cluster, the nodes that it only drains, and the
    /// nodes that it removes. `None` if the plan upgrades nodes in place.
    pub fn membership(&self) -> Option<Membership> {
        Membership::of_parts(self.nodes.iter().map(|node| (&node.name, node.part)))
    }

    /// Whether the plan upgrades only etcd.
    pub fn upgrades_etcd(&self) -> bool {
        self.nodes.iter().any(|node| node.part == Part::UpgradeEtcd)
    }

    /// Describes how a new plan for this stop differs from the original plan. `None` if they are
    /// the same. The nodes in `gone` have left the cluster and are ignored.
    pub fn difference(&self, now: &Plan, gone: &BTreeSet<NodeName>) -> Option<String> {
        if self.hash == now.hash || self.matches_ignoring(gone, now) {
            return None;
        }
        let then: BTreeSet<&NodeName> = self.nodes.iter().map(|node| &node.name).collect();
        let there: BTreeSet<&NodeName> = now.nodes.iter().map(|node| &node.name).collect();
        let added =
            listed_if_any(there.difference(&then)).map(|names| format!("the new plan also includes {names}"));
        let removed = listed_if_any(then.difference(&there))
            .map(|names| format!("the new plan no longer includes {names}"));
        let from = (self.from_version != now.from_version).then(|| {
            format!("the new plan starts from {} instead of {}", now.from_version, self.from_version)
        });
        let differences: Vec<String> = [added, removed, from].into_iter().flatten().collect();
        Some(if differences.is_empty() {
            "the node order, the steps or the add-ons differ".to_owned()
        } else {
            differences.join("; ")
        })
    }

    /// Compares a newly made plan (the argument `now`) with the original plan for this stop.
    /// Returns true if they are equal. The comparison ignores the nodes in `gone`, which were
    /// removed from the cluster. It does not compare the policies, because all plans of a path have
    /// the same policy.
    fn matches_ignoring(&self, gone: &BTreeSet<NodeName>, now: &Plan) -> bool {
        let left = self.nodes.iter().filter(|node| !gone.contains(&node.name));
        self.from_version == now.from_version
            && self.to_version == now.to_version
            && self.nodes.iter().all(|node| !node.seal.is_empty())
            && left.eq(&now.nodes.iter().map(NodeSummary::of).collect::<Vec<_>>())
    }
}

impl NodeSummary {
    fn of(node: &PlannedNode) -> Self {
        let json = serde_json::to_vec(node).unwrap_or_default();
        let mut seal = hex::encode(Sha256::digest(json));
        seal.truncate(SEAL);
        Self { name: node.name.clone(), role: node.role, part: node.part(), seal }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_value_begun_is_read_as_started() {
        assert_eq!(serde_json::from_str::<Next>(r#"{"phase": "begun"}"#).unwrap(), Next::Started);
    }
}
