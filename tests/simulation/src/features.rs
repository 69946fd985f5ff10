//! Optional features of a simulated rollout:
//! - one package repository for each minor version
//! - add-ons
//! - replacing each node's operating system
//! - the coordinator's hooks
//! - Prometheus alerts

use std::sync::Arc;
use std::time::Duration;

use liftlock_core::rollout::hooks::{Hook, Hooks, Target};
use liftlock_model::{Machine, World, redeploy};
use serde_json::json;

use super::random::Random;
use super::schedule::{Schedule, ScheduledFault, Verb};
use super::workload::Wanted;

/// The name of the hook in the coordinator's configuration.
pub(super) const HOOK: &str = "note";

/// The time from the start of one maintenance window to the start of the next one, in milliseconds.
const OF_A_DAY: u64 = 3 * 3_600_000;

/// The time limit of a hook, in seconds.
const HOOK_LIMIT: u32 = 30;

/// The file with the add-on manifests for the target version.
const ADD_ONS: &str = "/etc/liftlock/addons/v1.31/all.yaml";
/// The object that the add-on manifests define. The cluster has an earlier version of this object.
const ADD_ON: &str = "/api/v1/namespaces/kube-system/configmaps/shop";
/// The add-on manifest, which defines the object [`ADD_ON`].
const MANIFEST: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shop, namespace: kube-system}\ndata: {currency: 'EUR'}\n";

/// The optional features that a simulated rollout uses, such as add-ons, hooks and alerts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Features {
    /// Whether there is a package repository for each minor version.
    pub split_repositories: bool,
    /// Whether the control planes have add-on manifests for the target version.
    pub add_ons: bool,
    /// Whether the upgrade replaces the whole operating system of each host.
    pub redeploy: bool,
    /// The behaviour of the coordinator's hook, if there is one. The hook runs before and after the
    /// whole plan, and also before and after each node.
    pub hooks: Option<HookSettings>,
    /// The offset that is added to the coordinator's clock when the simulation starts. This offset
    /// decides whether a maintenance window is open at that time.
    pub clock_ahead: Duration,
    /// The periods in which upgrades are blocked because an alert fires or Prometheus is down.
    /// `None` if the coordinator does not query Prometheus.
    pub alarms: Option<Vec<Alarm>>,
}

/// The behaviour of a hook.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HookSettings {
    /// How long a successful call takes.
    pub takes: Duration,
    /// The number of calls that fail before a call succeeds. Each hook point, such as
    /// `before-node:w1`, has its own count.
    pub fails: u32,
    /// Whether a failing call hangs until its time limit is reached.
    pub hangs: bool,
}

/// A period in which an alert fires or Prometheus does not answer. No node's upgrade may start
/// during this period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    /// The start of the period, as the time since the start of the simulation.
    pub from: Duration,
    /// The end of the period, as the time since the start of the simulation.
    pub until: Duration,
    /// What happens during the period. If true, Prometheus does not answer. If false, an alert
    /// fires.
    pub away: bool,
}

impl Features {
    /// Adds optional features, such as add-ons or hooks, to a schedule. The schedule's seed
    /// determines which features are added. Most schedules get none.
    pub(super) fn draw(schedule: Schedule) -> Schedule {
        let windows = schedule.wanted.pools().is_some_and(|pools| pools.windows);
        let clock_ahead = Random::apart(schedule.seed, 14).time(0..OF_A_DAY);
        let schedule = if windows {
            Schedule { around: Self { clock_ahead, ..Self::default() }, ..schedule }
        } else {
            schedule
        };
        let random = &mut Random::apart(schedule.seed, 12);
        let plain = schedule.wanted == Wanted::Raise;
        if !random.percent(25) || !plain && schedule.wanted.pools().is_none() {
            return schedule;
        }
        let redeploy = plain && random.percent(20);
        let hooks = random.percent(50).then(|| HookSettings {
            takes: random.time(100..20_000),
            fails: u32::try_from(random.within(0..3)).unwrap_or_default(),
            hangs: random.percent(30),
        });
        let span = 200_000;
        let alarm = |random: &mut Random| {
            let from = random.time(0..span);
            Alarm { from, until: from + random.time(20_000..span), away: random.percent(40) }
        };
        let alarms = random.percent(50).then(|| (0..random.within(0..3)).map(|_| alarm(random)).collect());
        let edits = random.percent(25);
        let clock_ahead = if windows || edits { clock_ahead } else { Duration::ZERO };
        let around = Self {
            clock_ahead,
            split_repositories: plain && !redeploy && random.percent(50),
            add_ons: plain && random.percent(50),
            redeploy,
            hooks,
            alarms,
        };
        let mut schedule = Schedule { around, ..schedule };
        if edits {
            let verb = Verb::Edit;
            schedule.faults.push(ScheduledFault::Order { at: random.time(0..span), verb });
        }
        schedule
    }

    /// Prepares the simulated nodes and cluster for the optional features that are enabled. For
    /// example, it puts add-on manifests on the control planes.
    pub(super) fn lay(&self, world: &mut World) {
        let nodes: Vec<(String, bool)> =
            world.cluster.nodes.iter().map(|(name, node)| (name.clone(), node.control_plane)).collect();
        for (node, control_plane) in nodes {
            if self.split_repositories {
                world.change(&node, Machine::split_repositories);
            }
            if self.add_ons && control_plane {
                world.change(&node, |machine| machine.disk.put(ADD_ONS, MANIFEST, 0o644));
            }
            world.change(&node, |machine| self.set_up_redeploy(machine));
        }
        if self.redeploy {
            world.redeploy = Some(Arc::new(redeploy::replacement()));
        }
        if self.add_ons {
            let metadata = json!({"name": "shop", "namespace": "kube-system"});
            let (kind, data) = ("ConfigMap", json!({"size": "1"}));
            let earlier = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": data});
            world.cluster.stored.put(ADD_ON, None, earlier);
        }
    }

    /// Gives a machine the command and the store that `--redeploy` needs.
    pub(super) fn set_up_redeploy(&self, machine: &mut Machine) {
        if self.redeploy {
            machine.disk.put(redeploy::COMMAND, "#!", 0o755);
            machine.disk.make_folder("/mnt/persistent/liftlock".into(), 0o700);
        }
    }

    /// Describes how the add-on differs from its manifest after the upgrade. Returns `None` if they
    /// match.
    pub(super) fn why_not_added(&self, world: &World) -> Option<String> {
        if !self.add_ons {
            return None;
        }
        let there = world.cluster.stored.get(ADD_ON);
        let right = there.and_then(|there| there.pointer("/data/currency")) == Some(&json!("EUR"));
        (!right).then(|| format!("the add-on is {there:?}"))
    }

    /// The hooks that the coordinator calls during the rollout.
    pub(super) fn hooks(&self) -> Hooks {
        if self.hooks.is_none() {
            return Hooks::default();
        }
        let hook = Hook { target: Target::Name(HOOK.to_owned()), timeout_seconds: HOOK_LIMIT };
        let hooks = || vec![hook.clone()];
        Hooks {
            before_plan: hooks(),
            after_plan: hooks(),
            before_node: hooks(),
            after_node: hooks(),
            ..Hooks::default()
        }
    }
}
