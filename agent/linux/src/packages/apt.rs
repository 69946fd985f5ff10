//! Installs kubeadm, kubelet and kubectl with apt.
//!
//! With `--allow-change-held-packages`, apt removes the hold from the packages that it changes
//! (seen with apt 2.6, fixture `upgrade/cp1-showhold-after`). So the agent first writes the names
//! of the held packages to a file. After the installation, it puts these packages on hold again and
//! removes the file. If the file still exists after a crash, the agent treats the listed packages
//! as not installed and repeats the installation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use futures::future::join_all;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{HostError, HostResult, Limits, Lines};
use liftlock_proto::argv::{self, Argv, KUBERNETES_PACKAGES, PackageCommands as _};
use liftlock_proto::packages::PackageManager;
use liftlock_proto::version::KubernetesVersion;

use super::directory::Directory;
use super::earlier::Earlier;
use super::later_repository::LaterRepositories;
use super::manager::{APT_ARCHIVES, Change, DOWNLOAD, Machine, Manager, REFRESH};
use super::output;
use crate::system::scratch::Scratch;

const HOLD: Limits = Limits { time: Duration::from_mins(1), silence: Duration::from_mins(1) };

/// The package manager of Debian, Ubuntu and related distributions.
pub(super) struct Apt {
    machine: Arc<Machine>,
    directory: Option<Directory>,
    ahead: LaterRepositories,
}

impl Apt {
    pub(super) fn new(machine: Arc<Machine>, directory: Option<Directory>) -> Self {
        let ahead = LaterRepositories::new(Arc::clone(&machine));
        Self { machine, directory, ahead }
    }

    /// The path of the file that lists the packages to put back on hold after an installation.
    fn pending_holds_path(&self) -> Utf8PathBuf {
        self.machine.layout.state_dir.join("packages-to-hold.json")
    }

    async fn pending_holds(&self) -> HostResult<Vec<String>> {
        let Some(note) = self.machine.files.read(&self.pending_holds_path()).await? else {
            return Ok(Vec::new());
        };
        serde_json::from_slice(&note).map_err(|error| HostError::Malformed {
            what: format!("the agent's list of held packages in {} is damaged", self.pending_holds_path()),
            why: format!(
                "{error}. Hint: Remove the file. If the Kubernetes packages should stay on hold, also run \
                 `apt-mark hold kubeadm kubelet kubectl`"
            ),
        })
    }

    /// Reads the file at [`Self::pending_holds_path`], which lists the packages that must be put on
    /// hold again. Adds these packages to `held`, and sorts the result.
    async fn with_pending_holds(&self, mut held: Vec<String>) -> HostResult<Vec<String>> {
        held.extend(self.pending_holds().await?);
        held.sort();
        held.dedup();
        Ok(held)
    }

    /// Runs a command that installs packages, and afterwards restores the apt holds on the
    /// packages.
    pub(super) async fn change(&self, cx: &Change<'_>, unit: &str, argv: &Argv) -> HostResult<()> {
        let Change { permit, held, lines, again } = *cx;
        let argv = &if again { argv::reinstalling(argv.clone()) } else { argv.clone() };
        let to_hold = self.with_pending_holds(held.to_vec()).await?;
        if !to_hold.is_empty() {
            let note = serde_json::json!(to_hold).to_string();
            self.machine.files.write(permit, &self.pending_holds_path(), note.as_bytes(), 0o600).await?;
        }
        let bounds = self.machine.bounds().await?;
        // apt does not start while a half-installed package is in none of its sources, and an installation
        // from files has no sources.
        let files: Vec<&str> = argv.iter().map(String::as_str).filter(|word| word.starts_with('/')).collect();
        if !files.is_empty() && self.has_half_installed("kube*").await {
            let (unit, unpack) = (format!("{unit}-unpack"), argv::dpkg_unpack(&files));
            self.machine.commands.run(permit, &unit, &unpack, &bounds, lines).await?;
            self.configure(permit, lines).await?;
        }
        self.machine.commands.run(permit, unit, argv, &bounds, lines).await?;
        self.hold(permit, lines).await
    }

    /// Whether dpkg has marked one of these packages with `R`, for "reinstallation required".
    async fn has_half_installed(&self, pattern: &str) -> bool {
        // dpkg-query fails on a machine that has none of these packages yet.
        let rows = self.machine.ask(&argv::dpkg_query(pattern)).await.unwrap_or_default();
        rows.lines().any(|row| row.ends_with('R'))
    }

