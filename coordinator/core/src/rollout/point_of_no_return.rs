//! Finds a rollout's point of no return: the step at which a rollback of the cluster becomes
//! impossible or unsupported.
//!
//! kubeadm cannot undo a finished upgrade to a new minor version, and etcd's data is never
//! downgraded. A failed node can be rolled back only as long as the old version of the API server
//! can read the objects in etcd.

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use crate::plan::membership::{Membership, is_final};
use crate::plan::minors::{Minor, minors};
use crate::plan::sequence::is_for_external_etcd;

/// The point at which a rollback of the whole cluster becomes impossible or unsupported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PointOfNoReturn {
    /// There is no point of no return. The plan stays within one minor version, so
    /// `kubeadm upgrade apply --force` can always return to the earlier release.
    Nowhere,
    /// A rollback becomes impossible at this step.
    At {
        /// The node that runs the step.
        node: NodeName,
        /// The step's name.
        step: &'static str,
        /// The reason why a rollback is impossible from this step on.
        cause: Cause,
    },
    /// A rollback of the whole cluster was already impossible when this plan was made. An earlier
    /// rollout had upgraded the first control plane.
    Behind,
}

/// Why a rollback is impossible or unsupported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The upgrade changes the minor version of etcd. After the new etcd version has run, the old
    /// version can no longer use the data. A rollback is impossible as soon as the step
    /// `kubeadm-upgrade-apply` starts.
    EtcdMinor,
    /// The upgrade changes the minor version of the API servers, and the new version stores objects
    /// differently. kubeadm supports a rollback only until the first control plane has finished the
    /// step `verify-control-plane`. After that step, a rollback still works, but is unsupported.
    ApiMinor,
    /// The step replaces the whole operating system and does not keep the old one. A rollback is
    /// impossible as soon as the step starts.
    Replaced,
    /// The step removes a node from the cluster. The node can return only by joining again, so a
    /// rollback is impossible as soon as the step starts.
    Membership,
}

/// Finds the step at which a rollback of the whole cluster becomes impossible.
pub fn point_of_no_return(plan: &Plan) -> PointOfNoReturn {
    // The newer version reads all that the earlier one writes, so an undo has no such point.
    let changes_minor = plan.from_version.minor < plan.to_version.minor;
    let (cause, ends_it): (Cause, fn(&Step) -> bool) = if Membership::of(plan).is_some() {
        (Cause::Membership, is_final)
    } else if !changes_minor {
        (Cause::Replaced, |step| matches!(step, Step::Redeploy { .. }))
    } else if changes_etcd_minor(plan) {
        (Cause::EtcdMinor, |step| matches!(step, Step::KubeadmUpgradeApply { .. }))
    } else {
        (Cause::ApiMinor, |step| matches!(step, Step::VerifyControlPlane { .. }))
    };
    let by_minor = matches!(cause, Cause::EtcdMinor | Cause::ApiMinor);
    // The cluster's minor version changes only when the first control plane runs `kubeadm upgrade
    // apply`.
    let applies =
        |node: &PlannedNode| node.steps.iter().any(|step| matches!(step, Step::KubeadmUpgradeApply { .. }));
    let mut nodes = plan.nodes.iter().filter(|node| !by_minor || applies(node));
    match nodes.find_map(|node| Some((node, node.steps.iter().find(|step| ends_it(step))?))) {
        Some((node, step)) => PointOfNoReturn::At { node: node.name.clone(), step: step.name(), cause },
        None if by_minor => PointOfNoReturn::Behind,
        None => PointOfNoReturn::Nowhere,
    }
}

/// Explains why the cluster cannot be rolled back, if a rollback was already impossible before this
/// rollout started. Otherwise returns `None`.
pub fn cluster_rollback_refusal(plan: &Plan) -> Option<String> {
    (point_of_no_return(plan) == PointOfNoReturn::Behind).then(|| {
        format!(
            "the cluster cannot be rolled back, because its first control plane already ran {} before this \
             rollout started. Hint: Finish the upgrade, or roll back single nodes with `liftlock rollback \
             NODE`",
            plan.to_version
        )
    })
}

