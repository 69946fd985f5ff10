//! Tests of what the client reads in a large cluster.

use super::*;
use crate::mirror::SMALL;

fn node_at(name: &str, version: u32) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": version.to_string(), "labels": {"a": "", "b": "c"}}})
}

/// Enough Nodes for a copy, at version 10.
fn many() -> Answer {
    list(&(0..=SMALL).map(|number| node_at(&format!("w{number}"), 1)).collect::<Vec<_>>())
}

/// The answer to the list of one object.
fn now_at(version: u32) -> Answer {
    ok(json!({"metadata": {"resourceVersion": version.to_string()}, "items": []}))
}

fn bookmark(version: u32) -> Answer {
    events(&[("BOOKMARK", node_at("", version))])
}

/// A client that has read [`many`] Nodes, and then gets these answers.
async fn with_copy(answers: impl IntoIterator<Item = Answer>) -> (Server, RealKube) {
    let server = Server::of_admin([many()].into_iter().chain(answers)).await;
    let kube = server.kube();
    kube.nodes().await.unwrap();
    (server, kube)
}

#[tokio::test]
async fn second_read_watches_until_it_has_reached_the_current_version() {
    let mut cordoned = node_at("w1", 13);
    cordoned["spec"] = json!({"unschedulable": true});
    let first = events(&[("ADDED", node_at("a", 11)), ("DELETED", node_at("w0", 12))]);
    let (server, kube) =
        with_copy([now_at(20), first, events(&[("MODIFIED", cordoned)]), bookmark(20), now_at(20)]).await;
    let nodes = kube.nodes().await.unwrap();
    assert_eq!((nodes.len(), nodes[0].name.as_str(), nodes[1].name.as_str()), (SMALL + 1, "a", "w1"));
    assert!(nodes[1].unschedulable);
    assert_eq!(json!(nodes[1].labels), json!({"a": "", "b": "c"}));
    assert!(server.asked()[4].line.contains("&resourceVersion=13&"));
    assert_eq!(kube.mark_not_raised(&BTreeSet::new()).await.unwrap(), Marked::default());
    assert_eq!(server.asked()[5].line, "GET /api/v1/nodes?limit=1");
}

// Invariant: SIZE-6
#[tokio::test]
async fn copy_is_never_used_unless_it_is_proven_current() {
    let expired = events(&[("ERROR", json!({"kind": "Status", "code": 410, "metadata": {}}))]);
    for answers in [
        vec![now_at(20), expired],
        vec![now_at(20), refusal(410, "too old")],
        vec![now_at(20), HANG_UP],
        vec![now_at(20), ok("{\"type\": \"MODI")],
        vec![now_at(20), bookmark(19), ok(""), ok(""), ok("")],
        vec![now_at(9)],
        vec![refusal(503, "starting")],
    ] {
        let (_server, kube) = with_copy(answers.iter().cloned().chain([list(&[node_at("new", 1)])])).await;
        assert_eq!(kube.nodes().await.unwrap().len(), 1, "{answers:?}");
        let (_server, kube) = with_copy(answers.clone()).await;
        assert!(kube.nodes().await.is_err(), "{answers:?}");
    }
}

#[tokio::test]
async fn server_without_bookmarks_delays_only_one_read() {
    let (_server, kube) = with_copy([now_at(20), ok(""), ok(""), ok(""), ok(""), many(), list(&[])]).await;
    kube.nodes().await.unwrap();
    assert_eq!(kube.nodes().await.unwrap(), []);
}

#[tokio::test]
async fn reads_share_only_a_proof_that_began_after_them() {
    let (server, kube) = with_copy([now_at(10), now_at(11), events(&[("DELETED", node_at("w0", 11))])]).await;
    // `kube.nodes()` first looks for a file on another thread, so its reads begin in any order.
    let read = async || kube.collections.nodes(|_| Some(())).await.ok();
    let (first, second, third) = futures::join!(read(), read(), read());
    assert_eq!([first, second, third].map(|nodes| nodes.unwrap().len()), [SMALL + 1, SMALL, SMALL]);
    assert_eq!(server.asked().len(), 4);
}

#[tokio::test]
async fn idle_agent_drops_its_copy_and_stops_asking() {
    let (server, kube) = with_copy(vec![now_at(10); 40]).await;
    // The clock stands still during a blocking task, so no request runs into its time limit.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv());
    tokio::time::pause();
    let with_copy = Arc::strong_count(&kube.admin);
    while Arc::strong_count(&kube.admin) == with_copy {
        assert!(server.asked().len() < 40, "the upkeep does not end");
        tokio::time::advance(Duration::from_millis(10)).await;
    }
    assert_eq!(server.asked().len(), 1 + 20);
    assert_eq!(kube.nodes().await.unwrap(), []);
}

#[tokio::test]
async fn search_for_a_node_ends_at_the_first_match() {
    let server = Server::start([page("x", &[node_at("w1", 1)]), page("y", &[node_at("w2", 1)])]).await;
    assert!(server.kube().any_node(&|node| node.name == "w2").await.unwrap());
    assert_eq!(server.asked().len(), 2);
}

#[tokio::test]
async fn all_services_are_listed_only_if_the_server_cannot_select_their_type() {
    let services = list(&["LoadBalancer", "ClusterIP"].map(|kind| json!({"spec": {"type": kind}})));
    let server = Server::start([refusal(400, "field label not supported"), services]).await;
    assert_eq!(server.kube().balanced_services().await.unwrap().len(), 1);
    let selects: Vec<bool> = server.asked().iter().map(|asked| asked.line.contains("spec.type")).collect();
    assert_eq!(selects, [true, false]);
}

#[tokio::test]
async fn large_daemon_set_is_described_by_its_pod_on_the_node() {
    let owner = json!({"kind": "DaemonSet", "name": "proxy", "controller": true});
    let pod = json!({"metadata": {"namespace": "a", "ownerReferences": [owner]}, "spec": {"nodeName": "w1"}});
    let server =
        Server::of_admin([list(&[pod]), ok(json!({"status": {"desiredNumberScheduled": 5000}}))]).await;
    let wanted = DescribeReplicas { node: "w1".to_owned(), workloads: Vec::new() };
    let [set] = server.kube().replicas(&wanted).await.unwrap().workloads.try_into().unwrap();
    assert_eq!((set.wanted, set.pods.len()), (Some(5000), 1));
}

#[tokio::test]
async fn workloads_of_an_operator_share_one_read_of_their_namespace() {
    let pod = |owner: &str| {
        let owner = json!({"kind": "Database", "name": owner, "controller": true});
        json!({"metadata": {"namespace": "a", "ownerReferences": [owner]}})
    };
    let server = Server::of_admin([list(&["x", "y"].map(pod)), list(&["x", "x", "y", "z"].map(pod))]).await;
    let wanted = DescribeReplicas { node: "w1".to_owned(), workloads: Vec::new() };
    let [x, y] = server.kube().replicas(&wanted).await.unwrap().workloads.try_into().unwrap();
    assert_eq!((x.pods.len(), y.pods.len(), server.asked().len()), (2, 1, 2));
}
