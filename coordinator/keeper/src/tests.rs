use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use liftlock_core::history::HistoryKind;
use liftlock_core::plan::path::Path;
use liftlock_core::plan::sequence::{drain_worker, end_memberships, join, leave};
use liftlock_core::rollout::Timings;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::path_progress::{Next, PathProgress};
use liftlock_core::rollout::{Lease, NodeState, Phase};
use liftlock_identity::scope::Scope;
use liftlock_identity::subject::Peer;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::{OnFailure, Plan, PlannedNode, Policy, Role};
use liftlock_proto::step::STEP_LIST_VERSION;
use liftlock_proto::v1;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_proto::version::KubernetesVersion;
use liftlock_store::memory::MemoryStore;
use liftlock_store::records::Change;
use liftlock_testing::facts::{NODES, facts};
use liftlock_testing::{assert_fails, assert_has, plan, planned};
use liftlock_trust::enrollment::CertificateRequest;
use liftlock_trust::join_token::JoinToken;
use proptest::prelude::*;
use tokio::sync::mpsc;
use tonic::Status;

use super::*;

mod absent;
mod agent_upgrade;
mod budget;
mod catalogue;
mod certificates;
mod disk;
mod edit;
mod forecast;
mod hold;
mod hook_orders;
mod joining;
mod jumps;
mod late_edits;
mod lives;
mod marks;
mod path;
mod plans;
mod preparation;
mod rollback_quorum;
mod size;
mod turns;

/// The Kubernetes version to which the tests upgrade the cluster.
const TARGET: KubernetesVersion = KubernetesVersion::new(1, 31, 2);

/// A clock that the test sets. The clock advances by `tick` before every read. All values are in
/// milliseconds.
#[derive(Default)]
struct Watch {
    unix: AtomicU64,
    steady: AtomicU64,
    tick: u64,
}

impl Clock for Watch {
    fn unix_ms(&self) -> u64 {
        self.pass(self.tick);
        self.unix.load(Ordering::Relaxed)
    }

    fn steady_ms(&self) -> u64 {
        self.pass(self.tick);
        self.steady.load(Ordering::Relaxed)
    }
}

impl Watch {
    /// A clock that advances by one second whenever it is read.
    fn ticking() -> Arc<Self> {
        Arc::new(Self { unix: 1_700_000_000_000.into(), tick: 1000, ..Self::default() })
    }

    fn at(time: &str) -> Arc<Self> {
        let watch = Arc::new(Self::default());
        watch.set(time);
        watch
    }

    /// Sets the system time, as NTP or an operator would. The monotonic clock does not change.
    fn set(&self, time: &str) {
        let time: jiff::Timestamp = time.parse().unwrap();
        self.unix.store(time.as_millisecond().try_into().unwrap(), Ordering::Relaxed);
    }

    fn pass(&self, ms: u64) {
        self.unix.fetch_add(ms, Ordering::Relaxed);
        self.steady.fetch_add(ms, Ordering::Relaxed);
    }
}

struct Coordinator {
    keeper: Keeper,
    store: Arc<MemoryStore>,
    clock: Arc<Watch>,
    state_dir: Arc<tempfile::TempDir>,
}

impl Coordinator {
    fn new() -> Self {
        Self::with_clock(&Watch::ticking())
    }

    fn with_clock(clock: &Arc<Watch>) -> Self {
        Self::open(Arc::default(), clock, &Arc::new(tempfile::tempdir().unwrap()))
    }

    fn open(store: Arc<MemoryStore>, clock: &Arc<Watch>, state_dir: &Arc<tempfile::TempDir>) -> Self {
        let (clock, state_dir) = (Arc::clone(clock), Arc::clone(state_dir));
        let authority = Authority::open(&state_dir.path().join("ca"), &clock).unwrap();
        let keeper = Keeper::open(Box::new(Arc::clone(&store)), authority, Box::new(Arc::clone(&clock)));
        Self { keeper: keeper.unwrap(), store, clock, state_dir }
    }

    /// Starts the coordinator again with the same store, as after a crash.
    fn restarted(&self) -> Self {
        self.restarted_on(self.store.copy())
    }

    /// Starts the coordinator again with this copy of its store.
    fn restarted_on(&self, copy: Arc<MemoryStore>) -> Self {
        Self::open(copy, &self.clock, &self.state_dir)
    }

    /// Applies `set` to the keeper to change its settings, and returns the coordinator.
    fn with(self, set: impl FnOnce(Keeper) -> Keeper) -> Self {
        Self { keeper: set(self.keeper), ..self }
    }

    fn connect(&self, node: &str) -> Agent {
        self.connect_with(node, 0, None).unwrap()
    }

    /// Connects an agent that reports the lease `held`, as if it had found this lease in its
    /// journal.
    fn reconnect(&self, node: &str, held: v1::HeldLease) -> Agent {
        self.connect_with(node, held.fencing_token, Some(held)).unwrap()
    }

    fn connect_with(&self, node: &str, highest_token: u64, held: Option<v1::HeldLease>) -> Result<Agent> {
        let ended = held.as_ref().and_then(|held| held.ended.clone());
        let agent = self.open_session(node, highest_token, held)?;
        // Report the end of the finished lease again. A real agent does this when the coordinator
        // resends that lease.
        if let Some(end) = ended {
            agent.sends(self, FromAgent::LeaseEnd(end))?;
        }
        agent.reports(self, |_| {});
        Ok(agent)
    }

    /// Connects an agent that has not sent any facts yet.
    fn open_session(&self, node: &str, highest_token: u64, held: Option<v1::HeldLease>) -> Result<Agent> {
        let (outbox, inbox) = mpsc::channel(64);
        let node: NodeName = node.parse().unwrap();
        let hello =
            v1::Hello { highest_token, held, step_list_version: STEP_LIST_VERSION, ..v1::Hello::default() };
        let session = self.keeper.open_session(&node, None, hello, outbox)?;
        Ok(Agent { node, session, inbox })
    }

    fn connect_all(&self) -> Vec<Agent> {
        NODES.iter().map(|node| self.connect(node)).collect()
    }

    fn plan(&self) -> Path {
        self.keeper.plan(TARGET, &Policy::default()).unwrap()
    }

    fn apply(&self) {
        self.apply_path(&self.plan()).unwrap();
    }

    fn apply_path(&self, path: &Path) -> Result<()> {
        self.keeper.apply_with_conduct(path, &Conduct::default(), None, "alice")
    }

    fn order(&self, order: &Order) {
        self.keeper.order(order, "alice").unwrap();
    }

    fn rollout(&self) -> v1::Rollout {
        self.keeper.rollout(None).unwrap()
    }

    /// Sets the system time and checks the rollout again.
    fn look_at(&self, time: &str) {
        self.clock.set(time);
        self.keeper.recheck_rollout();
    }

    /// Returns the text that says what the rollout waits for.
    fn reason(&self) -> String {
        self.rollout().reason
    }

    fn node(&self, name: &str) -> v1::RolloutNode {
        self.rollout().nodes.into_iter().find(|node| node.name == name).unwrap()
    }

    fn kinds(&self) -> Vec<&'static str> {
        self.keeper.history(None).into_iter().map(|(_, record)| record.kind.name()).collect()
    }

    /// Counts the history records of the given kind.
    fn count(&self, kind: &str) -> usize {
        self.kinds().iter().filter(|found| **found == kind).count()
    }

    fn token(&self, node: &str) -> JoinToken {
        let subject = Subject::agent(&node.parse().unwrap());
        self.keeper.create_token(subject, &Scope::Unset, 3600, "alice").unwrap().0
    }

    /// Creates a key, and uses the join token to get a certificate for this key.
    fn enroll(&self, token: &JoinToken, node: &str) -> Result<Certified> {
        self.keeper.enroll(&enrolment(&token.id, &token.secret, node, &request().csr_der))
    }

    /// Enrols a node's agent and returns the id of its join token.
    fn enrolled(&self, node: &str) -> String {
        let token = self.token(node);
        self.enroll(&token, node).unwrap();
        token.id
    }
}

/// A certificate request in the format that current agents send.
fn enrolment(id: &str, secret: &str, subject: &str, csr_der: &[u8]) -> v1::EnrollRequest {
    v1::EnrollRequest {
        ssh_signature: String::new(),
        token_id: id.to_owned(),
        token_secret: secret.to_owned(),
        subject: subject.to_owned(),
        csr_der: csr_der.to_vec(),
        replaces_expired: true,
        expired_certificate_pem: String::new(),
    }
}

struct Agent {
    node: NodeName,
    session: SessionId,
    inbox: mpsc::Receiver<Result<Box<ToAgent>, Status>>,
}

impl Agent {
    /// Returns the messages that the agent has received since the test last read them.
    fn received(&mut self) -> Vec<ToAgent> {
        std::iter::from_fn(|| self.inbox.try_recv().ok()).map(|message| *message.unwrap()).collect()
    }

    fn grants(&mut self) -> Vec<v1::Grant> {
        let grant = |message| {
            if let ToAgent::Grant(grant) = message { Some(grant) } else { None }
        };
        self.received().into_iter().filter_map(grant).collect()
    }

