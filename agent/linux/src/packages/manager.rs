//! The interface that all package managers implement. This file also defines `Machine`. The package
//! managers use it to access the node's files and to run commands.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    Bounds, Commands, Files, HostError, HostResult, Layout, Limits, Lines, RefreshErrors, Unsynced,
};
use liftlock_agent_node::packages::minor::{PerMinorSource, key_renewal, per_minor_sources};
use liftlock_agent_node::protect::kubeadm_files;
use liftlock_agent_node::protect::rules::{Program, Rules};
use liftlock_proto::argv::{self, Argv};
use liftlock_proto::packages::PackageManager;
use liftlock_proto::version::KubernetesVersion;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use super::caches::Turns;
use super::directory::Directory;
use super::locks::WaitingForLocks;
use super::output;
use crate::system::scratch::{Folder, Scratch};

/// The time limits for refreshing package lists, for downloads and for installations. They are long
/// enough for slow mirrors, and for the five minutes that apt waits for dpkg's lock.
pub(super) const REFRESH: Limits = Limits { time: Duration::from_mins(10), silence: Duration::from_mins(6) };
pub(super) const DOWNLOAD: Limits =
    Limits { time: Duration::from_mins(30), silence: Duration::from_mins(10) };
pub(super) const INSTALL: Limits = Limits { time: Duration::from_mins(20), silence: Duration::from_mins(10) };

/// apt's archive folder. Liftlock removes only packages of kubeadm, kubelet and kubectl there.
pub(super) const APT_ARCHIVES: &str = "/var/cache/apt/archives";
/// The time limit for queries.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_mins(1);

/// How many minor versions ahead the agent looks for package repositories, counted from the newest
/// version in the node's package sources. Kubernetes releases about three minor versions a year.
pub(super) const MAX_MINORS_AHEAD: u16 = 8;

/// The operations that differ between package managers. A method without a comment does the same as
/// the method of that name in [`Packages`][liftlock_agent_host::Packages].
///
/// By default, the methods that need a repository return an error. This default suits nodes whose
/// programs were installed without packages, because such nodes have no repositories.
#[async_trait]
pub(super) trait Manager: Send + Sync {
    /// The name by which the settings refer to this package manager.
    fn name(&self) -> PackageManager;
    /// The folder with packages, if the configuration names one.
    fn directory(&self) -> Option<&Directory>;
    /// Fails if Liftlock does not support the installed version of the package manager.
    async fn admit(&self) -> HostResult<()> {
        Ok(())
    }
    /// The installed version of each package. Leaves out packages that are not completely
    /// installed.
    async fn installed(&self) -> HostResult<BTreeMap<String, String>>;
    /// Also the packages that are not completely installed.
    async fn present(&self) -> HostResult<BTreeMap<String, String>> {
        self.installed().await
    }
    async fn held(&self) -> HostResult<Vec<String>> {
        Ok(Vec::new())
    }
    /// Returns the versions in the node's current package lists. Does not contact a repository.
    async fn known(&self) -> HostResult<Vec<KubernetesVersion>> {
        Err(no_directory())
    }
    /// Returns the available Kubernetes releases of later minor versions. Applies only to nodes
    /// that use a separate package repository for each minor version.
    async fn known_ahead(&self) -> HostResult<Vec<KubernetesVersion>> {
        Err(no_directory())
    }
    /// Updates the package lists. Also checks which newer minor versions of Kubernetes have a
    /// package repository.
    async fn refresh(&self, _: &dyn Lines) -> HostResult<()> {
        Err(no_directory())
    }
    async fn refresh_from(&self, _: &Permit, _: &[Utf8PathBuf], _: &dyn Lines) -> HostResult<()> {
        Ok(())
    }
    /// Downloads the kubeadm, kubelet and kubectl packages, or copies them from the configured
    /// package folder.
    async fn download(&self, version: KubernetesVersion, lines: &dyn Lines) -> HostResult<()>;
    /// Returns the path of a package file that was downloaded from a repository.
    async fn downloaded(&self, _package: &str, _: KubernetesVersion) -> HostResult<Utf8PathBuf> {
        Err(no_directory())
    }
    /// The command that unpacks the package of the program `name` without installing it.
    fn unpack_command(&self, name: &str, package: &Utf8Path, into: &Utf8Path) -> Argv;
    /// Unpacks the kubeadm package without installing it, and returns the path of the kubeadm
    /// binary.
    async fn unpack(&self, package: &Utf8Path, into: &Scratch) -> HostResult<Utf8PathBuf>;
    async fn repair(&self, _: &Permit, _: &dyn Lines) -> HostResult<()> {
        Ok(())
    }
    async fn install(&self, cx: &Change<'_>, names: &[&str], version: KubernetesVersion) -> HostResult<()>;
    /// Installs packages that are already downloaded. The default calls [`Self::install`], because
    /// apt finds the downloaded files in its cache.
    async fn install_downloaded(
        &self,
        cx: &Change<'_>,
        names: &[&str],
        version: KubernetesVersion,
    ) -> HostResult<()> {
        self.install(cx, names, version).await
    }
    async fn reinstall(&self, cx: &Change<'_>, packages: &[(String, String)]) -> HostResult<()>;
}

/// The arguments that every installation of packages needs: the permit to change the node, the
/// packages that are on hold, and a receiver for the command's output.
pub(super) struct Change<'a> {
    pub(super) permit: &'a Permit,
    /// The packages that must be set on hold again after the installation.
    pub(super) held: &'a [String],
    pub(super) lines: &'a dyn Lines,
    /// Whether the packages must be unpacked even if they count as installed.
    pub(super) again: bool,
}

/// Returns the error for a node on which kubeadm, kubelet and kubectl cannot be upgraded: they were
/// not installed from packages, and no folder with newer versions is configured.
pub(super) fn no_directory() -> HostError {
    HostError::Malformed {
        what: "cannot upgrade the Kubernetes binaries on this node".to_owned(),
        why: "they were not installed from packages, and no folder with newer versions is configured. \
              Hint: Set `directory = \"…\"` under [packages] in /etc/liftlock/agent.toml and restart \
              liftlock-agent"
            .to_owned(),
    }
}

/// What every package manager needs in order to access the node's files and run commands.
pub(super) struct Machine {
    pub(super) layout: Layout,
    pub(super) files: Arc<dyn Files>,
    /// Runs the commands that download or change packages. These commands wait if another process
    /// holds the package manager's lock.
    pub(super) commands: WaitingForLocks,
    /// Runs the commands that query the package manager. If another process holds the package
    /// manager's lock, these commands wait only briefly.
    asking: WaitingForLocks,
    /// A lock that the agent holds while it uses the scratch folder or the copies of package source
    /// files.
    pub(super) scratch: Mutex<()>,
    pub(super) filling: Turns,
    refresh_errors: std::sync::Mutex<RefreshErrors>,
}

impl Machine {
    pub(super) fn new(layout: Layout, files: Arc<dyn Files>, commands: Arc<dyn Commands>) -> Self {
        let asking = WaitingForLocks::for_queries(Arc::clone(&commands));
        let commands = WaitingForLocks::new(commands);
        Self {
            layout,
            files,
            commands,
            asking,
            scratch: Mutex::new(()),
            filling: Turns::default(),
            refresh_errors: std::sync::Mutex::default(),
        }
    }

