//! The default store: sled in a folder of its own, with commits that survive a power cut.
//!
//! sled's `flush` writes sled's log and then calls `sync_file_range`. `sync_file_range` neither
//! flushes the disk's cache nor makes the file's length durable. So each commit ends with an
//! `fdatasync` of sled's single data file, `db`. The following measures make sure that this one
//! sync is enough:
//! - The store writes long values and large batches in [`pieces`]. Because the writes are small,
//!   sled never moves a page into a separate file under `blobs/`. For the same reason, sled does
//!   not reuse a freed segment until a later `fdatasync` has completed.
//! - sled's own flush thread is off, so nothing is written outside a commit.
//! - The store syncs the file before sled opens it. A killed process may have left data only in the
//!   page cache, and sled's recovery relies on this data.
//!
//! The store also works around these weaknesses of sled:
//! - sled mistakes a damaged record for the end of its log, and does not report the lost commits.
//!   So the store keeps the number of commits in two places: in sled and in the
//!   [`CommitCountFile`]. If the number in sled is lower, commits were lost.
//! - sled's writer thread keeps the file open for a short time after its last write. So closing the
//!   store waits for this thread.
//! - If the first start is interrupted, sled refuses to open the incomplete files. So a marker file
//!   stays in the folder until the store has been opened for the first time. If the next start
//!   finds the marker, it removes the incomplete files, which contain no data yet.
//! - If a later start is interrupted, it can leave incomplete files too. The store removes them
//!   before sled opens the folder ([`leftovers`]).

use std::any::Any;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::pieces::{self, Write};
use super::witness::CommitCountFile;
use super::{Batch, Store, StoreError, leftovers};

/// The key that stores the number of commits. The key is not valid UTF-8, so it cannot collide with
/// the key of a record.
const COMMITS: &[u8] = b"\xffcommits";

/// The name of a file that marks a new store as incomplete. The file is removed once the store has
/// been opened successfully.
const UNFINISHED: &str = "unfinished";

/// The name of the store's lock file. A process locks this file when it opens the store.
pub(super) const LOCK: &str = "lock";

/// A sled database in a folder.
pub struct SledStore {
    folder: PathBuf,
    sled: Sled,
    witness: CommitCountFile,
    progress: Mutex<Progress>,
    _lock: Flock<File>,
}

/// The sled database and its data file. Rust drops the fields in the order of their declaration, so
/// the database closes before the file.
struct Sled {
    db: sled::Db,
    data: Data,
}

/// A handle to sled's data file. It is dropped right after the database, and its `drop` waits until
/// sled has unlocked the file.
///
/// The wait is needed because sled can keep the lock after the database was dropped: one of sled's
/// threads reports a write as finished before it releases the file. Without the wait, this process
/// might fail to open the store again. No other process can take sled's lock during the wait,
/// because this process still holds the lock on [`LOCK`].
struct Data(File);

impl Drop for Data {
    fn drop(&mut self) {
        // Wait until sled has released its lock. To do so, lock a duplicate of the file handle. If
        // the handle cannot be duplicated, the store closes without waiting.
        if let Ok(file) = self.0.try_clone() {
            drop(Flock::lock(file, FlockArg::LockExclusive));
        }
    }
}

struct Progress {
    commits: u64,
    /// The error of the first commit that failed.
    failed: Option<String>,
}

impl SledStore {
    /// Opens the store in `folder`, or creates it.
    pub fn open(folder: &Path) -> Result<Self, StoreError> {
        let io = |what| move |source| StoreError::Io { path: folder.to_owned(), what, source };
        DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(io("created"))?;
        let lock = lock(folder)?;
        let first = prepare_new_store(folder).map_err(io("created"))?;
        let file = open_data(&folder.join("db")).map_err(io("opened"))?;
        file.sync_all().map_err(io("synced"))?;
        leftovers::remove_unfinished(folder).map_err(io("cleaned up"))?;
        let sled = Sled { db: open_sled(folder)?, data: Data(file) };
        sled.db.flush().map_err(|error| store_error(folder, error))?;
        sled.data.0.sync_all().map_err(io("synced"))?;
        let witness = CommitCountFile::open(&folder.join("witness")).map_err(io("opened"))?;
        let commits = verify_commit_count(folder, &sled.db, &witness)?;
        witness.write(commits).map_err(io("written"))?;
        for entry in ["conf", "blobs", ".", ".."] {
            sync(&folder.join(entry)).map_err(io("synced"))?;
        }
        if first {
            fs::remove_file(folder.join(UNFINISHED)).and_then(|()| sync(folder)).map_err(io("created"))?;
        }
        let progress = Mutex::new(Progress { commits, failed: None });
        let store = Self { folder: folder.to_owned(), sled, witness, progress, _lock: lock };
        store.recover_staged_writes()?;
        Ok(store)
    }

