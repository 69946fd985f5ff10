//! The kinds of simulated rollouts:
//!
//! - a plain upgrade by one minor version
//! - an upgrade with worker pools and many settings
//! - a path with two stops
//! - the replacement of a node with another machine
//! - the undo of a finished upgrade
//! - maintenance

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_core::rollout::conduct::Conduct;
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{OnFailure, PlanKind, Policy, Replacement};
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::{Canary, Pool, Share, Workers};

use super::maintenance;
use super::random::Random;
use super::schedule::Schedule;
use super::undo::{EARLIER, LATER};

/// The version that every node runs at first.
pub(super) const FROM: KubernetesVersion = KubernetesVersion::new(1, 30, 4);
/// The target version of an upgrade to the next minor version.
pub(super) const TO: KubernetesVersion = KubernetesVersion::new(1, 31, 2);
/// A release that is one minor version newer than [`TO`].
const BEYOND: KubernetesVersion = KubernetesVersion::new(1, 32, 1);

/// The machine that replaces a node. At first, this machine has not joined the cluster.
pub(super) const NEW: &str = "n1";

/// The label with which pools select their workers.
pub(super) const POOL_LABEL: &str = "pool";

/// The name of the default pool, which contains the workers that no other pool selects.
const OTHERS: &str = "others";

/// How long each maintenance window is open.
pub(super) const WINDOW: Duration = Duration::from_mins(90);
/// The time from the start of one maintenance window to the start of the next one.
const WINDOWS_EVERY: Duration = Duration::from_hours(3);

/// The deliberate bug `Sabotage::LongWindows` extends each maintenance window by this time.
pub(super) const TOO_LONG: Duration = Duration::from_mins(29);

/// The assumed duration of a node's upgrade. The coordinator uses this value until it has measured
/// a real duration. A node's upgrade starts only if the maintenance window stays open for at least
/// this time.
const UNKNOWN_LEASE: Duration = Duration::from_mins(30);

/// What a rollout does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// Every node is upgraded to the next minor version.
    Raise,
    /// Every node is upgraded to the next minor version, and the workers are in pools.
    Pools(Pools),
    /// Every node is upgraded by two minor versions, in two stops.
    Path {
        /// Whether workers are upgraded only at the last stop.
        workers_skip_stops: bool,
    },
    /// A machine replaces a node.
    Replacement {
        /// The node that is replaced.
        old: String,
        /// Whether the node to replace is permanently powered off.
        dead: bool,
    },
    /// Every node is upgraded without faults, and then this is undone. The faults count their times,
    /// changes and commits from the start of the undo.
    Undo,
    /// Every node gets a new runtime, updates, a reboot and new certificates.
    Maintenance,
}

/// The pools of a simulated rollout, their workers, and anything that can block the upgrade of
/// these workers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pools {
    /// The pools, in upgrade order. The last pool contains all remaining workers.
    pub pools: Vec<PoolSettings>,
    /// The pool and zone of each worker, `w1` first.
    pub workers: Vec<Standing>,
    /// How many workers may fail.
    pub failure_budget: u32,
    /// A worker whose drain is blocked.
    pub blocked: Option<Blocked>,
    /// If true, a node's upgrade starts only during a maintenance window. See [`inside`].
    pub windows: bool,
}

/// The settings of a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolSettings {
    /// The pool's name.
    pub name: String,
    /// How many workers may be unavailable at the same time.
    pub max_unavailable: Share,
    /// The pool's canaries.
    pub canary: Option<Canary>,
    /// Whether the rollout pauses when this pool's upgrade is complete. The pause lasts until an
    /// operator resumes the rollout.
    pub pause_after: bool,
}

/// The pool and zone of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// The position of the worker's pool in [`Pools::pools`].
    pub pool: usize,
    /// The worker's zone, if it has one.
    pub zone: Option<&'static str>,
}

