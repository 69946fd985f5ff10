//! Checks that interrupted upgrades continue.

use std::sync::atomic::Ordering;
use std::time::Duration;

use liftlock_fleet::{Fleet, Terms, journals, proofs};
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_standin::cluster::{Cluster, Shape};
use liftlock_standin::fault::Point;
use liftlock_standin::systemd::Systemd;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::backups::copy_tree;
use crate::{
    LIMIT, Printed, TO, add_shop, apply, despite_halts, ends, events, history, is_at, leases_of, node,
    pause_at, policy, raised, reached, restart_agent, run, small_fleet, tree, until, until_connected,
    upgrade_until,
};

/// Returns the name and main PID of a node's running unit. Panics unless exactly one unit is
/// running.
fn running_unit(systemd: &Systemd) -> (String, Pid) {
    let units = systemd.running_units();
    let [unit] = units.as_slice() else {
        panic!("expected one running unit: {units:?}");
    };
    let pid = systemd.main_pid(unit).unwrap();
    (unit.clone(), Pid::from_raw(i32::try_from(pid).unwrap()))
}

/// Pauses one of the agent's commands at `point`, and kills the agent. Then starts the agent again,
/// and lets the command continue.
async fn the_agent_is_killed_and_the_lease_goes_on(node: &str, point: &Point) {
    let mut fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, node, point).await;
    let (unit, pid) = running_unit(&fleet.cluster.machine(node).unwrap().systemd);
    fleet.kill_agent(node).unwrap();
    until_connected(&fleet, node, false).await;
    let still = running_unit(&fleet.cluster.machine(node).unwrap().systemd);
    assert_eq!(still, (unit, pid), "a unit outlives the agent that started it");
    fleet.start_agent(node).await.unwrap();
    until_connected(&fleet, node, true).await;
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, node).await.len(), 1, "the lease continues with the same token");
    let resumed = events(&fleet, "lease-resumed").await;
    assert_eq!(resumed.iter().filter(|event| event.node == node).count(), 1);
    proofs::only_cordoned(&fleet, &[]).unwrap();
}

#[tokio::test]
async fn upgrade_survives_an_agent_crash_while_kubeadm_replaces_a_manifest() {
    let point = Point::KubeadmBetweenRenames("kube-apiserver".to_owned());
    the_agent_is_killed_and_the_lease_goes_on("cp1", &point).await;
}

#[tokio::test]
async fn upgrade_survives_an_agent_crash_while_dpkg_installs_kubeadm() {
    the_agent_is_killed_and_the_lease_goes_on("cp1", &Point::AptUnpacked("kubeadm".to_owned())).await;
}

#[tokio::test]
async fn upgrade_survives_an_agent_crash_while_dpkg_installs_the_kubelet() {
    the_agent_is_killed_and_the_lease_goes_on("w1", &Point::AptUnpacked("kubelet".to_owned())).await;
}

#[tokio::test]
async fn node_keeps_its_lease_when_the_coordinator_restarts() {
    let mut fleet = small_fleet().await;
    let point = Point::KubeadmBetweenRenames("etcd".to_owned());
    let fault = upgrade_until(&fleet, "cp1", &point).await;
    let before = leases_of(&fleet, "cp1").await;
    fleet.kill_coordinator().unwrap();
    fault.disarm().unwrap();
    fleet.start_coordinator().await.unwrap();
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "cp1").await, before);
    proofs::only_cordoned(&fleet, &[]).unwrap();
}

#[tokio::test]
async fn lease_survives_a_simultaneous_crash_of_coordinator_and_agent() {
    let mut fleet = small_fleet().await;
    let point = Point::KubeadmManifestReplaced("kube-controller-manager".to_owned());
    let fault = upgrade_until(&fleet, "cp1", &point).await;
    fleet.kill_agent("cp1").unwrap();
    fleet.kill_coordinator().unwrap();
    fault.disarm().unwrap();
    fleet.start_coordinator().await.unwrap();
    fleet.start_agent("cp1").await.unwrap();
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "cp1").await.len(), 1);
}