    /// Sends a message from the agent to the coordinator. If the message contains facts without a
    /// request number, this function fills in the number of the coordinator's newest request.
    fn sends(&self, coordinator: &Coordinator, mut message: FromAgent) -> Result<bool> {
        if let FromAgent::Facts(facts) = &mut message
            && facts.answers == 0
        {
            facts.answers = coordinator.keeper.lock().sessions.last_question();
        }
        coordinator.keeper.handle_message(&self.node, self.session, message)
    }

    /// Applies `change` to the facts of a healthy node, and sends the result.
    fn reports(&self, coordinator: &Coordinator, change: impl FnOnce(&mut v1::NodeFacts)) {
        let mut facts = facts(self.node.as_str(), "v1.30.4");
        change(&mut facts);
        self.sends(coordinator, FromAgent::Facts(Box::new(facts))).unwrap();
    }

    fn prepared(&self, coordinator: &Coordinator) {
        let plan_id = coordinator.rollout().plan.unwrap().id;
        let report = v1::PrepareReport {
            plan_id,
            failure: String::new(),
            rehearsal: Some(v1::UpgradeRehearsal::default()),
        };
        self.sends(coordinator, FromAgent::PrepareReport(report)).unwrap();
    }

    fn ends(&self, coordinator: &Coordinator, fencing_token: u64, failure: &str) {
        self.sends(coordinator, FromAgent::LeaseEnd(end(fencing_token, failure))).unwrap();
    }

    fn leaves(self, coordinator: &Coordinator) {
        coordinator.keeper.close_session(&self.node, self.session);
    }

    /// Returns the reason why the coordinator has ended the session.
    fn ended(&mut self) -> tonic::Code {
        std::iter::from_fn(|| self.inbox.try_recv().ok()).last().unwrap().unwrap_err().code()
    }
}

fn end(fencing_token: u64, failure: &str) -> v1::LeaseEnd {
    v1::LeaseEnd { fencing_token, failure: failure.to_owned(), ..v1::LeaseEnd::default() }
}

fn held(fencing_token: u64) -> v1::HeldLease {
    v1::HeldLease { fencing_token, ..v1::HeldLease::default() }
}

/// A lease that has ended successfully. The coordinator has not yet acknowledged the end of the
/// lease.
fn done(fencing_token: u64) -> v1::HeldLease {
    v1::HeldLease { ended: Some(end(fencing_token, "")), ..held(fencing_token) }
}

fn renewal(fencing_token: u64) -> FromAgent {
    FromAgent::RenewLease(v1::RenewLease { fencing_token, ..v1::RenewLease::default() })
}

/// A report about the step `drain`.
fn drain(fencing_token: u64, attempt: u32, state: v1::StepState) -> FromAgent {
    let (step, state) = ("drain".to_owned(), state.into());
    FromAgent::StepReport(v1::StepReport { fencing_token, step, state, attempt, ..v1::StepReport::default() })
}

fn prepare_all(coordinator: &Coordinator, agents: &[Agent]) {
    for agent in agents {
        agent.prepared(coordinator);
    }
}

/// A rollout in which the first control plane holds the lease with fencing token 1.
fn running() -> (Coordinator, Vec<Agent>) {
    prepared(Coordinator::new())
}

/// Starts a rollout and prepares all its nodes. The first node gets lease 1, unless the node has to
/// wait.
fn prepared(coordinator: Coordinator) -> (Coordinator, Vec<Agent>) {
    prepared_with(coordinator, &Policy::default(), &Conduct::default())
}

fn prepared_with(coordinator: Coordinator, policy: &Policy, conduct: &Conduct) -> (Coordinator, Vec<Agent>) {
    let agents = coordinator.connect_all();
    let path = coordinator.keeper.plan(TARGET, policy).unwrap();
    coordinator.keeper.apply_with_conduct(&path, conduct, None, "alice").unwrap();
    prepare_all(&coordinator, &agents);
    (coordinator, agents)
}

#[test]
fn preview_shows_the_effect_of_a_command_without_running_it() {
    let (coordinator, _agents) = running();
    let before = coordinator.rollout();
    let aborted = coordinator.keeper.preview(&Order::Abort).unwrap();
    assert_eq!(aborted.phase(), v1::RolloutPhase::Aborting);
    assert_fails(coordinator.keeper.preview(&Order::Rollback(None)), &["cp1 holds lease 1"]);
    assert_eq!(coordinator.rollout(), before);
}

#[test]
fn prepared_nodes_are_upgraded_one_after_the_other() {
    let (coordinator, mut agents) = running();
    for (index, agent) in agents.iter_mut().enumerate() {
        let grants = agent.grants();
        assert_eq!(grants.len(), 1, "{}", agent.node);
        assert_eq!(grants[0].fencing_token, index as u64 + 1);
        assert_eq!(coordinator.node(agent.node.as_str()).phase(), v1::NodePhase::Leased);
        agent.ends(&coordinator, grants[0].fencing_token, "");
    }
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Raised);
    assert_eq!(coordinator.kinds().last(), Some(&"rollout-ended"));
}

// Invariant: LEASE-2
#[test]
fn lease_is_stored_before_it_is_sent() {
    let (coordinator, mut agents) = running();
    let grant = agents[0].grants().remove(0);
    let found = Saved::load(&coordinator.store.copy()).unwrap();
    assert_eq!(found.fence, FencingToken(grant.fencing_token));
    let (_, rollout) = found.newest().unwrap();
    assert_eq!(rollout.leased().next().unwrap().1.token, FencingToken(grant.fencing_token));
}

// Invariant: LEASE-2
#[test]
fn no_lease_is_granted_while_the_coordinators_disk_is_full() {
    let coordinator = Coordinator::new();
    let mut agents = coordinator.connect_all();
    coordinator.apply();
    prepare_all(&coordinator, &agents[1..]);
    let before = Saved::load(&coordinator.store.copy()).unwrap();
    coordinator.store.fill_up();
    agents[0].prepared(&coordinator);

    assert!(agents.iter_mut().all(|agent| agent.grants().is_empty()));
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Pending);
    assert_eq!(coordinator.keeper.lock().saved.rollouts, before.rollouts);
    assert_has(&coordinator.reason(), &["Make room"]);

    let coordinator = coordinator.restarted();
    let mut agents = coordinator.connect_all();
    agents[0].prepared(&coordinator);
    let tokens: Vec<_> = agents[0].grants().iter().map(|grant| grant.fencing_token).collect();
    assert_eq!(tokens, [1], "the disk has room again");
}

// Invariant: LEASE-6
#[test]
fn no_lease_is_granted_after_the_store_has_failed() {
    let (coordinator, mut agents) = running();
    assert_eq!(agents[0].grants().len(), 1);
    coordinator.store.fill_up();
    agents[0].ends(&coordinator, 1, "");
    assert!(agents[0].received().is_empty(), "the end of the lease was not acknowledged");
    assert!(agents[1].grants().is_empty());
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Leased);
}

#[test]
fn agent_can_renew_its_lease_while_the_coordinators_disk_is_full() {
    let (coordinator, mut agents) = running();
    coordinator.store.fill_up();
    agents[0].sends(&coordinator, drain(1, 1, v1::StepState::Started)).unwrap();
    drop(agents[0].received());
    agents[0].sends(&coordinator, renewal(1)).unwrap();
    assert!(matches!(agents[0].received()[..], [ToAgent::LeaseRenewed(_)]));
    let mut back = coordinator.reconnect("cp1", held(1));
    assert_eq!(back.grants().len(), 1, "the stored lease is sent again");
}

#[test]
fn step_report_that_is_sent_twice_is_stored_once() {
    use v1::StepState::{Started, Succeeded};
    let (coordinator, agents) = running();
    for (attempt, state) in [(1, Started), (1, Started), (2, Started), (2, Succeeded), (2, Succeeded)] {
        agents[0].sends(&coordinator, drain(1, attempt, state)).unwrap();
    }
    let kinds = coordinator.kinds();
    assert_eq!(kinds[kinds.len() - 3..], ["step-started", "step-started", "step-succeeded"]);
    assert_eq!(coordinator.node("cp1").step_number, 1);
}

/// After the outage, the agent sends all of its step reports again. The coordinator records each
/// report only once.
#[test]
fn steps_are_recorded_in_order_after_a_coordinator_outage() {
    use v1::StepState::{Started, Succeeded};
    let (coordinator, agents) = running();
    agents[0].sends(&coordinator, drain(1, 1, Started)).unwrap();
    let coordinator = coordinator.restarted();
    let mut cp1 = coordinator.open_session("cp1", 1, Some(done(1))).unwrap();
    assert_eq!(cp1.grants().len(), 1, "the agent answers the lease with its end");
    for state in [Started, Succeeded] {
        cp1.sends(&coordinator, drain(1, 1, state)).unwrap();
    }
    cp1.ends(&coordinator, 1, "");
    let kinds = coordinator.kinds();
    assert_eq!(kinds[kinds.len() - 4..], ["lease-granted", "step-started", "step-succeeded", "lease-ended"]);
}

#[test]
fn step_counts_as_progress_even_if_its_work_was_already_done() {
    let (coordinator, agents) = running();
    let FromAgent::StepReport(report) = drain(1, 0, v1::StepState::Adopted) else { unreachable!() };
    for _ in 0..2 {
        let report = v1::StepReport { index: 2, ..report.clone() };
        agents[0].sends(&coordinator, FromAgent::StepReport(report)).unwrap();
    }
    agents[0].ends(&coordinator, 1, "the API server does not answer");
    assert_eq!((coordinator.count("step-adopted"), coordinator.node("cp1").step_number), (1, 3));
}

