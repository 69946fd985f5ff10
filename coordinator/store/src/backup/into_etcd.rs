//! Restores a backup into the etcd that several coordinators share.
//!
//! The restore joins the election, so that no coordinator can lead meanwhile. It replaces all
//! records and the CA in one write.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use liftlock_identity::clock::Clock;
use liftlock_identity::files;
use liftlock_identity::rotation::CaState;

use super::restore::{Authorities, CA, STORE, become_owner, fill, name, refused_lock};
use super::{Backup, BackupError, Restored};
use crate::choice::mark_in_etcd;
use crate::embedded::lock;
use crate::etcd::{Candidate, Etcd, EtcdError, EtcdStore, Standing};
use crate::memory::MemoryStore;
use crate::{Batch, Store as _, StoreError};

/// Restores the state of coordinators that are all stopped. An existing state is replaced only if
/// `replace` is true; it is then kept as a backup in the state folder.
pub fn restore_into_etcd(
    backup: &Backup,
    etcd: &Arc<Etcd>,
    state_dir: &Path,
    replace: bool,
    clock: &dyn Clock,
) -> Result<Restored, BackupError> {
    become_owner(state_dir)?;
    // The coordinator that is being moved to etcd must not go on with its own store.
    files::make_folder(&state_dir.join(STORE))?;
    let _lock = lock(&state_dir.join(STORE)).map_err(|error| refused_lock(error, state_dir))?;
    let not_restored = |error: EtcdError| BackupError::NotRestored(error.into());
    let candidate = Candidate::enter(etcd, "liftlock restore").map_err(not_restored)?;
    if candidate.standing() == Standing::StandsBy {
        return Err(BackupError::Led(candidate.coordinators().into_iter().next().unwrap_or_default()));
    }
    let store = EtcdStore::open(Arc::new(candidate)).map_err(BackupError::NotRestored)?;
    let present = store.load().map_err(BackupError::NotRestored)?;
    if !present.is_empty() && !replace {
        return Err(BackupError::EtcdOccupied);
    }
    let folder = state_dir.join(CA);
    let shared = match etcd.fetch_ca(&folder) {
        // A restore is the way out of these two.
        Err(EtcdError::WrongSecret(_)) => None,
        Ok(_) | Err(EtcdError::OtherCa(_)) => etcd.ca().map_err(not_restored)?,
        Err(error) => return Err(not_restored(error)),
    };
    let Authorities { ca, next, dropped_ca } = Authorities::choose(backup, &folder, clock)?;
    if dropped_ca && !replace {
        return Err(BackupError::Occupied(state_dir.to_owned()));
    }
    let ca = CaState { current: ca, next, is_finished: false };

    let settled = Arc::new(MemoryStore::default());
    let stopped = fill(&settled, backup, clock.unix_ms()).map_err(BackupError::NotRestored)?;
    let removals = present.keys().map(|key| (key.clone(), Vec::new()));
    let mut batch = Batch { writes: removals.collect() };
    batch.writes.extend(settled.load()?);

    let earlier = (dropped_ca || !present.is_empty()).then(|| state_dir.join(name(clock)));
    if let Some(earlier) = &earlier {
        let own = CaState::read(&folder)?.unwrap_or_else(|| ca.clone());
        own.write(&earlier.join(CA))?;
        files::write(&earlier.join("backup"), &as_backup(present, shared.unwrap_or(own), clock)?)?;
    }
    store.commit_with_ca(&batch, &ca)?;
    mark_in_etcd(state_dir)?;
    ca.write(&folder)?;
    Ok(Restored { earlier, stopped, dropped_ca })
}

fn as_backup(
    records: BTreeMap<String, Vec<u8>>,
    ca: CaState,
    clock: &dyn Clock,
) -> Result<String, StoreError> {
    let backup = Backup::new(clock.unix_ms(), ca.current, None, records);
    let text = backup.and_then(|backup| backup.with_next_ca(ca.next).to_text());
    Ok(text.map_err(|_| EtcdError::Damaged("records/…".to_owned()))?)
}