    async fn configure(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()> {
        let unit = format!("liftlock-{}-dpkg-configure", permit.token());
        let bounds = self.machine.bounds().await?;
        match self.machine.commands.run(permit, &unit, &argv::dpkg_configure(), &bounds, lines).await {
            // dpkg refuses such a package, and configures the others. The next installation repairs it.
            Err(error) if error.is_command_failure() && self.has_half_installed("*").await => Ok(()),
            ended => ended,
        }
    }

    /// Puts packages back on hold. Reads their names from the file [`Self::pending_holds_path`],
    /// and removes this file afterwards.
    async fn hold(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()> {
        let held = self.pending_holds().await?;
        if held.is_empty() {
            return Ok(());
        }
        let packages: Vec<&str> = held.iter().map(String::as_str).collect();
        let unit = format!("liftlock-{}-apt-hold", permit.token());
        self.machine.commands.run(permit, &unit, &argv::apt_hold(&packages), &HOLD.into(), lines).await?;
        self.machine.files.remove_file(permit, &self.pending_holds_path()).await
    }

    /// Runs a command that lists package versions. Returns the Kubernetes versions for which
    /// kubeadm, kubelet and kubectl are all available.
    async fn offers(&self, argv: &Argv) -> HostResult<Vec<KubernetesVersion>> {
        Ok(output::offered(&self.machine.ask(argv).await?, &KUBERNETES_PACKAGES))
    }

    /// Lets an `apt-get install` downgrade if the node has a package that is newer than `version`,
    /// also a half installed one.
    async fn towards(&self, version: KubernetesVersion, install: Argv) -> Argv {
        // dpkg-query fails on a machine that has none of these packages yet.
        let rows = self.machine.ask(&argv::dpkg_query("kube*")).await.unwrap_or_default();
        let is_newer = |row: &str| {
            let mut columns = row.split('\t');
            columns.next().is_some_and(|name| KUBERNETES_PACKAGES.contains(&name))
                && columns.next().and_then(output::kubernetes_version) > Some(version)
        };
        if rows.lines().any(is_newer) { argv::apt_downgrading(install) } else { install }
    }

    /// Changes an apt command so that it finds the packages of `version`, even if the node's
    /// package sources still point to another minor version.
    async fn with_sources_for(&self, version: KubernetesVersion, argv: Argv) -> HostResult<Argv> {
        Ok(match self.ahead.view(version).await? {
            Some(view) => view.apply_to(argv),
            None => argv,
        })
    }
}

#[async_trait]
impl Manager for Apt {
    fn name(&self) -> PackageManager {
        PackageManager::Apt
    }

    fn directory(&self) -> Option<&Directory> {
        self.directory.as_ref()
    }

    async fn installed(&self) -> HostResult<BTreeMap<String, String>> {
        let mut installed = output::installed(&self.machine.ask(&argv::dpkg_query("kube*")).await?);
        for package in self.pending_holds().await? {
            installed.remove(&package);
        }
        Ok(installed)
    }

    async fn present(&self) -> HostResult<BTreeMap<String, String>> {
        Ok(output::present(&self.machine.ask(&argv::dpkg_query("kube*")).await?))
    }

    async fn held(&self) -> HostResult<Vec<String>> {
        let held = self.machine.ask(&argv::apt_showhold(&KUBERNETES_PACKAGES)).await?;
        self.with_pending_holds(output::lines(&held)).await
    }

    async fn known(&self) -> HostResult<Vec<KubernetesVersion>> {
        self.offers(&argv::apt_madison(&KUBERNETES_PACKAGES)).await
    }

    async fn known_ahead(&self) -> HostResult<Vec<KubernetesVersion>> {
        let _nobody_else = self.machine.scratch.lock().await;
        match self.ahead.known().await? {
            Some(view) => self.offers(&view.apply_to(argv::apt_madison(&KUBERNETES_PACKAGES))).await,
            None => Ok(Vec::new()),
        }
    }

    async fn refresh(&self, lines: &dyn Lines) -> HostResult<()> {
        self.machine.refresh("liftlock-apt-update", &argv::Apt.refresh(), lines).await?;
        let _nobody_else = self.machine.scratch.lock().await;
        self.ahead.discover(lines).await
    }

    async fn refresh_from(
        &self,
        permit: &Permit,
        files: &[Utf8PathBuf],
        lines: &dyn Lines,
    ) -> HostResult<()> {
        for (number, file) in files.iter().enumerate() {
            let unit = format!("liftlock-{}-apt-update-{number}", permit.token());
            let argv = argv::apt_update_from(file.as_str());
            self.machine.commands.run(permit, &unit, &argv, &REFRESH.into(), lines).await?;
        }
        Ok(())
    }

    async fn download(&self, version: KubernetesVersion, lines: &dyn Lines) -> HostResult<()> {
        if let Some(directory) = &self.directory {
            return directory.prepare(&self.installed().await?, version, true).await.map(drop);
        }
        let unit = format!("liftlock-apt-download-{}", version.bare());
        let argv = {
            // Hold the lock only inside this block, so that package queries do not have to wait for
            // the download.
            let _nobody_else = self.machine.scratch.lock().await;
            self.ahead.look_back(version.minor, lines).await?;
            let fetch = self.towards(version, argv::Apt.fetch(&KUBERNETES_PACKAGES, version, "")).await;
            self.with_sources_for(version, fetch).await?
        };
        self.machine.commands.run_undisturbing(&unit, &argv, DOWNLOAD, lines).await?;
        // dpkg-query fails on a machine that has none of these packages yet.
        Earlier(&self.machine)
            .keep_before(version, &self.installed().await.unwrap_or_default(), None, lines)
            .await;
        Ok(())
    }

    /// Finds a downloaded package, and compares its checksum with the one that the
    /// repository lists.
    async fn downloaded(&self, name: &str, version: KubernetesVersion) -> HostResult<Utf8PathBuf> {
        if let Some(file) = Earlier(&self.machine).package(name, version).await {
            return Ok(file);
        }
        let argv = self.with_sources_for(version, argv::apt_print_uris(name, version)).await?;
        let package = output::package_file(&self.machine.ask(&argv).await?)?;
        // apt downloads a package into its archive folder. The exception is a package in a `file:`
        // repository, which stays where it is.
        let archives = self.machine.layout.at(APT_ARCHIVES);
        let path = package.local.unwrap_or_else(|| archives.join(&package.name));
        let malformed =
            |why: String| HostError::Malformed { what: format!("cannot use the package {path}"), why };
        let expected = package.checksum;
        match expected.of_same_kind(self.machine.files.as_ref(), &path).await? {
            Some(found) if found == expected => Ok(path),
            Some(found) => Err(malformed(format!(
                "the file is damaged. Its checksum is {found}, but the repository lists {expected}. \
                 Hint: Remove the file, so that apt downloads it again. Hint: Or, if the file is part of a \
                 local repository, replace it with an intact copy"
            ))),
            None => Err(malformed(
                "the file is missing. Hint: Check whether apt's download failed, or whether a setting in \
                 /etc/apt/apt.conf.d deletes packages after the download"
                    .to_owned(),
            )),
        }
    }

    fn unpack_command(&self, _: &str, package: &Utf8Path, into: &Utf8Path) -> Argv {
        argv::dpkg_deb_extract(package.as_str(), into.as_str())
    }

    async fn unpack(&self, package: &Utf8Path, into: &Scratch) -> HostResult<Utf8PathBuf> {
        self.machine.ask(&self.unpack_command("kubeadm", package, into.path())).await?;
        Ok(into.path().join("usr/bin/kubeadm"))
    }

    async fn repair(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()> {
        let machine = &self.machine;
        // apt also refuses to run while dpkg's journal has entries, which the audit does not report.
        let journal = machine.files.list(&machine.layout.at("/var/lib/dpkg/updates")).await?;
        if !journal.is_empty() || !machine.ask(&argv::dpkg_audit()).await?.trim().is_empty() {
            self.configure(permit, lines).await?;
        }
        self.hold(permit, lines).await
    }

    async fn install(&self, cx: &Change<'_>, names: &[&str], version: KubernetesVersion) -> HostResult<()> {
        let (token, all) = (cx.permit.token(), names.join("-"));
        let unit = format!("liftlock-{token}-apt-install-{all}-{}", version.bare());
        let argv = match &self.directory {
            None if let Some(files) = Earlier(&self.machine).release(names, version).await => {
                argv::apt_install_files(&files)
            }
            None => self.towards(version, argv::Apt.install(names, version)).await,
            Some(directory) => argv::apt_install_files(&directory.at_version(names, version).await?),
        };
        self.change(cx, &unit, &argv).await
    }

    async fn reinstall(&self, cx: &Change<'_>, packages: &[(String, String)]) -> HostResult<()> {
        let exact: Vec<(&str, &str)> = packages.iter().map(|(p, v)| (p.as_str(), v.as_str())).collect();
        let names: Vec<&str> = exact.iter().map(|(package, _)| *package).collect();
        let unit = format!("liftlock-{}-apt-reinstall-{}", cx.permit.token(), names.join("-"));
        let earlier = Earlier(&self.machine);
        let kept: Option<Vec<_>> = join_all(exact.iter().map(|(name, version)| earlier.build(name, version)))
            .await
            .into_iter()
            .collect();
        let argv = match &self.directory {
            None => {
                kept.map_or_else(|| argv::apt_install_exact(&exact), |files| argv::apt_install_files(&files))
            }
            Some(directory) => argv::apt_install_files(&directory.exact(packages).await?),
        };
        self.change(cx, &unit, &argv).await
    }
}
