//! Traits for everything that touches the machine. The rest of the agent accesses the machine only
//! through these traits.
//!
//! A method that changes the node takes a [`Permit`]. A permit proves that this agent still had the
//! lease just before the call. Only [`crate::host::lease::Lease::permit`] makes permits, so a step
//! cannot forget to check the lease. The methods that remove old backups take an [`Idle`] instead,
//! because the agent calls them while it holds no lease.
//!
//! `real/` implements the traits, and [`crate::real_host::host`] builds a [`Host`] from them. Tests
//! use the implementations in `twin/`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_proto::argv::Argv;
use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::packages::PackageSource;
use liftlock_proto::v1::WorkloadDescription;
use liftlock_proto::version::KubernetesVersion;
use secrecy::SecretString;
use serde::{Deserialize, Serialize};

pub mod bootstrap_token;
mod clean_path;
pub mod error;
pub mod idle;
pub mod lease;
pub mod objects;
pub mod outputs;
pub mod real;
#[cfg(test)]
pub(crate) mod testing;
pub mod trees;

pub use bootstrap_token::BootstrapToken;
pub(crate) use clean_path::clean;
pub use error::HostError;
pub use objects::Objects;
pub use trees::Trees;

use idle::Idle;
use lease::Permit;
use outputs::Origin;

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
    /// The Kubernetes API.
    pub kube: Arc<dyn Kube>,
    /// Objects of any kind in the Kubernetes API.
    pub objects: Arc<dyn Objects>,
    /// The etcd member of this node, and the other members.
    pub etcd: Arc<dyn Etcd>,
    /// The container runtime.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// How long a step repeats its requests while the API server does not answer.
    pub api_timeout: Duration,
    /// The settings that allow the agent to make `kubeadm upgrade` faster on a control plane.
    pub shortcuts: Shortcuts,
}

impl Host {
    /// The kernel's identifier of the current boot. Empty if the kernel provides none.
    pub async fn boot_id(&self) -> HostResult<String> {
        let path = Utf8Path::new("/proc/sys/kernel/random/boot_id");
        let bytes = self.files.read(path).await?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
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
    /// Whether the agent may delete the mirror pod of the old controller-manager or scheduler after
    /// that component has stopped.
    pub delete_outdated_mirror_pods: bool,
    /// Whether the agent may report a new static pod as `Running`, instead of waiting for the
    /// kubelet to do so. The agent sets the mirror pod's phase as soon as all containers of the
    /// static pod are running.
    pub report_running_static_pods: bool,
}

/// Paths on a node. All of them are below `root`, which is `/` except on the simulated nodes of
/// tests.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The root folder: `/`, or the folder of a simulated node.
    pub root: Utf8PathBuf,
    /// The agent's state folder: `/var/lib/liftlock`, or the folder that the configuration names.
    /// It contains journals, the fencing token and the agent's identity.
    pub state_dir: Utf8PathBuf,
}

impl Layout {
    /// Puts the node's root folder before the absolute path `path`. This matters only in tests,
    /// where the root of a simulated node is not `/`.
    pub fn at(&self, path: &str) -> Utf8PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Removes the root folder of a simulated node from `path`. The result is the path that a real
    /// node would have.
    pub fn on_node(&self, path: &Utf8Path) -> Utf8PathBuf {
        path.strip_prefix(&self.root).map_or_else(|_| path.to_owned(), |below| Utf8Path::new("/").join(below))
    }

    /// The folder with the manifests of static pods: `/etc/kubernetes/manifests`.
    pub fn manifests(&self) -> Utf8PathBuf {
        self.at("/etc/kubernetes/manifests")
    }

    /// The folder with the backups: `/etc/kubernetes/tmp`. kubeadm writes its own backups there
    /// too.
    pub fn backups(&self) -> Utf8PathBuf {
        self.at("/etc/kubernetes/tmp")
    }

    /// The administrator's kubeconfig: `/etc/kubernetes/admin.conf`. Only control planes have it.
    pub fn admin_kubeconfig(&self) -> Utf8PathBuf {
        self.at("/etc/kubernetes/admin.conf")
    }

    /// The kubelet's kubeconfig: `/etc/kubernetes/kubelet.conf`.
    pub fn kubelet_kubeconfig(&self) -> Utf8PathBuf {
        self.at("/etc/kubernetes/kubelet.conf")
    }
}

/// The suffix of a folder that is being removed. Before the removal, the agent renames the folder
/// `name` to `.name.liftlock-removed`.
pub const HALF_REMOVED: &str = ".liftlock-removed";

