//! An attacker who poses as the coordinator, and can send any message to the agents.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use camino::Utf8Path;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use liftlock_identity::authority::Authority;
use liftlock_identity::clock::SystemClock;
use liftlock_proto::name::PlanId;
use liftlock_proto::plan::{Purpose, Role};
use liftlock_proto::step::Step;
use liftlock_proto::v1::agent_message::Message as Report;
use liftlock_proto::v1::agent_service_server::{AgentService, AgentServiceServer};
use liftlock_proto::v1::coordinator_message::Message as Order;
use liftlock_proto::v1::{self, answer, asked, from_network, reply, to_network};
use liftlock_standin::serve::Running;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::OwnedReadHalf;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status, Streaming};

use crate::Fleet;

/// How long an agent may take to connect or to answer, on a machine that is busy with other tests.
const LIMIT: Duration = Duration::from_mins(2);

/// The attacker's fake coordinator. It listens on the real coordinator's port, and has a
/// certificate from the real coordinator's CA.
pub struct Impostor {
    arriving: mpsc::UnboundedReceiver<Victim>,
    arrived: BTreeMap<String, Victim>,
    _running: Running,
}

/// A session between an agent and the attacker who poses as its coordinator.
pub struct Victim {
    orders: mpsc::UnboundedSender<Order>,
    reports: BoxStream<'static, v1::AgentMessage>,
    /// The agent's first message.
    pub hello: v1::Hello,
    /// The fencing token of the last lease.
    token: u64,
}

/// A lease that the attacker grants.
#[derive(Debug, Clone)]
pub struct Forged {
    /// The plan's hash.
    pub plan: String,
    /// Whether the node runs the steps or undoes them.
    pub purpose: Purpose,
    /// The steps.
    pub steps: Vec<Step>,
    /// The signatures, if the attacker has any.
    pub approval: Option<v1::Approval>,
}

struct Service(mpsc::UnboundedSender<Victim>);

impl Impostor {
    /// Kills the fleet's coordinator, and starts the attacker's server on the same port. `state` is
    /// a state folder that contains the coordinator's CA.
    pub fn replace(fleet: &mut Fleet, state: &Utf8Path) -> Result<Self> {
        fleet.kill_coordinator()?;
        let authority = Authority::open(state.join("ca").as_std_path(), &SystemClock)?;
        let folder = fleet.folder().join("impostor");
        let own = authority.server(folder.as_std_path(), &["127.0.0.1".to_owned()], &SystemClock)?;
        let tls = ServerTlsConfig::new().identity(Identity::from_pem(own.certificate_pem, own.key_pem));
        let incoming = TcpIncoming::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, fleet.port)))?;
        let (arrive, arriving) = mpsc::unbounded_channel();
        let server = Server::builder().tls_config(tls)?.add_service(AgentServiceServer::new(Service(arrive)));
        let running = Running::spawn(async move { _ = server.serve_with_incoming(incoming).await });
        Ok(Self { arriving, arrived: BTreeMap::new(), _running: running })
    }

    /// Waits until the agent of this node has connected.
    pub async fn victim(&mut self, node: &str) -> Result<Victim> {
        loop {
            if let Some(victim) = self.arrived.remove(node) {
                return Ok(victim);
            }
            let next = tokio::time::timeout(LIMIT, self.arriving.recv()).await;
            let mut victim = next.ok().flatten().with_context(|| format!("{node} does not connect"))?;
            self.arrived.insert(victim.welcome().await?, victim);
        }
    }
}

#[tonic::async_trait]
impl AgentService for Service {
    type SessionStream = BoxStream<'static, Result<v1::CoordinatorMessage, Status>>;

    async fn enroll(&self, _: Request<v1::EnrollRequest>) -> Result<Response<v1::EnrollResponse>, Status> {
        Err(Status::unavailable("the impostor enrols nobody"))
    }

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (victim, orders) =
            Victim::new(request.into_inner().filter_map(async |message| message.ok()).boxed());
        self.0.send(victim).map_err(|_| Status::unavailable("the test has ended"))?;
        Ok(Response::new(orders.map(Ok).boxed()))
    }
}

impl Victim {
    fn new(
        reports: BoxStream<'static, v1::AgentMessage>,
    ) -> (Self, BoxStream<'static, v1::CoordinatorMessage>) {
        let (orders, sent) = mpsc::unbounded_channel();
        let sent =
            UnboundedReceiverStream::new(sent).map(|order| v1::CoordinatorMessage { message: Some(order) });
        (Self { orders, reports, hello: v1::Hello::default(), token: 0 }, sent.boxed())
    }

