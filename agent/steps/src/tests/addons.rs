//! Tests which add-on objects Liftlock applies, which it deletes, and which it never deletes.

use liftlock_agent_host::objects::ObjectName;
use liftlock_agent_node::addons::preview::preview;
use liftlock_agent_node::addons::record::Record;
use liftlock_agent_node::addons::set::{Set, SetResult};
use liftlock_agent_node::addons::{Addons, LABEL};
use liftlock_model::Twin;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_proto::v1::AddonChangeKind;
use serde_json::{Value, json};

use super::every_step::same;
use super::harness::{End, Leased, TO, assert_contains_all, shape};

const FOLDER: &str = "/etc/liftlock/addons/v1.31";
const RECORD: &str = "/api/v1/namespaces/kube-system/configmaps/liftlock-addons";
const DNS: &str = "/apis/apps/v1/namespaces/kube-system/deployments/dns";
const NEW: &str = "/api/v1/namespaces/kube-system/configmaps/new";
const OLD: &str = "/api/v1/namespaces/kube-system/configmaps/old";

const MANIFESTS: &str = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: dns, namespace: kube-system}\n\
                         spec: {replicas: 2, image: 'dns:2'}\n---\n\
                         apiVersion: v1\nkind: ConfigMap\nmetadata: {name: new, namespace: kube-system}\ndata: {a: '1'}\n";

fn name(api_version: &str, kind: &str, namespace: &str, name: &str) -> ObjectName {
    ObjectName {
        api_version: api_version.to_owned(),
        kind: kind.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    }
}

fn ours(api_version: &str, kind: &str, name: &str, spec: &Value) -> Value {
    let metadata = json!({"name": name, "namespace": "kube-system", "labels": {LABEL: "true"}});
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})
}

/// Stores the `ConfigMap` that lists the applied add-ons, as if an earlier plan had applied
/// `objects`.
fn record(leased: &Leased, objects: &[ObjectName]) {
    let record = Record {
        set: "v1.30".to_owned(),
        digest: "0".repeat(64),
        plan: "p-ba9876543210".to_owned(),
        complete: true,
        objects: objects.to_vec(),
    };
    let metadata = json!({"name": "liftlock-addons", "namespace": "kube-system", "labels": {LABEL: "true"}});
    let data = json!({"applied.json": serde_json::to_string(&record).unwrap()});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
    put(leased, RECORD, None, map);
}

fn put(leased: &Leased, path: &str, by: Option<&str>, object: Value) {
    leased.twin.world().cluster.stored.put(path, by, object);
}

fn get(leased: &Leased, path: &str) -> Option<Value> {
    leased.twin.world().cluster.stored.get(path).cloned()
}

fn set(leased: &Leased) -> SetResult {
    let (host, addons) = (leased.twin.host(leased.node), leased.twin.resources(leased.node).addons);
    leased.twin.drive(Set::of_version(&host, &addons, TO)).done().unwrap().unwrap().unwrap()
}

/// Writes these manifests to the node and adds them to the plan.
fn plan(leased: &mut Leased, manifests: &str) {
    leased.meddle(|machine| machine.disk.put(format!("{FOLDER}/all.yaml"), manifests, 0o644));
    let digest = set(leased).unwrap().digest;
    leased.steps.retain(|step| step.name() != "apply-addons");
    leased.steps.push(Step::ApplyAddons { version: TO, digest });
}

/// Prepares an update of the add-ons: puts the old objects into the cluster, and writes the new
/// manifests to the node. The new manifests add one object, change one and remove one.
pub(super) fn lay(leased: &mut Leased) {
    put(leased, DNS, None, ours("apps/v1", "Deployment", "dns", &json!({"replicas": 2, "image": "dns:1"})));
    put(leased, OLD, None, ours("v1", "ConfigMap", "old", &json!({"a": 1})));
    let applied =
        [name("apps/v1", "Deployment", "kube-system", "dns"), name("v1", "ConfigMap", "kube-system", "old")];
    record(leased, &applied);
    plan(leased, MANIFESTS);
}

/// Returns a control plane that already has a backup. The next step of its lease applies add-ons.
fn ready() -> Leased {
    let twin = Twin::new(shape(1, 1));
    let mut leased = Leased::new(&twin, "cp1", Role::FirstControlPlane);
    leased.carry_until("install-kubeadm");
    lay(&mut leased);
    leased
}

fn apply(leased: &mut Leased) -> End {
    let step = leased.step("apply-addons");
    leased.carry(&step)
}

#[test]
fn applying_addons_creates_new_objects_and_deletes_obsolete_ones() {
    let mut leased = ready();
    assert_eq!(apply(&mut leased), End::Done);
    let dns = get(&leased, DNS).unwrap();
    assert_eq!((&dns["spec"]["image"], &dns["metadata"]["labels"][LABEL]), (&json!("dns:2"), &json!("true")));
    assert_eq!(get(&leased, NEW).unwrap()["data"]["a"], "1");
    assert_eq!(get(&leased, OLD), None);
    let record = get(&leased, RECORD).unwrap()["data"]["applied.json"].as_str().unwrap().to_owned();
    let record: Record = serde_json::from_str(&record).unwrap();
    assert!(record.complete && record.plan == "p-0123456789ab", "{record:?}");
    let names: Vec<String> = record.objects.iter().map(ToString::to_string).collect();
    assert_eq!(names, ["ConfigMap kube-system/new", "Deployment kube-system/dns"]);
}

