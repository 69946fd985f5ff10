//! Calls the services as agents and operators do: over TLS, with certificates that the coordinator
//! has signed.

use std::pin::pin;

use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::causes::causes;
use liftlock_proto::v1::agent_service_client::AgentServiceClient;
use liftlock_proto::v1::operator_service_client::OperatorServiceClient;
use liftlock_testing::assert_fails;
use liftlock_trust::enrollment::{self, EnrollmentError, Identity, new_key};
use liftlock_trust::join_token::JoinToken;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Streaming};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::*;
use crate::serve::connections::MAX_UNAUTHENTICATED_CALLS;

pub(super) struct Served {
    url: CoordinatorUrl,
    state_dir: tempfile::TempDir,
    pub(super) stop: oneshot::Sender<()>,
    pub(super) ended: JoinHandle<Result<(), ServeError>>,
}

impl Served {
    async fn start() -> Self {
        Self::start_in(tempfile::tempdir().unwrap()).await
    }

    async fn start_in(state_dir: tempfile::TempDir) -> Self {
        Self::serve(open(state_dir.path()).await, state_dir)
    }

    pub(super) fn serve(coordinator: Coordinator, state_dir: tempfile::TempDir) -> Self {
        let url = coordinator.url().parse().unwrap();
        let (stop, stopped) = oneshot::channel();
        let ended = tokio::spawn(coordinator.serve(async {
            let _ = stopped.await;
        }));
        Self { url, state_dir, stop, ended }
    }

    pub(super) fn local(&self) -> Identity {
        let folder = self.state_dir.path().join("operator");
        let read = |name| files::read(&folder.join(name)).unwrap().unwrap();
        Identity { key_pem: read("key.pem"), certificate_pem: read("cert.pem"), ca_pem: read("ca.pem") }
    }

    async fn dial(&self, identity: &Identity) -> Channel {
        identity.endpoint(&self.url).unwrap().connect().await.unwrap()
    }

    async fn dial_without_certificate(&self) -> Channel {
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(self.local().ca_pem));
        let endpoint = Endpoint::from_shared(self.url.to_string()).unwrap().tls_config(tls).unwrap();
        endpoint.connect().await.unwrap()
    }

    async fn revoke(&self, token: JoinToken) {
        let request = v1::RevokeTokenRequest { id: token.id, ..v1::RevokeTokenRequest::default() };
        self.operator(&self.local()).await.revoke_token(request).await.unwrap();
    }

    pub(super) async fn operator(&self, identity: &Identity) -> OperatorServiceClient<Channel> {
        OperatorServiceClient::new(self.dial(identity).await).max_decoding_message_size(usize::MAX)
    }

    async fn token(&self, subject: v1::Subject, name: &str) -> JoinToken {
        let created = self.operator(&self.local()).await.create_token(token_for(subject, name)).await;
        created.unwrap().into_inner().token.parse().unwrap()
    }

    async fn enroll(&self, token: &JoinToken, subject: &str) -> Result<Identity, EnrollmentError> {
        enrollment::enroll(&self.url, token, subject, &new_key().unwrap()).await
    }

    async fn identity(&self, subject: v1::Subject, name: &str) -> Identity {
        self.enroll(&self.token(subject, name).await, name).await.unwrap()
    }

    /// Opens the session of an agent, and sends `first` as the agent's first message.
    async fn session(&self, identity: &Identity, first: v1::AgentMessage) -> Result<Agent, Status> {
        let agent = self.silent_session(identity).await?;
        agent.sender.send(first).await.unwrap();
        Ok(agent)
    }

    /// Opens the stream of an agent, but sends no message.
    async fn silent_session(&self, identity: &Identity) -> Result<Agent, Status> {
        let (sender, stream) = mpsc::channel(8);
        let mut client = AgentServiceClient::new(self.dial(identity).await);
        let heard = client.session(ReceiverStream::new(stream)).await?.into_inner();
        Ok(Agent { sender, heard })
    }
}

struct Agent {
    sender: mpsc::Sender<v1::AgentMessage>,
    heard: Streaming<v1::CoordinatorMessage>,
}

impl Agent {
    async fn say(&self, node: &str, message: FromAgent) {
        self.sender.send(agent_message(node, message)).await.unwrap();
    }

