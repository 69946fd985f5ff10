//! Tests what an upgrade does to workloads that have no disruption budget.

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{NodePhase, OutputKind, Policy, Rollout, RolloutPhase};
use liftlock_proto::workload::EXCLUDE_FROM_LOAD_BALANCERS;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::Point;
use liftlock_standin::objects::{Key, merge};
use serde_json::{Value, json};

use crate::{
    APPLY, LIMIT, PLAN, Printed, TO, add_shop, apply, despite_halts, ends, events, fails, history, is_at,
    leases_of, node, policy, raised, restart_coordinator, run, see, shops_on, small_fleet, until,
    until_reason, upgrade_until,
};

async fn shop_on_w1(replicas: usize) -> Fleet {
    let fleet = small_fleet().await;
    fleet.cluster.cordon("w2", true);
    add_shop(&fleet, replicas).await;
    fleet.cluster.cordon("w2", false);
    fleet
}

/// Whether the node is at `step`, and says that it waits for the shop.
fn waits_for_shop(rollout: &Rollout, name: &str, step: &str) -> bool {
    let node = node(rollout, name);
    is_at(rollout, name, step)
        && node.last_output_kind() == OutputKind::Waiting
        && node.last_output.contains("Deployment default/shop")
}

fn edit_shop_pods(fleet: &Fleet, patch: &Value) {
    for pod in fleet.cluster.objects.list("pods", Some("default")) {
        fleet.cluster.objects.update(&Key::of("pods", &pod), |pod| merge(pod, patch));
    }
}

fn with_empty_dir() -> Value {
    json!({"spec": {"volumes": [{"name": "tmp", "emptyDir": {}}]}})
}

#[tokio::test]
async fn worker_waits_while_no_control_plane_can_describe_its_workloads() {
    let mut fleet = shop_on_w1(2).await;
    let fault = upgrade_until(&fleet, "w1", &Point::AptUnpacked("kubelet".to_owned())).await;
    fleet.kill_agent("cp1").unwrap();
    fault.disarm().unwrap();
    let asks_again = |rollout: &Rollout| {
        is_at(rollout, "w1", "restore-schedulability")
            && node(rollout, "w1").last_output.contains("no control plane has a connected agent")
    };
    until(&fleet, "w1 to ask again", asks_again).await;
    fleet.start_agent("cp1").await.unwrap();
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "w1").await.len(), 1);
}

// Invariant: DRAIN-6
#[tokio::test]
async fn last_ready_pod_stays_through_crashes_until_its_replacement_is_ready() {
    let mut fleet = shop_on_w1(2).await;
    fleet.cluster.set_starting_slowly("shop", true);
    apply(&fleet, policy()).await;
    let waiting = until(&fleet, "w1 to wait", |rollout| waits_for_shop(rollout, "w1", "drain")).await;
    fleet.kill_agent("w1").unwrap();
    restart_coordinator(&mut fleet).await;
    fleet.start_agent("w1").await.unwrap();
    let waits_again = |rollout: &Rollout| {
        node(rollout, "w1").progressed_at_ms > node(&waiting, "w1").progressed_at_ms
            && waits_for_shop(rollout, "w1", "drain")
    };
    until(&fleet, "w1 to wait again", waits_again).await;
    assert!(shops_on(&fleet, "w1") >= 1);
    fleet.cluster.set_starting_slowly("shop", false);
    let rollout = raised(&fleet, TO).await;
    assert_eq!(fleet.cluster.lowest_ready("shop"), Some(1));
    rollout.warnings.concat().must_contain(&["share one node: Deployment default/shop on w1"]);
}

#[tokio::test]
async fn plain_drain_waits_for_no_workload() {
    let fleet = shop_on_w1(2).await;
    fleet.cluster.set_starting_slowly("shop", true);
    run(&fleet, &[&APPLY[..], &["--plain-drain"]].concat())
        .await
        .must_contain(&["shop will be down when w1"]);
    raised(&fleet, TO).await;
    assert_eq!(fleet.cluster.lowest_ready("shop"), Some(0));
}

// Invariant: DRAIN-7
#[tokio::test]
async fn node_is_done_only_when_its_workloads_have_recovered() {
    let fleet = shop_on_w1(1).await;
    fleet.cluster.set_starting_slowly("shop", true);
    apply(&fleet, policy()).await;
    until(&fleet, "w1 to wait", |rollout| waits_for_shop(rollout, "w1", "restore-schedulability")).await;
    assert!(!fleet.cluster.is_cordoned("w1") && leases_of(&fleet, "w2").await.is_empty());
    fleet.cluster.set_starting_slowly("shop", false);
    raised(&fleet, TO).await;
}

