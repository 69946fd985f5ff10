//! During an upgrade, the nodes that are not upgraded yet carry a taint. At the end, no node
//! carries it.

use std::collections::BTreeMap;

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::not_raised::{EFFECT, KEY};
use liftlock_proto::v1::{NodePhase, Policy, RolloutPhase};
use liftlock_standin::cluster::{Shape, is_marked};
use liftlock_standin::fault::{Fault, Point};
use liftlock_standin::objects::text;
use serde_json::{Value, json};

use crate::{
    Printed, TO, accepting, add_shop, apply, ends, fails_at_the_drain_of, pause_at, policy, raised, reached,
    restart_coordinator, run, small_fleet, until, until_connected, until_node, upgrade_until,
};

/// Starts an upgrade, and pauses it while the kubelet package is being unpacked on w1. By then the
/// control plane is upgraded.
async fn until_w1_is_in_hand(fleet: &Fleet) -> Fault {
    let fault = upgrade_until(fleet, "w1", &Point::AptUnpacked("kubelet".to_owned())).await;
    assert_eq!(fleet.cluster.not_raised(), ["w1", "w2"], "{}", fleet.end_of_logs());
    fault
}

async fn ends_without_marks(fleet: &Fleet, phase: RolloutPhase) {
    ends(fleet, phase).await;
    proofs::nobody_is_marked(fleet).await.unwrap();
}

/// Checks which nodes had Liftlock's taint at the start of each drain. At the first drain, no node
/// may have the taint. At each later drain, exactly the nodes that are not upgraded yet must have
/// it. `order` lists the nodes in upgrade order.
fn marks_fitted(fleet: &Fleet, order: &[&str]) {
    let mut nodes: BTreeMap<String, Value> = BTreeMap::new();
    for change in fleet.cluster.objects.changes_after(0) {
        if change.key.resource != "nodes" {
            continue;
        }
        let name = change.key.name.clone();
        let cordoned = |node: &Value| node.pointer("/spec/unschedulable") == Some(&json!(true));
        let begins = cordoned(&change.object) && !nodes.get(&name).is_some_and(cordoned);
        nodes.insert(name.clone(), change.object);
        let Some(at) = order.iter().position(|node| *node == name).filter(|_| begins) else { continue };
        let marked: Vec<&str> =
            order.iter().copied().filter(|node| nodes.get(*node).is_some_and(is_marked)).collect();
        let expected = if at == 0 { &[] } else { &order[at..] };
        assert_eq!(marked, expected, "when {name} is drained");
    }
}

// Invariant: DRAIN-5
/// Liftlock taints the nodes that are not upgraded yet, so that evicted pods avoid these nodes.
/// Liftlock must not remove the taints that an operator has set.
#[tokio::test]
async fn evicted_pods_move_to_upgraded_nodes() {
    let fleet = Fleet::start(&Shape::new(1, 3)).await.unwrap();
    let valued = json!({"key": KEY, "effect": EFFECT, "value": "theirs"});
    let other = json!({"key": "shop", "effect": "PreferNoSchedule"});
    fleet.cluster.taint("w3", &valued);
    fleet.cluster.taint("w2", &other);
    // Give w1 the most pods, so that the scheduler would normally choose w1 last. If evicted pods
    // move to w1 anyway, the taints must have sent them there.
    for number in 0..12 {
        fleet.cluster.add_daemon_pod(&format!("ballast-{number}"), "w1");
    }
    add_shop(&fleet, 6).await;
    apply(&fleet, policy()).await;
    raised(&fleet, TO).await;
    let taints = |node: &str| fleet.cluster.node(node).pointer("/spec/taints").cloned();
    assert_eq!(taints("w3"), Some(json!([valued])), "a taint of others stays");
    assert_eq!(taints("w2"), Some(json!([other])));
    assert_eq!(taints("w1"), None);

    // The pods that are evicted from w2 must move to w1, because w1 is already upgraded.
    let mut last_cordoned = None;
    for change in fleet.cluster.objects.changes_after(0) {
        let cordoned = change.object.pointer("/spec/unschedulable") == Some(&json!(true));
        match change.key.resource.as_str() {
            "nodes" if cordoned => last_cordoned = Some(change.key.name.clone()),
            "pods" if change.kind == "MODIFIED" && change.key.name.starts_with("shop-") => {
                let lands_on = text(&change.object, "/spec/nodeName").unwrap_or_default();
                let starts = change.object.pointer("/status/phase") == Some(&json!("Pending"));
                if last_cordoned.as_deref() == Some("w2") && starts {
                    assert_eq!(lands_on, "w1", "{}", change.key.name);
                }
            }
            _ => {}
        }
    }
}

