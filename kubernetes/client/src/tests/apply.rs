//! Tests how objects of any kind are read and changed.

use liftlock_agent_host::objects::{Applied, ObjectName, Objects, Resource};

use super::*;

const SERVED: &str = "{\"kind\": \"APIResourceList\", \"groupVersion\": \"apps/v1\", \"resources\": [\
                      {\"name\": \"deployments/scale\", \"namespaced\": true, \"kind\": \"Deployment\"},\
                      {\"name\": \"deployments\", \"namespaced\": true, \"kind\": \"Deployment\"}]}";

/// The API path of the Deployment `kube-system/dns`.
const DNS: &str = "/apis/apps/v1/namespaces/kube-system/deployments/dns";

fn dns() -> ObjectName {
    ObjectName {
        api_version: "apps/v1".to_owned(),
        kind: "Deployment".to_owned(),
        namespace: "kube-system".to_owned(),
        name: "dns".to_owned(),
    }
}

fn deployments() -> Resource {
    Resource { group: "/apis/apps/v1".to_owned(), plural: "deployments".to_owned(), namespaced: true }
}

#[tokio::test]
async fn api_path_is_found_by_api_version_and_kind() {
    let unknown = (404, "404 page not found".to_owned());
    let server = Server::of_admin([ok(SERVED), ok(SERVED), refusal(404, "no"), unknown]).await;
    let kube = server.kube();
    assert_eq!(kube.resource("apps/v1", "Deployment").await.unwrap(), Some(deployments()));
    assert_eq!(kube.resource("apps/v1", "Scale").await.unwrap(), None);
    assert_eq!(kube.resource("example.com/v1", "Widget").await.unwrap(), None);
    assert_eq!(kube.resource("v1", "Widget").await.unwrap(), None);
    let asked = server.asked();
    assert_eq!((&*asked[0].line, &*asked[3].line), ("GET /apis/apps/v1", "GET /api/v1"));
}

#[tokio::test]
async fn server_side_apply_sends_the_field_manager_and_the_dry_run_flag() {
    let conflict = refusal(409, "Apply failed with 1 conflict");
    let server = Server::of_admin([ok(json!({"a": 1})), conflict]).await;
    let kube = server.kube();
    let object = json!({"kind": "Deployment"});
    let dry = kube.try_apply(&deployments(), &dns(), &object, false).await.unwrap();
    assert_eq!(dry, Applied::Is(json!({"a": 1})));
    let applied = kube.apply(&permit(), &deployments(), &dns(), &object, true).await.unwrap();
    assert!(matches!(applied, Applied::Refused { code: 409, .. }), "{applied:?}");
    let asked = server.asked();
    let patch = format!("PATCH {DNS}?fieldManager=liftlock");
    assert_eq!(asked[0].line, format!("{patch}&force=false&dryRun=All"));
    assert_eq!(asked[1].line, format!("{patch}&force=true"));
}

// Invariant: ADDON-1
#[tokio::test]
async fn delete_request_contains_the_uid_of_the_object() {
    let server = Server::of_admin([ok("{}")]).await;
    server.kube().delete(&permit(), &deployments(), &dns(), "u1").await.unwrap();
    let asked = server.asked();
    assert_eq!(asked[0].json()["preconditions"]["uid"], "u1");
    assert_eq!(asked[0].line, format!("DELETE {DNS}"));
}

#[tokio::test]
async fn replacing_an_object_returns_false_if_the_object_does_not_exist() {
    let server = Server::of_admin([ok("{}"), refusal(404, "no")]).await;
    let (kube, object) = (server.kube(), json!({"spec": {"replicas": 2}}));
    assert!(kube.replace(&permit(), &deployments(), &dns(), &object).await.unwrap());
    assert!(!kube.replace(&permit(), &deployments(), &dns(), &object).await.unwrap());
    let asked = server.asked();
    assert_eq!(asked[0].line, format!("PUT {DNS}"));
    assert_eq!(asked[0].json(), object);
}