/// A disruption budget that blocks one worker's drain until an operator deletes the budget.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked {
    /// The worker's name.
    pub node: String,
    /// The plan's setting for blocked drains.
    pub policy: OnBlocked,
    /// The Node's annotation that says what to do if the drain is blocked. It overrides the plan's
    /// setting.
    pub annotation: Option<OnBlocked>,
}

/// Whether a time, in milliseconds since the Unix epoch, is inside of a maintenance window.
pub(super) fn inside(unix_ms: u64) -> bool {
    let every = u64::try_from(WINDOWS_EVERY.as_millis()).unwrap_or(u64::MAX);
    u128::from(unix_ms % every) < WINDOW.as_millis()
}

/// Returns whether a maintenance window is open at `unix_ms` and stays open for at least
/// [`UNKNOWN_LEASE`].
pub(super) fn ends_inside(unix_ms: u64) -> bool {
    let lasts = u64::try_from(UNKNOWN_LEASE.as_millis()).unwrap_or(u64::MAX);
    inside(unix_ms) && inside(unix_ms.saturating_add(lasts))
}

impl Wanted {
    /// Chooses a kind of rollout at random. Most often, returns `raise`, the schedule of a plain
    /// upgrade, unchanged. Otherwise adapts it to the chosen kind, which may need a different
    /// cluster.
    pub(super) fn draw(raise: Schedule) -> Schedule {
        let random = &mut Random::apart(raise.seed, 7);
        match random.within(0..100) {
            40..=43 => Schedule { wanted: Self::Undo, ..raise },
            0..=59 if random.percent(7) => {
                Schedule { wanted: Self::Maintenance, max_unavailable: 1, ..raise }
            }
            0..=59 => raise,
            60..=79 => pools(raise, random),
            80..=87 => {
                let (workers, workers_skip_stops) = (usize::from(random.percent(80)), random.percent(50));
                let wanted = Self::Path { workers_skip_stops };
                Schedule { control_planes: 1, workers, wanted, cordoned: None, ..raise }
            }
            _ => replacement(raise, random),
        }
    }

    /// The target version of the rollout.
    pub(super) fn target(&self) -> KubernetesVersion {
        match self {
            Self::Raise | Self::Pools(_) => TO,
            Self::Path { .. } => BEYOND,
            Self::Replacement { .. } | Self::Maintenance => FROM,
            Self::Undo => EARLIER,
        }
    }

    /// The pools, if there are any.
    pub(super) fn pools(&self) -> Option<&Pools> {
        match self {
            Self::Pools(pools) => Some(pools),
            _ => None,
        }
    }

    /// The machine that joins the cluster, if there is one.
    pub(super) fn joins(&self) -> Option<&'static str> {
        matches!(self, Self::Replacement { .. }).then_some(NEW)
    }

    /// The node whose machine is permanently off.
    pub(super) fn dead(&self) -> Option<&str> {
        match self {
            Self::Replacement { old, dead: true } => Some(old),
            _ => None,
        }
    }

    /// Whether the rollout needs an operator's decision even without a fault.
    pub(super) fn asks(&self) -> bool {
        self.pools().is_some_and(|pools| pools.blocked.is_some())
    }
}

