use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use futures::StreamExt;
use liftlock_agent_engine::context::{Context, PrepareContext};
use liftlock_agent_engine::step::{Observed, PreState, Preparation, StepFailure, StepRunner};
use liftlock_agent_host::disk::Disk;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{Bounds, Clock, Commands, Host, HostResult, Limits, Lines, Template, UnitState};
use liftlock_agent_linux::LocalDisk;
use liftlock_agent_linux::system::RealClock;
use liftlock_agent_node::resources::Resources;
use liftlock_model::{Shape, Twin};
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::argv::Argv;
use liftlock_proto::retention::Retention;
use liftlock_proto::step::Step;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_proto::v1::{self, AgentMessage, CoordinatorMessage};
use liftlock_proto::version::KubernetesVersion;
use liftlock_trust::enrollment::{DialError, EnrollmentError, Identity, Trust};
use rcgen::{CertificateParams, DnType, KeyPair};
use secrecy::SecretString;
use tokio::sync::{OwnedMutexGuard, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::*;
use crate::identity::Issuer;

/// How long a test waits for the agent before the test fails. This is long enough even on a busy
/// machine.
const PATIENCE: Duration = Duration::from_mins(1);
const PLAN: &str = "p-0123456789ab";
const HOUR: u64 = 3600;

/// An in-memory fake of the coordinator. When the agent opens a stream, the fake passes it to the
/// test.
struct FakeTransport(mpsc::Sender<Stream>);

/// A stream between one agent and the test, which acts as the coordinator.
struct Stream {
    from_agent: mpsc::Receiver<AgentMessage>,
    to_agent: mpsc::Sender<Result<CoordinatorMessage, Status>>,
    /// Messages that arrived while the test was waiting for a different message.
    passed: VecDeque<FromAgent>,
}

#[async_trait]
impl Transport for FakeTransport {
    async fn open(
        &self,
        _: &CoordinatorUrl,
        _: &Identity,
        from_agent: mpsc::Receiver<AgentMessage>,
    ) -> Result<IncomingMessages, TransportError> {
        let (to_agent, from_coordinator) = mpsc::channel(16);
        let stream = Stream { from_agent, to_agent, passed: VecDeque::new() };
        let gone = |_| TransportError::Unreachable("the test has ended".to_owned());
        self.0.send(stream).await.map_err(gone)?;
        Ok(ReceiverStream::new(from_coordinator).boxed())
    }

    fn jitter(&self) -> u32 {
        0
    }
}

#[async_trait]
impl Issuer for FakeTransport {
    async fn request_certificate(
        &self,
        coordinator: &CoordinatorUrl,
        _: Trust,
        _: v1::EnrollRequest,
    ) -> Result<v1::EnrollResponse, EnrollmentError> {
        let source = DialError::Reported("this network has no certificates".to_owned());
        Err(EnrollmentError::Connect { coordinator: coordinator.clone(), source })
    }
}

/// Waits for a message that matches `$pattern`. Returns `$part`, which can use the pattern's
/// bindings.
macro_rules! hear {
    ($stream:expr, $pattern:pat $(if $condition:expr)? => $part:expr) => {
        $stream
            .hear(|received| match received {
                $pattern $(if $condition)? => Some($part),
                _ => None,
            })
            .await
    };
}

impl Stream {
    async fn send(&self, message: ToAgent) {
        self.to_agent.send(Ok(CoordinatorMessage { message: Some(message) })).await.unwrap();
    }

    /// Waits for a message for which `wanted` returns `Some`. Other messages are kept for later.
    async fn hear<T>(&mut self, wanted: impl Fn(&FromAgent) -> Option<T>) -> T {
        if let Some(at) = self.passed.iter().position(|received| wanted(received).is_some()) {
            return self.passed.remove(at).and_then(|received| wanted(&received)).unwrap();
        }
        loop {
            let message = timeout(PATIENCE, self.from_agent.recv()).await.expect("the agent sends nothing");
            let AgentMessage { node, message } = message.expect("the agent ended the stream");
            assert_eq!(node, "cp1");
            let received = message.unwrap();
            match wanted(&received) {
                Some(found) => return found,
                None => self.passed.push_back(received),
            }
        }
    }

    async fn hello(&mut self) -> v1::Hello {
        let hello = hear!(self, FromAgent::Hello(hello) => hello.clone());
        assert!(self.passed.is_empty(), "a message came before the Hello");
        self.send(ToAgent::Welcome(v1::Welcome {
            coordinator_version: "test".to_owned(),
            ..v1::Welcome::default()
        }))
        .await;
        hello
    }

    /// Requests the node's facts, and returns the errors that they list. Tests also use this call
    /// to wait until the agent has processed all earlier messages.
    async fn errors(&mut self) -> Vec<String> {
        self.send(ToAgent::FactsRequest(v1::FactsRequest::default())).await;
        hear!(self, FromAgent::Facts(facts) => facts.errors.clone())
    }

    /// Receives the agent's reports of facts. Each report answers a numbered request. Stops after
    /// the answer to request number `last`, and returns the request numbers of all reports.
    async fn answered(&mut self, last: u64) -> Vec<u64> {
        let mut answered = Vec::new();
        while answered.last() != Some(&last) {
            answered.push(hear!(self, FromAgent::Facts(facts) => facts.answers));
        }
        answered
    }

    async fn ask(&mut self, id: u64, kind: Option<Kind>) -> Outcome {
        self.send(ToAgent::Question(v1::Question { id, asked: Some(v1::Asked { kind }) })).await;
        hear!(self, FromAgent::Answer(v1::Answer { id: of, outcome: Some(outcome), .. }) if *of == id => outcome.clone())
    }

    /// Asks a question, and checks that the agent refuses it with an error that contains `reason`.
    async fn is_refused(&mut self, id: u64, kind: Option<Kind>, reason: &str) {
        let Outcome::Refusal(why) = self.ask(id, kind).await else { panic!("question {id} was answered") };
        assert!(why.contains(reason), "{why}");
    }

    /// Grants a lease, and waits until its step has started.
    async fn start_lease(&mut self, token: u64) {
        self.send(long_grant(token)).await;
        self.step(v1::StepState::Started).await;
    }

    async fn revoke_lease(&mut self, reason: &str) {
        let refused = v1::LeaseRefused { fencing_token: 7, reason: reason.to_owned() };
        self.send(ToAgent::LeaseRefused(refused)).await;
        self.errors().await;
    }

    async fn lease_end(&mut self) -> v1::LeaseEnd {
        hear!(self, FromAgent::LeaseEnd(end) => end.clone())
    }

    async fn step(&mut self, state: v1::StepState) -> v1::StepReport {
        let step = "restore-schedulability";
        hear!(self, FromAgent::StepReport(report) if report.step == step && report.state() == state => report.clone())
    }

    /// Waits until the agent ends the stream.
    async fn ended(&mut self) {
        let end = async { while self.from_agent.recv().await.is_some() {} };
        timeout(PATIENCE, end).await.expect("the agent keeps the stream open");
    }
}

/// Creates a certificate for the node cp1. `since` is the certificate's age and `ends` is its
/// remaining lifetime, both in seconds.
fn certificate(key: &KeyPair, since: u64, ends: u64) -> String {
    let now = Duration::from_millis(RealClock.unix_ms());
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "cp1");
    params.not_before = (UNIX_EPOCH + now - Duration::from_secs(since)).into();
    params.not_after = (UNIX_EPOCH + now + Duration::from_secs(ends)).into();
    params.self_signed(key).unwrap().pem()
}

