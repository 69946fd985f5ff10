//! Tests in which nodes are replaced instead of upgraded. New machines join the cluster with the
//! target version, and the old nodes leave.

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{NodePhase, Policy, Rollout, RolloutPhase, Strategy, Workers};
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::objects::{Key, text};
use serde_json::Value;

use crate::{
    APPLY, Printed, TO, add_shop, apply, despite_halts, ends, fails, history, leases_of, members, node,
    pause_at, policy, reached, roll_back_cluster, run, see, shops_on, tree, until, until_node, until_reason,
};

/// Starts a fleet with one control plane, some workers, and some machines that have not joined the
/// cluster.
async fn fleet(workers: usize, machines: usize) -> Fleet {
    Fleet::start(&Shape { machines, ..Shape::new(1, workers) }).await.unwrap()
}

fn by(strategy: Strategy, soak_seconds: Option<u32>) -> Policy {
    let workers = Workers { strategy: strategy.into(), soak_seconds, ..Workers::default() };
    Policy { workers: Some(workers), ..policy() }
}

/// Waits until the last plan of the path has succeeded.
async fn done(fleet: &Fleet) -> Rollout {
    let last = |rollout: &Rollout| {
        let over = rollout.onward.is_empty() && rollout.phase() == RolloutPhase::Raised;
        assert_ne!(rollout.phase(), RolloutPhase::Halted, "{}\n{}", rollout.reason, fleet.end_of_logs());
        over
    };
    let rollout = until(fleet, "the end of the path", last).await;
    proofs::one_lease_at_a_time(&history(fleet).await).unwrap();
    rollout
}

/// The Nodes of the cluster, each with its kubelet's version.
fn nodes(fleet: &Fleet) -> Vec<(String, String)> {
    let of = |node: &Value, at: &str| text(node, at).unwrap_or_default().to_owned();
    let nodes = fleet.cluster.objects.list("nodes", None);
    let mut nodes: Vec<(String, String)> = nodes
        .iter()
        .map(|node| (of(node, "/metadata/name"), of(node, "/status/nodeInfo/kubeletVersion")))
        .collect();
    nodes.sort();
    nodes
}

fn names(fleet: &Fleet) -> Vec<String> {
    nodes(fleet).into_iter().map(|(name, _)| name).collect()
}

/// Checks that no node is cordoned and that none has Liftlock's taint.
fn nothing_of_ours_is_left(fleet: &Fleet) {
    proofs::only_cordoned(fleet, &[]).unwrap();
    for node in fleet.cluster.objects.list("nodes", None) {
        assert!(!node.to_string().contains("liftlock.dev/not-raised"), "{node}");
    }
}

/// Waits until the pods have moved from the old nodes to the new nodes, and the soak time has
/// started.
async fn until_soaking(fleet: &Fleet) -> Rollout {
    until_reason(fleet, "(the soak time) before the old nodes leave").await
}

/// Waits until the rollout reports that the Node of n1 was deleted.
async fn until_n1_is_missed(fleet: &Fleet) -> Rollout {
    until_reason(fleet, "the Node object of n1 was deleted after n1 joined").await
}

/// Restarts the kubelet of n1, so that n1 registers its Node again. Then waits for the end of the
/// upgrade.
async fn n1_returns(fleet: &Fleet) {
    let machine = fleet.cluster.machine("n1").unwrap();
    machine.systemd.restart_kubelet(&machine.tree).unwrap();
    done(fleet).await;
    assert_eq!(names(fleet), ["cp1", "n1"]);
}

#[tokio::test]
async fn surge_strategy_reuses_a_removed_machine_to_replace_the_next_worker() {
    let fleet = fleet(2, 1).await;
    let wanted = ["v1.31.2", "--accept", "api-outage", "--strategy", "surge", "--drain-timeout", "1m"];
    run(&fleet, &[&["plan"], &wanted[..]].concat()).await.must_contain(&[
        "Path: v1.30.4 → v1.31.2, 3 stops",
        "n1 takes the place of w1",
        "w1 takes the place of w2",
    ]);
    run(&fleet, &[&["apply", "--yes"], &wanted[..]].concat()).await.must_contain(&[
        "n1: joined",
        "w1: left",
        "w1: joined",
        "w2: left",
        "cp1: done",
        "done: w1 takes the place of w2",
    ]);
    done(&fleet).await;
    let at = |name: &str| (name.to_owned(), TO.to_string());
    assert_eq!(nodes(&fleet), [at("cp1"), at("n1"), at("w1")]);
    nothing_of_ours_is_left(&fleet);
}

