//! Tests against a small HTTP server that returns recorded answers of API servers.

mod apply;
mod large;

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Mutex;

use camino::Utf8PathBuf;
use liftlock_agent_host::lease::Lease;
use liftlock_agent_linux::system::{RealClock, RealFiles};
use liftlock_proto::name::FencingToken;
use liftlock_testing::recorded;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const LIMIT: Duration = Duration::from_secs(20);

/// A short time limit, for tests that expect a timeout.
const SHORT: Duration = Duration::from_millis(300);

/// A temporary folder that holds a node's file system.
struct NodeFolder(TempDir);

impl NodeFolder {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn layout(&self) -> Layout {
        let root = Utf8PathBuf::from_path_buf(self.0.path().canonicalize().unwrap()).unwrap();
        Layout { state_dir: root.join("state"), root }
    }

    #[expect(clippy::disallowed_methods, reason = "tests create their own files")]
    fn put(&self, path: &str, content: &str) {
        let path = self.layout().at(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
}

/// A permit whose lease never expires.
fn permit() -> Permit {
    Lease::new(FencingToken(1), Duration::MAX).permit(&RealClock).unwrap()
}

/// The status and body of an answer.
type Answer = (u16, String);

/// Makes the test server close the connection without an answer.
const HANG_UP: Answer = (0, String::new());

fn ok(body: impl Display) -> Answer {
    (200, body.to_string())
}

/// The answer of an API server that refuses a request.
fn refusal(code: u16, message: &str) -> Answer {
    let status = json!({"kind": "Status", "status": "Failure", "code": code, "message": message});
    (code, status.to_string())
}

/// Parses recorded output of `curl -i` into an HTTP status code and a body.
fn replay(recorded: &str) -> Answer {
    let (head, body) = recorded.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// Makes an answer that contains a list of API objects, or one page of such a list. `next` is the
/// `continue` token for the next page. On the last page, `next` is empty.
fn page(next: &str, items: &[Value]) -> Answer {
    ok(json!({"metadata": {"resourceVersion": "10", "continue": next}, "items": items}))
}

fn list(items: &[Value]) -> Answer {
    page("", items)
}

/// Builds the response to a watch request. Each item of `events` is an event's type and its object.
fn events(events: &[(&str, Value)]) -> Answer {
    let line = |(kind, object): &(&str, Value)| format!("{}\n", json!({"type": kind, "object": object}));
    ok(events.iter().map(line).collect::<String>())
}

/// A request to the server.
#[derive(Debug, Clone, Default)]
struct Asked {
    /// The method and the path: `PATCH /api/v1/nodes/w1`
    line: String,
    /// The bearer token.
    token: String,
    body: String,
}

impl Asked {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

/// A server that returns its answers in order. After the last one it returns 500.
struct Server {
    asked: Arc<Mutex<Vec<Asked>>>,
    folder: NodeFolder,
    address: String,
}

impl Server {
    async fn start(answers: impl IntoIterator<Item = Answer>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let answers = Arc::new(Mutex::new(answers.into_iter().collect::<VecDeque<_>>()));
        let log = Arc::clone(&asked);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&answers), Arc::clone(&log)));
            }
        });
        let server = Self { asked, folder: NodeFolder::new(), address };
        server.put("kubelet.conf", "first");
        server
    }

    /// Starts a server, and gives the test node an admin.conf that points to this server.
    async fn of_admin(answers: impl IntoIterator<Item = Answer>) -> Self {
        let server = Self::start(answers).await;
        server.put("admin.conf", "admin");
        server
    }

    /// Writes a kubeconfig with this token.
    fn put(&self, name: &str, token: &str) {
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
            "clusters": [{"name": "k", "cluster": {"server": format!("http://{}", self.address)}}],
            "users": [{"name": "u", "user": {"token": token}}],
        });
        self.folder.put(&format!("etc/kubernetes/{name}"), &kubeconfig.to_string());
    }

    fn kube(&self) -> RealKube {
        let layout = self.folder.layout();
        RealKube::new("w1".parse().unwrap(), layout.clone(), Arc::new(RealFiles::new(layout)))
    }

    fn asked(&self) -> Vec<Asked> {
        self.asked.lock().unwrap().clone()
    }

    /// The tokens of all requests so far.
    fn tokens(&self) -> Vec<String> {
        self.asked().into_iter().map(|asked| asked.token).collect()
    }
}