/// Whether the plan changes the minor version of etcd. After such a change, the old etcd can no
/// longer read the data.
///
/// minors.toml gives the etcd version for each Kubernetes minor version. If the plan upgrades from
/// or to a minor version that is missing there, a change is assumed. A patch upgrade never counts
/// as a change. Always false for an external etcd, which no plan changes.
pub fn changes_etcd_minor(plan: &Plan) -> bool {
    let etcd = |version: KubernetesVersion| minors().of(version.minor).and_then(Minor::etcd_minor);
    let (from, to) = (etcd(plan.from_version), etcd(plan.to_version));
    let differs = plan.from_version.minor < plan.to_version.minor && (from.is_none() || from != to);
    differs && !is_for_external_etcd(plan)
}

/// Whether the node's operating system has definitely been replaced. A replacement cannot be rolled
/// back. `reached` is the index of the last step that was started.
///
/// Returns false if the last started step is the one that replaces the system. In that case, only
/// the node's agent knows whether the replacement has happened. The coordinator finds out when it
/// orders the agent to roll back.
pub fn is_replaced(node: &PlannedNode, reached: usize) -> bool {
    let redeploy = node.steps.iter().position(|step| matches!(step, Step::Redeploy { .. }));
    redeploy.is_some_and(|redeploy| reached > redeploy)
}

/// Whether a new minor version of etcd may already have run on this node. If it has, the previous
/// etcd version refuses the node's data, so no automatic rollback is possible. `reached` is the
/// position of the last step that was started, counted from 0.
pub fn etcd_may_have_new_minor(plan: &Plan, node: &PlannedNode, reached: usize) -> bool {
    let upgrades = |step: &Step| {
        matches!(
            step,
            Step::KubeadmUpgradeApply { .. } | Step::KubeadmUpgradeNode { role: Role::ControlPlane, .. }
        )
    };
    node.steps.iter().position(upgrades).is_some_and(|upgrade| reached >= upgrade) && changes_etcd_minor(plan)
}

/// The first irreversible step that was started on this node. Such a step prevents a rollback of
/// the whole cluster. `reached` is the position of the last step that was started, counted from 0.
pub fn irreversible_step<'a>(plan: &Plan, node: &'a PlannedNode, reached: usize) -> Option<&'a Step> {
    let stays = |step: &&Step| match step {
        Step::Redeploy { .. } => is_replaced(node, reached),
        Step::KubeadmUpgradeApply { .. } | Step::KubeadmUpgradeNode { .. } => {
            etcd_may_have_new_minor(plan, node, reached)
        }
        step => is_final(step),
    };
    node.steps.iter().take(reached.saturating_add(1)).find(stays)
}

#[cfg(test)]
mod tests {
    use liftlock_proto::plan::Policy;

    use super::*;
    use crate::fixtures::{self, planned};
    use crate::plan::sequence::under_lease;

    fn plan(from: &str, to: &str, roles: &[(&str, Role)]) -> Plan {
        let to_version: KubernetesVersion = to.parse().unwrap();
        let node = |(name, role): &(&str, Role)| {
            planned(name, *role, under_lease(*role, to_version, &Policy::default(), None))
        };
        let nodes = roles.iter().map(node).collect();
        Plan { from_version: from.parse().unwrap(), to_version, ..fixtures::plan(nodes) }
    }

    const WHOLE: [(&str, Role); 3] =
        [("cp1", Role::FirstControlPlane), ("cp2", Role::ControlPlane), ("w1", Role::Worker)];

    fn at(step: &'static str, cause: Cause) -> PointOfNoReturn {
        PointOfNoReturn::At { node: "cp1".parse().unwrap(), step, cause }
    }

    #[test]
    fn patch_upgrade_can_always_be_rolled_back() {
        assert_eq!(point_of_no_return(&plan("v1.20.2", "v1.20.9", &WHOLE)), PointOfNoReturn::Nowhere);
    }

