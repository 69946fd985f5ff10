//! Stores the contents of many files in one file, so that one sync makes all of them durable.
//!
//! Syncing thousands of small files separately would take longer than the rest of the lease.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::trees::{Hash, Place};
use liftlock_agent_host::{ChunkSink, HostResult, NewFile};

use super::manifest::Slice;

/// Concatenates the contents of many files into a single output file. The output file appears on
/// the disk only when [`Self::finish`] is called.
pub struct Pack {
    file: Box<dyn NewFile>,
    /// The hash of the file that is being added.
    hasher: blake3::Hasher,
    length: u64,
}

impl Pack {
    /// Creates an empty `Pack` that writes its contents to `file`.
    pub fn new(file: Box<dyn NewFile>) -> Self {
        Self { file, hasher: blake3::Hasher::new(), length: 0 }
    }

    /// Appends the content of the file at `place` to the output file. Returns the content's offset
    /// and length in the output file. Returns `None` if the file at `place` no longer exists, or if
    /// its content does not match `hash`.
    pub async fn add(&mut self, cx: &Context, place: &Place, hash: Hash) -> HostResult<Option<Slice>> {
        let offset = self.length;
        self.hasher.reset();
        let there = cx.host.trees.read(place, self).await?;
        let whole = there && Hash::from(self.hasher.finalize()) == hash;
        Ok(whole.then_some(Slice { offset, length: self.length - offset }))
    }

    /// Syncs the output file to disk, and then gives it its final name.
    pub async fn finish(self) -> HostResult<()> {
        self.file.finish().await
    }
}

#[async_trait]
impl ChunkSink for Pack {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
        self.file.write(bytes).await
    }
}
