//! The schedule of a simulated rollout: which faults occur, and when. A schedule is generated from
//! a random seed.

use std::fmt;
use std::time::Duration;

use liftlock_proto::plan::OnFailure;

use super::features::Features;
use super::random::Random;
use super::undo;
use super::workload::Wanted;

/// The description of one simulated rollout, including all faults that occur during it.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// The random seed. It determines all other fields and all network delays.
    pub seed: u64,
    /// How many control planes there are: `cp1`, `cp2`, …
    pub control_planes: usize,
    /// How many workers there are: `w1`, `w2`, …
    pub workers: usize,
    /// The node that an operator has cordoned before the rollout.
    pub cordoned: Option<String>,
    /// What the rollout does to the nodes.
    pub wanted: Wanted,
    /// The optional features in this simulated run: package repositories, add-ons, hooks and
    /// alerts.
    pub around: Features,
    /// What happens after a failure.
    pub on_failure: OnFailure,
    /// How many workers may be unavailable at the same time.
    pub max_unavailable: u32,
    /// The faults that occur during the rollout.
    pub faults: Vec<ScheduledFault>,
}

/// A fault that occurs during a simulated rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScheduledFault {
    /// A node's agent, or its whole machine, stops and later starts again.
    Ends {
        /// The node's name.
        node: String,
        /// The moment at which the agent or its machine goes down.
        at: Moment,
        /// The target of the fault: only the agent, or its whole machine.
        what: End,
        /// The time until the agent or the machine starts again.
        away: Duration,
    },
    /// A change on a node fails once, as it would if the disk were full.
    ChangeFails {
        /// The node's name.
        node: String,
        /// Which change fails: 1 means the first change on this node, 2 the second, and so on.
        nth: u64,
    },
    /// The changes of a step fail until an operator removes the cause, so that the node fails. As on a
    /// full disk, the agent can still remove a file, and write one in its place.
    StepFails {
        /// The node's name.
        node: String,
        /// The step's name.
        step: &'static str,
        /// The first change of the step that fails, counted from 1.
        nth: u64,
    },
    /// A fault kills one of the agent's running commands.
    ChildDies {
        /// The node's name.
        node: String,
        /// The command is killed just before it makes the nth change to this node. The count starts
        /// at 1, and includes the changes that earlier commands have made.
        nth: u64,
    },
    /// A component does not work for some time.
    Outage {
        /// The component that does not work during the outage.
        of: Outage,
        /// The time at which the outage starts, measured from the start of the simulation.
        at: Duration,
        /// How long the outage lasts.
        lasts: Duration,
    },
    /// The connection between a node and the coordinator breaks.
    Reset {
        /// The node's name.
        node: String,
        /// The time at which the connection breaks, measured from the start of the simulation.
        at: Duration,
    },
    /// The coordinator's process stops and is restarted.
    CoordinatorEnds {
        /// When the coordinator's process ends: before a commit to the store, after a commit, or at
        /// a fixed time.
        at: Commit,
        /// The time until the coordinator starts again.
        away: Duration,
    },
    /// The coordinator is restored from a copy of its store.
    CoordinatorRestored {
        /// The number of the last commit that the copy contains.
        copy: u64,
        /// The time at which the copy is restored, measured from the start of the simulation.
        at: Duration,
        /// The time until the coordinator starts again.
        away: Duration,
    },
    /// The coordinator's store runs out of space when it writes a given commit. Later an operator
    /// frees space and restarts the coordinator.
    StoreFull {
        /// The number of the commit, counted from 1.
        commit: u64,
        /// How long the store stays full.
        lasts: Duration,
    },
    /// The clock of a node or of the coordinator is set to another time.
    ClockSet {
        /// The node's name; `None` for the coordinator's machine.
        node: Option<String>,
        /// When the clock is changed, measured from the start of the simulation.
        at: Duration,
        /// The clock's offset from the true time, in milliseconds. If the number is negative, the
        /// clock is behind.
        by_ms: i64,
    },
    /// An operator runs a command of `liftlock`.
    Order {
        /// The time at which the command runs, measured from the start of the simulation.
        at: Duration,
        /// The command.
        verb: Verb,
    },
}

