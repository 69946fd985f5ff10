//! The paths of a node's folders and files.

use camino::{Utf8Path, Utf8PathBuf};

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
