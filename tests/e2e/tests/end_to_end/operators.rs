//! Tests of the commands `pause`, `resume`, `abort` and `retry`, and of the rights of viewers and
//! operators.

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{
    ApplyRequest, HistoryEvent, ListTokensRequest, MakePlanRequest, NodePhase, RolloutPhase,
};
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};

use crate::{
    APPLY, LIMIT, PLAN, Printed, TO, ends, events, fails, leases_of, node, pause_at, policy, raised, reached,
    run, small_fleet, tree, until_node, upgrade_until,
};

#[tokio::test]
async fn paused_rollout_finishes_the_current_node_but_does_not_start_the_next_node() {
    let fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, "cp1", &Point::KubeadmStarted).await;
    run(&fleet, &["pause"]).await;
    fault.disarm().unwrap();
    let rollout = until_node(&fleet, "cp1", NodePhase::Raised).await;
    assert_eq!(rollout.phase(), RolloutPhase::Paused);
    assert_eq!(node(&rollout, "w1").phase(), NodePhase::Prepared);
    run(&fleet, &["resume"]).await;
    raised(&fleet, TO).await;
}

/// After the abort, the test also checks that a new plan upgrades the remaining nodes.
#[tokio::test]
async fn aborted_rollout_finishes_the_current_node_and_then_stops() {
    let fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, "cp1", &Point::KubeadmStarted).await;
    run(&fleet, &["abort"]).await;
    fault.disarm().unwrap();
    let rollout = ends(&fleet, RolloutPhase::Aborted).await;
    assert_eq!(node(&rollout, "cp1").phase(), NodePhase::Raised);
    assert_eq!(node(&rollout, "w1").phase(), NodePhase::Prepared);
    assert_eq!(fleet.cluster.kubelet_version("w1"), "v1.30.4");
    proofs::only_cordoned(&fleet, &[]).unwrap();
    // The control plane already runs the target version. The new plan upgrades the remaining nodes.
    run(&fleet, &["apply", "v1.31.2", "--yes", "--accept", "api-outage"]).await;
    proofs::everything_runs(&fleet, TO).unwrap();
}

#[tokio::test]
async fn retry_after_a_failed_step_skips_completed_steps() {
    let fleet = small_fleet().await;
    let message = "[ERROR ImagePull]: the registry is on fire";
    let failure = Action::Fail(message.to_owned());
    let fault = Fault::arm(&tree(&fleet, "cp1"), &Point::KubeadmStarted, &failure).unwrap();
    fails(&fleet, 4, &["apply", "v1.31.2", "--yes", "--accept", "api-outage"]).await;
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    let failed = node(&rollout, "cp1");
    assert_eq!(failed.phase(), NodePhase::Failed);
    failed.failure.must_contain(&[message, "exit status 1"]);
    assert_eq!(
        node(&rollout, "w1").phase(),
        NodePhase::Prepared,
        "no other node is upgraded after a failure"
    );

    let preview = fleet.cli(&["retry", "cp1", "--dry-run"]).await.unwrap().success().unwrap();
    preview.stderr.must_contain(&["cp1 failed:", message, "Continues with"]);

    fault.disarm().unwrap();
    run(&fleet, &["retry", "cp1"]).await;
    raised(&fleet, TO).await;
    let tokens = leases_of(&fleet, "cp1").await;
    assert_eq!(tokens.len(), 2);
    let skipped = events(&fleet, "step-adopted").await;
    let is_kubeadm =
        |event: &HistoryEvent| event.fencing_token == tokens[1] && event.text.contains("install-kubeadm");
    assert!(skipped.iter().any(is_kubeadm), "{skipped:?}");
}

