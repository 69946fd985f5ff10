//! One node's machine: files, packages, kubelet, containers and running commands.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{REBOOT_REQUIRED, Space};
use liftlock_proto::version::KubernetesVersion;

use super::children::Op;
use super::disk::Disk;
use super::page_cache::PageCache;
use super::runtime_service::Runtime;
use crate::rules::manifest::{self, image_of, pod_uid};
use crate::rules::membership::PKI;
use crate::rules::release::{Release, STATIC_PODS, version_of_package};

const SOURCES: &str = "/etc/apt/sources.list.d/kubernetes.list";

/// How long the controller manager and the scheduler need after a restart of the API server before
/// they work again.
pub(super) const BACK_OFF: Duration = Duration::from_secs(30);

/// The file that the system's updates add.
pub const NEW_KERNEL: &str = "/boot/vmlinuz-6.12";
/// The content of a certificate after `kubeadm certs renew`.
pub const RENEWED: &str = "renewed by kubeadm";

/// A package on the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Package {
    /// The version of the unpacked files.
    pub version: String,
    /// Whether dpkg has configured the package. `false` if the installation was interrupted.
    pub configured: bool,
    /// Whether the package is held, as by `apt-mark hold`.
    pub held: bool,
}

impl Package {
    /// Returns an installed Kubernetes package of this version. The package is held, as by
    /// `apt-mark hold`.
    pub(super) fn held(version: KubernetesVersion) -> Self {
        Self { version: Release(version).package_version(), configured: true, held: true }
    }
}

/// The kubelet's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kubelet {
    /// The process id. It changes with every start.
    pub pid: u32,
    /// The time at which the kubelet started.
    pub started: Duration,
    /// The version that the kubelet's binary had when the process started.
    pub version: KubernetesVersion,
    /// Whether the kubelet has searched for unknown containers since it started. A container is
    /// unknown if it belongs to none of the kubelet's pods.
    pub has_looked: bool,
}

/// The container of a static pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The container's image.
    pub image: String,
    /// The manifest from which the container was started.
    pub(super) manifest: Vec<u8>,
    /// The certificate that the container has read at its start.
    pub certificate: Vec<u8>,
    /// The time at which the container was created.
    pub(super) created: Duration,
    /// The minor version of the kubelet that started the container.
    pub(super) minor: u16,
    /// The mirror pod of this static pod stays `Pending` until this time.
    pub(super) pending_until: Duration,
}

impl Container {
    /// The uid of the container's pod.
    pub(super) fn pod_uid(&self) -> String {
        pod_uid(&self.manifest, self.minor)
    }
}

/// A transient systemd unit.
#[derive(Debug, Clone)]
pub(super) struct Unit {
    pub(super) argv: Vec<String>,
    /// The actions that the unit's command has not carried out yet.
    pub(super) ops: VecDeque<Op>,
    /// The manifests that kubeadm has moved. If kubeadm fails, it moves them back. Each entry has a
    /// manifest's current path and its original path.
    pub(super) moved: Vec<(Utf8PathBuf, Utf8PathBuf)>,
    pub(super) failure: Option<Failure>,
}

/// The reason why a simulated command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// The command ended with this message.
    Message(String),
    /// The command was killed.
    Killed,
    /// The command was stopped because it printed nothing for too long.
    Silent,
}

/// Where the clients are that connect to a machine's API server or etcd member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Clients {
    /// The machine's own server has all of them.
    #[default]
    Here,
    /// The detour is open, but earlier connections are still with the machine's own server.
    Leaving,
    /// All of them have taken the detour.
    Elsewhere,
}

