//! The protection classes, and the paths that are protected by default.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The condition that a protected path must satisfy after an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    /// Identity, configuration or data that must stay exactly the same.
    Sealed,
    /// The protection class for /etc/kubernetes. kubeadm may change its own files in this folder.
    /// All other files must stay exactly the same.
    Managed,
    /// The class for a path whose content changes during normal operation.
    ///
    /// If the path is a folder, an upgrade must not replace the folder or move it to another mount.
    /// The agent never reads the folder's content. If the path is a log file, the only allowed
    /// change is appending to the file.
    Live,
    /// The class for a path that is exempt from protection. The agent ignores changes to this path,
    /// even though it lies inside a protected folder.
    Except,
}

/// The folder with kubeadm's files.
pub const KUBERNETES: &str = "/etc/kubernetes";

/// The folder with the files of the network plug-in.
pub const CNI: &str = "/etc/cni";

/// The folder for logs. The agent treats a file of the class `live` as a log if the file is below
/// this folder.
pub const LOGS: &str = "/var/log";

/// The paths that are protected by default. The list comes from Jelastic, a hosting platform.
/// Jelastic's Kubernetes distribution keeps these paths when it replaces a node. Liftlock adds the
/// equivalent paths for containerd and for Debian's kubelet package. Paths that do not exist on a
/// node are ignored. Some files in /root are not protected, because they change when someone logs
/// in as root.
pub const DEFAULTS: [(&str, Class); 27] = [
    ("/data", Class::Live),
    (CNI, Class::Sealed),
    ("/etc/default/kubelet", Class::Sealed),
    (KUBERNETES, Class::Managed),
    ("/etc/machine-id", Class::Sealed),
    ("/etc/sysconfig/iptables", Class::Sealed),
    ("/etc/sysconfig/kubelet", Class::Sealed),
    ("/root", Class::Sealed),
    ("/root/.bash_history", Class::Except),
    ("/root/.cache", Class::Except),
    ("/root/.kube/cache", Class::Except),
    ("/root/.lesshst", Class::Except),
    ("/root/.viminfo", Class::Except),
    ("/root/.zsh_history", Class::Except),
    ("/var/lib/cni", Class::Live),
    ("/var/lib/containerd", Class::Live),
    ("/var/lib/docker", Class::Live),
    ("/var/lib/etcd", Class::Live),
    ("/var/lib/kubelet", Class::Live),
    ("/var/lib/weave", Class::Live),
    ("/var/log/containers", Class::Live),
    ("/var/log/kubeadm-init.log", Class::Live),
    ("/var/log/kubeadm-join-error.log", Class::Live),
    ("/var/log/kubeadm-join.log", Class::Live),
    ("/var/log/kubernetes", Class::Live),
    ("/var/log/pods", Class::Live),
    // This folder is not protected, because it contains kubeadm's leftover files and Liftlock's
    // backups.
    ("/etc/kubernetes/tmp", Class::Except),
];

impl Class {
    /// Whether the agent checks paths of this class for changed content. True for the classes
    /// `sealed` and `managed`.
    pub fn is_compared(self) -> bool {
        matches!(self, Self::Sealed | Self::Managed)
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sealed => "sealed",
            Self::Managed => "managed",
            Self::Live => "live",
            Self::Except => "except",
        })
    }
}
