//! The file `packages.json` records which packages were installed and which were on hold before the
//! plan changed anything on the node.

use std::collections::BTreeMap;

use futures::future::try_join;
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{Host, HostResult};
use serde::{Deserialize, Serialize};

use super::{Backup, Folder, malformed};

/// The name of the file with the list of packages, in a backup folder.
pub const NAME: &str = "packages.json";

/// The installed packages and the held packages of a node at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PackageState {
    /// The version of each package, as the package manager writes it: `1.19.7-00`.
    pub installed: BTreeMap<String, String>,
    /// The names of the packages on hold, sorted.
    pub held: Vec<String>,
}

impl PackageState {
    /// Reads which packages are installed now, and which are on hold.
    pub async fn now(host: &Host) -> HostResult<Self> {
        try_join(host.packages.installed(), host.packages.held()).await.map(Self::of)
    }

    /// The state for a backup. It has the packages that an aborted rollout has left unfinished too,
    /// because the steps upgrade and roll back only the packages in the backup.
    pub async fn to_back_up(host: &Host) -> HostResult<Self> {
        try_join(host.packages.present(), host.packages.held()).await.map(Self::of)
    }

    fn of((installed, mut held): (BTreeMap<String, String>, Vec<String>)) -> Self {
        held.sort();
        Self { installed, held }
    }

    /// Returns the packages that were installed or on hold before the plan changed the node. Reads
    /// them from the backup, because the package manager no longer has this information after an
    /// interrupted installation.
    pub async fn before(cx: &Context, backup: &Backup) -> HostResult<Self> {
        let state = backup.folder.read_json(&cx.host, NAME).await?;
        state.ok_or_else(|| malformed(&backup.folder.path().join(NAME), "it is missing".to_owned()))
    }

    /// Returns each package in `packages` that was on hold when this state was recorded.
    pub fn held_of(&self, packages: &[&str]) -> Vec<String> {
        self.held.iter().filter(|held| packages.contains(&held.as_str())).cloned().collect()
    }

    /// Returns the name and version of each package in `packages` that was installed.
    pub fn installed_of(&self, packages: &[&str]) -> Vec<(String, String)> {
        let of = self.installed.iter().filter(|(name, _)| packages.contains(&name.as_str()));
        of.map(|(name, version)| (name.clone(), version.clone())).collect()
    }

    /// Writes the list of installed and held packages to a backup folder. Returns the content of
    /// the written file.
    pub async fn write(&self, cx: &Context, folder: &Folder) -> HostResult<Vec<u8>> {
        folder.write_json(cx, NAME, self).await
    }
}
