//! A plan, with the answers that would otherwise need a search through all of its nodes.

use std::collections::BTreeMap;
use std::ops::Deref;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Plan;
use serde::{Deserialize, Serialize};

use crate::plan::membership::Membership;
use crate::plan::pools::pool_of;
use crate::plan::stop_kind::StopKind;

/// The plan of a rollout. It cannot be changed, so its indexes cannot become wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Plan", into = "Plan")]
pub struct IndexedPlan {
    plan: Plan,
    positions: BTreeMap<NodeName, usize>,
    of_pools: BTreeMap<String, Vec<usize>>,
    control_planes: Vec<NodeName>,
    stop_kind: StopKind,
}

impl IndexedPlan {
    /// The position of a node in the plan, counted from 0.
    pub fn position(&self, node: &NodeName) -> Option<usize> {
        self.positions.get(node).copied()
    }

    /// The positions of a pool's nodes, in order.
    pub(super) fn of_pool(&self, pool: &str) -> &[usize] {
        self.of_pools.get(pool).map_or(&[], Vec::as_slice)
    }

    /// The nodes that have the role of a control plane in this plan.
    pub fn control_planes(&self) -> &[NodeName] {
        &self.control_planes
    }

    /// The nodes that join and leave; `None` if the plan upgrades nodes in place.
    pub fn membership(&self) -> Option<&Membership> {
        self.stop_kind.membership()
    }

    /// Whether the plan drains nodes that only the next plan removes.
    pub(super) fn moves_pods_first(&self) -> bool {
        self.membership().is_some_and(|membership| !membership.empties.is_empty())
    }

    /// What the plan does.
    pub fn stop_kind(&self) -> &StopKind {
        &self.stop_kind
    }
}

impl From<Plan> for IndexedPlan {
    fn from(plan: Plan) -> Self {
        let (mut positions, mut of_pools) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for (position, planned) in plan.nodes.iter().enumerate() {
            positions.entry(planned.name.clone()).or_insert(position);
            if let Some(pool) = pool_of(planned) {
                of_pools.entry(pool.to_owned()).or_default().push(position);
            }
        }
        let control_planes = plan.nodes.iter().filter(|planned| planned.role.is_control_plane());
        Self {
            positions,
            of_pools,
            control_planes: control_planes.map(|planned| planned.name.clone()).collect(),
            stop_kind: StopKind::of(&plan),
            plan,
        }
    }
}

impl From<IndexedPlan> for Plan {
    fn from(indexed: IndexedPlan) -> Self {
        indexed.plan
    }
}

impl Deref for IndexedPlan {
    type Target = Plan;

    fn deref(&self) -> &Plan {
        &self.plan
    }
}