/// The agent tests a snapshot by restoring it with etcdctl. If etcdctl is killed, the agent must
/// not conclude that the snapshot is invalid.
#[tokio::test]
async fn etcd_snapshot_is_tested_again_if_etcdctl_was_killed() {
    let fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, "cp1", &Point::EtcdctlRestoring).await;
    kill(fault.process().unwrap(), Signal::SIGKILL).unwrap();
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "cp1").await.len(), 1);
}

// Invariant: LEASE-5
#[tokio::test]
async fn next_node_waits_while_the_lease_holder_is_disconnected() {
    let terms = Terms { lease_ttl: Some(4), ..Terms::default() };
    let mut fleet = Fleet::start_on(&Shape::new(1, 2), terms).await.unwrap();
    let fault = upgrade_until(&fleet, "w1", &Point::AptUnpacked("kubeadm".to_owned())).await;
    fleet.kill_agent("w1").unwrap();
    fault.disarm().unwrap();
    let rollout = until_connected(&fleet, "w1", false).await;
    assert_eq!(
        (node(&rollout, "w1").phase(), node(&rollout, "w2").phase()),
        (NodePhase::Leased, NodePhase::Prepared)
    );
    // Wait until w1's lease has expired. w1 has not reported the end of its work, so no other node
    // may get a lease.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let rollout = fleet.operator().await.unwrap().rollout().await.unwrap();
    assert_eq!(
        (node(&rollout, "w1").phase(), node(&rollout, "w2").phase()),
        (NodePhase::Leased, NodePhase::Prepared)
    );
    fleet.start_agent("w1").await.unwrap();
    raised(&fleet, TO).await;
}

// Invariant: NODE-1
#[tokio::test]
async fn missing_manifest_is_restored_before_kubeadm_runs_again() {
    let fleet = small_fleet().await;
    let point = Point::KubeadmBetweenRenames("kube-apiserver".to_owned());
    let fault = upgrade_until(&fleet, "cp1", &point).await;
    let machine = fleet.cluster.machine("cp1").unwrap();
    let (_, pid) = running_unit(&machine.systemd);
    assert!(!machine.tree.manifest("kube-apiserver").exists());
    kill(pid, Signal::SIGKILL).unwrap();
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "cp1").await.len(), 1);
}

#[tokio::test]
async fn upgrade_succeeds_after_the_package_manager_is_killed_during_an_installation() {
    let fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, "w1", &Point::AptUnpacked("kubelet".to_owned())).await;
    let (_, pid) = running_unit(&fleet.cluster.machine("w1").unwrap().systemd);
    kill(pid, Signal::SIGKILL).unwrap();
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
}

// Invariant: CRASH-1
/// The test kills the kubelet twice: first while kubeadm is waiting for the kubelet, and again
/// after Liftlock has restarted the kubelet. After the second kill, systemd starts a new kubelet
/// process that Liftlock has not seen yet.
#[tokio::test]
async fn upgrade_continues_after_the_kubelet_was_killed_twice() {
    let fleet = small_fleet().await;
    let machine = fleet.cluster.machine("cp1").unwrap();
    let point = Point::KubeadmBetweenRenames("kube-apiserver".to_owned());
    let fault = upgrade_until(&fleet, "cp1", &point).await;
    machine.systemd.stop_kubelet();
    fault.disarm().unwrap();
    let replaced =
        |cluster: &Cluster| cluster.machine("cp1").unwrap().tree.manifest("kube-apiserver").exists();
    fleet.cluster.wait_for("kubeadm's second rename", LIMIT, replaced).await.unwrap();
    machine.systemd.kill_kubelet(&machine.tree).unwrap();

    // Delay the kubelet's status update for its Node, so that the step `verify-node` has to wait.
    let held = fleet.cluster.hold_report("cp1").unwrap();
    held.store(true, Ordering::Release);
    until(&fleet, "the node to be verified", |rollout| is_at(rollout, "cp1", "verify-node")).await;
    let before = machine.systemd.kubelet().starts;
    machine.systemd.kill_kubelet(&machine.tree).unwrap();
    held.store(false, Ordering::Release);
    raised(&fleet, TO).await;
    assert_eq!(machine.systemd.kubelet().starts, before + 1, "only systemd restarted it");
    assert_eq!(leases_of(&fleet, "cp1").await.len(), 1);
    proofs::only_cordoned(&fleet, &[]).unwrap();
}

