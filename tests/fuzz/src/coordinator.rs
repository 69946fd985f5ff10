//! The fuzz target for the messages that the coordinator receives. The target passes these messages
//! to the real `Keeper` and to the real gRPC service for operators.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use liftlock_identity::authority::{Authority, CheckedRequest};
use liftlock_identity::clock::SystemClock;
use liftlock_identity::scope::Scope;
use liftlock_identity::subject::Subject;
use liftlock_keeper::{Keeper, SessionId};
use liftlock_proto::crypto;
use liftlock_proto::name::NodeName;
use liftlock_proto::step::STEP_LIST_VERSION;
use liftlock_proto::v1;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::coordinator_message::Message as Order;
use liftlock_proto::v1::operator_service_server::OperatorService as _;
use liftlock_server::rpc::operators::Operators;
use liftlock_store::{Batch, Store, StoreError};
use liftlock_trust::enrollment::CertificateRequest;
use liftlock_view::View as _;
use liftlock_view::nodes::NodesView;
use liftlock_view::paint::Paint;
use liftlock_view::rollout::RolloutView;
use prost::Message;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tonic::Request;
use tonic::transport::server::{Connected as _, TcpConnectInfo, TlsConnectInfo};

/// What tonic knows about a client, including the client's certificate.
type Connection = TlsConnectInfo<TcpConnectInfo>;

/// Passes a series of messages to a coordinator. In `bytes`, each message consists of a type byte,
/// a length and a protobuf message. Type 0 is a message of an agent, type 1 is a request to enrol,
/// and the other types are requests of an operator. Each plan that the coordinator makes is applied
/// at once. Returns `Some` if a rollout has started.
pub fn to_coordinator(mut bytes: &[u8]) -> Option<()> {
    static SHARED: LazyLock<Option<(Arc<Authority>, Connection)>> = LazyLock::new(|| {
        let folder = tempfile::tempdir().ok()?;
        let authority = Authority::open(&folder.path().join("ca"), &SystemClock).ok()?;
        let runtime = Builder::new_current_thread().enable_io().build().ok()?;
        let connection = runtime.block_on(connect_operator(&authority, &folder.path().join("server")))?;
        Some((Arc::new(authority), connection))
    });
    let (authority, connection) = SHARED.clone()?;
    let keeper = Arc::new(Keeper::open(Box::new(NullStore), authority, Box::new(SystemClock)).ok()?);
    let operators = Operators::new(Arc::clone(&keeper));
    let mut coordinator = Coordinator { keeper, operators, connection, agents: BTreeMap::new() };
    // Pause tokio's clock, so that waiting for an unresponsive agent takes no real time.
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .ok()?
        .block_on(async { while coordinator.read(&mut bytes).await.is_some() {} });
    NodesView::from(v1::ListNodesResponse { nodes: coordinator.keeper.nodes(), age_s: 0 }).table(Paint::OFF);
    RolloutView::from(coordinator.keeper.rollout(None).ok()?).table(Paint::OFF);
    Some(())
}

struct Coordinator {
    keeper: Arc<Keeper>,
    operators: Operators,
    connection: Connection,
    agents: BTreeMap<NodeName, (SessionId, watch::Sender<Last>)>,
}

/// The most recent facts and the most recent answer of a simulated agent. Whenever the coordinator
/// asks this agent, the fuzz target replies with these values.
#[derive(Clone, Default)]
struct Last {
    facts: Box<v1::NodeFacts>,
    answer: v1::Answer,
}