    #[test]
    fn minor_upgrade_becomes_irreversible_once_the_first_control_plane_is_upgraded() {
        let point = point_of_no_return(&plan("v1.19.7", "v1.20.2", &WHOLE));
        assert_eq!(point, at("verify-control-plane", Cause::ApiMinor));
    }

    #[test]
    fn upgrade_to_a_new_etcd_minor_is_irreversible_once_kubeadm_starts() {
        for (from, to) in [("v1.21.1", "v1.22.0"), ("v1.33.4", "v1.34.1"), ("v1.36.0", "v1.37.0")] {
            let point = point_of_no_return(&plan(from, to, &WHOLE));
            assert_eq!(point, at("kubeadm-upgrade-apply", Cause::EtcdMinor), "{from} to {to}");
        }
    }

    #[test]
    fn etcd_minor_upgrade_prevents_the_rollback_of_control_planes_but_not_of_workers() {
        let has_new_minor = |from, to, node: usize, step| {
            let plan = plan(from, to, &WHOLE);
            let node = &plan.nodes[node];
            let reached = node.steps.iter().position(|planned| planned.name() == step).unwrap();
            etcd_may_have_new_minor(&plan, node, reached)
        };
        assert!(!has_new_minor("v1.21.1", "v1.22.0", 0, "install-kubeadm"));
        assert!(has_new_minor("v1.21.1", "v1.22.0", 0, "kubeadm-upgrade-apply"));
        assert!(has_new_minor("v1.21.1", "v1.22.0", 1, "drain"));
        assert!(!has_new_minor("v1.21.1", "v1.22.0", 2, "verify-node"));
        assert!(!has_new_minor("v1.19.7", "v1.20.2", 0, "verify-node"));
    }

    #[test]
    fn external_etcd_does_not_prevent_a_rollback() {
        let mut plan = plan("v1.33.4", "v1.34.1", &WHOLE);
        for node in &mut plan.nodes {
            if node.role.is_control_plane() {
                node.steps.splice(..2, [Step::ExternalEtcdSnapshot {}]);
            }
        }
        assert_eq!(point_of_no_return(&plan), at("verify-control-plane", Cause::ApiMinor));
        for node in &plan.nodes {
            assert_eq!(irreversible_step(&plan, node, node.steps.len()), None, "{}", node.name);
        }
    }

    // Invariant: HOST-7
    #[test]
    fn rollback_is_impossible_after_the_operating_system_is_replaced() {
        let replaced = |from: &str, to: &str| {
            let mut plan = plan(from, to, &WHOLE);
            for node in &mut plan.nodes {
                node.steps =
                    under_lease(node.role, plan.to_version, &plan.policy, Some(&["/replace".to_owned()]));
            }
            plan
        };
        let patch = replaced("v1.20.2", "v1.20.9");
        assert_eq!(point_of_no_return(&patch), at("redeploy", Cause::Replaced));
        let minor = replaced("v1.19.7", "v1.20.2");
        assert_eq!(
            point_of_no_return(&minor),
            at("verify-control-plane", Cause::ApiMinor),
            "this point comes first"
        );
        let node = &patch.nodes[2];
        let redeploy = node.steps.iter().position(|step| step.name() == "redeploy").unwrap();
        assert!(!is_replaced(node, redeploy), "only the agent knows whether the command replaced the system");
        assert!(is_replaced(node, redeploy + 1) && is_replaced(node, node.steps.len()));
        assert!(!is_replaced(&plan("v1.20.2", "v1.20.9", &WHOLE).nodes[2], 99));
    }

    #[test]
    fn rollback_is_impossible_if_a_control_plane_already_ran_the_target_version() {
        let rest = [("cp2", Role::ControlPlane), ("w1", Role::Worker)];
        assert_eq!(point_of_no_return(&plan("v1.19.7", "v1.20.2", &rest)), PointOfNoReturn::Behind);
    }
}