    pub(super) fn unsynced<T: Serialize + DeserializeOwned + Send>(&self, name: &str) -> Unsynced<'_, T> {
        Unsynced::named(self.files.as_ref(), &self.layout, name)
    }

    pub(super) fn refresh_errors(&self) -> MutexGuard<'_, RefreshErrors> {
        self.refresh_errors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Describes a failed refresh, with the command that renews the repository's key if that helps.
    pub(super) async fn explain(&self, error: &HostError) -> String {
        let (error, sources) = (error.to_string(), self.per_minor_sources().await.unwrap_or_default());
        match key_renewal(&sources, &error) {
            Some(command) => format!("{error}. Hint: To renew the repository's key, run `{command}`"),
            None => error,
        }
    }

    pub(super) async fn ask(&self, argv: &Argv) -> HostResult<String> {
        self.asking.read(argv, QUERY_TIMEOUT).await
    }

    /// Runs a command that updates the package lists. This needs no lease.
    pub(super) async fn refresh(&self, unit: &str, argv: &Argv, lines: &dyn Lines) -> HostResult<()> {
        self.asking.run_undisturbing(unit, argv, REFRESH, lines).await
    }

    /// Runs a command that fetches the package lists for `minor`, a later minor version of
    /// Kubernetes. Returns false if the repository for that version does not answer.
    pub(super) async fn finds_minor(
        &self,
        minor: u16,
        unit: &str,
        argv: &Argv,
        lines: &dyn Lines,
    ) -> HostResult<bool> {
        match self.refresh(unit, argv, lines).await {
            Err(error) if error.is_command_failure() => {
                let why = format!(
                    "the agent cannot read the package repository for v1.{minor}, so it lists only older \
                     versions. Cause: {}",
                    self.explain(&error).await
                );
                lines.line(&why);
                self.refresh_errors().next_minor = Some(why);
                Ok(false)
            }
            refreshed => refreshed.map(|()| true),
        }
    }

    /// Returns the restrictions for the package manager during an installation. It may not write to
    /// protected paths of the class `sealed`, except for a few folders in which packages install
    /// configuration files.
    pub(super) async fn bounds(&self) -> HostResult<Bounds> {
        let rules = Rules::load_from(self.files.as_ref(), &self.layout).await?;
        let mut bounds = rules.bounds(Program::PackageManager, &self.layout, INSTALL);
        bounds.read_only.extend(kubeadm_files::others(self.files.as_ref(), &self.layout, &rules).await?);
        Ok(bounds)
    }

    /// Finds the node's package source files that point to a repository for a single Kubernetes
    /// minor version.
    pub(super) async fn per_minor_sources(&self) -> HostResult<Vec<PerMinorSource>> {
        per_minor_sources(self.files.as_ref(), &self.layout).await
    }

    /// Fills the folder `to` with package source files for another Kubernetes minor version.
    ///
    /// The folder `from` contains the original files. `edited` lists the files that change. This
    /// function writes their new content into `to`. If `all` is true, the function also creates a
    /// link to each unchanged file.
    pub(super) async fn copy_sources(
        &self,
        from: &str,
        edited: &[PerMinorSource],
        all: bool,
        to: &Folder,
    ) -> HostResult<()> {
        to.renew()?;
        let folder = self.layout.at(from);
        for name in self.files.list(&folder).await? {
            let path = folder.join(&name);
            match edited.iter().find(|file| file.path == path) {
                Some(file) => drop(to.write(&name, &file.content)?),
                None if all => to.link(&name, &path)?,
                None => {}
            }
        }
        Ok(())
    }

    /// The version that an installed program reports.
    pub(super) async fn version(&self, program: &str) -> HostResult<KubernetesVersion> {
        let argv = match program {
            "kubeadm" => argv::kubeadm_version(),
            "kubelet" => argv::kubelet_version(),
            _ => return output::kubectl_version(&self.ask(&argv::kubectl_version()).await?),
        };
        output::binary_version(program, &self.ask(&argv).await?)
    }
}
