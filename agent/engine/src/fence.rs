//! Stores the highest fencing token that this node has seen. The agent writes the token of a lease
//! to the disk before it does anything under that lease. So an older lease can never change this
//! node again, even after a restart of the agent or a restore of the coordinator's store.

use std::io;
use std::sync::Arc;

use camino::Utf8PathBuf;
use liftlock_agent_host::disk::Disk;
use liftlock_proto::name::FencingToken;

/// The highest fencing token that this node has seen, and the file that stores it.
pub struct Fence {
    disk: Arc<dyn Disk>,
    path: Utf8PathBuf,
    highest: FencingToken,
}

/// Why a fencing token is refused.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    /// The lease is older than one that this node has seen.
    #[error(
        "the agent refused lease {offered} and started nothing: this node has already seen the newer lease \
         {highest}. Hint: If the coordinator was restored from an old backup, restore a newer backup"
    )]
    Stale {
        /// The token of the refused lease.
        offered: FencingToken,
        /// The highest token that this node has seen.
        highest: FencingToken,
    },
    /// The token is 0, which is not the number of any lease.
    #[error(
        "internal error: the coordinator sent a lease with the invalid number 0. Note: The agent ran no \
         step. Hint: Please report this bug"
    )]
    NoToken,
    /// The file with the highest fencing token is damaged. The node also has no journal from which
    /// the agent could recover that token.
    #[error(
        "the agent cannot start, because the file {0} is damaged. Note: The agent needs this file to \
         recognise outdated requests and outdated saved files. Hint: If you have restored the coordinator, \
         first check that you used its newest backup. Hint: If agent.toml sets `redeploy.store`, move this \
         node's saved files out of that folder, so that they cannot overwrite newer files. Hint: Then \
         reset the damaged file with `echo '0 f4dbdf21' > {0}` and run `systemctl start liftlock-agent`"
    )]
    Damaged(Utf8PathBuf),
    /// Reading or writing the file failed.
    #[error(
        "cannot {doing} the file {path}, which stores the number of this node's newest lease. \
         Cause: {source}. Note: The agent ran no step"
    )]
    Io {
        /// What failed: `read` or `write`.
        doing: &'static str,
        /// The path of the file.
        path: Utf8PathBuf,
        /// The cause.
        source: io::Error,
    },
}

impl Fence {
    /// Reads the highest token from the file. A node that never had a lease has no file.
    pub fn open(disk: Arc<dyn Disk>, path: Utf8PathBuf) -> Result<Self, FenceError> {
        let failed = |source| FenceError::Io { doing: "read", path: path.clone(), source };
        let highest = match disk.read(&path).map_err(failed)? {
            None => FencingToken::default(),
            Some(bytes) => decode(&bytes).ok_or_else(|| FenceError::Damaged(path.clone()))?,
        };
        Ok(Self { disk, path, highest })
    }

    /// Rewrites the damaged file that stores the highest fencing token. The new file contains
    /// `newest`, the token in this node's newest journal. This is safe because the agent writes a
    /// lease's journal before it changes anything. So no lease with a higher token has changed the
    /// node.
    pub fn restore(disk: Arc<dyn Disk>, path: Utf8PathBuf, newest: FencingToken) -> Result<Self, FenceError> {
        tracing::warn!(
            %path, lease = %newest,
            "the file that stores this node's fencing token is damaged, so the agent has read the token \
             from the newest journal"
        );
        let mut fence = Self { disk, path, highest: FencingToken::default() };
        fence.admit(newest)?;
        Ok(fence)
    }

    /// The highest fencing token that this node has seen, or 0 if it has seen none.
    pub fn highest(&self) -> FencingToken {
        self.highest
    }