/// A node whose agent can be started and stopped.
struct Bench {
    key: KeyPair,
    transport: Arc<FakeTransport>,
    streams: mpsc::Receiver<Stream>,
    node: Node,
    dir: tempfile::TempDir,
    /// The paths of empty files that the node has from the start.
    files: Vec<String>,
}

/// The state of the fake node. The fake steps read and change it.
#[derive(Clone, Default)]
struct Node {
    done: Arc<AtomicBool>,
    /// While the test holds this lock, the fake step cannot finish.
    hold: Arc<tokio::sync::Mutex<()>>,
    permitted: Arc<Mutex<Vec<bool>>>,
    /// This lock simulates a command that was started before the agent restarted and is still
    /// running. The command ends when the test releases the lock.
    command: Arc<tokio::sync::Mutex<()>>,
}

/// A fake implementation of `Commands`. It simulates a command that still runs after a restart of
/// the agent.
struct CommandLeftRunning {
    node: Node,
    others: Arc<dyn Commands>,
}

#[async_trait]
impl Commands for CommandLeftRunning {
    async fn until_idle(&self, waits: &(dyn for<'a> Fn(&'a str) + Send + Sync)) -> HostResult<()> {
        if self.node.command.try_lock().is_err() {
            waits("liftlock-kubeadm.service");
        }
        drop(self.node.command.lock().await);
        Ok(())
    }

    async fn read(&self, argv: &Argv, limit: Duration) -> HostResult<String> {
        self.others.read(argv, limit).await
    }

    async fn render(&self, kubeadm: KubernetesVersion, template: &Template) -> HostResult<String> {
        self.others.render(kubeadm, template).await
    }

    async fn run(&self, _: &Permit, _: &str, _: &Argv, _: &Bounds, _: &dyn Lines) -> HostResult<()> {
        unreachable!("the steps of these tests run no command")
    }

    async fn run_undisturbing(&self, _: &str, _: &Argv, _: Limits, _: &dyn Lines) -> HostResult<()> {
        unreachable!("the preparations of these tests run no command")
    }

    async fn upgrade_agent(&self, _: &Idle, _: &Argv, _: Limits) -> HostResult<()> {
        unreachable!("no agent is upgraded in these tests")
    }

    async fn upload_certificates(&self, _: &Idle, _: KubernetesVersion) -> HostResult<SecretString> {
        unreachable!("no machine joins in these tests")
    }

    async fn unit_state(&self, unit: &str) -> HostResult<UnitState> {
        self.others.unit_state(unit).await
    }
}

