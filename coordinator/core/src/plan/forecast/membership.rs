//! Simulates plans in which new machines replace nodes.
//!
//! As soon as a machine has joined, pods can move to it. Nodes that will leave the cluster have a
//! taint, so the scheduler avoids them. A drained node stays cordoned, and no pod moves to a node
//! that has left. If a node's agent is not connected, the node is not drained. The pods of such a
//! node start elsewhere after the Node object has been deleted.

use std::collections::BTreeSet;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode};
use liftlock_proto::strategy::Part;

use super::Workloads;
use super::simulation::{DrainFinding, Simulation};
use crate::plan::blocked;
use crate::plan::membership::{Membership, removed_by};
use crate::plan::path::Path;

/// Returns the machines that join the cluster during `path` and whose capacity is unknown.
pub(super) fn unmeasured(path: &Path, workloads: &Workloads) -> Vec<NodeName> {
    let joins = path.plans().filter_map(Membership::of).flat_map(|membership| membership.joins);
    let unknown: BTreeSet<NodeName> = joins.filter(|name| !workloads.machines.contains_key(name)).collect();
    unknown.into_iter().collect()
}

/// Simulates one plan that replaces nodes with new machines, and returns what happens during the
/// drains. `number` is the plan's index in the upgrade path.
pub(super) fn replaced<'a>(
    simulation: &mut Simulation<'a>,
    path: &'a Path,
    number: usize,
    plan: &'a Plan,
    workloads: &'a Workloads,
) -> Vec<(&'a NodeName, DrainFinding)> {
    let mut going: BTreeSet<&NodeName> = path.plans().skip(number).flat_map(departing_nodes).collect();
    let goers: Vec<_> = departing_nodes(plan).filter_map(|goer| workloads.nodes.get(goer)).collect();
    // The nodes whose taint may have to change before the next drain.
    let mut unsettled = simulation.scheduler.nodes();
    let mut all = Vec::new();
    let mut record =
        |node: &'a NodeName, met: Vec<DrainFinding>| all.extend(met.into_iter().map(|met| (node, met)));
    for planned in &plan.nodes {
        let name = &planned.name;
        match planned.part() {
            Part::Join => {
                if let Some(machine) = workloads.machines.get(name) {
                    let goers = goers.iter().copied();
                    simulation.join(name, machine.room(name, planned.role, plan.to_version, goers));
                    unsettled.push(name);
                }
            }
            Part::Empty | Part::Leave => {
                for node in unsettled.drain(..) {
                    simulation.scheduler.set_avoided(node, going.contains(node));
                }
                let on_blocked = blocked::on_blocked_of(planned);
                record(name, simulation.drain_permanently(name, on_blocked, &plan.policy));
                if planned.part() == Part::Leave {
                    record(name, simulation.remove(name));
                }
                going.remove(name);
            }
            Part::End => removed_by(planned).for_each(|node| record(node, simulation.remove(node))),
            Part::Raise | Part::UpgradeEtcd => {}
        }
    }
    all
}

/// The nodes that this plan drains permanently or removes from the cluster.
fn departing_nodes(plan: &Plan) -> impl Iterator<Item = &NodeName> {
    plan.nodes.iter().flat_map(|planned: &PlannedNode| {
        let goes = matches!(planned.part(), Part::Empty | Part::Leave).then_some(&planned.name);
        goes.into_iter().chain(removed_by(planned))
    })
}

#[cfg(test)]
mod tests;