#[test]
fn repeated_step_reports_during_a_rollback_are_recorded_only_once() {
    let (coordinator, agents) = running();
    agents[0].ends(&coordinator, 1, "kubeadm failed");
    coordinator.order(&Order::Rollback(None));
    for index in [2, 1, 2, 1, 0] {
        let FromAgent::StepReport(report) = drain(2, 0, v1::StepState::Undone) else { unreachable!() };
        agents[0].sends(&coordinator, FromAgent::StepReport(v1::StepReport { index, ..report })).unwrap();
    }
    assert_eq!(coordinator.count("step-undone"), 3);
}

#[test]
fn history_shows_when_an_event_happened_not_when_it_was_reported() {
    let (coordinator, agents) = prepared(Coordinator::with_clock(&Watch::at("2026-11-28T12:00:00Z")));
    let granted_ms = coordinator.clock.unix_ms();
    let last_ms = || coordinator.keeper.history(None).last().unwrap().1.at_ms;
    // Simulate a five-minute outage of the coordinator. The times in the report below come from the
    // node's clock, which is wrong.
    coordinator.clock.pass(300_000);
    let FromAgent::StepReport(report) = drain(1, 1, v1::StepState::Started) else { unreachable!() };
    let report = v1::StepReport { at_ms: 10_000, sent_at_ms: 250_000, ..report };
    agents[0].sends(&coordinator, FromAgent::StepReport(report)).unwrap();
    assert_eq!(last_ms(), granted_ms + 60_000);
    let timings = Some(v1::Timings { lease_ms: 90_000, ..v1::Timings::default() });
    let failed = v1::LeaseEnd { timings, ..end(1, "kubeadm failed") };
    agents[0].sends(&coordinator, FromAgent::LeaseEnd(failed)).unwrap();
    assert_eq!(last_ms(), granted_ms + 90_000);
}

#[test]
fn paused_rollout_shows_which_node_is_still_finishing_its_work() {
    let (coordinator, agents) = running();
    coordinator.order(&Order::Pause);
    assert_eq!(coordinator.reason(), "the pause takes effect when Liftlock has finished its work on cp1");
    agents[0].ends(&coordinator, 1, "");
    assert_eq!(coordinator.reason(), "");
}

#[test]
fn gates_ignore_changes_that_the_running_rollout_has_caused() {
    let (coordinator, agents) = running();
    // The agent reports changes that a rollout can cause: kubeadm has rewritten a manifest, and
    // nodes are cordoned.
    agents[0].reports(&coordinator, |facts| {
        facts.drift = vec![v1::ManifestDrift {
            path: "kube-apiserver.yaml".to_owned(),
            lines: vec!["+ new".to_owned()],
        }];
        let cluster = facts.cluster.as_mut().unwrap();
        cluster.nodes.iter_mut().for_each(|node| node.unschedulable = true);
        // The etcd member of cp1 restarts.
        cluster.etcd_healthy_members = 2;
    });
    let refusals = coordinator.keeper.plan(TARGET, &Policy::default()).unwrap_err();
    let [Refusal { rule: "rollout-active", message, acceptable: false, .. }] = &refusals[..] else {
        panic!("{refusals:?}")
    };
    assert_has(message, &["is still changing the cluster", "liftlock status --watch"]);
    let judged = |name: &str| {
        let gates = coordinator.keeper.gates(Some(TARGET), &Policy::default()).unwrap().gates;
        let gate = gates.into_iter().find(|gate| gate.name == name).unwrap();
        (gate.verdict(), gate.findings)
    };
    let unknown = (v1::GateVerdict::Unknown, Vec::new());
    assert_eq!(judged("rollout-active"), (v1::GateVerdict::Refused, vec![message.clone()]));
    assert_eq!(judged("drift"), unknown);
    assert_eq!(judged("quorum"), unknown);

    agents[0].ends(&coordinator, 1, "kubeadm failed");
    assert_eq!(judged("drift"), unknown);
    assert_eq!(judged("quorum").0, v1::GateVerdict::Refused, "no node is at work any more");
    coordinator.order(&Order::Abort);
    let refusals = coordinator.keeper.plan(TARGET, &Policy::default()).unwrap_err();
    assert!(refusals.iter().any(|refusal| refusal.rule == "drift"), "{refusals:?}");
}

#[test]
fn no_plan_can_be_made_while_a_rollout_is_paused() {
    let (coordinator, agents) = running();
    coordinator.order(&Order::Pause);
    agents[0].ends(&coordinator, 1, "");
    let refusals = coordinator.keeper.plan(TARGET, &Policy::default()).unwrap_err();
    assert_eq!(refusals[0].rule, "rollout-active");
    assert_has(&refusals[0].message, &["is paused", "`liftlock resume`"]);
}

#[tokio::test(start_paused = true)]
async fn facts_about_a_node_become_outdated_when_the_node_is_upgraded() {
    let (coordinator, mut agents) = running();
    let limit = Duration::from_secs(10);
    let facts = |name: &str| {
        let nodes = coordinator.keeper.nodes();
        nodes.into_iter().find(|node| node.name == name).unwrap().facts.unwrap()
    };
    agents[0].received();
    agents[0].ends(&coordinator, 1, "");
    assert!(agents[0].received().iter().any(|message| matches!(message, ToAgent::FactsRequest(_))));
    coordinator.keeper.facts_after_leases(limit).await;
    assert_has(&facts("cp1").errors.join("; "), &["may be outdated"]);
    assert_eq!(facts("w1").errors, [""; 0], "no lease has changed w1");

    let report = async {
        for agent in &agents[..3] {
            agent.reports(&coordinator, |facts| facts.kubelet_version = "v1.31.2".to_owned());
        }
    };
    tokio::join!(coordinator.keeper.facts_after_leases(limit), report);
    let cp1 = facts("cp1");
    assert_eq!((cp1.kubelet_version.as_str(), cp1.errors.len()), ("v1.31.2", 0));
}

