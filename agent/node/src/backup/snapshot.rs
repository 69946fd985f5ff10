//! The file `etcd-snapshot.json` describes the etcd snapshot in a backup. The agent writes this
//! file after it has tested the snapshot with a trial restore. A snapshot without this file counts
//! as untested.

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{Host, HostResult};
use serde::{Deserialize, Serialize};

use super::digest::FileDigest;
use super::{Folder, SNAPSHOT};

/// The name of the metadata file for an etcd snapshot. The file is in the backup folder.
pub const FACTS: &str = "etcd-snapshot.json";

/// A snapshot that passed its trial restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SnapshotFacts {
    /// The snapshot's size in bytes, including the digest at its end.
    pub size: u64,
    /// The snapshot's SHA-256, in lower-case hexadecimal. It covers the whole file except the
    /// checksum at the end.
    pub sha256: String,
    /// The revision of the last change in the snapshot.
    pub revision: u64,
    /// The number of keys in the snapshot.
    pub keys: u64,
    /// The program that did the trial restore, such as `etcdctl 3.4.23`. The value is `liftlock` if
    /// the node has no etcd program that can restore snapshots.
    pub rehearsed_with: String,
}

impl SnapshotFacts {
    /// Reads the description of the snapshot in a backup folder. Returns `None` if there is no
    /// snapshot, or if the snapshot has not passed a trial restore.
    pub async fn read(host: &Host, folder: &Folder) -> HostResult<Option<Self>> {
        folder.read_json(host, FACTS).await
    }

    /// Writes this description of the snapshot to the backup folder. The existence of this file
    /// proves that the snapshot has passed its trial restore.
    pub async fn write(&self, cx: &Context, folder: &Folder) -> HostResult<()> {
        folder.write_json(cx, FACTS, self).await.map(drop)
    }

    /// The size and digest of the snapshot.
    pub fn digest(&self) -> FileDigest {
        FileDigest { size: self.size, sha256: self.sha256.clone() }
    }
}

/// The path of the etcd snapshot in a backup folder.
pub fn path(folder: &Folder) -> Utf8PathBuf {
    folder.path().join(SNAPSHOT)
}