/// A temporary outage of a component.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outage {
    /// The disk that holds the journal of the named node is full.
    Disk(String),
    /// The agent of the named node is suspended: it gets SIGSTOP, and SIGCONT later.
    Agent(String),
    /// The network holds back this node's messages in the given direction.
    Network(String, Way),
    /// The Kubernetes API does not answer.
    Api,
}

/// The moment at which a fault stops an agent or its machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    /// The fault occurs before the nth change to the node. The first change is number 1.
    Change(u64),
    /// The fault occurs while the agent appends its nth journal record, counted from 1.
    Append(u64, Arrives),
    /// The fault occurs when the agent waits for the nth time, counted from 1.
    Await(u64),
    /// The fault occurs before the nth change in the step with this name, counted from 1. The journal
    /// record of the step's end counts as its last change.
    Step(&'static str, u64),
    /// The fault occurs at this time, measured from the start of the simulation.
    At(Duration),
}

/// How much of a new journal record reaches the disk before a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrives {
    /// No byte of the appended journal record reaches the disk.
    Nothing,
    /// Only the first half of the appended journal record reaches the disk.
    Half,
    /// The appended journal record reaches the disk completely, but the agent dies before the write
    /// call returns.
    All,
}

impl Arrives {
    pub(super) const ALL: [Self; 3] = [Self::Nothing, Self::Half, Self::All];
}

/// How a fault stops an agent or the agent's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The agent's process ends. The commands that it started make no progress until the agent
    /// starts again.
    Agent,
    /// The agent's process ends, but its commands keep running. They finish before the agent starts
    /// again.
    AgentOnly,
    /// The machine loses its power, and some of what it has not synced.
    Power,
}

impl End {
    /// A power cut has many outcomes, so it is drawn more often.
    pub(super) const ALL: [Self; 5] = [Self::Agent, Self::AgentOnly, Self::Power, Self::Power, Self::Power];

    /// Whether the machine loses its power.
    pub(super) fn cuts_power(self) -> bool {
        !matches!(self, Self::Agent | Self::AgentOnly)
    }
}

/// The direction in which a network outage blocks messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// The outage blocks messages in both directions.
    Both,
    /// The outage blocks messages from the agent to the coordinator.
    Up,
    /// The outage blocks messages from the coordinator to the agent.
    Down,
}

impl Way {
    pub(super) const ALL: [Self; 3] = [Self::Both, Self::Up, Self::Down];
}

/// The moment at which the simulation crashes the coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commit {
    /// The coordinator crashes before the nth commit to the store, counted from 1.
    Before(u64),
    /// The coordinator crashes after the nth commit to the store, counted from 1. The commit is
    /// stored, but the coordinator never sees the result.
    After(u64),
    /// The fault occurs at this time, measured from the start of the simulation.
    At(Duration),
}

/// An operator's command during a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verb {
    /// `liftlock pause`
    Pause,
    /// `liftlock resume`
    Resume,
    /// `liftlock abort`
    Abort,
    /// `liftlock retry NODE`
    Retry(String),
    /// `liftlock rollback --node NODE`
    RollBackNode(String),
    /// `liftlock rollback --cluster`
    RollBackCluster,
    /// The operator runs `liftlock edit` to add maintenance windows to the rollout.
    Edit,
}

/// The usual time for the upgrade of one node in a simulated rollout, in milliseconds.
const NODE_SPAN: u64 = 35_000;
/// How much longer a control plane takes if its upgrade interrupts the API, in milliseconds. It then
/// waits twice for Service proxies.
const OUTAGE_SPAN: u64 = 270_000;
/// The usual time from the start of a simulated rollout until the first node's upgrade begins, in
/// milliseconds.
const START_SPAN: u64 = 5_000;