#[tokio::test(start_paused = true)]
async fn planning_uses_facts_collected_after_the_last_lease_ended() {
    let (coordinator, agents) = running();
    let mut refreshed = Box::pin(coordinator.keeper.refresh_facts(false));
    assert!(refreshed.as_mut().now_or_never().is_none());
    let report_all = || agents.iter().for_each(|agent| agent.reports(&coordinator, |_| {}));
    report_all();
    agents[0].ends(&coordinator, 1, "kubeadm failed");
    assert!(refreshed.as_mut().now_or_never().is_none(), "the node may have changed since its report");
    report_all();
    assert_eq!(refreshed.as_mut().now_or_never(), Some(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn agent_that_connects_during_a_plan_refreshes_its_package_lists_too() {
    let coordinator = Coordinator::new();
    let early = coordinator.connect("cp1");
    let mut refreshed = Box::pin(coordinator.keeper.refresh_facts(true));
    assert!(refreshed.as_mut().now_or_never().is_none());
    let mut late = coordinator.connect("w1");
    early.reports(&coordinator, |_| {});
    assert!(refreshed.as_mut().now_or_never().is_none());
    assert!(matches!(late.received().last(), Some(ToAgent::FactsRequest(asked)) if asked.refresh_packages));
    late.reports(&coordinator, |_| {});
    assert_eq!(refreshed.as_mut().now_or_never(), Some(Vec::new()));
}

#[test]
fn planning_error_says_how_long_to_wait_for_a_disconnected_agent() {
    let coordinator = Coordinator::new();
    coordinator.enrolled("w1");
    let _agents = ["cp1", "cp2", "cp3"].map(|node| coordinator.connect(node));
    let refusals = coordinator.keeper.plan(TARGET, &Policy::default()).unwrap_err();
    assert_eq!(refusals[0].rule, "node-without-agent");
    assert_has(
        &refusals[0].message,
        &["w1's agent has not connected", "Agents normally reconnect within 60 s"],
    );
}

#[test]
fn error_blames_the_api_server_rather_than_the_agent_if_the_api_server_hangs() {
    let coordinator = Coordinator::new();
    let gates = || coordinator.keeper.gates(None, &Policy::default());
    assert_fails(gates(), &["start liftlock-agent on the control planes"]);
    let cp1 = coordinator.open_session("cp1", 0, None).unwrap();
    cp1.reports(&coordinator, |facts| {
        facts.cluster = None;
        facts.errors = vec!["the API server does not answer".to_owned()];
    });
    let error = gates().unwrap_err().to_string();
    assert_has(&error, &["cp1's agent is connected", "the API server does not answer"]);
    assert!(!error.contains("start liftlock-agent"), "{error}");
}

#[test]
fn node_gets_the_same_lease_again_when_its_agent_reconnects() {
    for restart in [false, true] {
        let (mut coordinator, mut agents) = running();
        let first = agents[0].grants();
        agents.remove(0).leaves(&coordinator);
        if restart {
            coordinator = coordinator.restarted();
        }
        let mut back = coordinator.reconnect("cp1", held(1));
        assert_eq!(back.grants(), first, "after a restart of the coordinator: {restart}");
        assert!(back.grants().is_empty(), "the lease is sent once per session");
        assert_eq!(coordinator.count("lease-granted"), 1);
    }
}

// Invariant: LEASE-5
#[test]
fn disconnected_node_keeps_its_lease_and_blocks_the_other_nodes() {
    let (coordinator, mut agents) = running();
    agents.remove(0).leaves(&coordinator);
    for agent in &mut agents {
        agent.reports(&coordinator, |_| {});
        assert!(agent.grants().is_empty(), "{}", agent.node);
    }
    let holder = coordinator.node("cp1");
    assert_eq!((holder.phase(), holder.connected), (v1::NodePhase::Leased, false));
}

#[test]
fn last_seen_time_of_an_agent_is_the_time_of_its_disconnect() {
    let clock = Watch::at("2026-11-28T12:00:00Z");
    let coordinator = Coordinator::with_clock(&clock);
    coordinator.enrolled("w1");
    let agent = coordinator.connect("w1");
    let seen_ms = || coordinator.keeper.nodes()[0].last_seen_ms;
    let connected_ms = seen_ms();
    clock.pass(3_600_000);
    agent.leaves(&coordinator);
    assert_eq!(seen_ms(), connected_ms + 3_600_000);
}

#[test]
fn coordinator_closes_the_old_session_if_the_same_node_connects_again() {
    let coordinator = Coordinator::new();
    let mut first = coordinator.connect("cp1");
    let second = coordinator.connect("cp1");
    assert_eq!(first.ended(), tonic::Code::Aborted);
    assert!(!first.sends(&coordinator, FromAgent::Facts(Box::default())).unwrap());
    first.leaves(&coordinator);
    assert!(
        second.sends(&coordinator, FromAgent::Facts(Box::default())).unwrap(),
        "the second session stays open"
    );
}

#[test]
fn node_can_renew_only_the_lease_that_it_holds() {
    let (coordinator, mut agents) = running();
    for agent in &mut agents {
        drop(agent.received());
    }
    agents[0].sends(&coordinator, renewal(1)).unwrap();
    let renewed = agents[0].received();
    assert!(matches!(renewed[..], [ToAgent::LeaseRenewed(v1::LeaseRenewed { fencing_token: 1, .. })]));
    agents[0].sends(&coordinator, renewal(7)).unwrap();
    let refused = agents[0].received();
    assert!(matches!(refused[..], [ToAgent::LeaseRefused(v1::LeaseRefused { fencing_token: 7, .. })]));
    agents[1].sends(&coordinator, renewal(1)).unwrap();
    assert!(
        matches!(agents[1].received()[..], [ToAgent::LeaseRefused(_)]),
        "the lease belongs to another node"
    );
}

#[test]
fn reconnected_agent_may_resend_its_reports_for_a_finished_lease() {
    let (coordinator, agents) = running();
    agents[0].ends(&coordinator, 1, "");
    let mut cp1 = coordinator.open_session("cp1", 1, Some(done(1))).unwrap();
    cp1.sends(&coordinator, drain(1, 1, v1::StepState::Started)).unwrap();
    let received = cp1.received();
    assert!(received.iter().any(|message| matches!(message, ToAgent::LeaseEndRecorded(_))), "{received:?}");
    assert!(!received.iter().any(|message| matches!(message, ToAgent::LeaseRefused(_))), "{received:?}");
}

#[test]
fn coordinator_refuses_progress_reports_after_the_lease_has_ended() {
    let (coordinator, mut agents) = running();
    agents[0].ends(&coordinator, 1, "kubeadm failed");
    drop(agents[0].received());
    for state in [v1::StepState::Started, v1::StepState::Succeeded] {
        agents[0].sends(&coordinator, drain(1, 1, state)).unwrap();
    }
    assert!(matches!(agents[0].received()[..], [ToAgent::LeaseRefused(_)]), "one answer is enough");
}

#[test]
fn duplicate_report_of_a_finished_lease_is_not_stored_again() {
    let (coordinator, mut agents) = running();
    drop(agents[0].received());
    for _ in 0..2 {
        agents[0].ends(&coordinator, 1, "");
        let recorded = |message: &ToAgent| matches!(message, ToAgent::LeaseEndRecorded(_));
        assert_eq!(agents[0].received().into_iter().filter(recorded).count(), 1);
    }
    assert_eq!(coordinator.count("lease-ended"), 1);
}

#[test]
fn agent_can_report_the_end_of_its_lease_when_it_reconnects() {
    let (coordinator, mut agents) = running();
    agents.remove(0).leaves(&coordinator);
    let mut back = coordinator.reconnect("cp1", done(1));
    assert!(back.received().contains(&ToAgent::LeaseEndRecorded(v1::LeaseEndRecorded { fencing_token: 1 })));
    assert_eq!(agents[0].grants().len(), 1, "the next node gets a lease");
}

#[test]
fn retried_node_gets_a_new_lease_with_a_higher_token() {
    let (coordinator, mut agents) = running();
    agents[0].ends(&coordinator, 1, "kubeadm failed");
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Halted);
    assert!(agents[1].grants().is_empty());
    drop(agents[0].received());
    coordinator.order(&Order::Retry("cp1".parse().unwrap()));
    assert_eq!(agents[0].grants()[0].fencing_token, 2);
}

#[test]
fn pause_warns_when_it_comes_too_late_to_stop_the_upgrade() {
    let (coordinator, agents) = running();
    let (last, others) = agents.split_last().unwrap();
    for (token, agent) in (1..).zip(others) {
        coordinator.order(&Order::Pause);
        assert_eq!(coordinator.rollout().warnings, [""; 0]);
        coordinator.order(&Order::Resume);
        agent.ends(&coordinator, token, "");
    }
    coordinator.order(&Order::Pause);
    assert_has(&coordinator.rollout().warnings[0], &["the pause cannot stop this upgrade"]);
    last.ends(&coordinator, agents.len() as u64, "");
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Raised);
    assert_eq!(coordinator.rollout().warnings, [""; 0]);
}

#[test]
fn failed_rollback_can_be_retried_while_the_rollout_is_paused() {
    let (coordinator, mut agents) = running();
    coordinator.order(&Order::Pause);
    agents[0].ends(&coordinator, 1, "");
    coordinator.order(&Order::Rollback(Some("cp1".parse().unwrap())));
    agents[0].ends(&coordinator, 2, "the backup is missing");
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Halted);
    assert_eq!(coordinator.rollout().warnings, [""; 0]);
    drop(agents[0].received());
    coordinator.order(&Order::Retry("cp1".parse().unwrap()));
    assert_eq!(agents[0].grants()[0].fencing_token, 3);
}

#[test]
fn failed_node_is_not_retried_while_the_rollout_is_paused() {
    let (coordinator, mut agents) = running();
    agents[0].sends(&coordinator, drain(1, 1, v1::StepState::Started)).unwrap();
    agents[0].ends(&coordinator, 1, "kubeadm failed");
    assert_eq!(coordinator.rollout().warnings, [""; 0]);
    coordinator.order(&Order::Pause);
    assert_has(
        &coordinator.rollout().warnings[0],
        &["the rollout is paused, so a retry", "`liftlock resume`"],
    );
    drop(agents[0].received());
    coordinator.order(&Order::Retry("cp1".parse().unwrap()));
    let cp1 = coordinator.node("cp1");
    assert_eq!((cp1.phase(), cp1.step_number), (v1::NodePhase::ToRetry, 1));
    assert_eq!(agents[0].grants(), []);
    coordinator.order(&Order::Resume);
    assert_eq!(agents[0].grants().len(), 1);
}

#[test]
fn rolling_back_the_failed_node_ends_the_rollout() {
    let (coordinator, mut agents) = running();
    agents[0].ends(&coordinator, 1, "kubeadm failed");
    drop(agents[0].received());
    coordinator.order(&Order::Rollback(None));
    let grant = agents[0].grants().remove(0);
    assert_eq!((grant.fencing_token, grant.purpose()), (2, v1::Purpose::RollBack));
    let coordinator = coordinator.restarted();
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::RollingBack);
    coordinator.reconnect("cp1", held(2)).ends(&coordinator, 2, "");
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::RolledBack);
}

#[test]
fn command_is_refused_if_its_rollout_or_node_does_not_exist() {
    let none = Coordinator::new().keeper.order(&Order::Pause, "alice").unwrap_err();
    assert!(matches!(none, KeeperError::NotFound(_)), "{none}");
    let (coordinator, _agents) = running();
    assert_fails(coordinator.keeper.order(&Order::Retry("w9".parse().unwrap()), "alice"), &["w9"]);
}

// Invariant: LEASE-2
#[test]
fn coordinator_never_reuses_a_fencing_token_that_an_agent_has_seen() {
    let coordinator = Coordinator::new();
    let mut agents: Vec<Agent> = ["cp1", "cp2", "cp3"].map(|node| coordinator.connect(node)).into();
    agents.push(coordinator.connect_with("w1", 41, None).unwrap());
    coordinator.apply();
    prepare_all(&coordinator, &agents);
    assert_eq!(agents[0].grants()[0].fencing_token, 42);
    assert!(coordinator.kinds().contains(&"fence-raised"));
    assert_eq!(Saved::load(&coordinator.store.copy()).unwrap().fence, FencingToken(42));
}