/// Proof that the caller may remove Liftlock's own files. During a lease, the proof is a
/// [`Permit`]. If there is no lease, the proof is [`Idle`].
pub trait Clearance: Send + Sync {}

impl Clearance for Permit {}
impl Clearance for Idle {}
impl<C: Clearance> Clearance for &C {}

/// Files and folders. Implementations run blocking calls on separate threads.
#[async_trait]
pub trait Files: Send + Sync {
    /// The whole file; `None` if it does not exist.
    async fn read(&self, path: &Utf8Path) -> HostResult<Option<Vec<u8>>>;
    /// Sends a file to `sink` in chunks. Use this for files that do not fit into memory. Returns
    /// false if the file does not exist.
    async fn stream(&self, path: &Utf8Path, sink: &mut dyn ChunkSink) -> HostResult<bool>;
    /// The names in a folder, sorted; empty if the folder does not exist.
    async fn list(&self, path: &Utf8Path) -> HostResult<Vec<String>>;
    /// Whether the path exists. A dangling symbolic link does not count.
    async fn exists(&self, path: &Utf8Path) -> HostResult<bool>;
    /// The path with all symbolic links resolved; unchanged if it does not exist.
    async fn resolve(&self, path: &Utf8Path) -> HostResult<Utf8PathBuf>;
    /// Returns the free bytes, the total bytes and the device of the file system that contains
    /// `path`. If `path` does not exist, uses its nearest existing ancestor.
    async fn space(&self, path: &Utf8Path) -> HostResult<Space>;
    /// The total size of the regular files below a path, in bytes. Does not cross mount points or
    /// follow links.
    async fn size_of_tree(&self, path: &Utf8Path) -> HostResult<u64>;
    /// Syncs a file, or a folder with everything in it. Call this after running a program that does
    /// not sync its own writes. Does nothing if the path does not exist. Does not follow links or
    /// cross mount points.
    async fn make_durable(&self, path: &Utf8Path) -> HostResult<()>;
    /// Replaces a whole file atomically. Writes a temporary file, syncs it, renames it, and syncs
    /// the folder.
    async fn write(&self, permit: &Permit, path: &Utf8Path, content: &[u8], mode: u32) -> HostResult<()>;
    /// Replaces the whole content of an existing file, and keeps its owner and mode.
    async fn rewrite(&self, permit: &Permit, path: &Utf8Path, content: &[u8]) -> HostResult<()>;
    /// Copies a program from the path `from` to the path `to`. The copy has mode 0755 and belongs
    /// to the agent's user. Writes a temporary file beside `to`, syncs it, renames it, and syncs
    /// the folder.
    async fn install_program(&self, permit: &Permit, from: &Utf8Path, to: &Utf8Path) -> HostResult<()>;
    /// Creates a folder and its parents with this mode; succeeds if the folder exists.
    async fn create_dir(&self, permit: &Permit, path: &Utf8Path, mode: u32) -> HostResult<()>;
    /// Copies a file or a folder. If `from` is a folder, `from/x` becomes `to/x`. If `from` is a
    /// file, `to` is the path of the copy. `to` must be inside one of Liftlock's own folders.
    /// Creates missing parent folders of `to` with mode 0700. Replaces any files that an
    /// interrupted copy has left behind.
    ///
    /// Preserves owners, modes, timestamps and links. Does not cross mount points. Syncs the copy
    /// to the disk.
    ///
    /// Returns the size, the SHA-256 and the path (relative to `from`) of each regular file. The
    /// list is empty if `from` does not exist.
    async fn copy_tree(&self, permit: &Permit, from: &Utf8Path, to: &Utf8Path)
    -> HostResult<Vec<CopiedFile>>;
    /// Copies the file at the path `from` to the path `to`. The target must be in the agent's state
    /// folder. The copy gets mode 0600, and missing parent folders are created with mode 0700. The
    /// copy appears only when it is complete, and later changes of `from` do not affect it. This
    /// method needs no lease, because only the agent's own folder changes. Returns `None` if `from`
    /// does not exist.
    async fn take(&self, from: &Utf8Path, to: &Utf8Path) -> HostResult<Option<CopiedFile>>;
    /// Removes a copy that [`Files::take`] made; succeeds if the copy does not exist.
    async fn discard(&self, taken: &Utf8Path) -> HostResult<()>;
    /// Restores one file from a backup, with its owner and mode. Writes a temporary file beside the
    /// target, syncs it, and renames it.
    async fn restore_file(&self, permit: &Permit, from: &Utf8Path, to: &Utf8Path) -> HostResult<()>;
    /// Removes a file; succeeds if it does not exist.
    async fn remove_file(&self, permit: &Permit, path: &Utf8Path) -> HostResult<()>;
    /// Removes a folder and everything in it. Succeeds if the folder does not exist. The folder is
    /// renamed first, so a half-removed folder is never mistaken for a complete one. If a removal
    /// is interrupted, the next call with the same path finishes it. Does not follow symbolic
    /// links. If something is mounted in the folder, returns an error and removes nothing.
    async fn remove_tree(&self, by: &dyn Clearance, path: &Utf8Path) -> HostResult<()>;
    /// The sorted paths of the regular files below `path`, relative to `path`. Empty if `path` does
    /// not exist. Does not cross mount points or follow links.
    async fn files_below(&self, path: &Utf8Path) -> HostResult<Vec<Utf8PathBuf>>;
    /// Opens the file at `path`, and passes it to the callback `inspect`. The callback is allowed
    /// to block, because it runs on a separate thread. Returns false if the file does not exist.
    async fn inspect(&self, path: &Utf8Path, inspect: Inspection) -> HostResult<bool>;
    /// Creates a file (0600) that is written piece by piece. The file appears at `path` only when
    /// [`NewFile::finish`] is called.
    async fn create(&self, permit: &Permit, path: &Utf8Path) -> HostResult<Box<dyn NewFile>>;
}