// Invariant: LEASE-5
/// While a node holds a lease, `liftlock token revoke` refuses to revoke the node's certificate
/// unless `--fenced` is given.
#[tokio::test]
async fn certificate_of_a_lease_holder_can_be_revoked_only_with_the_fenced_option() {
    let fleet = small_fleet().await;
    let fault = pause_at(&fleet, "cp1", &Point::KubeadmStarted);
    run(&fleet, &[&APPLY[..], &["--on-failure", "roll-back-cluster"]].concat()).await;
    reached(&fleet, &fault).await;
    let mut operator = fleet.operator().await.unwrap();
    let listed = operator.client.list_tokens(ListTokensRequest {}).await.unwrap().into_inner().tokens;
    let id = listed.into_iter().find(|token| token.name == "cp1").unwrap().id;
    fails(&fleet, 3, &["token", "revoke", &id]).await.must_contain(&[
        "the agent on cp1 is changing that node (lease",
        "The agent is connected",
        "--fenced",
        "until you decide how to continue",
    ]);
    let dismissed = fleet.cli(&["token", "revoke", &id, "--fenced"]).await.unwrap().success().unwrap();
    dismissed.stderr.must_contain(&["cp1 failed: its certificate was revoked"]);
    // The rollout halts despite `--on-failure roll-back-cluster`. That option does not apply if a
    // node fails because its certificate was revoked.
    ends(&fleet, RolloutPhase::Halted).await;
    assert!(leases_of(&fleet, "w1").await.is_empty() && leases_of(&fleet, "cp1").await.len() == 1);
    run(&fleet, &["abort"])
        .await
        .must_contain(&["Unfinished: cp1 was only partly upgraded", "`kubectl uncordon cp1`"]);
    fault.disarm().unwrap();
}

#[tokio::test]
async fn viewer_can_only_read_but_an_operator_can_apply_a_plan() {
    let fleet = small_fleet().await;
    let folder = |name: &str| fleet.folder().join("home").join(name);
    for (kind, name) in [("--viewer", "vera"), ("--operator", "otto")] {
        let token = fleet.token(&[kind, name]).await.unwrap();
        let file = fleet.folder().join(name);
        liftlock_standin::pki::write_secret(&file, &token).unwrap();
        let login = ["login", "--token-file", file.as_str(), "--coordinator", &fleet.url()];
        fleet.cli_as(&folder(name), &login).await.unwrap().success().unwrap();
    }
    let viewer = folder("vera");
    // A viewer cannot make the nodes run `apt-get update`. So the viewer's plan is refused until an
    // operator has refreshed the package lists.
    let outdated = fleet.cli_as(&viewer, &PLAN).await.unwrap();
    outdated.stderr.must_contain(&["version-not-offered", "Ask an operator to run `liftlock versions`"]);
    run(&fleet, &["versions"]).await;
    for reading in [&["nodes"][..], &["versions"], &["history"], &["logs", "cp1"], &PLAN] {
        fleet.cli_as(&viewer, reading).await.unwrap().success().unwrap();
    }
    let forbidden = [
        &APPLY[..],
        &["pause"],
        &["resume"],
        &["abort"],
        &["retry", "cp1"],
        &["token", "create", "--operator", "mallory"],
        &["token", "list"],
        &["token", "revoke", "00000000"],
    ];
    for verb in forbidden {
        let refused = fleet.cli_as(&viewer, verb).await.unwrap();
        assert_eq!(refused.code, 6, "{verb:?}: {}", refused.stderr);
        assert!(
            refused.stderr.contains("vera") || refused.stderr.contains("viewer"),
            "{verb:?}: {}",
            refused.stderr
        );
    }
    let operator = folder("otto");
    fleet.cli_as(&operator, &APPLY).await.unwrap().success().unwrap();
    assert_eq!(raised(&fleet, TO).await.started_by, "otto");
}

#[tokio::test]
async fn apply_refuses_a_plan_that_was_altered_or_already_applied() {
    let fleet = small_fleet().await;
    let mut operator = fleet.operator().await.unwrap();
    let request =
        MakePlanRequest { to_version: TO.to_string(), policy: Some(policy()), ..Default::default() };
    let plan = operator.client.make_plan(request).await.unwrap().into_inner().plan.unwrap();
    let order = ApplyRequest { plan: Some(plan), ..ApplyRequest::default() };
    let mut altered = order.clone();
    altered.plan.as_mut().unwrap().nodes.reverse();
    assert!(operator.client.apply(altered).await.is_err(), "an altered plan was applied");
    operator.client.apply(order.clone()).await.unwrap();
    let twice = operator.client.apply(order).await;
    assert_eq!(twice.unwrap_err().code(), tonic::Code::FailedPrecondition);
    raised(&fleet, TO).await;
}

#[tokio::test]
async fn error_for_a_refused_plan_lists_the_nodes_that_have_no_agent() {
    let mut fleet = Fleet::without_agents(&Shape::new(1, 2)).await.unwrap();
    fleet.start_agent("cp1").await.unwrap();
    fleet.operator().await.unwrap().wait_for_facts(&["cp1".to_owned()], LIMIT).await.unwrap();
    fails(&fleet, 3, &PLAN).await.must_contain(&["w1", "w2"]);
}