fn set_daemon_set(fleet: &Fleet, name: &str, ready: u32, pod: &Value) {
    let status = json!({"observedGeneration": 1, "desiredNumberScheduled": 3, "updatedNumberScheduled": 3, "numberReady": ready});
    let set = json!({"metadata": {"generation": 1}, "spec": {"template": {"spec": pod}}, "status": status});
    fleet.cluster.objects.put(&Key::new("daemonsets", "network", name), set);
}

// Invariant: HOLD-8
#[tokio::test]
async fn next_node_waits_while_a_workload_is_worse_than_at_the_start() {
    let mut fleet = small_fleet().await;
    let plug_in = json!({"volumes": [{"name": "cni", "hostPath": {"path": "/etc/cni/net.d"}}]});
    set_daemon_set(&fleet, "logs", 1, &json!({}));
    set_daemon_set(&fleet, "plug-in", 0, &plug_in);
    let refusal = fails(&fleet, 3, &PLAN).await;
    refusal.must_contain(&["system-pods", "DaemonSet network/plug-in (0 of 3 ready)"]);
    assert!(!refusal.contains("network/logs"), "{refusal}");

    set_daemon_set(&fleet, "plug-in", 3, &plug_in);
    let fault = upgrade_until(&fleet, "w1", &Point::KubeadmStarted).await;
    set_daemon_set(&fleet, "plug-in", 1, &plug_in);
    fault.disarm().unwrap();
    until_reason(&fleet, "workloads-worse").await;
    restart_coordinator(&mut fleet).await;
    let held = until_reason(&fleet, "DaemonSet network/plug-in has 1 of 3").await;
    assert!(!held.reason.contains("network/logs") && held.held_since_ms > 0, "{}", held.reason);
    assert_eq!(
        [node(&held, "w1").phase(), node(&held, "w2").phase()],
        [NodePhase::Raised, NodePhase::Prepared]
    );
    run(&fleet, &["retry", "w2"]).await;
    raised(&fleet, TO).await;
    events(&fleet, "retried").await[0].text.must_contain(&["network/plug-in"]);
}

// Invariant: FORECAST-3
#[tokio::test]
async fn plan_that_is_certain_to_halt_is_settled_before_the_first_change() {
    let fleet = shop_on_w1(1).await;
    edit_shop_pods(&fleet, &with_empty_dir());
    fails(&fleet, 3, &PLAN).await.must_contain(&["drain-will-halt", "--delete-empty-dir-data"]);
    fails(&fleet, 3, &APPLY).await;

    let mut terminal =
        fleet.start_cli_on_terminal(&["apply", "v1.31.2", "--accept", "api-outage", "--detach"]).unwrap();
    for question in ["delete the data in emptyDir volumes? [y/N]", "Upgrade 3 nodes"] {
        terminal.until_it_shows(question, LIMIT).await.unwrap();
        terminal.press("y\n").unwrap();
    }
    assert_eq!(terminal.ended(LIMIT).await.unwrap().0, Some(0));
    assert!(raised(&fleet, TO).await.plan.unwrap().policy.unwrap().delete_empty_dir_data);
}

#[tokio::test]
async fn pod_that_is_safe_to_evict_needs_no_option() {
    let fleet = shop_on_w1(1).await;
    edit_shop_pods(&fleet, &with_empty_dir());
    let annotations = json!({"cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes": "tmp"});
    edit_shop_pods(&fleet, &json!({"metadata": {"annotations": annotations}}));
    run(&fleet, &APPLY).await;
    raised(&fleet, TO).await;
}

#[tokio::test]
async fn retry_adds_an_option_to_the_drain_of_one_node() {
    let mut fleet = small_fleet().await;
    fleet.cluster.add_unmanaged_pod("first", "w1");
    fleet.cluster.add_unmanaged_pod("second", "w2");
    apply(&fleet, despite_halts(policy())).await;
    ends(&fleet, RolloutPhase::Halted).await;
    fails(&fleet, 2, &["retry", "w1", "--drain-timeout", "0s"]).await;
    run(&fleet, &["pause"]).await;
    run(&fleet, &["retry", "w1", "--delete-unmanaged-pods"]).await;
    restart_coordinator(&mut fleet).await;
    run(&fleet, &["resume"]).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(
        [node(&halted, "w1").phase(), node(&halted, "w2").phase()],
        [NodePhase::Raised, NodePhase::Failed]
    );
}

