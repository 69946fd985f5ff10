//! Restores the coordinator's state from a backup.
//!
//! The restore builds a new store from the backup, in a folder beside the existing store. Then it
//! swaps the two folders atomically, so an interrupted restore changes nothing. The restore also
//! writes the CA from the backup into the new store's folder. The coordinator installs this CA at
//! its next start ([`install_ca`]).
//!
//! A restore does not undo a rotation of the CA, because the agents already use the new CA.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use liftlock_identity::authority::{KeyAndCertificate, ca_fingerprint, read_ca, remove_ca, write_ca};
use liftlock_identity::clock::Clock;
use liftlock_identity::files::{self, FileError};
use liftlock_identity::rotation;

use super::settle::{Stopped, settle};
use super::{Backup, BackupError};
use crate::{Batch, SledStore, Store, StoreError, StoreSwap};

/// The names of two subfolders of the state folder: `STORE` holds the store, and `CA` holds the
/// CA's files.
pub(super) const STORE: &str = "store";
pub(super) const CA: &str = "ca";

/// The number of records that are written in one batch.
const RECORDS_A_BATCH: usize = 500;

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The folder that now holds the coordinator's previous state. `None` if there was no previous
    /// state.
    pub earlier: Option<PathBuf>,
    /// How the restore stopped the unfinished rollout in the backup. `None`
    /// if the restore changed no rollout.
    pub stopped: Option<Stopped>,
    /// Whether the restore has discarded one of the coordinator's existing CAs.
    pub dropped_ca: bool,
}

/// Restores the state of a stopped coordinator. An existing state is replaced only if `replace` is
/// true; the old state is then kept in another folder. After an error, the state is unchanged.
pub fn restore(
    backup: &Backup,
    state_dir: &Path,
    replace: bool,
    clock: &dyn Clock,
) -> Result<Restored, BackupError> {
    exchange_state(backup, state_dir, replace, clock).map_err(|error| explain_full_disk(error, state_dir))
}

/// Puts the state folder's path into a "disk full" error. The original error names the folder of
/// the new store. That path would not help the user, because a failed restore removes the folder.
fn explain_full_disk(error: BackupError, state_dir: &Path) -> BackupError {
    match &error {
        BackupError::NotRestored(StoreError::Io { source, .. })
        | BackupError::File(FileError { source, .. })
            if matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
        {
            BackupError::NoSpace(state_dir.to_owned())
        }
        _ => error,
    }
}

fn exchange_state(
    backup: &Backup,
    state_dir: &Path,
    replace: bool,
    clock: &dyn Clock,
) -> Result<Restored, BackupError> {
    become_owner(state_dir)?;
    let (store, now_ms) = (state_dir.join(STORE), clock.unix_ms());
    let exchange = StoreSwap::begin(&store, state_dir.join(name(clock)))
        .map_err(|error| refused_lock(error, state_dir))?;
    // A restore puts the CA in the store's folder. The CA stays there until the coordinator starts.
    let present_folder = if read_ca(&store)?.is_some() { store.clone() } else { state_dir.join(CA) };
    let (present, present_next) = (read_ca(&present_folder)?, rotation::next_ca(&present_folder)?);
    let Authorities { ca, next, dropped_ca } = Authorities::choose(backup, &present_folder, clock)?;
    let is_first = exchange.replaces_nothing().map_err(BackupError::NotRestored)?;
    let occupied = !is_first || dropped_ca;
    if occupied && !replace {
        return Err(BackupError::Occupied(state_dir.to_owned()));
    }
    let stopped = SledStore::open(exchange.folder())
        .and_then(|new| fill(&new, backup, now_ms))
        .map_err(BackupError::NotRestored)?;
    rotation::set_next(exchange.folder(), next.as_ref())?;
    write_ca(exchange.folder(), &ca)?;
    if occupied {
        // Save the old CAs in the folder of the old store. If an operator later puts the old store
        // back, the coordinator installs the old CAs with it.
        rotation::set_next(&store, present_next.as_ref())?;
        present.map_or(Ok(()), |present| write_ca(&store, &present))?;
    }
    Ok(Restored { earlier: exchange.finish()?, stopped, dropped_ca })
}