    /// Simulates an attacker who kills the network process of a node's agent and takes its place.
    /// Opens a session with the agent's root process.
    pub async fn of_network_process(fleet: &mut Fleet, node: &str) -> Result<Self> {
        let listener = fleet.network_process(node)?.take_over()?;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::UnixListener::from_std(listener)?;
        let (socket, _) = tokio::time::timeout(LIMIT, listener.accept()).await??;
        let (from_root, mut to_root) = socket.into_split();
        let frames =
            stream::unfold(from_root, async |mut socket| Some((frame(&mut socket).await.ok()?, socket)));
        let reports = frames.filter_map(async |frame| match frame.kind {
            Some(to_network::Kind::Message(message)) => Some(message),
            _ => None,
        });
        let (mut victim, orders) = Self::new(reports.boxed());
        let mut answers =
            stream::iter([from_network::Kind::Opened(true)]).chain(orders.map(from_network::Kind::Message));
        tokio::spawn(async move {
            loop {
                // An empty message is a heartbeat: it tells the root process that the network
                // process is alive.
                let kind = match tokio::time::timeout(Duration::from_secs(1), answers.next()).await {
                    Ok(None) => return anyhow::Ok(()),
                    next => next.ok().flatten(),
                };
                let bytes = v1::FromNetwork { kind }.encode_to_vec();
                to_root.write_u32(bytes.len().try_into()?).await?;
                to_root.write_all(&bytes).await?;
            }
        });
        victim.welcome().await?;
        Ok(victim)
    }

    /// Reads the agent's hello, answers it, and returns the node's name.
    async fn welcome(&mut self) -> Result<String> {
        let first = self.next().await?;
        let Some(Report::Hello(hello)) = first.message else { bail!("the first message is {first:?}") };
        (self.token, self.hello) = (hello.highest_token, hello);
        self.orders.send(Order::Welcome(v1::Welcome::default()))?;
        Ok(first.node)
    }

    async fn next(&mut self) -> Result<v1::AgentMessage> {
        tokio::time::timeout(LIMIT, self.reports.next()).await?.context("the agent has ended the session")
    }

    /// Grants a lease, and waits until its steps have ended. If they fail, returns the reason. If
    /// the agent asks for credentials to join the cluster, sends it `invitation`.
    pub async fn grant(
        &mut self,
        lease: &Forged,
        invitation: Option<&v1::Invitation>,
    ) -> Result<Result<(), String>> {
        self.token += 1;
        let (fencing_token, ttl_ms) = (self.token, LIMIT.as_millis().try_into()?);
        self.orders.send(Order::Grant(v1::Grant {
            plan_id: PlanId::of_hash(&lease.plan)?.to_string(),
            plan_hash: lease.plan.clone(),
            fencing_token,
            ttl_ms,
            role: Role::Worker.into(),
            steps: lease.steps.iter().cloned().map(Into::into).collect(),
            purpose: lease.purpose.into(),
            known: Vec::new(),
            approval: lease.approval.clone(),
        }))?;
        loop {
            match self.next().await?.message {
                Some(Report::RenewLease(_)) => {
                    self.orders.send(Order::LeaseRenewed(v1::LeaseRenewed { fencing_token, ttl_ms }))?;
                }
                Some(Report::AskToJoin(_)) => {
                    let outcome = invitation.cloned().map(v1::join_answer::Outcome::Invitation);
                    self.orders.send(Order::JoinAnswer(v1::JoinAnswer { fencing_token, outcome }))?;
                }
                Some(Report::LeaseEnd(end)) if end.fencing_token == fencing_token => {
                    self.orders.send(Order::LeaseEndRecorded(v1::LeaseEndRecorded { fencing_token }))?;
                    return Ok(if end.failure.is_empty() { Ok(()) } else { Err(end.failure) });
                }
                _ => {}
            }
        }
    }

    /// Orders the agent to run `forged.steps` as preparation steps. Preparation steps need no
    /// lease. Waits for the agent's report. If a step has failed, returns the reason.
    pub async fn prepare(&mut self, forged: &Forged) -> Result<Result<(), String>> {
        self.orders.send(Order::Prepare(v1::Prepare {
            plan_id: PlanId::of_hash(&forged.plan)?.to_string(),
            steps: forged.steps.iter().cloned().map(Into::into).collect(),
            approval: forged.approval.clone(),
            rehearse: true,
        }))?;
        loop {
            if let Some(Report::PrepareReport(report)) = self.next().await?.message {
                return Ok(if report.failure.is_empty() { Ok(()) } else { Err(report.failure) });
            }
        }
    }

    /// Asks a control plane's agent for credentials with which a machine can join the cluster.
    /// Returns the credentials, or the reason why the agent refused.
    pub async fn invite(&mut self, invite: v1::Invite) -> Result<Result<v1::Invitation, String>> {
        let asked = Some(v1::Asked { kind: Some(asked::Kind::Invite(invite)) });
        self.orders.send(Order::Question(v1::Question { id: 1, asked }))?;
        loop {
            let Some(Report::Answer(answer)) = self.next().await?.message else { continue };
            return match answer.outcome {
                Some(answer::Outcome::Reply(v1::Reply { kind: Some(reply::Kind::Invitation(it)) })) => {
                    Ok(Ok(it))
                }
                Some(answer::Outcome::Refusal(why)) => Ok(Err(why)),
                other => bail!("the answer is {other:?}"),
            };
        }
    }
}

/// Reads one message from the agent's root process.
async fn frame(socket: &mut OwnedReadHalf) -> Result<v1::ToNetwork> {
    let mut bytes = vec![0; socket.read_u32().await?.try_into()?];
    socket.read_exact(&mut bytes).await?;
    Ok(v1::ToNetwork::decode(bytes.as_slice())?)
}