    async fn hear(&mut self) -> ToAgent {
        self.heard.message().await.unwrap().expect("the stream has ended").message.unwrap()
    }
}

/// The status with which a stream ends.
async fn end<T>(stream: &mut Streaming<T>) -> Status {
    loop {
        match stream.message().await {
            Ok(message) => assert!(message.is_some(), "the stream ended without a status"),
            Err(status) => return status,
        }
    }
}

fn token_for(subject: v1::Subject, name: &str) -> v1::CreateTokenRequest {
    v1::CreateTokenRequest {
        subject: subject.into(),
        name: name.to_owned(),
        ttl_seconds: 60,
        scope: String::new(),
    }
}

fn agent_message(node: &str, message: FromAgent) -> v1::AgentMessage {
    v1::AgentMessage { node: node.to_owned(), message: Some(message) }
}

fn hello(node: &str) -> v1::AgentMessage {
    agent_message(
        node,
        FromAgent::Hello(v1::Hello { step_list_version: STEP_LIST_VERSION, ..v1::Hello::default() }),
    )
}

fn ask_for_backups(node: &str) -> v1::AskRequest {
    let kind = Some(v1::asked::Kind::ListBackups(v1::ListBackups {}));
    v1::AskRequest { node: node.to_owned(), asked: Some(v1::Asked { kind }) }
}

#[track_caller]
fn assert_code<const N: usize>(code: Code, answers: [Status; N]) {
    for status in answers {
        assert_eq!(status.code(), code, "{status}");
    }
}

#[tokio::test]
async fn client_without_a_certificate_can_only_enrol() {
    let served = Served::start().await;
    let channel = served.dial_without_certificate().await;
    let mut agents = AgentServiceClient::new(channel.clone());
    let refused = [
        agents.session(tokio_stream::iter([hello("cp1")])).await.unwrap_err(),
        OperatorServiceClient::new(channel.clone()).get(v1::GetRequest::default()).await.unwrap_err(),
        HealthClient::new(channel).check(HealthCheckRequest::default()).await.unwrap_err(),
    ];
    for status in &refused {
        assert!(status.message().contains("client certificate"), "{status}");
    }
    assert_code(Code::Unauthenticated, refused);
    served.identity(v1::Subject::Node, "cp1").await;
}

#[tokio::test]
async fn wrong_or_used_token_is_refused() {
    let served = Served::start().await;
    let token = served.token(v1::Subject::Node, "cp1").await;
    let wrong = JoinToken { secret: "0".repeat(64), ..token.clone() };
    let Err(EnrollmentError::Refused { status, .. }) = served.enroll(&wrong, "cp1").await else { panic!() };
    assert!(status.message().contains("unknown"), "{status}");
    assert_code(Code::Unauthenticated, [*status]);
    assert_fails(served.enroll(&token, "cp2").await, &["made for node cp1"]);
    served.enroll(&token, "cp1").await.unwrap();
    let Err(EnrollmentError::Refused { status, .. }) = served.enroll(&token, "cp1").await else { panic!() };
    assert!(status.message().contains("already used"), "{status}");
    assert_code(Code::AlreadyExists, [*status]);
}

#[tokio::test]
async fn client_certificate_issued_by_another_coordinator_is_refused() {
    let (ours, theirs) = (Served::start().await, Served::start().await);
    let foreign = Identity { ca_pem: ours.local().ca_pem, ..theirs.local() };
    // In TLS 1.3, the client finishes its side of the handshake before it learns that the server
    // has refused its certificate.
    let error = match foreign.endpoint(&ours.url).unwrap().connect().await {
        Err(error) => causes(&error),
        Ok(channel) => {
            let refused = OperatorServiceClient::new(channel).get(v1::GetRequest::default()).await;
            causes(&refused.unwrap_err())
        }
    };
    assert!(error.contains("UnknownCA"), "{error}");
}