/// The machine of one node.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    pub(super) name: String,
    /// The time at which the kubelet's watch on pods starts working again. Until then, the kubelet
    /// does not learn about changes to pods.
    pub watches_pods_from: Duration,
    /// The time at which the kubelet creates the mirror pods again. Until then, they are missing.
    pub has_mirror_pods_from: Duration,
    /// The machine's files.
    pub disk: Disk,
    /// The packages by name.
    pub packages: BTreeMap<String, Package>,
    /// The folder with packages and images, if the machine has no repository.
    pub offline: Option<Utf8PathBuf>,
    /// The Kubernetes minor versions for which the package manager has downloaded a package list.
    /// This matters only if each minor version has its own repository.
    pub listed: BTreeSet<u16>,
    /// The container runtime.
    pub runtime: Runtime,
    /// Whether the machine is off because it reboots.
    pub reboots: bool,
    /// The running kubelet. `None` if it is stopped.
    pub kubelet: Option<Kubelet>,
    /// What has not reached the disk yet.
    pub page_cache: PageCache,
    /// The packages that count as installed, but whose files are damaged.
    pub torn_packages: BTreeSet<String>,
    /// The images that count as present, but whose programs crash.
    pub torn_images: BTreeSet<String>,
    /// The packages that the agent must hold again, because its installation has removed their hold.
    pub(super) pending_holds: BTreeSet<String>,
    /// Whether a kernel is half installed.
    pub is_unbootable: bool,
    /// The static pods that have failed to start, with their errors. Only a new kubelet tries again.
    pub backing_off: BTreeMap<String, String>,
    /// Whether each process of the kubelet exits after a second. systemd starts the next one 10 s later.
    pub kubelet_crashes: bool,
    /// The containers of static pods by name.
    pub containers: BTreeMap<String, Container>,
    /// Old containers that are still stopping. Each entry has the component, the image, and the
    /// time at which the container ends.
    pub lingering: Vec<(String, String, Duration)>,
    /// Static pods whose manifests the kubelet ignores.
    pub stuck: BTreeSet<String>,
    /// The container images on the disk.
    pub images: BTreeSet<String>,
    /// Images that no registry has.
    pub unpullable: BTreeSet<String>,
    /// The free space on each file system, keyed by mount point. The root file system is not
    /// included.
    pub mounts: BTreeMap<Utf8PathBuf, Space>,
    /// Folders that are symbolic links, with their targets.
    pub links: BTreeMap<Utf8PathBuf, Utf8PathBuf>,
    /// Simulates a disk that fills up: if this is set, the next download fails, and `/var` then has
    /// this much free space.
    pub left_by_download: Option<Space>,
    /// Where the clients of the machine's API server are.
    pub clients: Clients,
    /// Where the clients of the machine's etcd member are.
    pub etcd_clients: Clients,
    /// How often the kubelet has replaced etcd or the API server while the server had clients.
    pub disturbances: u32,
    /// Whether each new certificate ends with its time, so that [`Self::issued_at`] can tell them apart.
    pub dates_certificates: bool,
    pub(super) units: BTreeMap<String, Unit>,
    pub(super) agent_is_dead: bool,
    /// Whether the machine is on.
    pub powered: bool,
    /// When the machine was last switched on.
    pub booted_at: Duration,
    pub(super) starts: u32,
}

impl Machine {
    /// Puts the keys of the CAs on this machine, so that kubeadm can renew certificates.
    pub fn add_ca_keys(&mut self) {
        for key in ["ca.key", "etcd/ca.key"] {
            self.disk.put(format!("{PKI}/{key}"), "a key", 0o600);
        }
    }

    /// The content of a certificate that is issued at the time `now`.
    pub(super) fn dated(&self, content: &str, now: Duration) -> String {
        if self.dates_certificates { format!("{content} at {}", now.as_millis()) } else { content.to_owned() }
    }

    /// When a certificate was issued. `None` if it has no date.
    pub fn issued_at(certificate: &[u8]) -> Option<Duration> {
        str::from_utf8(certificate).ok()?.rsplit_once(" at ")?.1.parse().ok().map(Duration::from_millis)
    }

    /// The certificate that a component would serve if it started now.
    pub(super) fn certificate(&self, component: &str) -> Vec<u8> {
        let name = if component == "etcd" { "etcd/server.crt" } else { "apiserver.crt" };
        self.disk.read(format!("{PKI}/{name}").as_str().into()).unwrap_or_default().to_vec()
    }

    /// The key that kubeadm writes with this certificate.
    pub fn key_of(certificate: &str) -> String {
        format!("the key of {certificate}")
    }

