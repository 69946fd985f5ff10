//! Simulates `kubeadm join` and `kubeadm reset`. The simulation is based on real runs, which are
//! recorded in `tests/fixtures/real/membership`.

use camino::Utf8PathBuf;

use super::Action;
use super::manifest::{self, INSTANCE_CONFIG, KUBELET_CONFIG, KUBELET_FLAGS, MANIFESTS, Node};
use super::release::{Release, STATIC_PODS};

/// The folder of the certificates.
pub const PKI: &str = "/etc/kubernetes/pki";

/// The default path of the cluster's CA certificate.
pub const AUTHORITY: &str = "/etc/kubernetes/pki/ca.crt";

/// The file with the kubelet's credentials. Without this file, the kubelet starts no pods.
pub const KUBELET_CONF: &str = "/etc/kubernetes/kubelet.conf";

const BOOTSTRAP_CONF: &str = "/etc/kubernetes/bootstrap-kubelet.conf";

/// The folder with etcd's data.
pub const ETCD_DATA: &str = "/var/lib/etcd";

/// A machine that becomes a node of a cluster.
#[derive(Debug, Clone)]
pub struct Newcomer {
    /// The name and the address of the new node.
    pub node: Node,
    /// Whether the machine becomes a control plane.
    pub control_plane: bool,
    /// The release that the cluster runs.
    pub release: Release,
    /// `ClusterConfiguration` in kubeadm-config.
    pub configuration: String,
    /// The kubelet configuration that is stored in the cluster's `ConfigMap`.
    pub kubelet_config: String,
    /// The members of etcd. If the machine joins as a control plane, the list includes the
    /// machine's new member.
    pub members: Vec<Node>,
    /// The path to which kubeadm writes the cluster's CA.
    pub authority: Utf8PathBuf,
}

impl Newcomer {
    /// Returns the error that the preflight checks of `kubeadm join` would report, if any. The
    /// callback `has` returns true for an existing file or a non-empty folder. See
    /// `RunJoinNodeChecks` in `cmd/kubeadm/app/preflight/checks.go`.
    pub fn refusal(&self, has: impl Fn(&str) -> bool) -> Option<String> {
        let files = [KUBELET_CONF, BOOTSTRAP_CONF, self.authority.as_str()];
        let files = files.iter().take(if self.control_plane { 2 } else { 3 });
        let folders = [MANIFESTS, ETCD_DATA].into_iter().take(if self.control_plane { 2 } else { 1 });
        let folders = folders.map(|path| ("DirAvailable", path, "is not empty"));
        let files = files.map(|path| ("FileAvailable", *path, "already exists"));
        let errors: Vec<String> = folders
            .chain(files)
            .filter(|(_, path, _)| has(path))
            .map(|(check, path, why)| format!("\t[ERROR {check}-{}]: {path} {why}", path.replace('/', "-")))
            .collect();
        (!errors.is_empty())
            .then(|| format!("[preflight] Some fatal errors occurred:\n{}", errors.join("\n")))
    }

    /// The actions that `kubeadm join` takes after its preflight checks.
    pub fn join(&self) -> Vec<Action> {
        let say = |line: &str| Action::Say(line.to_owned());
        let write = |path: &str, content: &str| Action::WriteFile(path.into(), content.to_owned());
        let image = |component: &str| manifest::image(component, self.release, &self.configuration);
        let manifest = |component: &str| {
            let (image, configuration) = (image(component), &self.configuration);
            let content = manifest::render(component, &image, &self.node, &self.members, configuration);
            Action::WriteFile(manifest::path(component), content)
        };
        let mut actions = vec![
            say("[preflight] Running pre-flight checks"),
            say("[preflight] Reading configuration from the cluster..."),
            Action::WriteAuthority(self.authority.clone()),
        ];
        if self.control_plane {
            actions.extend(STATIC_PODS.into_iter().chain(["admin"]).map(Action::IssueCertificates));
            actions.extend(STATIC_PODS.into_iter().skip(1).map(manifest));
        }
        if self.release.has_instance_config() {
            actions.push(write(INSTANCE_CONFIG, &manifest::instance_config()));
        }
        actions.extend([
            write(BOOTSTRAP_CONF, "a token"),
            write(KUBELET_CONFIG, &self.kubelet_config),
            write(KUBELET_FLAGS, &manifest::kubelet_flags(self.release)),
            say("[kubelet-start] Starting the kubelet"),
            Action::RestartKubelet,
            say("[kubelet-start] Waiting for the kubelet to perform the TLS Bootstrap..."),
            Action::AwaitCredentials,
            Action::Remove(BOOTSTRAP_CONF.into()),
        ]);
        if self.control_plane {
            actions.extend([
                Action::AddMember,
                say("[etcd] Announced new etcd member joining to the existing etcd cluster"),
                write(&format!("{ETCD_DATA}/member/snap/db"), "data"),
                write(&format!("{ETCD_DATA}/member/wal/0000000000000000-0000000000000000.wal"), "log"),
                manifest("etcd"),
                Action::AwaitStaticPod("etcd"),
            ]);
        }
        actions.push(Action::AwaitNode { control_plane: self.control_plane });
        actions.push(say(if self.control_plane {
            "This node has joined the cluster and a new control plane instance was created:"
        } else {
            "This node has joined the cluster:"
        }));
        actions
    }
}

/// The actions of `kubeadm reset`. Like kubeadm's functions `CleanDir` and `resetConfigDir`, the
/// simulated command empties folders but does not remove them.
pub fn reset(is_member: bool) -> Vec<Action> {
    let say = |line: &str| Action::Say(line.to_owned());
    let mut actions = vec![say("[preflight] Running pre-flight checks")];
    actions.extend(is_member.then_some(Action::RemoveMember));
    actions.extend([
        say("[reset] Stopping the kubelet service"),
        Action::StopKubelet,
        Action::StopContainers,
    ]);
    actions.extend([MANIFESTS, PKI].map(|folder| Action::Empty(folder.into())));
    let confs = ["admin", "kubelet", "bootstrap-kubelet", "controller-manager", "scheduler"];
    actions.extend(confs.map(|conf| Action::Remove(format!("/etc/kubernetes/{conf}.conf").into())));
    actions.extend([ETCD_DATA, "/var/lib/kubelet"].map(|folder| Action::Empty(folder.into())));
    actions.push(say(
        "The reset process does not clean CNI configuration. To do so, you must remove /etc/cni/net.d",
    ));
    actions
}
