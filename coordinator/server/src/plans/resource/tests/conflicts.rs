//! Tests of what happens if another program also writes to the coordinator's `UpgradePlan` object,
//! or if the API server refuses requests. The coordinator must neither lose an update nor retry one
//! forever.

use super::api_server::{ApiServer, refusal};
use super::*;

pub(super) fn follower(server: &ApiServer) -> ResourceFollower {
    unconnected(&server.kubeconfig)
}

pub(super) fn autumn() -> Value {
    listed(&json!({"toVersion": "v1.20.2"}))
}

/// The status that a coordinator writes to an `UpgradePlan` object while the object's rollout is
/// running.
fn running() -> Value {
    status(&Acceptance::Started, Some(&rollout(v1::RolloutPhase::Running, "")), &Before::default(), NOW_MS)
}

async fn pass(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

fn accepted(server: &ApiServer) -> Value {
    server.state().objects[0]["status"]["conditions"][0]["reason"].clone()
}

// Invariant: PLAN-7
/// The second attempt keeps the changes that another client has made to the object.
#[tokio::test]
async fn status_update_is_retried_after_a_conflict() {
    let server = ApiServer::start(vec![autumn()]).await;
    server.state().faults.push_back(("PUT", refusal("409 Conflict", "", "the object has been modified")));
    let mut follower = follower(&server);
    follower.poll_once().await;
    assert_eq!(accepted(&server), Value::Null);
    server.state().write("autumn", |object| object["metadata"]["labels"] = json!({"team": "platform"}));
    follower.poll_once().await;
    assert_eq!((accepted(&server), server.state().writes()), (json!("NoControlPlane"), 2));
    assert_eq!(server.state().objects[0]["metadata"]["labels"], json!({"team": "platform"}));
    follower.poll_once().await;
    assert_eq!(server.state().writes(), 2, "the status was already written");
}

#[tokio::test]
async fn coordinator_ignores_a_failed_status_update_if_the_object_was_deleted() {
    let server = ApiServer::start(vec![autumn()]).await;
    server.state().faults.push_back(("PUT", refusal("404 Not Found", "", "not found")));
    let mut follower = follower(&server);
    let messages = follower.poll_once().await;
    assert!(messages.iter().all(|message| !message.contains("cannot be written")), "{messages:?}");
    server.state().objects.clear();
    assert!(follower.poll_once().await.is_empty());
    assert_eq!(server.state().writes(), 1);
}

// Invariant: PLAN-7
#[tokio::test]
async fn coordinator_obeys_the_retry_after_header_of_the_api_server() {
    for (method, status) in [("PUT", "429 Too Many Requests"), ("GET", "503 Service Unavailable")] {
        let server = ApiServer::start(vec![autumn()]).await;
        server.state().faults.push_back((method, refusal(status, "retry-after: 30\r\n", "later")));
        let mut follower = follower(&server);
        follower.poll_once().await;
        let asked = server.state().asked.len();
        follower.poll_once().await;
        assert_eq!(server.state().asked.len(), asked, "{status}");
        pass(Duration::from_secs(31)).await;
        follower.poll_once().await;
        assert_eq!(accepted(&server), "NoControlPlane", "{status}");
    }
    let server = ApiServer::start(vec![autumn()]).await;
    let headers = ["retry-after: soon\r\n", "", "retry-after: 0\r\n"];
    for header in headers {
        server.state().faults.push_back(("PUT", refusal("503 Service Unavailable", header, "later")));
    }
    let mut follower = follower(&server);
    for _ in 0..=headers.len() {
        follower.poll_once().await;
    }
    assert_eq!((accepted(&server), server.state().writes()), (json!("NoControlPlane"), 4));
}

// Invariant: PLAN-7
#[tokio::test]
async fn status_is_written_only_once_even_if_the_api_server_returns_a_stale_list() {
    let server = ApiServer::start(vec![autumn()]).await;
    let mut follower = follower(&server);
    follower.poll_once().await;
    server.state().behind = Some(vec![autumn()]);
    for _ in 0..5 {
        follower.poll_once().await;
    }
    assert_eq!((accepted(&server), server.state().writes()), (json!("NoControlPlane"), 1));
}

// Invariant: PLAN-7
#[tokio::test]
async fn coordinator_does_not_keep_overwriting_the_status_written_by_another_coordinator() {
    let server = ApiServer::start(vec![autumn()]).await;
    server.state().write("autumn", |object| object["status"] = running());
    let mut stale = follower(&server);
    stale.poll_once().await;
    assert_eq!(accepted(&server), "BegunElsewhere", "no other coordinator may know about it");
    for _ in 0..5 {
        // The other coordinator writes its status again.
        server.state().write("autumn", |object| object["status"] = running());
        let messages = stale.poll_once().await;
        assert!(messages.iter().any(|message| message.contains("keeps changing the status")), "{messages:?}");
        pass(WRITE_AGAIN * 2).await;
    }
    assert_eq!((accepted(&server), server.state().writes()), (json!("Begun"), 1));
    // After the rollout has ended, this coordinator still does not overwrite the other
    // coordinator's status.
    let mut raised = rollout(v1::RolloutPhase::Raised, "");
    raised.ended_at_ms = NOW_MS;
    let raised = status(&Acceptance::Started, Some(&raised), &Before::default(), NOW_MS);
    server.state().write("autumn", |object| object["status"] = raised);
    assert!(stale.poll_once().await.is_empty());
    assert_eq!(server.state().writes(), 1);
}

// Invariant: PLAN-7
#[tokio::test]
async fn coordinator_restores_an_overwritten_status_at_most_once_a_minute() {
    let server = ApiServer::start(vec![autumn()]).await;
    let mut follower = follower(&server);
    follower.poll_once().await;
    for minute in 1..4 {
        for _ in 0..5 {
            server.state().write("autumn", |object| object["status"]["conditions"] = json!([]));
            let messages = follower.poll_once().await;
            assert!(
                messages.iter().any(|message| message.contains("keeps changing the status")),
                "{messages:?}"
            );
        }
        assert_eq!(server.state().writes(), minute);
        pass(WRITE_AGAIN).await;
        follower.poll_once().await;
        assert_eq!((accepted(&server), server.state().writes()), (json!("NoControlPlane"), minute + 1));
    }
    // When the object's generation changes, the coordinator writes the status without waiting.
    server.state().write("autumn", |object| object["metadata"]["generation"] = json!(4));
    follower.poll_once().await;
    assert_eq!((accepted(&server), server.state().writes()), (json!("NoControlPlane"), 5));
}
