//! Tests the output that an on-call operator needs to understand a problem quickly.

use std::time::{Duration, Instant};

use liftlock_fleet::Fleet;
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::Point;

use crate::{
    APPLY, Printed, ends, fails, fails_at_the_drain_of, pause_at, reached, run, run_json, small_fleet,
};

#[tokio::test]
async fn first_line_of_liftlock_status_explains_a_stuck_rollout() {
    let fleet = small_fleet().await;
    run(&fleet, &[]).await.must_contain(&["Kubernetes v1.30.4 on 3 nodes", "`liftlock versions`"]);
    fails_at_the_drain_of(&fleet, "w1").await;
    let help = "w1 failed at drain. Hint: Fix the cause and run `liftlock retry w1`.";
    for verb in [&["status"][..], &["status", "w1"], &[]] {
        let shown = run(&fleet, verb).await;
        let first = shown.lines().next().unwrap();
        assert!(first.starts_with("STUCK for ") && first.ends_with(help), "{verb:?}: {shown}");
    }
    run(&fleet, &["nodes"]).await.must_contain(&["upgrade stuck", help]);
    run(&fleet, &["status", "-o", "wide"]).await.must_contain(&["first-control-plane", "OVERHEAD"]);
}

#[tokio::test]
async fn status_and_history_commands_can_show_a_single_node() {
    let fleet = small_fleet().await;
    fails_at_the_drain_of(&fleet, "w1").await;
    let status = run(&fleet, &["status", "w1"]).await;
    status.must_contain(&["w1 (worker): failed, ", "\nw1 failed: ", " w1 completed install-kubeadm"]);
    let failure = run_json(&fleet, &["status", "w1"]).await["failure"].as_str().unwrap().to_owned();
    assert_eq!(status.matches(failure.rsplit(". ").next().unwrap()).count(), 1, "{status}");
    let history = run(&fleet, &["history", "w1"]).await;
    history.must_contain(&["node-enrolled", "lease-failed"]);
    for shown in [status, history] {
        assert!(!shown.contains("cp1"), "{shown}");
    }
    for verb in ["status", "history"] {
        fails(&fleet, 1, &[verb, "w9"]).await.must_contain(&["w9", "Hint: See `liftlock "]);
        fails(&fleet, 1, &[verb, "p-000000000000"])
            .await
            .must_contain(&["p-000000000000", "`liftlock history`"]);
    }
    fails(&fleet, 2, &["status", "w1", "--watch"]).await.must_contain(&["liftlock logs w1 --follow"]);
}

#[tokio::test]
async fn liftlock_prints_setup_commands_if_the_user_has_no_client_certificate() {
    let mut fleet = Fleet::without_agents(&Shape::new(1, 0)).await.unwrap();
    let steps = ["liftlock check", "liftlock install", "liftlock apply"];
    let nobody = fleet.cli_as(&fleet.folder().join("nobody"), &[]).await.unwrap();
    assert_eq!(nobody.code, 2, "{nobody:?}");
    nobody.stderr.must_contain(&steps);
    fleet.kill_coordinator().unwrap();
    let unreachable = fails(&fleet, 5, &[]).await;
    unreachable.must_contain(&["cannot reach the coordinator", "`liftlock doctor`"]);
    assert!(!unreachable.contains("liftlock install"), "this is no first installation: {unreachable}");
}

#[tokio::test]
async fn pause_shows_its_reason_and_reports_tell_the_runs_of_a_plan_apart() {
    let fleet = small_fleet().await;
    let fault = pause_at(&fleet, "cp1", &Point::KubeadmStarted);
    run(&fleet, &APPLY).await;
    reached(&fleet, &fault).await;
    run(&fleet, &["pause", "--reason", "sale until noon"]).await;
    fault.disarm().unwrap();
    crate::until_node(&fleet, "cp1", liftlock_proto::v1::NodePhase::Raised).await;
    run(&fleet, &["status"]).await.must_contain(&["paused: sale until noon"]);
    run(&fleet, &["abort", "--dry-run"]).await;
    run(&fleet, &["rollback", "--cluster"]).await;
    let plan = ends(&fleet, RolloutPhase::RolledBack).await.plan.unwrap().id;
    run(&fleet, &APPLY).await;
    let again = ends(&fleet, RolloutPhase::Raised).await.plan.unwrap().id;
    assert_ne!(again, plan);
    let first = run(&fleet, &["report", &plan, "--run", "1", "-o", "-"]).await;
    let second = run(&fleet, &["report", &again, "-o", "-"]).await;
    assert!(first.contains("sale until noon") && !first.contains("w2 completed"), "{first}");
    assert!(second.contains("w2 completed") && !second.contains("sale until noon"), "{second}");
    fails(&fleet, 1, &["report", &plan, "--run", "2", "-o", "-"]).await.must_contain(&["knows 1 run"]);
}

#[tokio::test]
async fn nodes_shows_a_change_long_before_the_next_regular_report() {
    let fleet = small_fleet().await;
    for ready in [false, true] {
        fleet.cluster.set_ready("w1", ready);
        let end = Instant::now() + Duration::from_secs(20);
        while run(&fleet, &["nodes"]).await.contains("not ready") == ready {
            assert!(Instant::now() < end, "`nodes` does not show that w1 is ready: {ready}");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}