impl Schedule {
    /// Generates the schedule for this seed. The same seed always gives the same schedule.
    pub fn of(seed: u64) -> Self {
        let raise = Self::of_a_raise(seed);
        let schedule = Wanted::draw(raise);
        let schedule = if schedule.wanted == Wanted::Raise { schedule } else { schedule.struck_anew() };
        Features::draw(schedule)
    }

    /// Returns a schedule that upgrades every node by one minor version and has no faults.
    pub fn plain(control_planes: usize, workers: usize) -> Self {
        Self {
            seed: 1,
            control_planes,
            workers,
            cordoned: None,
            wanted: Wanted::Raise,
            around: Features::default(),
            on_failure: OnFailure::Halt,
            max_unavailable: 1,
            faults: Vec::new(),
        }
    }

    /// Replaces the schedule's faults with new random faults that fit its cluster and its rollout.
    fn struck_anew(mut self) -> Self {
        let mut random = Random::apart(self.seed, 8);
        let mut nodes = self.nodes();
        nodes.retain(|node| self.wanted.dead() != Some(node));
        let count = random.within(0..5);
        let stops = if self.wanted == Wanted::Undo { 2 } else { 1 };
        self.faults = (0..count).map(|_| fault(&mut random, &nodes, stops)).collect();
        if self.wanted == Wanted::Undo {
            self.faults.extend(fault_in_undo_step(&mut random, &nodes[..self.control_planes]));
        }
        self
    }

    /// Generates a schedule from a random seed. The scheduled rollout is a plain upgrade of every
    /// node by one minor version.
    fn of_a_raise(seed: u64) -> Self {
        let mut random = Random::apart(seed, 1);
        let (control_planes, workers) = match random.within(0..10) {
            0 | 1 => (1, 0),
            2..=6 => (1, 1),
            7 => (1, 2),
            8 => (2, 0),
            _ => (3, 0),
        };
        let on_failure = match random.within(0..10) {
            0 => OnFailure::RollBackNode,
            1 | 2 => OnFailure::RollBackCluster,
            _ => OnFailure::Halt,
        };
        // Decide whether workers are upgraded in parallel. Use a separate random number generator,
        // so that the main generator's sequence does not shift. Recorded seeds for one-worker
        // clusters then still produce the same schedules.
        let side_by_side = workers > 1 && Random::apart(seed, 5).percent(60);
        let mut schedule = Self {
            seed,
            on_failure,
            max_unavailable: if side_by_side { 2 } else { 1 },
            ..Self::plain(control_planes, workers)
        };
        let nodes = schedule.nodes();
        if random.percent(25) {
            schedule.cordoned = random.one(&nodes).cloned();
        }
        let count = random.within(1..6);
        for _ in 0..count {
            schedule.faults.push(fault(&mut random, &nodes, 1));
        }
        if random.percent(5) {
            schedule.faults.extend(restored_in_a_pause(&mut random));
        }
        schedule
    }

    /// The names of the nodes.
    pub fn nodes(&self) -> Vec<String> {
        let control_planes = (1..=self.control_planes).map(|number| format!("cp{number}"));
        let workers = (1..=self.workers).map(|number| format!("w{number}"));
        control_planes.chain(workers).chain(self.wanted.joins().map(str::to_owned)).collect()
    }

    /// Returns whether the rollout should succeed without an operator's help. This requires all of
    /// the following:
    /// - Every fault is a temporary failure of a process, a machine or a network.
    /// - The plan needs no decision from an operator.
    /// - At most one command is killed.
    /// - If the rollout replaces operating systems, the power never fails.
    pub fn needs_nobody(&self) -> bool {
        let children =
            self.faults.iter().filter(|one| matches!(one, ScheduledFault::ChildDies { .. })).count();
        // If the power fails while a node's operating system is being replaced, nobody knows
        // whether the replacement command has changed anything. So an operator must decide how to
        // continue.
        let power =
            |one: &ScheduledFault| matches!(one, ScheduledFault::Ends { what, .. } if what.cuts_power());
        let unclear = self.around.redeploy && self.faults.iter().any(power);
        !self.wanted.asks()
            && !unclear
            && children <= 1
            && self.faults.iter().all(ScheduledFault::needs_nobody)
    }