#[tokio::test]
async fn grpc_call_is_denied_unless_the_role_of_the_client_permits_it() {
    let served = Served::start().await;
    let viewer = served.identity(v1::Subject::Viewer, "victor").await;
    let agent = served.identity(v1::Subject::Node, "cp1").await;

    let mut viewing = served.operator(&viewer).await;
    viewing.list_nodes(v1::ListNodesRequest::default()).await.unwrap();
    viewing.list_versions(v1::ListVersionsRequest {}).await.unwrap();
    viewing.history(v1::HistoryRequest::default()).await.unwrap();
    viewing.notify(v1::NotifyRequest { test: false }).await.unwrap();
    // A viewer is allowed to send this question to an agent. The call fails only because no agent
    // is connected.
    assert_code(Code::FailedPrecondition, [viewing.ask(ask_for_backups("cp1")).await.unwrap_err()]);
    let mut acting = served.operator(&agent).await;
    let denied = [
        viewing.pause(v1::PauseRequest::default()).await.unwrap_err(),
        viewing.preview(v1::PreviewRequest::default()).await.unwrap_err(),
        viewing.apply(v1::ApplyRequest::default()).await.unwrap_err(),
        viewing.create_token(token_for(v1::Subject::Operator, "eve")).await.unwrap_err(),
        viewing.list_tokens(v1::ListTokensRequest {}).await.unwrap_err(),
        viewing.notify(v1::NotifyRequest { test: true }).await.unwrap_err(),
        viewing.read_store(v1::ReadStoreRequest {}).await.unwrap_err(),
        acting.get(v1::GetRequest::default()).await.unwrap_err(),
        acting.ask(ask_for_backups("cp1")).await.unwrap_err(),
        served.session(&viewer, hello("cp1")).await.err().unwrap(),
    ];
    assert_code(Code::PermissionDenied, denied);
    for identity in [&viewer, &agent] {
        let mut health = HealthClient::new(served.dial(identity).await);
        let answer = health.check(HealthCheckRequest::default()).await.unwrap().into_inner();
        assert_eq!(answer.status(), tonic_health::pb::health_check_response::ServingStatus::Serving);
    }
}

#[tokio::test]
async fn operator_who_joined_with_a_token_can_create_and_revoke_tokens() {
    let served = Served::start().await;
    let token = served.token(v1::Subject::Operator, "alice").await;
    let mut operator = served.operator(&served.enroll(&token, "").await.unwrap()).await;
    let created = operator.create_token(token_for(v1::Subject::Node, "cp1")).await.unwrap();
    let id = created.into_inner().id;
    operator.revoke_token(v1::RevokeTokenRequest { id, ..v1::RevokeTokenRequest::default() }).await.unwrap();
    let history = operator.history(v1::HistoryRequest::default()).await.unwrap().into_inner().events;
    let by_alice = history.iter().filter(|event| event.operator == "alice");
    let kinds: Vec<&str> = by_alice.map(|event| event.kind.as_str()).collect();
    assert_eq!(kinds, ["token-created", "token-revoked"]);
    let newest = v1::HistoryRequest { newest: 1, ..v1::HistoryRequest::default() };
    let newest = operator.history(newest).await.unwrap().into_inner().events;
    assert_eq!(newest.as_slice(), &history[history.len() - 1..]);
}

#[tokio::test]
async fn invalid_requests_are_refused_with_the_right_status_code() {
    let served = Served::start().await;
    let mut operator = served.operator(&served.local()).await;
    let version = v1::MakePlanRequest { to_version: "latest".into(), ..Default::default() };
    let plan = v1::ApplyRequest { plan: Some(v1::Plan::default()), ..Default::default() };
    let invalid = [
        operator.make_plan(version).await.unwrap_err(),
        operator.apply(v1::ApplyRequest::default()).await.unwrap_err(),
        operator.apply(plan).await.unwrap_err(),
        operator
            .get(v1::GetRequest { plan_id: "no-plan".into(), run: 0, changes_only: false })
            .await
            .unwrap_err(),
        operator.retry(v1::RetryRequest { node: "..".into(), drain: None }).await.unwrap_err(),
        operator.create_token(token_for(v1::Subject::Node, "../x")).await.unwrap_err(),
    ];
    assert_code(Code::InvalidArgument, invalid);
    let unknown = v1::RevokeTokenRequest { id: "00000000".into(), ..v1::RevokeTokenRequest::default() };
    let missing = [
        operator.get(v1::GetRequest::default()).await.unwrap_err(),
        operator
            .get(v1::GetRequest { plan_id: "p-0123456789ab".into(), run: 0, changes_only: false })
            .await
            .unwrap_err(),
        operator.pause(v1::PauseRequest::default()).await.unwrap_err(),
        operator.revoke_token(unknown).await.unwrap_err(),
        operator.watch(v1::GetRequest::default()).await.unwrap().into_inner().message().await.unwrap_err(),
    ];
    assert_code(Code::NotFound, missing);
}

