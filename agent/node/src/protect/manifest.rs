//! The file `protected.json`. It records the state of the protected paths before the upgrade
//! changes anything.

use std::collections::BTreeMap;
use std::sync::Arc;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::trees::{Depth, Hash, Survey, Tree};
use liftlock_agent_host::{Host, HostError, HostResult};
use serde::{Deserialize, Serialize};

use super::class::{Class, LOGS};
use super::rules::Rules;
use crate::backup::digest::FileDigest;
use crate::backup::index::Index;
use crate::backup::{Backup, Folder};
use crate::control_plane_folders;

/// The file in the backup folder that contains the state of the protected paths.
pub const NAME: &str = "protected.json";

/// The format version. It increases when the meaning of a field changes.
const FORMAT: u32 = 1;

/// The state of all protected paths at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    format: u32,
    /// One entry for each protected path, sorted by path.
    pub trees: Vec<Protected>,
    /// The folder with kubeadm's certificates. Older agents did not store this field. If the field
    /// is missing, kubeadm's default folder is used.
    #[serde(default = "usual", skip_serializing_if = "is_usual")]
    pub certificates: Utf8PathBuf,
    /// Maps the hash of each copied file to the position of its content in `protected.pack`.
    pub contents: BTreeMap<Hash, Slice>,
}

fn usual() -> Utf8PathBuf {
    control_plane_folders::CERTIFICATES.into()
}

fn is_usual(certificates: &Utf8Path) -> bool {
    certificates == control_plane_folders::CERTIFICATES
}

/// The state of one protected path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Protected {
    /// The absolute path. On a simulated node, it does not include the node's root folder as a
    /// prefix.
    pub path: Utf8PathBuf,
    /// The path's protection class, such as `sealed`. The class defines what must be true of the
    /// path after an upgrade.
    pub class: Class,
    /// Whether the agent has saved a copy of the files under this path.
    pub kept: bool,
    /// The files and folders at the path, with metadata and digests. If the path is a folder of the
    /// class `live` (its content changes all the time), the tree contains only the folder itself.
    pub tree: Arc<Tree>,
}

/// A range of bytes in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Slice {
    /// The offset in the file at which the range starts, in bytes.
    pub offset: u64,
    /// The length of the range, in bytes.
    pub length: u64,
}

impl Manifest {
    /// Reads the current state of all protected paths. `known` is an earlier state. Files that have
    /// not changed since that state are not read again.
    pub async fn take(host: &Host, rules: &Rules, known: Option<&Self>) -> HostResult<Self> {
        let mut trees = Vec::new();
        for rule in rules.iter().filter(|rule| rule.class != Class::Except) {
            let known = known.and_then(|known| known.tree(&rule.path)).map(|known| Arc::clone(&known.tree));
            let tree = scan_path(host, rules, &rule.path, rule.class, known).await?;
            let tree = Arc::new(tree);
            trees.push(Protected { path: rule.path.clone(), class: rule.class, kept: false, tree });
        }
        let certificates = control_plane_folders::certificates(host.files.as_ref(), &host.layout).await?;
        let certificates =
            host.layout.on_node(&host.files.resolve(&host.layout.at(certificates.as_str())).await?);
        Ok(Self { format: FORMAT, trees, certificates, contents: BTreeMap::new() })
    }

    /// Reads the state of the protected paths from a backup; `None` if the backup does not contain
    /// it.
    pub async fn of(host: &Host, backup: &Backup) -> HostResult<Option<Self>> {
        Self::read(host, &backup.folder, &backup.index).await
    }

    /// Searches this node's earlier backups for the newest record of the protected paths. The agent
    /// uses this record to avoid reading unchanged files again. Damaged records are skipped.
    pub async fn earlier(cx: &Context) -> HostResult<Option<Self>> {
        for folder in Folder::all(cx).await? {
            if let Ok(Some(index)) = Index::read(&cx.host, &folder).await
                && let Ok(Some(manifest)) = Self::read(&cx.host, &folder, &index).await
            {
                return Ok(Some(manifest));
            }
        }
        Ok(None)
    }

    /// The state of a protected path.
    pub fn tree(&self, path: &Utf8Path) -> Option<&Protected> {
        self.trees.iter().find(|tree| tree.path == path)
    }

    /// Reads the recorded state of the protected paths from the backup in `folder`. `index` must be
    /// the index of that backup. Returns `None` if the backup has no such record.
    pub async fn read(host: &Host, folder: &Folder, index: &Index) -> HostResult<Option<Self>> {
        let Some(entry) = index.entries.iter().find(|entry| entry.path == NAME) else {
            return Ok(None);
        };
        let path = folder.path().join(NAME);
        let malformed = |why: String| HostError::Malformed {
            what: format!("cannot use the file {path}, which records the state of the protected paths"),
            why,
        };
        let json = host.files.read(&path).await?.ok_or_else(|| malformed("it is missing".to_owned()))?;
        if FileDigest::of(&json) != entry.digest {
            return Err(malformed(
                "the file is damaged. Its checksum differs from the checksum in the backup's index"
                    .to_owned(),
            ));
        }
        let manifest: Self = serde_json::from_slice(&json).map_err(|error| malformed(error.to_string()))?;
        if manifest.format != FORMAT {
            let why = format!(
                "the file has format {}, but this agent supports only format {FORMAT}",
                manifest.format
            );
            return Err(malformed(why));
        }
        Ok(Some(manifest))
    }
}

/// Reads the current state of one protected path. The path's class decides how much is read.
pub(crate) async fn scan_path(
    host: &Host,
    rules: &Rules,
    path: &Utf8Path,
    class: Class,
    known: Option<Arc<Tree>>,
) -> HostResult<Tree> {
    let depth = match class {
        Class::Sealed | Class::Managed => Depth::Whole,
        Class::Live | Class::Except if path.starts_with(LOGS) => Depth::Content,
        Class::Live | Class::Except => Depth::Root,
    };
    let survey = Survey { path: host.layout.at(path.as_str()), depth, leave_out: rules.below(path), known };
    host.trees.survey(survey).await
}