    /// Returns whether the simulation expects a plan to be applied eventually. This is normally
    /// true, because every simulated failure is temporary. The result is false if the schedule
    /// restores the coordinator from an old copy of its store. The restored coordinator may have
    /// forgotten a running rollout, and then cannot make another plan.
    pub fn must_be_applied(&self) -> bool {
        !self.restores_the_coordinator()
    }

    /// Returns whether the schedule restores the coordinator from an old copy of its store.
    pub fn restores_the_coordinator(&self) -> bool {
        self.faults.iter().any(|one| matches!(one, ScheduledFault::CoordinatorRestored { .. }))
    }

    /// Returns a copy of the schedule without the fault at `index`.
    #[must_use]
    pub fn without(&self, index: usize) -> Self {
        let mut less = self.clone();
        if index < less.faults.len() {
            less.faults.remove(index);
        }
        less
    }
}

/// Returns two faults. First an operator pauses the rollout. Later, while no node has a lease, the
/// coordinator's store is restored from an old copy.
///
/// Such a restore is hard to detect, because no agent reports a running lease. Only the agents'
/// fencing tokens show that the store is outdated.
fn restored_in_a_pause(random: &mut Random) -> [ScheduledFault; 2] {
    let paused = random.time(START_SPAN..START_SPAN + NODE_SPAN);
    let restored = paused + random.time(NODE_SPAN..3 * NODE_SPAN + 2 * OUTAGE_SPAN);
    let (copy, away) = (random.within(3..30), random.time(200..60_000));
    [
        ScheduledFault::Order { at: paused, verb: Verb::Pause },
        ScheduledFault::CoordinatorRestored { copy, at: restored, away },
    ]
}

/// Draws a fault that stops a control plane's agent or machine in a step that only an undo has. Some
/// of these steps make one change, so other faults would rarely hit them.
fn fault_in_undo_step(random: &mut Random, control_planes: &[String]) -> Option<ScheduledFault> {
    let last = if random.percent(70) { 3 } else { 40 };
    Some(ScheduledFault::Ends {
        node: random.one(control_planes)?.clone(),
        at: Moment::Step(random.one(&undo::STEPS)?, random.within(1..last)),
        what: *random.one(&End::ALL)?,
        away: random.time(10_000..90_000),
    })
}

