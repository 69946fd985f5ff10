//! "Done" means that the work ran in this run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use liftlock_model::rules::release::STATIC_PODS;
use liftlock_model::runtime_service::NEW_RUNTIME;
use liftlock_model::{Machine, World};
use liftlock_proto::maintenance::{RebootPolicy, WantedRuntime};
use liftlock_proto::plan::Policy;
use liftlock_proto::v1::RolloutPhase;
use liftlock_proto::version::KubernetesVersion;

use super::skew::{api_servers, running};
use crate::violation::{Invariant, Violation};

/// What an operator wants from a rollout.
#[derive(Debug, Clone)]
pub(crate) enum Wish {
    Upgrade(KubernetesVersion),
    Undo {
        from: KubernetesVersion,
        to: KubernetesVersion,
    },
    /// No `nodes` means all.
    Maintain {
        nodes: Vec<String>,
        renew_certificates: bool,
    },
    Replace {
        old: String,
        with: String,
    },
}

impl fmt::Display for Wish {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Upgrade(to) => to.fmt(f),
            Self::Undo { from, to } => write!(f, "{from} to {to}"),
            Self::Maintain { nodes, .. } => f.write_str(&nodes.join(",")),
            Self::Replace { old, with } => write!(f, "{old} --with {with}"),
        }
    }
}

/// The upgrades that the API servers have gone through, with or without Liftlock.
#[derive(Default)]
pub(crate) struct Upgrades {
    /// The oldest version when all API servers last ran.
    oldest: Option<KubernetesVersion>,
    /// Each version that an API server has had, with the oldest one at that time.
    seen: BTreeSet<(KubernetesVersion, KubernetesVersion)>,
}

impl Upgrades {
    /// Looks at the API servers.
    pub(crate) fn observe(&mut self, world: &World) {
        let versions: Vec<_> = api_servers(world).collect();
        if let Some(oldest) = self.oldest {
            self.seen.extend(versions.iter().map(|version| (*version, oldest)));
        }
        if versions.len() == world.cluster.etcd_members.len() {
            self.oldest = versions.into_iter().min();
        }
    }

    /// A rollout to `version` has stopped, perhaps before it reached an API server.
    pub(crate) fn aim_at(&mut self, version: KubernetesVersion) {
        self.seen.extend(self.oldest.map(|oldest| (version, oldest)));
    }
}

/// A node at the start of a run.
#[derive(Debug, Clone)]
struct Before {
    changes: usize,
    kubelet: Option<KubernetesVersion>,
    /// See [`Run::excuse_from_undo`].
    is_excused: bool,
}

/// One applied command line, with all its stops.
#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub(crate) wish: Wish,
    pub(crate) options: Policy,
    pub(crate) began: Duration,
    pub(crate) accepts_outage: bool,
    pub(crate) has_ended: bool,
    nodes: BTreeMap<String, Before>,
}

fn kubelet(machine: &Machine) -> Option<KubernetesVersion> {
    machine.kubelet.map(|kubelet| kubelet.version)
}

impl Run {
    /// A run that starts now.
    pub(crate) fn new(world: &World, wish: Wish, options: Policy) -> Self {
        let before = |node: &String| Before {
            changes: world.changes(node).count(),
            kubelet: world.machine(node).and_then(kubelet),
            is_excused: false,
        };
        let nodes = world.cluster.nodes.keys().map(|node| (node.clone(), before(node))).collect();
        Self { wish, options, began: world.now(), accepts_outage: false, has_ended: false, nodes }
    }

    /// Whether a worker may get its lease before a control plane.
    pub(crate) fn may_start_with_workers(&self) -> bool {
        matches!(self.wish, Wish::Undo { .. } | Wish::Replace { .. }) || !self.options.workers.with.is_empty()
    }

    /// Whether the run is replacing `node`, which was off at its start.
    pub(crate) fn replaces_dead(&self, node: &str) -> bool {
        let was_off = self.nodes.get(node).is_some_and(|before| before.kubelet.is_none());
        !self.has_ended && was_off && matches!(&self.wish, Wish::Replace { old, .. } if old == node)
    }

