//! A stand-in node: a folder that looks like the root file system of a node. Helper files for the
//! stand-in programs are stored next to this folder, not in it.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_model::rules::Action;
use liftlock_model::rules::membership::{KUBELET_CONF, Newcomer, PKI};
use liftlock_model::rules::upgrade::certificates;
use liftlock_proto::argv::KUBERNETES_PACKAGES;
use serde::{Deserialize, Serialize};

use crate::manifest::{self, Node};
use crate::packages::{Dpkg, LISTS, Package, Repository};
use crate::pki::{Authority, write_secret};
use crate::release::Release;

/// The character that replaces each slash when an image's name is used as a file name. No image
/// name contains this character.
const SLASH: &str = "!";

/// The programs that a stand-in node has.
pub const PROGRAMS: [&str; 13] = [
    "kubeadm",
    "kubelet",
    "apt-get",
    "apt-cache",
    "apt-mark",
    "dpkg",
    "dpkg-query",
    "dpkg-deb",
    "ctr",
    "systemctl",
    "systemd-run",
    "journalctl",
    "etcdctl",
];

/// The command that replaces a node's system.
pub const REPLACE: &str = "/usr/local/sbin/replace-system";

/// The folder whose content survives the replacement of a node's operating system.
pub const PERSISTENT: &str = "/mnt/persistent";

/// The environment variable that gives a stand-in program the root folder of its node.
pub const ROOT_VARIABLE: &str = "LIFTLOCK_ROOT";

/// A node's name, addresses and role. The stand-in programs read these values from a file next to
/// the node's root folder.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeFacts {
    /// The Kubernetes Node's name.
    pub name: String,
    /// The node's address, in 127.0.0.0/8.
    pub address: Ipv4Addr,
    /// The address of the load balancer in front of the API servers. Kubeconfigs point to this
    /// address.
    pub load_balancer: Ipv4Addr,
    /// Whether the node runs static control-plane pods and etcd.
    pub control_plane: bool,
    /// The folder that apt-get reads its packages from.
    pub repository: Utf8PathBuf,
    /// How long operations take.
    pub delays: Delays,
}

impl NodeFacts {
    /// The node's name and address.
    pub fn node(&self) -> Node {
        Node { name: self.name.clone(), address: self.address.to_string() }
    }
}

/// How long operations take in a stand-in cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delays {
    /// How long a container takes to start after its manifest has changed. A pod takes the same
    /// time to become ready after it is bound to a node.
    pub container_start: Duration,
    /// The time from the eviction of a pod until the pod has ended.
    pub pod_grace: Duration,
    /// The pause between two stages of kubeadm or of the package manager.
    pub stage: Duration,
}

impl Default for Delays {
    fn default() -> Self {
        Self::paced(1.0)
    }
}

impl Delays {
    /// Returns the usual duration of each operation, multiplied by `factor`.
    pub fn paced(factor: f64) -> Self {
        Self {
            container_start: Duration::from_millis(60).mul_f64(factor),
            pod_grace: Duration::from_millis(60).mul_f64(factor),
            stage: Duration::from_millis(10).mul_f64(factor),
        }
    }
}

/// A stand-in node's folder.
#[derive(Debug, Clone)]
pub struct NodeTree {
    dir: Utf8PathBuf,
}

impl NodeTree {
    /// Returns the stand-in node whose files are in the folder `dir`.
    pub fn new(dir: impl Into<Utf8PathBuf>) -> Self {
        Self { dir: dir.into() }
    }

    /// Returns the node whose root file system is the folder `root`.
    pub fn of_root(root: &Utf8Path) -> Result<Self> {
        Ok(Self::new(root.parent().with_context(|| format!("{root} is not a stand-in node's root"))?))
    }

    /// The folder that is the node's `/`.
    pub fn root(&self) -> Utf8PathBuf {
        self.dir.join("root")
    }

    /// The path of a file in this node's folder. `path` is the absolute path that the file has on a
    /// real node.
    pub fn at(&self, path: &str) -> Utf8PathBuf {
        self.root().join(path.trim_start_matches('/'))
    }

    /// The folder with the faults that a test has set up for this node.
    pub fn faults(&self) -> Utf8PathBuf {
        self.dir.join("faults")
    }

    /// The PID file of the node's liftlock-agent. Stand-in programs use it to kill the agent.
    pub fn agent_pid(&self) -> Utf8PathBuf {
        self.dir.join("agent.pid")
    }

    /// The folder with the node's programs.
    pub fn programs(&self) -> Utf8PathBuf {
        self.at("/usr/bin")
    }

