//! Digests of files and of etcd snapshots, computed chunk by chunk.

use async_trait::async_trait;
use camino::Utf8Path;
use liftlock_agent_host::{ChunkSink, Host, HostError, HostResult, NewFile};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The size of the SHA-256 that etcd appends to a snapshot.
const TRAILER: usize = 32;

/// The size of the database in an etcd snapshot is a multiple of this many bytes, because bbolt
/// writes whole pages. The SHA-256 that etcd appends does not count towards that size.
const SECTOR: u64 = 512;

/// The size and SHA-256 of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileDigest {
    /// The size in bytes.
    pub size: u64,
    /// The SHA-256 in lower-case hexadecimal.
    pub sha256: String,
}

impl FileDigest {
    /// The digest of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = FileHasher::default();
        hasher.update(bytes);
        hasher.finish()
    }

    /// The digest of a file on the node; `None` if the file does not exist.
    pub async fn of_file(host: &Host, path: &Utf8Path) -> HostResult<Option<Self>> {
        let mut hasher = FileHasher::default();
        Ok(host.files.stream(path, &mut hasher).await?.then(|| hasher.finish()))
    }

    /// Describes how a file's actual digest (`self`) differs from its digest in the backup's index
    /// (`listed`).
    pub(super) fn describe_mismatch(&self, listed: &Self) -> String {
        format!(
            "the file has {} bytes and SHA-256 {}, but the backup's index lists {} bytes and SHA-256 {}",
            self.size, self.sha256, listed.size, listed.sha256
        )
    }
}

#[derive(Default)]
struct FileHasher {
    size: u64,
    sha256: Sha256,
}

impl FileHasher {
    fn update(&mut self, bytes: &[u8]) {
        self.size += bytes.len() as u64;
        self.sha256.update(bytes);
    }

    fn finish(self) -> FileDigest {
        FileDigest { size: self.size, sha256: hex::encode(self.sha256.finalize()) }
    }
}

#[async_trait]
impl ChunkSink for FileHasher {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.update(bytes);
        Ok(())
    }
}

/// Checks an etcd snapshot while it is streamed: the last 32 bytes must be the SHA-256 of
/// everything before them. etcdctl checks this hash only during a restore, and by then it is too
/// late to replace a damaged snapshot.
#[derive(Default)]
pub struct SnapshotVerifier {
    size: u64,
    body: Sha256,
    tail: Vec<u8>,
}

impl SnapshotVerifier {
    fn update(&mut self, bytes: &[u8]) {
        self.size += bytes.len() as u64;
        self.tail.extend_from_slice(bytes);
        let body = self.tail.len().saturating_sub(TRAILER);
        self.body.update(self.tail.drain(..body).as_slice());
    }

    /// Returns the snapshot's size and digest, or says why the snapshot is damaged.
    pub fn finish(self) -> Result<FileDigest, String> {
        let Self { size, body, tail } = self;
        if size <= TRAILER as u64 || size % SECTOR != TRAILER as u64 {
            return Err(format!(
                "the snapshot ends after {size} bytes without a checksum, so it is probably truncated"
            ));
        }
        let found = hex::encode(body.finalize());
        let expected = hex::encode(&tail);
        if found == expected {
            Ok(FileDigest { size, sha256: found })
        } else {
            Err(format!("the SHA-256 of the snapshot is {found}, but the checksum from etcd is {expected}"))
        }
    }
}

#[async_trait]
impl ChunkSink for SnapshotVerifier {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.update(bytes);
        Ok(())
    }
}

/// Writes a snapshot to a file, and checks it at the same time.
pub struct SnapshotWriter {
    file: Box<dyn NewFile>,
    proof: SnapshotVerifier,
}

impl SnapshotWriter {
    /// Creates a writer for this new file.
    pub fn new(file: Box<dyn NewFile>) -> Self {
        Self { file, proof: SnapshotVerifier::default() }
    }

    /// If the etcd snapshot is complete, gives the snapshot's file its final name. Otherwise
    /// returns an error and leaves no file behind.
    pub async fn finish(self) -> HostResult<FileDigest> {
        let digest = self.proof.finish().map_err(|why| HostError::Malformed {
            what: "the snapshot that etcd sent is damaged".to_owned(),
            why: format!(
                "{why}. Note: The agent did not keep this snapshot. Hint: To take another one, run \
                 `liftlock retry` for this node"
            ),
        })?;
        self.file.finish().await?;
        Ok(digest)
    }
}

#[async_trait]
impl ChunkSink for SnapshotWriter {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.proof.update(bytes);
        self.file.write(bytes).await
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn snapshot(sectors: usize) -> Vec<u8> {
        let mut bytes: Vec<u8> = (0..sectors * 512).map(|at| u8::try_from(at % 251).unwrap()).collect();
        let digest = Sha256::digest(&bytes);
        bytes.extend_from_slice(&digest);
        bytes
    }

    fn prove(bytes: &[u8], chunk: usize) -> Result<FileDigest, String> {
        let mut proof = SnapshotVerifier::default();
        for chunk in bytes.chunks(chunk) {
            proof.update(chunk);
        }
        proof.finish()
    }

    proptest! {
        #[test]
        fn complete_snapshot_is_accepted_regardless_of_chunk_size(sectors in 1_usize..8, chunk in 1_usize..700) {
            let bytes = snapshot(sectors);
            prop_assert_eq!(prove(&bytes, chunk).unwrap().size, bytes.len() as u64);
        }

        #[test]
        fn snapshot_with_a_flipped_byte_is_refused(sectors in 1_usize..4, at in 0_usize..2000) {
            let mut bytes = snapshot(sectors);
            let at = at % bytes.len();
            bytes[at] ^= 1;
            prop_assert!(prove(&bytes, 100).is_err());
        }

        #[test]
        fn truncated_snapshot_is_refused(sectors in 1_usize..4, lost in 1_usize..2000) {
            let bytes = snapshot(sectors);
            let kept = bytes.len().saturating_sub(lost);
            prop_assert!(prove(&bytes[..kept], 100).is_err());
        }
    }
}