// Invariant: ACCESS-1
#[tokio::test]
async fn agent_may_only_send_messages_for_its_own_node() {
    let served = Served::start().await;
    let cp1 = served.identity(v1::Subject::Node, "cp1").await;
    let mut agent = served.session(&cp1, hello("cp2")).await.unwrap();
    assert_code(Code::PermissionDenied, [end(&mut agent.heard).await]);

    let mut agent = served.session(&cp1, hello("cp1")).await.unwrap();
    assert!(matches!(agent.hear().await, ToAgent::Welcome(_)));
    agent.say("cp2", FromAgent::Facts(Box::default())).await;
    let status = end(&mut agent.heard).await;
    assert!(status.message().contains("cp1") && status.message().contains("cp2"), "{status}");
    assert_code(Code::PermissionDenied, [status]);
}

#[tokio::test]
async fn session_with_an_invalid_first_message_ends_with_an_error() {
    let served = Served::start().await;
    let cp1 = served.identity(v1::Subject::Node, "cp1").await;
    let facts = agent_message("cp1", FromAgent::Facts(Box::default()));
    let newer =
        agent_message("cp1", FromAgent::Hello(v1::Hello { step_list_version: 99, ..v1::Hello::default() }));
    let empty = v1::AgentMessage { node: "cp1".to_owned(), message: None };
    for (first, code) in
        [(facts, Code::InvalidArgument), (newer, Code::FailedPrecondition), (empty, Code::InvalidArgument)]
    {
        let mut agent = served.session(&cp1, first).await.unwrap();
        assert_code(code, [end(&mut agent.heard).await]);
    }
}

#[tokio::test]
async fn agent_can_renew_its_certificate_over_its_existing_connection() {
    let served = Served::start().await;
    let cp1 = served.identity(v1::Subject::Node, "cp1").await;
    let mut agent = served.session(&cp1, hello("cp1")).await.unwrap();
    let request = enrollment::CertificateRequest::new("cp1").unwrap();
    agent.say("cp1", FromAgent::RenewCertificateCsrDer(request.csr_der)).await;
    let certificate_pem = loop {
        if let ToAgent::CertificatePem(pem) = agent.hear().await {
            break pem;
        }
    };
    let renewed = Identity { key_pem: request.key_pem, certificate_pem, ca_pem: cp1.ca_pem };
    let mut again = served.session(&renewed, hello("cp1")).await.unwrap();
    assert!(matches!(again.hear().await, ToAgent::Welcome(_)));
    // The second session replaces the first.
    assert_code(Code::Aborted, [end(&mut agent.heard).await]);
}

