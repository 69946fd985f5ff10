//! Tests the forecast in `liftlock plan`, which predicts the effects of each drain.

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::objects::{Key, text};
use serde_json::{Value, json};

use crate::{
    APPLY, DESPITE_HALTS, PLAN, Printed, add_shop, ends, fleet_between, node, run, run_json, small_fleet,
};

/// Starts a workload and makes all its pods run on one worker (`on`). The other worker (`beside`)
/// is cordoned until the pods are ready.
async fn workload_on(fleet: &Fleet, on: &str, beside: &str, replicas: usize) {
    fleet.cluster.cordon(beside, true);
    add_shop(fleet, replicas).await;
    fleet.cluster.cordon(beside, false);
    let pods = fleet.cluster.objects.list("pods", Some("default"));
    assert!(pods.iter().all(|pod| text(pod, "/spec/nodeName") == Some(on)), "{pods:?}");
}

/// Runs `liftlock` with the arguments in `plan`, and returns the field `forecast` of the JSON
/// output.
async fn forecast(fleet: &Fleet, plan: &[&str]) -> Value {
    run_json(fleet, &[plan, &DESPITE_HALTS].concat()).await["forecast"].take()
}

fn kinds_and_nodes(forecast: &Value) -> Vec<(&str, &str)> {
    let findings = forecast["findings"].as_array().unwrap();
    findings.iter().map(|one| (one["kind"].as_str().unwrap(), one["node"].as_str().unwrap())).collect()
}

// Invariant: FORECAST-1
#[tokio::test]
async fn plan_names_the_disruption_budget_that_will_block_a_drain() {
    let fleet = small_fleet().await;
    workload_on(&fleet, "w2", "w1", 2).await;
    fleet.cluster.add_budget("shop", 2);
    run(&fleet, &[&PLAN[..], &DESPITE_HALTS].concat()).await.must_contain(&[
        "Forecast: the rollout will halt at a drain",
        "the drain of w2 will be blocked by 2 pods of Deployment default/shop",
        "Cause: the PodDisruptionBudget default/shop (minAvailable: 2) allows 0 evictions. It requires 2 \
         healthy pods and has 2.",
    ]);
    let forecast = forecast(&fleet, &PLAN).await;
    assert_eq!(kinds_and_nodes(&forecast), [("blocked", "w2")]);
    let budget = json!({
        "namespace": "default", "name": "shop", "rule": "minAvailable: 2",
        "disruptions_allowed": 0, "current_healthy": 2, "desired_healthy": 2,
    });
    assert_eq!(forecast["findings"][0]["budgets"], json!([budget]));
    assert_eq!(forecast["duration_s"], Value::Null, "no node was upgraded here yet");
    proofs::only_cordoned(&fleet, &[]).unwrap();
    assert!(fleet.operator().await.unwrap().rollout().await.is_err(), "no rollout has started");

    let apply = [&APPLY[..], &["--drain-timeout", "2s"], &DESPITE_HALTS].concat();
    run(&fleet, &apply)
        .await
        .must_contain(&["will be blocked by", "Cause: the PodDisruptionBudget default/shop"]);
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&halted, "w1").phase(), NodePhase::Raised);
    assert_eq!(node(&halted, "w2").phase(), NodePhase::Failed);
    halted.reason.must_contain(&["budget shop needs 2 healthy pods"]);
    fleet.cluster.remove_budget("shop");
    run(&fleet, &["abort"]).await;
}

/// The forecast reports downtime, pods that fit on no other node, and unmanaged pods.
#[tokio::test]
async fn forecast_reports_downtime_unschedulable_pods_and_unmanaged_pods() {
    let fleet = small_fleet().await;
    workload_on(&fleet, "w2", "w1", 1).await;
    let names: Vec<String> = fleet.cluster.objects.list("pods", Some("default")).iter().map(name).collect();
    for name in names {
        fleet.cluster.objects.update(&Key::new("pods", "default", &name), |pod| {
            pod["spec"]["containers"][0]["resources"] =
                json!({"requests": {"cpu": "2500m", "memory": "1Gi"}});
        });
    }
    let report = forecast(&fleet, &PLAN).await;
    assert_eq!(kinds_and_nodes(&report), [("downtime", "w2")]);
    fleet.cluster.objects.update(&Key::new("nodes", "", "w1"), |node| {
        node["status"]["allocatable"]["cpu"] = json!("2");
    });
    let report = forecast(&fleet, &PLAN).await;
    assert_eq!(kinds_and_nodes(&report), [("downtime", "w2"), ("no-room", "w2")]);
    let message = report["findings"][1]["message"].as_str().unwrap();
    message.must_contain(&["2.5 CPU and 1024 MiB, but no other suitable node has more than 2 CPU"]);
    fleet.cluster.add_unmanaged_pod("debug", "w1");
    let report = forecast(&fleet, &PLAN).await;
    assert_eq!(kinds_and_nodes(&report)[0], ("refused", "w1"));
    assert_eq!(report["findings"][0]["workload"], "Pod default/debug");
    let report = forecast(&fleet, &[&PLAN[..], &["--delete-unmanaged-pods"]].concat()).await;
    assert_eq!(kinds_and_nodes(&report)[0], ("downtime", "w1"));
}

