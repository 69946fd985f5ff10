//! Tests the parallel upgrade of workers.

use std::collections::BTreeSet;

use liftlock_fleet::{Fleet, Terms, proofs};
use liftlock_proto::v1::{ListNodesRequest, NodePhase, Rollout, RolloutPhase};
use liftlock_standin::cluster::Shape;

use crate::{
    APPLY, DESPITE_HALTS, Printed, TO, add_shop, apply_document, document, ends, events, history, node, run,
    run_with, until, until_reason,
};

const ZONE: &str = "topology.kubernetes.io/zone";

const POOLS: &str = "
  workers:
    maxUnavailable: 50%
    pools:
      - name: gpu
        selector: kind in (gpu)
        pauseAfter: true
";

// Invariant: WORKER-1
/// w1 and w2 are in zone b; w3, w4 and w5 are in zone a. w5 has a GPU and is alone in its pool. The
/// workers w1 to w4 form a second pool, in which two workers (50%) may be unavailable at once.
#[tokio::test]
async fn workers_of_the_same_zone_are_upgraded_in_parallel() {
    let fleet = Fleet::start(&Shape::new(1, 5)).await.unwrap();
    for (node, zone) in [("w1", "b"), ("w2", "b"), ("w3", "a"), ("w4", "a"), ("w5", "a")] {
        fleet.cluster.label(node, ZONE, zone);
    }
    fleet.cluster.label("w5", "kind", "gpu");
    let mut operator = fleet.operator().await.unwrap();
    let listed = operator
        .client
        .list_nodes(ListNodesRequest { ask_anew: true, refresh: false })
        .await
        .unwrap()
        .into_inner();
    let machines: BTreeSet<String> =
        listed.nodes.into_iter().map(|node| node.facts.unwrap().machine).collect();
    assert_eq!((machines.len(), machines.contains("")), (6, false), "each machine has its own ID");
    add_shop(&fleet, 3).await;
    fleet.cluster.add_budget("shop", 2);

    run_with(&fleet, &["plan", "-f", "-"], &document(POOLS)).await.must_contain(&[
        "Pool gpu: w5 (zone a). Nodes are upgraded one at a time. After this pool, the rollout pauses until \
         you run `liftlock resume`.",
        "Pool others (workers without a named pool): w3, w4 (zone a), then w1, w2 (zone b). Up to 2 nodes \
         of the same zone are upgraded at a time.",
    ]);
    apply_document(&fleet, &document(POOLS)).await;
    let paused = until(&fleet, "the pause", |rollout| rollout.phase() == RolloutPhase::Paused).await;
    assert_eq!(paused.reason, "paused after pool gpu");
    run(&fleet, &["resume"]).await;
    ends(&fleet, RolloutPhase::Raised).await;

    proofs::everything_runs(&fleet, TO).unwrap();
    proofs::holds_are_back(&fleet).unwrap();
    proofs::backups_are_whole(&fleet).unwrap();
    proofs::only_cordoned(&fleet, &[]).unwrap();
    assert!(fleet.cluster.lowest_ready("shop") >= Some(2), "the disruption budget was violated");
    let granted = events(&fleet, "lease-granted").await;
    let mut order: Vec<&str> = granted.iter().map(|event| event.node.as_str()).collect();
    assert_eq!(order.len(), 6, "{order:?}");
    order[2..4].sort_unstable();
    order[4..].sort_unstable();
    assert_eq!(order, ["cp1", "w5", "w3", "w4", "w1", "w2"]);
    let together: BTreeSet<Vec<String>> = proofs::holders(&history(&fleet).await)
        .into_iter()
        .filter(|held| held.len() > 1)
        .map(|held| held.into_values().collect::<BTreeSet<_>>().into_iter().collect())
        .collect();
    assert_eq!(together, [["w1", "w2"], ["w3", "w4"]].map(|pair| pair.map(str::to_owned).to_vec()).into());
}

// Invariant: WORKER-2
/// w2 is the canary. w3 fails, but the failure budget allows one failure. w1 is upgraded last,
/// because the coordinator runs on w1.
#[tokio::test]
async fn rollout_continues_if_failures_stay_within_the_failure_budget() {
    let terms = Terms { on_node: Some("w1"), ..Terms::default() };
    let fleet = Fleet::start_on(&Shape::new(1, 4), terms).await.unwrap();
    fleet.cluster.add_unmanaged_pod("debug", "w3");
    let options = ["--max-unavailable", "2", "--canary", "1", "--soak", "5s", "--failure-budget", "1"];
    run(&fleet, &[&APPLY[..], &options, &DESPITE_HALTS].concat()).await;
    let soaking = until_reason(&fleet, "the soak time").await;
    assert_eq!(soaking.phase(), RolloutPhase::Running);
    assert!(is_phase(&soaking, "w2", NodePhase::Raised) && is_phase(&soaking, "w3", NodePhase::Prepared));
    let end = ends(&fleet, RolloutPhase::Halted).await;
    assert!(end.reason.starts_with("w3 failed: ") && end.reason.contains("default/debug"), "{}", end.reason);
    for raised in ["cp1", "w1", "w2", "w4"] {
        assert!(is_phase(&end, raised, NodePhase::Raised), "{raised}: {end:#?}");
    }
    let granted = events(&fleet, "lease-granted").await;
    let order: Vec<&str> = granted.iter().map(|event| event.node.as_str()).collect();
    assert_eq!((&order[..2], order[4]), (["cp1", "w2"].as_slice(), "w1"), "{order:?}");
    let ended = events(&fleet, "lease-ended").await;
    let canary = ended.iter().find(|event| event.node == "w2").unwrap();
    assert!(
        granted[2].at_ms >= canary.at_ms + 5000,
        "{} started before the canary's soak time was over",
        order[2]
    );
    assert!(proofs::most_leases_at_once(&history(&fleet).await) <= 2);

    fleet.cluster.remove_pod("debug");
    run(&fleet, &["retry", "w3"]).await;
    ends(&fleet, RolloutPhase::Raised).await;
    proofs::everything_runs(&fleet, TO).unwrap();
    proofs::only_cordoned(&fleet, &[]).unwrap();
}

fn is_phase(rollout: &Rollout, name: &str, phase: NodePhase) -> bool {
    node(rollout, name).phase() == phase
}
