//! Upgrades the container runtime and the system. This uses the system's own package manager and
//! repositories, wherever the programs of Kubernetes come from.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    Bounds, Build, Clock as _, Files, HostError, HostResult, Layout, Limits, Lines, REBOOT_REQUIRED,
    SystemPackages,
};
use liftlock_proto::argv::{self, Argv};
use liftlock_proto::packages::{PackageFormat, PackageManager};

use super::build_order::compare;
use super::caches::{Caches, Filling};
use super::dnf::DNF;
use super::earlier::Earlier;
use super::installation::Installation;
use super::manager::{DOWNLOAD, Machine};
use super::output;
use super::rpm::{Installer, RPMS};
use super::system_update::{self, SystemUpdate};
use super::zypper::ZYPPER;
use crate::system::RealClock;

/// A new kernel may have modules that are compiled in silence.
const LIMITS: Limits = Limits { time: Duration::from_hours(2), silence: Duration::from_mins(30) };

pub(crate) struct System(pub(super) Arc<Machine>);

/// Chooses the package manager for a machine with rpm packages. Returns zypper if it is installed
/// and has repositories, and dnf otherwise. On some Red Hat machines, zypper is installed but has
/// no repositories.
pub(super) async fn rpm_installer(files: &dyn Files, layout: &Layout) -> HostResult<&'static Installer> {
    let by_zypper = files.exists(&layout.at("/usr/bin/zypper")).await?
        && !files.list(&layout.at(ZYPPER.repositories)).await?.is_empty();
    Ok(if by_zypper { &ZYPPER } else { &DNF })
}

/// A build as apt takes it.
fn with_equals(build: &Build) -> String {
    format!("{}={}", build.name, build.version)
}