#[tokio::test]
async fn new_machines_join_before_the_old_workers_leave() {
    let fleet = fleet(2, 2).await;
    add_shop(&fleet, 2).await;
    let mut policy = by(Strategy::Surge, None);
    policy.workers.as_mut().unwrap().max_surge = Some(liftlock_proto::workers::Share::Percent(100).into());
    apply(&fleet, policy).await;
    let rollout = done(&fleet).await;
    let order: Vec<&str> = rollout.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(order, ["n1", "n2", "w1", "w2", "cp1"]);
    assert_eq!(names(&fleet), ["cp1", "n1", "n2"]);
    assert_eq!(shops_on(&fleet, "n1") + shops_on(&fleet, "n2"), 2);
    nothing_of_ours_is_left(&fleet);
}

// Invariant: REPLACE-3
#[tokio::test]
async fn rollback_removes_new_nodes_and_uncordons_old_ones() {
    let fleet = fleet(1, 1).await;
    fleet.cluster.add_unmanaged_pod("debug", "w1");
    apply(&fleet, despite_halts(by(Strategy::Surge, None))).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&halted, "n1").phase(), NodePhase::Joined);
    fails(&fleet, 3, &["rollback", "--node", "n1"]).await.must_contain(&["--cluster"]);
    roll_back_cluster(&fleet).await;
    assert_eq!(nodes(&fleet), [("cp1".to_owned(), TO.to_string()), ("w1".to_owned(), "v1.30.4".to_owned())]);
    assert!(!tree(&fleet, "n1").at("/etc/kubernetes/kubelet.conf").exists());
    nothing_of_ours_is_left(&fleet);
    proofs::one_lease_at_a_time(&history(&fleet).await).unwrap();

    // Remove the pod that blocked the drain, and apply the same plan again. This time the rollout
    // succeeds.
    fleet.cluster.remove_pod("debug");
    apply(&fleet, by(Strategy::Surge, None)).await;
    done(&fleet).await;
    assert_eq!(names(&fleet), ["cp1", "n1"]);
}

// Invariant: REPLACE-3
#[tokio::test]
async fn failed_join_can_be_rolled_back_even_if_the_agent_and_the_coordinator_crash() {
    let mut fleet = fleet(1, 1).await;
    let fault = Fault::arm(&tree(&fleet, "n1"), &Point::KubeadmJoining, &Action::Die).unwrap();
    apply(&fleet, by(Strategy::Surge, None)).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&halted, "n1").phase(), NodePhase::Failed);
    fault.disarm().unwrap();
    let fault = pause_at(&fleet, "n1", &Point::KubeadmStarted);
    run(&fleet, &["rollback", "--cluster"]).await;
    reached(&fleet, &fault).await;
    fleet.kill_agent("n1").unwrap();
    fleet.kill_coordinator().unwrap();
    fault.disarm().unwrap();
    fleet.start_coordinator().await.unwrap();
    fleet.start_agent("n1").await.unwrap();
    ends(&fleet, RolloutPhase::RolledBack).await;
    assert_eq!(names(&fleet), ["cp1", "w1"]);
    assert_eq!(leases_of(&fleet, "n1").await.len(), 2);
    nothing_of_ours_is_left(&fleet);
}

#[tokio::test]
async fn rollback_is_refused_after_kubeadm_reset_has_started_on_a_worker() {
    let fleet = fleet(1, 1).await;
    let fault = Fault::arm(&tree(&fleet, "w1"), &Point::KubeadmStarted, &Action::Die).unwrap();
    apply(&fleet, by(Strategy::Surge, None)).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&halted, "w1").step, "kubeadm-reset");
    let status = run(&fleet, &["status"]).await;
    assert!(status.contains("liftlock retry w1") && !status.contains("rollback"), "{status}");
    fails(&fleet, 3, &["rollback", "--cluster"])
        .await
        .must_contain(&["cannot be undone", "add the machine to the cluster again"]);
    fault.disarm().unwrap();
    run(&fleet, &["retry", "w1"]).await;
    done(&fleet).await;
    assert_eq!(names(&fleet), ["cp1", "n1"]);
    nothing_of_ours_is_left(&fleet);
}

#[tokio::test]
async fn blue_green_upgrade_moves_all_pods_before_the_old_nodes_leave() {
    let fleet = fleet(2, 2).await;
    add_shop(&fleet, 2).await;
    apply(&fleet, by(Strategy::BlueGreen, Some(3))).await;
    assert_eq!(until_soaking(&fleet).await.phase(), RolloutPhase::BetweenStops);
    assert_eq!(names(&fleet), ["cp1", "n1", "n2", "w1", "w2"], "the old nodes still exist");
    done(&fleet).await;
    assert_eq!(names(&fleet), ["cp1", "n1", "n2"]);
    assert_eq!(shops_on(&fleet, "n1") + shops_on(&fleet, "n2"), 2);
    nothing_of_ours_is_left(&fleet);
}