#[tokio::test]
async fn only_node_is_upgraded_by_force_or_without_a_drain() {
    for (options, stays) in [(["--no-drain", "cp1"], true), (["--on-blocked", "cp1=force"], false)] {
        let fleet = Fleet::start(&Shape::new(1, 0)).await.unwrap();
        fleet.cluster.add_unmanaged_pod("guarded", "cp1");
        edit_shop_pods(&fleet, &json!({"metadata": {"labels": {"app": "guarded"}}}));
        fleet.cluster.add_budget("guarded", 1);
        let apply = [
            &APPLY[..],
            &["--delete-unmanaged-pods", "--drain-timeout", "2s", "--accept", "drain-only-node"],
        ]
        .concat();
        fails(&fleet, 3, &apply).await.must_contain(&["drain-will-halt"]);
        run(&fleet, &[&apply[..], &options].concat()).await;
        raised(&fleet, TO).await;
        assert_eq!(fleet.cluster.objects.get(&Key::new("pods", "default", "guarded")).is_some(), stays);
    }
}

#[tokio::test]
async fn contradictory_options_for_drains_are_refused() {
    let fleet = small_fleet().await;
    let policies = [
        Policy { no_drain: vec!["w1".to_owned()], ..policy() },
        Policy { wait_for_jobs: vec!["app in (".to_owned()], ..policy() },
        Policy { wait_for_jobs: vec!["app".to_owned()], plain_drain: true, ..policy() },
    ];
    for policy in policies {
        let refused = fleet.operator().await.unwrap().apply(&TO.to_string(), policy).await.unwrap_err();
        refused.to_string().must_contain(&["drain-options"]);
    }
}

#[tokio::test]
async fn plan_shows_the_options_for_drains() {
    let fleet = small_fleet().await;
    let options = ["--wait-for-jobs", "app=backup", "--job-timeout", "5m", "--no-drain", "cp1"];
    let plan = [&PLAN[..], &options].concat();
    run(&fleet, &plan)
        .await
        .must_contain(&["up to 300 s for Jobs with the labels \"app=backup\"", "without a drain: cp1"]);
    let forced = [&plan[..], &["--on-blocked", "cp1=force"]].concat();
    fails(&fleet, 3, &forced).await.must_contain(&["cp1, which is upgraded without a drain"]);
}

// Invariant: DRAIN-8
#[tokio::test]
async fn single_replica_gets_its_pod_back_after_an_abort_and_is_never_down() {
    let mut fleet = shop_on_w1(1).await;
    run(&fleet, &PLAN).await.must_contain(&["Deployment default/shop", "--new-pod-first"]);
    fleet.cluster.set_starting_slowly("shop", true);
    apply(&fleet, Policy { new_pod_first: true, drain_timeout_seconds: 10, ..policy() }).await;
    until(&fleet, "w1 to wait", |rollout| waits_for_shop(rollout, "w1", "drain")).await;
    let pods = |fleet: &Fleet| fleet.cluster.objects.list("pods", Some("default")).len();
    see("the new pod", || pods(&fleet) == 2).await;
    restart_coordinator(&mut fleet).await;
    ends(&fleet, RolloutPhase::Halted).await;
    run(&fleet, &["abort"]).await;
    see("the end of the new pod", || pods(&fleet) == 1).await;
    fleet.cluster.set_starting_slowly("shop", false);
    fleet.cluster.cordon("w1", false);
    apply(&fleet, Policy { new_pod_first: true, ..policy() }).await;
    ends(&fleet, RolloutPhase::Raised).await;
    proofs::everything_runs(&fleet, TO).unwrap();
    proofs::holds_are_back(&fleet).unwrap();
    proofs::one_lease_at_a_time(&history(&fleet).await).unwrap();
    proofs::nobody_is_marked(&fleet).await.unwrap();
    for (name, plans) in [("cp1", 1), ("w1", 2), ("w2", 1)] {
        let backups = proofs::backups_of(&fleet, name).unwrap();
        assert_eq!(backups.len(), plans, "{name}");
        for backup in backups {
            proofs::backup_is_whole(&backup, name == "cp1").unwrap();
        }
    }
    assert_eq!(fleet.cluster.lowest_ready("shop"), Some(1));
}

// Invariant: DRAIN-9
#[tokio::test]
async fn node_leaves_load_balancers_first_and_keeps_an_operators_label() {
    let fleet = shop_on_w1(2).await;
    fleet
        .cluster
        .apply("{kind: Service, metadata: {namespace: a, name: b}, spec: {type: LoadBalancer}}")
        .unwrap();
    fleet.cluster.label("cp1", EXCLUDE_FROM_LOAD_BALANCERS, "");
    let label = |name| fleet.cluster.node(name)["metadata"]["labels"][EXCLUDE_FROM_LOAD_BALANCERS].clone();
    apply(&fleet, policy()).await;
    see("w1 to leave the balancers", || label("w1") == "liftlock").await;
    fleet.cluster.label("w2", EXCLUDE_FROM_LOAD_BALANCERS, "");
    assert_eq!(shops_on(&fleet, "w1"), 2);
    raised(&fleet, TO).await;
    assert_eq!([label("w1"), label("w2")], [Value::Null, json!("")]);
}
