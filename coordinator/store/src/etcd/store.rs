//! The leader's [`Store`] in etcd.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use liftlock_identity::rotation::CaState;
use liftlock_proto::etcd_store::KeyValue;
use liftlock_proto::name::FencingToken;

use super::authority::CA;
use super::operations::{Keys, put};
use super::writer::Writer;
use super::{Candidate, EtcdError, Standing};
use crate::records::{FENCE_KEY, Fence, Saved};
use crate::{Batch, Store, StoreError, pieces};

const RECORDS: &str = "records/";
const NOTES: &str = "notes/";
const PIECES: &str = "pieces/";

/// A value with more bytes than this is stored in [`pieces`].
const MAX_PIECE: usize = 500 * 1024;

/// The data in etcd, for one term of one leader.
pub struct EtcdStore {
    leader: Arc<Candidate>,
    serves_kubernetes: bool,
    progress: Mutex<Progress>,
}

struct Progress {
    writer: Writer,
    /// The names of the values that have several pieces. Only these need an operation that removes
    /// surplus pieces.
    long: BTreeSet<String>,
    /// The error of the first write that failed.
    failed: Option<String>,
}

impl EtcdStore {
    /// Opens the store. Fails unless the candidate leads.
    pub fn open(leader: Arc<Candidate>) -> Result<Self, StoreError> {
        let writer = Writer::take_over(Arc::clone(&leader))?;
        let pieces = below(&writer, &leader.etcd().key(PIECES))?;
        let long = pieces.iter().map(|(key, _)| pieces::record_of(key).to_owned()).collect();
        let progress = Mutex::new(Progress { writer, long, failed: None });
        Ok(Self { serves_kubernetes: leader.etcd().serves_kubernetes(), leader, progress })
    }

    /// The candidate that has opened the store.
    pub fn leader(&self) -> &Candidate {
        &self.leader
    }

    /// Whether a Kubernetes cluster had its objects in the same etcd when the store was opened.
    pub fn serves_kubernetes(&self) -> bool {
        self.serves_kubernetes
    }

    /// Whether a write has failed, and etcd takes writes again. The store must then be opened anew.
    pub fn can_recover(&self) -> bool {
        let progress = self.progress();
        progress.failed.is_some() && progress.writer.can_write()
    }

    /// Makes new fencing tokens higher than the time in milliseconds since the Unix epoch.
    ///
    /// Nothing shows that etcd was restored from a snapshot, so every leader does this first. Leases
    /// are rarer than milliseconds, so the time is ahead of every token that etcd may have lost.
    pub fn skip_used_tokens(&self, now_ms: u64) -> Result<(), StoreError> {
        let stored = self.value(&format!("{RECORDS}{FENCE_KEY}"))?;
        let highest = match stored.and_then(|json| serde_json::from_slice(&json).ok()) {
            Some(Fence { highest }) => highest,
            // Loading gives a new store its format, and explains a damaged record.
            None => Saved::load(self)?.fence,
        };
        let mut batch = Batch::default();
        batch.put(FENCE_KEY.to_owned(), &Fence { highest: highest.max(FencingToken(now_ms)) })?;
        self.commit(&batch)
    }

    /// All notes by name. A note is data that the next leader needs, but that is no record and is
    /// in no backup.
    pub fn notes(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        self.read(NOTES)
    }

    /// Stores a note durably.
    pub fn set_note(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        self.write([(format!("{NOTES}{name}"), value)])
    }

    /// Commits a batch and replaces the CA, atomically.
    pub(crate) fn commit_with_ca(&self, batch: &Batch, ca: &CaState) -> Result<(), StoreError> {
        let sealed = self.leader.etcd().seal(ca)?;
        self.write(records(batch).chain([(CA.to_owned(), sealed.as_slice())]))
    }

    /// Reads a value that has only one piece.
    fn value(&self, name: &str) -> Result<Option<Vec<u8>>, EtcdError> {
        let mut found = self.progress().writer.read(Keys::one(self.leader.etcd().key(name)))?;
        Ok(found.pop().map(|entry| entry.value))
    }

    fn read(&self, section: &str) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        let (progress, etcd) = (self.progress(), self.leader.etcd());
        // A failed write may have left half of a batch, which only the next opening completes.
        progress.check()?;
        let mut values = below(&progress.writer, &etcd.key(section))?.into_iter().collect();
        for (key, piece) in below(&progress.writer, &etcd.key(&format!("{PIECES}{section}")))? {
            if !pieces::join(&mut values, key.clone(), piece) {
                return Err(EtcdError::Damaged(pieces::record_of(&key).to_owned()).into());
            }
        }
        Ok(values)
    }

    /// Writes values by name, atomically. An empty value removes its key.
    fn write<'a>(&self, values: impl IntoIterator<Item = (String, &'a [u8])>) -> Result<(), StoreError> {
        let (mut progress, etcd) = (self.progress(), self.leader.etcd());
        progress.check()?;
        let mut operations = Vec::new();
        for (name, value) in values {
            let (key, rest) = (etcd.key(&name), etcd.key(&format!("{PIECES}{name}")));
            let mut chunks = value.chunks(MAX_PIECE);
            operations.push(match chunks.next() {
                Some(first) => put(key, first),
                None => Keys::one(key).delete(),
            });
            let further = chunks.len();
            operations.extend(
                (1..).zip(chunks).map(|(number, piece)| put(pieces::piece_key(&rest, number), piece)),
            );
            if progress.long.remove(&name) {
                let surplus = pieces::keys_from(&rest, further + 1);
                operations.push(Keys { first: surplus.start, end: surplus.end }.delete());
            }
            if further > 0 {
                progress.long.insert(name);
            }
        }
        let written = progress.writer.write(operations);
        Ok(written.inspect_err(|error| progress.failed = Some(error.to_string()))?)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Progress {
    fn check(&self) -> Result<(), StoreError> {
        self.failed.clone().map_or(Ok(()), |why| Err(StoreError::Failed { why }))
    }
}

impl Store for EtcdStore {
    fn load(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        self.read(RECORDS)
    }

    fn commit(&self, batch: &Batch) -> Result<(), StoreError> {
        self.write(records(batch))
    }

    fn is_owned(&self) -> bool {
        self.leader.standing() == Standing::Leads
    }
}

impl fmt::Debug for EtcdStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdStore").field("standing", &self.leader.standing()).finish_non_exhaustive()
    }
}

fn records(batch: &Batch) -> impl Iterator<Item = (String, &[u8])> {
    batch.writes().map(|(key, value)| (format!("{RECORDS}{key}"), value))
}

/// All entries whose key starts with `prefix`, with the keys shortened by it.
fn below(writer: &Writer, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, EtcdError> {
    let shortened = |KeyValue { key, value, .. }| {
        let name = str::from_utf8(&key).ok().and_then(|key| key.strip_prefix(prefix));
        Ok((name.ok_or_else(|| EtcdError::Damaged(key.escape_ascii().to_string()))?.to_owned(), value))
    };
    writer.read(Keys::starting_with(prefix))?.into_iter().map(shortened).collect()
}