// Invariant: REPLACE-3
#[tokio::test]
async fn blue_green_upgrade_can_be_rolled_back_until_the_old_nodes_leave() {
    let fleet = fleet(1, 1).await;
    add_shop(&fleet, 2).await;
    apply(&fleet, by(Strategy::BlueGreen, Some(3600))).await;
    until_soaking(&fleet).await;
    assert_eq!(shops_on(&fleet, "n1"), 2);
    let other = fails(&fleet, 3, &APPLY).await;
    other.must_contain(&["the active rollout has drained w1", "`liftlock abort`"]);
    roll_back_cluster(&fleet).await;
    assert_eq!(names(&fleet), ["cp1", "w1"]);
    see("the pods' return", || shops_on(&fleet, "w1") == 2).await;
    nothing_of_ours_is_left(&fleet);
}

// Invariant: REPLACE-2
#[tokio::test]
async fn etcd_keeps_its_quorum_while_control_planes_are_replaced_with_new_machines() {
    let mut fleet = Fleet::start(&Shape { machines: 2, ..Shape::new(3, 2) }).await.unwrap();
    let wanted = ["v1.31.2", "--control-planes", "n2,cp1,n1", "--drain-timeout", "1m"];
    run(&fleet, &[&["plan"], &wanted[..]].concat()).await.must_contain(&[
        "Path: v1.30.4 → v1.31.2, 3 stops",
        "the control plane moves to these nodes: n2, cp1, n1",
        "n2 takes the place of cp2",
        "n1 takes the place of cp3",
    ]);
    let fault = pause_at(&fleet, "n2", &Point::KubeadmJoining);
    run(&fleet, &[&["apply", "--yes", "--detach"], &wanted[..]].concat()).await;
    reached(&fleet, &fault).await;
    fleet.kill_coordinator().unwrap();
    fleet.kill_agent("n2").unwrap();
    fleet.start_coordinator().await.unwrap();
    fleet.start_agent("n2").await.unwrap();
    fault.disarm().unwrap();
    done(&fleet).await;
    let at = |name: &str| (name.to_owned(), TO.to_string());
    assert_eq!(nodes(&fleet), ["cp1", "n1", "n2", "w1", "w2"].map(at));
    assert_eq!(members(&fleet), ["cp1", "n2", "n1"]);
    assert!(fleet.cluster.etcd.has_quorum() && fleet.cluster.etcd.most_stopped() <= 1);
    nothing_of_ours_is_left(&fleet);
    let again = fleet.cli(&[&["plan"], &wanted[..]].concat()).await.unwrap();
    (again.stdout + &again.stderr).must_contain(&["nothing"]);
}

/// Deletes a Node object, as an operator might.
fn delete(fleet: &Fleet, node: &str) {
    fleet.cluster.objects.remove(&Key::new("nodes", "", node));
}

// Invariant: REPLACE-4
#[tokio::test]
async fn old_worker_stays_in_the_cluster_if_its_replacement_node_was_deleted() {
    let fleet = fleet(1, 1).await;
    let fault = pause_at(&fleet, "n1", &Point::KubeadmJoining);
    apply(&fleet, by(Strategy::Surge, None)).await;
    reached(&fleet, &fault).await;
    run(&fleet, &["pause"]).await;
    fault.disarm().unwrap();
    until_node(&fleet, "n1", NodePhase::Joined).await;
    delete(&fleet, "n1");
    run(&fleet, &["resume"]).await;
    let held = until_n1_is_missed(&fleet).await;
    assert_eq!(node(&held, "w1").phase(), NodePhase::Prepared);
    n1_returns(&fleet).await;
}

#[tokio::test]
async fn retry_does_not_remove_the_old_worker_while_its_replacement_is_missing() {
    let fleet = fleet(1, 1).await;
    fleet.cluster.add_unmanaged_pod("debug", "w1");
    apply(&fleet, despite_halts(by(Strategy::Surge, None))).await;
    ends(&fleet, RolloutPhase::Halted).await;
    fleet.cluster.remove_pod("debug");
    delete(&fleet, "n1");
    run(&fleet, &["retry", "w1"]).await;
    until_n1_is_missed(&fleet).await;
    assert_eq!(names(&fleet), ["cp1", "w1"]);
    n1_returns(&fleet).await;
}

// Invariant: REPLACE-4
#[tokio::test]
async fn old_node_stays_if_its_replacement_was_deleted_during_the_soak_time() {
    let fleet = fleet(1, 1).await;
    apply(&fleet, by(Strategy::BlueGreen, Some(10))).await;
    until_soaking(&fleet).await;
    delete(&fleet, "n1");
    assert_eq!(until_n1_is_missed(&fleet).await.phase(), RolloutPhase::BetweenStops);
    assert_eq!(names(&fleet), ["cp1", "w1"], "the old node still exists");
    n1_returns(&fleet).await;
}