/// A callback that gets an open file and may read it at any offset. See [`inspected`].
pub type Inspection = Box<dyn FnOnce(&mut dyn RandomAccess) + Send>;

/// A file that can be read at any offset. Its methods are blocking.
pub trait RandomAccess {
    /// The file's size in bytes.
    fn size(&self) -> u64;
    /// Fills the buffer with the bytes from `offset` on. Returns an error if the file ends before
    /// the buffer is full.
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> std::io::Result<()>;
}

/// Opens the file at `path` and passes it to `inspect`. Returns the result of `inspect`, or `None`
/// if the file does not exist.
pub async fn inspected<T: Send + 'static>(
    files: &dyn Files,
    path: &Utf8Path,
    inspect: impl FnOnce(&mut dyn RandomAccess) -> T + Send + 'static,
) -> HostResult<Option<T>> {
    let (found, finding) = std::sync::mpsc::channel();
    let inspection = move |file: &mut dyn RandomAccess| {
        // Ignore a failed send. It only means that the caller was cancelled and no longer waits for
        // the result.
        let _ = found.send(inspect(file));
    };
    files.inspect(path, Box::new(inspection)).await?;
    Ok(finding.try_recv().ok())
}

/// A file that is being written. The file gets its final name only when it is complete.
#[async_trait]
pub trait NewFile: Send {
    /// Appends bytes to the file.
    async fn write(&mut self, bytes: &[u8]) -> HostResult<()>;
    /// Syncs the file, renames it to its final name, and syncs the folder.
    async fn finish(self: Box<Self>) -> HostResult<()>;
}

/// The space on a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// How many bytes can still be written. The space that the file system reserves for root does
    /// not count.
    pub free: u64,
    /// The size of the file system in bytes.
    pub total: u64,
    /// The number of the file system's device (`st_dev`). A file can be moved with `rename` only if
    /// both paths have the same device number.
    pub device: u64,
}

/// A regular file that was copied, either on its own or as part of a folder.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CopiedFile {
    /// The file's path relative to the copied folder; empty if a single file was copied.
    pub path: Utf8PathBuf,
    /// The file's size in bytes.
    pub size: u64,
    /// The file's SHA-256 in lower-case hexadecimal.
    pub sha256: String,
}

/// Runs commands on the node. Short commands run directly. Long commands run as transient systemd
/// units, so they keep running if the agent stops.
#[async_trait]
pub trait Commands: Send + Sync {
    /// Runs a short command that changes nothing, and returns its standard output.
    async fn read(&self, argv: &Argv, limit: Duration) -> HostResult<String>;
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
pub(crate) struct Silent;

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
    /// The unit's `Description`. If the agent started the unit to run a command, this is the
    /// command line.
    pub description: String,
}