/// The test starts to upgrade a cluster with one control plane. After the first lease is granted,
/// the test stalls the coordinator, and then restarts it.
// Invariant: SIZE-5
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn lease_survives_a_stall_and_a_restart_of_the_coordinator() {
    let folder = tempfile::tempdir().unwrap();
    let (settings, database) =
        (Settings::of(options(folder.path())).unwrap(), Database::sled(folder.path()).unwrap());
    let coordinator = Coordinator::with(settings, database.clone()).await.unwrap();
    let keeper = Arc::clone(&coordinator.keeper);
    let served = Served::serve(coordinator, folder);
    let cp1 = served.identity(v1::Subject::Node, "cp1").await;
    let mut agent = served.session(&cp1, hello("cp1")).await.unwrap();
    // Wait until the keeper knows the agent. Before that, a plan would be made without the agent's
    // facts.
    assert!(matches!(agent.hear().await, ToAgent::Welcome(_)));
    let mut operator = served.operator(&served.local()).await;
    let policy = v1::Policy {
        drain_timeout_seconds: 60,
        accepted: vec!["api-outage".to_owned(), "drain-only-node".to_owned()],
        ..v1::Policy::default()
    };
    let request =
        v1::MakePlanRequest { to_version: "v1.31.2".into(), policy: Some(policy), ..Default::default() };
    let (answer, _) = answered(&mut agent, operator.make_plan(request)).await;
    let answer = answer.unwrap().into_inner();
    let plan = answer.plan.unwrap_or_else(|| panic!("{:?}", answer.refusals));

    let order = v1::ApplyRequest { plan: Some(plan.clone()), ..v1::ApplyRequest::default() };
    let (rollout, mut received) = answered(&mut agent, operator.apply(order)).await;
    let rollout = rollout.unwrap().into_inner();
    assert_eq!((rollout.phase(), rollout.started_by.as_str()), (v1::RolloutPhase::Preparing, "local"));

    let mut watch = operator.watch(v1::GetRequest::default()).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap().unwrap().phase(), v1::RolloutPhase::Preparing);
    if received.is_empty() {
        received.push(heard(&mut agent).await);
    }
    let Some(ToAgent::Prepare(prepare)) = received.pop() else { panic!("no Prepare arrived: {received:?}") };
    let report = v1::PrepareReport { plan_id: prepare.plan_id, ..v1::PrepareReport::default() };
    agent.say("cp1", FromAgent::PrepareReport(report)).await;
    let grant = granted(&mut agent).await;
    assert_eq!((grant.fencing_token, &grant.plan_hash), (1, &plan.hash));
    let seen = loop {
        let rollout = watch.message().await.unwrap().unwrap();
        if rollout.nodes[0].phase() == v1::NodePhase::Leased {
            break rollout;
        }
    };
    assert_eq!(seen.phase(), v1::RolloutPhase::Running);
    assert!(seen.nodes[0].connected);
    renews_during_a_stall(keeper, &mut agent).await;

    served.stop.send(()).unwrap();
    assert_code(Code::Unavailable, [end(&mut agent.heard).await, end(&mut watch).await]);
    drop((agent, operator, watch));
    served.ended.await.unwrap().unwrap();
    // As at the end of every term: a connection's task may still hold the keeper, and so the store.
    database.close(served.state_dir.path());

    let served = Served::start_in(served.state_dir).await;
    let held = v1::HeldLease { plan_id: plan.id, fencing_token: 1, ended: None };
    let back = v1::Hello {
        step_list_version: STEP_LIST_VERSION,
        highest_token: 1,
        held: Some(held),
        ..v1::Hello::default()
    };
    let mut agent = served.session(&cp1, agent_message("cp1", FromAgent::Hello(back))).await.unwrap();
    assert_eq!(granted(&mut agent).await, grant);
}

/// Holds the keeper's state, as a commit on a hanging disk does. A report of the agent and a task on
/// the runtime's only thread wait for the state, and still lease 1 is renewed.
async fn renews_during_a_stall(keeper: Arc<Keeper>, agent: &mut Agent) {
    let ((stalls, stalled), (release, released)) = (oneshot::channel(), std::sync::mpsc::channel::<()>());
    let holder = Arc::clone(&keeper);
    let stall = tokio::task::spawn_blocking(move || {
        holder.turn(|_| {
            stalls.send(()).unwrap();
            released.recv_timeout(Duration::from_mins(1))
        })
    });
    stalled.await.unwrap();
    let (asks, asked) = oneshot::channel();
    let waiting = tokio::spawn(async move { (asks.send(()), keeper.cluster_name()) });
    asked.await.unwrap();
    agent.say("cp1", FromAgent::Remark(v1::Remark::default())).await;
    agent.say("cp1", FromAgent::RenewLease(v1::RenewLease { fencing_token: 1, ..Default::default() })).await;
    assert!(matches!(heard(agent).await, ToAgent::LeaseRenewed(_)));
    assert!(!stall.is_finished() && !waiting.is_finished());
    release.send(()).unwrap();
    tokio::try_join!(stall, waiting).unwrap().0.unwrap();
}

/// Returns the next message to cp1's agent that is not `MarkNodes`. Acknowledges each `MarkNodes`
/// message, because the coordinator waits for the acknowledgement before it grants a lease.
async fn heard(agent: &mut Agent) -> ToAgent {
    loop {
        match agent.hear().await {
            ToAgent::MarkNodes(order) => {
                let done = v1::NodesMarked { id: order.id, ..v1::NodesMarked::default() };
                agent.say("cp1", FromAgent::NodesMarked(done)).await;
            }
            message => return message,
        }
    }
}

