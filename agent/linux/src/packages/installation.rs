//! Makes the installation of a package durable, and distrusts one that a power cut has interrupted.
//!
//! rpm syncs its database before the package's files. dpkg syncs the files first, unless it has the
//! setting `force-unsafe-io`. Neither syncs what the package's scripts write.

use liftlock_agent_host::{HostResult, Unsynced};
use liftlock_proto::argv;
use liftlock_proto::packages::PackageManager;

use super::caches::{Caches, Filling};
use super::manager::Machine;

/// Where packages write. Each may be a file system of its own.
const FOLDERS: [&str; 8] = ["/", "/boot", "/boot/efi", "/etc", "/opt", "/usr", "/usr/local", "/var/lib"];

/// The installations on a node.
pub(super) struct Installation<'a>(pub(super) &'a Machine);

impl Installation<'_> {
    /// Runs `work`, which installs the packages `names`, and syncs its files even if it fails.
    pub(super) async fn of(
        &self,
        names: &[&str],
        work: impl Future<Output = HostResult<()>>,
    ) -> HostResult<()> {
        for name in names {
            self.note(name).begin(()).await?;
        }
        let ended = Caches(self.0).filled_by(Filling::Change, work).await;
        ended.and(self.sync().await)?;
        for name in names {
            self.note(name).end().await?;
        }
        Ok(())
    }

    async fn sync(&self) -> HostResult<()> {
        self.0.files.sync_file_systems(&FOLDERS.map(|folder| self.0.layout.at(folder))).await
    }

    /// Whether the last installation of this package has failed or was interrupted.
    pub(super) async fn is_unfinished(&self, name: &str) -> HostResult<bool> {
        Ok(self.note(name).leftover().await?.is_some())
    }

    /// Whether a power cut has interrupted the installation of one of these packages.
    pub(super) async fn is_torn(&self, names: &[&str]) -> HostResult<bool> {
        for name in names {
            if self.note(name).torn().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a power cut has damaged the files of a package that counts as installed.
    pub(super) async fn is_damaged(&self, manager: PackageManager, name: &str) -> HostResult<bool> {
        if !self.is_torn(&[name]).await? {
            return Ok(false);
        }
        let is_whole = match manager {
            // dpkg also lists edited configuration files, and documents that it was told to leave out.
            PackageManager::Apt => self.0.ask(&argv::dpkg_verify(name)).await.is_ok_and(|changed| {
                changed.lines().all(|line| line.contains(" c /") || line.contains(" /usr/share/"))
            }),
            PackageManager::Dnf | PackageManager::Zypper => self.0.ask(&argv::rpm_verify(name)).await.is_ok(),
            PackageManager::Files => true,
        };
        Ok(!is_whole)
    }

    /// Syncs an installation that has ended without this agent process, unless it needs a repair.
    pub(super) async fn finish(&self, manager: PackageManager, name: &str) -> HostResult<()> {
        if !self.is_unfinished(name).await? || self.is_damaged(manager, name).await? {
            return Ok(());
        }
        self.sync().await?;
        self.note(name).end().await
    }

    fn note(&self, name: &str) -> Unsynced<'_, ()> {
        self.0.unsynced(&format!("package-{name}"))
    }
}