/// Downloads and installs kubeadm, kubelet and kubectl, and reports their versions.
#[async_trait]
pub trait Packages: Send + Sync {
    /// The installed version of each package: `kubeadm` → `1.19.7-00`. Omits packages that are half
    /// installed or unconfigured because dpkg was interrupted.
    async fn installed(&self) -> HostResult<BTreeMap<String, String>>;
    /// The Kubernetes versions for which the repositories offer kubeadm, kubelet and kubectl,
    /// oldest first. If each minor version has its own repository, this method also searches the
    /// repositories of later minor versions.
    async fn offered(&self) -> HostResult<Vec<KubernetesVersion>>;
    /// Whether the node's current package sources offer this version of kubeadm, kubelet and
    /// kubectl.
    async fn installable(&self, version: KubernetesVersion) -> HostResult<bool>;
    /// The package manager, and where the packages come from.
    async fn source(&self) -> HostResult<PackageSource>;
    /// Updates the package lists, but only for the package sources that these files define.
    async fn refresh_from(&self, permit: &Permit, files: &[Utf8PathBuf], lines: &dyn Lines)
    -> HostResult<()>;
    /// The packages that the package manager holds at their current version.
    async fn held(&self) -> HostResult<Vec<String>>;
    /// Updates all package lists.
    async fn refresh(&self, lines: &dyn Lines) -> HostResult<()>;
    /// Downloads the packages of kubeadm, kubelet and kubectl without installing them.
    async fn download(&self, version: KubernetesVersion, lines: &dyn Lines) -> HostResult<()>;
    /// Returns the container images that kubeadm needs for `version`. To get this list, the method
    /// unpacks the downloaded kubeadm into a temporary folder and runs it.
    async fn images_of(&self, version: KubernetesVersion) -> HostResult<Vec<String>>;
    /// The paths of the node's image archives for a Kubernetes version. `None` if images are pulled
    /// from registries.
    async fn image_archives(&self, version: KubernetesVersion) -> HostResult<Option<Vec<Utf8PathBuf>>>;
    /// Copies an image archive to the agent's own folder, and verifies the copy. The caller removes
    /// the copy.
    async fn take_archive(&self, archive: &Utf8Path) -> HostResult<Utf8PathBuf>;
    /// Repairs the packages after an interrupted run of the package manager. Does nothing if all
    /// packages are completely installed.
    async fn repair(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()>;
    /// Installs the given Kubernetes version of `packages`. Then puts the packages in `held` back
    /// on hold.
    async fn install(
        &self,
        permit: &Permit,
        packages: &[&str],
        version: KubernetesVersion,
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()>;
    /// The file of a package that [`Self::download`] has fetched.
    async fn downloaded(&self, package: &str, version: KubernetesVersion) -> HostResult<Utf8PathBuf>;
    /// Installs `packages`, using only the files that [`Self::downloaded`] returns. Then puts the
    /// packages in `held` back on hold.
    async fn install_downloaded(
        &self,
        permit: &Permit,
        packages: &[&str],
        version: KubernetesVersion,
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()>;
    /// Installs exact package versions, even if this is a downgrade. Then puts the packages in
    /// `held` back on hold.
    async fn reinstall(
        &self,
        permit: &Permit,
        packages: &[(String, String)],
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()>;
    /// The version that a program on this node reports. `program` is `kubeadm` or `kubelet`.
    async fn binary_version(&self, program: &str) -> HostResult<KubernetesVersion>;
}

/// The Kubernetes API. A method uses the node's own credentials (kubelet.conf) unless its comment
/// mentions admin.conf.
#[async_trait]
pub trait Kube: Send + Sync {
    /// This node's Node object.
    async fn node(&self) -> HostResult<NodeState>;
    /// Whether this node's Node object exists. The kubelet creates the Node after the machine has
    /// joined. Since Kubernetes 1.34, `kubeadm join` does not wait for the Node of a worker.
    async fn has_node(&self) -> HostResult<bool>;
    /// Lists all Nodes. Uses admin.conf if this node has that file, and otherwise the kubelet's
    /// credentials. On Kubernetes 1.32 and later, a worker's kubelet is not allowed to list Nodes,
    /// so the request fails with 403.
    async fn nodes(&self) -> HostResult<Vec<NodeState>>;
    /// Watches the Node object of this node until it satisfies `condition`.
    async fn wait_for_node(&self, condition: NodeCondition, limit: Duration) -> HostResult<NodeState>;
    /// Cordons this node and sets the annotation [`CORDONED_BY`], which names the plan. Both
    /// changes are in one patch. Otherwise a crash could leave a cordon without the annotation,
    /// which would look like an operator's cordon.
    async fn cordon(&self, permit: &Permit, plan: &PlanId) -> HostResult<()>;
    /// Removes the cordon and its annotation in one patch. Also succeeds if the node was not
    /// cordoned.
    async fn uncordon(&self, permit: &Permit) -> HostResult<()>;
    /// Writes the path of the container runtime's socket to the annotation [`CRI_SOCKET`] on this
    /// node's Node object. kubeadm reads the path from this annotation.
    async fn name_cri_socket(&self, permit: &Permit, socket: &str) -> HostResult<()>;
    /// The pods bound to this node.
    async fn pods(&self) -> HostResult<Vec<PodState>>;
    /// Lists the pods that this node's kubelet runs. Asks the kubelet through the API server. For a
    /// static pod, the list has the uid that the kubelet computes from the manifest. This uid
    /// differs from the uid of the mirror pod. Needs admin.conf.
    async fn pods_of_kubelet(&self) -> HostResult<Vec<PodState>>;
    /// The mirror pod with this name in kube-system; `None` if there is no such mirror pod.
    async fn mirror_pod(&self, name: &str) -> HostResult<Option<MirrorPod>>;
    /// Sets the phase of a mirror pod to `Running`. If the pod has changed or was deleted since it
    /// was read, succeeds without a change.
    async fn report_running(&self, permit: &Permit, pod: &MirrorPod) -> HostResult<()>;
    /// Asks for a pod's eviction (policy/v1, or v1beta1 for API servers before 1.22).
    async fn evict(&self, permit: &Permit, pod: &PodState) -> HostResult<Eviction>;
    /// Deletes a pod of this node even if a disruption budget protects it. Succeeds if the pod no
    /// longer exists. `grace` overrides the pod's own grace period. Only whole seconds of `grace`
    /// count.
    async fn delete_pod(&self, permit: &Permit, pod: &PodState, grace: Option<Duration>) -> HostResult<()>;
    /// Waits until one of the pods with these uids is removed, or until the time limit passes.
    /// Returns the pods that still exist.
    async fn wait_for_pods_gone(&self, uids: &[String], limit: Duration) -> HostResult<Vec<String>>;
    /// Reads `kubernetesVersion` from the `ConfigMap` kubeadm-config. A node's own credentials are
    /// enough for this request.
    async fn kubeadm_config_version(&self) -> HostResult<KubernetesVersion>;
    /// Reads etcd's version and image registry from the `ConfigMap` kubeadm-config.
    async fn etcd_pin(&self) -> HostResult<EtcdPin>;
    /// Sets the tag of etcd's image in kubeadm-config. If `tag` is `None`, restores the operator's
    /// own setting. If the tag is already as requested, succeeds without a change. Needs
    /// admin.conf.
    async fn pin_etcd(&self, permit: &Permit, tag: Option<&str>) -> HostResult<()>;
    /// A `ConfigMap` of kube-system as YAML; `None` if it does not exist. Needs admin.conf.
    async fn config_map(&self, name: &str) -> HostResult<Option<String>>;
    /// The names of all `ConfigMaps` in kube-system. Needs admin.conf.
    async fn config_map_names(&self) -> HostResult<Vec<String>>;
    /// Waits until a control-plane component, such as `kube-scheduler`, has a leader. The leader is
    /// the instance that renews the component's Lease. Needs admin.conf.
    async fn wait_for_leader(&self, component: &str, limit: Duration) -> HostResult<()>;
    /// Waits until every node runs a kube-proxy pod with the current template of the `DaemonSet`.
    /// Returns whether this happened within the time limit. Returns true at once if the `DaemonSet`
    /// does not exist, or if it runs on more nodes than the argument `few` allows. Needs
    /// admin.conf.
    async fn wait_for_kube_proxies(&self, few: u32, limit: Duration) -> HostResult<bool>;
    /// Waits until the taint `node.kubernetes.io/unschedulable` is removed from this node. Returns
    /// false if this takes longer than `limit`. The node controller removes the taint some time
    /// after the node was uncordoned (pkg/controller/nodelifecycle, `doNoScheduleTaintingPass`).
    /// Until the taint is removed, no pod is scheduled on the node.
    async fn wait_until_open(&self, limit: Duration) -> HostResult<bool>;
    /// The replica counts of the cluster's DNS Deployment; `None` if there is no such Deployment.
    /// kubeadm gives this Deployment the label `k8s-app: kube-dns`. Needs admin.conf.
    async fn cluster_dns(&self) -> HostResult<Option<Replicas>>;
    /// Waits until this node's own API server answers /readyz with "ok" and reports that it runs
    /// `version`. Connects to the server directly, not through the load balancer.
    async fn wait_for_own_api_server(&self, version: KubernetesVersion, limit: Duration) -> HostResult<()>;
    /// Asks this node's own API server whether it is ready. Sends one request, which does not go
    /// through the load balancer. Needs admin.conf.
    async fn own_api_server(&self) -> HostResult<OwnApiServer>;
    /// Lists the deprecated APIs that clients have used, such as
    /// `policy/v1beta1/podsecuritypolicies`. Covers all requests that this node's API server has
    /// received since the server started. Each entry includes the Kubernetes minor version that
    /// removes the API. This version is 0 if the server does not report one. Needs admin.conf.
    async fn deprecated_apis_in_use(&self) -> HostResult<Vec<(String, u16)>>;
    /// The Deployments and `DaemonSets` in kube-system that have fewer ready pods than desired. The
    /// cluster's DNS Deployment is not included. Each name includes the kind, as in `DaemonSet
    /// kube-proxy`. Needs admin.conf.
    async fn unready_system_workloads(&self) -> HostResult<Vec<(String, Replicas)>>;
    /// A lower bound for the number of objects in the collection at this API path
    /// (`/apis/policy/v1beta1/…`). Returns 0 if the API server does not serve the path. Needs
    /// admin.conf.
    async fn stored_objects(&self, collection: &str) -> HostResult<u32>;
    /// Describes the cluster's workloads: the pods that draining the nodes would evict, the
    /// disruption budgets of these pods, and the free capacity of the nodes. Reads every Node,
    /// `PodDisruptionBudget` and pod of the cluster, page by page. Needs admin.conf.
    async fn workloads(&self) -> HostResult<WorkloadDescription>;
    /// Creates a bootstrap token that lets a node join until `ends_at_ms` (milliseconds since the
    /// Unix epoch). Needs admin.conf.
    async fn create_bootstrap_token(
        &self,
        by: &Idle,
        token: &BootstrapToken,
        node: &NodeName,
        ends_at_ms: u64,
    ) -> HostResult<()>;
    /// Deletes the Node of a machine that has left the cluster; succeeds if the Node does not
    /// exist. Needs admin.conf, because Kubernetes 1.11 and later do not allow a kubelet to delete
    /// its Node.
    async fn delete_node(&self, permit: &Permit, node: &NodeName) -> HostResult<()>;
    /// Sets the taint [`not_raised`] on the Nodes in `nodes`, and removes it from all other Nodes.
    /// The taint marks Nodes that are not upgraded yet. This method needs admin.conf. It needs no
    /// lease, because it changes nothing but this taint.
    ///
    /// If another client has set a taint with the same key and effect, the agent neither adds a
    /// second taint nor removes that client's taint. If a Node changed after the agent read it, the
    /// agent reads it again. If one Node cannot be changed, the others are still changed.
    ///
    /// [`not_raised`]: liftlock_proto::not_raised
    async fn mark_not_raised(&self, nodes: &BTreeSet<NodeName>) -> HostResult<Marked>;
}

/// The etcd release that is set in kubeadm-config (`etcd.local.imageTag`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdPin {
    /// The registry of etcd's image: `registry.k8s.io`.
    pub registry: String,
    /// The tag that the operator has set for etcd's image; empty if kubeadm chooses the release.
    pub image_tag: String,
    /// The tag that Liftlock has temporarily set for etcd's image. `None` if the operator's setting
    /// is in effect.
    pub replaced_by: Option<String>,
}

/// The Nodes that [`Kube::mark_not_raised`] has tainted or untainted. The taint means "not upgraded
/// yet".
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Marked {
    /// The Nodes that received the taint `liftlock.dev/not-raised`.
    pub added: Vec<String>,
    /// The Nodes from which the taint `liftlock.dev/not-raised` was removed.
    pub removed: Vec<String>,
}

/// Liftlock sets this annotation on a Node when it cordons the Node. The value is the plan's id.
/// Setting the annotation needs only the node's own credentials.
pub const CORDONED_BY: &str = "liftlock.dev/cordoned-by";

/// The annotation in which kubeadm stores the socket of the node's container runtime. Since version
/// 1.34, kubeadm removes this annotation.
pub const CRI_SOCKET: &str = "kubeadm.alpha.kubernetes.io/cri-socket";

/// How many pods a workload, such as a Deployment, should have, and how many of its pods are ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replicas {
    /// The number of pods that the workload wants.
    pub wanted: u32,
    /// The number of ready pods.
    pub ready: u32,
}

/// The API server of one control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnApiServer {
    /// The server's own address: `https://172.30.0.11:6443`.
    pub address: String,
    /// Why the API server is not ready: its answer to the readiness check, or the reason why it did
    /// not answer. Empty if the server is ready.
    pub unready: String,
}

/// What [`Kube::wait_for_node`] waits for, besides the Node being Ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeCondition {
    /// The version that the Node's kubelet must report; `None` accepts any version.
    pub kubelet_version: Option<KubernetesVersion>,
}

