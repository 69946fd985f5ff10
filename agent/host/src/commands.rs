//! Runs commands and systemd units.

use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_proto::argv::Argv;
use liftlock_proto::version::KubernetesVersion;
use secrecy::SecretString;

use crate::HostResult;
use crate::idle::Idle;
use crate::lease::Permit;
use crate::outputs::Origin;

/// Runs commands on the node. Short commands run directly. Long commands run as transient systemd
/// units, so they keep running if the agent stops.
#[async_trait]
pub trait Commands: Send + Sync {
    /// Runs a short command that changes nothing, and returns its standard output.
    async fn read(&self, argv: &Argv, limit: Duration) -> HostResult<String>;
    /// Lets the installed kubeadm, which has the version `kubeadm`, render a template as YAML.
    /// Changes nothing on the node. The text is empty if kubeadm would not write this file.
    async fn render(&self, kubeadm: KubernetesVersion, template: &Template) -> HostResult<String>;
    /// Runs a command that changes the node, and waits until it exits. The command runs as the
    /// transient systemd unit `unit`. The unit may already be running if the agent has restarted.
    /// In that case, this method waits for the unit and does not start the command again.
    ///
    /// Each line of output is passed to `lines` immediately. If the command exceeds a limit in
    /// `bounds`, it is stopped, and the error says so.
    async fn run(
        &self,
        permit: &Permit,
        unit: &str,
        argv: &Argv,
        bounds: &Bounds,
        lines: &dyn Lines,
    ) -> HostResult<()>;
    /// Runs a command as the transient unit `unit`, without a lease, and waits for its end. Use
    /// this only for commands that do not disturb the node, such as downloads.
    async fn run_undisturbing(
        &self,
        unit: &str,
        argv: &Argv,
        limits: Limits,
        lines: &dyn Lines,
    ) -> HostResult<()>;
    /// Runs a command that upgrades the agent's own package. The installation of the package
    /// restarts the agent. The command survives this restart, because it runs as a transient
    /// systemd unit.
    async fn upgrade_agent(&self, by: &Idle, argv: &Argv, limits: Limits) -> HostResult<()>;
    /// Waits until no command is changing the node. Also waits for commands that were started
    /// before the agent restarted. If a command is still running, calls the callback `waits` with
    /// the command's unit name.
    async fn until_idle(&self, waits: &(dyn for<'a> Fn(&'a str) + Send + Sync)) -> HostResult<()>;
    /// Runs `kubeadm init phase upload-certs`. A new control plane then has two hours to join the
    /// cluster. Returns the key that encrypts the certificates. The key never appears in a log or a
    /// process list.
    async fn upload_certificates(&self, by: &Idle, version: KubernetesVersion) -> HostResult<SecretString>;
    /// The state of a unit such as `kubelet.service`, and when its main process started.
    async fn unit_state(&self, unit: &str) -> HostResult<UnitState>;
}

/// Something that kubeadm writes, and that `kubeadm upgrade diff` does not show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Template {
    /// etcd's manifest.
    Etcd {
        /// An `InitConfiguration` and a `ClusterConfiguration`.
        configuration: String,
    },
    /// The objects of an add-on. Needs kubeadm 1.25 or later.
    Addon {
        /// `coredns` or `kube-proxy`.
        name: &'static str,
        /// The registry of the add-on's image.
        registry: String,
    },
}

/// Limits how long a command may run in total, and how long it may run without printing anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// How long the command may run.
    pub time: Duration,
    /// The longest time that the command may run without printing anything.
    pub silence: Duration,
}

/// The time limits and the read-only paths of a command that runs under a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    /// How long the command may run in total, and how long it may run without printing anything.
    pub limits: Limits,
    /// The paths that are read-only for the command. Each path is absolute. On a simulated node, it
    /// starts with the node's root folder. Paths that do not exist are skipped. The command has its
    /// own mount namespace, so other processes can still write to these paths.
    pub read_only: Vec<Utf8PathBuf>,
    /// Exceptions to `read_only`: the command may write to these paths even if they are inside a
    /// read-only folder.
    pub read_write: Vec<Utf8PathBuf>,
}

impl From<Limits> for Bounds {
    fn from(limits: Limits) -> Self {
        Self { limits, read_only: Vec::new(), read_write: Vec::new() }
    }
}

/// Receives the output of a command line by line.
pub trait Lines: Send + Sync {
    /// Receives one line, without the newline.
    fn line(&self, line: &str);
    /// Returns the step that produces this output. Returns `None` if the output should not be
    /// stored on the node. If a type wraps another `Lines`, it must forward this call.
    fn origin(&self) -> Option<Origin>;
}

/// Ignores the output of a command.
pub struct Silent;

impl Lines for Silent {
    fn line(&self, _: &str) {}

    fn origin(&self) -> Option<Origin> {
        None
    }
}

/// What systemd reports about a unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitState {
    /// The unit's `ActiveState`: `active`, `inactive`, `failed`, `activating`, …
    pub active: String,
    /// The PID of the main process; 0 if none runs.
    pub main_pid: u32,
    /// `ExecMainStartTimestampMonotonic`, microseconds since boot; 0 if the unit never started.
    pub started_monotonic_us: u64,
    /// The time since then; zero if the unit never started.
    pub age: Duration,
    /// The unit's `Description`. If the agent started the unit to run a command, this is the
    /// command line.
    pub description: String,
}
