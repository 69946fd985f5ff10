//! The coordinator watches the `UpgradePlan` objects in the cluster, and applies them.

use std::fs;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use liftlock_fleet::{Fleet, Terms};
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::{Cluster, Shape};
use liftlock_standin::fault::{Fault, Point};
use liftlock_standin::objects::Key;
use serde_json::Value;

use crate::{
    LIMIT, Printed, TO, appliers, ends, events, pause_at, raised, reached, restart_coordinator, run, status,
    until_status,
};

const ACCEPTS_OUTAGE: &str = "{accepted: [api-outage]}";

/// Creates or changes an `UpgradePlan` object, as Argo CD and Flux do.
fn deliver(fleet: &Fleet, name: &str, version: &str, policy: &str) {
    deliver_with(fleet, name, version, &format!("policy: {policy}"));
}

fn deliver_with(fleet: &Fleet, name: &str, version: &str, more: &str) {
    let manifest = format!(
        "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nmetadata:\n  name: {name}\n  labels: {{team: platform}}\nspec:\n  \
         toVersion: {version}\n  {more}\n"
    );
    fleet.cluster.apply(&manifest).unwrap();
}

fn key(name: &str) -> Key {
    Key::new("upgradeplans", "", name)
}

fn object(fleet: &Fleet, name: &str) -> Value {
    fleet.cluster.objects.get(&key(name)).unwrap_or_default()
}

/// A condition's status, reason and message.
fn condition(object: &Value, kind: &str) -> Option<(String, String, String)> {
    let conditions = object.pointer("/status/conditions")?.as_array()?;
    let found = conditions.iter().find(|condition| condition["type"] == kind)?;
    let text = |field: &str| found[field].as_str().map(str::to_owned);
    Some((text("status")?, text("reason")?, text("message")?))
}

/// Waits until the `UpgradePlan` object `name` has the condition `kind`, with the status `is` and
/// the reason `reason`. The condition must describe the object's current spec. Returns the
/// condition's message.
async fn until(fleet: &Fleet, name: &str, kind: &str, is: &str, reason: &str) -> String {
    let what = format!("upgradeplan {name} to have the condition {kind}={is} ({reason})");
    let so = |object: &Value| {
        let present = object.pointer("/status/observedGeneration") == object.pointer("/metadata/generation");
        let condition = condition(object, kind).filter(|(status, why, _)| status == is && why == reason);
        condition.filter(|_| present).map(|(_, _, message)| message)
    };
    let waited = fleet.cluster.wait_for(&what, LIMIT, |_| so(&object(fleet, name)).is_some()).await;
    match waited {
        Ok(()) => so(&object(fleet, name)).unwrap_or_default(),
        Err(error) => panic!("{error:#}\n{:#}\n{}", object(fleet, name), fleet.end_of_logs()),
    }
}

/// Returns the `reason` field of each Kubernetes Event about the object `name`, oldest Event first.
fn reasons(fleet: &Fleet, name: &str) -> Vec<String> {
    let events = fleet.cluster.objects.list("events", Some("default"));
    let about = events.into_iter().filter(|event| event["involvedObject"]["name"] == name);
    about.map(|event| event["reason"].as_str().unwrap().to_owned()).collect()
}

async fn start() -> Fleet {
    let terms = Terms { follow_objects: true, ..Terms::default() };
    Fleet::start_on(&Shape::new(1, 2), terms).await.unwrap()
}

/// Creates the `UpgradePlan` object `autumn`. Then waits until an injected fault pauses the upgrade
/// of the first node.
async fn begin(fleet: &Fleet) -> Fault {
    let fault = pause_at(fleet, "cp1", &Point::KubeadmImagePull);
    deliver(fleet, "autumn", "v1.31.2", ACCEPTS_OUTAGE);
    reached(fleet, &fault).await;
    fault
}