/// A Node object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeState {
    /// The Node's name.
    pub name: String,
    /// The version that the Node's kubelet reports: `v1.19.7`.
    pub kubelet_version: String,
    /// Whether the Ready condition is True.
    pub ready: bool,
    /// The field `spec.unschedulable`, which a cordon sets.
    pub unschedulable: bool,
    /// The plan that was running when Liftlock cordoned the node, read from the annotation
    /// [`CORDONED_BY`]. `None` if the node is not cordoned, or if somebody else cordoned it.
    pub cordoned_by: Option<String>,
    /// Whether the Node has a `NoSchedule` or `NoExecute` taint. The taint that marks a cordoned
    /// Node does not count.
    pub tainted: bool,
    /// Whether the Node has a `NoSchedule` or `NoExecute` taint. Two taints are ignored: the taint
    /// that marks a cordoned node, and kubeadm's control-plane taint.
    pub dedicated: bool,
    /// Whether the Node has the label `node-role.kubernetes.io/control-plane` or the older label
    /// `node-role.kubernetes.io/master` (Kubernetes before 1.20).
    pub control_plane: bool,
    /// The container runtime that the Node's kubelet reports: `containerd://1.4.4`.
    pub container_runtime: String,
    /// The label `topology.kubernetes.io/zone`; empty if it is missing.
    pub zone: String,
    /// All labels by key.
    pub labels: BTreeMap<String, String>,
    /// The annotation `liftlock.dev/on-blocked`, which says what to do if disruption budgets block
    /// the drain. Empty if the Node does not have this annotation.
    pub on_blocked: String,
    /// The value of the annotation [`CRI_SOCKET`], such as
    /// `unix:///run/containerd/containerd.sock`.
    pub cri_socket: Option<String>,
}

