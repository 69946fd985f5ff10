//! Runs the agents, a coordinator and their network in one thread and in virtual time, and lets
//! faults strike them. The caller is the operator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use liftlock_agent::identity::{Enrolled, IdentityStore};
use liftlock_agent::session::AgentContext;
use liftlock_agent_node::redeploy::import::import;
use liftlock_agent_node::resources::Resources;
use liftlock_agent_node::signing::Signing;
use liftlock_agent_steps as steps;
use liftlock_identity::authority::Authority;
use liftlock_identity::clock::Clock as CoordinatorClock;
use liftlock_keeper::Keeper;
use liftlock_model::{Fault, Meanwhile, Twin};
use liftlock_proto::name::NodeName;
use liftlock_proto::retention::Retention;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_trust::encryption::SecretKey;
use liftlock_trust::enrollment::Identity;
use tokio::sync::mpsc;
use tonic::Status;

use super::disk::SimulatedDisk;
use super::features::{Features, HOOK};
use super::hooks_and_alerts::Outside;
use super::invariants::Invariants;
use super::network::{Arrived, Network, NodeTransport};
use super::process::{Polled, Process, Started};
use super::sabotage::{Sabotage, step_table};
use super::schedule::{Commit, End, Moment, Outage, Schedule, ScheduledFault};
use super::store::SimulatedStore;

/// How many messages can be queued for an agent. The coordinator's gRPC service has the same limit.
const OUTBOX: usize = 64;

/// The time after which systemd restarts a program that has ended (`RestartSec`).
const RESTART: Duration = Duration::from_secs(1);

/// A cluster on which Liftlock is installed.
pub(super) struct Site {
    pub(super) around: Features,
    sabotage: Option<Sabotage>,
    authority: Arc<Authority>,
    /// `[signing]` in the configuration of every agent.
    pub(super) signing: Arc<Signing>,
    pub(super) invariants: Invariants,
    pub(super) twin: Twin,
    pub(super) network: Network,
    pub(super) nodes: BTreeMap<String, Node>,
    pub(super) store: SimulatedStore,
    pub(super) keeper: Option<Keeper>,
    pub(super) outside: Outside,
    /// The time at which the stopped coordinator starts again.
    coordinator_back: Option<Duration>,
    /// The faults that are scheduled for a fixed time, earliest first.
    timed: BTreeMap<(Duration, usize), ScheduledFault>,
    pub(super) now: Duration,
}

/// A machine with an agent.
pub(super) struct Node {
    pub(super) disk: SimulatedDisk,
    pub(super) process: Option<Process>,
    invitation_key: Option<SecretKey>,
    /// The time at which the stopped agent will start again, and the kind of fault that stopped it.
    /// `None` while the agent runs.
    back: Option<(Duration, End)>,
    stopped_until: Option<Duration>,
    disk_full_until: Option<Duration>,
}

/// The coordinator's clock.
struct WallClock {
    twin: Twin,
    ahead_ms: i64,
}

impl CoordinatorClock for WallClock {
    fn unix_ms(&self) -> u64 {
        self.twin.world().unix_ms("coordinator").saturating_add_signed(self.ahead_ms)
    }