/// Draws a fault at a point within about `stops` upgrades of all nodes.
pub(super) fn fault(random: &mut Random, nodes: &[String], stops: u64) -> ScheduledFault {
    let node = random.one(nodes).cloned().unwrap_or_default();
    let outages = match nodes.iter().filter(|node| node.starts_with("cp")).count() {
        few @ (1 | 2) if nodes.len() > 1 => few as u64,
        _ => 0,
    };
    let span = START_SPAN + NODE_SPAN * nodes.len() as u64 + OUTAGE_SPAN * outages;
    let at = random.time(0..span * stops);
    match random.within(0..100) {
        0..=29 => {
            let moment = match random.within(0..10) {
                0..=4 => Moment::Change(random.within(1..110 * stops)),
                5..=6 => Moment::Append(
                    random.within(1..26 * stops),
                    *random.one(&Arrives::ALL).unwrap_or(&Arrives::Half),
                ),
                7..=8 => Moment::Await(random.within(1..400 * stops)),
                _ => Moment::At(at),
            };
            let what = *random.one(&End::ALL).unwrap_or(&End::Agent);
            let away = match what {
                End::Agent | End::AgentOnly => random.time(200..40_000),
                End::Power => random.time(10_000..90_000),
            };
            ScheduledFault::Ends { node, at: moment, what, away }
        }
        30..=34 => ScheduledFault::ChangeFails { node, nth: random.within(1..110 * stops) },
        35..=42 => ScheduledFault::ChildDies { node, nth: random.within(1..50 * stops) },
        43..=45 => ScheduledFault::Outage { of: Outage::Disk(node), at, lasts: random.time(1_000..60_000) },
        46..=52 => ScheduledFault::Outage { of: Outage::Agent(node), at, lasts: random.time(500..90_000) },
        53..=62 => {
            let way = *random.one(&Way::ALL).unwrap_or(&Way::Both);
            ScheduledFault::Outage { of: Outage::Network(node, way), at, lasts: random.time(500..90_000) }
        }
        63..=66 => ScheduledFault::Reset { node, at },
        67..=78 => {
            let at = match random.within(0..5) {
                0 | 1 => Commit::Before(random.within(1..90 * stops)),
                2 | 3 => Commit::After(random.within(1..90 * stops)),
                _ => Commit::At(at),
            };
            ScheduledFault::CoordinatorEnds { at, away: random.time(200..60_000) }
        }
        79..=82 => ScheduledFault::CoordinatorRestored {
            copy: random.within(3..80 * stops),
            at,
            away: random.time(200..60_000),
        },
        83..=84 => ScheduledFault::StoreFull {
            commit: random.within(3..90 * stops),
            lasts: random.time(1_000..60_000),
        },
        85..=88 => {
            let node = if random.percent(70) { Some(node) } else { None };
            let hour = 3_600_000;
            let ahead = i64::try_from(random.within(0..48 * hour)).unwrap_or_default();
            ScheduledFault::ClockSet { node, at, by_ms: ahead - 24 * 3_600_000 }
        }
        89..=91 => ScheduledFault::Outage { of: Outage::Api, at, lasts: random.time(500..90_000) },
        _ => {
            let verbs = [
                Verb::Pause,
                Verb::Resume,
                Verb::Abort,
                Verb::Retry(node.clone()),
                Verb::RollBackNode(node),
                Verb::RollBackCluster,
            ];
            ScheduledFault::Order { at, verb: random.one(&verbs).cloned().unwrap_or(Verb::Pause) }
        }
    }
}

impl ScheduledFault {
    /// The name of this kind of fault in the report.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Ends { what: End::Agent | End::AgentOnly, .. } => "agent-killed",
            Self::Ends { .. } => "power-cut",
            Self::ChangeFails { .. } => "change-failed",
            Self::StepFails { .. } => "step-failed",
            Self::ChildDies { .. } => "child-killed",
            Self::Outage { of, .. } => match of {
                Outage::Disk(_) => "disk-full",
                Outage::Agent(_) => "agent-stopped",
                Outage::Network(_, Way::Both) => "partition",
                Outage::Network(..) => "one-way-partition",
                Outage::Api => "api-away",
            },
            Self::Reset { .. } => "connection-reset",
            Self::CoordinatorEnds { .. } => "coordinator-killed",
            Self::CoordinatorRestored { .. } => "coordinator-restored",
            Self::StoreFull { .. } => "store-full",
            Self::ClockSet { .. } => "clock-set",
            Self::Order { .. } => "operator",
        }
    }

    fn needs_nobody(&self) -> bool {
        matches!(
            self,
            Self::Ends { .. }
                | Self::ChildDies { .. }
                | Self::Outage { of: Outage::Agent(_) | Outage::Network(..), .. }
                | Self::Reset { .. }
                | Self::CoordinatorEnds { .. }
                | Self::ClockSet { .. }
        )
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "seed {}: {} control planes, {} workers, {} at a time, cordoned before: {}, on failure: {}",
            self.seed,
            self.control_planes,
            self.workers,
            self.max_unavailable,
            self.cordoned.as_deref().unwrap_or("none"),
            self.on_failure
        )?;
        if self.wanted != Wanted::Raise {
            writeln!(f, "  wanted: {:?}", self.wanted)?;
        }
        if self.around != Features::default() {
            writeln!(f, "  around: {:?}", self.around)?;
        }
        for fault in &self.faults {
            writeln!(f, "  {fault:?}")?;
        }
        Ok(())
    }
}