// Invariant: ADDON-1
#[test]
fn only_objects_that_liftlock_applied_are_deleted() {
    let mut leased = ready();
    let namespace = "/api/v1/namespaces/shop";
    let shop = json!({"kind": "Namespace", "metadata": {"name": "shop", "labels": {LABEL: "true"}}});
    put(&leased, namespace, None, shop);
    // This object was deleted, and then recreated by kubectl instead of Liftlock.
    put(&leased, OLD, Some("kubectl"), json!({"kind": "ConfigMap", "metadata": {"name": "old"}}));
    let others = "/api/v1/namespaces/kube-system/configmaps/others";
    put(&leased, others, Some("kubectl"), json!({"kind": "ConfigMap", "metadata": {"name": "others"}}));
    let applied = [
        name("v1", "Namespace", "", "shop"),
        name("v1", "ConfigMap", "kube-system", "old"),
        // The next two entries name the same object under two API versions.
        name("apps/v1", "Deployment", "kube-system", "dns"),
        name("extensions/v1beta1", "Deployment", "kube-system", "dns"),
    ];
    record(&leased, &applied);
    assert_eq!(apply(&mut leased), End::Done);
    for path in [namespace, OLD, others, DNS] {
        assert!(get(&leased, path).is_some(), "{path} was deleted");
    }
    leased.reported("kept the Namespace shop");
}

/// The setting `take-over` allows Liftlock to overwrite the fields of another field manager.
// Invariant: ADDON-3
#[test]
fn addon_overwrites_fields_of_another_field_manager_only_if_allowed() {
    let mut leased = ready();
    let theirs =
        json!({"kind": "Deployment", "metadata": {"name": "dns"}, "spec": {"replicas": 2, "image": "dns:1"}});
    put(&leased, DNS, Some("kubectl"), theirs);
    let conflict = "conflict with \"kubectl\": .spec.image";
    let why = leased.fail("apply-addons");
    assert_contains_all(&why, &["all.yaml", "Deployment kube-system/dns", conflict, "take-over"]);
    assert_eq!(get(&leased, DNS).unwrap()["spec"]["image"], "dns:1");
    let addons = Addons { take_over: true, ..Addons::default() };
    leased.twin.world().addons = std::sync::Arc::new(addons);
    assert!(
        leased.fail("apply-addons").contains("changed since"),
        "the setting is part of the digest in the plan"
    );
    plan(&mut leased, MANIFESTS);
    assert_eq!(apply(&mut leased), End::Done);
    assert_eq!(get(&leased, DNS).unwrap()["spec"]["image"], "dns:2");
}

/// The step refuses add-on files that have changed since planning. It also refuses add-on files
/// that are writable by users other than root.
// Invariant: ADDON-2
#[test]
fn addon_files_that_changed_after_planning_are_refused() {
    let mut leased = ready();
    let file = format!("{FOLDER}/all.yaml");
    leased.meddle(|machine| machine.disk.put(&file, format!("{MANIFESTS}# more\n"), 0o644));
    assert_contains_all(
        &leased.fail("apply-addons"),
        &["changed since the plan was made", "no add-on was applied"],
    );
    leased.meddle(|machine| machine.disk.put(&file, MANIFESTS, 0o666));
    assert_contains_all(&leased.fail("apply-addons"), &["is writable by users other than root"]);
    assert_eq!((get(&leased, NEW), get(&leased, OLD).is_some()), (None, true));
}

#[test]
fn custom_resource_definition_is_applied_before_its_objects() {
    let mut leased = ready();
    let widget = "apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: w, namespace: shop}\nspec: {a: 1}\n---\n\
                  apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {name: widgets.example.com}\n\
                  spec: {group: example.com, names: {kind: Widget, plural: widgets}, versions: [{name: v1}]}\n---\n\
                  apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n";
    plan(&mut leased, widget);
    assert_eq!(apply(&mut leased), End::Done);
    assert!(get(&leased, "/apis/example.com/v1/namespaces/shop/widgets/w").is_some());
    plan(&mut leased, "apiVersion: example.com/v2\nkind: Widget\nmetadata: {name: w}\n");
    assert_contains_all(&leased.fail("apply-addons"), &["the kind Widget in apiVersion example.com/v2"]);
}

#[test]
fn rolling_back_addons_restores_changed_and_deleted_objects() {
    let mut leased = ready();
    let before = leased.picture();
    assert_eq!(apply(&mut leased), End::Done);
    assert_ne!(leased.picture(), before);
    assert_eq!(leased.undo(&leased.step("apply-addons")), End::Done);
    same(&leased, &before, "after the undo");
}

#[test]
fn addon_preview_lists_the_changes_without_applying_them() {
    let leased = ready();
    let (changes, digest) = (leased.changes(), set(&leased).unwrap().digest);
    let (host, addons) = (leased.twin.host("cp1"), leased.twin.resources("cp1").addons);
    let previewed = leased.twin.drive(preview(&host, &addons, TO, &digest)).done().unwrap().unwrap().unwrap();
    let previewed: Vec<(AddonChangeKind, String, Vec<String>)> =
        previewed.changes.into_iter().map(|one| (one.kind(), one.object, one.fields)).collect();
    let expected = [
        (AddonChangeKind::Created, "ConfigMap kube-system/new", vec![]),
        (AddonChangeKind::Changed, "Deployment kube-system/dns", vec!["spec.image".to_owned()]),
        (AddonChangeKind::Pruned, "ConfigMap kube-system/old", vec![]),
    ];
    assert_eq!(previewed, expected.map(|(kind, object, fields)| (kind, object.to_owned(), fields)));
    assert_eq!(leased.changes(), changes);
    let other = leased.twin.drive(preview(&host, &addons, TO, "other")).done().unwrap().unwrap().unwrap_err();
    assert!(other.contains("make a new plan"), "{other}");
}
