//! Decides what each connected agent must do now.

use std::collections::BTreeSet;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Purpose;

use crate::rollout::{Lease, NodeState, Phase, Rollout};

/// Something that an agent must do now. [`decide`] returns the same decision until the agent has
/// carried it out. The coordinator sends each decision only once per connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The node downloads packages and images. This does not disturb the node.
    Prepare {
        /// The node's name.
        node: NodeName,
    },
    /// The node gets a new lease. The coordinator stores the lease and then sends it to the agent.
    Grant {
        /// The node that gets the lease.
        node: NodeName,
        /// What the lease is for, such as an upgrade or a rollback.
        purpose: Purpose,
    },
    /// Tells an agent that every node is upgraded. The agent may now remove unneeded backups.
    Tidy {
        /// The node's name.
        node: NodeName,
    },
    /// The node already holds a lease. If its agent has reconnected, the coordinator sends the
    /// lease again with the same fencing token.
    Resume {
        /// The node that holds the lease.
        node: NodeName,
        /// The lease.
        lease: Lease,
        /// What the lease is for, such as an upgrade or a rollback.
        purpose: Purpose,
    },
}

/// Returns what these connected agents must do now. `now_ms` is in milliseconds since the Unix epoch.
/// The result has as many [`Decision::Grant`]s as the pool's budget allows. Call `decide` again
/// after you have stored a grant, because each grant changes which other nodes may get a lease.
pub fn decide(rollout: &Rollout, connected: &BTreeSet<NodeName>, now_ms: u64) -> Vec<Decision> {
    let nodes = connected.iter().filter_map(|node| rollout.node(node));
    if rollout.is_final() {
        // Agents may remove backups only after a successful upgrade. After an abort or a rollback,
        // the backups may still be needed to restore a node.
        if rollout.phase() != Phase::Raised {
            return Vec::new();
        }
        return nodes.map(|(planned, _)| Decision::Tidy { node: planned.name.clone() }).collect();
    }
    let mut decisions: Vec<Decision> = nodes
        .filter_map(|(planned, state)| match state {
            NodeState::Pending => Some(Decision::Prepare { node: planned.name.clone() }),
            NodeState::Leased { lease, purpose, .. } => {
                Some(Decision::Resume { node: planned.name.clone(), lease: *lease, purpose: *purpose })
            }
            _ => None,
        })
        .collect();
    let due = rollout.due(now_ms).unwrap_or_default();
    let due = due.into_iter().filter(|(planned, _)| connected.contains(&planned.name));
    decisions.extend(due.map(|(planned, purpose)| Decision::Grant { node: planned.name.clone(), purpose }));
    decisions
}