// Invariant: DRAIN-5
#[tokio::test]
async fn liftlock_removes_its_taint_from_upgraded_nodes_before_the_next_drain() {
    let fleet = Fleet::start(&Shape::new(3, 2)).await.unwrap();
    apply(&fleet, accepting(&[])).await;
    raised(&fleet, TO).await;
    marks_fitted(&fleet, &["cp1", "cp2", "cp3", "w1", "w2"]);
}

// Invariant: NODE-5
#[tokio::test]
async fn aborting_a_rollout_removes_the_liftlock_taint_even_after_a_coordinator_crash() {
    let mut fleet = small_fleet().await;
    let fault = until_w1_is_in_hand(&fleet).await;
    restart_coordinator(&mut fleet).await;
    run(&fleet, &["abort"]).await;
    fault.disarm().unwrap();
    ends_without_marks(&fleet, RolloutPhase::Aborted).await;
}

// Invariant: NODE-5
#[tokio::test]
async fn no_taint_is_left_after_a_rollback() {
    let fleet = small_fleet().await;
    fails_at_the_drain_of(&fleet, "w2").await;
    assert_eq!(fleet.cluster.not_raised(), ["w2"]);
    run(&fleet, &["rollback", "--cluster"]).await;
    ends_without_marks(&fleet, RolloutPhase::RolledBack).await;
}

// Invariant: NODE-5
#[tokio::test]
async fn leftover_taints_are_reported_until_they_are_removed() {
    let mut fleet = small_fleet().await;
    let fault = until_w1_is_in_hand(&fleet).await;
    fleet.kill_agent("cp1").unwrap();
    until_connected(&fleet, "cp1", false).await;
    run(&fleet, &["abort"]).await;
    fault.disarm().unwrap();
    let rollout = ends(&fleet, RolloutPhase::Aborted).await;
    rollout.taint.must_contain(&[KEY]);
    run(&fleet, &["status"]).await.must_contain(&[KEY]);
    assert_eq!(fleet.cluster.not_raised(), ["w1", "w2"]);
    fleet.start_agent("cp1").await.unwrap();
    proofs::nobody_is_marked(&fleet).await.unwrap();
    until(&fleet, "the report of the taint to end", |rollout| rollout.taint.is_empty()).await;
}

// Invariant: NODE-5
/// The test kills the control plane's agent, which is the agent that removes the taints from the
/// workers. Only after a plain drain can a worker finish without this agent.
#[tokio::test]
async fn taint_is_removed_after_a_killed_agent_restarts() {
    let mut fleet = small_fleet().await;
    let fault = pause_at(&fleet, "w1", &Point::AptUnpacked("kubelet".to_owned()));
    apply(&fleet, Policy { plain_drain: true, ..policy() }).await;
    reached(&fleet, &fault).await;
    fleet.kill_agent("cp1").unwrap();
    fault.disarm().unwrap();
    until_node(&fleet, "w1", NodePhase::Raised).await;
    assert_eq!(fleet.cluster.not_raised(), ["w1", "w2"], "no agent could remove the taint");
    fleet.start_agent("cp1").await.unwrap();
    raised(&fleet, TO).await;
    marks_fitted(&fleet, &["cp1", "w1", "w2"]);
}
