//! Tests `liftlock check`. `tests/cluster/bare/check` runs it with the real API server and Helm.

use liftlock_fleet::Fleet;
use liftlock_standin::cluster::Shape;
use liftlock_standin::objects::Key;
use serde_json::{Value, json};

use crate::{Printed, fails, run, run_json, small_fleet, tree};

/// The gates that have not passed, and the forecast's findings.
fn problems(json: &str) -> (Vec<String>, Value) {
    let answer: Value = serde_json::from_str(json).unwrap();
    let closed = answer["gates"].as_array().unwrap().iter().filter(|gate| gate["state"] != "passed");
    (
        closed.map(|gate| gate["name"].as_str().unwrap().to_owned()).collect(),
        answer["forecast"]["findings"].clone(),
    )
}

// Invariant: FORECAST-4
#[tokio::test]
async fn check_needs_no_coordinator_and_counts_no_gate_of_the_agents_as_passed() {
    let mut fleet = Fleet::without_agents(&Shape::new(1, 2)).await.unwrap();
    fleet.kill_coordinator().unwrap();
    let admin = tree(&fleet, "cp1").at("/etc/kubernetes/admin.conf");
    let check = ["check", "1.31", "--kubeconfig", admin.as_str()];
    let refused = fleet.cli(&check).await.unwrap();
    assert_eq!(refused.code, 3, "{refused:?}");
    refused.stdout.must_contain(&[
        "v1.30.4 → v1.31.0",
        "api-outage: etcd has 1 member",
        "--accept api-outage",
    ]);
    let accepted = run(&fleet, &[&check[..], &["--accept", "api-outage", "-o", "json"]].concat()).await;
    assert_eq!(problems(&accepted).0, ["api-outage"]);
    let answer: Value = serde_json::from_str(&accepted).unwrap();
    for gate in ["quorum", "disk-space", "certificate-expired", "removed-kubelet-flag"] {
        assert!(answer["not_checked"].as_array().unwrap().contains(&gate.into()), "{gate}");
    }
    fails(&fleet, 3, &["check", "1.29", "--kubeconfig", admin.as_str()])
        .await
        .must_contain(&["older than v1.30.4"]);
    fails(&fleet, 1, &[&check[..], &["--context", "other"]].concat())
        .await
        .must_contain(&["the kubeconfig has no context \"other\"", "--context"]);
}

#[tokio::test]
async fn check_and_plan_make_the_same_forecast() {
    let fleet = small_fleet().await;
    fleet.cluster.add_unmanaged_pod("debug", "w2");
    let admin = tree(&fleet, "cp1").at("/etc/kubernetes/admin.conf");
    let options = ["v1.31.2", "--accept", "api-outage", "-o", "json"];
    let checked =
        fleet.cli(&[&["check", "--kubeconfig", admin.as_str()], &options[..]].concat()).await.unwrap();
    let planned = fleet.cli(&[&["plan"], &options[..]].concat()).await.unwrap();
    let (gates, findings) = problems(&checked.stdout);
    assert_eq!((checked.code, planned.code), (3, 3));
    assert_eq!(gates, ["api-outage", "drain-will-halt"]);
    assert_eq!(findings, serde_json::from_str::<Value>(&planned.stdout).unwrap()["forecast"]["findings"]);
    let accepted =
        ["check", "1.31", "--kubeconfig", admin.as_str(), "--accept", "api-outage,drain-will-halt"];
    run(&fleet, &accepted).await.must_contain(&["Accepted", "drain-will-halt: ", "debug"]);
}

#[tokio::test]
async fn check_refuses_options_that_do_not_fit_the_nodes_as_plan_does() {
    let fleet = small_fleet().await;
    let admin = tree(&fleet, "cp1").at("/etc/kubernetes/admin.conf");
    for (option, why) in [
        ("--no-drain=cp9", "drain-options: --no-drain (`noDrain`) names \"cp9\""),
        ("--on-blocked=w9=skip", "on-blocked: you set --on-blocked (`onBlocked`) for w9"),
    ] {
        let options = ["v1.31.2", "--accept", "api-outage", option];
        let checked =
            fleet.cli(&[&["check", "--kubeconfig", admin.as_str()], &options[..]].concat()).await.unwrap();
        assert_eq!(checked.code, 3, "{checked:?}");
        checked.stdout.must_contain(&[why, "Repair these problems, and check again"]);
        fails(&fleet, 3, &[&["plan"], &options[..]].concat()).await.must_contain(&[why]);
    }
}

#[tokio::test]
async fn refusal_of_a_document_without_a_name_says_where_to_accept_the_gate() {
    let fleet = small_fleet().await;
    let file = fleet.folder().join("upgrade.yaml");
    let document = "{apiVersion: liftlock.dev/v1, kind: UpgradePlan, spec: {toVersion: v1.31.2}}";
    std::fs::write(&file, document).unwrap();
    for verb in [&["plan"][..], &["apply", "--yes"]] {
        let refusal = fails(&fleet, 3, &[verb, &["--file", file.as_str()]].concat()).await;
        refusal.must_contain(&["api-outage", "`spec.policy.accepted`"]);
    }
}