// Invariant: PLAN-3
#[tokio::test]
async fn upgradeplan_is_applied_once_and_its_conditions_show_the_progress() {
    let mut fleet = start().await;
    deliver(&fleet, "autumn", "v1.31.2", "{}");
    let why = until(&fleet, "autumn", "Accepted", "False", "ApiOutage").await;
    assert!(why.starts_with("api-outage: "), "{why}");
    until_status(&fleet, "the object `autumn` is refused. Cause: api-outage: ", true).await;
    deliver(&fleet, "back", "v1.29.0", ACCEPTS_OUTAGE);
    until(&fleet, "back", "Accepted", "False", "Downgrade").await;
    // An unknown field is refused, not silently dropped.
    deliver(&fleet, "misspelt", "v1.31.2", "{acepted: [api-outage]}");
    let why = until(&fleet, "misspelt", "Accepted", "False", "Unreadable").await;
    assert!(why.starts_with("spec.policy.acepted: unknown field; known fields: "), "{why}");
    assert!(appliers(&fleet).await.is_empty());

    let fault = begin(&fleet).await;
    until(&fleet, "autumn", "Progressing", "True", "Running").await;
    // The current rollout belongs to the `UpgradePlan` named `autumn`. A second `UpgradePlan` must
    // wait until this rollout ends, even if it has the same target version. If the policy of
    // `autumn` is edited, `autumn` must report `Waiting` too.
    deliver(&fleet, "same", "v1.31.2", ACCEPTS_OUTAGE);
    let why = until(&fleet, "same", "Accepted", "Unknown", "Waiting").await;
    assert!(why.starts_with("the active rollout (plan p-"), "{why}");
    deliver(&fleet, "autumn", "v1.31.2", "{}");
    until(&fleet, "autumn", "Accepted", "Unknown", "Waiting").await;
    deliver(&fleet, "autumn", "v1.31.2", ACCEPTS_OUTAGE);
    until(&fleet, "autumn", "Accepted", "True", "Begun").await;

    restart_coordinator(&mut fleet).await;
    until_status(&fleet, "the object `back` is refused. Cause: downgrade: ", true).await;
    fault.disarm().unwrap();
    // The cluster has only one API server, which restarts during the upgrade. The coordinator then
    // reconnects to it.
    let rollout = raised(&fleet, TO).await;
    assert_eq!(rollout.started_by, "upgradeplan:autumn");
    until(&fleet, "autumn", "Succeeded", "True", "Raised").await;
    let status = object(&fleet, "autumn")["status"].take();
    assert_eq!(status["planId"], rollout.plan.unwrap().id);
    assert_eq!((&status["nodes"]["total"], &status["nodes"]["raised"]), (&3.into(), &3.into()));
    until(&fleet, "same", "Accepted", "True", "AlreadyThere").await;
    until(&fleet, "same", "Succeeded", "True", "Raised").await;
    until(&fleet, "back", "Accepted", "False", "Downgrade").await;
    assert_eq!(appliers(&fleet).await, ["upgradeplan:autumn"]);
    let has_last_events = |_: &Cluster| {
        let last = |name: &str| reasons(&fleet, name).pop();
        let last_reasons = [last("autumn"), last("back"), last("same")];
        last_reasons == ["Raised", "Downgrade", "Raised"].map(|reason| Some(reason.to_owned()))
    };
    fleet.cluster.wait_for("the last event of each object", LIMIT, has_last_events).await.unwrap();
    for name in ["autumn", "back", "same", "misspelt"] {
        let recorded = reasons(&fleet, name);
        assert!(
            recorded.windows(2).all(|two| two[0] != two[1]),
            "two events in a row have the same reason: {recorded:?}"
        );
    }
    assert_eq!(reasons(&fleet, "misspelt").first().map(String::as_str), Some("Unreadable"));
}