#[async_trait]
impl StepRunner for Node {
    async fn check(&self, _cx: &Context) -> Result<Observed, StepFailure> {
        Ok(if self.done.load(Ordering::SeqCst) { Observed::Done } else { Observed::Absent })
    }

    async fn capture(&self, _cx: &Context) -> Result<PreState, StepFailure> {
        Ok(PreState::Null)
    }

    async fn run(&self, cx: &Context, _pre: &PreState) -> Result<(), StepFailure> {
        drop(self.hold.lock().await);
        self.permitted.lock().unwrap().push(cx.permit().is_ok());
        cx.permit()?;
        self.done.store(true, Ordering::SeqCst);
        Ok(())
    }

    async fn undo(&self, _cx: &Context, _pre: &PreState) -> Result<(), StepFailure> {
        Ok(())
    }
}

#[async_trait]
impl Preparation for Node {
    async fn run(&self, cx: &PrepareContext) -> Result<(), StepFailure> {
        cx.reporter.line(cx.step, "fetched");
        Err(StepFailure::Refused("the disk is too full".to_owned()))
    }
}

/// A running agent.
struct Running {
    stop: watch::Sender<bool>,
    agent: JoinHandle<Result<(), StartError>>,
}

impl Running {
    async fn stop(self) {
        self.stop.send(true).unwrap();
        timeout(PATIENCE, self.agent).await.expect("the agent does not stop").unwrap().unwrap();
    }
}

impl Bench {
    fn new() -> Self {
        let (sender, streams) = mpsc::channel(4);
        Self {
            key: KeyPair::generate().unwrap(),
            transport: Arc::new(FakeTransport(sender)),
            streams,
            node: Node::default(),
            dir: tempfile::tempdir().unwrap(),
            files: Vec::new(),
        }
    }

    fn state_dir(&self) -> Utf8PathBuf {
        Utf8Path::from_path(self.dir.path()).unwrap().join("state")
    }

    fn journal(&self, ending: &str) -> Utf8PathBuf {
        self.state_dir().join(format!("journal/{PLAN}-7.{ending}"))
    }

    fn host(&self) -> Host {
        let version = "v1.19.7".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 0, version, offered: version });
        for path in &self.files {
            twin.world().change("cp1", |machine| machine.disk.put(path, "", 0o600)).unwrap();
        }
        let mut host = twin.host("cp1");
        host.clock = Arc::new(RealClock);
        host.commands = Arc::new(CommandLeftRunning { node: self.node.clone(), others: host.commands });
        host.layout.state_dir = self.state_dir();
        host
    }

    /// Starts the agent with a certificate. `since` is the certificate's age and `ends` is its
    /// remaining lifetime, both in seconds.
    async fn start_certified(&self, since: u64, ends: u64) -> Running {
        let (node, preparation) = (self.node.clone(), self.node.clone());
        let disk: Arc<dyn Disk> = Arc::new(LocalDisk);
        let place = AgentContext {
            host: self.host(),
            resources: Resources::default(),
            node: "cp1".parse().unwrap(),
            disk: Arc::clone(&disk),
            steps: Arc::new(move |_, _| Some(Box::new(node.clone()))),
            preparations: Arc::new(move |_| Some(Box::new(preparation.clone()))),
            tasks: Arc::new(Threads),
            transport: Arc::clone(&self.transport) as _,
            retention: Retention { keep: Some(1), ..Retention::default() },
        };
        let store = IdentityStore::new(disk, self.state_dir().join("identity"));
        let certificate_pem = certificate(&self.key, since, ends);
        let identity = Identity { key_pem: self.key.serialize_pem(), certificate_pem, ca_pem: String::new() };
        let coordinator = "https://coordinator:7443".parse().unwrap();
        let enrolled = store.validate_and_store(identity, &coordinator, &place.node).unwrap();
        let agent = Agent::open(place, store, enrolled).await.unwrap();
        let (stop, stopped) = watch::channel(false);
        Running { stop, agent: tokio::spawn(agent.run(stopped)) }
    }

    async fn start(&self) -> Running {
        self.start_certified(0, HOUR).await
    }

    /// Waits until the agent connects and sends its `Hello`.
    async fn connected(&mut self) -> (Stream, v1::Hello) {
        let stream = timeout(PATIENCE, self.streams.recv()).await;
        let mut stream = stream.expect("the agent does not connect").unwrap();
        let hello = stream.hello().await;
        (stream, hello)
    }

    /// Blocks the fake step of the next lease. The step can finish only after the returned guard is
    /// dropped.
    async fn hold(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.node.hold).lock_owned().await
    }

    fn is_closed(&self) -> bool {
        self.journal("ended").exists() && !self.journal("journal").exists()
    }
}