#[tokio::test]
async fn plan_and_check_find_a_release_of_the_real_helm() {
    let shape = Shape::new(1, 2);
    let fleet = crate::fleet_between("v1.33.4".parse().unwrap(), "v1.34.1".parse().unwrap(), shape).await;
    let secret = include_str!("../../../fixtures/helm/release.json");
    let secret: Value = serde_json::from_str(secret).unwrap();
    fleet.cluster.objects.put(&Key::of("secrets", &secret), secret);
    let admin = tree(&fleet, "cp1").at("/etc/kubernetes/admin.conf");
    let found =
        ["removed-api-in-manifest: the Helm release default/shop", "chart-kube-version: ", "< 1.34.0-0"];
    fails(&fleet, 3, &["plan", "1.34", "--accept", "api-outage"]).await.must_contain(&found);
    fleet.cli(&["check", "1.34", "--kubeconfig", admin.as_str()]).await.unwrap().stdout.must_contain(&found);
    let accepted = ["plan", "latest", "--accept", "api-outage,removed-api-in-manifest,chart-kube-version"];
    run(&fleet, &accepted).await.must_contain(&["v1.33.4 → v1.34.1"]);
}

#[tokio::test]
async fn add_on_that_is_known_to_break_closes_a_gate_and_the_pasted_command_opens_it() {
    let shape = Shape::new(1, 2);
    let fleet = crate::fleet_between("v1.32.3".parse().unwrap(), "v1.33.4".parse().unwrap(), shape).await;
    for (name, image) in [("kafka", "mirror/strimzi/operator:0.45.0"), ("cd", "argoproj/argocd:v2.12.6")] {
        let spec = json!({"template": {"spec": {"containers": [{"image": image}]}}});
        fleet.cluster.objects.put(&Key::new("deployments", "tools", name), json!({"spec": spec}));
    }
    let admin = tree(&fleet, "cp1").at("/etc/kubernetes/admin.conf");
    let refused = fleet.cli(&["check", "1.33", "--kubeconfig", admin.as_str()]).await.unwrap();
    assert_eq!(refused.code, 3, "{refused:?}");
    refused.stdout.must_contain(&["add-on-breaks: Strimzi 0.45.0 fails on Kubernetes 1.33", "no (3.1)"]);
    let pasted: Vec<&str> = refused.stdout.lines().last().unwrap().split_whitespace().skip(1).collect();
    let answer = run(&fleet, &pasted).await;
    let pasted: Vec<&str> = answer.lines().last().unwrap().split_whitespace().skip(1).collect();
    assert_eq!(pasted, ["apply", "1.33", "--accept", "api-outage,add-on-breaks"]);
    run(&fleet, &[&pasted[..], &["--dry-run"]].concat()).await;
}

#[tokio::test]
async fn refused_plan_names_all_problems_once_and_ends_with_a_command_that_passes() {
    let shape = Shape::new(1, 2);
    let fleet = crate::fleet_between("v1.32.3".parse().unwrap(), "v1.33.4".parse().unwrap(), shape).await;
    let spec = json!({"template": {"spec": {"containers": [{"image": "shop/till:1.0.0"}]}}});
    fleet.cluster.objects.put(&Key::new("deployments", "shop", "till"), json!({"spec": spec}));
    for (name, node) in [("a", "w1"), ("b", "w2"), ("c", "w2")] {
        fleet.cluster.add_unmanaged_pod(name, node);
    }
    let file = fleet.folder().join("add-ons.toml");
    let entry = r#"
        [[add-on]]
        name = "Till"
        images = ["shop/till"]
        source = "https://shop.example"
        date = 2026-08-01
        releases = { "1.0" = "1.32", "2.0" = "1.33-" }
        broken = [{ before = "2.0", kubernetes = "1.33", why = "it crashes", source = "https://shop.example/7" }]
    "#;
    std::fs::write(&file, entry).unwrap();

    let refused = fails(&fleet, 3, &["apply", "1.33", "--yes", "--add-ons", file.as_str()]).await;
    refused.must_contain(&["api-outage: ", "add-on-breaks: Till 1.0.0 fails", "fails (2.0)", "Stops: 1.33."]);
    assert_eq!(refused.matches("drain-will-halt: ").count(), 1, "{refused}");
    refused.must_contain(&["default/a", "default/b", "default/c", "During the drains:"]);
    let pasted: Vec<&str> = refused.lines().last().unwrap().split_whitespace().skip(1).collect();
    assert_eq!(pasted[4..], ["--delete-unmanaged-pods", "--accept", "api-outage,add-on-breaks"]);
    let dry_run = [&pasted[..], &["--dry-run"]].concat();
    run(&fleet, &dry_run).await.must_contain(&["Plan p-", "fails (2.0)"]);
    let answer = run_json(&fleet, &dry_run).await;
    assert_eq!(answer["compatibility"]["add_ons"][0]["stops"][0]["support"], "broken");
}
