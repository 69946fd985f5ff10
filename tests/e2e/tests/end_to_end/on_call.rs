//! Tests the output that an on-call operator needs to understand a problem quickly.

use liftlock_fleet::Fleet;
use liftlock_standin::cluster::Shape;

use crate::{Printed, fails, fails_at_the_drain_of, run, small_fleet};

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
    let steps = ["liftlock init", "liftlock token create --nodes NAMES", "liftlock apply"];
    let nobody = fleet.cli_as(&fleet.folder().join("nobody"), &[]).await.unwrap();
    assert_eq!(nobody.code, 2, "{nobody:?}");
    nobody.stderr.must_contain(&steps);
    fleet.kill_coordinator().unwrap();
    let unreachable = fails(&fleet, 5, &[]).await;
    unreachable.must_contain(&["cannot reach the coordinator", "`liftlock doctor`"]);
    assert!(!unreachable.contains("liftlock init"), "this is no first installation: {unreachable}");
}