#[tokio::test]
async fn forecast_supports_v1beta1_disruption_budgets() {
    let (from, to) = (KubernetesVersion::new(1, 19, 7), KubernetesVersion::new(1, 20, 2));
    let fleet = fleet_between(from, to, Shape::new(1, 2)).await;
    workload_on(&fleet, "w2", "w1", 1).await;
    fleet.cluster.add_budget("shop", 1);
    let report = forecast(&fleet, &["plan", "v1.20.2", "--accept", "api-outage"]).await;
    assert_eq!(kinds_and_nodes(&report), [("blocked", "w2")]);
}

// Invariant: FORECAST-2
#[tokio::test]
async fn forecast_includes_the_capacity_of_new_machines() {
    let fleet = Fleet::start(&Shape { machines: 2, ..Shape::new(1, 2) }).await.unwrap();
    workload_on(&fleet, "w2", "w1", 2).await;
    for name in fleet.cluster.objects.list("pods", Some("default")).iter().map(name) {
        fleet.cluster.objects.update(&Key::new("pods", "default", &name), |pod| {
            pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "2500m"}});
        });
    }
    fleet.cluster.add_budget("shop", 1);
    let plan = [&PLAN[..], &["--strategy", "surge"]].concat();
    assert_eq!(
        kinds_and_nodes(&forecast(&fleet, &plan).await),
        [],
        "each machine has four CPUs, room for one pod"
    );
    let blue_green = [&PLAN[..], &["--strategy", "blue-green"]].concat();
    assert_eq!(kinds_and_nodes(&forecast(&fleet, &blue_green).await), []);

    let online = fleet.cluster.machine("n2").unwrap().tree.at("/sys/devices/system/cpu/online");
    std::fs::write(online, "0\n").unwrap();
    fleet.cluster.add_budget("shop", 2);
    let report = forecast(&fleet, &plan).await;
    assert_eq!(kinds_and_nodes(&report), [("blocked", "w2"), ("no-room", "w2")]);
    let message = report["findings"][1]["message"].as_str().unwrap();
    message.must_contain(&[
        "1 pod of Deployment default/shop will have no other node to run on once w2 is drained",
        "no other suitable node has more than 1.5 CPU",
        "The plan removes the drained node from the cluster",
    ]);
    let halted_at_n2 = forecast(&fleet, &["replace", "w2", "--with", "n2", "--dry-run"]).await;
    assert_eq!(kinds_and_nodes(&halted_at_n2)[0], ("blocked", "w2"));

    run(&fleet, &[&APPLY[..], &["--strategy", "surge", "--drain-timeout", "2s"], &DESPITE_HALTS].concat())
        .await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&halted, "w2").phase(), NodePhase::Failed);
    halted.reason.must_contain(&["budget shop needs 2 healthy pods"]);
    assert!(fleet.cluster.node("w1").is_null(), "w1 has left already");
}

#[tokio::test]
async fn forecast_says_that_a_pod_with_a_local_volume_is_down_until_its_node_is_back() {
    let fleet = small_fleet().await;
    workload_on(&fleet, "w2", "w1", 1).await;
    let pod = fleet.cluster.objects.list("pods", Some("default")).iter().map(name).next().unwrap();
    fleet.cluster.objects.update(&Key::new("pods", "default", &pod), |pod| {
        pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    });
    let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["w2"]});
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {},
        "spec": {
            "claimRef": {"namespace": "default", "name": "data"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        },
    });
    fleet.cluster.objects.put(&Key::new("persistentvolumes", "", "pv-1"), volume);
    let report = forecast(&fleet, &PLAN).await;
    assert_eq!(kinds_and_nodes(&report), [("downtime", "w2"), ("no-room", "w2")]);
    let message = report["findings"][1]["message"].as_str().unwrap();
    message.must_contain(&["Cause: a local volume", "until the drained node accepts pods again"]);
}

fn name(pod: &Value) -> String {
    text(pod, "/metadata/name").unwrap_or_default().to_owned()
}