// Invariant: LEASE-2
/// The test copies the coordinator's state while cp1 holds the first lease. It restores the copy
/// while w1 holds the second lease. So the restored coordinator does not know w1's fencing token.
#[tokio::test]
async fn restored_coordinator_does_not_reuse_a_fencing_token() {
    let mut fleet = small_fleet().await;
    let point = Point::KubeadmBetweenRenames("etcd".to_owned());
    let fault = upgrade_until(&fleet, "cp1", &point).await;
    let (state, copy) = (fleet.coordinator_state(), fleet.folder().join("old"));
    fleet.kill_coordinator().unwrap();
    copy_tree(&state, &copy);
    fleet.start_coordinator().await.unwrap();
    fault.disarm().unwrap();
    let fault = pause_at(&fleet, "w1", &Point::AptUnpacked("kubeadm".to_owned()));
    reached(&fleet, &fault).await;
    let lost = journals::fence(&tree(&fleet, "w1").agent_state()).unwrap();

    fleet.kill_coordinator().unwrap();
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(&copy, &state).unwrap();
    fleet.start_coordinator().await.unwrap();
    until(&fleet, "the agents to come back", |rollout| rollout.nodes.iter().all(|node| node.connected)).await;
    fault.disarm().unwrap();
    ends(&fleet, RolloutPhase::Raised).await;

    let mut leases = Vec::new();
    for name in fleet.nodes() {
        let state = tree(&fleet, &name).agent_state();
        let own: Vec<u64> =
            journals::journals(&state).unwrap().iter().map(|journal| journal.header.token.0).collect();
        assert_eq!(journals::fence(&state).unwrap(), *own.last().unwrap(), "{name}: {own:?}");
        leases.extend(own);
    }
    assert!(!events(&fleet, "fence-raised").await.is_empty());
    let granted: Vec<u64> = proofs::leases_by_node(&history(&fleet).await).into_values().flatten().collect();
    assert!(
        granted.iter().filter(|token| **token > 1).all(|token| *token > lost),
        "{granted:?}, after {lost}"
    );
    let count = leases.len();
    leases.sort_unstable();
    leases.dedup();
    assert_eq!(leases.len(), count, "no token is used for two leases: {leases:?}");
    proofs::everything_runs(&fleet, TO).unwrap();
    proofs::holds_are_back(&fleet).unwrap();
}

#[tokio::test]
async fn blocked_drain_continues_when_the_disruption_budget_allows_evictions() {
    let mut fleet = small_fleet().await;
    add_shop(&fleet, 2).await;
    fleet.cluster.add_budget("shop", 2);
    apply(&fleet, despite_halts(policy())).await;
    until(&fleet, "w1's drain", |rollout| is_at(rollout, "w1", "drain")).await;
    fleet.cluster.wait_for("the cordon", LIMIT, |cluster| cluster.is_cordoned("w1")).await.unwrap();
    // Also restart the agent during the drain. The restarted agent must not mistake Liftlock's own
    // cordon for an operator's.
    restart_agent(&mut fleet, "w1").await;
    until_connected(&fleet, "w1", true).await;
    fleet.cluster.add_budget("shop", 1);
    raised(&fleet, TO).await;
    proofs::only_cordoned(&fleet, &[]).unwrap();
}

#[tokio::test]
async fn upgrade_can_be_retried_after_an_api_outage() {
    let terms = Terms { api_timeout: Some(8), ..Terms::default() };
    let fleet = Fleet::start_on(&Shape::new(1, 2), terms).await.unwrap();
    let fault = upgrade_until(&fleet, "w1", &Point::AptUnpacked("kubeadm".to_owned())).await;
    fleet.cluster.set_api_gone(true);
    fault.disarm().unwrap();
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&rollout, "w1").phase(), NodePhase::Failed);
    node(&rollout, "w1").failure.must_contain(&["kubeadm-upgrade-node", "API"]);
    assert_eq!(
        node(&rollout, "w2").phase(),
        NodePhase::Prepared,
        "no other node is upgraded after a failure"
    );
    fleet.cluster.set_api_gone(false);
    run(&fleet, &["retry", "w1"]).await;
    raised(&fleet, TO).await;
    let tokens = leases_of(&fleet, "w1").await;
    assert_eq!(tokens.len(), 2, "a retry gets a new lease");
}