/// A pod, with the fields that a drain needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodState {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's uid. A later pod of the same name has another uid.
    pub uid: String,
    /// The kind of the owner that controls the pod: `ReplicaSet`, `DaemonSet`, `Node`, …
    pub controller: Option<String>,
    /// Whether the pod is the mirror pod of a static pod.
    pub mirror: bool,
    /// Whether the pod has an emptyDir volume.
    pub empty_dir: bool,
    /// Whether the pod's phase is `Succeeded` or `Failed`.
    pub finished: bool,
    /// Whether the pod has a deletion timestamp.
    pub terminating: bool,
}

/// A mirror pod: the API object for a static pod in kube-system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorPod {
    /// The pod's name: `kube-apiserver-cp1`.
    pub name: String,
    /// The `resourceVersion` of the mirror pod when the agent read it.
    pub resource_version: String,
    /// The uid of the static pod that this mirror pod represents. The static pod's containers have
    /// the same value in [`RunningContainer::pod_uid`].
    pub static_uid: String,
    /// The names of the pod's containers, without init containers.
    pub containers: Vec<String>,
    /// Whether the pod's phase is `Pending`.
    pub pending: bool,
    /// Whether the kubelet has written the mirror pod's status. If so, the kubelet has already
    /// received the mirror pod from the API server.
    pub seen_by_kubelet: bool,
}

