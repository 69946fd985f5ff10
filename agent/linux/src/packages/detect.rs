//! Chooses the package manager of a node: the one in the agent's configuration, or else the one
//! that installed the current packages.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::clean;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    Commands, Files, HostError, HostResult, Kube, Layout, Lines, Packages, RefreshErrors, Trees,
};
use liftlock_proto::argv::{self, Argv, KUBERNETES_PACKAGES};
use liftlock_proto::packages::{PackageFormat, PackageManager, PackageSource};
use liftlock_proto::version::KubernetesVersion;
use serde::Deserialize;

use super::apt::Apt;
use super::caches::{Caches, Filling};
use super::directory::Directory;
use super::dnf::DNF;
use super::earlier::Earlier;
use super::image_configuration::image_configuration;
use super::installation::Installation;
use super::manager::{Change, Machine, Manager};
use super::output;
use super::plain::PlainFiles;
use super::rpm::Rpm;
use super::system::System;
use super::system::rpm_installer;
use super::zypper::ZYPPER;
use crate::system::scratch::{Runnable, Scratch};

/// `[packages]` in the agent's configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct PackageSettings {
    /// The package manager for kubeadm, kubelet and kubectl. The default is the package manager
    /// that installed these programs.
    pub manager: Option<PackageManager>,
    /// The absolute path of a folder on the node. The folder contains packages and images. If this
    /// is set, nothing is downloaded from a network.
    #[serde(deserialize_with = "absolute")]
    pub directory: Option<Utf8PathBuf>,
}

fn absolute<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Utf8PathBuf>, D::Error> {
    let path = String::deserialize(from)?;
    clean(&path).map(Some).map_err(serde::de::Error::custom)
}

/// Manages the packages of this node with the configured or detected package manager.
pub struct NodePackages {
    machine: Arc<Machine>,
    /// The Kubernetes client. It is needed to read the image repository from the cluster's
    /// configuration.
    kube: Arc<dyn Kube>,
    apt: Apt,
    dnf: Rpm,
    zypper: Rpm,
    plain: PlainFiles,
    /// The node's package manager, as set in the configuration. If the configuration names no
    /// package manager, this field stays empty until the agent has detected one.
    manager: OnceLock<PackageManager>,
}

impl NodePackages {
    /// Creates a client for each supported package manager, but does not yet detect which one the
    /// node uses. `path` lists the folders that are searched for programs.
    pub fn new(
        settings: &PackageSettings,
        layout: &Layout,
        files: &Arc<dyn Files>,
        commands: Arc<dyn Commands>,
        trees: &Arc<dyn Trees>,
        kube: Arc<dyn Kube>,
        path: Vec<Utf8PathBuf>,
    ) -> Self {
        let directory = |format| {
            let folder = settings.directory.as_ref()?;
            Some(Directory::new(layout.clone(), Arc::clone(files), Arc::clone(trees), folder, format))
        };
        let machine = Arc::new(Machine::new(layout.clone(), Arc::clone(files), commands));
        let rpm = |installer| Rpm::new(installer, Arc::clone(&machine), directory(PackageFormat::Rpm));
        Self {
            kube,
            apt: Apt::new(Arc::clone(&machine), directory(PackageFormat::Deb)),
            dnf: rpm(&DNF),
            zypper: rpm(&ZYPPER),
            plain: PlainFiles::new(Arc::clone(&machine), path, directory(PackageFormat::Program)),
            manager: settings.manager.map_or_default(OnceLock::from),
            machine,
        }
    }

    /// The client for the node's other packages.
    pub(crate) fn of_system(&self) -> System {
        System(Arc::clone(&self.machine))
    }

    /// Whether the node has kept this release of each of its packages.
    async fn has_kept(&self, version: KubernetesVersion) -> HostResult<bool> {
        let (manager, earlier) = (self.chosen().await?, Earlier(&self.machine));
        if manager.directory().is_some() || earlier.package("kubeadm", version).await.is_none() {
            return Ok(false);
        }
        let installed = manager.installed().await?;
        let names: Vec<&str> =
            KUBERNETES_PACKAGES.into_iter().filter(|name| installed.contains_key(*name)).collect();
        Ok(earlier.release(&names, version).await.is_some())
    }

    async fn chosen(&self) -> HostResult<&dyn Manager> {
        let manager = match self.manager.get() {
            Some(manager) => *manager,
            None => match self.detected().await? {
                Some(manager) => *self.manager.get_or_init(|| manager),
                // The package manager could not be detected, because at least one Kubernetes
                // program is not installed. Use the default package manager, which will report the
                // details.
                None => PackageManager::default(),
            },
        };
        let chosen: &dyn Manager = match manager {
            PackageManager::Apt => &self.apt,
            PackageManager::Dnf => &self.dnf,
            PackageManager::Zypper => &self.zypper,
            PackageManager::Files => &self.plain,
        };
        Ok(chosen)
    }

