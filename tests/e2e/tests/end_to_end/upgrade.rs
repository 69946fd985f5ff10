//! Tests upgrades of clusters with different node layouts and Kubernetes versions.

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{NodePhase, Policy, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::cri::Container;
use liftlock_standin::release::STATIC_PODS;

use crate::{
    FROM, TO, accepting, add_shop, apply, apply_to, despite_halts, ends, fleet_between, policy,
    policy_for_one_worker, raised, run, small_fleet, until_node,
};

// Invariant: LEASE-1
#[tokio::test]
async fn upgrade_of_three_control_planes_keeps_the_app_available() {
    let fleet = Fleet::start(&Shape::new(3, 2)).await.unwrap();
    add_shop(&fleet, 2).await;
    fleet.cluster.add_budget("shop", 1);
    apply(&fleet, accepting(&[])).await;
    let rollout = raised(&fleet, TO).await;
    proofs::only_cordoned(&fleet, &[]).unwrap();
    assert!(fleet.cluster.lowest_ready("shop") >= Some(1), "the disruption budget was violated");
    let order: Vec<&str> = rollout.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(order, ["cp1", "cp2", "cp3", "w1", "w2"]);
    for node in &rollout.nodes {
        assert_eq!(node.phase(), NodePhase::Raised);
        let timings = node.timings.unwrap();
        assert!(timings.child_ms > 0, "{}: no time in child processes", node.name);
        assert!(
            timings.child_ms + timings.wait_ms + timings.snapshot_ms <= timings.lease_ms + 1,
            "{timings:?}"
        );
    }
}

// Invariant: NODE-4
/// This test also covers the upgrade of a cluster that has only one control plane.
#[tokio::test]
async fn node_cordoned_by_an_operator_stays_cordoned_after_the_upgrade() {
    let fleet = small_fleet().await;
    fleet.cluster.cordon("w1", true);
    apply(&fleet, policy_for_one_worker()).await;
    raised(&fleet, TO).await;
    proofs::only_cordoned(&fleet, &["w1"]).unwrap();
}

// Invariant: NODE-4
#[tokio::test]
async fn later_run_removes_the_cordon_of_an_aborted_one_but_not_an_operators() {
    for by_hand in [false, true] {
        let fleet = small_fleet().await;
        add_shop(&fleet, 2).await;
        fleet.cluster.add_budget("shop", 2);
        apply(&fleet, despite_halts(Policy { drain_timeout_seconds: 2, ..policy() })).await;
        ends(&fleet, RolloutPhase::Halted).await;
        run(&fleet, &["abort"]).await;
        assert!(fleet.cluster.is_cordoned("w1"));
        fleet.cluster.add_budget("shop", 0);
        if by_hand {
            fleet.cluster.cordon("w1", false);
            fleet.cluster.cordon("w1", true);
        }
        apply(&fleet, policy_for_one_worker()).await;
        ends(&fleet, RolloutPhase::Raised).await;
        assert_eq!(fleet.cluster.is_cordoned("w1"), by_hand);
    }
}

/// After an upgrade to a new minor version, the kubelet restarts every static pod shortly after the
/// Node becomes Ready. The control plane counts as upgraded only after these restarts.
#[tokio::test]
async fn control_plane_counts_as_upgraded_only_after_its_static_pods_restarted() {
    let fleet = small_fleet().await;
    apply(&fleet, policy()).await;
    until_node(&fleet, "cp1", NodePhase::Raised).await;
    let at_its_end = fleet.cluster.containers("cp1");
    raised(&fleet, TO).await;
    let control_plane = |containers: Vec<Container>| -> Vec<(String, i64)> {
        let of_it = containers.into_iter().filter(|container| STATIC_PODS.contains(&container.name.as_str()));
        of_it.map(|container| (container.name, container.created_at_ns)).collect()
    };
    assert_eq!(control_plane(fleet.cluster.containers("cp1")), control_plane(at_its_end));
}

async fn upgrade_between(from: KubernetesVersion, to: KubernetesVersion) {
    let fleet = fleet_between(from, to, Shape::new(1, 2)).await;
    apply_to(&fleet, to, policy()).await;
    raised(&fleet, to).await;
    proofs::only_cordoned(&fleet, &[]).unwrap();
}

/// A cluster at 1.19 uses CRI v1alpha2, policy/v1beta1, the node label `master` and the `ConfigMap`
/// kubelet-config-1.19. The upgrade to 1.20 does not change the version of etcd.
#[tokio::test]
async fn old_cluster_is_upgraded_from_1_19_to_1_20() {
    upgrade_between(KubernetesVersion::new(1, 19, 7), KubernetesVersion::new(1, 20, 2)).await;
}

/// From Kubernetes 1.32 on, a kubelet may read only its own Node and its own pods.
#[tokio::test]
async fn cluster_is_upgraded_even_if_each_kubelet_may_read_only_its_own_node() {
    upgrade_between(KubernetesVersion::new(1, 32, 5), KubernetesVersion::new(1, 33, 2)).await;
}

#[tokio::test]
async fn cluster_is_upgraded_to_a_patch_release() {
    upgrade_between(FROM, KubernetesVersion::new(1, 30, 9)).await;
}
