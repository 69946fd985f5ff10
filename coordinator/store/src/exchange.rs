//! Atomically replaces the existing store with another one.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::fcntl::Flock;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::StoreError;
use super::embedded::{LOCK, lock, sync};

/// Replaces the existing store with a new store, which is built in a second folder. A `StoreSwap`
/// locks the existing store, so no coordinator can open that store. Dropping the `StoreSwap`
/// releases the lock. The drop also removes the second folder, unless [`StoreSwap::finish`] has
/// succeeded.
pub struct StoreSwap {
    present: PathBuf,
    other: PathBuf,
    finished: bool,
    _lock: Flock<File>,
}

impl StoreSwap {
    /// Starts to replace a store. `present` is the folder of the existing store, and `other` is the
    /// folder for the new store. Creates `present` if it is missing, and locks it. Then creates
    /// `other`, which must not exist yet.
    pub fn begin(present: &Path, other: PathBuf) -> Result<Self, StoreError> {
        let create = |path: &Path, recursive| {
            let made = DirBuilder::new().recursive(recursive).mode(0o700).create(path);
            made.map_err(|source| StoreError::Io { path: path.to_owned(), what: "created", source })
        };
        create(present, true)?;
        let lock = lock(present)?;
        create(&other, false)?;
        Ok(Self { present: present.to_owned(), other, finished: false, _lock: lock })
    }

    /// The folder in which the replacement store is created.
    pub fn folder(&self) -> &Path {
        &self.other
    }

    /// Returns true if there is no store to replace, because no coordinator has created one yet.
    pub fn replaces_nothing(&self) -> Result<bool, StoreError> {
        let failed = |source| StoreError::Io { path: self.present.clone(), what: "read", source };
        has_only_a_lock(&self.present).map_err(failed)
    }

    /// Swaps the folders of the existing store and the new store. Close the new store before you
    /// call this. Returns the folder that now contains the earlier store, or `None` if there was no
    /// earlier store.
    pub fn finish(mut self) -> Result<Option<PathBuf>, StoreError> {
        let (present, other) = (self.present.clone(), self.other.clone());
        let failed = |source| StoreError::Io { path: present.clone(), what: "replaced", source };
        renameat_with(CWD, &present, CWD, &other, RenameFlags::EXCHANGE)
            .map_err(|errno| failed(errno.into()))?;
        self.finished = true;
        present.parent().map_or(Ok(()), sync).map_err(failed)?;
        if has_only_a_lock(&other).map_err(failed)? {
            fs::remove_file(other.join(LOCK)).and_then(|()| fs::remove_dir(&other)).map_err(failed)?;
            return Ok(None);
        }
        Ok(Some(other))
    }
}

impl Drop for StoreSwap {
    #[expect(
        clippy::disallowed_methods,
        reason = "this `StoreSwap` created the folder, and nothing is mounted in the folder"
    )]
    fn drop(&mut self) {
        if !self.finished {
            // Ignore an error, because `drop` has no way to report it.
            let _ = fs::remove_dir_all(&self.other);
        }
    }
}

fn has_only_a_lock(folder: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        if entry?.file_name() != LOCK {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Batch, SledStore, Store as _};

    fn put(folder: &Path, value: &str) {
        let mut batch = Batch::default();
        batch.put("who".to_owned(), &value).unwrap();
        SledStore::open(folder).unwrap().commit(&batch).unwrap();
    }

    fn who(folder: &Path) -> String {
        let records = SledStore::open(folder).unwrap().load().unwrap();
        String::from_utf8(records["who"].clone()).unwrap()
    }

    #[test]
    fn replacing_the_store_keeps_the_old_store_in_another_folder() {
        let folder = tempfile::tempdir().unwrap();
        let (store, other) = (folder.path().join("store"), folder.path().join("other"));
        put(&store, "old");
        let exchange = StoreSwap::begin(&store, other.clone()).unwrap();
        assert!(!exchange.replaces_nothing().unwrap());
        put(exchange.folder(), "new");
        assert_eq!(exchange.finish().unwrap(), Some(other.clone()));
        assert_eq!((who(&store).as_str(), who(&other).as_str()), ("\"new\"", "\"old\""));
    }

    #[test]
    fn interrupted_restore_leaves_the_old_store_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let (store, other) = (folder.path().join("store"), folder.path().join("other"));
        put(&store, "old");
        let exchange = StoreSwap::begin(&store, other.clone()).unwrap();
        put(exchange.folder(), "new");
        assert!(matches!(SledStore::open(&store), Err(StoreError::Locked { .. })));
        drop(exchange);
        assert_eq!(who(&store), "\"old\"");
        assert!(!other.exists());
    }

    #[test]
    fn restoring_onto_a_new_machine_leaves_no_extra_folder() {
        let folder = tempfile::tempdir().unwrap();
        let store = folder.path().join("store");
        let exchange = StoreSwap::begin(&store, folder.path().join("other")).unwrap();
        assert!(exchange.replaces_nothing().unwrap());
        put(exchange.folder(), "new");
        assert_eq!(exchange.finish().unwrap(), None);
        assert_eq!(who(&store), "\"new\"");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