/// How the API server answered an eviction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Eviction {
    /// The pod is being deleted, or no longer exists.
    Accepted,
    /// A `PodDisruptionBudget` does not allow the eviction now (429).
    Blocked {
        /// The API server's message, which names the disruption budget.
        message: String,
    },
}

/// etcd's own API.
#[async_trait]
pub trait Etcd: Send + Sync {
    /// The version and revision of the etcd member on this node.
    async fn head(&self) -> HostResult<EtcdHead>;
    /// Asks this node's etcd member how many keys existed at `revision`.
    async fn keys(&self, revision: u64) -> HostResult<u64>;
    /// Reads a key from this node's etcd member. The member answers only after it has applied every
    /// write that its cluster has confirmed.
    async fn get(&self, key: &str) -> HostResult<EtcdValue>;
    /// Writes a key through this node's etcd member.
    async fn put(&self, permit: &Permit, key: &str, value: &[u8]) -> HostResult<()>;
    /// Returns all members of the etcd cluster. Asks each member for its own status.
    async fn members(&self) -> HostResult<Vec<EtcdMember>>;
    /// The active alarms of etcd, such as `NOSPACE on cp2`.
    async fn alarms(&self) -> HostResult<Vec<String>>;
    /// Removes the member with this id from the etcd cluster. Also succeeds if there is no such
    /// member.
    async fn remove_member(&self, permit: &Permit, id: u64) -> HostResult<()>;
    /// Streams a snapshot of this node's etcd member to `sink`. The stream contains the bbolt
    /// database file, followed by the file's SHA-256 (32 bytes).
    async fn snapshot(&self, sink: &mut dyn ChunkSink) -> HostResult<()>;
}

