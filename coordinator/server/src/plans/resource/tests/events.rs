//! Tests that the coordinator creates one Kubernetes event for each change in the state of an
//! `UpgradePlan` object. Also tests that the coordinator continues if it cannot create an event.

use super::api_server::{ApiServer, refusal};
use super::conflicts::{autumn, follower};
use super::*;

#[tokio::test]
async fn each_change_of_state_creates_one_kubernetes_event() {
    let server = ApiServer::start(vec![autumn()]).await;
    let mut follower = follower(&server);
    for _ in 0..3 {
        follower.poll_once().await;
    }
    let events = server.state().events.clone();
    let [event] = events.as_slice() else { panic!("{events:?}") };
    let about = json!({
        "apiVersion": "liftlock.dev/v1", "kind": "UpgradePlan", "name": "autumn",
        "uid": "00000000-0000-4000-8000-000000000001",
    });
    assert_eq!(
        (&event["involvedObject"], &event["reason"], &event["type"]),
        (&about, &json!("NoControlPlane"), &json!("Warning"))
    );
    assert_eq!(event["message"], server.state().objects[0]["status"]["conditions"][0]["message"]);
    assert_eq!(event["metadata"]["namespace"], "default");
    // After a change of `metadata.generation`, the coordinator writes the status again. It creates
    // no event, because the reason of the `Ready` condition is unchanged.
    server.state().write("autumn", |object| object["metadata"]["generation"] = json!(4));
    follower.poll_once().await;
    assert_eq!(server.state().writes(), 2);
    assert_eq!(server.state().events.len(), 1);

    server.state().write("autumn", |object| {
        object["metadata"]["generation"] = json!(5);
        object["spec"]["toVersion"] = json!("newest");
    });
    for _ in 0..3 {
        follower.poll_once().await;
    }
    let reasons: Vec<_> = server.state().events.iter().map(|event| event["reason"].clone()).collect();
    assert_eq!(reasons, ["NoControlPlane", "Unreadable"]);
}

// Invariant: PLAN-5
/// The coordinator does not report the failure, and does not try again to create the event.
#[tokio::test]
async fn coordinator_ignores_a_failure_to_create_a_kubernetes_event() {
    let server = ApiServer::start(vec![autumn()]).await;
    server.state().faults.push_back(("POST", refusal("403 Forbidden", "", "events is forbidden")));
    let mut follower = follower(&server);
    let messages = follower.poll_once().await;
    assert!(messages.iter().all(|message| !message.contains("event")), "{messages:?}");
    follower.poll_once().await;
    let state = server.state();
    assert_eq!((state.writes(), state.events.len()), (1, 0));
}

/// An event is a warning if an operator must act, for example after a halt. An event's name and
/// message are shortened if they are too long.
#[test]
fn kubernetes_event_is_a_warning_if_an_operator_must_act() {
    let known = |phase, before: &Before| {
        let status = Status::of(&Acceptance::Started, Some(&rollout(phase, "w1: drain")), 3, before, NOW_MS);
        let summary = status.news(before).map(|news| (news.reason.to_owned(), news.is_warning));
        (summary, Before::read(Some(&serde_json::to_value(status).unwrap())))
    };
    let (summary, before) = known(v1::RolloutPhase::Running, &Before::default());
    assert_eq!(summary, Some(("Running".to_owned(), false)));
    let (summary, before) = known(v1::RolloutPhase::Running, &before);
    assert_eq!(summary, None, "progress of a node must not create an event");
    let (summary, before) = known(v1::RolloutPhase::Halted, &before);
    assert_eq!(summary, Some(("Halted".to_owned(), true)));
    assert_eq!(known(v1::RolloutPhase::Raised, &before).0, Some(("Raised".to_owned(), false)));

    let mut long = listed(&json!({"toVersion": "v1.20.2"}));
    long["metadata"]["name"] = json!(format!("{}-{}", "a".repeat(199), "b".repeat(50)));
    let refused = Acceptance::Refused { rule: "downgrade".to_owned(), why: "é".repeat(5000) };
    let status = Status::of(&refused, None, 3, &Before::default(), NOW_MS);
    let made = event::event(&Object::read(long).unwrap(), &status.news(&Before::default()).unwrap(), NOW_MS);
    let name = made["metadata"]["name"].as_str().unwrap();
    assert!(name.starts_with(&format!("{}.", "a".repeat(199))) && name.len() < 253, "{name}");
    assert_eq!(made["message"].as_str().unwrap().chars().count(), 1000);
    assert_eq!(made["lastTimestamp"], "2026-01-01T12:00:00Z");
}
