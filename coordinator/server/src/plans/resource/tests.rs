use std::collections::BTreeMap;
use std::path::Path;

use liftlock_identity::clock::SystemClock;
use liftlock_proto::v1;
use liftlock_testing::assert_has;
use serde_json::{Value, json};

use super::object::Object;
use super::status::{Acceptance, Before, Status};
use super::*;
use crate::testing::keeper;

mod api_server;
mod conflicts;
mod events;

/// 2026-01-01T12:00:00Z
const NOW_MS: u64 = 1_767_268_800_000;

/// Returns a `ResourceFollower` that has not read its kubeconfig yet.
fn unconnected(kubeconfig: &Path) -> ResourceFollower {
    let keeper = keeper(tempfile::tempdir().unwrap().path(), SystemClock);
    ResourceFollower::new(keeper, Box::new(SystemClock), kubeconfig.to_owned())
}

fn listed(spec: &Value) -> Value {
    json!({
        "apiVersion": "liftlock.dev/v1", "kind": "UpgradePlan",
        "metadata": {
            "name": "autumn", "uid": "00000000-0000-4000-8000-000000000001", "generation": 3,
            "creationTimestamp": "2026-01-01T00:00:00Z", "resourceVersion": "77",
            "labels": {"argocd.argoproj.io/instance": "plans"}, "managedFields": [{"manager": "argocd"}],
        },
        "spec": spec,
    })
}

fn object(spec: &Value) -> Object {
    Object::read(listed(spec)).unwrap()
}

fn rollout(phase: v1::RolloutPhase, reason: &str) -> v1::Rollout {
    let node = |name: &str, phase: v1::NodePhase, step: &str| v1::RolloutNode {
        name: name.to_owned(),
        phase: phase.into(),
        step: step.to_owned(),
        step_number: 4,
        steps_total: 12,
        ..v1::RolloutNode::default()
    };
    v1::Rollout {
        plan: Some(v1::Plan {
            id: "p-0123456789ab".to_owned(),
            hash: "0".repeat(64),
            to_version: "v1.20.2".to_owned(),
            ..v1::Plan::default()
        }),
        phase: phase.into(),
        reason: reason.to_owned(),
        nodes: vec![
            node("cp1", v1::NodePhase::Raised, "restore-schedulability"),
            match phase {
                v1::RolloutPhase::Halted => node("w1", v1::NodePhase::Failed, "drain"),
                _ => node("w1", v1::NodePhase::Leased, "drain"),
            },
        ],
        started_at_ms: NOW_MS,
        stop: 1,
        ..v1::Rollout::default()
    }
}

fn status(acceptance: &Acceptance, rollout: Option<&v1::Rollout>, before: &Before, now_ms: u64) -> Value {
    serde_json::to_value(Status::of(acceptance, rollout, 3, before, now_ms)).unwrap()
}

/// The type, status and reason of each condition.
fn conditions(status: &Value) -> Vec<String> {
    let text = |condition: &Value, field: &str| condition[field].as_str().unwrap().to_owned();
    let conditions = status["conditions"].as_array().unwrap().iter();
    conditions.map(|one| ["type", "status", "reason"].map(|field| text(one, field)).join(" ")).collect()
}

// Invariant: PLAN-4
#[test]
fn crd_file_in_the_repository_matches_the_generated_crd() {
    let printed = serde_saphyr::to_string(&definition()).unwrap();
    let kept = include_str!("../../../../../deploy/kubernetes/upgradeplans.yaml");
    assert_eq!(printed, kept, "liftlock schema --crd > deploy/kubernetes/upgradeplans.yaml");
}

