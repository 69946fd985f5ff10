//! An in-memory simulation of a kubeadm cluster. It implements the [`Host`] traits. The simulation
//! keeps its state between calls. So a step can be run, interrupted, run again and undone, with the
//! same result as on real nodes.
//!
//! [`rules`] contains kubeadm's decisions and the files that kubeadm writes. The stand-in programs
//! of the end-to-end tests use the same module.
//!
//! The simulation behaves like the real programs, whose output is recorded in
//! `tests/fixtures/real`. For example, it reproduces these behaviours:
//!
//! - kubeadm moves the old manifest away before it moves the new one in.
//! - kubeadm treats a node without `kube-apiserver.yaml` as a worker and reports success.
//! - Installing a held package removes the hold.
//! - After a kubelet restarts, the API shows the kubelet's new version only after a delay.
//! - Commands keep running after the agent exits.
//!
//! Time is virtual and advances only when nothing else can happen, so runs are fast and repeatable.
//! The simulation numbers its changes, so a test can inject a fault just before any one of them:
//! see [`Fault`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use liftlock_agent_host::API_TIMEOUT;
use liftlock_agent_host::{Host, Layout, Shortcuts};
use liftlock_agent_node::resources::Resources;
use liftlock_proto::version::KubernetesVersion;

pub mod backups;
pub mod bolt;
mod by_hand;
mod children;
mod clock;
mod cluster;
mod detour;
mod disk;
mod etcd;
mod fault;
mod files;
pub mod hook_program;
mod join;
mod kube;
mod kubeadm;
mod machine;
pub mod memory_disk;
mod node;
mod objects;
mod packages;
mod page_cache;
pub mod redeploy;
pub mod rules;
mod runtime;
pub mod runtime_service;
pub mod sequence;
mod system;
mod trees;
mod workloads;
mod world;

pub use cluster::{Budget, NodeObject, Pod};
pub use disk::Disk;
pub use fault::{Fault, SnapshotFault, Watch};
pub use machine::{Clients, Machine, NEW_KERNEL, RENEWED};
use node::NodeTwin;
pub use objects::Stored;
pub use page_cache::{Loss, PageCache};
pub use rules::patches;
pub use world::{Picture, World};

/// The size and the versions of a simulated cluster.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// The number of control planes. They are named `cp1`, `cp2` and so on, and each runs an etcd
    /// member.
    pub control_planes: usize,
    /// The number of workers. They are named `w1`, `w2`, …
    pub workers: usize,
    /// The version of all nodes.
    pub version: KubernetesVersion,
    /// A second Kubernetes version in the package repositories, in addition to the installed
    /// version.
    pub offered: KubernetesVersion,
}

/// A simulated cluster. All clones share the same state.
#[derive(Clone)]
pub struct Twin {
    world: Arc<Mutex<World>>,
}

/// The result of running a `Future` in the simulation.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The future finished.
    Done(T),
    /// A fault killed the agent. The future was dropped to simulate the end of the agent's process.
    Died,
    /// The future can never finish, because the event that it waits for will not happen.
    Stuck,
}

impl<T> Outcome<T> {
    /// The result, if the future finished.
    pub fn done(self) -> Option<T> {
        match self {
            Self::Done(output) => Some(output),
            Self::Died | Self::Stuck => None,
        }
    }
}

/// What a running command, such as kubeadm, does while the agent is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meanwhile {
    /// The command makes no progress, so it is still running when the agent restarts.
    StillRunning,
    /// The command finishes before the agent restarts.
    Ended,
}

impl Twin {
    /// A healthy cluster.
    pub fn new(shape: Shape) -> Self {
        Self { world: Arc::new(Mutex::new(World::new(shape))) }
    }

    /// An independent copy of the cluster.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self { world: Arc::new(Mutex::new(self.world().clone())) }
    }

    /// Returns the `Host` through which an agent accesses this simulated node.
    pub fn host(&self, node: &str) -> Host {
        let twin = Arc::new(NodeTwin::new(Arc::clone(&self.world), node));
        Host {
            layout: layout(),
            files: Arc::clone(&twin) as Arc<_>,
            trees: Arc::clone(&twin) as Arc<_>,
            commands: Arc::clone(&twin) as Arc<_>,
            packages: Arc::clone(&twin) as Arc<_>,
            system_packages: Arc::clone(&twin) as Arc<_>,
            tls: Arc::clone(&twin) as Arc<_>,
            kube: Arc::clone(&twin) as Arc<_>,
            objects: Arc::clone(&twin) as Arc<_>,
            etcd: Arc::clone(&twin) as Arc<_>,
            runtime: Arc::clone(&twin) as Arc<_>,
            detour: Some(Arc::clone(&twin) as Arc<_>),
            sandboxes: None,
            probe: None,
            clock: twin,
            api_timeout: API_TIMEOUT,
            shortcuts: Shortcuts {
                end_useless_api_server: true,
                delete_outdated_mirror_pods: true,
                report_running_static_pods: true,
            },
        }
    }

    /// Returns the node's [`Resources`]: the settings for redeploys, add-ons and hooks, and the
    /// source of join credentials.
    pub fn resources(&self, node: &str) -> Resources {
        let world = self.world();
        Resources {
            redeploy: world.redeploy.clone(),
            addons: world.addons.clone(),
            hooks: world.hooks.clone(),
            invitations: Arc::new(join::Inviter { twin: self.clone(), node: node.to_owned() }),
            adviser: Arc::new(workloads::LoneAdviser { twin: self.clone(), node: node.to_owned() }),
            ..Resources::default()
        }
    }

    /// The state of the cluster, for reading and changing it. Drop the guard before you call
    /// [`Self::drive`].
    pub fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a future to its end. The clock is simulated: when all tasks wait, it jumps to the next
    /// timer.
    pub fn drive<F: Future>(&self, future: F) -> Outcome<F::Output> {
        let mut future = std::pin::pin!(future);
        let mut context = Context::from_waker(Waker::noop());
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return Outcome::Done(output);
            }
            let mut world = self.world();
            if world.machines().any(|machine| machine.agent_is_dead) {
                return Outcome::Died;
            }
            if !world.advance() {
                return Outcome::Stuck;
            }
        }
    }

    /// Advances the time by a duration.
    pub fn settle(&self, duration: Duration) {
        let mut world = self.world();
        let until = world.now() + duration;
        world.wake_at(until);
        while world.now() < until && world.advance() {}
    }

    /// Injects `fault` just before a future change to the node. `nth` selects the change: 1 is the
    /// next change, 2 the one after it, and so on.
    pub fn inject(&self, node: &str, nth: usize, fault: Fault) {
        self.world().inject(node, nth, fault);
    }

    /// The name of the operation that was interrupted by the injected fault. `None` if the fault
    /// has not happened yet.
    pub fn struck(&self) -> Option<String> {
        self.world().struck()
    }

    /// Restarts an agent that died, or a machine that lost power.
    pub fn restart(&self, node: &str, meanwhile: Meanwhile) {
        if meanwhile == Meanwhile::Ended {
            children::finish(&mut self.world(), node);
        }
        self.world().restart(node);
    }
}

/// Returns all join secrets created so far: the bootstrap tokens, and the key that decrypts the
/// cluster's certificates.
pub fn secrets(twin: &Twin) -> Vec<String> {
    let world = twin.world();
    let tokens = world.cluster.tokens.iter().cloned();
    tokens.chain([join::CERTIFICATE_KEY.to_owned()]).collect()
}

fn layout() -> Layout {
    Layout { root: "/".into(), state_dir: "/var/lib/liftlock".into() }
}