/// Creates the state folder if it is missing, and makes this process run as its owner.
pub(super) fn become_owner(state_dir: &Path) -> Result<(), BackupError> {
    files::make_folder(state_dir)?;
    if files::act_as_owner(state_dir)? { Ok(()) } else { Err(BackupError::NotOwner(state_dir.to_owned())) }
}

/// Explains why the store in the state folder could not be locked.
pub(super) fn refused_lock(error: StoreError, state_dir: &Path) -> BackupError {
    match error {
        StoreError::Locked { .. } => BackupError::Running(state_dir.to_owned()),
        error => BackupError::NotRestored(error),
    }
}

/// The certificate authorities that the coordinator has after the restore.
pub(super) struct Authorities {
    pub(super) ca: KeyAndCertificate,
    pub(super) next: Option<KeyAndCertificate>,
    /// Whether the restore discards one of the coordinator's current CAs. Only the CAs in the
    /// fields `ca` and `next` are kept.
    pub(super) dropped_ca: bool,
}

impl Authorities {
    /// Chooses the active CA and the next CA for the restored state. A next CA exists only during a
    /// CA rotation. `present` is the folder with the coordinator's current CAs.
    ///
    /// If the coordinator's active CA is one of the backup's CAs, it stays active, so that the
    /// restore does not undo a rotation. The coordinator then also keeps its next CA, or takes the
    /// backup's if it has none. If the active CA is not in the backup, both CAs come from the
    /// backup.
    pub(super) fn choose(backup: &Backup, present: &Path, clock: &dyn Clock) -> Result<Self, FileError> {
        let (in_use, present_next) = (ca_fingerprint(present)?, rotation::intact_next_ca(present, clock)?);
        let used = [in_use.clone(), present_next.as_ref().and_then(KeyAndCertificate::fingerprint)];
        let mut saved = [Some(backup.ca()), backup.next_ca()].into_iter().flatten();
        let (ca, next) = match saved.find(|ca| ca.fingerprint() == in_use) {
            Some(ca) => (ca, present_next.or(backup.next_ca())),
            None => (backup.ca(), backup.next_ca()),
        };
        let next = next.filter(|next| *next != ca);
        let kept = [ca.fingerprint(), next.as_ref().and_then(KeyAndCertificate::fingerprint)];
        let dropped_ca = used.iter().any(|used| used.is_some() && !kept.contains(used));
        Ok(Self { ca, next, dropped_ca })
    }
}

/// Returns the name of a restore's working folder. The restore builds the new store in this folder.
/// Then the old and the new store swap places, so the folder ends up with the old store.
pub(super) fn name(clock: &dyn Clock) -> String {
    format!("before-restore-{}", clock.now().strftime("%Y%m%dT%H%M%SZ"))
}

/// Fills an empty store with the records of a backup.
pub(super) fn fill(store: &dyn Store, backup: &Backup, now_ms: u64) -> Result<Option<Stopped>, StoreError> {
    let records: Vec<_> = backup.records().iter().collect();
    for records in records.chunks(RECORDS_A_BATCH) {
        let mut batch = Batch::default();
        for (key, value) in records {
            batch.put((*key).clone(), *value)?;
        }
        store.commit(&batch)?;
    }
    settle(store, now_ms)
}

/// Installs the CA that a restore has left in the store's folder. Does nothing if that folder
/// contains no CA. Call this function only while the store is locked, and before the CA is opened.
pub fn install_ca(state_dir: &Path) -> Result<(), FileError> {
    let store = state_dir.join(STORE);
    let Some(ca) = read_ca(&store)? else { return Ok(()) };
    let folder = state_dir.join(CA);
    files::make_folder(&folder)?;
    write_ca(&folder, &ca)?;
    rotation::set_next(&folder, rotation::next_ca(&store)?.as_ref())?;
    remove_ca(&store)?;
    rotation::set_next(&store, None)
}