#[test]
fn agent_that_reports_an_implausibly_high_fencing_token_is_refused() {
    let coordinator = Coordinator::new();
    assert_fails(coordinator.connect_with("cp1", u64::MAX, None), &["damaged"]);
    assert_eq!(coordinator.keeper.lock().saved.fence, FencingToken(0));
}

// Invariant: LEASE-2
#[test]
fn coordinator_restored_from_an_old_backup_never_grants_two_leases_at_once() {
    let (coordinator, agents) = running();
    let old_copy = coordinator.store.copy();
    agents[0].ends(&coordinator, 1, "");

    let coordinator = coordinator.restarted_on(old_copy);
    let mut cp2 = coordinator.reconnect("cp2", held(2));
    assert!(cp2.received().iter().any(|message| matches!(message, ToAgent::LeaseRefused(_))));
    let _cp1 = coordinator.reconnect("cp1", done(1));
    let mut cp3 = coordinator.connect("cp3");
    assert!(cp2.grants().is_empty(), "w1 has not reported its lease yet");
    let _w1 = coordinator.connect("w1");
    assert_eq!(cp2.grants()[0].fencing_token, 3, "the holder itself can continue under a new lease");
    cp2.ends(&coordinator, 2, "the lease was lost");
    cp2.ends(&coordinator, 3, "");
    assert_eq!(cp3.grants()[0].fencing_token, 4);
}

// Invariant: BACK-1
#[test]
fn node_is_rolled_back_even_if_its_lease_is_missing_from_the_store() {
    let (coordinator, _agents) = running();
    let coordinator = coordinator.restarted();
    let mut w1 = coordinator.reconnect("w1", done(5));
    let cp1 = coordinator.reconnect("cp1", held(1));
    let _others = ["cp2", "cp3"].map(|node| coordinator.connect(node));
    cp1.ends(&coordinator, 1, "kubeadm failed");
    coordinator.order(&Order::Rollback(None));
    let grant = w1.grants().remove(0);
    let first = (grant.fencing_token, grant.purpose());
    assert_eq!(first, (6, v1::Purpose::RollBack), "w1 must be rolled back before cp1");
}

/// The agents report fencing tokens that are not in the store. Then the agents reconnect and report
/// the same tokens again.
#[test]
fn unknown_fencing_token_is_recorded_only_once() {
    let coordinator = Coordinator::new();
    let _w1 = coordinator.connect_with("w1", 41, None).unwrap();
    let _cp1 = coordinator.connect_with("cp1", 40, None).unwrap();
    let mut agents: Vec<Agent> = ["cp2", "cp3"].map(|node| coordinator.connect(node)).into();
    coordinator.apply();
    agents.insert(0, coordinator.connect_with("cp1", 40, None).unwrap());
    agents.push(coordinator.connect_with("w1", 41, None).unwrap());
    assert_eq!(coordinator.count("fence-raised"), 2);
    // The rollout must still be in the phase `Preparing`. An agent has reported an unknown fencing
    // token, but this does not mean that its node has started work on the new plan.
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Preparing);
    prepare_all(&coordinator, &agents);
    assert_eq!(agents[0].grants()[0].fencing_token, 42);
}

/// A lease is unknown if the coordinator's store has no record of it.
#[test]
fn no_node_is_upgraded_while_an_agent_holds_an_unknown_lease() {
    let coordinator = Coordinator::new();
    let agents = coordinator.connect_all();
    coordinator.apply();
    prepare_all(&coordinator, &agents[1..]);
    let coordinator = coordinator.restarted();
    let w1 = coordinator.reconnect("w1", held(4));
    let mut cp1 = coordinator.connect("cp1");
    cp1.prepared(&coordinator);
    let _others = ["cp2", "cp3"].map(|node| coordinator.connect(node));
    assert!(cp1.grants().is_empty());
    assert_has(&coordinator.reason(), &["w1"]);
    w1.leaves(&coordinator);
    assert!(cp1.grants().is_empty(), "a disconnected holder may still have its lease");
    let w1 = coordinator.reconnect("w1", held(4));
    assert!(cp1.grants().is_empty());
    w1.ends(&coordinator, 4, "the lease was lost");
    assert_eq!(cp1.grants()[0].fencing_token, 5);
}

// Invariant: LEASE-2
#[test]
fn restarted_coordinator_waits_for_all_agents_before_granting_a_lease() {
    let (coordinator, agents) = running();
    let old_copy = coordinator.store.copy();
    agents[0].ends(&coordinator, 1, "");
    agents[1].ends(&coordinator, 2, "");

    let coordinator = coordinator.restarted_on(old_copy);
    let _cp1 = coordinator.reconnect("cp1", done(1));
    let mut cp2 = coordinator.connect_with("cp2", 2, None).unwrap();
    let _w1 = coordinator.connect("w1");
    assert!(cp2.grants().is_empty(), "cp3 holds lease 3, which the coordinator does not know yet");
    assert_has(
        &coordinator.reason(),
        &["waiting for cp3's agent to reconnect", "should take less than 60 s"],
    );
    coordinator.clock.pass(60_000);
    assert_has(
        &coordinator.reason(),
        &["cp3's agent has not reconnected", "more than 60 s ago", "switch it off"],
    );
    let cp3 = coordinator.reconnect("cp3", held(3));
    assert!(cp2.grants().is_empty());
    cp3.ends(&coordinator, 3, "the lease was lost");
    assert_eq!(cp2.grants()[0].fencing_token, 4);
}

#[test]
fn rollout_does_not_wait_for_a_node_whose_certificate_was_revoked() {
    let (coordinator, agents) = running();
    let token = coordinator.enrolled("w1");
    agents[0].ends(&coordinator, 1, "");

    let coordinator = coordinator.restarted();
    let _cp2 = coordinator.reconnect("cp2", done(2));
    let (_cp1, mut cp3) = (coordinator.connect("cp1"), coordinator.connect("cp3"));
    assert!(cp3.grants().is_empty());
    coordinator.keeper.revoke_token(&token, true, "alice").unwrap();
    assert_eq!(cp3.grants()[0].fencing_token, 3);
}

#[test]
fn agent_with_a_different_step_list_version_is_refused() {
    let (outbox, _inbox) = mpsc::channel(64);
    let hello = v1::Hello { step_list_version: STEP_LIST_VERSION + 1, ..v1::Hello::default() };
    let error =
        Coordinator::new().keeper.open_session(&"cp1".parse().unwrap(), None, hello, outbox).unwrap_err();
    let newer = matches!(&error, KeeperError::NotNow(why) if why.contains("Install the same version"));
    assert!(newer, "{error}");
}

#[test]
fn agent_that_does_not_read_its_messages_is_disconnected() {
    let coordinator = Coordinator::new();
    let (outbox, _inbox) = mpsc::channel(2);
    let name: NodeName = "cp1".parse().unwrap();
    let hello = v1::Hello { step_list_version: STEP_LIST_VERSION, ..v1::Hello::default() };
    let session = coordinator.keeper.open_session(&name, None, hello, outbox).unwrap();
    coordinator.keeper.handle_message(&name, session, renewal(1)).unwrap();
    assert!(!coordinator.keeper.handle_message(&name, session, renewal(1)).unwrap());
}

#[test]
fn stopped_etcd_member_is_not_mistaken_for_an_external_etcd() {
    let coordinator = Coordinator::new();
    let agents = coordinator.connect_all();
    for (agent, members, healthy) in [(&agents[0], 3, 2), (&agents[2], 0, 0)] {
        agent.reports(&coordinator, |facts| {
            let cluster = facts.cluster.as_mut().unwrap();
            (cluster.etcd_members, cluster.etcd_healthy_members) = (members, healthy);
        });
    }
    let refusals = coordinator.keeper.plan(TARGET, &Policy::default()).unwrap_err();
    let rules: Vec<&str> = refusals.iter().map(|refusal| refusal.rule).collect();
    assert_eq!(rules, ["quorum"]);
}

#[test]
fn changed_or_outdated_plan_cannot_be_applied() {
    let coordinator = Coordinator::new();
    let agents = coordinator.connect_all();
    let plan = coordinator.plan();

    let mut changed = plan.clone();
    changed.first.nodes.swap(0, 3);
    let error = coordinator.apply_path(&changed).unwrap_err();
    assert!(matches!(&error, KeeperError::Invalid(why) if why.contains("was changed")), "{error}");

    agents[1].reports(&coordinator, |facts| {
        facts.control_plane_version = "v1.31.2".to_owned();
        facts.offered_versions.clear();
    });
    let error = coordinator.apply_path(&plan).unwrap_err();
    assert!(matches!(&error, KeeperError::NotNow(why) if why.contains("cp2")), "{error}");

    agents[1].reports(&coordinator, |_| {});
    coordinator.apply_path(&plan).unwrap();
    let error = coordinator.apply_path(&plan).unwrap_err();
    assert!(matches!(&error, KeeperError::NotNow(why) if why.contains("has not ended")), "{error}");
    assert_eq!(coordinator.rollout().started_by, "alice");
}

