//! Tests the drain of a worker whose pods are protected by a disruption budget. Depending on the
//! plan, the rollout halts, skips the worker, or deletes the pods.

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::blocked::ON_BLOCKED;
use liftlock_proto::v1::{NodePhase, NodePolicy, OnBlocked, Policy, Pool, RolloutPhase, Workers};
use liftlock_standin::objects::Key;
use serde_json::json;

use crate::{
    Printed, TO, add_shop, apply, despite_halts, ends, events, kubeadm_package, leases_of, node, policy,
    raised, run, small_fleet,
};

/// Starts a cluster in which a disruption budget protects one pod. The pod runs on w1.
async fn protected_on_w1() -> Fleet {
    let fleet = small_fleet().await;
    fleet.cluster.cordon("w2", true);
    add_shop(&fleet, 1).await;
    fleet.cluster.add_budget("shop", 1);
    fleet.cluster.cordon("w2", false);
    fleet
}

fn with(on_blocked: OnBlocked) -> Policy {
    Policy { drain_timeout_seconds: 2, on_blocked: on_blocked.into(), ..policy() }
}

/// Checks that w1 is skipped with a reason that contains `why`, and that the other nodes are
/// upgraded.
async fn only_w1_is_skipped(fleet: &Fleet, policy: Policy, why: &str) {
    apply(fleet, policy).await;
    let rollout = ends(fleet, RolloutPhase::Halted).await;
    let phases = ["cp1", "w1", "w2"].map(|name| node(&rollout, name).phase());
    let expected = [NodePhase::Raised, NodePhase::Quarantined, NodePhase::Raised];
    assert_eq!(phases, expected, "{}", fleet.end_of_logs());
    rollout.reason.must_contain(&[
        "some nodes are not upgraded, because they could not be drained. Cause: the drain of w1 was blocked",
    ]);
    node(&rollout, "w1").failure.must_contain(&[why]);
}

/// Checks that w1 is skipped. Then removes the disruption budget that blocked the drain of w1.
/// Finally upgrades w1 with `liftlock retry`.
async fn passes_over_w1(fleet: &Fleet, policy: Policy) {
    only_w1_is_skipped(fleet, policy, "The disruption budget shop").await;
    run(fleet, &["status"]).await.must_contain(&["liftlock retry w1"]);
    proofs::only_cordoned(fleet, &[]).unwrap();
    assert_eq!(kubeadm_package(fleet, "w1"), "1.30.4-1.1", "w1 must not change");
    assert!(events(fleet, "node-quarantined").await.iter().any(|event| event.node == "w1"));
    assert_eq!(fleet.cluster.lowest_ready("shop"), Some(1), "the budget was kept");

    fleet.cluster.remove_budget("shop");
    run(fleet, &["retry", "w1"]).await;
    raised(fleet, TO).await;
    assert_eq!(leases_of(fleet, "w1").await.len(), 3);
}

// Invariant: DRAIN-2
#[tokio::test]
async fn worker_with_a_blocked_drain_is_skipped_if_the_plan_says_so() {
    let fleet = protected_on_w1().await;
    passes_over_w1(&fleet, with(OnBlocked::Skip)).await;
}

#[tokio::test]
async fn pod_with_two_disruption_budgets_blocks_the_drain_of_its_node() {
    let fleet = protected_on_w1().await;
    // Each disruption budget alone would allow the eviction. But the API server refuses to evict a
    // pod that is covered by two budgets.
    fleet.cluster.add_budget("shop", 0);
    let of_all = json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {},
        "spec": {"minAvailable": 0, "selector": {"matchLabels": {"app": "shop"}}},
    });
    fleet.cluster.objects.put(&Key::new("poddisruptionbudgets", "default", "all"), of_all);
    only_w1_is_skipped(&fleet, with(OnBlocked::Skip), "`kubectl -n default describe pdb`").await;
    fleet.cluster.remove_budget("shop");
    run(&fleet, &["retry", "w1"]).await;
    raised(&fleet, TO).await;
}

/// The plan has an `onBlocked` setting specifically for w1. This setting takes precedence over w1's
/// annotation.
#[tokio::test]
async fn plan_setting_for_blocked_drains_overrides_the_node_annotation() {
    let fleet = protected_on_w1().await;
    fleet.cluster.objects.update(&Key::new("nodes", "", "w1"), |node| {
        node["metadata"]["annotations"][ON_BLOCKED] = json!("force");
    });
    let named = NodePolicy { name: "w1".to_owned(), on_blocked: OnBlocked::Skip.into() };
    let workers = Workers { nodes: vec![named], ..Workers::default() };
    passes_over_w1(&fleet, Policy { workers: Some(workers), ..with(OnBlocked::Pause) }).await;
}

// Invariant: DRAIN-3
#[tokio::test]
async fn pool_can_override_how_the_plan_handles_a_blocked_drain() {
    let fleet = protected_on_w1().await;
    fleet.cluster.objects.update(&Key::new("nodes", "", "w1"), |node| {
        node["metadata"]["labels"]["kind"] = json!("shop");
    });
    let pool = Pool {
        name: "shop".to_owned(),
        selector: "kind=shop".to_owned(),
        on_blocked: Some(OnBlocked::Skip.into()),
        ..Pool::default()
    };
    let workers = Workers { pools: vec![pool], ..Workers::default() };
    passes_over_w1(&fleet, Policy { workers: Some(workers), ..with(OnBlocked::Pause) }).await;
}

#[tokio::test]
async fn blocked_drain_halts_the_rollout_by_default() {
    let fleet = protected_on_w1().await;
    apply(&fleet, despite_halts(with(OnBlocked::Pause))).await;
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    let phases = ["w1", "w2"].map(|name| node(&rollout, name).phase());
    assert_eq!(phases, [NodePhase::Failed, NodePhase::Prepared], "{}", fleet.end_of_logs());
    proofs::only_cordoned(&fleet, &["w1"]).unwrap_err();
    assert!(fleet.cluster.is_cordoned("w1"), "w1 stays cordoned until an operator decides");
}

// Invariant: DRAIN-1
/// The pods are deleted when the drain reaches its time limit.
#[tokio::test]
async fn forced_drain_deletes_pods_despite_their_disruption_budget() {
    let fleet = protected_on_w1().await;
    apply(&fleet, with(OnBlocked::Force)).await;
    raised(&fleet, TO).await;
    // The drain of w1 deletes the pod, and the pod is recreated on w2. Its disruption budget blocks
    // the drain of w2 too. So each of the two drains must report a deleted pod.
    let mut remarks = events(&fleet, "step-remarked").await;
    remarks.retain(|remark| !remark.text.starts_with(&format!("{} rehearsal: ", remark.node)));
    assert_eq!(remarks.iter().map(|remark| remark.node.as_str()).collect::<Vec<_>>(), ["w1", "w2"]);
    for remark in remarks {
        remark.text.must_contain(&["default/shop-"]);
    }
}
