//! A trait for storing the coordinator's durable data.
//!
//! A store is a map from text keys to JSON values. The coordinator loads the store when it opens it.
//! After that it only writes to the store, one [`Batch`] at a time. [`records`] describes the keys
//! and their values.
//!
//! Invariant: [`Store::commit`] returns only after the whole batch is durable, so that a power cut
//! cannot lose it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;

pub mod backup;
pub mod choice;
pub mod embedded;
pub mod etcd;
mod exchange;
mod leftovers;
pub mod memory;
mod pieces;
mod pruning;
pub mod records;
mod staging;
mod witness;

pub use embedded::SledStore;
pub use exchange::StoreSwap;

/// Stores records so that they survive crashes and power cuts.
pub trait Store: Send + Sync {
    /// All records that were committed and not removed, by key.
    fn load(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError>;

    /// Writes a batch of any size atomically. `Ok` means that the batch is on stable
    /// storage. After an error it is unknown whether the batch was written. The store then refuses
    /// every later batch, and the next opening reads what was stored.
    fn commit(&self, batch: &Batch) -> Result<(), StoreError>;

    /// Whether this process can be sure that no other coordinator leads. Once false, it stays false.
    /// Never waits for the disk, the network or a running commit.
    fn is_owned(&self) -> bool {
        true
    }
}

/// A batch of new, changed and removed records. They are committed to the disk together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    writes: BTreeMap<String, Vec<u8>>,
}

impl Batch {
    /// Sets a key to a value.
    pub fn put(&mut self, key: String, value: &impl Serialize) -> Result<(), StoreError> {
        let json = serde_json::to_vec(value)
            .map_err(|source| StoreError::Unreadable { key: key.clone(), why: source.to_string() })?;
        self.writes.insert(key, json);
        Ok(())
    }

    /// Removes a key. Does nothing if the key does not exist.
    pub fn remove(&mut self, key: String) {
        self.writes.insert(key, Vec::new());
    }

    /// Each key with its new value, sorted by key. A value is JSON. An empty value means that the
    /// key is removed.
    pub fn writes(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.writes.iter().map(|(key, value)| (key.as_str(), value.as_slice()))
    }

    /// Returns whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

/// The reason why the store cannot be opened or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has opened the store.
    #[error(
        "the coordinator's database {} is open in another process. Note: Only one coordinator may use a \
         state folder. Hint: Stop the other coordinator, or start this coordinator with a different \
         --state-dir",
        path.display()
    )]
    Locked {
        /// The store's folder.
        path: PathBuf,
    },
    /// A file operation failed with an I/O error.
    #[error("the coordinator's database {} cannot be {what}. Cause: {source}. Hint: {}", path.display(), hint(source))]
    Io {
        /// The file or folder that the system failed to read or write.
        path: PathBuf,
        /// The operation that failed, as a past participle for the error message: `opened`,
        /// `written`, …
        what: &'static str,
        /// The error from the system.
        source: std::io::Error,
    },
    /// The data on the disk is not what was written.
    #[error(
        "the coordinator's database {} is damaged. Cause: {why}. Hint: Restore a backup with `liftlock \
         restore FILE --replace`. Hint: If you have no backup, move the database's folder away and start \
         the coordinator. The agents then reconnect, but the current upgrade and the history are lost. \
         Note: Restoring or moving the database can make revoked certificates valid again. Check them \
         afterwards, and revoke them if necessary", path.display()
    )]
    Corrupt {
        /// The store's folder.
        path: PathBuf,
        /// A description of the damage to the data.
        why: String,
    },
    /// A record cannot be parsed.
    #[error(
        "the entry `{key}` in the coordinator's database cannot be read. Cause: {why}. Hint: Install the \
         version of Liftlock that last used this database. Hint: Or restore a backup with `liftlock \
         restore FILE --replace`"
    )]
    Unreadable {
        /// The record's key.
        key: String,
        /// A description of the error in the record.
        why: String,
    },
    /// The store was written by a newer version of Liftlock.
    #[error(
        "the coordinator's database has format {found}, but this version of Liftlock knows only format \
         {known}. Hint: Install the newer version of Liftlock that wrote this database"
    )]
    Format {
        /// The version number of the store's format.
        found: u32,
        /// The store format that this version of Liftlock writes.
        known: u32,
    },
    /// An earlier write to the database failed.
    #[error(
        "the coordinator's database accepts no more changes, because an earlier write failed. Cause: {why}. \
         Note: When the cause is fixed, the coordinator continues by itself"
    )]
    Failed {
        /// The error of the first batch that failed.
        why: String,
    },
    /// The coordinator has closed the database while a request was still running.
    #[error("the coordinator has closed its database. Hint: Try again")]
    Closed,
    /// The etcd that the coordinators share cannot be used.
    #[error(transparent)]
    Etcd(#[from] etcd::EtcdError),
}

fn hint(source: &std::io::Error) -> &'static str {
    match source.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
            "Make room on that file system, at least 10 MiB"
        }
        std::io::ErrorKind::PermissionDenied => {
            "Run the coordinator as the user that owns the database, or with another --state-dir"
        }
        std::io::ErrorKind::ReadOnlyFilesystem => "Mount that file system read-write",
        _ => "Check the file system and its disk",
    }
}