fn pools(raise: Schedule, random: &mut Random) -> Schedule {
    let workers = usize::try_from(random.within(3..6)).unwrap_or(3);
    let named = usize::try_from(random.within(1..3)).unwrap_or(1);
    let share = |random: &mut Random| {
        let nodes = u32::try_from(random.within(1..4)).unwrap_or(1);
        if random.percent(70) { Share::Nodes(nodes) } else { Share::Percent(50) }
    };
    let terms = |random: &mut Random, position: usize| {
        let canary = random.percent(40).then(|| Canary {
            nodes: u32::try_from(random.within(1..3)).unwrap_or(1),
            soak_seconds: u32::try_from(random.within(5..180)).unwrap_or(5),
        });
        let name = ["a", "b"].get(position).filter(|_| position < named).copied().unwrap_or(OTHERS);
        let pause_after = name != OTHERS && random.percent(30);
        PoolSettings { name: name.to_owned(), max_unavailable: share(random), canary, pause_after }
    };
    let pools = (0..=named).map(|position| terms(random, position)).collect();
    let zones = random.percent(50);
    let standing = |random: &mut Random| Standing {
        pool: usize::try_from(random.within(0..u64::try_from(named + 1).unwrap_or(1))).unwrap_or_default(),
        zone: if zones { random.one(&[None, Some("east"), Some("west")]).copied().flatten() } else { None },
    };
    let mut standings: Vec<Standing> = (0..workers).map(|_| standing(random)).collect();
    leave_no_pool_empty(&mut standings, named);
    let settings = OnBlocked::ALL;
    let pick_setting = |random: &mut Random| random.one(&settings).copied().unwrap_or_default();
    let blocked = random.percent(40).then(|| Blocked {
        node: format!("w{}", random.within(1..u64::try_from(workers + 1).unwrap_or(2))),
        policy: pick_setting(random),
        annotation: random.percent(30).then(|| pick_setting(random)),
    });
    let failure_budget = u32::try_from(random.within(0..3)).unwrap_or_default();
    let windows = random.percent(20);
    let wanted = Wanted::Pools(Pools { pools, workers: standings, failure_budget, blocked, windows });
    // A plan with a failure budget cannot roll back automatically, so its `on_failure` must be
    // `Halt`.
    let on_failure = if failure_budget > 0 { OnFailure::Halt } else { raise.on_failure };
    let cordoned = raise.cordoned.filter(|node| node.starts_with("cp"));
    Schedule { control_planes: 1, workers, wanted, on_failure, cordoned, max_unavailable: 1, ..raise }
}

/// Moves one worker from another pool into each named pool that is empty. This is needed because
/// the coordinator refuses a named pool without workers. `named` is the number of named pools. The
/// default pool comes last and may stay empty.
fn leave_no_pool_empty(standings: &mut [Standing], named: usize) {
    let standing_in = |standings: &[Standing], pool| standings.iter().filter(|one| one.pool == pool).count();
    for pool in 0..named {
        let crowded = standings.iter().position(|one| standing_in(standings, one.pool) > 1);
        if standing_in(standings, pool) == 0
            && let Some(one) = crowded.and_then(|position| standings.get_mut(position))
        {
            one.pool = pool;
        }
    }
}

fn replacement(raise: Schedule, random: &mut Random) -> Schedule {
    let control_plane = random.percent(60);
    let (control_planes, workers) = if control_plane { (3, 1) } else { (1, 2) };
    let old = if control_plane { format!("cp{}", random.within(1..4)) } else { "w1".to_owned() };
    let wanted = Wanted::Replacement { old, dead: random.percent(40) };
    let on_failure = OnFailure::Halt;
    Schedule { control_planes, workers, wanted, cordoned: None, on_failure, max_unavailable: 1, ..raise }
}

