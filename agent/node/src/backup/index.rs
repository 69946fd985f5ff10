//! `index.json` lists the content of a backup. The agent writes this index after the other files,
//! and includes a checksum of the index. So a backup with a valid index is complete.

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::plan::Role;
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

use super::Folder;
use super::digest::FileDigest;

/// The name of the index file in a backup folder.
pub const NAME: &str = "index.json";

/// The version of the index's format. It increases when the meaning of a field changes.
const FORMAT: u32 = 1;

/// The index of a backup, which describes the backup and lists its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Index {
    format: u32,
    /// The plan that the backup belongs to. The backup was made before this plan changed anything
    /// on the node.
    pub plan: PlanId,
    /// The node's name.
    pub node: NodeName,
    /// The node's role in the plan.
    pub role: Role,
    /// The time at which the backup was started, in milliseconds since the Unix epoch.
    pub taken_at_ms: u64,
    /// The Kubernetes version in kubeadm-config; only on control planes.
    pub cluster_version: Option<KubernetesVersion>,
    /// The names of the folders in which kubeadm backed up manifests during earlier upgrades. These
    /// folders are in /etc/kubernetes/tmp.
    pub earlier_kubeadm_backups: Vec<String>,
    /// The size and the SHA-256 of the etcd snapshot. The SHA-256 covers the whole snapshot except
    /// the checksum that etcd appends. `None` if the node has no local etcd.
    pub snapshot: Option<FileDigest>,
    /// Whether this backup was made after the plan had already changed the node. The agent makes
    /// such a late backup if the plan's first backup was lost. A rollback does not use a late
    /// backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
    /// The backup's files, sorted by path. This list omits the etcd snapshot, which the field
    /// `snapshot` describes.
    pub entries: Vec<Entry>,
}

/// One file of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The path relative to the backup folder: `files/etc/kubernetes/manifests/etcd.yaml`.
    pub path: Utf8PathBuf,
    /// The size and digest of the content.
    pub digest: FileDigest,
}

/// The content of the index file. The field `index` is serialised as compact JSON, and `sha256` is
/// the digest of that JSON. The same index always produces the same JSON, and therefore the same
/// digest.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sealed {
    index: Index,
    sha256: String,
}

impl Index {
    /// An empty index.
    pub fn new(cx: &Context, role: Role, cluster_version: Option<KubernetesVersion>) -> Self {
        let index = Self::of(cx.plan.clone(), cx.node.clone(), role, cx.host.clock.unix_ms());
        Self { cluster_version, ..index }
    }

    /// An index without entries. `taken_at_ms` counts from the Unix epoch.
    pub fn of(plan: PlanId, node: NodeName, role: Role, taken_at_ms: u64) -> Self {
        Self {
            format: FORMAT,
            plan,
            node,
            role,
            taken_at_ms,
            cluster_version: None,
            earlier_kubeadm_backups: Vec::new(),
            snapshot: None,
            late: false,
            entries: Vec::new(),
        }
    }

    /// Writes the index. From now on the backup counts as complete.
    pub async fn write(mut self, cx: &Context, folder: &Folder) -> HostResult<()> {
        self.entries.sort_by(|a, b| a.path.cmp(&b.path));
        let json = self.sealed().map_err(|source| malformed(folder, &source.to_string()))?;
        cx.host.files.write(&cx.permit()?, &folder.path().join(NAME), &json, 0o600).await
    }

    /// Returns the content of the index file: the index and its SHA-256, as JSON.
    pub fn sealed(self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec_pretty(&Sealed { sha256: self.sha256(), index: self })
    }

    /// Reads the index of a backup folder; `None` if the backup was not finished.
    pub async fn read(host: &Host, folder: &Folder) -> HostResult<Option<Self>> {
        let Some(json) = host.files.read(&folder.path().join(NAME)).await? else {
            return Ok(None);
        };
        let Sealed { index, sha256 } =
            serde_json::from_slice(&json).map_err(|source| malformed(folder, &source.to_string()))?;
        if index.format != FORMAT {
            return Err(unreadable(
                folder,
                format!(
                    "another version of liftlock-agent wrote the index in format {}. This version reads \
                     only format {FORMAT}. Hint: To use this backup, reinstall the liftlock-agent version \
                     that made it",
                    index.format
                ),
            ));
        }
        if index.sha256() != sha256 {
            return Err(malformed(folder, "the index is damaged (wrong checksum)"));
        }
        Ok(Some(index))
    }

    fn sha256(&self) -> String {
        // The serialization cannot fail, because an index contains only strings, numbers and lists.
        FileDigest::of(&serde_json::to_vec(self).unwrap_or_default()).sha256
    }
}

fn malformed(folder: &Folder, why: &str) -> HostError {
    unreadable(
        folder,
        format!(
            "{why}. Note: Without this backup, the node cannot be rolled back. Hint: Restore the backup's \
             folder from a copy. Hint: If you have no copy, move the folder away. Then run `liftlock \
             retry` for this node, which makes a new backup. If the node was being rolled back, run \
             `liftlock abort` and `liftlock apply VERSION` instead"
        ),
    )
}

fn unreadable(folder: &Folder, why: String) -> HostError {
    HostError::Malformed { what: format!("cannot read the index file of the backup {}", folder.path()), why }
}