// Invariant: PLAN-4
/// The rules for a structural schema are described at
/// <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#specifying-a-structural-schema>
#[test]
fn custom_resource_definition_has_a_valid_structural_schema() {
    fn look(path: &str, node: &Value) {
        let fields = node.as_object().unwrap_or_else(|| panic!("{path} is not a schema"));
        let open = fields.get("x-kubernetes-preserve-unknown-fields") == Some(&json!(true));
        let typed = fields.get("type").is_some_and(Value::is_string);
        assert!(typed || open || fields.contains_key("x-kubernetes-int-or-string"), "{path} has no type");
        for forbidden in [
            "$ref",
            "$schema",
            "definitions",
            "dependencies",
            "default",
            "oneOf",
            "anyOf",
            "const",
            "examples",
            "title",
            "readOnly",
        ] {
            let unseen = (path, forbidden) == (".status", "default");
            assert!(unseen || !fields.contains_key(forbidden), "{path} has {forbidden}");
        }
        assert_ne!(fields.get("additionalProperties"), Some(&json!(false)), "{path}");
        assert!(
            !(fields.contains_key("properties") && fields.contains_key("additionalProperties")),
            "{path}"
        );
        let properties = fields.get("properties").and_then(Value::as_object);
        for (name, schema) in properties.into_iter().flatten() {
            look(&format!("{path}.{name}"), schema);
        }
        for part in ["items", "additionalProperties"] {
            if let Some(schema) = fields.get(part) {
                look(&format!("{path}.{part}"), schema);
            }
        }
    }
    let definition = definition();
    let schema = definition.pointer("/spec/versions/0/schema/openAPIV3Schema").unwrap();
    look("", schema);
    // The API server must keep unknown fields, so that the coordinator sees and refuses them.
    for part in ["", "/properties/spec", "/properties/spec/properties/policy"] {
        assert_eq!(schema.pointer(part).unwrap()["x-kubernetes-preserve-unknown-fields"], true, "{part}");
    }
    let status = schema.pointer("/properties/status").unwrap();
    // The schema has only one default value: the status of a new object. The default status
    // contains all required fields, and says that the upgrade is not complete.
    let unseen = json!({"observedGeneration": -1, "phase": "Waiting", "conditions": []});
    assert_eq!(status["default"], unseen);
    assert_eq!(status["required"], json!(["observedGeneration", "phase", "conditions"]));
    assert_eq!(status.get("x-kubernetes-preserve-unknown-fields"), None);
    assert_eq!(status.pointer("/properties/conditions/x-kubernetes-list-map-keys"), Some(&json!(["type"])));
}

#[test]
fn labels_do_not_affect_the_hash_of_an_upgradeplan_object() {
    let spec = json!({"toVersion": "v1.20.2", "policy": {"accepted": ["api-outage"]}});
    let (document, hash) = object(&spec).document.unwrap();
    let file = "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nmetadata: {name: autumn}\nspec: {toVersion: v1.20.2, policy: \
                {accepted: [api-outage]}}\n";
    let same = liftlock_document::parse(file).unwrap();
    assert_eq!(document, same);
    assert_eq!(hash, super::super::select_document::hash(&same).unwrap());
    let another = object(&json!({"toVersion": "v1.20.3"})).document.unwrap().1;
    assert_ne!(hash, another);
}

// Invariant: PLAN-4
#[test]
fn error_names_the_unknown_field_in_an_upgradeplan_object() {
    let why = |spec: Value| object(&spec).document.unwrap_err();
    let error = why(json!({"toVersion": "v1.20.2", "policy": {"acepted": ["api-outage"]}}));
    assert!(error.starts_with("spec.policy.acepted: unknown field; known fields: "), "{error}");
    let error = why(json!({"toVersion": "v1.20.2", "paused": true}));
    assert!(error.starts_with("spec.paused: unknown field"), "{error}");
    let mut beside = listed(&json!({"toVersion": "v1.20.2"}));
    beside["policy"] = json!({});
    let error = Object::read(beside).unwrap().document.unwrap_err();
    assert!(error.starts_with("policy: unknown field"), "{error}");
}

