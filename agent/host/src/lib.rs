//! Traits for everything that touches the machine. The rest of the agent accesses the machine only
//! through these traits.
//!
//! A method that changes the node takes a [`lease::Permit`]. A permit proves that this agent still
//! had the lease just before the call. Only [`lease::Lease::permit`] makes permits, so a step
//! cannot forget to check the lease. The methods that remove old backups take an [`idle::Idle`]
//! instead, because the agent calls them while it holds no lease.
//!
//! `liftlock-agent-linux` implements the traits for real machines, and `liftlock-model` for tests.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub mod bootstrap_token;
mod clean_path;
mod clock;
mod commands;
mod detour;
pub mod disk;
pub mod error;
mod etcd;
mod files;
pub mod idle;
mod kube;
mod layout;
pub mod lease;
pub mod objects;
pub mod outputs;
mod packages;
pub mod probe;
mod runtime;
pub mod sandbox;
mod system_packages;
mod tls;
pub mod trees;
mod unsynced;

pub use bootstrap_token::BootstrapToken;
pub use clean_path::clean;
pub use clock::Clock;
pub use commands::{Bounds, Commands, Limits, Lines, Silent, Template, UnitState};
pub use detour::{Around, Detour, Route};
pub use error::HostError;
pub use etcd::{Etcd, EtcdHead, EtcdMember, EtcdStatus, EtcdValue};
pub use files::{
    ChunkSink, Clearance, CopiedFile, Files, HALF_REMOVED, Inspection, NewFile, RandomAccess, Space,
    inspected,
};
pub use kube::{
    BalancedService, CORDONED_BY, CRI_SOCKET, EtcdPin, Eviction, Kube, Marked, MirrorPod, NodeCondition,
    NodeState, NodeTest, OwnApiServer, PodState, Replicas,
};
pub use layout::Layout;
pub use objects::Objects;
pub use packages::{Packages, RefreshErrors};
pub use runtime::{
    ContainerRuntime, FailedStart, ImageStore, RunningContainer, RuntimeEndpoint, RuntimeStatus,
};
pub use system_packages::{Build, REBOOT_REQUIRED, SystemPackages};
pub use tls::Tls;
pub use trees::Trees;
pub use unsynced::{Leftover, Unsynced};

/// How long a step retries requests by default if the API server does not answer. An outage can
/// last this long if a control plane upgrades slowly and the load balancer reacts late.
pub const API_TIMEOUT: Duration = Duration::from_mins(3);

/// The result of an operation on the machine.
pub type HostResult<T> = Result<T, HostError>;

/// The machine, as the engine and the steps see it.
#[derive(Clone)]
pub struct Host {
    /// The paths of the node's folders and files.
    pub layout: Layout,
    /// Reads and changes files and folders.
    pub files: Arc<dyn Files>,
    /// Checks protected folders for changes, and restores them. An upgrade must not change these
    /// folders.
    pub trees: Arc<dyn Trees>,
    /// Runs short commands directly, and long ones as transient systemd units.
    pub commands: Arc<dyn Commands>,
    /// Downloads and installs kubeadm, kubelet and kubectl.
    pub packages: Arc<dyn Packages>,
    /// Upgrades the container runtime and the system.
    pub system_packages: Arc<dyn SystemPackages>,
    /// Asks this node's servers for their certificates.
    pub tls: Arc<dyn Tls>,
    /// The Kubernetes API.
    pub kube: Arc<dyn Kube>,
    /// Objects of any kind in the Kubernetes API.
    pub objects: Arc<dyn Objects>,
    /// The etcd member of this node, and the other members.
    pub etcd: Arc<dyn Etcd>,
    /// The container runtime.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// The ways around this node's servers; `None` if the configuration turns them off.
    pub detour: Option<Arc<dyn Detour>>,
    /// The sandboxes for rehearsals; `None` on a simulated node, whose programs are not real.
    pub sandboxes: Option<Arc<dyn sandbox::Sandboxes>>,
    /// Tries the node as a pod would; `None` on a simulated node, or if the configuration turns it off.
    pub probe: Option<Arc<dyn probe::Probe>>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// How long a step repeats its requests while the API server does not answer.
    pub api_timeout: Duration,
    /// The settings that allow the agent to make `kubeadm upgrade` faster on a control plane.
    pub shortcuts: Shortcuts,
}

impl Host {
    /// Whether new connections take the detour around this server.
    pub async fn has_detour(&self, around: Around) -> bool {
        match &self.detour {
            Some(detour) => detour.is_open(around).await,
            None => false,
        }
    }

    /// The kernel's identifier of the current boot. Empty if the kernel provides none.
    pub async fn boot_id(&self) -> HostResult<String> {
        // A simulated node gets an ID of its own when it reboots.
        if self.layout.root != "/"
            && let Some(own) = self.files.read(&self.layout.at("/proc/sys/kernel/random/boot_id")).await?
        {
            return Ok(String::from_utf8_lossy(&own).into_owned());
        }
        files::boot_id(self.files.as_ref()).await
    }
}

/// The settings that let the agent speed up `kubeadm upgrade` on a control plane. The agent writes
/// them to the journal before kubeadm runs. A field that is missing from the journal counts as
/// false.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Shortcuts {
    /// Whether the agent may stop the old API server early, once that server can no longer answer
    /// requests.
    pub end_useless_api_server: bool,
    /// Whether the agent may delete the mirror pod of an old static pod after it has stopped.
    pub delete_outdated_mirror_pods: bool,
    /// Whether the agent may report a new static pod as `Running`, instead of waiting for the
    /// kubelet to do so. The agent sets the mirror pod's phase as soon as all containers of the
    /// static pod are running.
    pub report_running_static_pods: bool,
}