impl Coordinator {
    /// Processes the next message. Returns `None` if there is no valid one.
    async fn read(&mut self, bytes: &mut &[u8]) -> Option<()> {
        let kind = *bytes.split_off_first()?;
        macro_rules! call {
            ($($kind:literal $call:ident)*) => {
                match kind {
                    0 => self.handle_message(next(bytes)?),
                    1 => self.enroll(&next(bytes)?),
                    2 => self.upgrade(next(bytes)?).await,
                    $($kind => self.operators.$call(self.request(next(bytes)?)).await.ok().map(drop),)*
                    _ => return None,
                }
            };
        }
        // The coordinator refuses most operator calls that the fuzzer generates. Ignore the result,
        // so that the remaining messages are processed too.
        _ = call! {
            3 list_gates 4 apply 5 get_proposal 6 approve 7 get 8 watch 9 edit 10 pause 11 resume 12 abort
            13 retry 14 rollback 15 preview 16 list_nodes 17 list_versions 18 create_token 19 create_tokens
            20 list_tokens 21 revoke_token 22 history 23 ask 24 check_coordinator 25 notify 26 read_store
            27 open_page
        };
        Some(())
    }

    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.connection.clone());
        request
    }

    fn enroll(&self, request: &v1::EnrollRequest) -> Option<()> {
        // Call the CSR parser directly, so that the fuzzer reaches it. The keeper does not parse
        // the CSR if the request has an invalid join token.
        _ = CheckedRequest::parse(&request.csr_der);
        self.keeper.enroll(request).ok().map(drop)
    }

    async fn upgrade(&self, request: v1::MakePlanRequest) -> Option<()> {
        let conduct = request.conduct.clone();
        let answer = self.operators.make_plan(self.request(request)).await.ok()?.into_inner();
        let order =
            v1::ApplyRequest { plan: answer.plan, onward: answer.onward, conduct, document: String::new() };
        self.operators.apply(self.request(order)).await.ok().map(drop)
    }

    fn handle_message(&mut self, message: v1::AgentMessage) -> Option<()> {
        let (node, payload) = (message.node.parse::<NodeName>().ok()?, message.message?);
        if let FromAgent::Hello(hello) = payload {
            return self.open_session(node, v1::Hello { step_list_version: STEP_LIST_VERSION, ..hello });
        }
        let (session, last) = self.agents.get(&node)?;
        last.send_modify(|last| match &payload {
            FromAgent::Facts(facts) => last.facts.clone_from(facts),
            FromAgent::Answer(answer) => last.answer.clone_from(answer),
            _ => {}
        });
        self.keeper.handle_message(&node, *session, payload).ok().map(drop)
    }

    fn open_session(&mut self, node: NodeName, hello: v1::Hello) -> Option<()> {
        let (outbox, mut orders) = mpsc::channel(1024);
        let session = self.keeper.open_session(&node, None, hello, outbox).ok()?;
        let (sender, last) = watch::channel(Last::default());
        self.agents.insert(node.clone(), (session, sender));
        let keeper = Arc::clone(&self.keeper);
        tokio::spawn(async move {
            while let Some(Ok(order)) = orders.recv().await {
                let Last { facts, answer } = last.borrow().clone();
                let reply = match *order {
                    // Answer a request for facts only if its `pause_ms` is 0. The coordinator sets
                    // a pause when it asks again after invalid facts. Answering that request with
                    // the same facts would cause an endless loop.
                    Order::FactsRequest(asked) if asked.pause_ms == 0 => {
                        FromAgent::Facts(Box::new(v1::NodeFacts { answers: asked.number, ..*facts }))
                    }
                    Order::Question(question) => FromAgent::Answer(v1::Answer { id: question.id, ..answer }),
                    _ => continue,
                };
                _ = keeper.handle_message(&node, session, reply);
            }
        });
        Some(())
    }
}

fn next<M: Message + Default>(bytes: &mut &[u8]) -> Option<M> {
    M::decode_length_delimited(bytes).ok()
}

/// Opens a TLS connection to a port of this process, and authenticates with an operator's
/// certificate. A real handshake is the only way to create a [`Connection`] that has a certificate.
async fn connect_operator(authority: &Authority, folder: &std::path::Path) -> Option<Connection> {
    let chain = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).ok().map(|only| vec![only]);
    let key = |pem: &str| PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(chain(authority.certificate_pem())?);

    let own = authority.server(folder, &["localhost".to_owned()], &SystemClock).ok()?;
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots.clone()), crypto::provider())
        .build()
        .ok()?;
    let server = crypto::server().ok()?.with_client_cert_verifier(clients);
    let server = server.with_single_cert(chain(&own.certificate_pem)?, key(&own.key_pem)?).ok()?;

    let request = CertificateRequest::new("fuzzer").ok()?;
    let subject = Subject::requested(v1::Subject::Operator, "fuzzer").ok()?;
    let checked = CheckedRequest::parse(&request.csr_der).ok()?;
    let certificate = authority.sign(&checked, &subject, &Scope::Unset, 0..u32::MAX.into()).ok()?;
    let client = crypto::client().ok()?.with_root_certificates(roots);
    let client = client.with_client_auth_cert(chain(&certificate)?, key(&request.key_pem)?).ok()?;

    let listener = TcpListener::bind("127.0.0.1:0").await.ok()?;
    let near = TcpStream::connect(listener.local_addr().ok()?).await.ok()?;
    let (accepted, _client) = tokio::join!(
        TlsAcceptor::from(Arc::new(server)).accept(listener.accept().await.ok()?.0),
        TlsConnector::from(Arc::new(client)).connect("localhost".try_into().ok()?, near),
    );
    Some(accepted.ok()?.connect_info())
}

/// A store that keeps nothing.
struct NullStore;

impl Store for NullStore {
    fn load(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        Ok(BTreeMap::new())
    }

    fn commit(&self, _: &Batch) -> Result<(), StoreError> {
        Ok(())
    }
}