#[tokio::test]
async fn maintenance_window_added_to_a_running_upgradeplan_takes_effect_at_once() {
    let fleet = start().await;
    let fault = begin(&fleet).await;
    until(&fleet, "autumn", "Reconciling", "True", "Running").await;
    let day =
        (Timestamp::now() + SignedDuration::from_hours(48)).to_zoned_datetime(TimeZone::UTC).strftime("%a");
    let day = day.to_string().to_lowercase();
    let shut = format!(
        "policy: {ACCEPTS_OUTAGE}\n  windows: [{{days: [{day}], from: \"02:00\", to: \"06:00\", timeZone: UTC}}]"
    );
    // The `UpgradePlan` named `autumn` has started the rollout. A second `UpgradePlan`, named
    // `same`, must not change this rollout's maintenance windows.
    deliver_with(&fleet, "same", "v1.31.2", &shut);
    until(&fleet, "same", "Accepted", "Unknown", "Waiting").await;
    assert!(events(&fleet, "edited").await.is_empty());
    deliver_with(&fleet, "autumn", "v1.31.2", &format!("{shut}\n  workers: {{failureBudget: 1}}"));
    let why = until(&fleet, "autumn", "Accepted", "Unknown", "Waiting").await;
    why.must_contain(&["spec.workers.failureBudget"]);

    deliver_with(&fleet, "autumn", "v1.31.2", &shut);
    until(&fleet, "autumn", "Accepted", "True", "Begun").await;
    fleet.cluster.objects.remove(&key("same"));
    fault.disarm().unwrap();
    until_status(&fleet, "waits for the maintenance window", true).await;
    let edits = events(&fleet, "edited").await;
    assert_eq!(edits.iter().map(|edit| edit.operator.as_str()).collect::<Vec<_>>(), ["upgradeplan:autumn"]);
    deliver(&fleet, "autumn", "v1.31.2", ACCEPTS_OUTAGE);
    until(&fleet, "autumn", "Ready", "True", "Raised").await;
    assert_eq!(appliers(&fleet).await, ["upgradeplan:autumn"]);
}

// Invariant: PLAN-3
#[tokio::test]
async fn rollout_continues_after_its_upgradeplan_object_is_deleted() {
    let fleet = start().await;
    let fault = begin(&fleet).await;
    until(&fleet, "autumn", "Accepted", "True", "Begun").await;
    fleet.cluster.objects.remove(&key("autumn"));
    deliver(&fleet, "winter", "v1.31.2", ACCEPTS_OUTAGE);
    until(&fleet, "winter", "Accepted", "Unknown", "Waiting").await;
    fleet.cluster.objects.remove(&key("winter"));
    status(&fleet).await.must_contain(&["running"]);
    run(&fleet, &["abort"]).await;
    fault.disarm().unwrap();
    ends(&fleet, RolloutPhase::Aborted).await;
    let nodes = fleet.nodes();
    fleet.operator().await.unwrap().wait_for_facts(&nodes, LIMIT).await.unwrap();

    deliver(&fleet, "autumn", "v1.31.2", ACCEPTS_OUTAGE);
    until(&fleet, "autumn", "Succeeded", "True", "Raised").await;
    assert_eq!(appliers(&fleet).await, ["upgradeplan:autumn", "upgradeplan:autumn"]);
}

// Invariant: PLAN-5
#[tokio::test]
async fn failure_to_write_the_status_of_an_upgradeplan_is_reported_only_once() {
    let fleet = start().await;
    let role = Key::new("clusterroles", "", "liftlock-plans");
    let granted = fleet.cluster.objects.get(&role).unwrap();
    fleet.cluster.objects.update(&role, |role| {
        role["rules"].as_array_mut().unwrap().retain(|rule| rule["resources"][0] != "upgradeplans/status");
    });
    let fault = begin(&fleet).await;
    let message = "the status of the UpgradePlan `autumn` cannot be written";
    until_status(&fleet, message, true).await;
    status(&fleet).await.must_contain(&["upgradeplans/status"]);
    run(&fleet, &["abort"]).await;
    fault.disarm().unwrap();
    ends(&fleet, RolloutPhase::Aborted).await;

    fleet.cluster.objects.put(&role, granted);
    until(&fleet, "autumn", "Succeeded", "False", "Aborted").await;
    let log = fleet.log_of("coordinator");
    assert_eq!(log.matches(message).count(), 1, "{log}");
    assert_eq!(appliers(&fleet).await, ["upgradeplan:autumn"]);

    // Remove the coordinator's permission to list `UpgradePlan` objects. It then cannot watch them,
    // and `liftlock status` must report this.
    fleet.cluster.objects.remove(&role);
    until_status(&fleet, "the API server answered: upgradeplans.liftlock.dev is forbidden: ", true).await;
    // A kubeconfig that others may read is refused.
    let kubeconfig = fleet.plans_kubeconfig();
    fs::set_permissions(&kubeconfig, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    until_status(&fleet, "chmod 0600", true).await;
}