#[test]
fn blocked_drain_of_a_new_or_an_old_agent_reaches_the_status() {
    use v1::OutputKind::{DrainBlocked, Text, Unspecified};
    let (coordinator, agents) = running();
    let old = "waiting for 1 pods; not allowed to go yet: web/a";
    for (sent, line, shown) in
        [(DrainBlocked, "any", DrainBlocked), (Text, old, Text), (Unspecified, old, DrainBlocked)]
    {
        let line = v1::OutputLine { line: line.to_owned(), kind: sent.into(), ..v1::OutputLine::default() };
        agents[0].sends(&coordinator, FromAgent::OutputLine(line)).unwrap();
        assert_eq!(coordinator.node("cp1").last_output_kind(), shown);
    }
}

#[tokio::test]
async fn unknown_question_of_a_new_or_an_old_agent_is_recognised() {
    let coordinator = Coordinator::new();
    let mut cp1 = coordinator.connect("cp1");
    for (kind, why) in [
        (v1::RefusalKind::UnknownQuestion, "any words"),
        (v1::RefusalKind::Unspecified, "the agent on cp1 does not know this question"),
    ] {
        let asked = coordinator.ask(|| {
            let outcome = Some(Outcome::Refusal(why.to_owned()));
            let answer = v1::Answer { id: cp1.question(), outcome, refusal_kind: kind.into() };
            cp1.sends(&coordinator, FromAgent::Answer(answer)).unwrap();
        });
        assert!(matches!(asked.await, Err(KeeperError::UnknownQuestion(text)) if text == why));
    }
}

#[test]
fn last_line_of_command_output_is_shown_but_not_stored() {
    let (coordinator, agents) = running();
    let line = v1::OutputLine { line: "[upgrade] \u{1b}[1mpulling".to_owned(), ..v1::OutputLine::default() };
    agents[0].sends(&coordinator, FromAgent::OutputLine(line)).unwrap();
    assert_eq!(coordinator.node("cp1").last_output, "[upgrade]  [1mpulling");
    assert_eq!(coordinator.restarted().node("cp1").last_output, "");
}

fn request() -> CertificateRequest {
    CertificateRequest::new("somebody else").unwrap()
}

#[test]
fn join_token_is_bound_to_one_node_and_one_key() {
    let coordinator = Coordinator::new();
    let token = coordinator.token("cp1");
    let first = request();
    let enroll = |secret: &str, given: &str, csr: &[u8]| {
        coordinator.keeper.enroll(&enrolment(&token.id, secret, given, csr))
    };

    let wrong = enroll(&"0".repeat(64), "cp1", &first.csr_der).unwrap_err();
    assert!(matches!(wrong, KeeperError::Token(TokenRefused::Unknown)), "{wrong}");
    assert_fails(enroll(&token.secret, "cp2", &first.csr_der), &["made for node cp1"]);
    assert_fails(enroll(&token.secret, "cp1", b"garbage"), &["certificate request"]);

    let certified = enroll(&token.secret, "cp1", &first.csr_der).unwrap();
    assert_eq!(peer(&certified.certificate_pem).subject, Subject::agent(&"cp1".parse().unwrap()));
    enroll(&token.secret, "cp1", &first.csr_der).expect("the same key again: the answer may have been lost");
    assert_fails(coordinator.enroll(&token, "cp1"), &["was already used"]);
    assert!(coordinator.keeper.nodes().iter().any(|node| node.name == "cp1" && node.enrolled));
}

fn peer(certificate_pem: &str) -> Peer {
    use rustls_pki_types::pem::PemObject;
    let der = rustls_pki_types::CertificateDer::from_pem_slice(certificate_pem.as_bytes()).unwrap();
    Peer::of_certificate(&der).unwrap()
}

// Invariant: ACCESS-3
/// Also checks that the store does not contain the secret of the join token.
#[test]
fn used_join_token_is_still_refused_after_a_restart() {
    let coordinator = Coordinator::new();
    let token = coordinator.token("cp1");
    coordinator.enroll(&token, "cp1").unwrap();
    let stored: Vec<u8> = coordinator.store.load().unwrap().into_values().flatten().collect();
    assert!(!String::from_utf8_lossy(&stored).contains(&token.secret));
    assert_fails(coordinator.restarted().enroll(&token, "cp1"), &["was already used"]);
}

/// The coordinator must store that the join token was used before it returns the certificate.
#[test]
fn enrolment_fails_if_the_store_is_full() {
    let coordinator = Coordinator::new();
    let token = coordinator.token("cp1");
    coordinator.store.fill_up();
    let error = coordinator.enroll(&token, "cp1").unwrap_err();
    assert!(matches!(error, KeeperError::Store(_)), "{error}");
}

// Invariant: ACCESS-6
#[test]
fn revoking_a_nodes_join_token_also_revokes_its_earlier_join_token() {
    let coordinator = Coordinator::new();
    let (first, second, key) = (coordinator.token("cp1"), coordinator.token("cp1"), request());
    let again = || coordinator.keeper.enroll(&enrolment(&first.id, &first.secret, "cp1", &key.csr_der));
    again().unwrap();
    coordinator.enroll(&second, "cp1").unwrap();
    coordinator.keeper.revoke_token(&second.id, false, "alice").unwrap();
    assert_fails(again(), &["was revoked"]);
}

#[test]
fn login_with_a_node_token_fails_and_leaves_the_token_unused() {
    let coordinator = Coordinator::new();
    let token = coordinator.token("cp1");
    assert_fails(coordinator.enroll(&token, ""), &["you cannot log in", "for the agent of node cp1"]);
    coordinator.enroll(&token, "cp1").unwrap();
}

#[test]
fn batch_of_join_tokens_is_created_completely_or_not_at_all() {
    let coordinator = Coordinator::new();
    let nodes: Vec<NodeName> = (0..=5000).map(|number| format!("w{number}").parse().unwrap()).collect();
    let create = |nodes: &[NodeName]| coordinator.keeper.create_tokens(nodes, &Scope::Unset, 86_400, "alice");
    assert_fails(create(&nodes), &["the limit is 5000", "create 5001"]);
    assert!(coordinator.keeper.tokens().is_empty());
    let (tokens, _) = create(&nodes[..5000]).unwrap();
    assert_eq!((tokens.len(), coordinator.keeper.tokens().len()), (5000, 5000));
    coordinator.enroll(&tokens[7], "w7").unwrap();

    let ids: Vec<String> = tokens[6..9].iter().map(|token| token.id.clone()).collect();
    coordinator.keeper.revoke_unused_tokens(&ids, "alice").unwrap();
    assert_fails(coordinator.enroll(&tokens[6], "w6"), &["was revoked"]);
    let revoked = coordinator.keeper.tokens().into_iter().filter(|(_, token)| token.revoked).count();
    assert_eq!(revoked, 2, "the used token stays as it is");
}

#[test]
fn join_token_expires_after_at_most_seven_days() {
    let coordinator = Coordinator::new();
    let create = |ttl_seconds| {
        coordinator.keeper.create_token(
            Subject::agent(&"cp1".parse().unwrap()),
            &Scope::Unset,
            ttl_seconds,
            "alice",
        )
    };
    let (token, _) = create(1).unwrap();
    let expired = coordinator.enroll(&token, "cp1").unwrap_err();
    assert!(matches!(expired, KeeperError::Token(TokenRefused::Expired { .. })), "{expired}");
    assert!(create(0).is_err());
    assert!(create(7 * 24 * 3600 + 1).is_err());
}

/// The node can later enrol with a new join token. The revocation does not affect its new
/// certificate.
#[test]
fn revoking_a_used_join_token_revokes_the_issued_certificate() {
    let coordinator = Coordinator::new();
    let enroll = || {
        let token = coordinator.token("cp1");
        let bought = coordinator.enroll(&token, "cp1").unwrap();
        (token.id, peer(&bought.certificate_pem))
    };
    let (id, stolen) = enroll();
    let mut session = coordinator.connect("cp1");
    coordinator.keeper.check_peer(&stolen).unwrap();

    coordinator.keeper.revoke_token(&id, false, "alice").unwrap();
    assert!(matches!(coordinator.keeper.check_peer(&stolen), Err(KeeperError::Denied(_))));
    assert_eq!(session.ended(), tonic::Code::PermissionDenied);

    let (_, fresh) = enroll();
    coordinator.keeper.check_peer(&fresh).unwrap();
    assert!(matches!(coordinator.restarted().keeper.check_peer(&stolen), Err(KeeperError::Denied(_))));
}

/// An event that the property test can choose at random.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Restart,
    Disconnect(usize),
    Connect(usize),
    Prepare,
    End { failed: bool },
    Retry,
    RollBack,
    StartOver,
}

fn fates() -> impl Strategy<Value = Vec<Fate>> {
    let node = 0..NODES.len();
    let fate = prop_oneof![
        2 => Just(Fate::Restart),
        1 => node.clone().prop_map(Fate::Disconnect),
        3 => node.prop_map(Fate::Connect),
        5 => Just(Fate::Prepare),
        8 => prop::bool::weighted(0.3).prop_map(|failed| Fate::End { failed }),
        3 => Just(Fate::Retry),
        1 => Just(Fate::RollBack),
        2 => Just(Fate::StartOver),
    ];
    proptest::collection::vec(fate, 1..60)
}

/// A coordinator and simulated agents. The agents remember their leases when the coordinator
/// restarts.
struct World {
    coordinator: Coordinator,
    sessions: [Option<Agent>; NODES.len()],
    /// The fencing token of each node's current lease; `None` if the node has no lease.
    open: [Option<u64>; NODES.len()],
    highest: u64,
}