pub(super) fn grant(token: u64, ttl: Duration) -> v1::Grant {
    v1::Grant {
        plan_id: PLAN.to_owned(),
        plan_hash: "0123456789ab".to_owned(),
        approval: None,
        fencing_token: token,
        ttl_ms: u32::try_from(ttl.as_millis()).unwrap(),
        role: v1::Role::Worker.into(),
        steps: vec![Step::RestoreSchedulability {}.into()],
        purpose: v1::Purpose::Raise.into(),
        known: Vec::new(),
    }
}

fn long_grant(token: u64) -> ToAgent {
    ToAgent::Grant(grant(token, PATIENCE))
}

/// A connected agent.
async fn connected() -> (Bench, Running, Stream) {
    let mut bench = Bench::new();
    let agent = bench.start().await;
    let (stream, _) = bench.connected().await;
    (bench, agent, stream)
}

/// Starts an agent and grants it a lease with fencing token 7. The agent then blocks in a step
/// until the returned guard is dropped.
async fn leased() -> (Bench, Running, Stream, OwnedMutexGuard<()>) {
    let (bench, agent, mut stream) = connected().await;
    let held = bench.hold().await;
    stream.start_lease(7).await;
    (bench, agent, stream, held)
}

/// Starts an agent, grants it a lease with the token 7, and restarts the agent. The result includes
/// the `Hello` that the agent sends after the restart.
async fn restarted() -> (Bench, Running, Stream, v1::Hello, OwnedMutexGuard<()>) {
    let (mut bench, agent, _stream, held) = leased().await;
    agent.stop().await;
    // Give the new agent its own `Node`. The old agent's engine is still alive in this process, and
    // is blocked in a step that uses `bench.node`.
    bench.node = Node::default();
    let agent = bench.start().await;
    let (stream, hello) = bench.connected().await;
    (bench, agent, stream, hello, held)
}

#[tokio::test]
async fn new_request_to_taint_nodes_replaces_one_that_still_pauses() {
    let (_bench, agent, mut stream, held) = leased().await;
    let order = |id, nodes: &[&str], pause_ms| {
        let nodes = nodes.iter().map(|&node| node.to_owned()).collect();
        ToAgent::MarkNodes(v1::MarkNodes { id, nodes, pause_ms, ..v1::MarkNodes::default() })
    };
    stream.send(order(1, &["w9"], 600_000)).await;
    stream.send(order(2, &["cp1", "w9"], 600_000)).await;
    stream.send(order(3, &["cp1"], 0)).await;
    let first = hear!(stream, FromAgent::NodesMarked(marked) => marked.clone());
    stream.send(order(4, &[], 1)).await;
    let last = hear!(stream, FromAgent::NodesMarked(marked) => marked.clone());
    assert_eq!((first.id, first.added, first.failure.as_str()), (3, vec!["cp1".to_owned()], ""));
    assert_eq!((last.id, last.removed, last.failure.as_str()), (4, vec!["cp1".to_owned()], ""));
    drop(held);
    stream.lease_end().await;
    agent.stop().await;
}

#[tokio::test]
async fn agent_that_has_lost_its_state_reports_the_newest_lease_of_its_backups() {
    let mut bench = Bench::new();
    for (node, token) in [("cp1", 9), ("cp1", 12), ("other", 13)] {
        let backup = format!("/etc/kubernetes/tmp/liftlock-{PLAN}-{node}-20261121T150007Z");
        bench.files.push(format!("{backup}/written-by-lease-{token}"));
    }
    let agent = bench.start().await;
    let (_stream, hello) = bench.connected().await;
    assert_eq!(hello.highest_token, 12);
    agent.stop().await;
}