impl System {
    /// `None` on a system with apt.
    pub(super) async fn rpm(&self) -> HostResult<Option<&'static Installer>> {
        let Machine { files, layout, .. } = &*self.0;
        if files.exists(&layout.at("/etc/apt")).await? {
            return Ok(None);
        }
        rpm_installer(files.as_ref(), layout).await.map(Some)
    }

    pub(super) async fn change(
        &self,
        permit: &Permit,
        what: &str,
        argv: &Argv,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        // The result of an earlier agent process's command may be outdated, so each run has its own unit.
        self.0.commands.until_idle(lines).await?;
        let unit = format!("liftlock-{}-system-{what}-{}", permit.token(), RealClock.unix_ms());
        self.judged(self.0.commands.run(permit, &unit, argv, &self.bounds().await?, lines).await, lines).await
    }

    async fn bounds(&self) -> HostResult<Bounds> {
        let mut bounds = Bounds { limits: LIMITS, ..self.0.bounds().await? };
        // The packages `filesystem` and `rootfiles` own paths in /root, and rpm refuses a whole transaction
        // for one file on a read-only mount. The seal still shows what has changed there.
        if self.rpm().await?.is_some() {
            bounds.read_only.retain(|path| *path != self.0.layout.at("/root"));
        }
        Ok(bounds)
    }

    async fn judged(&self, ended: HostResult<()>, lines: &dyn Lines) -> HostResult<()> {
        match self.rpm().await? {
            Some(rpm) => (rpm.end)(ended, lines),
            None => ended,
        }
    }

    /// apt refuses to run after an interrupted dpkg. If dpkg cannot finish alone, apt does the rest.
    pub(super) async fn repair_dpkg(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()> {
        match self.change(permit, "configure", &argv::dpkg_configure(), lines).await {
            Err(error) if error.is_command_failure() => Ok(()),
            ended => ended,
        }
    }

    /// An interrupted rpm leaves two versions of a package in its database. Removes all but `keep`,
    /// unless the package is made to have several, as a kernel is.
    pub(super) async fn erase_duplicates(
        &self,
        permit: &Permit,
        (name, keep): (&str, &str),
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let table = self.0.ask(&argv::rpm_query(name)).await?;
        let (kept, others): (Vec<_>, Vec<_>) =
            output::rows(&table).filter(|row| row.0 == name).partition(|row| row.1 == keep);
        if kept.is_empty() || others.is_empty() || name.starts_with("kernel") {
            return Ok(());
        }
        let provides = self.0.ask(&argv::rpm_provides(name)).await?;
        if provides.contains("installonlypkg(") || provides.contains("multiversion(") {
            return Ok(());
        }
        let others: Vec<String> = others.iter().map(|(_, version)| format!("{name}-{version}")).collect();
        self.change(permit, "erase", &argv::rpm_erase(&others), lines).await
    }

    async fn put_in_place(
        &self,
        permit: &Permit,
        build: &Build,
        again: bool,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let kept = Earlier(&self.0).build(&build.name, &build.version).await.map(Utf8PathBuf::into_string);
        let install = if let Some(Installer { commands, .. }) = self.rpm().await? {
            self.0.commands.until_idle(lines).await?;
            self.erase_duplicates(permit, (&build.name, &build.version), lines).await?;
            kept.map_or_else(
                || commands.exact(&build.name, &build.version, false),
                |file| commands.files(&[file], false),
            )
        } else {
            self.repair_dpkg(permit, lines).await?;
            argv::apt_install_build(&kept.unwrap_or_else(|| with_equals(build)))
        };
        self.change(permit, "install", &install, lines).await?;
        if again {
            self.change(permit, "reinstall", &argv::reinstalling(install), lines).await?;
        }
        if build.held {
            self.change(permit, "hold", &argv::apt_hold(&[&build.name]), lines).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl SystemPackages for System {
    async fn first_installed(&self, names: &[&str]) -> HostResult<Option<Build>> {
        let (mut installed, held) = if self.rpm().await?.is_some() {
            (output::installed_once(&self.0.ask(&argv::rpm_query("*")).await?), Vec::new())
        } else {
            let held = output::lines(&self.0.ask(&argv::apt_showhold(&[])).await?);
            (output::installed(&self.0.ask(&argv::dpkg_query("*")).await?), held)
        };
        let found = names.iter().find_map(|name| installed.remove_entry(*name));
        Ok(found.map(|(name, version)| Build { held: held.contains(&name), name, version }))
    }

    async fn newer_than(&self, build: &Build) -> HostResult<Vec<Build>> {
        let (format, mut versions): (_, Vec<String>) = if let Some(rpm) = self.rpm().await? {
            let rows = (rpm.rows)(self.0.ask(&rpm.commands.query(&[&build.name])).await)?;
            (PackageFormat::Rpm, rows.into_iter().map(|(_, version)| version).collect())
        } else {
            let table = self.0.ask(&argv::apt_madison(&[&build.name])).await?;
            let rows = table.lines().filter(|row| row.ends_with("Packages"));
            (
                PackageFormat::Deb,
                rows.filter_map(|row| Some(row.split('|').nth(1)?.trim().to_owned())).collect(),
            )
        };
        versions.retain(|version| compare(format, version, &build.version).is_gt());
        versions.sort_by(|one, other| compare(format, one, other));
        versions.dedup();
        Ok(versions.into_iter().map(|version| Build { version, ..build.clone() }).collect())
    }

    async fn fetch(&self, build: &Build, lines: &dyn Lines) -> HostResult<()> {
        let fetch = match self.rpm().await? {
            Some(Installer { commands, .. }) => {
                let folder = self.0.layout.state_dir.join(RPMS);
                commands.downloading(commands.exact(&build.name, &build.version, false), folder.as_str())
            }
            None => {
                [argv::apt_install_build(&with_equals(build)), vec!["--download-only".to_owned()]].concat()
            }
        };
        let download = self.0.commands.run_undisturbing("liftlock-download-runtime", &fetch, DOWNLOAD, lines);
        self.judged(Caches(&self.0).filled_by(Filling::Downloads, download).await, lines).await
    }

    async fn keep(&self, build: &Build, lines: &dyn Lines) -> HostResult<()> {
        Earlier(&self.0)
            .keep(&build.name, &build.version, self.rpm().await?.map(|rpm| rpm.commands), lines)
            .await
    }

    async fn install_build(&self, permit: &Permit, build: &Build, lines: &dyn Lines) -> HostResult<()> {
        let installation = Installation(&self.0);
        let again = installation.is_unfinished(&build.name).await?;
        installation.of(&[&build.name], Box::pin(self.put_in_place(permit, build, again, lines))).await
    }

    async fn update(&self, permit: &Permit, except: &[&str], lines: &dyn Lines) -> HostResult<()> {
        let update = SystemUpdate { system: self, permit, lines };
        Installation(&self.0).of(&[], Box::pin(update.run(except))).await?;
        system_update::note(self).end().await
    }

    async fn repair(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()> {
        let update = SystemUpdate { system: self, permit, lines };
        Installation(&self.0).of(&[], Box::pin(update.repair())).await?;
        system_update::note(self).end().await
    }

    async fn unbootable(&self) -> HostResult<Vec<String>> {
        system_update::unbootable(self).await
    }

    async fn needs_reboot(&self) -> HostResult<bool> {
        if self.0.files.exists(&self.0.layout.at(REBOOT_REQUIRED)).await? {
            return Ok(true);
        }
        let question = match self.rpm().await?.map(|rpm| rpm.manager) {
            None => return Ok(false),
            Some(PackageManager::Dnf) => argv::dnf_needs_reboot(),
            Some(_) => argv::zypper_needs_reboot(),
        };
        match self.0.ask(&question).await {
            // dnf also exits with 1 if it lacks the plug-in.
            Err(HostError::Command { status, output, .. })
                if status == "exit status 102" || output.contains("Reboot is required") =>
            {
                Ok(true)
            }
            answer => answer.map(|_| false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NodeFolder, commands};

    #[tokio::test]
    async fn only_rpm_may_write_the_home_of_root() {
        let node = NodeFolder::new();
        let machine =
            Machine::new(node.layout.clone(), node.files.clone(), commands(|_, _| Ok(String::new())));
        let system = System(Arc::new(machine));
        let is_shut = async |path| system.bounds().await.unwrap().read_only.contains(&node.layout.at(path));
        assert!(!is_shut("/root").await && is_shut("/etc/machine-id").await);
        node.put("/etc/apt/sources.list", "", 0o644);
        assert!(is_shut("/root").await);
    }
}