    /// Detects which package manager installed kubeadm or the kubelet. If no package manager
    /// installed either program but the kubelet exists, returns `PackageManager::Files`.
    async fn detected(&self) -> HostResult<Option<PackageManager>> {
        if self.lists_ours(&argv::dpkg_query("kube*")).await {
            return Ok(Some(PackageManager::Apt));
        }
        if self.lists_ours(&argv::rpm_query("kube*")).await {
            let installer = rpm_installer(self.machine.files.as_ref(), &self.machine.layout).await?;
            return Ok(Some(installer.manager));
        }
        Ok(self.plain.place("kubelet").await?.map(|_| PackageManager::Files))
    }

    /// Runs a package manager query, and returns whether its output lists kubeadm or kubelet, in
    /// any state. Returns false if the query fails, for example because this package manager is not
    /// installed.
    async fn lists_ours(&self, query: &Argv) -> bool {
        let answer = self.machine.ask(query).await.unwrap_or_default();
        answer.lines().any(|line| line.starts_with("kubeadm\t") || line.starts_with("kubelet\t"))
    }
}

/// Returns the path of a package file. The file comes from the node's package folder if one is
/// configured. Otherwise it is the file that was downloaded from a repository.
async fn file_of(manager: &dyn Manager, name: &str, version: KubernetesVersion) -> HostResult<Utf8PathBuf> {
    match manager.directory() {
        Some(directory) => directory.package(name, version).await,
        None => manager.downloaded(name, version).await,
    }
}

#[async_trait]
impl Packages for NodePackages {
    async fn installed(&self) -> HostResult<BTreeMap<String, String>> {
        let manager = self.chosen().await?;
        let mut installed = manager.installed().await?;
        for name in KUBERNETES_PACKAGES {
            if Installation(&self.machine).is_damaged(manager.name(), name).await? {
                installed.remove(name);
            }
        }
        Ok(installed)
    }

    async fn present(&self) -> HostResult<BTreeMap<String, String>> {
        self.chosen().await?.present().await
    }

    async fn offered(&self) -> HostResult<Vec<KubernetesVersion>> {
        let manager = self.chosen().await?;
        if let Some(directory) = manager.directory() {
            return directory.offered().await;
        }
        let mut offered = manager.known().await?;
        offered.extend(manager.known_ahead().await?);
        offered.sort();
        offered.dedup();
        Ok(offered)
    }

    async fn installable(&self, version: KubernetesVersion) -> HostResult<bool> {
        Caches(&self.machine).discard_torn().await?;
        let manager = self.chosen().await?;
        let offered = match manager.directory() {
            Some(directory) => directory.offered().await?,
            None if self.has_kept(version).await? => return Ok(true),
            None => manager.known().await?,
        };
        Ok(offered.contains(&version))
    }

    async fn source(&self) -> HostResult<PackageSource> {
        let chosen = self.chosen().await?;
        let (manager, directory) = (chosen.name(), chosen.directory().map(Directory::folder));
        let split_by_minor = directory.is_none()
            && manager != PackageManager::Files
            && !self.machine.per_minor_sources().await?.is_empty();
        Ok(PackageSource { manager, directory, split_by_minor })
    }

    async fn refresh_from(
        &self,
        permit: &Permit,
        files: &[Utf8PathBuf],
        lines: &dyn Lines,
    ) -> HostResult<()> {
        Caches(&self.machine)
            .filled_by(Filling::Change, self.chosen().await?.refresh_from(permit, files, lines))
            .await
    }

    async fn held(&self) -> HostResult<Vec<String>> {
        self.chosen().await?.held().await
    }

    async fn refresh(&self, lines: &dyn Lines) -> HostResult<()> {
        let manager = self.chosen().await?;
        manager.admit().await?;
        if let Some(directory) = manager.directory() {
            return directory.offered().await.map(drop);
        }
        self.machine.refresh_errors().next_minor = None;
        let refreshed = Caches(&self.machine).filled_by(Filling::Lists, manager.refresh(lines)).await;
        let failure = match &refreshed {
            Err(error) if error.is_command_failure() => Some(self.machine.explain(error).await),
            Err(_) => return refreshed,
            Ok(()) => None,
        };
        self.machine.refresh_errors().lists = failure;
        refreshed
    }

    fn refresh_errors(&self) -> RefreshErrors {
        self.machine.refresh_errors().clone()
    }

    async fn download(&self, version: KubernetesVersion, lines: &dyn Lines) -> HostResult<()> {
        if self.has_kept(version).await? {
            return Ok(());
        }
        Caches(&self.machine)
            .filled_by(Filling::Downloads, self.chosen().await?.download(version, lines))
            .await
    }