#[tokio::test]
async fn agent_keeps_reporting_the_end_of_a_lease_until_the_coordinator_records_it() {
    let mut bench = Bench::new();
    let agent = bench.start().await;
    let (mut first, hello) = bench.connected().await;
    assert_eq!((hello.highest_token, hello.held), (0, None));
    first.start_lease(7).await;
    first.step(v1::StepState::Succeeded).await;
    let end = first.lease_end().await;
    assert_eq!((end.fencing_token, end.failure.as_str()), (7, ""));

    drop(first);
    let (_second, hello) = bench.connected().await;
    assert_eq!(hello.highest_token, 7);
    assert_eq!(hello.held.unwrap().ended, Some(end.clone()));
    agent.stop().await;

    let agent = bench.start().await;
    let (mut third, hello) = bench.connected().await;
    assert_eq!(hello.held.unwrap().ended, Some(end.clone()), "the end was lost in a restart");
    assert!(bench.journal("journal").exists());
    third.send(ToAgent::LeaseEndRecorded(v1::LeaseEndRecorded { fencing_token: 7 })).await;
    third.send(long_grant(7)).await;
    assert_eq!(third.lease_end().await, end, "a lease that had ended ran again");
    assert!(bench.is_closed());
    agent.stop().await;
}

#[tokio::test]
async fn agent_resends_its_step_reports_after_it_reconnects_or_restarts() {
    let (mut bench, mut agent, mut stream) = connected().await;
    stream.send(long_grant(7)).await;
    let ended_ms = stream.step(v1::StepState::Succeeded).await.at_ms;
    stream.lease_end().await;
    drop(stream);
    // Keep each stream open, so that the agent does not reconnect before the test restarts it.
    let mut open = Vec::new();
    for restarts in [false, true] {
        if restarts {
            agent.stop().await;
            agent = bench.start().await;
        }
        let (mut stream, _) = bench.connected().await;
        let first = hear!(stream, FromAgent::StepReport(report) => report.state());
        let last = hear!(stream, FromAgent::StepReport(report) => report.clone());
        assert_eq!((first, last.state()), (v1::StepState::Started, v1::StepState::Succeeded));
        assert!(last.attempt == 1 && last.at_ms <= ended_ms && ended_ms <= last.sent_at_ms, "{last:?}");
        open.push(stream);
    }
    agent.stop().await;
}

#[tokio::test]
async fn restarted_agent_resumes_work_only_after_its_lease_is_granted_again() {
    let (bench, agent, mut stream, hello, _held) = restarted().await;
    let lease = hello.held.unwrap();
    assert_eq!((lease.fencing_token, lease.ended), (7, None));
    assert!(!bench.node.done.load(Ordering::SeqCst), "the agent continued without a grant");
    stream.send(long_grant(7)).await;
    assert_eq!(stream.lease_end().await.failure, "");
    agent.stop().await;
}

#[tokio::test]
async fn agent_renews_its_lease_while_a_step_runs() {
    let (bench, agent, mut stream) = connected().await;
    let held = bench.hold().await;
    let ttl = Duration::from_secs(2);
    stream.send(ToAgent::Grant(grant(7, ttl))).await;
    let started = RealClock.monotonic();
    // Keep renewing the lease until twice its TTL has passed. Without the renewals, the lease would
    // expire during this time.
    while RealClock.monotonic() < started + 2 * ttl {
        assert_eq!(hear!(stream, FromAgent::RenewLease(renew) => renew.fencing_token), 7);
        let ttl_ms = u32::try_from(ttl.as_millis()).unwrap();
        stream.send(ToAgent::LeaseRenewed(v1::LeaseRenewed { fencing_token: 7, ttl_ms })).await;
    }
    drop(held);
    assert_eq!(stream.lease_end().await.failure, "");
    agent.stop().await;
}

#[tokio::test]
async fn agent_with_an_expired_lease_changes_nothing_until_it_gets_the_lease_again() {
    let (mut bench, agent, mut stream) = connected().await;
    let held = bench.hold().await;
    stream.send(ToAgent::Grant(grant(7, Duration::from_secs(2)))).await;
    stream.step(v1::StepState::Started).await;
    RealClock.sleep(Duration::from_millis(2100)).await;
    drop(held);
    stream.ended().await;
    assert_eq!(*bench.node.permitted.lock().unwrap(), [false]);
    let (mut stream, hello) = bench.connected().await;
    assert_eq!(hello.held.unwrap().ended, None);
    stream.send(long_grant(7)).await;
    assert_eq!(stream.lease_end().await.failure, "");
    assert_eq!(*bench.node.permitted.lock().unwrap(), [false, true]);
    agent.stop().await;
}

