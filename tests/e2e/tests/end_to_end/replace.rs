//! Tests the replacement of a node with another machine.

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{MakePlanRequest, Policy, Replacement, Rollout, RolloutPhase};
use liftlock_standin::cluster::{Cluster, Shape};
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::objects::text;

use crate::health::set_volume;
use crate::{
    LIMIT, PLAN, Printed, accepting, add_shop, below, ends, history, members, pause_at, reached, run,
    shops_on, tree, until_connected, until_reason,
};

/// A cluster, and one machine that has not joined it.
async fn fleet(control_planes: usize, workers: usize) -> Fleet {
    Fleet::start(&Shape { machines: 1, ..Shape::new(control_planes, workers) }).await.unwrap()
}

/// A policy that replaces the node `old` with the machine n1.
fn replacing(old: &str, accepted: &[&str]) -> Policy {
    let replacement = Some(Replacement { old: old.to_owned(), with: "n1".to_owned() });
    Policy { replacement, ..accepting(accepted) }
}

async fn replace(fleet: &Fleet, old: &str, accepted: &[&str]) {
    fleet.operator().await.unwrap().apply("", replacing(old, accepted)).await.unwrap();
}

/// Asks for a plan that replaces the node `old`, and returns the names of the gates that refuse
/// this plan.
async fn refused(fleet: &Fleet, old: &str) -> Vec<String> {
    let mut operator = fleet.operator().await.unwrap();
    let request = MakePlanRequest { policy: Some(replacing(old, &[])), ..MakePlanRequest::default() };
    let answer = operator.client.make_plan(request).await.unwrap().into_inner();
    answer.refusals.into_iter().map(|refusal| refusal.rule).collect()
}

async fn replaced(fleet: &Fleet, old: &str) -> Rollout {
    let rollout = ends(fleet, RolloutPhase::Raised).await;
    assert!(fleet.cluster.node(old).is_null(), "the Node {old} is deleted");
    let ready = |cluster: &Cluster| {
        let conditions = cluster.node("n1");
        conditions.pointer("/status/conditions/0/status").and_then(serde_json::Value::as_str) == Some("True")
    };
    fleet.cluster.wait_for("n1 to be Ready", LIMIT, ready).await.unwrap();
    proofs::one_lease_at_a_time(&history(fleet).await).unwrap();
    let failed = fleet.log_of("coordinator").contains("the agent on n1 could not update the taint");
    assert!(!failed, "a machine that has not joined changes no taints");
    no_secret_is_left(fleet);
    rollout
}

/// Checks that no log and no file of Liftlock contains a bootstrap token or the certificate key.
fn no_secret_is_left(fleet: &Fleet) {
    let objects = fleet.cluster.objects.list("secrets", None);
    let places = |object| ["/stringData/token-secret", "/data/key"].map(|place| text(object, place));
    let secrets: Vec<&str> = objects.iter().flat_map(places).flatten().collect();
    assert!(!secrets.is_empty(), "the cluster has no secret to search for");
    let mut folders = vec![fleet.coordinator_state(), fleet.folder().join("log")];
    folders.extend(fleet.cluster.machines().map(|machine| machine.tree.agent_state()));
    for path in folders.into_iter().flat_map(below).filter(|path| path.is_file()) {
        let Ok(content) = std::fs::read(&path) else { continue };
        for secret in &secrets {
            let found = content.windows(secret.len()).any(|window| window == secret.as_bytes());
            assert!(!found, "{path} contains a secret");
        }
    }
}

// Invariant: REPLACE-7
#[tokio::test]
async fn replacing_a_worker_moves_its_pods_to_the_new_machine() {
    let fleet = fleet(1, 1).await;
    add_shop(&fleet, 2).await;
    replace(&fleet, "w1", &[]).await;
    replaced(&fleet, "w1").await;
    let w1 = fleet.cluster.machine("w1").unwrap();
    assert!(!w1.tree.at("/etc/kubernetes/kubelet.conf").exists() && w1.systemd.kubelet().running.is_none());
    assert_eq!((shops_on(&fleet, "w1"), shops_on(&fleet, "n1")), (0, 2));
}

// Invariant: REPLACE-1
#[tokio::test]
async fn control_plane_is_replaced_without_losing_quorum() {
    let fleet = fleet(3, 1).await;
    replace(&fleet, "cp3", &[]).await;
    replaced(&fleet, "cp3").await;
    assert_eq!(members(&fleet), ["cp1", "cp2", "n1"]);
    assert!(fleet.cluster.etcd.has_quorum() && fleet.cluster.etcd.most_stopped() <= 1);
}