    /// Completes a large batch of writes that a crash interrupted. The batch is stored under
    /// temporary keys (see [`pieces`]), and some values may not have been copied to their final
    /// keys yet. Copying a value twice is harmless.
    fn recover_staged_writes(&self) -> Result<(), StoreError> {
        let count = read_counter(&self.folder, &self.sled.db, pieces::STAGED_COUNT_KEY)?.unwrap_or(0);
        if count == 0 {
            return Ok(());
        }
        let writes = (0..count).map(|number| {
            let value =
                self.sled.db.get(pieces::staged_key(number)).map_err(|e| store_error(&self.folder, e))?;
            value.and_then(|value| pieces::decode_staged(&value)).ok_or_else(|| StoreError::Corrupt {
                path: self.folder.clone(),
                why: format!(
                    "an interrupted write cannot be completed, because part {number} of its data is missing"
                ),
            })
        });
        let mut portions = pieces::portions(writes.collect::<Result<_, _>>()?);
        portions.push(vec![pieces::set_staged_count(0)]);
        let mut progress = self.progress();
        portions.into_iter().try_for_each(|portion| self.write(&mut progress, portion))
    }

    /// Splits a batch into portions that are written one after the other.
    fn split_batch(&self, batch: &Batch) -> Result<Vec<Vec<Write>>, StoreError> {
        Ok(pieces::steps(pieces::of(batch, |key, from| self.surplus_piece_keys(key, from))?))
    }

    /// Returns the keys of the non-empty [`pieces`] of the record `key`, starting with piece number
    /// `from`.
    fn surplus_piece_keys(&self, key: &str, from: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        let pieces = self.sled.db.range(pieces::keys_from(key, from));
        let full = pieces.filter(|piece| piece.as_ref().map_or(true, |(_, value)| !value.is_empty()));
        full.map(|piece| Ok(piece.map_err(|error| store_error(&self.folder, error))?.0.to_vec())).collect()
    }