#[tokio::test]
async fn agent_stops_work_and_closes_the_journal_when_its_lease_is_revoked() {
    let (mut bench, agent, mut stream, held) = leased().await;
    stream.revoke_lease("an operator revoked it").await;
    drop(held);
    let end = stream.lease_end().await;
    assert_eq!(end.fencing_token, 7);
    let revoked = "revoked this node's lease (its permission to run steps) before the steps had finished";
    assert!(end.failure.contains(revoked), "{}", end.failure);
    assert_eq!(*bench.node.permitted.lock().unwrap(), [false]);
    drop(stream);
    assert_eq!(bench.connected().await.1.held, None);
    assert!(bench.journal("ended").exists());
    agent.stop().await;
}

#[tokio::test]
async fn restarted_agent_drops_a_lease_that_the_coordinator_refuses() {
    let (mut bench, agent, mut stream, hello, _held) = restarted().await;
    assert!(hello.held.is_some());
    stream.revoke_lease("the rollout was aborted").await;
    stream.lease_end().await;
    assert!(bench.is_closed());
    drop(stream);
    let (_stream, hello) = bench.connected().await;
    assert_eq!((hello.held, hello.highest_token), (None, 7));
    agent.stop().await;
}

// Invariant: CRASH-5
#[tokio::test]
async fn revoked_lease_ends_only_after_its_running_command_exits() {
    let (bench, agent, mut stream, _, _held) = restarted().await;
    let kubeadm = Arc::clone(&bench.node.command).lock_owned().await;
    stream.revoke_lease("the store is an older copy").await;
    // Grant a lease for another plan. The agent must not start its steps yet, because two kubeadm
    // commands would then run at once.
    let (plan_id, plan_hash) = ("p-ba9876543210".to_owned(), "ba9876543210".to_owned());
    let other_plan = v1::Grant { plan_id, plan_hash, ..grant(8, PATIENCE) };
    stream.send(ToAgent::Grant(other_plan)).await;
    stream.errors().await;
    let is_of_lease_7 = |received: &FromAgent| match received {
        FromAgent::StepReport(report) => report.fencing_token == 7,
        received => !matches!(received, FromAgent::LeaseEnd(_)),
    };
    assert!(stream.passed.iter().all(is_of_lease_7), "lease 8 has started, or lease 7 has ended");
    assert!(!bench.is_closed() && !bench.node.done.load(Ordering::SeqCst));
    let (kind, line) = hear!(stream, FromAgent::OutputLine(output) => (output.kind(), output.line.clone()));
    assert_eq!(kind, v1::OutputKind::CommandRuns);
    assert!(line.contains("run `systemctl stop liftlock-kubeadm.service`"), "{line}");
    drop(kubeadm);
    let revoked = stream.lease_end().await;
    assert_eq!(revoked.fencing_token, 7);
    assert!(revoked.failure.contains("None of these steps is still running"), "{}", revoked.failure);
    let next = stream.lease_end().await;
    assert_eq!((next.fencing_token, next.failure.as_str()), (8, ""));
    agent.stop().await;
}

// Invariant: CRASH-5
#[tokio::test]
async fn new_lease_does_not_start_while_a_command_of_the_previous_lease_is_running() {
    let (bench, agent, mut stream, _, _held) = restarted().await;
    let kubeadm = Arc::clone(&bench.node.command).lock_owned().await;
    stream.send(long_grant(8)).await;
    stream.errors().await;
    assert!(!bench.node.done.load(Ordering::SeqCst), "two commands could run at the same time");
    drop(kubeadm);
    assert_eq!(stream.lease_end().await.fencing_token, 7);
    assert_eq!(stream.lease_end().await.fencing_token, 8);
    agent.stop().await;
}

#[tokio::test]
async fn step_report_says_when_the_event_happened_and_when_the_report_was_sent() {
    let (_bench, agent, mut stream) = connected().await;
    let before = RealClock.unix_ms();
    stream.send(long_grant(7)).await;
    let report = stream.step(v1::StepState::Succeeded).await;
    assert!([before, report.at_ms, report.sent_at_ms].is_sorted(), "{report:?}");
    agent.stop().await;
}