async fn serve(mut stream: TcpStream, answers: Arc<Mutex<VecDeque<Answer>>>, log: Arc<Mutex<Vec<Asked>>>) {
    let (read, mut write) = stream.split();
    let mut read = BufReader::new(read);
    loop {
        let (mut asked, mut first, mut length) = (Asked::default(), String::new(), 0);
        if read.read_line(&mut first).await.unwrap_or(0) == 0 {
            return;
        }
        asked.line = first.trim().trim_end_matches(" HTTP/1.1").to_owned();
        loop {
            let mut line = String::new();
            read.read_line(&mut line).await.unwrap();
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            if let Some(value) = line.strip_prefix("authorization: Bearer ") {
                asked.token = value.trim().to_owned();
            }
            if line.trim().is_empty() {
                break;
            }
        }
        let mut body = vec![0; length];
        read.read_exact(&mut body).await.unwrap();
        asked.body = String::from_utf8(body).unwrap();
        log.lock().unwrap().push(asked);
        let next = answers.lock().unwrap().pop_front();
        let (status, body) = next.unwrap_or_else(|| (500, "{}".to_owned()));
        if status == HANG_UP.0 {
            return;
        }
        let head = format!(
            "HTTP/1.1 {status} x\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        write.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
    }
}

fn app() -> PodState {
    let [namespace, name, uid] = ["default", "app", "u1"].map(str::to_owned);
    PodState { namespace, name, uid, ..PodState::default() }
}

async fn evict(answers: impl IntoIterator<Item = Answer>) -> (HostResult<Eviction>, Vec<Asked>) {
    let server = Server::start(answers).await;
    let eviction = server.kube().evict(&permit(), &app()).await;
    (eviction, server.asked())
}

#[tokio::test]
async fn agent_asks_the_kubelet_for_its_pods_through_the_api_server() {
    let pod = json!({
        "metadata": {
            "name": "etcd-w1", "namespace": "kube-system", "uid": "0b5f",
            "annotations": {"kubernetes.io/config.hash": "0b5f", "kubernetes.io/config.source": "file"},
        },
        "spec": {}, "status": {"phase": "Running"},
    });
    let server = Server::of_admin([list(&[pod])]).await;
    let pods = server.kube().pods_of_kubelet().await.unwrap();
    assert_eq!(server.asked()[0].line, "GET /api/v1/nodes/w1/proxy/pods");
    assert_eq!(server.tokens(), ["admin"]);
    let [PodState { name, uid, mirror, .. }] = pods.as_slice() else { panic!("{pods:?}") };
    assert_eq!((name.as_str(), uid.as_str(), *mirror), ("etcd-w1", "0b5f", false));
}

#[tokio::test]
async fn uid_and_container_names_of_a_static_pod_are_read_from_its_mirror_pod() {
    let pods: Value = serde_json::from_str(recorded!("api/pods-kube-system")).unwrap();
    let pod = |prefix: &str| {
        let is_named = |pod: &&Value| pod["metadata"]["name"].as_str().unwrap().starts_with(prefix);
        pods["items"].as_array().unwrap().iter().find(is_named).unwrap().clone()
    };
    let (running, mut pending) = (pod("etcd-cp1"), pod("etcd-cp1"));
    pending["status"] = json!({"phase": "Pending"});
    let answers = [&running, &pending, &pod("kube-proxy")].map(ok);
    let server = Server::start(answers.into_iter().chain([replay(recorded!("api/pod-gone"))])).await;
    let kube = server.kube();
    let mirror = kube.mirror_pod("etcd-cp1").await.unwrap().unwrap();
    assert_eq!(mirror.static_uid, running["metadata"]["annotations"]["kubernetes.io/config.hash"]);
    assert_eq!(mirror.containers, ["etcd"]);
    assert!(mirror.seen_by_kubelet && !mirror.pending);
    let new = kube.mirror_pod("etcd-cp1").await.unwrap().unwrap();
    assert!(new.pending && !new.seen_by_kubelet);
    assert_eq!(kube.mirror_pod("kube-proxy").await.unwrap(), None, "an ordinary pod");
    assert_eq!(kube.mirror_pod("gone").await.unwrap(), None);
}

// Invariant: NODE-9
#[tokio::test]
async fn status_patch_for_a_mirror_pod_sends_the_resource_version_and_tolerates_a_conflict() {
    let pod = MirrorPod {
        name: "etcd-w1".to_owned(),
        resource_version: "7".to_owned(),
        static_uid: "0b5f".to_owned(),
        containers: vec!["etcd".to_owned()],
        pending: true,
        seen_by_kubelet: false,
    };
    let server = Server::start([refusal(409, "the object has been modified")]).await;
    server.kube().report_running(&permit(), &pod).await.unwrap();
    let [asked] = &server.asked()[..] else { panic!("asked more than once") };
    assert_eq!(asked.line, "PATCH /api/v1/namespaces/kube-system/pods/etcd-w1/status");
    assert_eq!(asked.json(), json!({"metadata": {"resourceVersion": "7"}, "status": {"phase": "Running"}}));
}

#[tokio::test]
async fn eviction_request_contains_the_uid_of_the_pod() {
    let (eviction, asked) = evict([replay(recorded!("api/eviction-accepted"))]).await;
    assert_eq!(eviction.unwrap(), Eviction::Accepted);
    let [asked] = asked.as_slice() else { panic!("{asked:?}") };
    assert_eq!(asked.line, "POST /api/v1/namespaces/default/pods/app/eviction");
    let body = asked.json();
    assert_eq!(body["apiVersion"], "policy/v1");
    assert_eq!(body["deleteOptions"]["preconditions"]["uid"], "u1");
}

#[tokio::test]
async fn eviction_falls_back_to_v1beta1_on_an_old_api_server() {
    let answers =
        [replay(recorded!("api/eviction-policy-v1-on-1.19")), replay(recorded!("api/eviction-accepted"))];
    let (eviction, asked) = evict(answers).await;
    assert_eq!(eviction.unwrap(), Eviction::Accepted);
    let versions: Vec<Value> = asked.iter().map(|asked| asked.json()["apiVersion"].clone()).collect();
    assert_eq!(versions, ["policy/v1", "policy/v1beta1"]);
}

#[tokio::test]
async fn client_does_not_retry_an_eviction_that_a_disruption_budget_blocks() {
    let (eviction, asked) = evict([replay(recorded!("api/eviction-refused-by-budget"))]).await;
    let Eviction::Blocked { message } = eviction.unwrap() else { panic!("accepted") };
    assert!(
        message.contains("The disruption budget app needs 2 healthy pods and has 2 currently"),
        "{message}"
    );
    assert_eq!(asked.len(), 1, "the drain decides about retries");
}

#[tokio::test]
async fn pod_that_was_deleted_or_replaced_counts_as_evicted() {
    let conflict = "the UID in the precondition (u1) does not match the UID in record (u2)";
    for answer in [replay(recorded!("api/eviction-no-such-pod")), refusal(409, conflict)] {
        assert_eq!(evict([answer]).await.0.unwrap(), Eviction::Accepted);
    }
}

/// The delete request names the pod's uid, so it cannot delete a new pod that has the same name.
#[tokio::test]
async fn request_to_delete_a_pod_includes_the_pods_uid_as_a_precondition() {
    for (grace, seconds) in [(None, Value::Null), (Some(Duration::ZERO), json!(0))] {
        let server = Server::start([refusal(409, "the UID in the precondition does not match")]).await;
        server.kube().delete_pod(&permit(), &app(), grace).await.unwrap();
        let [asked] = &server.asked()[..] else { panic!("asked more than once") };
        assert_eq!(asked.line, "DELETE /api/v1/namespaces/default/pods/app");
        let body = asked.json();
        assert_eq!((&body["preconditions"]["uid"], &body["gracePeriodSeconds"]), (&json!("u1"), &seconds));
    }
}

#[tokio::test]
async fn eviction_fails_permanently_if_the_pod_belongs_to_another_node() {
    let error = evict([replay(recorded!("api/eviction-refused-other-node"))]).await.0.unwrap_err();
    let HostError::Api { what, why, transient: false, .. } = &error else { panic!("{error}") };
    assert_eq!(what, "cannot evict default/app");
    assert!(why.contains("can only evict pods with spec.nodeName set to itself (403"), "{why}");
}

#[tokio::test]
async fn cordoning_and_uncordoning_each_send_one_patch_request() {
    let server = Server::start([
        replay(recorded!("api/cordon-self")),
        replay(recorded!("api/cordon-self")),
        replay(recorded!("api/uncordon-self")),
    ])
    .await;
    let kube = server.kube();
    kube.cordon(&permit(), &"p-0123456789ab".parse().unwrap()).await.unwrap();
    kube.uncordon(&permit()).await.unwrap();
    let mut asked = server.asked();
    assert_eq!(asked.remove(1).line, "GET /api/v1/nodes/w1");
    assert!(asked.iter().all(|asked| asked.line == "PATCH /api/v1/nodes/w1"), "{asked:?}");
    let cordon = json!({"metadata": {"annotations": {"liftlock.dev/cordoned-by": "p-0123456789ab"}}, "spec": {"unschedulable": true}});
    let uncordon = json!({"metadata": {"annotations": {"liftlock.dev/cordoned-by": null}, "labels": {}}, "spec": {"unschedulable": null}});
    assert_eq!((asked[0].json(), asked[1].json()), (cordon, uncordon));
}

#[tokio::test]
async fn has_node_returns_false_instead_of_an_error_if_the_node_object_is_missing() {
    let server = Server::start([refusal(404, ""), replay(recorded!("api/cordon-self"))]).await;
    let kube = server.kube();
    assert!(!kube.has_node().await.unwrap());
    assert!(kube.has_node().await.unwrap());
}

#[tokio::test]
async fn kubeconfig_is_reloaded_once_after_an_unauthorized_response() {
    let unauthorized = || refusal(401, "");
    let node = || replay(recorded!("api/cordon-self"));
    let server = Server::start([node(), unauthorized(), node(), unauthorized(), unauthorized()]).await;
    let kube = server.kube();
    kube.node().await.unwrap();
    server.put("kubelet.conf", "second");
    kube.node().await.unwrap();
    assert!(kube.node().await.is_err(), "the credentials that were just read are refused");
    assert_eq!(server.tokens(), ["first", "first", "second", "second", "second"]);
}

#[tokio::test]
async fn client_follows_its_kubeconfig_to_another_server() {
    let node = || replay(recorded!("api/cordon-self"));
    let (mut balancer, own) = (Server::start([node(), node()]).await, Server::start([node()]).await);
    let kube = balancer.kube();
    kube.node().await.unwrap();
    balancer.folder.put("etc/kubernetes/kubelet.conf", "");
    kube.node().await.unwrap();
    balancer.address.clone_from(&own.address);
    balancer.put("kubelet.conf", "first");
    kube.node().await.unwrap();
    assert_eq!((balancer.tokens().len(), own.tokens().len()), (2, 1));
}

fn node(version: &str, ready: &str) -> Value {
    let conditions = json!([{"type": "Ready", "status": ready}]);
    let status = json!({"conditions": conditions, "nodeInfo": {"kubeletVersion": version}});
    json!({"metadata": {"name": "w1"}, "status": status})
}

const CONDITION: NodeCondition = NodeCondition { kubelet_version: Some(KubernetesVersion::new(1, 20, 2)) };

#[tokio::test]
async fn agent_keeps_waiting_for_the_node_if_the_watch_is_interrupted() {
    let expired = json!({"kind": "Status", "status": "Failure", "code": 410, "reason": "Expired", "message": "too old resource version"});
    let server = Server::start([
        list(&[node("v1.19.7", "True")]),
        events(&[("MODIFIED", node("v1.20.2", "False"))]),
        list(&[node("v1.20.2", "False")]),
        events(&[("ERROR", expired)]),
        HANG_UP,
        (503, "no API server behind this load balancer".to_owned()),
        list(&[node("v1.20.2", "False")]),
        events(&[("MODIFIED", node("v1.20.2", "True"))]),
    ])
    .await;
    let node = server.kube().wait_for_node(CONDITION, LIMIT).await.unwrap();
    assert!(node.ready && node.kubelet_version == "v1.20.2");
    let watch = &server.asked()[1].line;
    assert!(watch.ends_with("&watch=true&resourceVersion=10&timeoutSeconds=30"), "{watch}");
}

#[tokio::test]
async fn timeout_error_shows_the_last_observed_state_of_the_node() {
    let server = Server::start([list(&[node("v1.19.7", "True")])]).await;
    let error = server.kube().wait_for_node(CONDITION, SHORT).await.unwrap_err();
    let HostError::Timeout { what, seen, .. } = &error else { panic!("{error}") };
    assert_eq!(what, "the Node w1 to be Ready with kubelet v1.20.2");
    assert!(seen.starts_with("the Node was Ready and reported kubelet v1.19.7"), "{seen}");
}

fn pod(uid: &str) -> Value {
    json!({"metadata": {"name": "p", "namespace": "n", "uid": uid}})
}

/// `wait_for_pods_gone` returns the pods that still exist.
#[tokio::test]
async fn agent_stops_waiting_as_soon_as_one_of_the_pods_is_deleted() {
    let uids = ["a".to_owned(), "b".to_owned()];
    let changes = [("MODIFIED", pod("a")), ("DELETED", pod("c")), ("DELETED", pod("b"))];
    let server = Server::start([list(&["a", "b", "c"].map(pod)), events(&changes)]).await;
    assert_eq!(server.kube().wait_for_pods_gone(&uids, LIMIT).await.unwrap(), ["a"]);
    let server = Server::start([list(&[pod("b")])]).await;
    let left = server.kube().wait_for_pods_gone(&uids, LIMIT).await.unwrap();
    assert_eq!(left, ["b"], "deleted before the wait");
}

/// When its time limit passes, `wait_for_pods_gone` returns the remaining pods. It returns an error
/// only if the API server is down.
#[tokio::test]
async fn waiting_for_pod_deletion_returns_the_remaining_pods_on_timeout() {
    let uids = ["a".to_owned()];
    let server = Server::start([list(&[pod("a")])]).await;
    assert_eq!(server.kube().wait_for_pods_gone(&uids, SHORT).await.unwrap(), ["a"]);
    let server = Server::start([]).await;
    let error = server.kube().wait_for_pods_gone(&uids, SHORT).await.unwrap_err();
    assert!(matches!(error, HostError::Api { transient: true, .. }), "{error}");
}

#[tokio::test]
async fn long_list_of_nodes_is_fetched_in_pages() {
    let nodes = [node("v1.19.7", "True"), node("v1.19.7", "True")];
    let server = Server::start([page("token", &nodes), page("", &nodes)]).await;
    assert_eq!(server.kube().nodes().await.unwrap().len(), 4);
    assert!(server.asked()[1].line.ends_with("&continue=token"));
}

#[tokio::test]
async fn fields_that_the_api_server_sets_are_removed_from_a_fetched_config_map() {
    let map = recorded!("api/configmap-kubeadm-config");
    let server = Server::start([ok(map), refusal(404, "")]).await;
    let kube = server.kube();
    let yaml = kube.config_map("kubeadm-config").await.unwrap().unwrap();
    let kept: Value = serde_saphyr::from_str(&yaml).unwrap();
    let recorded: Value = serde_json::from_str(map).unwrap();
    assert_eq!(kept["data"], recorded["data"]);
    assert_eq!(kept["metadata"], json!({"name": "kubeadm-config", "namespace": "kube-system"}));
    assert_eq!(kube.config_map("no-such").await.unwrap(), None);
}

#[test]
fn strings_are_quoted_if_yaml_1_1_would_read_them_as_another_type() {
    let values = ["yes", "0o17", "012", "1_000", "12:30", "~", "on"];
    let map = as_manifest(json!({"data": values})).unwrap();
    for value in values {
        let quoted = map.contains(&format!("\"{value}\"")) || map.contains(&format!("'{value}'"));
        assert!(quoted, "{value} in {map}");
    }
}

#[tokio::test]
async fn invalid_version_in_kubeadm_config_is_refused() {
    let server = Server::start([
        ok(recorded!("api/configmap-kubeadm-config")),
        ok(recorded!("api/configmap-kubeadm-config-after")),
        ok(json!({"data": {"ClusterConfiguration": "kubernetesVersion: stable-1"}})),
    ])
    .await;
    let kube = server.kube();
    assert_eq!(kube.kubeadm_config_version().await.unwrap(), KubernetesVersion::new(1, 19, 7));
    assert_eq!(kube.kubeadm_config_version().await.unwrap(), KubernetesVersion::new(1, 20, 2));
    let error = kube.kubeadm_config_version().await.unwrap_err().to_string();
    assert!(error.contains("ConfigMap kubeadm-config") && error.contains("stable-1"), "{error}");
}

#[test]
fn local_api_server_may_have_an_ipv4_or_ipv6_address() {
    let server = |flags: &str| {
        let manifest = format!("spec: {{containers: [{{name: kube-apiserver, command: [{flags}]}}]}}");
        own_server(&StaticPod::parse("kube-apiserver", manifest.as_bytes()).unwrap())
    };
    let ipv4 = "'--advertise-address=10.0.0.1', '--secure-port=7443'";
    assert_eq!(server(ipv4).unwrap(), "https://10.0.0.1:7443");
    assert_eq!(server("'--advertise-address=fd00::1'").unwrap(), "https://[fd00::1]:6443");
    assert!(server("'--secure-port=6443'").is_err());
}

#[tokio::test]
async fn missing_kubeconfig_is_named_in_the_error() {
    let server = Server::start([]).await;
    std::fs::remove_file(server.folder.layout().at("etc/kubernetes/kubelet.conf")).unwrap();
    let error = server.kube().node().await.unwrap_err().to_string();
    assert!(error.contains("etc/kubernetes/kubelet.conf") && error.contains("No such file"), "{error}");
}

#[tokio::test]
async fn admin_conf_is_used_if_the_node_has_it() {
    let server = Server::start([list(&[]), list(&[]), list(&[])]).await;
    let kube = server.kube();
    kube.nodes().await.unwrap();
    server.put("admin.conf", "admin");
    kube.nodes().await.unwrap();
    kube.config_map_names().await.unwrap();
    assert_eq!(server.tokens(), ["first", "admin", "admin"]);
}

/// Builds the `DaemonSet` kube-proxy. The numbers are its generation, its observed generation, and
/// its counts of desired, updated and available pods.
fn kube_proxies([generation, observed, desired, updated, available]: [i64; 5]) -> Value {
    json!({
        "metadata": {"name": "kube-proxy", "generation": generation},
        "status": {
            "observedGeneration": observed,
            "desiredNumberScheduled": desired,
            "updatedNumberScheduled": updated,
            "numberAvailable": available,
        },
    })
}

// Invariant: DRAIN-4
#[tokio::test]
async fn agent_waits_until_all_kube_proxy_pods_are_updated() {
    let changes = [[2, 2, 2, 1, 2], [2, 2, 2, 2, 1], [2, 2, 2, 2, 2]]
        .map(|numbers| ("MODIFIED", kube_proxies(numbers)));
    let server =
        Server::of_admin([list(&[kube_proxies([2, 1, 2, 2, 2])]), events(&changes), list(&[])]).await;
    assert!(server.kube().wait_for_kube_proxies(3, LIMIT).await.unwrap());
    assert_eq!(server.asked().len(), 3);
}

// Invariant: DRAIN-4
#[tokio::test]
async fn agent_waits_until_a_new_kube_proxy_has_written_its_rules() {
    let dial = |why| {
        refusal(503, &format!("error trying to reach service: dial tcp 10.0.0.1:10256: connect: {why}"))
    };
    let starting = json!({"healthy": true});
    let synced = include_str!("../../../tests/fixtures/v1.33/kube-proxy-healthz.json");
    let earlier = include_str!("../../../tests/fixtures/v1.32/kube-proxy-healthz.json");
    for (age_s, answers) in [
        (0, vec![dial("connection refused"), ok(&starting), ok(synced)]),
        (0, vec![dial("connection refused"), ok(earlier)]),
        (0, vec![dial("no route to host")]),
        (61, vec![]),
    ] {
        let started = Timestamp::now() - Duration::from_secs(age_s);
        let status = json!({"containerStatuses": [{"state": {"running": {"startedAt": started}}}]});
        let lists = [
            list(&[kube_proxies([2, 2, 1, 1, 1])]),
            list(&[json!({"metadata": {"name": "a"}, "status": status})]),
        ];
        let server = Server::of_admin([&lists[..], &answers].concat()).await;
        assert!(server.kube().wait_for_kube_proxies(3, LIMIT).await.unwrap());
        assert_eq!(server.asked().len(), 2 + answers.len(), "{answers:?}");
    }
}

// Invariant: DRAIN-4
#[tokio::test]
async fn ready_kube_proxy_without_rules_is_reported_as_starting() {
    let pod = |node: &str, age_s| {
        let running = json!({"running": {"startedAt": Timestamp::now() - Duration::from_secs(age_s)}});
        let status = json!({"containerStatuses": [{"ready": true, "state": running}]});
        json!({"metadata": {"name": node}, "spec": {"nodeName": node}, "status": status})
    };
    let pods = [pod("cp1", 61), pod("w1", 0)];
    let synced = include_str!("../../../tests/fixtures/v1.33/kube-proxy-healthz.json");
    for (answer, expected) in [(ok(json!({"healthy": true})), &["w1"][..]), (ok(synced), &[])] {
        let server = Server::of_admin([list(&pods), answer]).await;
        assert_eq!(server.kube().starting_kube_proxies().await.unwrap(), expected);
    }
}

// Invariant: DRAIN-5
#[tokio::test]
async fn agent_waits_until_the_unschedulable_taint_is_removed() {
    let node = |taints: &[Value]| json!({"metadata": {"name": "w1"}, "spec": {"taints": taints}});
    let [other, cordon] =
        ["a", "node.kubernetes.io/unschedulable"].map(|key| json!({"key": key, "effect": "NoSchedule"}));
    let (shut, open) = ([node(&[other.clone(), cordon])], node(&[other]));
    let server = Server::start([list(&shut), events(&[("MODIFIED", open)])]).await;
    assert!(server.kube().wait_until_open(LIMIT).await.unwrap());
    assert_eq!(server.asked().len(), 2);
    let late = Server::start([list(&shut)]).await;
    assert!(!late.kube().wait_until_open(SHORT).await.unwrap());
}

#[tokio::test]
async fn agent_does_not_wait_for_the_update_of_kube_proxy_in_a_large_cluster() {
    for (sets, expected) in [
        (vec![], true),
        (vec![kube_proxies([2, 1, 4, 0, 0])], true),
        (vec![kube_proxies([2, 1, 3, 0, 0])], false),
    ] {
        let server = Server::of_admin([list(&sets)]).await;
        let there = server.kube().wait_for_kube_proxies(3, SHORT).await.unwrap();
        assert_eq!(there, expected, "{sets:?}");
    }
}

#[tokio::test]
async fn ready_replicas_of_the_cluster_dns_are_counted() {
    let deployment = |status: Value| vec![json!({"spec": {"replicas": 2}, "status": status})];
    for (items, expected) in [
        (vec![], None),
        (deployment(json!({"replicas": 2})), Some(Replicas { wanted: 2, ready: 0 })),
        (deployment(json!({"replicas": 2, "readyReplicas": 1})), Some(Replicas { wanted: 2, ready: 1 })),
    ] {
        let server = Server::of_admin([list(&items)]).await;
        assert_eq!(server.kube().cluster_dns().await.unwrap(), expected, "{items:?}");
    }
}

fn budget_of(selector: &Value) -> Value {
    json!({
        "metadata": {"namespace": "kube-system", "name": "dns"},
        "spec": {"maxUnavailable": "50%", "selector": selector},
        "status": {"disruptionsAllowed": 1, "currentHealthy": 2, "desiredHealthy": 1, "expectedPods": 2},
    })
}

/// Calls the client's method `workloads` against a test server that replies with `answers`. Returns
/// the result, and the requests that the server received.
async fn workloads(
    answers: impl IntoIterator<Item = Answer>,
) -> (HostResult<WorkloadDescription>, Vec<Asked>) {
    let server = Server::of_admin(answers.into_iter().chain([list(&[])])).await;
    let description = server.kube().workloads().await;
    (description, server.asked())
}

#[tokio::test]
async fn workloads_are_read_from_recorded_responses_of_kubernetes_1_20() {
    let budgets = list(&[budget_of(&json!({"matchLabels": {"k8s-app": "kube-dns"}}))]);
    let answers =
        [refusal(404, ""), budgets, ok(recorded!("api/nodes")), ok(recorded!("api/pods-kube-system"))];
    let (description, asked) = workloads(answers).await;
    let description = description.unwrap();
    let paths: Vec<&str> = asked.iter().map(|asked| asked.line.strip_prefix("GET ").unwrap()).collect();
    assert_eq!(
        paths,
        [
            "/apis/policy/v1/poddisruptionbudgets?limit=250&continue=",
            "/apis/policy/v1beta1/poddisruptionbudgets?limit=250&continue=",
            "/api/v1/nodes?limit=250&continue=",
            "/api/v1/pods?limit=100&continue=",
            "/apis/apps/v1/deployments?limit=100&continue=",
        ]
    );
    let [dns] = description.budgets.as_slice() else { panic!("{description:?}") };
    assert_eq!(
        (dns.rule.as_str(), dns.disruptions_allowed, dns.current_healthy),
        ("maxUnavailable: 50%", 1, 2)
    );
    let names: Vec<&str> = description.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(names, ["cp1", "cp2", "cp3", "w1", "w2"]);
    let free = |at: usize| description.nodes[at].free.unwrap();
    // cp1 has 1350m of CPU free: 2 CPUs minus 100m for etcd, 250m for the API server, 200m for the
    // controller manager and 100m for the scheduler. kube-proxy requests no CPU, so it only reduces
    // the number of free pod slots.
    assert_eq!((free(0).cpu_m, free(0).pods), (1350, 105));
    assert_eq!(free(0).memory_bytes, (24_684_084 - 100 * 1024) * 1024);
    assert_eq!((free(3).cpu_m, free(3).pods), (2000, 109));
    let unmoved = |at: usize| description.nodes[at].unmoved.map(|unmoved| (unmoved.cpu_m, unmoved.pods));
    assert_eq!((unmoved(0), unmoved(3)), (Some((650, 5)), Some((0, 1))));
    assert_eq!(description.nodes[0].taints, [0]);
    assert_eq!(description.nodes[0].labels, ["kubernetes.io/os=linux"]);
    let [pods] = description.pods.as_slice() else { panic!("only CoreDNS moves: {:?}", description.pods) };
    assert_eq!((pods.namespace.as_str(), pods.workload.as_str()), ("kube-system", "Deployment coredns"));
    assert_eq!((pods.nodes.as_slice(), pods.budgets.as_slice()), ([0, 0].as_slice(), [0].as_slice()));
    assert_eq!((pods.cpu_m, pods.memory_bytes, pods.ready), (100, 70 << 20, true));
    assert_eq!((pods.tolerates.as_slice(), pods.node_labels.len()), ([0].as_slice(), 1));
    assert!(!pods.empty_dir && !pods.apart && !pods.bound_otherwise);
}

fn bound_pod(name: &str, changes: &Value) -> Value {
    let mut pod = json!({
        "metadata": {"namespace": "kube-system", "name": name, "labels": {"app": "shop"}},
        "spec": {"nodeName": "w1", "containers": [{"resources": {"requests": {"cpu": "0.1"}}}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    });
    for part in ["metadata", "spec", "status"] {
        for (field, value) in changes[part].as_object().into_iter().flatten() {
            pod[part][field] = value.clone();
        }
    }
    pod
}

/// Returns the pod groups that the Kubernetes client builds from `pods`. The client reads the pods
/// from a test server, one pod per page. The server also has the node w1 and a disruption budget
/// (policy/v1) that covers all pods.
async fn groups(pods: &[Value]) -> Vec<liftlock_proto::v1::PodGroup> {
    let node = json!({"metadata": {"name": "w1"}, "status": {"allocatable": {"cpu": "4"}}});
    let last = pods.len() - 1;
    let pages = pods.chunks(1).enumerate().map(|(at, pod)| page(if at == last { "" } else { "more" }, pod));
    let answers = [list(&[budget_of(&json!({}))]), list(&[node])].into_iter().chain(pages);
    workloads(answers).await.0.unwrap().pods
}

#[tokio::test]
async fn similar_pods_are_grouped_even_if_the_api_server_lists_them_on_different_pages() {
    let controllers = json!([{"kind": "StatefulSet", "name": "db", "controller": true}]);
    let owned = json!({"metadata": {"ownerReferences": controllers}});
    let found = groups(&[
        bound_pod("db-0", &owned),
        bound_pod("db-1", &owned),
        bound_pod("lone", &json!({})),
        bound_pod("over", &json!({"status": {"phase": "Succeeded"}})),
        bound_pod(
            "failed",
            &json!({"status": {"phase": "Failed"}, "spec": {"volumes": [{"name": "x", "emptyDir": {}}]}}),
        ),
        bound_pod("going", &json!({"metadata": {"deletionTimestamp": "2026-11-21T14:57:31Z"}})),
        bound_pod("nowhere", &json!({"spec": {"nodeName": ""}})),
        bound_pod("elsewhere", &json!({"spec": {"nodeName": "w9"}})),
        bound_pod("starting", &json!({"status": {"phase": "Pending", "conditions": []}})),
    ])
    .await;
    let seen: Vec<_> = found
        .iter()
        .map(|one| (one.workload.as_str(), one.pod.as_str(), one.nodes.len(), one.budgets.len()))
        .collect();
    let expected = [("", "lone", 1, 1), ("", "starting", 1, 0), ("StatefulSet db", "", 2, 1)];
    assert_eq!(seen, expected);
}

#[tokio::test]
async fn pods_that_a_drain_moves_are_grouped_by_workload() {
    let controller = |kind: &str, name: &str| json!([{"kind": kind, "name": name, "controller": true}]);
    let owned = |kind: &str, name: &str| json!({"metadata": {"ownerReferences": controller(kind, name)}});
    let mut of_deployment = owned("ReplicaSet", "shop-66d5f5c67f");
    of_deployment["metadata"]["labels"] = json!({"pod-template-hash": "66d5f5c67f"});
    let mut mirror = owned("Node", "w1");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    let pods = [
        bound_pod("a", &of_deployment),
        bound_pod("b", &owned("ReplicaSet", "by-hand")),
        bound_pod("c", &owned("Job", "report-29")),
        bound_pod("d", &owned("DaemonSet", "agent")),
        bound_pod("e", &mirror),
        bound_pod("f", &json!({"metadata": {"ownerReferences": [{"kind": "Note", "name": "x"}]}})),
    ];
    let node = json!({"metadata": {"name": "w1"}, "status": {"allocatable": {"cpu": "4", "pods": "110"}}});
    let (description, _) = workloads([list(&[]), list(&[node]), list(&pods)]).await;
    let description = description.unwrap();
    let named: Vec<_> =
        description.pods.iter().map(|one| (one.workload.as_str(), one.pod.as_str())).collect();
    let expected = [("", "f"), ("Deployment shop", ""), ("Job report-29", ""), ("ReplicaSet by-hand", "")];
    assert_eq!(named, expected);
    let (free, unmoved) = (description.nodes[0].free.unwrap(), description.nodes[0].unmoved.unwrap());
    assert_eq!((free.cpu_m, free.pods, unmoved.cpu_m, unmoved.pods), (3800, 108, 200, 2));
}

#[tokio::test]
async fn agent_reports_the_limit_and_the_status_of_each_disruption_budget() {
    let rules = [
        (json!({"minAvailable": "60%"}), "minAvailable: 60%"),
        (json!({"maxUnavailable": 0}), "maxUnavailable: 0"),
        (json!({"minAvailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow"}), "minAvailable: 1"),
    ];
    let budgets = rules.clone().map(|(spec, _)| {
        let status = json!({"disruptionsAllowed": -1, "currentHealthy": 3, "desiredHealthy": 4});
        json!({"metadata": {"namespace": "shop", "name": "cart"}, "spec": spec, "status": status})
    });
    let (description, _) = workloads([list(&budgets), list(&[]), list(&[])]).await;
    let budgets = description.unwrap().budgets;
    let reported: Vec<&str> = budgets.iter().map(|budget| budget.rule.as_str()).collect();
    assert_eq!(reported, rules.map(|(_, expected)| expected));
    assert!(
        budgets
            .iter()
            .all(|one| (one.disruptions_allowed, one.current_healthy, one.desired_healthy) == (0, 3, 4))
    );
    assert_eq!(budgets.iter().map(|one| one.unhealthy_may_go).collect::<Vec<_>>(), [false, false, true]);
}

/// In `policy/v1`, an empty selector matches all pods. In `policy/v1beta1`, it matches no pod.
#[tokio::test]
async fn disruption_budget_with_an_empty_selector_covers_all_pods() {
    let pod = bound_pod("lone", &json!({}));
    assert_eq!(groups(std::slice::from_ref(&pod)).await[0].budgets, [0]);
    let node = json!({"metadata": {"name": "w1"}});
    let answers = [refusal(404, ""), list(&[budget_of(&json!({}))]), list(&[node]), list(&[pod])];
    assert!(workloads(answers).await.0.unwrap().pods[0].budgets.is_empty());
}

#[tokio::test]
async fn resource_requests_and_placement_rules_are_read_from_pod_specs() {
    let against = |key: &str| {
        let term = json!([{"topologyKey": key, "labelSelector": {"matchLabels": {"app": "shop"}}}]);
        json!({"spec": {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": term}}}})
    };
    let spread = |else_what: &str| {
        let one =
            json!({"topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": else_what, "maxSkew": 1});
        json!({"spec": {"topologySpreadConstraints": [one]}})
    };
    let towards = |how: &str| json!({"spec": {"affinity": {"podAffinity": {how: [{"topologyKey": "kubernetes.io/hostname"}]}}}});
    let requests = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu, "memory": "1Gi"}}});
    let mut sidecar = requests("300m");
    sidecar["restartPolicy"] = json!("Always");
    let starting = json!({"spec": {
        "initContainers": [sidecar, requests("2")],
        "containers": [requests("1"), requests("1")],
        "overhead": {"cpu": "10m"},
    }});
    let as_a_whole = json!({"spec": {
        "resources": {"requests": {"cpu": "3"}}, "containers": [requests("1")], "overhead": {"cpu": "10m"},
    }});
    for (changes, expected) in [
        (json!({}), (100, false, false, false)),
        (starting, (2310, false, false, false)),
        (as_a_whole, (3010, false, false, false)),
        (against("kubernetes.io/hostname"), (100, true, false, false)),
        (against("topology.kubernetes.io/zone"), (100, false, true, false)),
        (json!({"spec": {"containers": [{"ports": [{"hostPort": 80}]}]}}), (0, false, true, false)),
        (
            json!({"spec": {"containers": [{"resources": {"requests": {"nvidia.com/gpu": "1"}}}]}}),
            (0, false, true, false),
        ),
        (json!({"spec": {"volumes": [{"name": "x", "emptyDir": {}}]}}), (100, false, false, true)),
        (
            json!({"spec": {"volumes": [{"name": "x", "emptyDir": {"medium": "Memory"}}, {"name": "y", "hostPath": {"path": "/"}}]}}),
            (100, false, false, true),
        ),
        (spread("DoNotSchedule"), (100, false, true, false)),
        (spread("ScheduleAnyway"), (100, false, false, false)),
        (towards("requiredDuringSchedulingIgnoredDuringExecution"), (100, false, true, false)),
        (towards("preferredDuringSchedulingIgnoredDuringExecution"), (100, false, false, false)),
    ] {
        let group = groups(&[bound_pod("lone", &changes)]).await.remove(0);
        assert_eq!((group.cpu_m, group.apart, group.bound_otherwise, group.empty_dir), expected, "{changes}");
    }
}

#[tokio::test]
async fn pod_with_a_local_volume_or_a_hostname_selector_can_run_only_on_certain_nodes() {
    let node = |name: &str| json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": format!("{name}.example")}}});
    let claims = |name: &str| json!({"spec": {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}});
    let selects = json!({"spec": {"nodeSelector": {"kubernetes.io/hostname": "w2.example", "disk": "ssd"}}});
    let volume = |claim: &str, key: &str, value: &str| {
        let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
        json!({"spec": {
            "claimRef": {"namespace": "kube-system", "name": claim},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }})
    };
    let pods = [
        bound_pod("free", &json!({})),
        bound_pod("local", &claims("local")),
        bound_pod("named", &selects),
        bound_pod("remote", &claims("remote")),
        bound_pod("zonal", &claims("zonal")),
    ];
    let volumes = [
        json!({"spec": {"hostPath": {"path": "/srv"}}}),
        json!({"spec": {"claimRef": {"namespace": "kube-system", "name": "remote"}}}),
        volume("local", "kubernetes.io/hostname", "w1.example"),
        volume("zonal", "topology.kubernetes.io/zone", "a"),
    ];
    let answers = [list(&[]), list(&[node("w1"), node("w2")]), list(&pods), list(&volumes)];
    let (description, asked) = workloads(answers).await;
    assert!(asked[3].line.contains("/api/v1/persistentvolumes?limit=250&continue="), "{:?}", asked[3]);
    let groups = description.unwrap().pods;
    let seen: Vec<_> = groups
        .iter()
        .map(|one| {
            let only_on = one.bound_to_nodes.then(|| one.only_on.clone());
            (one.pod.as_str(), only_on, one.bound_otherwise, one.node_labels.len())
        })
        .collect();
    let expected = [
        ("free", None, false, 0),
        ("local", Some(vec![0]), false, 0),
        ("named", Some(vec![1]), false, 1),
        ("remote", None, false, 0),
        ("zonal", None, true, 0),
    ];
    assert_eq!(seen, expected);
}

/// The test also checks that the agent retries a patch that fails with a conflict (409).
#[tokio::test]
async fn only_nodes_whose_taints_must_change_are_patched() {
    let node = |name: &str, version: &str, taints: &[&Value]| json!({"metadata": {"name": name, "resourceVersion": version}, "spec": {"taints": taints}});
    let ours = json!({"key": "liftlock.dev/not-raised", "effect": "PreferNoSchedule"});
    let shop = json!({"key": "shop", "effect": "NoSchedule"});
    let server = Server::of_admin([
        list(&[node("cp1", "1", &[&ours]), node("w1", "2", &[]), node("w2", "3", &[&ours])]),
        ok("{}"),
        refusal(409, ""),
        ok(node("w1", "9", &[&shop])),
        ok("{}"),
    ])
    .await;
    let wanted = ["w1", "w2"].map(|node| node.parse().unwrap()).into();
    let marked = server.kube().mark_not_raised(&wanted).await.unwrap();
    assert_eq!(marked, Marked { added: vec!["w1".to_owned()], removed: vec!["cp1".to_owned()] });
    let asked = server.asked();
    let patches = asked.iter().filter_map(|asked| Some((asked.line.strip_prefix("PATCH ")?, asked.json())));
    let patch = |version: &str, taints: Value| json!({"metadata": {"resourceVersion": version}, "spec": {"taints": taints}});
    let expected = [
        ("/api/v1/nodes/cp1", patch("1", Value::Null)),
        ("/api/v1/nodes/w1", patch("2", json!([ours]))),
        ("/api/v1/nodes/w1", patch("9", json!([shop, ours]))),
    ];
    assert_eq!(patches.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn forecast_of_too_many_pods_is_refused_after_their_first_page() {
    let first = |remaining: usize| {
        ok(
            json!({"metadata": {"continue": "x", "remainingItemCount": remaining}, "items": [{"metadata": {}}]}),
        )
    };
    let server = Server::of_admin([list(&[]), list(&[]), first(MOST_PODS)]).await;
    let error = server.kube().workloads().await.unwrap_err().to_string();
    assert!(error.contains("at least 200001 pods, and the limit is 200000"), "{error}");
    let server = Server::of_admin([list(&[]), list(&[]), first(MOST_PODS - 1), list(&[]), list(&[])]).await;
    assert!(server.kube().workloads().await.is_ok());
}