// Invariant: REPLACE-1
#[tokio::test]
async fn replacing_a_dead_control_plane_removes_its_etcd_member_first() {
    let mut fleet = fleet(3, 1).await;
    fleet.kill_agent("cp3").unwrap();
    let machine = fleet.cluster.machine("cp3").unwrap();
    for component in ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        fleet.cluster.set_broken("cp3", component, true);
    }
    let silent = |cluster: &Cluster| cluster.etcd.members().iter().any(|member| member.running.is_none());
    fleet.cluster.wait_for("etcd on cp3 to stop", LIMIT, silent).await.unwrap();
    machine.systemd.stop_kubelet();
    fleet.cluster.set_ready("cp3", false);
    assert_eq!(refused(&fleet, "cp3").await, ["node-is-gone"]);
    replace(&fleet, "cp3", &["node-is-gone"]).await;
    let rollout = replaced(&fleet, "cp3").await;
    let order: Vec<&str> = rollout.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(order, ["cp1", "n1"]);
    assert_eq!(members(&fleet), ["cp1", "cp2", "n1"]);
}

// Invariant: REPLACE-6
#[tokio::test]
async fn new_node_finishes_joining_after_its_agent_and_the_coordinator_have_crashed() {
    let mut fleet = fleet(3, 1).await;
    let fault = pause_at(&fleet, "n1", &Point::KubeadmJoining);
    replace(&fleet, "cp3", &[]).await;
    reached(&fleet, &fault).await;
    fleet.kill_agent("n1").unwrap();
    fleet.kill_coordinator().unwrap();
    fault.disarm().unwrap();
    fleet.start_coordinator().await.unwrap();
    fleet.start_agent("n1").await.unwrap();
    replaced(&fleet, "cp3").await;
    assert_eq!(crate::leases_of(&fleet, "n1").await.len(), 1);
    assert_eq!(members(&fleet), ["cp1", "cp2", "n1"]);
}

// Invariant: ETCD-5
#[tokio::test]
async fn retrying_an_interrupted_kubeadm_join_leaves_no_duplicate_etcd_member() {
    let fleet = fleet(3, 1).await;
    let fault = Fault::arm(&tree(&fleet, "n1"), &Point::KubeadmJoining, &Action::Die).unwrap();
    replace(&fleet, "cp3", &[]).await;
    reached(&fleet, &fault).await;
    fault.disarm().unwrap();
    replaced(&fleet, "cp3").await;
    assert_eq!(members(&fleet), ["cp1", "cp2", "n1"]);
}

// Invariant: REPLACE-6
#[tokio::test]
async fn kubeadm_reset_continues_after_the_agent_was_killed() {
    let mut fleet = fleet(1, 2).await;
    let fault = pause_at(&fleet, "w1", &Point::KubeadmStarted);
    replace(&fleet, "w1", &[]).await;
    reached(&fleet, &fault).await;
    fleet.kill_agent("w1").unwrap();
    until_connected(&fleet, "w1", false).await;
    fault.disarm().unwrap();
    fleet.start_agent("w1").await.unwrap();
    replaced(&fleet, "w1").await;
}

/// The plan leaves out the machine that has not joined. `liftlock nodes` must still list this
/// machine, as "not joined".
#[tokio::test]
async fn upgrade_plan_omits_a_machine_that_has_not_joined() {
    let fleet = fleet(1, 1).await;
    let nodes = run(&fleet, &["nodes"]).await;
    let line = nodes.lines().find(|line| line.starts_with("n1")).unwrap();
    line.must_contain(&["not joined"]);
    let plan = run(&fleet, &[&PLAN[..], &["--accept", "drain-only-node"]].concat()).await;
    assert!(!plan.contains("n1"), "{plan}");
    run(&fleet, &["replace", "w1", "--with", "n1", "--dry-run"])
        .await
        .must_contain(&["n1 takes the place of w1"]);
    assert_eq!(refused(&fleet, "cp1").await, ["no-other-control-plane"]);
}

// Invariant: HOLD-9
#[tokio::test]
async fn machine_joins_but_no_node_leaves_while_storage_is_degraded() {
    let fleet = fleet(1, 2).await;
    set_volume(&fleet, "degraded");
    replace(&fleet, "w1", &[]).await;
    until_reason(&fleet, "storage-degraded").await;
    assert!(!fleet.cluster.node("n1").is_null() && !fleet.cluster.is_cordoned("w1"));
    run(&fleet, &["retry", "w1"]).await;
    replaced(&fleet, "w1").await;
}