    /// A link to the log of the node's liftlock-agent. `journalctl` prints this log.
    pub fn agent_log(&self) -> Utf8PathBuf {
        self.dir.join("agent.log")
    }

    /// The state folder of the node's liftlock-agent.
    pub fn agent_state(&self) -> Utf8PathBuf {
        self.at("/var/lib/liftlock")
    }

    /// The socket of the stand-in systemd.
    pub fn systemd_socket(&self) -> Utf8PathBuf {
        self.at("/run/systemd/private")
    }

    /// The socket of the stand-in container runtime.
    pub fn runtime_socket(&self) -> Utf8PathBuf {
        self.at("/run/containerd/containerd.sock")
    }

    /// Reads the node's name, addresses and role.
    pub fn facts(&self) -> Result<NodeFacts> {
        let path = self.dir.join("node.json");
        let text = fs::read(&path).with_context(|| format!("cannot read {path}"))?;
        serde_json::from_slice(&text).with_context(|| format!("{path} cannot be parsed"))
    }

    /// A static pod's manifest.
    pub fn manifest(&self, component: &str) -> Utf8PathBuf {
        self.at(manifest::path(component).as_str())
    }

    /// The images that the container runtime has. Each image is stored as a separate file, so that
    /// parallel pulls do not interfere with each other.
    pub fn images(&self) -> Vec<String> {
        let entries = fs::read_dir(self.image_folder()).into_iter().flatten().flatten();
        let mut images: Vec<String> =
            entries.map(|entry| entry.file_name().to_string_lossy().replace(SLASH, "/")).collect();
        images.sort();
        images
    }

    /// Adds an image to the node's container runtime.
    pub fn add_image(&self, image: &str) -> Result<()> {
        let folder = self.image_folder();
        fs::create_dir_all(&folder)?;
        Ok(fs::write(folder.join(image.replace('/', SLASH)), "")?)
    }

    fn image_folder(&self) -> Utf8PathBuf {
        self.at("/var/lib/containerd/images")
    }

    /// Creates the files of a machine that has not joined the cluster. The Kubernetes packages of
    /// `release` are installed on the machine.
    pub(crate) fn create(&self, program: &Utf8Path, facts: &NodeFacts, release: Release) -> Result<()> {
        self.lay_system(program)?;
        for folder in [
            "/etc/kubernetes",
            "/run/systemd",
            "/run/containerd",
            "/var/lib/containerd",
            "/var/lib/kubelet/pki",
            "/var/lib/liftlock",
        ] {
            fs::create_dir_all(self.at(folder))?;
        }
        fs::create_dir_all(self.at(PERSISTENT).join("liftlock"))?;
        for folder in ["/var/lib/liftlock", "/var/lib/kubelet"] {
            fs::set_permissions(self.at(folder), fs::Permissions::from_mode(0o700))?;
        }
        fs::create_dir_all(self.faults())?;
        fs::write(self.dir.join("node.json"), serde_json::to_vec_pretty(facts)?)?;
        fs::write(self.at("/etc/hostname"), format!("{}\n", facts.name))?;
        fs::write(self.at("/etc/machine-id"), format!("{:032x}\n", u32::from(facts.address)))?;
        for component in ["kube-proxy", "pause"] {
            self.add_image(&release.image(component, release.registry()))?;
        }
        let version = release.package_version();
        self.install(&version)?;
        let mut lists = Repository::read(&facts.repository)?;
        lists.packages.retain(|(_, offered)| *offered == version);
        lists.write_index(&self.at(LISTS))
    }

    /// Installs the Kubernetes packages and puts them on hold.
    pub(crate) fn install(&self, version: &str) -> Result<()> {
        let mut dpkg = Dpkg::default();
        for name in KUBERNETES_PACKAGES {
            self.unpack(name, version)?;
            dpkg.set(Package { held: true, ..Package::installed(name, version) });
        }
        dpkg.write(self)
    }

    /// Creates the files that a node has after `kubeadm init` or `kubeadm join`.
    pub(crate) fn join(&self, facts: &NodeFacts, newcomer: &Newcomer) -> Result<()> {
        newcomer.join().iter().try_for_each(|action| self.apply(facts, action))
    }

    /// The folder with the cluster's certificate authorities. They sign the kubelet's certificate
    /// when a machine joins the cluster.
    pub(crate) fn authorities(&self) -> Result<Utf8PathBuf> {
        let nodes = self.dir.parent().and_then(Utf8Path::parent);
        Ok(nodes.with_context(|| format!("{} is in no stand-in cluster", self.dir))?.join("authorities"))
    }

