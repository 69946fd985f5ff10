//! Gates for the Node objects.

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Policy;

use super::Occasion::{Check, Maintenance, Renewal, Replacement, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Needs, When};
use crate::cluster::NodeObject;
use crate::lists::listed_if_any;
use crate::plan::sequence;
use crate::plan::situation::{Candidate, Situation};

/// Refuses an upgrade while a Node is not Ready. Workers must be Ready to take the pods of drained
/// nodes, and kubeadm needs every control plane.
pub(in crate::plan) static NOT_READY: Gate = Gate {
    name: "node-not-ready",
    about: "every Node is Ready",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement, Check(Needs::Nodes)],
    acceptable: Acceptable::Never,
    when: When::Between,
    check: GateCheck::Nodes(|_, node| {
        let is_unready = !node.excused && node.object().is_some_and(|object| !object.ready);
        let is_reset = node.agent().is_some_and(|agent| agent.connected && agent.not_joined);
        is_unready.then(|| Finding::closed(if is_reset { reset(node.name) } else { not_ready(node.name) }))
    }),
};

fn reset(name: &NodeName) -> String {
    format!(
        "{name} is not Ready. Cause: the machine has no kubelet.conf, as after `kubeadm reset`. Hint: If it has \
         left the cluster, run `kubectl delete node {name}`"
    )
}

/// The message about a node that is not Ready.
pub(in crate::plan) fn not_ready(name: &NodeName) -> String {
    format!(
        "{name} is not Ready. Hint: Repair the node first. To see what is wrong, run `kubectl describe node \
         {name}`"
    )
}

/// Refuses an upgrade if all control planes are in one zone. If this zone fails during the upgrade,
/// no control plane is left to complete the upgrade. The gate passes if any control plane lacks a
/// zone label.
pub(super) static ONE_ZONE: Gate = Gate {
    name: "one-zone",
    about: "the control planes are in more than one zone (not checked for a single control plane)",
    occasions: &[Upgrade, Undo, Check(Needs::Nodes)],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Once(|situation, _| {
        let zones = situation.control_planes().map(|node| node.object()?.zone.as_deref());
        let zones: Vec<Option<&str>> = zones.collect();
        let (first, others) = zones.split_first()?;
        let zone = first.filter(|_| !others.is_empty() && others.iter().all(|zone| zone == first))?;
        Some(Finding::closed(format!(
            "all {} control planes are in the zone {zone}. Note: If this zone fails during the upgrade, the \
             API is unavailable and no node can be rolled back",
            zones.len()
        )))
    }),
};

/// Refuses to drain the only node that accepts pods, because its pods cannot move to another node.
pub(super) static DRAIN_ONLY_NODE: Gate = Gate {
    name: sequence::DRAIN_ONLY_NODE,
    about: "pods that are evicted from a node can run on another node",
    occasions: &[Upgrade, Undo, Maintenance, Replacement, Check(Needs::Nodes)],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Plan(|situation, policy| drain_without_takers(situation, policy).into_iter().collect()),
};

fn drain_without_takers(situation: &Situation<'_>, policy: &Policy) -> Option<Finding> {
    let is_drained =
        |node: &Candidate<'_>| situation.raises(node) && !node.excused && !policy.skips_drain(node.name);
    // An undo mends an excused worker before its first drain.
    let is_mended = |node: &Candidate<'_>| node.excused && !node.control_plane();
    let mut takers =
        situation.nodes().filter(|node| is_mended(node) || node.object().is_some_and(NodeObject::takes_pods));
    match (takers.next(), takers.next()) {
        (Some(only), None) if is_drained(only) => {
            let cordoned =
                situation.nodes().filter(|node| node.object().is_some_and(NodeObject::is_only_cordoned));
            let cordoned: Vec<&str> = cordoned.map(|node| node.name.as_str()).collect();
            let instead = if cordoned.is_empty() && only.control_plane() {
                format!(". Hint: To upgrade the node without a drain, use --no-drain {}", only.name)
            } else if cordoned.is_empty() {
                String::new()
            } else {
                format!(
                    ". Hint: To let other nodes accept pods too, run `kubectl uncordon {}`",
                    cordoned.join(" ")
                )
            };
            Some(Finding::closed(format!(
                "{} is the only node that accepts pods, so evicted pods would stay Pending while this \
                     node is upgraded{instead}",
                only.name
            )))
        }
        (None, _) => {
            // Find the untainted nodes that will be upgraded, whether they are cordoned or not.
            // Draining them would evict ordinary pods.
            let emptied = situation
                .nodes()
                .filter(|node| is_drained(node) && node.object().is_some_and(|object| !object.tainted));
            let emptied = listed_if_any(emptied.map(|node| node.name))?;
            Some(Finding::closed(format!(
                "no node accepts pods, because every node is tainted, cordoned or not Ready. Note: Pods \
                     that are evicted from {emptied} would stay Pending. Hint: To let a cordoned node \
                     accept pods, run `kubectl uncordon NODE`"
            )))
        }
        _ => None,
    }
}