    /// What a static pod's container would log before it exits, if it cannot start.
    pub(super) fn error_at_start(&self, component: &str, image: &str) -> Option<String> {
        let name = match component {
            _ if self.torn_images.contains(image) => return Some("bus error".to_owned()),
            "etcd" => "etcd/server",
            "kube-apiserver" => "apiserver",
            _ => return None,
        };
        let paths = ["crt", "key"].map(|kind| Utf8PathBuf::from(format!("{PKI}/{name}.{kind}")));
        let [certificate, key] =
            paths.each_ref().map(|path| self.disk.read(path).map(String::from_utf8_lossy));
        // What tests and people write is taken to be valid.
        let is_suspect = paths.iter().any(|path| self.is_torn(path) || self.disk.read(path) == Some(b""));
        (is_suspect
            && certificate.zip(key).is_none_or(|(certificate, key)| key != Self::key_of(&certificate)))
        .then(|| format!("cannot load {PKI}/{name}.key"))
    }

    /// The version of a package's unpacked files.
    pub fn unpacked(&self, package: &str) -> Option<KubernetesVersion> {
        version_of_package(&self.packages.get(package)?.version)
    }

    /// Gives each Kubernetes minor version its own package repository. The machine's package
    /// sources then name the repository of the installed minor version.
    pub fn split_repositories(&mut self) {
        let Some(version) = self.unpacked("kubeadm") else { return };
        let source = format!("deb https://pkgs.k8s.io/core:/stable:/v1.{}/deb/ /\n", version.minor);
        self.disk.put(SOURCES, source, 0o644);
        self.listed = [version.minor].into();
    }

    /// Reads the package lists of the configured repositories.
    pub(super) fn read_lists(&mut self) {
        if let Some(minor) = self.minor_of_sources() {
            self.listed.insert(minor);
        }
    }

    /// Returns true if the package manager can find the packages of `version`. If each minor
    /// version has its own repository, the repository for `version` must be configured, and its
    /// package lists must be downloaded.
    pub(super) fn leads_to(&self, version: KubernetesVersion) -> bool {
        self.minor_of_sources().is_none_or(|minor| minor == version.minor && self.listed.contains(&minor))
    }

    /// The Kubernetes minor version in the repository URL of the node's package sources. `None` if
    /// one repository has all minor versions.
    fn minor_of_sources(&self) -> Option<u16> {
        let sources = String::from_utf8_lossy(self.disk.read(Utf8Path::new(SOURCES))?).into_owned();
        sources.split("/v1.").nth(1)?.split('/').next()?.parse().ok()
    }

    /// The manifest of a component.
    pub fn manifest(&self, component: &str) -> Option<&[u8]> {
        self.disk.read(&manifest::path(component))
    }

    /// Returns the container that the running kubelet would start for a static pod. `None` if the
    /// pod's manifest is missing or incomplete, or if the kubelet is not running.
    pub(super) fn container(&self, component: &str, created: Duration) -> Option<Container> {
        let manifest = self.manifest(component)?;
        let image = image_of(std::str::from_utf8(manifest).ok()?)?.to_owned();
        let minor = self.kubelet?.version.minor;
        Some(Container {
            image,
            manifest: manifest.to_owned(),
            certificate: self.certificate(component),
            created,
            minor,
            pending_until: Duration::ZERO,
        })
    }

    /// Whether a static pod runs with its current manifest.
    pub(super) fn runs(&self, component: &str) -> bool {
        let running = self.containers.get(component).map(|container| container.manifest.as_slice());
        running.is_some() && running == self.manifest(component)
    }

    /// Follows the symbolic link in a path, if there is one.
    pub(super) fn resolve(&self, path: &Utf8Path) -> Utf8PathBuf {
        let followed = |(link, to): (&Utf8PathBuf, &Utf8PathBuf)| {
            let below = path.strip_prefix(link).ok()?;
            Some(if below.as_str().is_empty() { to.clone() } else { to.join(below) })
        };
        self.links.iter().find_map(followed).unwrap_or_else(|| path.to_owned())
    }