    /// Accepts a token unless this node has seen a higher one. When this returns `Ok`, the token is
    /// on the disk.
    pub fn admit(&mut self, token: FencingToken) -> Result<(), FenceError> {
        if token == FencingToken::default() {
            return Err(FenceError::NoToken);
        }
        if token < self.highest {
            return Err(FenceError::Stale { offered: token, highest: self.highest });
        }
        if token > self.highest {
            let failed = |source| FenceError::Io { doing: "write", path: self.path.clone(), source };
            self.disk.replace(&self.path, encode(token).as_bytes()).map_err(failed)?;
            self.highest = token;
        }
        Ok(())
    }
}

/// Encodes a fencing token as the content of the token's file: the number and its checksum, such as
/// `17 8f2d…`. Without the checksum, the agent could read a smaller number from a damaged file, and
/// accept an old lease.
pub fn encode(token: FencingToken) -> String {
    let number = token.to_string();
    format!("{number} {:08x}\n", crc32fast::hash(number.as_bytes()))
}

/// Reads the token from the content of the file. Returns `None` if the content is damaged.
pub fn decode(bytes: &[u8]) -> Option<FencingToken> {
    let number = std::str::from_utf8(bytes).ok()?.split(' ').next()?;
    let token = FencingToken(number.parse().ok()?);
    (encode(token).as_bytes() == bytes).then_some(token)
}

#[cfg(test)]
mod tests {
    use liftlock_model::memory_disk::MemoryDisk;
    use proptest::prelude::*;

    use super::*;

    const PATH: &str = "/fence";

    fn fence(disk: &MemoryDisk) -> Result<Fence, FenceError> {
        Fence::open(Arc::new(disk.clone()), PATH.into())
    }

    // Invariant: LEASE-3
    #[test]
    fn agent_refuses_a_fencing_token_that_it_cannot_store() {
        let disk = MemoryDisk::default();
        let mut fence = fence(&disk).unwrap();
        disk.limit(Some(3));
        assert!(matches!(fence.admit(FencingToken(7)), Err(FenceError::Io { .. })));
        assert_eq!(fence.highest(), FencingToken(0));
    }

    // The error tells the operator to overwrite the damaged file, not to remove it. Without the
    // file, `liftlock-agent redeploy import` would treat the system as newly installed. The import
    // would then fail if it found only other nodes' saved files.
    #[test]
    fn error_explains_how_to_replace_a_damaged_fencing_token_file() {
        let error = FenceError::Damaged(PATH.into()).to_string();
        let command = format!("`echo '{}' > {PATH}`", encode(FencingToken(0)).trim_end());
        assert!(error.contains(&command), "{error}");
    }

    proptest! {
        #[test]
        fn damaged_or_truncated_fencing_token_file_is_refused(
            token in 1..u64::MAX, at in any::<prop::sample::Index>(), flip in 1..=255u8
        ) {
            let whole = encode(FencingToken(token)).into_bytes();
            let at = at.index(whole.len());
            let mut flipped = whole.clone();
            flipped[at] ^= flip;
            for bytes in [&flipped[..], &whole[..at]] {
                let disk = MemoryDisk::default();
                disk.put(PATH.into(), bytes);
                prop_assert!(matches!(fence(&disk), Err(FenceError::Damaged(_))), "{:?} was accepted", bytes);
            }
        }

        // Invariant: LEASE-3
        #[test]
        fn outdated_fencing_token_is_refused_even_after_a_restart(
            tokens in prop::collection::vec(0..20u64, 0..30)
        ) {
            let disk = MemoryDisk::default();
            let mut highest = 0;
            for token in tokens {
                let mut fence = fence(&disk).unwrap();
                match fence.admit(FencingToken(token)) {
                    Err(FenceError::NoToken) => prop_assert_eq!(token, 0),
                    Err(FenceError::Stale { .. }) => prop_assert!(token > 0 && token < highest),
                    admitted => prop_assert!(admitted.is_ok() && token > 0 && token >= highest),
                }
                highest = highest.max(token);
                prop_assert_eq!(fence.highest(), FencingToken(highest));
            }
        }
    }
}
