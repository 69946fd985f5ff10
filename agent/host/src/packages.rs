//! Downloads and installs kubeadm, kubelet and kubectl.

use std::collections::BTreeMap;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_proto::argv::Argv;
use liftlock_proto::packages::PackageSource;
use liftlock_proto::version::KubernetesVersion;

use crate::lease::Permit;
use crate::{HostResult, Lines};

/// What went wrong when this agent process last refreshed the package lists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RefreshErrors {
    /// Why the package manager failed. A lock that another process holds does not count.
    pub lists: Option<String>,
    /// Why the search for repositories of later minor versions ended.
    pub next_minor: Option<String>,
}

/// Downloads and installs kubeadm, kubelet and kubectl, and reports their versions.
#[async_trait]
pub trait Packages: Send + Sync {
    /// The installed version of each package: `kubeadm` → `1.19.7-00`. Omits packages that are half
    /// installed, or whose files a power cut has damaged.
    async fn installed(&self) -> HostResult<BTreeMap<String, String>>;
    /// Like [`Self::installed`], but with the packages whose installation is unfinished.
    async fn present(&self) -> HostResult<BTreeMap<String, String>>;
    /// The Kubernetes versions for which the repositories offer kubeadm, kubelet and kubectl,
    /// oldest first. If each minor version has its own repository, this method also searches the
    /// repositories of later minor versions.
    async fn offered(&self) -> HostResult<Vec<KubernetesVersion>>;
    /// Whether the node's current package sources offer this version of kubeadm, kubelet and
    /// kubectl, or the node has kept it.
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
    /// The errors of the last [`Self::refresh`].
    fn refresh_errors(&self) -> RefreshErrors {
        RefreshErrors::default()
    }
    /// Downloads the packages of kubeadm, kubelet and kubectl without installing them. Also keeps
    /// the files of older installed ones, for a rollback or an undo.
    async fn download(&self, version: KubernetesVersion, lines: &dyn Lines) -> HostResult<()>;
    /// Returns the container images that kubeadm needs for `version`. To get this list, the method
    /// runs the installed kubeadm if it has this version, and otherwise the downloaded one.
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
    /// Syncs the installations of an earlier agent process. The methods that install sync their own.
    async fn make_durable(&self) -> HostResult<()>;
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
    /// The command that unpacks a downloaded package, so that its program is `into/usr/bin/NAME`.
    async fn unpack_command(
        &self,
        name: &str,
        version: KubernetesVersion,
        into: &Utf8Path,
    ) -> HostResult<Argv>;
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
