//! kubeadm, kubelet and kubectl as rpm packages, installed by dnf or zypper.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{HostError, HostResult, Lines};
use liftlock_agent_node::packages::minor::{PerMinorSource, minors_of, switched_to_minor};
use liftlock_proto::argv::{self, Argv, KUBERNETES_PACKAGES, RpmCommands};
use liftlock_proto::packages::{PackageFormat, PackageManager};
use liftlock_proto::version::KubernetesVersion;

use super::build_order::compare;
use super::directory::{Directory, offer};
use super::earlier::Earlier;
use super::manager::{Change, DOWNLOAD, MAX_MINORS_AHEAD, Machine, Manager};
use super::output::{self, Rows};
use crate::system::scratch::{Folder, Scratch};

/// The folder for downloaded packages, inside the state folder.
pub(super) const RPMS: &str = "rpms";

/// The name of the file that lists the available releases of later Kubernetes minor versions, one
/// per line.
const OFFERS: &str = "offers";

/// A package manager that installs rpm packages.
pub(super) struct Installer {
    pub(super) manager: PackageManager,
    pub(super) commands: &'static dyn RpmCommands,
    /// The folder with the package manager's repository files.
    pub(super) repositories: &'static str,
    /// Whether the package manager uses all of the node's repositories when it downloads a package
    /// of a later Kubernetes minor version. If false, it uses only the repositories for that
    /// version.
    ///
    /// zypper uses false, so that it does not download the metadata of all other repositories
    /// again.
    pub(super) looks_at_all: bool,
    /// Refuses a version of the package manager that Liftlock does not support.
    pub(super) admit: fn(version: &str) -> HostResult<()>,
    /// Parses the names and versions of packages in the output of the command
    /// [`RpmCommands::query`].
    pub(super) rows: fn(answer: HostResult<String>) -> HostResult<Rows>,
    /// Processes the result of a command that installs or changes packages. A harmless error
    /// becomes `Ok`. Any other result is returned unchanged.
    pub(super) end: fn(ended: HostResult<()>, lines: &dyn Lines) -> HostResult<()>,
}

pub(super) struct Rpm {
    installer: &'static Installer,
    machine: Arc<Machine>,
    directory: Option<Directory>,
    ahead: Folder,
}

impl Rpm {
    pub(super) fn new(
        installer: &'static Installer,
        machine: Arc<Machine>,
        directory: Option<Directory>,
    ) -> Self {
        let ahead = Folder::at(machine.layout.state_dir.join("minors-ahead"));
        Self { installer, machine, directory, ahead }
    }

    async fn offers(&self, query: &Argv) -> HostResult<Vec<KubernetesVersion>> {
        let rows = (self.installer.rows)(self.machine.ask(query).await)?;
        Ok(output::offered_by_all(&rows, &KUBERNETES_PACKAGES))
    }

    /// Changes a command so that it uses the repository files in `folder`, and a separate cache for
    /// Kubernetes 1.`minor`.
    fn with_sources_for(&self, argv: Argv, folder: &Utf8Path, minor: u16) -> Argv {
        let cache = self.ahead.below(&format!("cache-v1.{minor}"));
        self.installer.commands.with_repositories(argv, folder.as_str(), cache.path().as_str())
    }

    /// Copies the node's repository files into a separate folder, and changes the copies to point
    /// to the repositories of `minor`. If `all` is true, also adds links to the files that need no
    /// change. Returns the folder, or `None` if the node's own files can be used unchanged.
    async fn copy_sources_for_minor(
        &self,
        found: &[PerMinorSource],
        minor: u16,
        all: bool,
    ) -> HostResult<Option<Utf8PathBuf>> {
        let led = switched_to_minor(found, minor);
        if led.is_empty() {
            return Ok(None);
        }
        let copy = self.ahead.below("repositories");
        self.machine.copy_sources(self.installer.repositories, &led, all, &copy).await?;
        Ok(Some(copy.path().to_owned()))
    }

    /// Finds out which later Kubernetes minor versions have a package repository. Tries them in
    /// ascending order, and stops at the first repository that does not answer.
    async fn look_ahead(&self, lines: &dyn Lines) -> HostResult<()> {
        let found = self.machine.per_minor_sources().await?;
        let Some(newest) = minors_of(&found).last().copied() else {
            return self.ahead.remove();
        };
        self.ahead.renew()?;
        let commands = self.installer.commands;
        let mut offers: Vec<String> = Vec::new();
        for minor in (newest + 1)..=(newest + MAX_MINORS_AHEAD) {
            let Some(folder) = self.copy_sources_for_minor(&found, minor, false).await? else { break };
            let unit = format!("liftlock-{}-refresh-{minor}", self.name().name());
            let argv = self.with_sources_for(commands.refresh(), &folder, minor);
            if !self.machine.finds_minor(minor, &unit, &argv, lines).await? {
                break;
            }
            let query = self.with_sources_for(commands.query(&KUBERNETES_PACKAGES), &folder, minor);
            offers.extend(self.offers(&query).await?.iter().map(ToString::to_string));
        }
        self.ahead.write(OFFERS, &offers.join("\n")).map(drop)
    }