    /// The person is about to upgrade this worker. If an undo has finished with it, it need not go back again.
    pub(crate) fn excuse_from_undo(&mut self, world: &World, node: &str) {
        let installed = world.machine(node).and_then(|machine| machine.unpacked("kubelet"));
        if let (Wish::Undo { to, .. }, Some(before)) = (&self.wish, self.nodes.get_mut(node)) {
            before.is_excused |= installed.is_some_and(|installed| installed <= *to);
        }
    }

    /// Checks the machines after the run has ended in `phase`.
    pub(crate) fn check(
        &self,
        world: &World,
        phase: RolloutPhase,
        upgrades: &Upgrades,
    ) -> Result<(), Violation> {
        let is_done = phase == RolloutPhase::Raised;
        for (node, before) in &self.nodes {
            let Some(machine) = world.machine(node).filter(|_| world.cluster.nodes.contains_key(node)) else {
                continue;
            };
            let changes: Vec<_> = world.changes(node).skip(before.changes).collect();
            if let Some(lack) = self.lack(node, before, machine, &changes).filter(|_| is_done) {
                return Err(
                    Invariant::WorkRan.broken(format!("the rollout is done, but {node} lacks {lack}"))
                );
            }
            let is_backup =
                |change: &str| change.contains("/tmp/liftlock-") && change.ends_with("/index.json");
            let mut unsaved = changes.iter().take_while(|change| !is_backup(change));
            if let Some(change) = unsaved.find(|change| change.starts_with("child: ")) {
                return Err(Invariant::OwnBackup
                    .broken(format!("this run has made no backup of {node} before: {change}")));
            }
        }
        match &self.wish {
            Wish::Undo { from, to } if is_done && !upgrades.seen.contains(&(*from, *to)) => {
                Err(Invariant::UndoReturns.broken(format!(
                    "the API servers are taken to {to}, from which they never went to {from}"
                )))
            }
            Wish::Replace { with, .. } if is_done && !world.cluster.nodes.contains_key(with) => {
                Err(Invariant::WorkRan.broken(format!("the rollout is done, but {with} has not joined")))
            }
            _ => Ok(()),
        }
    }

    /// What a node lacks of the wish, after these `changes`.
    fn lack(&self, node: &str, before: &Before, machine: &Machine, changes: &[&str]) -> Option<&'static str> {
        // The programs of a machine that is off cannot be asked.
        let has_servers = node.starts_with("cp") && machine.powered;
        let servers_run = |version| {
            !has_servers || STATIC_PODS.iter().skip(1).all(|one| running(machine, one) == Some(version))
        };
        let installed = kubelet(machine).or(machine.unpacked("kubelet"));
        let (mut results, is_selected) = match &self.wish {
            Wish::Upgrade(to) => (
                vec![
                    (servers_run(*to), "the new control plane"),
                    (installed >= Some(*to), "the new kubelet"),
                ],
                before.kubelet < Some(*to),
            ),
            Wish::Undo { to, .. } => (
                vec![
                    (servers_run(*to), "the earlier control plane"),
                    (before.is_excused || installed <= Some(*to), "the earlier kubelet"),
                ],
                false,
            ),
            Wish::Maintain { nodes, renew_certificates } => {
                let is_selected = nodes.is_empty() || nodes.iter().any(|one| one == node);
                let is_new = |server: &&str| {
                    machine.containers.get(*server).and_then(|one| Machine::issued_at(&one.certificate))
                        > Some(self.began)
                };
                let renews = is_selected && *renew_certificates && has_servers;
                (
                    vec![(!renews || ["etcd", "kube-apiserver"].iter().all(is_new), "new certificates")],
                    is_selected,
                )
            }
            Wish::Replace { old, .. } => (vec![(old != node, "its removal")], false),
        };
        if is_selected {
            let Policy { system_updates, reboot, runtime, .. } = &self.options;
            results.extend([
                (!system_updates || changes.contains(&"start `apt-get upgrade`"), "its system updates"),
                (*reboot != RebootPolicy::Always || machine.booted_at > self.began, "its reboot"),
                (
                    *runtime == WantedRuntime::Present || machine.runtime.running == NEW_RUNTIME,
                    "the new runtime",
                ),
            ]);
        }
        results.into_iter().find(|(has, _)| !has).map(|(_, what)| what)
    }
}
