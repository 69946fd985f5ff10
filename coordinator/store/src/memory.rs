//! A store without a disk, for tests and for preparing a restore. It can simulate a full disk.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Batch, Store, StoreError};

/// A [`Store`] whose records are in memory.
#[derive(Debug, Default)]
pub struct MemoryStore {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    entries: BTreeMap<String, Vec<u8>>,
    /// How many more commits will succeed before the simulated disk is full. `None` if there is no
    /// limit.
    room: Option<usize>,
}

impl MemoryStore {
    /// Simulates a full disk: every later commit fails.
    pub fn fill_up(&self) {
        self.fill_up_after(0);
    }

    /// Lets the next `commits` commits succeed, and makes all later commits fail.
    pub fn fill_up_after(&self, commits: usize) {
        self.lock().room = Some(commits);
    }

    /// Returns a copy of the store with the data that a restarted coordinator would load.
    pub fn copy(&self) -> Arc<Self> {
        let entries = self.lock().entries.clone();
        Arc::new(Self { inner: Mutex::new(Inner { entries, ..Inner::default() }) })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for Arc<MemoryStore> {
    fn load(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        Ok(self.lock().entries.clone())
    }

    fn commit(&self, batch: &Batch) -> Result<(), StoreError> {
        let mut inner = self.lock();
        if inner.room == Some(0) {
            return Err(StoreError::Io {
                path: PathBuf::from("/memory"),
                what: "written",
                source: io::Error::from(io::ErrorKind::StorageFull),
            });
        }
        inner.room = inner.room.map(|room| room - 1);
        inner.entries.extend(batch.writes().map(|(key, value)| (key.to_owned(), value.to_vec())));
        inner.entries.retain(|_, value| !value.is_empty());
        Ok(())
    }
}
