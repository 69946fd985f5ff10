//! Checks that a log's earlier content still exists, either at the beginning of the log or in a
//! rotated file.

use async_trait::async_trait;
use camino::Utf8Path;
use liftlock_agent_host::trees::{Hash, Name, Place};
use liftlock_agent_host::{ChunkSink, Host, HostResult};

/// The extensions of compressed logs. Their content is not checked.
const PACKED: [&str; 4] = ["bz2", "gz", "xz", "zst"];

/// Checks that a log has not lost its earlier content. `size` is the length of the earlier content
/// in bytes, and `hash` is its hash.
///
/// Returns true if the log at `path`, or a rotated file of this log, begins with the earlier
/// content. Also returns true if any rotated file is compressed, because compressed files are not
/// checked.
///
/// On a simulated node, `path` includes the node's root folder.
pub(super) async fn hold(host: &Host, path: &Utf8Path, size: u64, hash: Hash) -> HostResult<bool> {
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(false);
    };
    if begins_with(host, folder, name, size, hash).await? {
        return Ok(true);
    }
    for other in host.files.list(folder).await? {
        let rotated = other.strip_prefix(name).is_some_and(|rest| rest.starts_with(['.', '-']));
        if rotated
            && (Utf8Path::new(&other).extension().is_some_and(|extension| PACKED.contains(&extension))
                || begins_with(host, folder, &other, size, hash).await?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn begins_with(host: &Host, folder: &Utf8Path, name: &str, size: u64, hash: Hash) -> HostResult<bool> {
    let place = Place { root: folder.join(name), path: Name::default() };
    let mut beginning = PrefixHasher { left: size, hasher: blake3::Hasher::new() };
    let there = host.trees.read(&place, &mut beginning).await?;
    Ok(there && beginning.left == 0 && Hash::from(beginning.hasher.finalize()) == hash)
}

/// Computes the hash of the first bytes of a stream.
struct PrefixHasher {
    left: u64,
    hasher: blake3::Hasher,
}

#[async_trait]
impl ChunkSink for PrefixHasher {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        let length = bytes.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.hasher.update(bytes.get(..length).unwrap_or_default());
        self.left = self.left.saturating_sub(length as u64);
        Ok(())
    }
}
