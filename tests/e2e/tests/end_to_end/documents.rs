//! Tests `UpgradePlan` documents. The tests make plans from a document, apply it, compare it with
//! the cluster, and print it again.

use liftlock_fleet::Fleet;
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::fault::Point;
use serde_json::Value;

use crate::holds::window;
use crate::{
    Printed, TO, apply_document, document, ends, fails, pause_at, raised, reached, run, run_with,
    small_fleet, two_stops, until_reason,
};

/// Plans the upgrade that `document` describes. Returns one plan ID for each stop.
async fn plans_of(fleet: &Fleet, document: &str) -> Vec<String> {
    let answer = run_with(fleet, &["plan", "-f", "-", "-o", "json"], document).await;
    let answer: Value = serde_json::from_str(&answer).unwrap();
    let onward = answer["onward"].as_array().unwrap();
    [&answer["plan"]].into_iter().chain(onward).map(|plan| plan["id"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn liftlock_diff_compares_a_document_with_the_running_upgrade_or_the_cluster() {
    let fleet = small_fleet().await;
    let document = document("");
    let diff = ["diff", "-f", "-"];
    let before = fleet.cli_with_input(&diff, &document).await.unwrap();
    assert_eq!(before.code, 1, "{before:?}");
    before.stdout.must_contain(&[
        "spec.toVersion",
        "v1.31.2",
        "v1.30.4",
        "control-plane on cp1",
        "kubelet on w2",
    ]);

    let fault = pause_at(&fleet, "cp1", &Point::KubeadmStarted);
    apply_document(&fleet, &document).await;
    reached(&fleet, &fault).await;
    // The running upgrade was applied from this document, so `liftlock diff` finds no difference.
    run_with(&fleet, &diff, &document).await;
    let other = document.replace("drainTimeoutSeconds: 60", "onFailure: roll-back-node");
    let meanwhile = fleet.cli_with_input(&["diff", "-f", "-", "-o", "json"], &other).await.unwrap();
    assert_eq!(meanwhile.code, 1, "{meanwhile:?}");
    let found: Value = serde_json::from_str(&meanwhile.stdout).unwrap();
    let fields: Vec<&str> =
        found["differences"].as_array().unwrap().iter().map(|one| one["field"].as_str().unwrap()).collect();
    assert_eq!(fields, ["spec.policy.drainTimeoutSeconds", "spec.policy.onFailure"]);
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    run_with(&fleet, &diff, &document).await;
    // `liftlock diff` exits with 7 after an error, so that a script can tell an error from a
    // difference (exit code 1).
    fails(&fleet, 7, &["diff", "-f", "/no/such/plan.yaml"]).await;
}

// Invariant: PLAN-1
#[tokio::test]
async fn exported_document_produces_the_same_plans_as_the_original() {
    let fleet = Fleet::start(&two_stops(1, 2)).await.unwrap();
    // While the maintenance window is closed, the rollout prepares the nodes but upgrades none of
    // them.
    let document =
        document(&format!("    workersSkipStops: true\n{}metadata: {{name: autumn}}\n", window(2)));
    let planned = plans_of(&fleet, &document).await;
    assert_eq!(planned.len(), 2, "there is a stop on the way: {planned:?}");

    apply_document(&fleet, &document).await;
    until_reason(&fleet, "waits for the maintenance window").await;
    let yaml = run(&fleet, &["get", "-o", "yaml"]).await;
    let json = run(&fleet, &["get", "-o", "json"]).await;
    assert!(yaml.starts_with("apiVersion: liftlock.dev/v1\nkind: UpgradePlan\n"), "{yaml}");
    let parsed: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(parsed["spec"]["toVersion"], "v1.31.2", "the target is the last stop, not the first");
    assert_eq!(parsed["status"]["plan"]["id"], planned[0].as_str());
    assert_eq!(
        (&parsed["metadata"]["name"], &parsed["status"]["rollout"]["document"]),
        (&"autumn".into(), &"autumn".into())
    );
    for verb in ["status", "history"] {
        let output = run(&fleet, &[verb]).await;
        assert!(output.contains("UpgradePlan autumn"), "{verb}: {output}");
    }
    for document in [&yaml, &json] {
        run_with(&fleet, &["diff", "-f", "-"], document).await;
    }
    run(&fleet, &["abort"]).await;
    ends(&fleet, RolloutPhase::Aborted).await;
    let again = plans_of(&fleet, &document).await;
    assert_ne!(again, planned, "a second run has its own IDs");
    for document in [&yaml, &json] {
        assert_eq!(plans_of(&fleet, document).await, again);
    }
}
