//! Installs the system's updates, and repairs an update that was interrupted.
//!
//! rpm lists a kernel as installed before a script builds its initramfs at the end of the transaction,
//! and nothing runs that script later. So the agent notes the packages before the update, and after an
//! interruption installs each one again that has changed.

use std::collections::BTreeSet;

use camino::Utf8PathBuf;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{HostResult, Leftover, Lines, Unsynced};
use liftlock_proto::argv::{self, Argv, PackageCommands as _};
use liftlock_proto::packages::PackageManager;
use serde::{Deserialize, Serialize};

use super::manager::Machine;
use super::system::System;
use super::{output, zypper};

/// How the names of the packages start that a machine needs to boot.
const OF_BOOT: [&str; 7] = ["kernel", "linux-image", "linux-modules", "initramfs", "dracut", "grub", "shim"];

/// Names with versions.
type Builds = BTreeSet<(String, String)>;

/// The state before an update.
#[derive(Serialize, Deserialize)]
pub(super) struct Before {
    installed: Builds,
    /// The packages that the update leaves alone.
    except: Vec<String>,
}

pub(super) fn note(system: &System) -> Unsynced<'_, Before> {
    system.0.unsynced("system-update")
}

pub(super) struct SystemUpdate<'a> {
    pub(super) system: &'a System,
    pub(super) permit: &'a Permit,
    pub(super) lines: &'a dyn Lines,
}

impl SystemUpdate<'_> {
    /// The caller syncs the files, and then ends the [`note`].
    pub(super) async fn run(&self, except: &[&str]) -> HostResult<()> {
        self.repair().await?;
        let installed = builds(self.system).await?;
        note(self.system)
            .begin(Before { installed, except: except.iter().map(ToString::to_string).collect() })
            .await?;
        // The preparation may be days ago, and mirrors drop what they have replaced.
        self.refresh().await?;
        let update = match self.system.rpm().await?.map(|rpm| rpm.manager) {
            None => argv::apt_update_system(self.pins_against(except).await?.as_str()),
            Some(PackageManager::Dnf) => argv::dnf_update_system(except),
            Some(_) => {
                let table = self.system.0.ask(&argv::zypper_list_updates()).await?;
                let names: Vec<&str> =
                    zypper::updatable(&table).filter(|name| !except.contains(name)).collect();
                if names.is_empty() {
                    return Ok(());
                }
                argv::zypper_update(&names)
            }
        };
        self.change("update", &update).await
    }

    pub(super) async fn repair(&self) -> HostResult<()> {
        let Self { system, permit, lines } = *self;
        let rpm = system.rpm().await?;
        match rpm {
            Some(_) => system.0.commands.until_idle(lines).await?,
            None => system.repair_dpkg(permit, lines).await?,
        }
        let suspects = suspects(system).await?;
        let suspects: Vec<(&str, &str)> =
            suspects.iter().map(|(name, version)| (&**name, &**version)).collect();
        let Some(((name, version), others)) = suspects.split_first() else { return Ok(()) };
        self.refresh().await?;
        let install = if let Some(rpm) = rpm {
            for suspect in &suspects {
                system.erase_duplicates(permit, *suspect, lines).await?;
            }
            let spelled =
                others.iter().filter_map(|(name, version)| rpm.commands.exact(name, version, false).pop());
            rpm.commands.exact(name, version, false).into_iter().chain(spelled).collect()
        } else {
            [argv::apt_install_exact(&suspects), vec!["--fix-broken".to_owned(), "--no-remove".to_owned()]]
                .concat()
        };
        self.change("reinstall", &argv::reinstalling(install)).await
    }

    async fn refresh(&self) -> HostResult<()> {
        let refresh =
            self.system.rpm().await?.map_or_else(|| argv::Apt.refresh(), |rpm| rpm.commands.refresh());
        self.change("refresh", &refresh).await
    }

    async fn change(&self, what: &str, argv: &Argv) -> HostResult<()> {
        self.system.change(self.permit, what, argv, self.lines).await
    }

    /// Pins leave the packages alone without a hold, which would outlive a crash. The first pin counts.
    async fn pins_against(&self, packages: &[&str]) -> HostResult<Utf8PathBuf> {
        let Machine { files, layout, .. } = &*self.system.0;
        let mut pins =
            format!("Package: {}\nPin: version *\nPin-Priority: -1\n\n", packages.join(" ")).into_bytes();
        pins.extend(files.read(&layout.at("/etc/apt/preferences")).await?.unwrap_or_default());
        let path = layout.state_dir.join("apt-preferences");
        files.write(self.permit, &path, &pins, 0o600).await.map(|()| path)
    }
}

/// The packages that are installed, or nearly so. Leaves out those on hold, and rpm's keys.
async fn builds(system: &System) -> HostResult<Builds> {
    let query = if system.rpm().await?.is_some() { argv::rpm_query("*") } else { argv::dpkg_query("*") };
    let table = system.0.ask(&query).await?;
    let build = |(name, rest): (&str, &str)| {
        let (version, status) = rest.split_once('\t').unwrap_or((rest, "ii"));
        let counts = status.starts_with('i') && !status.contains(['n', 'c', 'H']) && name != "gpg-pubkey";
        counts.then(|| (name.to_owned(), version.to_owned()))
    };
    Ok(output::rows(&table).filter_map(build).collect())
}

/// The packages that an interrupted update has changed. dpkg itself knows what a killed run has left.
async fn suspects(system: &System) -> HostResult<Builds> {
    let Some(Leftover { work: before, is_torn }) = note(system).leftover().await? else {
        return Ok(Builds::new());
    };
    let mut changed =
        if is_torn || system.rpm().await?.is_some() { builds(system).await? } else { Builds::new() };
    changed.retain(|build| !before.installed.contains(build) && !before.except.contains(&build.0));
    Ok(changed)
}

pub(super) async fn unbootable(system: &System) -> HostResult<Vec<String>> {
    let mut names: BTreeSet<String> = suspects(system).await?.into_iter().map(|(name, _)| name).collect();
    if system.rpm().await?.is_none() {
        let table = system.0.ask(&argv::dpkg_query("*")).await?;
        let is_half = |rest: &str| {
            rest.rsplit('\t').next().is_some_and(|status| status.contains(['H', 'U', 'F', 'W', 't']))
        };
        names.extend(output::rows(&table).filter(|(_, rest)| is_half(rest)).map(|(name, _)| name.to_owned()));
    }
    Ok(names.into_iter().filter(|name| OF_BOOT.iter().any(|start| name.starts_with(start))).collect())
}