#[tokio::test]
async fn new_lease_waits_for_the_previous_step_to_stop() {
    let (bench, agent, mut stream, held) = leased().await;
    stream.send(long_grant(8)).await;
    stream.errors().await;
    assert!(bench.node.permitted.lock().unwrap().is_empty(), "two engines ran at the same time");
    drop(held);
    let older = stream.lease_end().await;
    assert_eq!(older.fencing_token, 7);
    let revoked = "revoked this node's lease (its permission to run steps) before the steps had finished";
    assert!(older.failure.contains(revoked), "{}", older.failure);
    let end = stream.lease_end().await;
    assert_eq!((end.fencing_token, end.failure.as_str()), (8, ""));
    assert_eq!(*bench.node.permitted.lock().unwrap(), [false, true]);
    assert!(bench.journal("ended").exists());
    agent.stop().await;
}

#[tokio::test]
async fn lease_with_a_lower_fencing_token_is_refused_with_a_reason() {
    let (_bench, agent, mut stream) = connected().await;
    stream.send(long_grant(7)).await;
    stream.lease_end().await;
    stream.send(long_grant(6)).await;
    let end = stream.lease_end().await;
    assert_eq!(end.fencing_token, 6);
    assert!(end.failure.contains("already seen the newer lease 7"), "{}", end.failure);
    agent.stop().await;
}

// Invariant: BACK-2
#[tokio::test]
async fn rollback_without_a_journal_succeeds_only_if_the_node_is_unchanged() {
    let (_bench, agent, mut stream) = connected().await;
    // The node has kubeadm v1.19.7. If the plan's target is v1.20.2, the plan cannot have installed
    // this kubeadm, so the node counts as unchanged. If the target is v1.19.7, the plan may have
    // installed it.
    for (token, to, is_unchanged) in [(7, "v1.20.2", true), (8, "v1.19.7", false)] {
        let steps = vec![Step::InstallKubeadm { version: to.parse().unwrap() }.into()];
        let purpose = v1::Purpose::RollBack.into();
        stream.send(ToAgent::Grant(v1::Grant { steps, purpose, ..grant(token, PATIENCE) })).await;
        let end = stream.lease_end().await;
        assert_eq!((end.fencing_token, end.failure.is_empty()), (token, is_unchanged), "{}", end.failure);
    }
    agent.stop().await;
}

// Invariant: LEASE-3
#[tokio::test]
async fn old_lease_is_refused_even_if_the_fencing_token_file_is_damaged() {
    let mut bench = Bench::new();
    LocalDisk.create_folder(&bench.state_dir().join("journal")).unwrap();
    LocalDisk.replace(&bench.journal("ended"), b"the journal of lease 7").unwrap();
    LocalDisk.replace(&bench.state_dir().join("fence"), b"7 damaged").unwrap();
    let agent = bench.start().await;
    let (mut stream, _) = bench.connected().await;
    stream.send(long_grant(6)).await;
    let end = stream.lease_end().await;
    assert!(end.failure.contains("already seen the newer lease 7"), "{}", end.failure);
    agent.stop().await;
}

#[tokio::test]
async fn agent_closes_the_stream_and_reconnects_after_an_invalid_message() {
    let (mut bench, agent, mut stream) = connected().await;
    let nonsense = [
        None,
        Some(ToAgent::Prepare(v1::Prepare {
            rehearse: false,
            approval: None,
            plan_id: "../../etc".to_owned(),
            steps: Vec::new(),
        })),
        Some(ToAgent::Grant(v1::Grant::default())),
    ];
    for message in nonsense {
        stream.to_agent.send(Ok(CoordinatorMessage { message })).await.unwrap();
        stream.ended().await;
        (stream, _) = bench.connected().await;
    }
    agent.stop().await;
}

#[tokio::test]
async fn agent_with_a_damaged_journal_reports_the_damage_and_refuses_every_lease() {
    let mut bench = Bench::new();
    LocalDisk.create_folder(&bench.state_dir().join("journal")).unwrap();
    LocalDisk.replace(&bench.journal("journal"), b"not a journal at all").unwrap();
    let agent = bench.start().await;
    let (mut stream, hello) = bench.connected().await;
    assert_eq!(hello.held, None);
    assert!(stream.errors().await.iter().any(|error| error.contains("is damaged at byte 0")));
    stream.send(long_grant(7)).await;
    let end = stream.lease_end().await;
    assert!(end.failure.contains("is damaged at byte 0"), "{}", end.failure);
    assert!(!bench.node.done.load(Ordering::SeqCst));
    agent.stop().await;
}