    /// dnf reinstalls only what is installed, so the plain installation comes first.
    async fn install_with(&self, cx: &Change<'_>, names: &[&str], install: Argv) -> HostResult<()> {
        let all = names.join("-");
        self.change(cx.permit, &format!("install-{all}"), &install, cx.lines).await?;
        if cx.again {
            self.change(cx.permit, &format!("reinstall-{all}"), &argv::reinstalling(install), cx.lines)
                .await?;
        }
        Ok(())
    }

    /// Runs a dnf or zypper command that changes packages or refreshes the repository metadata. The
    /// command runs in a systemd unit whose name ends with `name`.
    async fn change(&self, permit: &Permit, name: &str, argv: &Argv, lines: &dyn Lines) -> HostResult<()> {
        let unit = format!("liftlock-{}-{}-{name}", permit.token(), self.name().name());
        let bounds = self.machine.bounds().await?;
        (self.installer.end)(self.machine.commands.run(permit, &unit, argv, &bounds, lines).await, lines)
    }
}

#[async_trait]
impl Manager for Rpm {
    fn name(&self) -> PackageManager {
        self.installer.manager
    }

    fn directory(&self) -> Option<&Directory> {
        self.directory.as_ref()
    }

    async fn admit(&self) -> HostResult<()> {
        (self.installer.admit)(&self.machine.ask(&self.installer.commands.version()).await?)
    }

    /// The installed version of each package. An interrupted transaction can leave both the old and
    /// the new version installed. Such a package is left out.
    async fn installed(&self) -> HostResult<BTreeMap<String, String>> {
        Ok(output::installed_once(&self.machine.ask(&argv::rpm_query("kube*")).await?))
    }

    async fn present(&self) -> HostResult<BTreeMap<String, String>> {
        Ok(output::oldest_installed(&self.machine.ask(&argv::rpm_query("kube*")).await?))
    }

    async fn known(&self) -> HostResult<Vec<KubernetesVersion>> {
        self.offers(&self.installer.commands.query(&KUBERNETES_PACKAGES)).await
    }