#[test]
fn upgradeplan_object_with_invalid_metadata_is_refused() {
    for (field, value, why) in [
        ("name", json!("../etcd"), "is not a valid name"),
        ("uid", json!("a/b"), "`metadata.uid` \"a/b\" is invalid"),
        ("uid", Value::Null, "without `metadata.uid`"),
        ("creationTimestamp", Value::Null, "without `metadata.creationTimestamp`"),
    ] {
        let mut object = listed(&json!({"toVersion": "v1.20.2"}));
        object["metadata"][field] = value;
        let error = Object::read(object).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn status_of_a_refused_upgradeplan_object_lists_all_reasons_for_the_refusal() {
    let refused = Acceptance::Refused {
        rule: "api-outage".to_owned(),
        why: "api-outage: one member; drain-only-node: one worker".to_owned(),
    };
    let status = status(&refused, None, &Before::default(), NOW_MS);
    assert_eq!(
        conditions(&status),
        [
            "Accepted False ApiOutage",
            "Progressing False Refused",
            "Succeeded Unknown Refused",
            "Degraded False Refused",
            "Ready False ApiOutage",
            "Reconciling False Refused",
            "Stalled True ApiOutage"
        ]
    );
    assert_eq!(status["conditions"][0]["message"], "api-outage: one member; drain-only-node: one worker");
    assert_eq!(status["phase"], "Refused");
    assert_eq!(status["observedGeneration"], 3);
    assert_eq!(status.get("planId"), None);
}

#[test]
fn upgradeplan_status_shows_the_progress_and_whether_an_operator_must_act() {
    let of = |phase, reason| {
        status(&Acceptance::Started, Some(&rollout(phase, reason)), &Before::default(), NOW_MS)
    };
    let running = of(v1::RolloutPhase::Running, "");
    assert_eq!(
        conditions(&running),
        [
            "Accepted True Begun",
            "Progressing True Running",
            "Succeeded Unknown Running",
            "Degraded False Running",
            "Ready False Running",
            "Reconciling True Running",
            "Stalled False Running"
        ]
    );
    let nodes = json!({"total": 2, "raised": 1, "failed": 0, "current": "w1", "step": "drain"});
    assert_eq!(running["nodes"], nodes);
    assert_eq!(running["conditions"][1]["message"], "w1 at step 4 of 12, drain; 1 of 2 nodes are upgraded");
    assert_eq!(
        (&running["planId"], &running["startedAt"]),
        (&json!("p-0123456789ab"), &json!("2026-01-01T12:00:00Z"))
    );
    assert_eq!(running.get("endedAt"), None);

    let halted = of(v1::RolloutPhase::Halted, "w1: drain: a budget allows none");
    assert_eq!(
        conditions(&halted)[1..],
        [
            "Progressing False Halted",
            "Succeeded Unknown Halted",
            "Degraded True Halted",
            "Ready False Halted",
            "Reconciling False Halted",
            "Stalled True Halted"
        ]
    );
    let message = halted["conditions"][3]["message"].as_str().unwrap();
    let needed = "w1: drain: a budget allows none. Hint: Fix the cause and run `liftlock retry w1`";
    assert!(message.starts_with(needed), "{message}");

    let mut raised = rollout(v1::RolloutPhase::Raised, "");
    raised.ended_at_ms = NOW_MS + 1000;
    let raised = status(&Acceptance::Started, Some(&raised), &Before::default(), NOW_MS);
    assert_eq!(conditions(&raised)[1..3], ["Progressing False Raised", "Succeeded True Raised"]);
    assert_eq!(raised["endedAt"], "2026-01-01T12:00:01Z");
    assert_eq!(conditions(&of(v1::RolloutPhase::Aborted, ""))[2], "Succeeded False Aborted");
    let back = of(v1::RolloutPhase::RolledBack, "w1: drain: a budget allows none");
    assert_eq!(conditions(&back)[2..4], ["Succeeded False RolledBack", "Degraded True RolledBack"]);
}

/// Returns these sample `UpgradePlan` objects:
/// - one object for each status that a coordinator can write;
/// - a copy of each such object, with a spec that was edited afterwards;
/// - one new object that no coordinator has seen.
fn sample_objects() -> BTreeMap<String, Value> {
    let refused = Acceptance::Refused { rule: "downgrade".to_owned(), why: "downgrade: no".to_owned() };
    let waiting = Acceptance::Waiting("until another rollout has ended".to_owned());
    let mut cases = vec![
        ("refused", refused.clone(), None),
        ("refused while an earlier spec is rolled out", refused, Some(v1::RolloutPhase::Running)),
        ("waiting", waiting.clone(), None),
        ("waiting while an earlier spec is rolled out", waiting, Some(v1::RolloutPhase::Running)),
        ("already there", Acceptance::AlreadyThere, None),
        ("begun elsewhere", Acceptance::StartedElsewhere, None),
    ];
    let phases = [
        ("preparing", v1::RolloutPhase::Preparing),
        ("running", v1::RolloutPhase::Running),
        ("paused", v1::RolloutPhase::Paused),
        ("between stops", v1::RolloutPhase::BetweenStops),
        ("aborting", v1::RolloutPhase::Aborting),
        ("rolling back", v1::RolloutPhase::RollingBack),
        ("halted", v1::RolloutPhase::Halted),
        ("aborted", v1::RolloutPhase::Aborted),
        ("rolled back", v1::RolloutPhase::RolledBack),
        ("raised", v1::RolloutPhase::Raised),
    ];
    cases.extend(phases.map(|(case, phase)| (case, Acceptance::Started, Some(phase))));
    let mut samples = BTreeMap::new();
    for (case, acceptance, phase) in cases {
        let rollout = phase.map(|phase| rollout(phase, "w1: drain"));
        let status = Status::of(&acceptance, rollout.as_ref(), 3, &Before::default(), NOW_MS);
        let object = object(&json!({"toVersion": "v1.20.2"})).with_status(&status).unwrap();
        let mut edited = object.clone();
        edited["metadata"]["generation"] = 4.into();
        samples.insert(case.to_owned(), object);
        samples.insert(format!("{case}, edited since"), edited);
    }
    let mut unseen = listed(&json!({"toVersion": "v1.20.2"}));
    unseen["status"] = definition()
        .pointer("/spec/versions/0/schema/openAPIV3Schema/properties/status/default")
        .cloned()
        .unwrap();
    samples.insert("nobody has seen it".to_owned(), unseen);
    samples
}

// Invariant: PLAN-6
/// Checks the status that Flux and Argo CD report for sample `UpgradePlan` objects. The function
/// [`sample_objects`] builds the samples. The tools' answers are recorded in
/// `tests/fixtures/real/gitops`.
///
/// Flux's answers were recorded with kstatus, the library in cli-utils that Flux uses. Argo CD's
/// answers were recorded by running the health check in Lua 5.1, as Argo CD does.
#[test]
fn flux_and_argo_cd_report_success_only_when_every_node_is_upgraded() {
    let recorded = |text: &str| serde_json::from_str::<BTreeMap<String, Value>>(text).unwrap();
    let objects = recorded(include_str!("../../../../../tests/fixtures/real/gitops/objects.json"));
    assert!(
        sample_objects() == objects,
        "the objects have changed: record the answers of both tools again, see `about` beside the recordings"
    );
    let kstatus = recorded(include_str!("../../../../../tests/fixtures/real/gitops/kstatus.json"));
    let argo_cd = recorded(include_str!("../../../../../tests/fixtures/real/gitops/argocd.json"));
    for case in sample_objects().keys() {
        let expected = match case.as_str() {
            "already there" | "raised" => ("Current", "Healthy"),
            "refused"
            | "refused while an earlier spec is rolled out"
            | "halted"
            | "aborted"
            | "rolled back" => ("Failed", "Degraded"),
            "paused" => ("InProgress", "Suspended"),
            _ => ("InProgress", "Progressing"),
        };
        let actual = (kstatus[case].as_str().unwrap(), argo_cd[case]["status"].as_str().unwrap());
        assert_eq!(actual, expected, "{case}");
    }
    assert_has(argo_cd["halted"]["message"].as_str().unwrap(), &["w1: drain", "liftlock retry w1"]);
    let lua = include_str!("../../../../../deploy/kubernetes/argocd-health.lua");
    let ran = include_str!("../../../../../tests/fixtures/real/gitops/argocd-health.lua");
    assert_eq!(lua, ran, "the health check has changed: run it again and record its answers");
}

#[tokio::test]
async fn upgradeplan_object_that_is_being_deleted_starts_no_upgrade() {
    let mut follower = unconnected(Path::new("/nowhere"));
    let mut deleted = listed(&json!({"toVersion": "v1.20.2"}));
    deleted["metadata"]["deletionTimestamp"] = json!("2026-01-01T12:00:00Z");
    deleted["metadata"]["finalizers"] = json!(["resources-finalizer.argocd.argoproj.io"]);
    let acceptance = follower.accept(&Object::read(deleted).unwrap()).await;
    assert!(matches!(&acceptance, Acceptance::Waiting(why) if why.contains("deleted")), "{acceptance:?}");
}

/// Some changes of the spec apply only after the active rollout has ended. Until then, the object's
/// status must not report success.
#[test]
fn edited_upgradeplan_object_has_the_status_waiting_until_the_active_rollout_ends() {
    let waiting = Acceptance::Waiting("the rollout of plan p-0123456789ab has not ended yet".to_owned());
    let status = status(&waiting, Some(&rollout(v1::RolloutPhase::Running, "")), &Before::default(), NOW_MS);
    assert_eq!(
        conditions(&status)[..3],
        ["Accepted Unknown Waiting", "Progressing True Running", "Succeeded Unknown Running"]
    );
    assert_eq!(status["phase"], "Running");
}

// Invariant: PLAN-3
/// The coordinator does not write a status that has not changed. If only a part of the status
/// changes, each unchanged condition keeps its timestamp.
#[test]
fn unchanged_status_is_not_written_again() {
    let of = |phase, before: &Before, now_ms| {
        Status::of(&Acceptance::Started, Some(&rollout(phase, "")), 3, before, now_ms)
    };
    let first = of(v1::RolloutPhase::Preparing, &Before::default(), NOW_MS);
    let written = object(&json!({"toVersion": "v1.20.2"})).with_status(&first).unwrap();
    // The coordinator writes the metadata back unchanged. This lets the API server report a
    // conflict if another program has changed the object since the coordinator read it.
    assert_eq!(written["metadata"], listed(&json!({}))["metadata"]);
    let known = Object::read(written.clone()).unwrap();
    assert_eq!(known.with_status(&of(v1::RolloutPhase::Preparing, &known.before, NOW_MS + 60_000)), None);

    let running = of(v1::RolloutPhase::Running, &known.before, NOW_MS + 60_000);
    let running = known.with_status(&running).unwrap();
    let since = |status: &Value, at: usize| status["status"]["conditions"][at]["lastTransitionTime"].clone();
    assert_eq!(since(&running, 1), since(&written, 1));
    let before = Before::read(running.get("status"));
    let paused = known.with_status(&of(v1::RolloutPhase::Paused, &before, NOW_MS + 60_000)).unwrap();
    assert_eq!((since(&paused, 0), since(&paused, 1)), (since(&written, 0), json!("2026-01-01T12:01:00Z")));
}

#[test]
fn invalid_parts_of_an_upgradeplan_status_are_ignored() {
    let status = json!({
        "observedGeneration": 3,
        "conditions": [
            {"type": "Healthy"}, 5,
            {"type": "Accepted", "status": "True", "reason": "Begun", "message": "", "observedGeneration": 3,
             "lastTransitionTime": "2026-01-01T12:00:00Z"},
        ],
    });
    let before = Before::read(Some(&status));
    assert!(before.accepted(3) && !before.accepted(4) && !before.ended());
    for junk in [json!(null), json!([]), json!({"conditions": {}}), json!({"observedGeneration": "3"})] {
        assert!(!Before::read(Some(&junk)).accepted(3), "{junk}");
    }
}

#[test]
fn long_message_is_shortened_to_fit_into_a_status_condition() {
    let why = "é".repeat(100_000);
    let refused = Acceptance::Refused { rule: "downgrade".to_owned(), why };
    let status = status(&refused, None, &Before::default(), NOW_MS);
    assert_eq!(status["conditions"][0]["message"].as_str().unwrap().chars().count(), 8193);
}

// Invariant: PLAN-5
/// The coordinator can read `UpgradePlan`s, update their status and create events.
#[test]
fn rbac_rules_grant_only_the_permissions_that_the_coordinator_needs() {
    let rbac = include_str!("../../../../../deploy/kubernetes/rbac.yaml");
    let objects = serde_saphyr::from_str_multiple::<Value, Vec<Value>>(rbac).unwrap();
    let kinds: Vec<&str> = objects.iter().filter_map(|object| object["kind"].as_str()).collect();
    assert_eq!(
        kinds,
        ["ServiceAccount", "Secret", "ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"]
    );
    assert_eq!(
        objects[2]["rules"],
        json!([
            {"apiGroups": ["liftlock.dev"], "resources": ["upgradeplans"], "verbs": ["get", "list"]},
            {"apiGroups": ["liftlock.dev"], "resources": ["upgradeplans/status"], "verbs": ["update"]},
        ])
    );
    assert_eq!(objects[3]["roleRef"]["name"], objects[2]["metadata"]["name"]);
    let account = json!([{"kind": "ServiceAccount", "name": "liftlock-plans", "namespace": "kube-system"}]);
    assert_eq!(objects[3]["subjects"], account);
    let events = json!([{"apiGroups": [""], "resources": ["events"], "verbs": ["create"]}]);
    assert_eq!((&objects[4]["rules"], &objects[4]["metadata"]["namespace"]), (&events, &json!("default")));
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": objects[4]["metadata"]["name"]});
    assert_eq!((&objects[5]["roleRef"], &objects[5]["metadata"]["namespace"]), (&role, &json!("default")));
    assert_eq!(objects[5]["subjects"], account);
}

// Invariant: PLAN-3
#[tokio::test]
async fn upgrade_started_by_another_coordinator_is_not_started_again() {
    let mut follower = unconnected(Path::new("/nowhere"));
    let started = Status::of(
        &Acceptance::Started,
        Some(&rollout(v1::RolloutPhase::Running, "")),
        3,
        &Before::default(),
        NOW_MS,
    );
    let new = object(&json!({"toVersion": "v1.20.2"}));
    let with_status = Object::read(new.with_status(&started).unwrap()).unwrap();
    let acceptance = follower.accept(&with_status).await;
    assert_eq!(acceptance, Acceptance::StartedElsewhere);
    let status = status(&acceptance, None, &with_status.before, NOW_MS);
    assert_eq!(
        conditions(&status),
        [
            "Accepted True BegunElsewhere",
            "Progressing Unknown Unknown",
            "Succeeded Unknown Unknown",
            "Degraded Unknown Unknown",
            "Ready False Unknown",
            "Reconciling False Unknown",
            "Stalled False Unknown"
        ]
    );
    // If the object's spec has changed, or if the object was never accepted, the coordinator tries
    // to start the upgrade.
    let edited = Object { generation: 4, ..with_status.clone() };
    let tried =
        |acceptance| matches!(acceptance, Acceptance::Refused { rule, .. } if rule == "no-control-plane");
    assert!(tried(follower.accept(&edited).await));
    assert!(tried(follower.accept(&new).await));
}