/// Waits for the result of an operator's call. Meanwhile the agent answers requests for facts, and
/// returns an error for questions about workloads. Returns the call's result and the other messages
/// that the agent received.
async fn answered<T>(agent: &mut Agent, call: impl Future<Output = T>) -> (T, Vec<ToAgent>) {
    let mut call = pin!(call);
    let mut rest = Vec::new();
    loop {
        let message = tokio::select! {
            ended = &mut call => return (ended, rest),
            message = heard(agent) => message,
        };
        match message {
            ToAgent::FactsRequest(request) => agent.say("cp1", facts_of_cp1(&request)).await,
            ToAgent::Question(question) => {
                let outcome = Some(Outcome::Failure("not in this test".to_owned()));
                agent
                    .say(
                        "cp1",
                        FromAgent::Answer(v1::Answer { id: question.id, outcome, ..v1::Answer::default() }),
                    )
                    .await;
            }
            message => rest.push(message),
        }
    }
}

/// Waits until the agent receives a lease. Before the coordinator grants the lease, it requests new
/// facts, checks the gates, and updates the taint of the nodes.
async fn granted(agent: &mut Agent) -> v1::Grant {
    loop {
        match heard(agent).await {
            ToAgent::Grant(grant) => return grant,
            ToAgent::FactsRequest(request) => agent.say("cp1", facts_of_cp1(&request)).await,
            _ => {}
        }
    }
}

/// The facts of cp1, which is the only node of its cluster.
fn facts_of_cp1(request: &v1::FactsRequest) -> FromAgent {
    let mut facts = liftlock_testing::facts::facts("cp1", "v1.30.4");
    facts.answers = request.number;
    let cluster = facts.cluster.as_mut().unwrap();
    cluster.nodes.truncate(1);
    (cluster.etcd_members, cluster.etcd_healthy_members) = (1, 1);
    FromAgent::Facts(Box::new(facts))
}

#[tokio::test]
async fn second_coordinator_on_the_same_folder_or_port_is_refused() {
    let served = Served::start().await;
    let second = Coordinator::open(options(served.state_dir.path())).await;
    assert_fails(second, &["open in another process"]);
    let other = tempfile::tempdir().unwrap();
    let address = served.url.to_string().trim_start_matches("https://").parse().unwrap();
    let taken = ServeOptions { listen: Some(address), ..options(other.path()) };
    assert_fails(Coordinator::open(taken).await, &["Stop the other process that uses this port"]);
}

#[tokio::test]
async fn coordinator_writes_its_url_to_a_file_for_local_clients() {
    let served = Served::start().await;
    // Wait until the coordinator answers a call. By then it has written the file with its URL.
    served.dial(&served.local()).await;
    let written = files::read(&served.state_dir.path().join("operator/coordinator")).unwrap().unwrap();
    assert_eq!(written.trim_end(), served.url.to_string());
}

#[tokio::test]
async fn web_page_uses_the_configured_certificate() {
    let state_dir = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let (certificate, key) = (state_dir.path().join("page.pem"), state_dir.path().join("page-key.pem"));
    files::write(&certificate, &made.cert.pem()).unwrap();
    files::write(&key, &made.signing_key.serialize_pem()).unwrap();
    let options = options(state_dir.path());
    let config =
        format!("page-listen = \"127.0.0.1:0\"\npage-certificate = {certificate:?}\npage-key = {key:?}\n");
    files::write(options.config.as_ref().unwrap(), &config).unwrap();
    let served = Served::serve(Coordinator::open(options).await.unwrap(), state_dir);
    let wanted = v1::OpenPageRequest { host: "localhost".to_owned() };
    let page = served.operator(&served.local()).await.open_page(wanted).await.unwrap().into_inner();
    assert_eq!(page.certificate_sha256, "", "browsers may know this certificate");
    let url = page.url.replace("127.0.0.1", "localhost") + "/sign-in";
    let client = liftlock_https::client(&url.parse().unwrap(), Some(&certificate)).unwrap();
    let request = http::Request::get(url).body(String::new()).unwrap();
    let answer = liftlock_https::exchange(&client, request, HANDSHAKE, 1024 * 1024).await.unwrap();
    assert_eq!(answer.status(), http::StatusCode::OK);
    assert!(String::from_utf8_lossy(answer.body()).contains("Sign in to Liftlock"));
}

