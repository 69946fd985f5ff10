//! Tests of the add-on manifests that are stored on control planes. The plan must show what the
//! manifests change, and the upgrade must apply them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::Shape;
use liftlock_standin::objects::Key;
use serde_json::{Value, json};

use crate::{
    Printed, TO, apply, ends, fails, node, policy_for_one_worker, raised, run, run_json, small_fleet, tree,
    two_stops, until,
};

const PLAN: [&str; 6] = ["plan", "v1.31.2", "--accept", "api-outage", "--accept", "drain-only-node"];

const MANIFESTS: &str = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: metrics, namespace: default}\n\
                         spec: {replicas: 2, image: 'metrics:2'}\n---\n\
                         apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings, namespace: kube-system}\ndata: {a: '1'}\n";

fn lay(fleet: &Fleet, node: &str, folder: &str, manifests: &str) {
    let folder = tree(fleet, node).at("/etc/liftlock/addons").join(folder);
    fs::create_dir_all(&folder).unwrap();
    let file = folder.join("all.yaml");
    fs::write(&file, manifests).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
}

fn deployment() -> Key {
    Key::new("deployments", "default", "metrics")
}

fn map(name: &str) -> Key {
    Key::new("configmaps", "kube-system", name)
}

/// Creates objects as if an earlier upgrade had applied them: an older version of the Deployment,
/// and a `ConfigMap` that is no longer in the manifests.
fn applied_before(fleet: &Fleet) {
    let ours = |kind: &str, key: &Key, more: Value| {
        let metadata =
            json!({"name": key.name, "namespace": key.namespace, "labels": {"liftlock.dev/addons": "true"}});
        let mut object = json!({"kind": kind, "metadata": metadata});
        for (name, value) in more.as_object().unwrap() {
            object[name] = value.clone();
        }
        let applied = object.clone();
        object["metadata"]["managedFields"] = json!([{"manager": "liftlock", "applied": applied}]);
        fleet.cluster.objects.put(key, object);
    };
    let name = |api: &str, kind: &str, Key { namespace, name, .. }: Key| json!({"apiVersion": api, "kind": kind, "namespace": namespace, "name": name});
    let record = json!({
        "set": "v1.30", "digest": "0".repeat(64), "plan": "p-ba9876543210", "complete": true,
        "objects": [name("apps/v1", "Deployment", deployment()), name("v1", "ConfigMap", map("gone"))],
    });
    let earlier = json!({"apiVersion": "apps/v1", "spec": {"replicas": 2, "image": "metrics:1"}});
    ours("Deployment", &deployment(), earlier);
    ours("ConfigMap", &map("gone"), json!({"apiVersion": "v1", "data": {}}));
    let data = json!({"applied.json": record.to_string()});
    ours("ConfigMap", &map("liftlock-addons"), json!({"apiVersion": "v1", "data": data}));
}

#[tokio::test]
async fn addons_are_applied_during_the_upgrade_of_the_last_control_plane() {
    let fleet = Fleet::start(&Shape::new(2, 1)).await.unwrap();
    applied_before(&fleet);
    for control_plane in ["cp1", "cp2"] {
        lay(&fleet, control_plane, "v1.31", MANIFESTS);
    }
    run(&fleet, &[&PLAN[..], &["--commands"]].concat()).await.must_contain(&[
        "Expected result of applying your add-on manifests for v1.31.2 on cp2: 1 created, 1 changed, 1 \
         pruned\n",
        "  created  ConfigMap kube-system/settings\n",
        "  changed  Deployment default/metrics: spec.image\n",
        "  pruned   ConfigMap kube-system/gone\n",
        "apply-addons",
    ]);
    assert_eq!(run_json(&fleet, &PLAN).await["addons"][0]["changes"][1]["fields"], json!(["spec.image"]));
    assert!(fleet.cluster.objects.get(&map("settings")).is_none(), "a plan changes nothing");

    apply(&fleet, policy_for_one_worker()).await;
    let rollout = raised(&fleet, TO).await;
    assert_eq!(node(&rollout, "cp2").step, "apply-addons");
    assert_ne!(node(&rollout, "cp1").step, "apply-addons");
    assert_eq!(fleet.cluster.objects.get(&deployment()).unwrap()["spec"]["image"], "metrics:2");
    assert_eq!(fleet.cluster.objects.get(&map("settings")).unwrap()["data"]["a"], "1");
    assert!(fleet.cluster.objects.get(&map("gone")).is_none(), "it is no longer in the manifests");
}

#[tokio::test]
async fn each_stop_of_a_path_applies_its_add_ons_and_deletes_obsolete_objects() {
    let fleet = Fleet::start(&two_stops(1, 1)).await.unwrap();
    lay(&fleet, "cp1", "v1.30", &MANIFESTS.replace("metrics:2", "metrics:1").replace("settings", "earlier"));
    lay(&fleet, "cp1", "v1.31", MANIFESTS);
    run(&fleet, &PLAN).await.must_contain(&[
        "Expected result of applying your add-on manifests for v1.30.4 on cp1: 2 created\n",
        "Expected result of applying your add-on manifests for v1.31.2 on cp1: 2 created\n",
    ]);
    apply(&fleet, policy_for_one_worker()).await;
    until(&fleet, "the second stop's rollout", |rollout| rollout.stop == 2).await;
    assert_eq!(fleet.cluster.objects.get(&deployment()).unwrap()["spec"]["image"], "metrics:1");
    assert!(fleet.cluster.objects.get(&map("earlier")).is_some());
    ends(&fleet, RolloutPhase::Raised).await;
    proofs::everything_runs(&fleet, TO).unwrap();
    assert_eq!(fleet.cluster.objects.get(&deployment()).unwrap()["spec"]["image"], "metrics:2");
    assert!(fleet.cluster.objects.get(&map("settings")).is_some());
    assert!(fleet.cluster.objects.get(&map("earlier")).is_none(), "it is no longer in the manifests");
}

// Invariant: ADDON-2
#[tokio::test]
async fn plan_with_invalid_or_unsafe_add_ons_is_refused() {
    let fleet = small_fleet().await;
    lay(&fleet, "cp1", "v1.31.2", MANIFESTS);
    let theirs =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {}, "spec": {"replicas": 9}});
    fleet.cluster.objects.put(&deployment(), theirs);
    let refused = async |rule: &str, expected: &str| {
        fails(&fleet, 3, &PLAN).await.must_contain(&[rule, expected]);
    };
    refused("addons-refused", "conflict with \"kubectl\": .spec.replicas").await;
    let file = tree(&fleet, "cp1").at("/etc/liftlock/addons/v1.31.2/all.yaml");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
    refused("addons-unreadable", "is writable by users other than root").await;
    fs::write(&file, "kind: ConfigMap\n").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    refused(
        "addons-unreadable",
        "all.yaml has an error in YAML document 1. Cause: the field `apiVersion` is missing",
    )
    .await;
    proofs::only_cordoned(&fleet, &[]).unwrap();
}