    /// Creates the files in `/proc` and `/sys` that describe a machine with cgroup v2, four CPUs,
    /// 16 GiB of memory and no swap.
    fn create_kernel(&self) -> Result<()> {
        for (folder, file, content) in [
            ("/proc", "swaps", "Filename\t\t\t\tType\t\tSize\t\tUsed\t\tPriority\n"),
            (
                "/proc",
                "meminfo",
                "MemTotal:       16777216 kB\nMemFree:        15728640 kB\nMemAvailable:   15728640 kB\n",
            ),
            ("/sys/devices/system/cpu", "online", "0-3\n"),
            ("/sys/fs/cgroup", "cgroup.controllers", "cpuset cpu io memory hugetlb pids\n"),
        ] {
            fs::create_dir_all(self.at(folder))?;
            fs::write(self.at(folder).join(file), content)?;
        }
        Ok(())
    }

    /// Creates the basic operating system files. A machine has these files even before it becomes a
    /// node.
    pub(crate) fn lay_system(&self, program: &Utf8Path) -> Result<()> {
        for folder in [
            "/etc",
            "/usr/bin",
            "/usr/lib/standin",
            "/usr/lib/systemd/system/kubelet.service.d",
            "/usr/local/sbin",
            "/var/cache/apt/archives/partial",
            "/var/lib/dpkg",
            "/etc/apt",
        ] {
            fs::create_dir_all(self.at(folder))?;
        }
        for name in PROGRAMS {
            std::os::unix::fs::symlink(program, self.programs().join(name))?;
        }
        std::os::unix::fs::symlink(program, self.at(REPLACE))?;
        for (path, content) in liftlock_model::rules::manifest::KUBELET_UNIT {
            fs::write(self.at(path), content)?;
        }
        self.create_kernel()
    }

    /// Installs a package's files.
    pub(crate) fn unpack(&self, package: &str, package_version: &str) -> Result<()> {
        write_whole(&self.at(&format!("/usr/lib/standin/{package}")), &format!("{package_version}\n"))
    }

    /// Carries out a kubeadm action that affects only this node's files.
    pub(crate) fn apply(&self, facts: &NodeFacts, action: &Action) -> Result<()> {
        let at = |path: &Utf8Path| self.at(path.as_str());
        let make_folder = |path| fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        match action {
            Action::MakeFolder(path) => make_folder(at(path))?,
            Action::WriteFile(path, content) => {
                make_folder(at(path).with_file_name(""))?;
                write_secret(&at(path), content)?;
            }
            Action::Copy(from, to) => copy(&at(from), &at(to))?,
            Action::Remove(path) => _ = fs::remove_file(at(path)),
            Action::KeepManifests(folder) => fs::remove_dir_all(at(folder))?,
            Action::Empty(folder) => {
                for entry in fs::read_dir(at(folder)).into_iter().flatten() {
                    let path = entry?.path();
                    if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
                }
            }
            Action::WriteAuthority(path) if facts.control_plane => {
                copy(&self.authorities()?, &at(path).with_file_name(""))?;
            }
            Action::WriteAuthority(path) => {
                make_folder(at(path).with_file_name(""))?;
                fs::copy(self.authorities()?.join("ca.crt"), at(path))?;
            }
            Action::IssueCertificates(component) => {
                for certificate in certificates(component) {
                    self.issue_certificate(facts, certificate)?;
                }
            }
            Action::AwaitCredentials => self.issue_kubelet_credentials(facts)?,
            _ => {}
        }
        Ok(())
    }

    /// Creates the kubeconfig of the node's kubelet. The kubeconfig refers to a certificate in a
    /// separate file.
    fn issue_kubelet_credentials(&self, facts: &NodeFacts) -> Result<()> {
        let authority = Authority::load(&self.authorities()?, "ca")?;
        let kubelet = authority.issue(&format!("system:node:{}", facts.name), "system:nodes", &[])?;
        let pki = self.at("/var/lib/kubelet/pki");
        fs::create_dir_all(&pki)?;
        let dated = "kubelet-client-2026-01-01-00-00-00.pem";
        write_secret(&pki.join(dated), &format!("{}{}", kubelet.certificate, kubelet.key))?;
        std::os::unix::fs::symlink(dated, pki.join("kubelet-client-current.pem"))?;
        // A real kubeconfig names /var/lib/kubelet/pki/…. Here the path is relative to the
        // kubeconfig, so that it stays inside this node's folder.
        let current = "../../var/lib/kubelet/pki/kubelet-client-current.pem";
        let user = format!("client-certificate: {current}\n    client-key: {current}");
        // The kubelet of a control plane connects to the API server on its own node, as with
        // kubeadm's feature gate ControlPlaneKubeletLocalMode. If it used the load balancer, it
        // could reach an API server whose version is older than the kubelet's.
        let server = if facts.control_plane { facts.address } else { facts.load_balancer };
        write_secret(&self.at(KUBELET_CONF), &kubeconfig(server, &authority, "default-auth", &user))
    }