#[tokio::test]
async fn damaged_journal_is_no_longer_reported_after_it_was_moved_away() {
    let mut bench = Bench::new();
    LocalDisk.create_folder(&bench.state_dir().join("journal")).unwrap();
    LocalDisk.replace(&bench.journal("journal"), b"not a journal at all").unwrap();
    let agent = bench.start().await;
    let (mut stream, _) = bench.connected().await;
    let is_damage = |error: &String| error.contains("is damaged at byte 0");
    assert!(stream.errors().await.iter().any(is_damage));
    LocalDisk.rename(&bench.journal("journal"), &bench.state_dir().join("damaged")).unwrap();
    assert!(!stream.errors().await.iter().any(is_damage));
    agent.stop().await;
}

fn facts_request(number: u64, pause_ms: u32) -> ToAgent {
    ToAgent::FactsRequest(v1::FactsRequest { pause_ms, number, ..v1::FactsRequest::default() })
}

// Invariant: PATH-1
#[tokio::test]
async fn facts_are_collected_again_if_a_request_arrives_during_collection() {
    let (_bench, agent, mut stream) = connected().await;
    for (number, pause_ms) in [(1, 50), (2, 0), (3, 0)] {
        stream.send(facts_request(number, pause_ms)).await;
    }
    assert_eq!(stream.answered(3).await, [1, 3]);
    agent.stop().await;
}

// Invariant: PATH-1
#[tokio::test]
async fn agent_collects_new_facts_for_a_request_that_arrives_after_a_reconnect() {
    let (mut bench, agent, mut stream) = connected().await;
    stream.send(facts_request(1_000_001, 1000)).await;
    stream.send(facts_request(1_000_002, 0)).await;
    // Ask a question and wait for its answer. The answer proves that the agent has received both
    // earlier requests for facts.
    stream.ask(1, None).await;
    drop(stream);
    let (mut stream, _) = bench.connected().await;
    // Simulate a coordinator whose clock was set back, so that its request numbers are lower than
    // in the previous session.
    stream.send(facts_request(1, 0)).await;
    assert_eq!(stream.answered(1).await, [0, 1]);
    agent.stop().await;
}

#[tokio::test]
async fn agent_reports_which_preparation_step_failed() {
    let (_bench, agent, mut stream) = connected().await;
    let steps = vec![Step::RefreshPackages {}.into()];
    stream
        .send(ToAgent::Prepare(v1::Prepare {
            approval: None,
            plan_id: PLAN.to_owned(),
            steps,
            rehearse: false,
        }))
        .await;
    let failure = hear!(stream, FromAgent::PrepareReport(report) => report.failure.clone());
    assert_eq!(failure, "step refresh-packages did not complete. Cause: the disk is too full");
    assert_eq!(hear!(stream, FromAgent::OutputLine(line) => line.line.clone()), "fetched");
    agent.stop().await;
}

#[tokio::test]
async fn certificate_is_renewed_halfway_through_its_validity() {
    let mut bench = Bench::new();
    let agent = bench.start_certified(HOUR, HOUR / 2).await;
    let (mut stream, _) = bench.connected().await;
    hear!(stream, FromAgent::RenewCertificateCsrDer(_) => ());
    let renewed = certificate(&bench.key, 0, 2 * HOUR);
    stream.send(ToAgent::CertificatePem(renewed.clone())).await;
    stream.errors().await;
    let stored = LocalDisk.read(&bench.state_dir().join("identity/cert.pem")).unwrap().unwrap();
    assert_eq!(String::from_utf8(stored).unwrap(), renewed);
    agent.stop().await;
}

// Invariant: BACKUP-3
#[tokio::test]
async fn backups_can_be_listed_but_not_pruned_during_a_lease() {
    let (_bench, agent, mut stream, held) = leased().await;
    let listed = stream.ask(1, Some(Kind::ListBackups(v1::ListBackups {}))).await;
    let nothing = v1::reply::Kind::Backups(v1::Backups::default());
    assert_eq!(listed, Outcome::Reply(v1::Reply { kind: Some(nothing) }));
    let prune = || Some(Kind::PruneBackups(v1::PruneBackups::default()));
    stream.is_refused(2, prune(), "holds lease 7").await;
    drop(held);
    assert_eq!(stream.lease_end().await.failure, "");
    // The node holds the lease until the coordinator has recorded that the lease has ended.
    stream.is_refused(3, prune(), "holds lease 7").await;
    stream.send(ToAgent::LeaseEndRecorded(v1::LeaseEndRecorded { fencing_token: 7 })).await;
    assert!(matches!(stream.ask(4, prune()).await, Outcome::Reply(_)));
    agent.stop().await;
}

#[tokio::test]
async fn agent_refuses_an_unknown_question_from_the_coordinator_and_stays_connected() {
    let (_bench, agent, mut stream) = connected().await;
    for id in [1, 2] {
        stream.is_refused(id, None, "Install the same version").await;
    }
    agent.stop().await;
}
