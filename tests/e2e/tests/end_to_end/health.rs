//! Tests that the next node waits for storage, for kured and for the operator's health checks.

use liftlock_fleet::Fleet;
use liftlock_standin::fault::Point;
use liftlock_standin::objects::{Key, merge};
use serde_json::{Value, json};

use crate::{
    PLAN, Printed, TO, add_shop, apply, apply_document, document, fails, fails_with, leases_of, pause_at,
    policy, raised, reached, restart_coordinator, run, run_with, see, small_fleet, until_reason,
    upgrade_until,
};

const LONGHORN: &str = "
kind: CustomResourceDefinition
metadata: {name: volumes.longhorn.io}
spec: {names: {listKind: VolumeList}, versions: [{name: v1beta2, served: true, schema: {openAPIV3Schema: {}}}]}";

const KURED: &str = r#"
kind: DaemonSet
metadata: {namespace: a, name: reboots, annotations: {weave.works/kured-node-lock: '{"nodeID": "w2"}'}}
spec: {template: {spec: {containers: [{image: kubereboot/kured}]}}}"#;

const LOCK: &str = "weave.works/kured-node-lock";

pub(crate) fn set_volume(fleet: &Fleet, robustness: &str) {
    fleet.cluster.apply(LONGHORN).unwrap();
    fleet
        .cluster
        .objects
        .put(&Key::new("volumes", "a", "data"), json!({"status": {"robustness": robustness}}));
}

// Invariant: HOLD-9
#[tokio::test]
async fn no_node_goes_down_while_a_volume_is_degraded() {
    let fleet = small_fleet().await;
    set_volume(&fleet, "degraded");
    fails(&fleet, 3, &PLAN).await.must_contain(&["storage-degraded", "a/data"]);
    set_volume(&fleet, "healthy");
    let fault = upgrade_until(&fleet, "w1", &Point::AptUnpacked("kubelet".to_owned())).await;
    set_volume(&fleet, "degraded");
    fault.disarm().unwrap();
    until_reason(&fleet, "a/data").await;
    assert!(leases_of(&fleet, "w2").await.is_empty());
    set_volume(&fleet, "healthy");
    raised(&fleet, TO).await;
}

// Invariant: HOLD-11
#[tokio::test]
async fn rollout_waits_for_kureds_lock_and_holds_it_to_the_end() {
    let fleet = small_fleet().await;
    fleet.cluster.apply(KURED).unwrap();
    let (objects, key) = (&fleet.cluster.objects, Key::new("daemonsets", "a", "reboots"));
    let lock = || objects.get(&key).unwrap()["metadata"]["annotations"][LOCK].clone();
    let fault = pause_at(&fleet, "w2", &Point::AptUnpacked("kubelet".to_owned()));
    apply(&fleet, policy()).await;
    until_reason(&fleet, "kured is rebooting w2").await;
    assert!(leases_of(&fleet, "cp1").await.is_empty());
    objects.update(&key, |set| merge(set, &json!({"metadata": {"annotations": {LOCK: null}}})));
    reached(&fleet, &fault).await;
    assert_eq!(lock(), r#"{"nodeID":"liftlock.dev/upgrade"}"#);
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    see("the release of the lock", || lock() == Value::Null).await;
}

// Invariant: HOLD-10
#[tokio::test]
async fn health_check_survives_a_restart_and_can_be_corrected() {
    let mut fleet = small_fleet().await;
    add_shop(&fleet, 2).await;
    let checking = |expr: &str| {
        document(&format!(
            "  healthChecks: [{{apiVersion: apps/v1, kind: Deployment, name: shop, expr: '{expr}'}}]\n"
        ))
    };
    fails_with(&fleet, 3, &["plan", "-f", "-"], &checking("status.a ="))
        .await
        .must_contain(&["spec.healthChecks[0]", "not valid CEL"]);
    fails_with(&fleet, 3, &["plan", "-f", "-"], &checking("true").replace("Deployment", "Deploymnet"))
        .await
        .must_contain(&["spec.healthChecks[0]", "no kind Deploymnet in apps/v1"]);
    apply_document(&fleet, &checking("status.readyReplicas == 3")).await;
    restart_coordinator(&mut fleet).await;
    until_reason(&fleet, "is false for Deployment default/shop").await;
    assert!(leases_of(&fleet, "cp1").await.is_empty());
    run(&fleet, &["get"]).await.must_contain(&["status.readyReplicas == 3"]);
    run_with(&fleet, &["edit", "-f", "-"], &checking("status.readyReplicas == object.spec.replicas")).await;
    raised(&fleet, TO).await;
}