/// Receives the chunks of a stream in order.
#[async_trait]
pub trait ChunkSink: Send {
    /// Receives the next chunk.
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()>;
}

/// One etcd member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdMember {
    /// The member's id.
    pub id: u64,
    /// The etcd member's name. Empty if the member has never started.
    pub name: String,
    /// The URLs at which other members reach this member: `https://10.0.0.1:2380`.
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner, which has no vote yet.
    pub learner: bool,
    /// Whether the member runs on this node.
    pub local: bool,
    /// The etcd member's status, or the reason why the member did not answer.
    pub status: Result<EtcdStatus, String>,
}

/// The value of a key in etcd, and who has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdValue {
    /// The id of the etcd cluster.
    pub cluster_id: u64,
    /// The id of the member.
    pub member_id: u64,
    /// The value; `None` if the key does not exist.
    pub value: Option<Vec<u8>>,
}

/// The version and revision of an etcd member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdHead {
    /// The member's version: `3.4.13`.
    pub version: String,
    /// The revision of the last change that the etcd member has applied.
    pub revision: u64,
}

/// An etcd member's answer to a status request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdStatus {
    /// The member's version: `3.4.13`.
    pub version: String,
    /// The size of the member's database in bytes.
    pub db_size: u64,
    /// The id of etcd's leader; 0 if this etcd member sees no leader.
    pub leader: u64,
    /// Errors that the member reports about itself.
    pub errors: Vec<String>,
}

/// The container runtime, over CRI.
#[async_trait]
pub trait ContainerRuntime: Send + Sync {
    /// The socket through which the kubelet reaches the container runtime.
    async fn endpoint(&self) -> HostResult<RuntimeEndpoint>;
    /// The running containers.
    async fn running(&self) -> HostResult<Vec<RunningContainer>>;
    /// The uids of the pods that have a ready sandbox. Only these pods can have running containers.
    async fn pods_with_sandboxes(&self) -> HostResult<BTreeSet<String>>;
    /// Stops a running container. If the container does not exit within the grace period, it is
    /// killed. A running kubelet may restart the container.
    async fn stop(&self, permit: &Permit, id: &str, grace: Duration) -> HostResult<()>;
    /// Stops all running containers, and kills those that still run after the grace period. If the
    /// kubelet is running, it starts the containers again.
    async fn stop_all(&self, permit: &Permit, grace: Duration) -> HostResult<()>;
    /// Whether the node has the image.
    async fn has_image(&self, image: &str) -> HostResult<bool>;
    /// Pulls an image.
    async fn pull(&self, image: &str) -> HostResult<()>;
    /// Returns the runtime's image folder and the size of each image.
    async fn image_store(&self) -> HostResult<ImageStore>;
}

/// The socket of a container runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeEndpoint {
    /// The socket's URL: `unix:///run/containerd/containerd.sock`.
    pub url: String,
    /// True if the node has more than one container runtime. kubeadm does not choose between
    /// several runtimes, so it must be given the socket.
    pub is_one_of_several: bool,
}

/// The container images on a node's disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageStore {
    /// The folder with the unpacked images; `None` if the runtime does not report it.
    pub folder: Option<Utf8PathBuf>,
    /// The size of each image in bytes, by tag. containerd reports the size that the image has in
    /// the registry. CRI-O reports the size of the unpacked image.
    pub sizes: BTreeMap<String, u64>,
}

/// A running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningContainer {
    /// The container's id.
    pub id: String,
    /// The container's name: `kube-apiserver`.
    pub name: String,
    /// The name of the container's pod: `kube-apiserver-cp1`.
    pub pod: String,
    /// The namespace of the container's pod: `kube-system`.
    pub namespace: String,
    /// The uid of the container's pod. A static pod gets a new uid when its manifest changes, or
    /// when a new kubelet version parses the same manifest differently.
    pub pod_uid: String,
    /// All tags of the container's image.
    pub images: Vec<String>,
    /// The time at which the container was created, in nanoseconds since the Unix epoch.
    pub created_at_ns: i64,
}

/// The clock.
#[async_trait]
pub trait Clock: Send + Sync {
    /// The time that has passed since a fixed moment. This clock never runs backwards, and it keeps
    /// running while the machine is suspended (`CLOCK_BOOTTIME`).
    fn monotonic(&self) -> Duration;
    /// The time in milliseconds since the Unix epoch. Use it for times that people read, and in
    /// file names.
    fn unix_ms(&self) -> u64;
    /// Waits for this duration.
    async fn sleep(&self, duration: Duration);
}