impl Schedule {
    /// The policy of the plan.
    pub(super) fn policy(&self) -> Policy {
        let accepted = ["api-outage", "drain-only-node"].map(str::to_owned).to_vec();
        let (on_failure, redeploy) = (self.on_failure, self.around.redeploy);
        let policy = Policy { accepted, on_failure, redeploy, ..Policy::default() };
        match &self.wanted {
            Wanted::Raise | Wanted::Undo => {
                let side_by_side = Some(self.max_unavailable).filter(|nodes| *nodes > 1);
                let max_unavailable = side_by_side.map(Share::Nodes);
                Policy { workers: Workers { max_unavailable, ..Workers::default() }, ..policy }
            }
            Wanted::Maintenance => maintenance::policy(policy),
            Wanted::Pools(pools) => Policy {
                workers: pools.workers(),
                // Enough for the wait for load balancers, an absent coordinator, and one pod's start and end.
                drain_timeout_seconds: 150,
                on_blocked: pools.blocked.as_ref().map_or_default(|blocked| blocked.policy),
                ..policy
            },
            Wanted::Path { workers_skip_stops } => {
                Policy { workers_skip_stops: *workers_skip_stops, ..policy }
            }
            Wanted::Replacement { old, dead } => {
                let name = |name: &str| name.parse::<NodeName>().ok();
                let replacement = name(old).zip(name(NEW)).map(|(old, with)| Replacement { old, with });
                let mut accepted = policy.accepted;
                accepted.extend(dead.then(|| "node-is-gone".to_owned()));
                Policy {
                    accepted,
                    kind: replacement.map_or(PlanKind::Upgrade, PlanKind::Replacement),
                    ..policy
                }
            }
        }
    }

    /// The policy of the undo. The model has no API server that could check the data.
    pub(super) fn undo_policy(&self) -> Policy {
        let mut policy = Policy { kind: PlanKind::Undo { from: LATER }, ..self.policy() };
        policy.accepted.push("data-loss".to_owned());
        policy
    }

    /// The maintenance windows and hooks of the rollout.
    pub(super) fn conduct(&self) -> Conduct {
        match self.wanted.pools() {
            Some(Pools { windows: true, .. }) => self.conduct_inside(WINDOW),
            _ => Conduct { hooks: self.around.hooks(), ..Conduct::default() },
        }
    }

    /// Like [`Self::conduct`], but with maintenance windows. `window` is the length of each window.
    pub(super) fn conduct_inside(&self, window: Duration) -> Conduct {
        Conduct { hooks: self.around.hooks(), ..inside_of_windows(window) }
    }
}

/// Returns rollout settings (`Conduct`) that have maintenance windows and no hooks. `long` is the
/// duration of each window.
fn inside_of_windows(long: Duration) -> Conduct {
    let minutes = long.as_secs() / 60;
    let hours = (0_u64..24).step_by(3);
    let windows: Vec<serde_json::Value> = hours
        .map(|hour| {
            serde_json::json!({
                "days": ["mon", "tue", "wed", "thu", "fri", "sat", "sun"],
                "from": format!("{hour:02}:00"),
                "to": format!("{:02}:{:02}", hour + minutes / 60, minutes % 60),
                "timeZone": "UTC",
            })
        })
        .collect();
    serde_json::from_value(serde_json::json!({ "windows": windows })).unwrap_or_default()
}

impl Pools {
    fn workers(&self) -> Workers {
        let (others, named) = match self.pools.split_last() {
            Some((others, named)) => (Some(others), named),
            None => (None, self.pools.as_slice()),
        };
        let none = Canary { nodes: 0, soak_seconds: 0 };
        let pool = |terms: &PoolSettings| Pool {
            name: terms.name.clone(),
            selector: format!("{POOL_LABEL}={}", terms.name),
            max_unavailable: Some(terms.max_unavailable),
            canary: Some(terms.canary.unwrap_or(none)),
            pause_after: terms.pause_after,
            on_blocked: None,
        };
        Workers {
            max_unavailable: others.map(|others| others.max_unavailable),
            failure_budget: self.failure_budget,
            canary: others.and_then(|others| others.canary),
            pools: named.iter().map(pool).collect(),
            ..Workers::default()
        }
    }

    /// Returns the labels of the worker at the index `worker`.
    pub(super) fn labels(&self, worker: usize) -> BTreeMap<String, String> {
        let pool = self.workers.get(worker).and_then(|standing| self.pools.get(standing.pool));
        let label = pool.filter(|pool| pool.name != OTHERS).map(|pool| pool.name.clone());
        label.map(|pool| (POOL_LABEL.to_owned(), pool)).into_iter().collect()
    }
}