impl World {
    fn new() -> Self {
        let coordinator = Coordinator::new();
        let sessions = NODES.map(|node| Some(coordinator.connect(node)));
        coordinator.apply();
        Self { coordinator, sessions, open: [None; NODES.len()], highest: 0 }
    }

    fn connect(&mut self, index: usize) {
        let held = self.open[index].map(held);
        self.sessions[index] = Some(self.coordinator.connect_with(NODES[index], 0, held).unwrap());
    }

    fn suffer(&mut self, fate: Fate) {
        match fate {
            Fate::Restart => {
                self.coordinator = self.coordinator.restarted();
                (0..NODES.len()).for_each(|index| self.connect(index));
            }
            Fate::Disconnect(index) => {
                if let Some(agent) = self.sessions[index].take() {
                    agent.leaves(&self.coordinator);
                }
            }
            Fate::Connect(index) => self.connect(index),
            Fate::Prepare => {
                for agent in self.sessions.iter().flatten() {
                    agent.prepared(&self.coordinator);
                }
            }
            Fate::End { failed } => {
                for index in 0..NODES.len() {
                    if let (Some(agent), Some(token)) = (&self.sessions[index], self.open[index]) {
                        agent.ends(&self.coordinator, token, if failed { "it failed" } else { "" });
                        self.open[index] = None;
                    }
                }
            }
            Fate::Retry => {
                for node in NODES {
                    let _ = self.coordinator.keeper.order(&Order::Retry(node.parse().unwrap()), "alice");
                }
            }
            Fate::RollBack => {
                let _ = self.coordinator.keeper.order(&Order::Rollback(None), "alice");
            }
            Fate::StartOver => {
                let _ = self.coordinator.keeper.order(&Order::Abort, "alice");
                if let Ok(plan) = self.coordinator.keeper.plan(TARGET, &Policy::default()) {
                    let _ = self.coordinator.apply_path(&plan);
                }
            }
        }
    }

    /// Checks that each new lease has a higher fencing token than all earlier leases, and that at
    /// most one node holds a lease.
    fn look(&mut self) -> Result<(), TestCaseError> {
        for index in 0..NODES.len() {
            let Some(agent) = &mut self.sessions[index] else { continue };
            for grant in agent.grants() {
                if self.open[index] == Some(grant.fencing_token) {
                    continue;
                }
                let (token, highest) = (grant.fencing_token, self.highest);
                prop_assert!(token > highest, "{token} after {highest}");
                self.highest = token;
                self.open[index] = Some(token);
            }
        }
        let open = self.open.iter().flatten().count();
        prop_assert!(open <= 1, "{open} leases at once: {:?}", self.open);
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    // Invariant: LEASE-1
    #[test]
    fn leases_are_granted_one_at_a_time_with_increasing_fencing_tokens(fates in fates()) {
        let mut world = World::new();
        for fate in fates {
            world.suffer(fate);
            world.look()?;
        }
    }
}

fn backups() -> Outcome {
    Outcome::Reply(v1::Reply { kind: Some(v1::reply::Kind::Backups(v1::Backups::default())) })
}

impl Agent {
    /// Returns the ID of the request that the coordinator has just sent to this agent. There must
    /// be exactly one new request.
    fn question(&mut self) -> u64 {
        let questions: Vec<u64> = self
            .received()
            .into_iter()
            .filter_map(
                |message| if let ToAgent::Question(question) = message { Some(question.id) } else { None },
            )
            .collect();
        assert_eq!(questions.len(), 1);
        questions[0]
    }

    fn answers(&self, coordinator: &Coordinator, id: u64, outcome: Outcome) {
        self.sends(
            coordinator,
            FromAgent::Answer(v1::Answer { id, outcome: Some(outcome), ..v1::Answer::default() }),
        )
        .unwrap();
    }

    /// Answers the question that the agent has just received, and returns the question's id. The
    /// agent must have received exactly one new question.
    fn answers_next(&mut self, coordinator: &Coordinator, outcome: Outcome) -> u64 {
        let id = self.question();
        self.answers(coordinator, id, outcome);
        id
    }
}

impl Coordinator {
    /// Asks cp1's agent to list its backups, and then calls `meanwhile`. The test can send the
    /// agent's answer from that closure.
    async fn ask<T>(&self, meanwhile: impl FnOnce() -> T) -> Result<v1::Reply> {
        let node = "cp1".parse().unwrap();
        let question = v1::Asked { kind: Some(v1::asked::Kind::ListBackups(v1::ListBackups {})) };
        let asked = self.keeper.ask(&node, question, Duration::from_mins(1));
        // `join!` polls `asked` first, so the question is sent before `meanwhile` runs.
        tokio::join!(asked, async { meanwhile() }).0
    }
}

#[test]
fn rollout_is_not_resumed_if_a_done_node_has_had_an_unknown_lease() {
    let (coordinator, agents) = running();
    coordinator.order(&Order::Pause);
    agents[0].ends(&coordinator, 1, "");
    let _ahead = coordinator.connect_with("cp1", 9, None).unwrap();
    assert_fails(
        coordinator.keeper.order(&Order::Resume, "alice"),
        &["cp1 counts as done", "`liftlock abort`"],
    );
}

/// Whether the agent has received permission to remove old backups.
fn may_tidy(agent: &mut Agent) -> bool {
    agent.received().iter().any(|message| matches!(message, ToAgent::TidyBackups(_)))
}

/// Asks cp1's agent to remove backups. Fails if the coordinator refuses to send this request.
fn prune(coordinator: &Coordinator) -> Result<()> {
    let asked = v1::Asked { kind: Some(v1::asked::Kind::PruneBackups(v1::PruneBackups::default())) };
    coordinator.keeper.lock().put_question(&"cp1".parse().unwrap(), asked, 0).map(drop)
}

// Invariant: BACKUP-3
#[test]
fn backups_are_not_pruned_until_the_rollout_has_succeeded() {
    let (coordinator, mut agents) = running();
    for index in 0..agents.len() {
        assert!(!agents.iter_mut().any(|agent| agent.node.as_str() == "w1" && may_tidy(agent)));
        agents[index].ends(&coordinator, index as u64 + 1, "");
    }
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Raised);
    prune(&coordinator).unwrap();
    assert!(agents.iter_mut().all(may_tidy));
    let mut back = coordinator.connect("cp1");
    assert!(may_tidy(&mut back), "a disconnected agent gets the message when it reconnects");
    let mut ahead = coordinator.connect_with("cp1", 9, None).unwrap();
    assert!(!may_tidy(&mut ahead), "the node has had a lease that a restored store does not know");
}

// Invariant: BACKUP-3
#[test]
fn only_an_operator_prunes_backups_after_a_failure() {
    let (coordinator, mut agents) = running();
    agents[0].ends(&coordinator, 1, "the disk is full");
    prune(&coordinator).unwrap();
    coordinator.order(&Order::Abort);
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Aborted);
    prune(&coordinator).unwrap();
    assert!(!agents.iter_mut().any(may_tidy));
}

#[tokio::test]
async fn coordinator_ignores_agent_replies_with_a_wrong_or_already_answered_request_id() {
    let coordinator = Coordinator::new();
    let mut cp1 = coordinator.connect("cp1");
    let answer = coordinator.ask(|| {
        let id = cp1.question();
        cp1.answers(&coordinator, id + 1, Outcome::Failure("of another question".to_owned()));
        cp1.answers(&coordinator, id, backups());
        cp1.answers(&coordinator, id, Outcome::Failure("a second time".to_owned()));
    });
    assert_eq!(Outcome::Reply(answer.await.unwrap()), backups());

    let refusal = Outcome::Refusal("not now".to_owned());
    let answer = coordinator.ask(|| cp1.answers_next(&coordinator, refusal)).await;
    assert!(matches!(answer, Err(KeeperError::NotNow(why)) if why == "not now"));

    let failure = Outcome::Failure("the disk is broken".to_owned());
    let answer = coordinator.ask(|| cp1.answers_next(&coordinator, failure)).await;
    assert!(matches!(answer, Err(KeeperError::Agent(why)) if why == "the disk is broken"));
}