// Invariant: ACCESS-7
#[tokio::test]
async fn oversized_enrolment_request_is_refused() {
    let served = Served::start().await;
    let mut stranger = AgentServiceClient::new(served.dial_without_certificate().await);
    let of_size = |bytes| v1::EnrollRequest { csr_der: vec![0; bytes], ..v1::EnrollRequest::default() };
    let small = stranger.enroll(of_size(agents::MAX_ENROLMENT - 16)).await.unwrap_err();
    assert_code(Code::Unauthenticated, [small]);
    assert_code(Code::OutOfRange, [stranger.enroll(of_size(agents::MAX_ENROLMENT)).await.unwrap_err()]);
}

#[tokio::test]
async fn agent_may_send_larger_messages_than_an_unauthenticated_client() {
    let served = Served::start().await;
    let cp1 = served.identity(v1::Subject::Node, "cp1").await;
    let large = v1::Hello {
        step_list_version: STEP_LIST_VERSION,
        boot_id: "0".repeat(2 * agents::MAX_ENROLMENT),
        ..v1::Hello::default()
    };
    let mut agent = served.session(&cp1, agent_message("cp1", FromAgent::Hello(large))).await.unwrap();
    assert!(matches!(agent.hear().await, ToAgent::Welcome(_)));
}

// Invariant: ACCESS-7
#[tokio::test]
async fn only_unauthenticated_clients_have_a_request_limit() {
    let served = Served::start().await;
    let mut stranger = AgentServiceClient::new(served.dial_without_certificate().await);
    let mut operator = served.operator(&served.local()).await;
    for _ in 0..MAX_UNAUTHENTICATED_CALLS {
        assert_code(
            Code::Unauthenticated,
            [stranger.enroll(v1::EnrollRequest::default()).await.unwrap_err()],
        );
        operator.list_tokens(v1::ListTokensRequest {}).await.unwrap();
    }
    assert_code(Code::ResourceExhausted, [stranger.enroll(v1::EnrollRequest::default()).await.unwrap_err()]);
    operator.list_tokens(v1::ListTokensRequest {}).await.unwrap();
}

// Invariant: ACCESS-6
#[tokio::test]
async fn revoking_a_token_closes_the_open_streams_of_its_user() {
    let served = Served::start().await;
    let watch = async |identity: &Identity| {
        let mut health = HealthClient::new(served.dial(identity).await);
        let mut stream = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
        stream.message().await.unwrap();
        stream
    };
    let token = served.token(v1::Subject::Operator, "alice").await;
    let mut of_alice = watch(&served.enroll(&token, "").await.unwrap()).await;
    let mut of_bob = watch(&served.identity(v1::Subject::Operator, "bob").await).await;
    served.revoke(token).await;
    tokio::time::timeout(Duration::from_secs(5), end(&mut of_alice)).await.expect("the stream is still open");
    let other = tokio::time::timeout(Duration::from_millis(200), of_bob.message()).await;
    assert!(other.is_err(), "the stream of another operator has ended: {other:?}");
}

// Invariant: ACCESS-6
#[tokio::test]
async fn hello_message_from_a_revoked_agent_is_refused() {
    let served = Served::start().await;
    let token = served.token(v1::Subject::Node, "cp1").await;
    let mut agent = served.silent_session(&served.enroll(&token, "cp1").await.unwrap()).await.unwrap();
    served.revoke(token).await;
    // This `Hello` reports a fencing token that the coordinator has never issued. If the
    // coordinator accepted the message, this fencing token would appear in the history.
    let late = v1::Hello { step_list_version: STEP_LIST_VERSION, highest_token: 99, ..v1::Hello::default() };
    // Ignore an error, because the coordinator may have closed the connection already.
    let _ = agent.sender.send(agent_message("cp1", FromAgent::Hello(late))).await;
    assert!(agent.heard.message().await.is_err(), "the coordinator has welcomed the agent");
    let history = served.operator(&served.local()).await.history(v1::HistoryRequest::default()).await;
    assert_eq!(history.unwrap().into_inner().events.pop().unwrap().kind, "token-revoked");
}

#[tokio::test]
async fn coordinator_closes_a_stream_if_the_agent_sends_no_hello_message() {
    let served = Served::start().await;
    let cp1 = served.identity(v1::Subject::Node, "cp1").await;
    let mut agent = served.silent_session(&cp1).await.unwrap();
    let ended = tokio::time::timeout(3 * agents::HELLO_WITHIN, end(&mut agent.heard)).await;
    assert_code(Code::DeadlineExceeded, [ended.expect("the stream is still open")]);
}