    /// Renews one certificate or kubeconfig of a control plane. A certificate authority on the node
    /// signs the new certificate.
    fn issue_certificate(&self, facts: &NodeFacts, certificate: &str) -> Result<()> {
        let (authority, user, group) = match certificate {
            "apiserver" => ("ca", "kube-apiserver", ""),
            "apiserver-kubelet-client" => ("ca", "kube-apiserver-kubelet-client", "system:masters"),
            "front-proxy-client" => ("front-proxy-ca", "front-proxy-client", ""),
            "apiserver-etcd-client" => ("etcd/ca", "kube-apiserver-etcd-client", "system:masters"),
            "etcd-healthcheck-client" => ("etcd/ca", "kube-etcd-healthcheck-client", "system:masters"),
            "etcd-server" | "etcd-peer" => ("etcd/ca", facts.name.as_str(), ""),
            "admin.conf" => ("ca", "kubernetes-admin", "system:masters"),
            "controller-manager.conf" => ("ca", "system:kube-controller-manager", ""),
            _ => ("ca", "system:kube-scheduler", ""),
        };
        let pki = self.at(PKI);
        let authority = Authority::load(&pki, authority)?;
        if Utf8Path::new(certificate).extension() == Some("conf") {
            let kubeconfig = user_kubeconfig(facts.load_balancer, &authority, user, group)?;
            return write_secret(&self.at("/etc/kubernetes").join(certificate), &kubeconfig);
        }
        let names = ["127.0.0.1", "localhost", &facts.name].map(str::to_owned).into_iter();
        let names = names.chain([facts.address, facts.load_balancer].map(|address| address.to_string()));
        let file = certificate.strip_prefix("etcd-").map(|name| format!("etcd/{name}"));
        let identity = authority.issue(user, group, &names.collect::<Vec<_>>())?;
        identity.write(&pki, file.as_deref().unwrap_or(certificate))
    }
}

/// Copies a file, or a folder with its contents, as kubeadm does.
fn copy(from: &Utf8Path, to: &Utf8Path) -> Result<()> {
    if !from.is_dir() {
        return Ok(fs::copy(from, to).map(drop)?);
    }
    fs::create_dir_all(to)?;
    fs::set_permissions(to, fs::Permissions::from_mode(0o700))?;
    for entry in from.read_dir_utf8()? {
        let entry = entry?;
        copy(entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

/// Creates a kubeconfig with embedded certificates for the user `name`, who is a member of `group`.
pub(crate) fn user_kubeconfig(
    server: Ipv4Addr,
    authority: &Authority,
    name: &str,
    group: &str,
) -> Result<String> {
    let identity = authority.issue(name, group, &[])?;
    let user = format!(
        "client-certificate-data: {}\n    client-key-data: {}",
        base64(&identity.certificate),
        base64(&identity.key)
    );
    Ok(kubeconfig(server, authority, name, &user))
}

fn kubeconfig(server: Ipv4Addr, authority: &Authority, user: &str, credentials: &str) -> String {
    format!(
        "apiVersion: v1\nclusters:\n- cluster:\n    certificate-authority-data: {}\n    server: https://{server}:6443\n  \
         name: kubernetes\ncontexts:\n- context:\n    cluster: kubernetes\n    user: {user}\n  name: default-context\n\
         current-context: default-context\nkind: Config\npreferences: {{}}\nusers:\n- name: {user}\n  user:\n    \
         {credentials}\n",
        base64(&authority.certificate)
    )
}

/// Encodes `text` in Base64, the encoding that Kubernetes uses for bytes in JSON and YAML.
fn base64(text: &str) -> String {
    let bytes = k8s_openapi::ByteString(text.as_bytes().to_vec());
    serde_json::to_value(bytes).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

/// Writes a file so that readers see either the old or the new content, never a part.
pub(crate) fn write_whole(path: &Utf8Path, content: &str) -> Result<()> {
    static WRITTEN: AtomicU64 = AtomicU64::new(0);
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let number = WRITTEN.fetch_add(1, Ordering::Relaxed);
    let half = Utf8PathBuf::from(format!("{path}.half-{}-{number}", std::process::id()));
    fs::write(&half, content).with_context(|| format!("cannot write {half}"))?;
    fs::rename(&half, path).with_context(|| format!("cannot put {path} in place"))
}