#[tokio::test]
async fn operator_gets_an_error_if_the_agent_disconnects_before_it_answers() {
    let coordinator = Coordinator::new();
    let cp1 = coordinator.connect("cp1");
    let error = coordinator.ask(|| cp1.leaves(&coordinator)).await.unwrap_err();
    assert!(matches!(&error, KeeperError::Unanswered(why) if why.contains("cp1")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn request_to_an_agent_fails_with_a_timeout_if_the_agent_does_not_answer() {
    let coordinator = Coordinator::new();
    let mut cp1 = coordinator.connect("cp1");
    let why = "cp1's agent is connected but did not answer within 60 s";
    assert_fails(coordinator.ask(|| ()).await, &[why]);
    // A late answer is ignored.
    cp1.answers_next(&coordinator, backups());
}

#[tokio::test]
async fn querying_a_node_fails_if_its_agent_is_not_connected() {
    let coordinator = Coordinator::new();
    let error = coordinator.ask(|| ()).await.unwrap_err();
    let unknown =
        matches!(&error, KeeperError::NotFound(why) if why.contains("no agent on a node named cp1"));
    assert!(unknown, "{error}");
    coordinator.connect("cp1").leaves(&coordinator);
    let error = coordinator.ask(|| ()).await.unwrap_err();
    assert!(matches!(&error, KeeperError::NotNow(why) if why.contains("is not connected")), "{error}");
}

#[tokio::test]
async fn question_ids_are_not_reused_after_the_coordinator_restarts() {
    let coordinator = Coordinator::new();
    let mut cp1 = coordinator.connect("cp1");
    let mut numbers = Vec::new();
    for _ in 0..3 {
        let answer = coordinator.ask(|| numbers.push(cp1.answers_next(&coordinator, backups())));
        answer.await.unwrap();
    }
    assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    // The coordinator numbers its questions to agents. After a restart, it starts counting at the
    // current Unix time in milliseconds. This time must exceed all earlier numbers, or a number
    // could be used twice.
    assert!(coordinator.clock.unix_ms() > numbers[2]);
}

/// Makes the control planes report all Nodes of the cluster. The closure `change` edits the list of
/// Nodes in each report.
fn report_nodes(coordinator: &Coordinator, agents: &[Agent], change: impl Fn(&mut Vec<v1::ClusterNode>)) {
    for agent in &agents[..3] {
        agent.reports(coordinator, |facts| change(&mut facts.cluster.as_mut().unwrap().nodes));
    }
}

/// Makes the control planes report that every Node is Ready, except `unready`.
fn report_ready(coordinator: &Coordinator, agents: &[Agent], unready: Option<&str>) {
    report_nodes(coordinator, agents, |nodes| {
        for node in nodes {
            node.ready = unready != Some(node.name.as_str());
        }
    });
}

/// Creates a coordinator with a prepared rollout. The coordinator checks the gates again before it
/// upgrades each node.
fn gated() -> (Coordinator, Vec<Agent>) {
    prepared(Coordinator::new().with(Keeper::with_gate_recheck))
}

// Invariant: HOLD-1
#[test]
fn next_node_waits_while_a_gate_is_closed() {
    let (coordinator, mut agents) = gated();
    assert!(agents[0].grants().is_empty(), "no control plane has sent new facts");
    report_ready(&coordinator, &agents, None);
    assert_eq!(agents[0].grants().len(), 1);
    agents[1].received();

    agents[0].ends(&coordinator, 1, "");
    let asked =
        |message: &ToAgent| matches!(message, ToAgent::FactsRequest(request) if request.pause_ms == 0);
    assert!(agents[1].received().iter().any(asked));
    report_ready(&coordinator, &agents, Some("w1"));
    let received = agents[1].received();
    let later = |message: &ToAgent| matches!(message, ToAgent::FactsRequest(request) if request.pause_ms > 0);
    assert!(
        received.iter().any(later) && !received.iter().any(|message| matches!(message, ToAgent::Grant(_))),
        "{received:?}"
    );
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Running);
    assert_has(&coordinator.reason(), &["node-not-ready", "w1 is not Ready"]);

    report_ready(&coordinator, &agents, None);
    assert_eq!(agents[1].grants().len(), 1);
    assert_eq!(coordinator.reason(), "");
}

// Invariant: PATH-1
#[test]
fn coordinator_grants_the_next_lease_only_after_it_receives_fresh_facts() {
    let (coordinator, mut agents) = gated();
    report_ready(&coordinator, &agents, None);
    assert_eq!(agents[0].grants().len(), 1);
    let before = coordinator.keeper.lock().sessions.last_question();
    agents[0].ends(&coordinator, 1, "");
    // The agents answer with two wrong request numbers: the number of an earlier request, and a
    // number that the coordinator has never used.
    for answers in [before, u64::MAX] {
        for agent in &agents[..3] {
            agent.reports(&coordinator, |facts| facts.answers = answers);
        }
        assert!(agents[1].grants().is_empty(), "no control plane has sent new facts");
    }
    report_ready(&coordinator, &agents, None);
    assert_eq!(agents[1].grants().len(), 1);
}

// Invariant: HOLD-1
/// The rollout waits until every control plane has answered the request for new facts.
#[test]
fn status_shows_which_control_plane_has_sent_no_facts_for_a_minute() {
    let (coordinator, mut agents) = gated();
    // The test's clock advances by a second whenever it is read, so 60 checks take at least a
    // minute.
    let wait = || (0..60).for_each(|_| coordinator.keeper.recheck_rollout());
    assert_eq!(coordinator.reason(), "", "control planes have some time to answer");
    for agent in [&agents[0], &agents[2]] {
        agent.reports(&coordinator, |_| {});
    }
    wait();
    assert_has(&coordinator.reason(), &["no report has come from cp2 for more than a minute"]);
    report_ready(&coordinator, &agents, None);
    assert_eq!((agents[0].grants().len(), coordinator.reason().as_str()), (1, ""));

    agents[0].ends(&coordinator, 1, "");
    report_ready(&coordinator, &agents, None);
    agents[1].ends(&coordinator, 2, "");
    report_ready(&coordinator, &agents, None);
    agents[2].ends(&coordinator, 3, "");
    for agent in agents.drain(..3) {
        agent.leaves(&coordinator);
    }
    wait();
    assert_has(&coordinator.reason(), &["no control plane has a connected agent"]);
}

// Invariant: REPLACE-4
#[test]
fn old_worker_stays_until_its_replacement_has_a_node_object() {
    let coordinator = Coordinator::new().with(Keeper::with_gate_recheck);
    let mut agents = coordinator.connect_all();
    let (policy, version) = (Policy::default(), KubernetesVersion::new(1, 30, 4));
    let rollout = |nodes: Vec<PlannedNode>, state: NodeState, next: Next| {
        let states = vec![state; nodes.len()];
        let plan = Plan { to_version: version, ..plan(nodes) };
        let path = PathProgress { next, ..PathProgress::default() };
        Rollout { nodes: states.into(), path, ..Rollout::start(plan, "alice".to_owned(), 0) }
    };
    let joined = vec![
        planned("n1", Role::Worker, join(Role::Worker, version, &policy)),
        planned("w1", Role::Worker, drain_worker(&policy)),
    ];
    let leaves = vec![
        planned("w1", Role::Worker, leave(Role::Worker, &policy)),
        planned("cp1", Role::ControlPlane, end_memberships(&["w1".parse().unwrap()], Role::Worker, true)),
    ];
    let lease = Lease { token: FencingToken(1), granted_at_ms: 0 };
    let raised = NodeState::Raised { lease, ended_at_ms: 1, timings: Timings::default() };
    let first = rollout(joined, raised, Next::Started);
    let second = rollout(leaves, NodeState::Prepared, Next::Awaited);
    let change = Change { rollouts: [(1, first), (2, second)].into(), ..Change::default() };
    coordinator.keeper.commit(&mut coordinator.keeper.lock(), change).unwrap();
    report_ready(&coordinator, &agents, None);
    report_ready(&coordinator, &agents, None);
    assert_eq!(agents[3].grants(), []);
    assert_has(&coordinator.reason(), &["the Node object of n1 was deleted after n1 joined"]);
    report_nodes(&coordinator, &agents, |nodes| {
        nodes.push(v1::ClusterNode { name: "n1".to_owned(), ..nodes[3].clone() });
    });
    assert_eq!(agents[3].grants().len(), 1);
}

// Invariant: HOLD-3
#[test]
fn worker_is_not_upgraded_while_its_node_object_is_missing() {
    let (coordinator, mut agents) = gated();
    for token in 1..=3 {
        report_ready(&coordinator, &agents, None);
        agents[token - 1].ends(&coordinator, token as u64, "");
    }
    report_nodes(&coordinator, &agents, |nodes| nodes.retain(|node| node.name != "w1"));
    assert_eq!(agents[3].grants(), []);
    let parts = ["no longer has a Node of that name", "`systemctl restart kubelet`", "continues without it"];
    assert_has(&coordinator.reason(), &parts);
    assert_has(&coordinator.reason(), &["w1 cannot be upgraded, because"]);
    report_ready(&coordinator, &agents, None);
    assert_eq!(agents[3].grants().len(), 1);
}

// Invariant: HOLD-1
#[test]
fn failed_node_can_be_retried_while_it_is_not_ready() {
    let (coordinator, mut agents) = gated();
    report_ready(&coordinator, &agents, None);
    assert_eq!(agents[0].grants().len(), 1);
    agents[0].ends(&coordinator, 1, "its API server does not start");
    report_ready(&coordinator, &agents, Some("cp1"));
    coordinator.order(&Order::Retry("cp1".parse().unwrap()));
    assert_eq!(agents[0].grants().len(), 1);
}

/// `--accept` refuses a misspelt gate name. It also refuses the gate `quorum`, which operators
/// cannot override.
#[test]
fn unknown_gate_cannot_be_accepted() {
    let coordinator = Coordinator::new();
    for name in ["api-outtage", "quorum"] {
        let policy = Policy { accepted: vec![name.to_owned()], ..Policy::default() };
        let error = coordinator.keeper.gates(Some(TARGET), &policy).unwrap_err();
        assert!(matches!(&error, KeeperError::Invalid(why) if why.contains(name)), "{error}");
    }
}