    async fn images_of(&self, version: KubernetesVersion) -> HostResult<Vec<String>> {
        let manager = self.chosen().await?;
        let _only_one = self.machine.scratch.lock().await;
        let scratch = Scratch::for_kubeadm(&self.machine.layout)?;
        let unpacked = if self.machine.version("kubeadm").await.ok() == Some(version) {
            None
        } else {
            let package = file_of(manager, "kubeadm", version).await?;
            Some(Runnable::new(manager.unpack(&package, &scratch).await?)?)
        };
        let kubeadm = unpacked.as_ref().map_or("kubeadm", Runnable::path);
        let map = self.kube.config_map("kubeadm-config").await?.ok_or_else(|| HostError::Malformed {
            what: "cannot find out which images the upgrade needs".to_owned(),
            why: "the ConfigMap kubeadm-config is missing. Hint: Restore the ConfigMap from a backup"
                .to_owned(),
        })?;
        let configuration =
            scratch.write("cluster-configuration.yaml", &image_configuration(&map, version)?)?;
        let argv = argv::kubeadm_images(kubeadm, configuration.as_str());
        Ok(output::lines(&self.machine.ask(&argv).await?))
    }

    async fn image_archives(&self, version: KubernetesVersion) -> HostResult<Option<Vec<Utf8PathBuf>>> {
        match self.chosen().await?.directory() {
            Some(directory) => directory.image_archives(version).await.map(Some),
            None => Ok(None),
        }
    }

    async fn take_archive(&self, archive: &Utf8Path) -> HostResult<Utf8PathBuf> {
        match self.chosen().await?.directory() {
            Some(directory) => directory.take_file(archive).await,
            None => Err(HostError::Malformed {
                what: format!("cannot use the image archive {archive}"),
                why: "this node gets its images from registries and not from archives".to_owned(),
            }),
        }
    }

    async fn repair(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()> {
        self.chosen().await?.repair(permit, lines).await
    }

    async fn make_durable(&self) -> HostResult<()> {
        let (manager, installation) = (self.chosen().await?.name(), Installation(&self.machine));
        for name in KUBERNETES_PACKAGES {
            installation.finish(manager, name).await?;
        }
        Ok(())
    }

    async fn install(
        &self,
        permit: &Permit,
        packages: &[&str],
        version: KubernetesVersion,
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let installation = Installation(&self.machine);
        let change = Change { permit, held, lines, again: installation.is_torn(packages).await? };
        installation.of(packages, self.chosen().await?.install(&change, packages, version)).await
    }

    async fn downloaded(&self, package: &str, version: KubernetesVersion) -> HostResult<Utf8PathBuf> {
        let _only_one = self.machine.scratch.lock().await;
        file_of(self.chosen().await?, package, version).await
    }

    async fn unpack_command(
        &self,
        name: &str,
        version: KubernetesVersion,
        into: &Utf8Path,
    ) -> HostResult<Argv> {
        Ok(self.chosen().await?.unpack_command(name, &self.downloaded(name, version).await?, into))
    }

    async fn install_downloaded(
        &self,
        permit: &Permit,
        packages: &[&str],
        version: KubernetesVersion,
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let installation = Installation(&self.machine);
        let change = Change { permit, held, lines, again: installation.is_torn(packages).await? };
        installation.of(packages, self.chosen().await?.install_downloaded(&change, packages, version)).await
    }

    async fn reinstall(
        &self,
        permit: &Permit,
        packages: &[(String, String)],
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let names: Vec<&str> = packages.iter().map(|(name, _)| name.as_str()).collect();
        let installation = Installation(&self.machine);
        let change = Change { permit, held, lines, again: installation.is_torn(&names).await? };
        installation.of(&names, self.chosen().await?.reinstall(&change, packages)).await
    }

    async fn binary_version(&self, program: &str) -> HostResult<KubernetesVersion> {
        self.machine.version(program).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::NodeFolder;

    #[tokio::test]
    async fn zypper_is_chosen_only_if_it_is_installed_and_has_repositories() {
        let node = NodeFolder::new();
        let chosen = async || rpm_installer(&*node.files, &node.layout).await.unwrap().manager;
        node.put("etc/zypp/repos.d/kubernetes.repo", "", 0o644);
        assert_eq!(chosen().await, PackageManager::Dnf, "zypper is not installed");
        node.put("usr/bin/zypper", "", 0o755);
        assert_eq!(chosen().await, PackageManager::Zypper);
        std::fs::remove_file(node.at("etc/zypp/repos.d/kubernetes.repo")).unwrap();
        assert_eq!(chosen().await, PackageManager::Dnf, "zypper has no repositories");
    }
}