    fn steady_ms(&self) -> u64 {
        u64::try_from(self.twin.world().now().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Site {
    /// Installs a coordinator beside `twin`. No machine has an agent yet.
    pub(super) fn new(
        twin: Twin,
        schedule: &Schedule,
        sabotage: Option<Sabotage>,
        authority: &Arc<Authority>,
        keep_log: bool,
    ) -> Self {
        liftlock_agent_node::yaml::remember_results();
        let now = twin.world().now();
        let invariants = Invariants::new(schedule, keep_log, now);
        twin.world().watch(Arc::new(invariants.clone()));
        let mut site = Self {
            around: schedule.around.clone(),
            sabotage,
            authority: Arc::clone(authority),
            signing: Arc::default(),
            network: Network::new(schedule.seed, &invariants, sabotage),
            nodes: BTreeMap::new(),
            store: SimulatedStore::new(&invariants),
            keeper: None,
            outside: Outside::new(&schedule.around, sabotage, &invariants, now),
            coordinator_back: Some(now),
            timed: BTreeMap::new(),
            now,
            invariants,
            twin,
        };
        site.clock_follows();
        site
    }

    /// Installs an agent on a machine.
    pub(super) fn add_agent(&mut self, name: &str) {
        let disk = SimulatedDisk::new(name, &self.invariants, self.sabotage);
        let node = Node {
            disk: if self.around.redeploy { disk.in_machine(&self.twin) } else { disk },
            process: None,
            invitation_key: self.signing.signers.is_some().then(SecretKey::generate),
            back: Some((self.now, End::Agent)),
            stopped_until: None,
            disk_full_until: None,
        };
        self.nodes.insert(name.to_owned(), node);
    }

    /// Cuts a machine's power until [`Self::switch_on`].
    pub(super) fn switch_off(&mut self, name: &str) -> Option<Node> {
        self.end_process(name, End::Power, Duration::ZERO);
        self.nodes.remove(name)
    }

    /// Starts a machine that [`Self::switch_off`] has returned.
    pub(super) fn switch_on(&mut self, name: String, node: Node) {
        self.nodes.insert(name, node);
    }

    /// Replaces the scheduled faults. Their times and points count from now.
    pub(super) fn arm(&mut self, faults: &[ScheduledFault]) {
        let timed = faults.iter().enumerate();
        self.timed =
            timed.filter_map(|(index, one)| Some(((self.now + one.at()?, index), one.clone()))).collect();
        self.invariants.arm(faults);
        self.store.arm(faults);
    }

    /// Cancels the faults that wait for a time, or for a point in an agent's work.
    pub(super) fn disarm(&mut self) {
        self.timed.clear();
        self.invariants.lock().faults.clear();
    }

    /// Advances the simulated time to the next moment at which anything happens, at most to `limit`.
    pub(super) fn time_passes(&mut self, limit: Duration) {
        let backs = self.nodes.values().flat_map(|node| {
            let back = node.back.map(|(at, _)| at);
            back.into_iter().chain(node.stopped_until).chain(node.disk_full_until)
        });
        let others = self.network.next().into_iter().chain(self.coordinator_back).chain(backs);
        let others = others.chain(self.outside.next());
        let others = others.chain(self.timed.keys().next().map(|(at, _)| *at));
        let next = others.chain([limit]).filter(|at| *at > self.now).min();
        let mut world = self.twin.world();
        if let Some(next) = next {
            world.wake_at(next);
        }
        world.advance();
        drop(world);
        self.clock_follows();
    }

    /// Copies the current time from the simulated cluster, whose clock may have advanced.
    pub(super) fn clock_follows(&mut self) {
        self.now = self.twin.world().now();
        self.invariants.tick(&self.twin.world());
        self.network.tick(self.now);
    }

    /// Polls each agent until it can make no more progress. Returns whether any agent made
    /// progress.
    pub(super) fn processes(&mut self) -> bool {
        let mut moved = false;
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        for name in names {
            while let Some(node) = self.nodes.get_mut(&name) {
                if node.stopped_until.is_some() {
                    break;
                }
                let Some(process) = &mut node.process else { break };
                let polled = process.poll();
                if polled == Polled::Nothing {
                    break;
                }
                moved = true;
                if polled == Polled::Ended {
                    self.end_process(&name, End::Agent, RESTART);
                } else {
                    self.invariants.awaits(&name);
                    self.carry_out_ends();
                }
            }
        }
        moved
    }

    /// Stops the agents and machines whose planned faults have just been triggered.
    fn carry_out_ends(&mut self) {
        let ended = std::mem::take(&mut self.invariants.lock().ended);
        for (name, what, away) in ended {
            self.end_process(&name, what, away);
        }
    }

    fn end_process(&mut self, name: &str, what: End, away: Duration) {
        let Some(node) = self.nodes.get_mut(name) else { return };
        node.process = None;
        node.stopped_until = None;
        node.back = Some((self.now + away, what));
        self.network.process_ended(name, what.cuts_power());
        self.twin.world().strike(name, if what.cuts_power() { Fault::PowerFails } else { Fault::AgentDies });
        self.invariants.log(|| format!("{name}: {what:?} has ended, and starts again after {away:?}"));
    }

    /// Restarts the agents, machines and coordinators whose downtime is over.
    pub(super) fn come_back(&mut self) -> bool {
        let now = self.now;
        let mut moved = false;
        let names: Vec<String> = self.nodes.keys().cloned().collect();
        for name in names {
            let Some(node) = self.nodes.get_mut(&name) else { continue };
            if node.disk_full_until.is_some_and(|until| until <= now) {
                node.disk_full_until = None;
                node.disk.fill(false);
            }
            if node.stopped_until.is_some_and(|until| until <= now) {
                node.stopped_until = None;
                moved = true;
            }
            if let Some((_, what)) = node.back.take_if(|(at, _)| *at <= now) {
                node.disk.agent_starts(what.cuts_power());
                let meanwhile =
                    if what == End::AgentOnly { Meanwhile::Ended } else { Meanwhile::StillRunning };
                self.twin.restart(&name, meanwhile);
                self.clock_follows();
                self.start_agent(&name);
                moved = true;
            }
        }
        if self.coordinator_back.is_some_and(|at| at <= now) {
            self.coordinator_back = None;
            self.start_coordinator();
            moved = true;
        }
        moved
    }

    fn start_agent(&mut self, name: &str) {
        let Some(node) = self.nodes.get_mut(name) else { return };
        let (Ok(node_name), Ok(coordinator)) = (name.parse::<NodeName>(), "https://coordinator:7443".parse())
        else {
            return;
        };
        self.invariants.log(|| format!("{name}: the agent starts"));
        let (started, host) = (Started::default(), self.twin.host(name));
        let resources = Resources {
            signing: Arc::clone(&self.signing),
            invitation_key: node.invitation_key.clone(),
            ..self.twin.resources(name)
        };
        let clock = Arc::clone(&host.clock);
        let transport = NodeTransport { network: self.network.clone(), node: name.to_owned(), clock };
        let place = AgentContext {
            host: host.clone(),
            resources: resources.clone(),
            node: node_name.clone(),
            disk: Arc::new(node.disk.clone()),
            steps: step_table(self.sabotage),
            preparations: Arc::new(steps::preparation),
            tasks: Arc::new(started.clone()),
            transport: Arc::new(transport),
            // Keep only one backup, so that the agent removes as many backups as it is allowed to.
            retention: Retention { keep: Some(1), ..Retention::default() },
        };
        let store = IdentityStore::new(Arc::new(node.disk.clone()), "/var/lib/liftlock/identity".into());
        let identity =
            Identity { key_pem: String::new(), certificate_pem: String::new(), ca_pem: String::new() };
        // These values are never used. The simulated connection has no TLS, and the certificate
        // does not expire.
        let enrolled = Enrolled {
            identity,
            coordinator,
            node: node_name.clone(),
            renew_at_ms: u64::MAX,
            ends_at_ms: u64::MAX,
        };
        // If the node's system was replaced, import the saved data before the agent starts, and
        // retry until the import succeeds. On a real node, a systemd unit does this.
        let (invariants, name) = (self.invariants.clone(), name.to_owned());
        let before = async move {
            let Some(replacement) = resources.redeploy else { return };
            invariants.imports(&name, true);
            while let Err(error) = import(&host, &node_name, &replacement.store, None).await {
                invariants.log(|| format!("{name}: the import failed: {error}"));
                host.clock.sleep(RESTART).await;
            }
            invariants.imports(&name, false);
        };
        node.process = Some(Process::start(place, started, store, enrolled, before));
    }

    fn start_coordinator(&mut self) {
        self.invariants.log(|| "the coordinator starts".to_owned());
        self.store.coordinator_starts();
        let ahead_ms = i64::try_from(self.around.clock_ahead.as_millis()).unwrap_or_default();
        let clock = WallClock { twin: self.twin.clone(), ahead_ms };
        let keeper = Keeper::open(Box::new(self.store.clone()), Arc::clone(&self.authority), Box::new(clock));
        match keeper {
            Ok(keeper) => {
                let keeper = keeper.with_gate_recheck().with_taints(true);
                let keeper = keeper.with_hooks([HOOK.to_owned()].into());
                let asks = self.around.alarms.is_some();
                self.keeper = Some(if asks { keeper.asking_for_alerts() } else { keeper });
                self.network.listen(true);
            }
            Err(_) => self.coordinator_back = Some(self.now + RESTART),
        }
        self.coordinator_lives_on();
    }

    /// Stops the coordinator for the time `away`.
    pub(super) fn end_coordinator(&mut self, away: Duration) {
        self.invariants.log(|| format!("the coordinator has ended, and starts again after {away:?}"));
        self.keeper = None;
        self.outside.end();
        self.network.listen(false);
        self.coordinator_back = Some(self.now + away);
    }

    /// Schedules a restart of the coordinator if it has crashed at a commit, or if its store is
    /// full. Call this function after each action of the coordinator.
    pub(super) fn coordinator_lives_on(&mut self) {
        if let Some(away) = self.store.ended() {
            self.end_coordinator(away);
        } else if let Some(lasts) = self.store.full()
            && self.coordinator_back.is_none()
        {
            // The store is full. The coordinator keeps running, but cannot store anything until an
            // operator frees disk space and restarts it.
            self.coordinator_back = Some(self.now + lasts);
        }
    }

    /// Gives the coordinator a message that has arrived.
    pub(super) fn hear(&mut self, arrived: Arrived) {
        let Some(keeper) = &self.keeper else { return };
        let Arrived { connection, node, session, message } = arrived;
        let Ok(name) = node.parse::<NodeName>() else { return };
        match (message, session) {
            (None, Some(session)) => keeper.close_session(&name, session),
            (Some(FromAgent::Hello(hello)), None) => {
                self.invariants.log(|| {
                    let held = hello.held.as_ref().map(|held| (held.fencing_token, held.ended.is_some()));
                    format!(
                        "{node} connects; its newest fencing token is {}, its lease is {held:?}",
                        hello.highest_token
                    )
                });
                let (outbox, inbox) = mpsc::channel(OUTBOX);
                match keeper.open_session(&name, None, hello, outbox) {
                    Ok(session) => self.network.opened(connection, session, inbox),
                    Err(error) => {
                        self.network.refuse(connection, Status::failed_precondition(error.to_string()));
                    }
                }
            }
            // The session has already ended, so ignore a closed stream or a late message from the
            // agent.
            (_, None) => {}
            (Some(message), Some(session)) => match keeper.handle_message(&name, session, message) {
                Ok(true) => {}
                Ok(false) => self.network.refuse(connection, Status::aborted("the session has ended")),
                Err(error) => {
                    keeper.close_session(&name, session);
                    self.network.refuse(connection, Status::invalid_argument(error.to_string()));
                }
            },
        }
    }

    /// Takes the next fault whose time has come.
    pub(super) fn due_fault(&mut self) -> Option<ScheduledFault> {
        let fault = self.timed.first_entry().filter(|entry| entry.key().0 <= self.now)?.remove();
        self.invariants.strikes(&fault);
        Some(fault)
    }

    /// Carries out a fault whose time has come.
    pub(super) fn strike(&mut self, fault: ScheduledFault) {
        let now = self.now;
        match fault {
            ScheduledFault::Ends { node, what, away, .. } => {
                if self.nodes.get(&node).is_some_and(|node| node.process.is_some()) {
                    self.end_process(&node, what, away);
                }
            }
            ScheduledFault::Outage { of, lasts, .. } => self.interrupt(&of, now + lasts),
            ScheduledFault::Reset { node, .. } => self.network.reset(&node),
            ScheduledFault::CoordinatorEnds { away, .. } => self.end_coordinator(away),
            ScheduledFault::ClockSet { node, by_ms, .. } => {
                let machine = node.unwrap_or_else(|| "coordinator".to_owned());
                self.twin.world().wall_clock_off_by.insert(machine, by_ms);
            }
            // The operator carries out the first two. A change on a node or a commit triggers the others.
            ScheduledFault::Order { .. }
            | ScheduledFault::CoordinatorRestored { .. }
            | ScheduledFault::StepFails { .. }
            | ScheduledFault::ChangeFails { .. }
            | ScheduledFault::ChildDies { .. }
            | ScheduledFault::StoreFull { .. } => {}
        }
    }

    /// Starts an outage of a disk, an agent, a network or the API. The outage lasts until the time
    /// `until`.
    fn interrupt(&mut self, of: &Outage, until: Duration) {
        match of {
            Outage::Disk(node) => {
                if let Some(node) = self.nodes.get_mut(node) {
                    node.disk.fill(true);
                    node.disk_full_until = Some(until);
                }
            }
            Outage::Agent(node) => {
                if let Some(node) = self.nodes.get_mut(node).filter(|node| node.process.is_some()) {
                    node.stopped_until = Some(until);
                }
            }
            Outage::Network(node, way) => self.network.part(node, *way, until),
            Outage::Api => {
                let mut world = self.twin.world();
                world.api_is_away_until = until;
                world.wake_at(until);
            }
        }
    }

    /// Whether all agents and the coordinator are running, no disk is full, and no more faults are
    /// planned.
    pub(super) fn all_is_well(&self) -> bool {
        let nodes = self.nodes.values().all(|node| {
            node.process.is_some() && node.stopped_until.is_none() && node.disk_full_until.is_none()
        });
        nodes && self.timed.is_empty() && self.coordinator_back.is_none() && self.store.full().is_none()
    }
}

impl ScheduledFault {
    /// The time of the fault, if it has a fixed one.
    fn at(&self) -> Option<Duration> {
        match self {
            Self::Ends { at: Moment::At(at), .. }
            | Self::CoordinatorEnds { at: Commit::At(at), .. }
            | Self::Outage { at, .. }
            | Self::Reset { at, .. }
            | Self::CoordinatorRestored { at, .. }
            | Self::ClockSet { at, .. }
            | Self::Order { at, .. } => Some(*at),
            _ => None,
        }
    }
}