    /// Writes one portion of a batch atomically, makes it durable, and increases the stored number
    /// of commits.
    fn write(&self, progress: &mut Progress, writes: Vec<Write>) -> Result<(), StoreError> {
        let commits = progress.commits + 1;
        let mut batch = sled::Batch::default();
        for (key, value) in writes {
            batch.insert(key, value);
        }
        batch.insert(COMMITS, &commits.to_be_bytes());
        let explain = |error| store_error(&self.folder, error);
        let synced = |source| StoreError::Io { path: self.folder.clone(), what: "synced", source };
        self.sled.db.apply_batch(batch).map_err(explain)?;
        self.sled.db.flush().map_err(explain)?;
        self.sled.data.0.sync_data().map_err(synced)?;
        self.witness.write(commits).map_err(synced)?;
        progress.commits = commits;
        Ok(())
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for SledStore {
    fn load(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        let corrupt = |why: &str| StoreError::Corrupt { path: self.folder.clone(), why: why.to_owned() };
        let mut records = BTreeMap::new();
        for entry in self.sled.db.range(..COMMITS) {
            let (key, value) = entry.map_err(|error| store_error(&self.folder, error))?;
            let key = String::from_utf8(key.to_vec())
                .map_err(|_| corrupt("the name of a database entry is not UTF-8 text"))?;
            if !pieces::join(&mut records, key, value.to_vec()) {
                return Err(corrupt("the beginning of a database entry is missing"));
            }
        }
        Ok(records)
    }

    fn commit(&self, batch: &Batch) -> Result<(), StoreError> {
        let mut progress = self.progress();
        if let Some(why) = &progress.failed {
            return Err(StoreError::Failed { why: why.clone() });
        }
        let written = self
            .split_batch(batch)
            .and_then(|steps| steps.into_iter().try_for_each(|writes| self.write(&mut progress, writes)));
        written.inspect_err(|error| progress.failed = Some(error.to_string()))
    }
}

/// Reads one of the store's own counters, such as the number of commits.
fn read_counter(folder: &Path, db: &sled::Db, key: &[u8]) -> Result<Option<u64>, StoreError> {
    let Some(bytes) = db.get(key).map_err(|error| store_error(folder, error))? else { return Ok(None) };
    let number = bytes.as_ref().try_into().map(u64::from_be_bytes);
    let why = format!("the internal counter {} is not a number", key.escape_ascii());
    number.map(Some).map_err(|_| StoreError::Corrupt { path: folder.to_owned(), why })
}

/// Returns the number of commits that sled has stored. This number normally equals the count in the
/// [`CommitCountFile`]. It may also be higher by one, if the last commit was stored but not
/// acknowledged. Any other number is an error.
fn verify_commit_count(folder: &Path, db: &sled::Db, witness: &CommitCountFile) -> Result<u64, StoreError> {
    let corrupt = |why: String| StoreError::Corrupt { path: folder.to_owned(), why };
    let known = read_counter(folder, db, COMMITS)?.unwrap_or(0);
    let file = folder.join("witness");
    let file = file.display();
    let unreadable = |error| {
        corrupt(format!(
            "the file {file}, which counts the database's writes, cannot be read. Cause: {error}"
        ))
    };
    match witness.read().map_err(unreadable)? {
        None if known == 0 => Ok(0),
        None => {
            Err(corrupt(format!("the file {file}, which counts the database's writes, is missing or empty")))
        }
        Some(seen) if known == seen || known == seen + 1 => Ok(known),
        Some(seen) if known < seen => {
            Err(corrupt(format!("the database has lost the last {} of its {seen} writes", seen - known)))
        }
        Some(seen) => Err(corrupt(format!(
            "two write counters disagree. The counter in the database is {known}, but the counter in the \
             file {file} is {seen}"
        ))),
    }
}

/// Prepares the folder for a new store. Removes any files left by an interrupted attempt, and
/// creates the file [`UNFINISHED`]. If the store was opened successfully before, changes nothing
/// and returns false.
fn prepare_new_store(folder: &Path) -> io::Result<bool> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name() != LOCK {
            found.push(entry);
        }
    }
    let unfinished = |entry: &fs::DirEntry| entry.file_name() == UNFINISHED;
    if !found.is_empty() && !found.iter().any(unfinished) {
        return Ok(false);
    }
    for entry in found.iter().filter(|entry| !unfinished(entry)) {
        // The only subfolder that can exist is sled's `blobs`. It is empty before the first commit,
        // so `remove_dir` is enough.
        let remove = if entry.file_type()?.is_dir() { fs::remove_dir } else { fs::remove_file };
        remove(entry.path())?;
    }
    open_data(&folder.join(UNFINISHED))?.sync_all()?;
    sync(folder)?;
    Ok(true)
}

pub(super) fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Opens one of the store's files, and creates it if it does not exist. A new file is readable only
/// by its owner.
pub(super) fn open_data(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Locks the store's folder with Liftlock's own lock file. sled has a lock too, but Liftlock would
/// have to parse sled's error message to detect that another process holds that lock.
pub(super) fn lock(folder: &Path) -> Result<Flock<File>, StoreError> {
    let path = folder.join(LOCK);
    let file =
        open_data(&path).map_err(|source| StoreError::Io { path: path.clone(), what: "opened", source })?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        Errno::EWOULDBLOCK => StoreError::Locked { path: folder.to_owned() },
        errno => StoreError::Io { path, what: "locked", source: errno.into() },
    })
}