#[cfg(test)]
mod tests {
    use liftlock_identity::authority::Authority;
    use liftlock_identity::clock::SystemClock;
    use liftlock_testing::assert_fails;

    use super::*;
    use crate::records::Saved;

    /// A state folder with a CA and a store. `fence` is the highest fencing token in this store.
    fn coordinator(fence: u64) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        Authority::open(&folder.path().join(CA), &SystemClock).unwrap();
        let store = SledStore::open(&folder.path().join(STORE)).unwrap();
        Saved::load(&store).unwrap();
        let mut batch = Batch::default();
        batch.put("fence".to_owned(), &serde_json::json!({"highest": fence})).unwrap();
        store.commit(&batch).unwrap();
        folder
    }

    fn backup_of(state_dir: &Path) -> Backup {
        let records = SledStore::open(&state_dir.join(STORE)).unwrap().load().unwrap();
        let ca = state_dir.join(CA);
        let backup = Backup::new(5, read_ca(&ca).unwrap().unwrap(), None, records).unwrap();
        backup.with_next_ca(rotation::next_ca(&ca).unwrap())
    }

    /// Returns the CA and the highest fencing token that the coordinator would find in this state
    /// folder at its next start.
    fn started(state_dir: &Path) -> (String, u64) {
        let store = SledStore::open(&state_dir.join(STORE)).unwrap();
        install_ca(state_dir).unwrap();
        Authority::require(&state_dir.join(CA)).unwrap();
        let authority = Authority::open(&state_dir.join(CA), &SystemClock).unwrap();
        (authority.fingerprint().to_owned(), Saved::load(&store).unwrap().fence.0)
    }

    #[test]
    fn backup_is_restored_into_an_empty_folder() {
        let old = coordinator(7);
        let backup = backup_of(old.path());
        let new = tempfile::tempdir().unwrap();
        let restored = restore(&backup, &new.path().join("state"), false, &At(1_000)).unwrap();
        assert_eq!((restored.earlier, restored.stopped), (None, None));
        assert_eq!(started(&new.path().join("state")), (started(old.path()).0, 1_000_007));
    }

    // Invariant: BACKUP-6
    /// The test also checks that the previous state is not deleted: the restore moves it to another
    /// folder.
    #[test]
    fn restore_overwrites_existing_state_only_with_the_replace_option() {
        let (old, new) = (coordinator(7), coordinator(3));
        let before = started(new.path());
        let backup = backup_of(old.path());
        let names = || files::entries(new.path()).unwrap();
        let found = names();
        assert_fails(restore(&backup, new.path(), false, &SystemClock), &["--replace"]);
        assert_eq!((started(new.path()), names()), (before.clone(), found));

        let restored = restore(&backup, new.path(), true, &At(1_000)).unwrap();
        assert_eq!(started(new.path()), (started(old.path()).0, 1_000_007));

        // An operator can undo the restore by moving the earlier store back.
        let (earlier, store) = (restored.earlier.unwrap(), new.path().join(STORE));
        swap(&earlier, &store);
        assert_eq!(started(new.path()), before);
    }

    // Invariant: LEASE-2
    #[test]
    fn second_restore_of_a_backup_does_not_repeat_the_tokens_of_the_first() {
        let state = coordinator(7);
        let backup = backup_of(state.path());
        for at_ms in [1_800_000_000_000, 1_800_000_060_000] {
            restore(&backup, state.path(), true, &At(at_ms)).unwrap();
            assert_eq!(started(state.path()).1, at_ms);
        }
    }

    // Invariant: ACCESS-11
    #[test]
    fn restoring_a_backup_does_not_undo_a_ca_rotation() {
        let state = coordinator(7);
        let folder = state.path().join(CA);
        let restored = |backup: &Backup, at_ms| {
            let dropped_ca = restore(backup, state.path(), true, &At(at_ms)).unwrap().dropped_ca;
            started(state.path());
            (read_ca(&folder).unwrap(), rotation::next_ca(&folder).unwrap(), dropped_ca)
        };
        let before = backup_of(state.path());
        rotation::start(&folder, &SystemClock).unwrap();
        let during = backup_of(state.path());
        let (old, new) = (Some(before.ca()), during.next_ca());
        assert!(restored(&before, 1_000) == (old.clone(), new.clone(), false));

        files::remove(&folder.join("ca-key.pem")).unwrap();
        assert!(restored(&before, 2_000) == (old.clone(), new.clone(), false));
        files::write(&folder.join("next/ca-key.pem"), "damaged").unwrap();
        assert!(restored(&during, 3_000) == (old.clone(), new.clone(), false));

        rotation::finish(&folder).unwrap();
        started(state.path());
        assert!(restored(&during, 4_000) == (new, None, false));
        // This backup was made before the CA rotation and has no record of it. So restoring this
        // backup reinstalls the old CA.
        assert!(restored(&before, 5_000) == (old, None, true));
    }

    #[test]
    fn disk_full_error_mentions_the_state_folder() {
        let message = |variant: fn(StoreError) -> BackupError, kind: ErrorKind| {
            let error = StoreError::Io { path: "/state/new".into(), what: "written", source: kind.into() };
            explain_full_disk(variant(error), Path::new("/state")).to_string()
        };
        let unchanged = "in /state, so nothing was changed";
        assert!(message(BackupError::NotRestored, ErrorKind::StorageFull).contains(unchanged));
        assert!(message(BackupError::NotRestored, ErrorKind::PermissionDenied).contains("/state/new"));
        // `BackupError::Store` can occur after the restored store has replaced the old one. So its
        // message must not say that nothing was changed.
        assert!(!message(BackupError::Store, ErrorKind::StorageFull).contains(unchanged));
    }

    fn swap(one: &Path, other: &Path) {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).unwrap();
    }

    struct At(u64);

    impl Clock for At {
        fn unix_ms(&self) -> u64 {
            self.0
        }
    }

    #[test]
    fn restoring_a_backup_keeps_a_copy_of_the_coordinator_state_that_it_replaces() {
        let (first, second, state) = (coordinator(1), coordinator(2), coordinator(3));
        restore(&backup_of(first.path()), state.path(), true, &At(1_000)).unwrap();
        let restored = restore(&backup_of(second.path()), state.path(), true, &At(9_000)).unwrap();
        swap(&restored.earlier.unwrap(), &state.path().join(STORE));
        assert_eq!(started(state.path()), (started(first.path()).0, 1_000_001));
    }

    #[test]
    fn restore_is_refused_while_the_coordinator_runs() {
        let state = coordinator(7);
        let backup = backup_of(state.path());
        let store = SledStore::open(&state.path().join(STORE)).unwrap();
        let refused = restore(&backup, state.path(), true, &SystemClock);
        assert_fails(refused, &["systemctl stop liftlock"]);
        drop(store);
        assert_eq!(started(state.path()).1, 7);
    }

    // Invariant: BACKUP-6
    #[test]
    fn restoring_a_backup_with_unreadable_records_changes_nothing() {
        let state = coordinator(7);
        let ca = read_ca(&state.path().join(CA)).unwrap().unwrap();
        let records = [("format".to_owned(), b"{\"version\":99}".to_vec())];
        let backup = Backup::new(5, ca, None, records).unwrap();
        let found = files::entries(state.path()).unwrap();
        let refused = restore(&backup, state.path(), true, &SystemClock);
        assert_fails(refused, &["nothing was changed", "Install the newer version"]);
        assert_eq!(files::entries(state.path()).unwrap(), found);
        assert_eq!(started(state.path()).1, 7);
    }
}