    /// The free space of a path's file system.
    pub(super) fn space(&self, path: &Utf8Path) -> Space {
        let plenty = Space { free: 64 << 30, total: 128 << 30, device: 1 };
        self.resolve(path).ancestors().find_map(|above| self.mounts.get(above)).copied().unwrap_or(plenty)
    }

    /// Returns the components whose containers must restart. A container must restart if its
    /// manifest or the kubelet's minor version has changed.
    pub(super) fn out_of_date(&self) -> Vec<&'static str> {
        let differs = |component: &&str| {
            let running = self.containers.get(*component);
            let changed = running.map(|container| container.manifest.as_slice()) != self.manifest(component);
            let unknown = || {
                let kubelet = self.kubelet.filter(|kubelet| kubelet.has_looked);
                kubelet
                    .zip(running)
                    .is_some_and(|(kubelet, container)| container.minor != kubelet.version.minor)
            };
            (changed || unknown()) && !self.stuck.contains(*component)
        };
        STATIC_PODS.into_iter().filter(differs).collect()
    }

    /// The static pods that still run although their manifests are missing or incomplete. The
    /// kubelet will stop them. Each entry has the pod's component and the creation time of its
    /// container.
    pub(super) fn without_manifest(&self) -> Vec<(&'static str, Duration)> {
        let is_removed = |component: &&str| {
            self.kubelet.is_some()
                && !self.stuck.contains(*component)
                && self.container(component, Duration::ZERO).is_none()
        };
        let created = |component| Some((component, self.containers.get(component)?.created));
        STATIC_PODS.into_iter().filter(is_removed).filter_map(created).collect()
    }

    /// Returns true if `component` (the controller manager or the scheduler) is working on this
    /// machine at the time `at`. Both components exit when the machine's API server restarts, and
    /// the kubelet restarts them only after a delay.
    pub(super) fn works_at(&self, component: &str, at: Duration) -> bool {
        let created = |name: &str| self.containers.get(name).map(|container| container.created);
        created(component)
            .zip(created("kube-apiserver"))
            .is_some_and(|(own, api)| own > api || at >= api + BACK_OFF)
    }

    /// The static pods that the kubelet runs, with their uids. `None` if the kubelet is stopped.
    pub(super) fn wanted_static_pods(&self) -> Option<Vec<(&'static str, String)>> {
        let minor = self.kubelet?.version.minor;
        let wanted = |component: &'static str| {
            let uid = if self.stuck.contains(component) {
                self.containers.get(component)?.pod_uid()
            } else {
                pod_uid(self.manifest(component)?, minor)
            };
            Some((component, uid))
        };
        Some(STATIC_PODS.into_iter().filter_map(wanted).collect())
    }

    /// Writes the files that every system has.
    pub(super) fn install_system(&mut self) {
        let disk = &mut self.disk;
        for folder in ["/run", "/var/cache/apt/archives", "/usr/bin"] {
            disk.make_folder(folder.into(), 0o755);
        }
        for (path, content) in manifest::KUBELET_UNIT {
            disk.put(path, content, 0o644);
        }
        disk.put("/proc/swaps", "Filename Type Size Used Priority\n", 0o444);
        disk.put("/proc/meminfo", "MemTotal:       16777216 kB\n", 0o444);
        disk.put("/sys/devices/system/cpu/online", "0-3\n", 0o444);
        disk.put("/sys/fs/cgroup/cgroup.controllers", "cpu memory\n", 0o444);
    }

    /// Sets a new boot id.
    pub(super) fn boot(&mut self) {
        let id = format!("{}-{}\n", self.name, self.starts);
        self.disk.put("/proc/sys/kernel/random/boot_id", id, 0o444);
        self.disk.remove(REBOOT_REQUIRED.into());
        self.runtime.restart();
        self.reboots = false;
    }

    pub(super) fn start_kubelet(&mut self, now: Duration) {
        let version = self.unpacked("kubelet");
        self.starts += 1;
        self.backing_off.clear();
        self.kubelet = version.map(|version| Kubelet {
            pid: 1000 + self.starts,
            started: now,
            version,
            has_looked: false,
        });
    }
}