    async fn known_ahead(&self) -> HostResult<Vec<KubernetesVersion>> {
        let offers = self.machine.files.read(&self.ahead.path().join(OFFERS)).await?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&offers).lines().filter_map(|line| line.parse().ok()).collect())
    }

    async fn refresh(&self, lines: &dyn Lines) -> HostResult<()> {
        let unit = format!("liftlock-{}-refresh", self.name().name());
        self.machine.refresh(&unit, &self.installer.commands.refresh(), lines).await?;
        let _nobody_else = self.machine.scratch.lock().await;
        self.look_ahead(lines).await
    }

    async fn refresh_from(&self, permit: &Permit, _: &[Utf8PathBuf], lines: &dyn Lines) -> HostResult<()> {
        self.change(permit, "refresh", &self.installer.commands.refresh(), lines).await
    }

    async fn download(&self, version: KubernetesVersion, lines: &dyn Lines) -> HostResult<()> {
        let installed = self.installed().await?;
        if let Some(directory) = &self.directory {
            return directory.prepare(&installed, version, true).await.map(drop);
        }
        let names: Vec<&str> =
            KUBERNETES_PACKAGES.into_iter().filter(|name| installed.contains_key(*name)).collect();
        // Download the packages even if this version is already installed, because the agent runs
        // the downloaded kubeadm to list the images. Do not reuse an existing package file, because
        // it may come from another repository.
        let into = self.machine.layout.state_dir.join(RPMS);
        let mut argv = self.installer.commands.fetch(&names, version, into.as_str());
        let led = {
            let _nobody_else = self.machine.scratch.lock().await;
            self.copy_sources_for_minor(
                &self.machine.per_minor_sources().await?,
                version.minor,
                self.installer.looks_at_all,
            )
            .await?
        };
        if let Some(folder) = led {
            // `look_ahead` has fetched only the lists of later minor versions.
            if minors_of(&self.machine.per_minor_sources().await?).last() > Some(&version.minor) {
                let refresh =
                    self.with_sources_for(self.installer.commands.refresh(), &folder, version.minor);
                let unit = format!("liftlock-{}-refresh-{}", self.name().name(), version.minor);
                self.machine.refresh(&unit, &refresh, lines).await?;
            }
            argv = self.with_sources_for(argv, &folder, version.minor);
        }
        let unit = format!("liftlock-{}-download-{}", self.name().name(), version.bare());
        let downloaded = self.machine.commands.run_undisturbing(&unit, &argv, DOWNLOAD, lines).await;
        (self.installer.end)(downloaded, lines)?;
        Earlier(&self.machine).keep_before(version, &installed, Some(self.installer.commands), lines).await;
        Ok(())
    }

    async fn downloaded(&self, name: &str, version: KubernetesVersion) -> HostResult<Utf8PathBuf> {
        if let Some(file) = Earlier(&self.machine).package(name, version).await {
            return Ok(file);
        }
        let folder = self.machine.layout.state_dir.join(RPMS);
        let files = self.machine.files.files_below(&folder).await?;
        let offers = files.iter().filter_map(|file| Some((offer(PackageFormat::Rpm, file.as_str())?, file)));
        let builds = offers.filter(|(offer, _)| {
            offer.name == name && output::kubernetes_version(&offer.version) == Some(version)
        });
        let newest =
            builds.max_by(|(one, _), (other, _)| compare(PackageFormat::Rpm, &one.version, &other.version));
        newest.map(|(_, file)| folder.join(file)).ok_or_else(|| HostError::Malformed {
            what: format!("cannot find the package {name} {version}"),
            why: "it is not among the downloaded packages".to_owned(),
        })
    }

    fn unpack_command(&self, _: &str, package: &Utf8Path, into: &Utf8Path) -> Argv {
        argv::rpm_extract(package.as_str(), into.as_str())
    }

    async fn unpack(&self, package: &Utf8Path, into: &Scratch) -> HostResult<Utf8PathBuf> {
        self.machine.ask(&argv::rpm_check(package.as_str())).await?;
        self.machine.ask(&self.unpack_command("kubeadm", package, into.path())).await?;
        Ok(into.path().join("usr/bin/kubeadm"))
    }

    /// Cleans up after an interrupted rpm transaction, which can leave two versions of a package
    /// installed. Removes the older version.
    async fn repair(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()> {
        let older = output::older_of_two(&self.machine.ask(&argv::rpm_query("kube*")).await?);
        if older.is_empty() {
            return Ok(());
        }
        let (unit, bounds) = (format!("liftlock-{}-rpm-erase", permit.token()), self.machine.bounds().await?);
        self.machine.commands.run(permit, &unit, &argv::rpm_erase(&older), &bounds, lines).await
    }

    async fn install(&self, cx: &Change<'_>, names: &[&str], version: KubernetesVersion) -> HostResult<()> {
        let argv = match &self.directory {
            None if let Some(files) = Earlier(&self.machine).release(names, version).await => {
                self.installer.commands.files(&to_args(files), false)
            }
            None => self.installer.commands.install(names, version),
            Some(directory) => {
                self.installer.commands.files(&to_args(directory.at_version(names, version).await?), false)
            }
        };
        self.install_with(cx, names, argv).await
    }

    /// Installs packages that are already downloaded. Passes the paths of the package files to dnf
    /// or zypper, because both programs would download the packages again if they were given
    /// package names.
    async fn install_downloaded(
        &self,
        cx: &Change<'_>,
        names: &[&str],
        version: KubernetesVersion,
    ) -> HostResult<()> {
        if self.directory.is_some() {
            return self.install(cx, names, version).await;
        }
        let mut files = Vec::new();
        for name in names {
            files.push(self.downloaded(name, version).await?);
        }
        let argv = self.installer.commands.downloaded_files(&to_args(files));
        self.install_with(cx, names, argv).await
    }

    /// Installs each package at the given version. Skips a package if this version is installed and
    /// its files are unchanged.
    async fn reinstall(&self, cx: &Change<'_>, packages: &[(String, String)]) -> HostResult<()> {
        let installed = self.installed().await?;
        for package in packages {
            let (name, version) = package;
            let is_there = installed.get(name) == Some(version);
            if is_there && self.machine.ask(&argv::rpm_verify(name)).await.is_ok() {
                continue;
            }
            let argv = match &self.directory {
                None if let Some(file) = Earlier(&self.machine).build(name, version).await => {
                    self.installer.commands.files(&[file.into()], is_there)
                }
                None => self.installer.commands.exact(name, version, is_there),
                Some(directory) => {
                    let files = directory.exact(std::slice::from_ref(package)).await?;
                    self.installer.commands.files(&to_args(files), is_there)
                }
            };
            self.change(cx.permit, &format!("put-back-{name}"), &argv, cx.lines).await?;
        }
        Ok(())
    }
}

fn to_args(files: Vec<Utf8PathBuf>) -> Vec<String> {
    files.into_iter().map(Utf8PathBuf::into_string).collect()
}