/// Opens sled. Some kinds of damage make sled return an error, others make it panic. This function
/// returns an error for both.
fn open_sled(folder: &Path) -> Result<sled::Db, StoreError> {
    let config = sled::Config::new()
        .path(folder)
        .flush_every_ms(None)
        // The coordinator reads the store only when it starts, and for a backup.
        .cache_capacity(4 * 1024 * 1024)
        .mode(sled::Mode::LowSpace);
    match panic::catch_unwind(AssertUnwindSafe(|| config.open())) {
        Ok(opened) => opened.map_err(|error| store_error(folder, error)),
        Err(payload) => {
            Err(StoreError::Corrupt { path: folder.to_owned(), why: panic_message(payload.as_ref()) })
        }
    }
}

fn panic_message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied())
        .unwrap_or("the database library sled failed and gave no reason")
        .to_owned()
}

fn store_error(folder: &Path, error: sled::Error) -> StoreError {
    let path = folder.to_owned();
    match error {
        sled::Error::Io(source) => {
            // sled can wrap an I/O error and drop its OS error code. In that case, build a plain
            // error from the `ErrorKind`.
            let wrapped = source.raw_os_error().is_none() && source.kind() != io::ErrorKind::Other;
            let source = if wrapped { source.kind().into() } else { source };
            StoreError::Io { path, what: "read or written", source }
        }
        sled::Error::Corruption { .. } => StoreError::Corrupt { path, why: "a checksum is wrong".to_owned() },
        other => StoreError::Corrupt { path, why: other.to_string() },
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests check the files of the store")]
mod tests {
    use std::fs;
    use std::os::unix::fs::{FileExt, PermissionsExt};

    use super::pieces::MAX_PIECE;
    use super::*;

    fn batch(number: u32) -> Batch {
        let mut batch = Batch::default();
        batch.put(format!("history/{number:05}"), &format!("record {number}")).unwrap();
        batch.put("fence".to_owned(), &number).unwrap();
        batch
    }

    fn filled(commits: u32) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let store = SledStore::open(folder.path()).unwrap();
        (1..=commits).for_each(|number| store.commit(&batch(number)).unwrap());
        folder
    }

    fn open_error(folder: &Path) -> StoreError {
        SledStore::open(folder).err().expect("it opened")
    }

    /// A removed record does not come back when the store is opened again. A new record can then
    /// use the same key.
    #[test]
    fn removed_records_stay_removed_after_the_store_is_reopened() {
        let folder = filled(3);
        let open = || SledStore::open(folder.path()).unwrap();
        let change = |change: &dyn Fn(&mut Batch)| {
            let mut batch = Batch::default();
            change(&mut batch);
            open().commit(&batch).unwrap();
        };
        let long = "a reason ".repeat(MAX_PIECE);
        change(&|batch| batch.put("history/00002".to_owned(), &long).unwrap());
        change(&|batch| {
            for key in ["history/00001", "history/00002", "never/there"] {
                batch.remove(key.to_owned());
            }
        });
        assert_eq!(open().load().unwrap().into_keys().collect::<Vec<_>>(), ["fence", "history/00003"]);
        change(&|batch| batch.put("history/00002".to_owned(), &"short").unwrap());
        assert_eq!(open().load().unwrap()["history/00002"], b"\"short\"");
    }

    #[test]
    fn closing_a_store_waits_until_its_file_is_unlocked() {
        let folder = tempfile::tempdir().unwrap();
        let data = || open_data(&folder.path().join("db")).unwrap();
        let held = Flock::lock(data(), FlockArg::LockExclusiveNonblock).unwrap();
        let let_go = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let_go.store(true, std::sync::atomic::Ordering::SeqCst);
                drop(held);
            });
            drop(Data(data()));
            assert!(let_go.load(std::sync::atomic::Ordering::SeqCst));
        });
    }

    /// The test opens and closes several stores in parallel, so that sled's background threads are
    /// busy.
    #[test]
    fn store_can_be_opened_again_right_after_closing() {
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    let folder = tempfile::tempdir().unwrap();
                    for number in 1..=40 {
                        SledStore::open(folder.path()).unwrap().commit(&batch(number)).unwrap();
                    }
                });
            }
        });
    }

    #[test]
    fn store_cannot_be_opened_while_it_is_already_open() {
        let folder = tempfile::tempdir().unwrap();
        let _first = SledStore::open(folder.path()).unwrap();
        assert!(matches!(open_error(folder.path()), StoreError::Locked { .. }));
    }

    // Invariant: CRASH-6
    #[test]
    fn every_attempt_to_open_a_corrupt_store_fails() {
        let folder = filled(100);
        let path = folder.path().join("db");
        let clean = fs::File::open(&path).unwrap().metadata().unwrap().len();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.write_all_at(b"damage", clean / 2).unwrap();
        for _ in 0..2 {
            let error = open_error(folder.path());
            assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
            assert!(error.to_string().contains("the database has lost the last"), "{error}");
        }
    }

    fn names_in(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// The name and content of the file that sled writes when it opens the store in this folder.
    fn written_at_start(folder: &Path) -> (String, Vec<u8>) {
        let copy = tempfile::tempdir().unwrap();
        for name in names_in(folder) {
            if name == "blobs" {
                fs::create_dir(copy.path().join(name)).unwrap();
            } else {
                fs::copy(folder.join(&name), copy.path().join(&name)).unwrap();
            }
        }
        drop(SledStore::open(copy.path()).unwrap());
        let name = names_in(copy.path()).into_iter().find(|name| name.starts_with("snap.")).unwrap();
        let bytes = fs::read(copy.path().join(&name)).unwrap();
        (name, bytes)
    }

    #[test]
    fn coordinator_loses_no_records_if_it_crashes_during_startup() {
        let folder = filled(30);
        for start in 1..=2_u32 {
            let (name, bytes) = written_at_start(folder.path());
            let part = folder.path().join(format!("{name}.generating"));
            // sled writes the file in three parts: the content, the content's length (8 bytes), and
            // a checksum (4 bytes).
            for length in [0, 5, bytes.len() - 12, bytes.len() - 4, bytes.len() - 1, bytes.len()] {
                let before = names_in(folder.path());
                fs::write(&part, &bytes[..length]).unwrap();
                leftovers::remove_unfinished(folder.path()).unwrap();
                assert_eq!(part.exists(), length == bytes.len(), "{length} of {} bytes", bytes.len());
                assert!(before.iter().all(|name| folder.path().join(name).exists()));
            }
            fs::write(&part, &bytes[..bytes.len() / 2]).unwrap();
            let store = SledStore::open(folder.path()).unwrap();
            assert_eq!(store.load().unwrap().len(), usize::try_from(30 + start).unwrap());
            store.commit(&batch(30 + start)).unwrap();
        }
    }

    #[test]
    fn store_does_not_open_if_its_sled_snapshot_is_damaged() {
        let folder = filled(30);
        drop(SledStore::open(folder.path()).unwrap());
        let name = names_in(folder.path()).into_iter().find(|name| name.starts_with("snap.")).unwrap();
        let snapshot = folder.path().join(name);
        let bytes = fs::read(&snapshot).unwrap();
        fs::write(&snapshot, &bytes[..bytes.len() / 2]).unwrap();
        assert!(matches!(open_error(folder.path()), StoreError::Corrupt { .. }));
        assert!(snapshot.exists(), "a finished file was removed");
    }

    #[test]
    fn store_without_its_data_file_is_refused() {
        let folder = filled(3);
        fs::remove_file(folder.path().join("db")).unwrap();
        assert!(matches!(open_error(folder.path()), StoreError::Corrupt { .. }));
    }

    #[test]
    fn store_does_not_open_if_its_commit_count_file_is_missing_or_damaged() {
        let folder = filled(3);
        let path = folder.path().join("witness");
        OpenOptions::new().write(true).open(&path).unwrap().set_len(4).unwrap();
        assert!(matches!(open_error(folder.path()), StoreError::Corrupt { .. }));
        fs::remove_file(&path).unwrap();
        assert!(matches!(open_error(folder.path()), StoreError::Corrupt { .. }));
    }

    /// The store keeps the number of its commits in the file `witness`, and updates this file after
    /// each commit. The test simulates a crash between a commit and this update.
    #[test]
    fn database_keeps_the_last_transaction_if_a_crash_leaves_its_counter_file_outdated() {
        let folder = filled(3);
        CommitCountFile::open(&folder.path().join("witness")).unwrap().write(2).unwrap();
        // The store keeps its last two commit counts in a separate file, here 3 and 2. Overwrite
        // the 3 with zeros to simulate a crash before it was written.
        let file = OpenOptions::new().write(true).open(folder.path().join("witness")).unwrap();
        file.write_all_at(&[0; 16], 4096).unwrap();
        assert_eq!(SledStore::open(folder.path()).unwrap().load().unwrap()["fence"], b"3");
    }

    // Invariant: SIZE-1
    #[test]
    fn record_of_any_length_can_be_replaced_by_a_shorter_one() {
        let folder = tempfile::tempdir().unwrap();
        for length in [1, 100_000, MAX_PIECE - 2, 1_000_000, MAX_PIECE - 1, 2 * MAX_PIECE, 3] {
            let text = "x".repeat(length);
            let mut long = batch(1);
            long.put("history/1".to_owned(), &text).unwrap();
            SledStore::open(folder.path()).unwrap().commit(&long).unwrap();
            let entries = SledStore::open(folder.path()).unwrap().load().unwrap();
            assert_eq!(entries.len(), 3);
            assert_eq!(entries["history/1"], serde_json::to_vec(&text).unwrap());
        }
    }

    // Invariant: CRASH-6
    /// The test uses large batches, because real batches can be large too, for example if thousands
    /// of nodes must be rolled back.
    #[test]
    fn interrupted_commit_stores_either_all_of_its_changes_or_none() {
        let large = |round: u32| {
            let mut batch = Batch::default();
            for number in 0..4000 {
                batch
                    .put(format!("rollout/1/node/{number:05}"), &format!("{round} {}", "x".repeat(80)))
                    .unwrap();
            }
            batch
        };
        let found: Vec<bool> = (0..)
            .map_while(|written| {
                let folder = tempfile::tempdir().unwrap();
                let store = SledStore::open(folder.path()).unwrap();
                store.commit(&large(1)).unwrap();
                let steps = store.split_batch(&large(2)).unwrap();
                let all = steps.len();
                for writes in steps.into_iter().take(written) {
                    store.write(&mut store.progress(), writes).unwrap();
                }
                drop(store);
                let entries = SledStore::open(folder.path()).unwrap().load().unwrap();
                let is = |batch: &Batch| {
                    batch.writes().eq(entries.iter().map(|(key, value)| (key.as_str(), value.as_slice())))
                };
                assert!(
                    is(&large(1)) || is(&large(2)),
                    "only a part was written after {written} of {all} writes"
                );
                (written <= all).then(|| is(&large(2)))
            })
            .collect();
        assert!(found.len() > 5 && found.is_sorted() && !found[0] && found[found.len() - 1], "{found:?}");
    }

    #[test]
    fn sled_creates_no_separate_files_for_long_values() {
        let folder = tempfile::tempdir().unwrap();
        let store = SledStore::open(folder.path()).unwrap();
        let value = "x".repeat(3 * MAX_PIECE - 2);
        let mut much = Batch::default();
        (0..100).for_each(|number| much.put(format!("history/{number:05}"), &value).unwrap());
        store.commit(&much).unwrap();
        for round in 0..4 {
            for number in 0..200 {
                let mut batch = Batch::default();
                batch.put(format!("history/{:05}", number * 7 % 200), &value).unwrap();
                batch.put(format!("rollout/{round}"), &value).unwrap();
                store.commit(&batch).unwrap();
            }
        }
        assert_eq!(fs::read_dir(folder.path().join("blobs")).unwrap().count(), 0);
    }

    #[test]
    fn only_the_owner_may_read_the_store() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("store");
        let _store = SledStore::open(&folder).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&folder), 0o700);
        assert_eq!(mode(&folder.join("db")), 0o600);
    }

    #[test]
    fn error_says_which_folder_is_not_writable() {
        let error = open_error(Path::new("/proc/liftlock"));
        assert!(error.to_string().contains("/proc/liftlock"), "{error}");
    }
}
