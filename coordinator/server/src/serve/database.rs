//! The store of one term: sled in the state folder, or the etcd that the coordinators share.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use liftlock_identity::authority::Authority;
use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_identity::files;
use liftlock_store::backup::install_ca;
use liftlock_store::choice::choose_sled;
use liftlock_store::etcd::{Candidate, EtcdStore};
use liftlock_store::{Batch, SledStore, Store, StoreError};
use tokio::time::sleep;

use super::ServeError;
use crate::blocking::blocking;

/// How often the coordinator looks whether it still leads. Only its port waits for this, because
/// the keeper asks the store itself.
const LEAD_CHECK: Duration = Duration::from_millis(100);

/// How often the coordinator tests whether a failed store would take writes again.
const RECOVERY_CHECK: Duration = Duration::from_secs(3);

/// How many bytes the disk must take before sled is opened again. Opening writes too.
const ROOM: usize = 8 << 20;

/// An open store. Its clones share it.
#[derive(Clone)]
pub(super) enum Database {
    Sled(Arc<Local>),
    Etcd(Arc<EtcdStore>),
}

/// A sled store that can be closed while a slow request still holds the keeper.
pub(super) struct Local {
    state_dir: PathBuf,
    store: RwLock<Option<SledStore>>,
    has_failed: AtomicBool,
}

impl Database {
    /// Opens the store in the state folder. Its lock keeps other coordinators out of that folder.
    pub(super) fn sled(state_dir: &Path) -> Result<Self, ServeError> {
        files::make_folder(state_dir)?;
        choose_sled(state_dir)?;
        let store = SledStore::open(&state_dir.join("store"))?;
        install_ca(state_dir)?;
        // If the store has records, the CA must already exist, because the coordinator creates the CA
        // before its first record. So never create a new CA in this case.
        if !store.load()?.is_empty() {
            Authority::require(&state_dir.join("ca"))?;
        }
        let (state_dir, store) = (state_dir.to_owned(), RwLock::new(Some(store)));
        Ok(Self::Sled(Arc::new(Local { state_dir, store, has_failed: AtomicBool::new(false) })))
    }

    /// Opens the store in etcd, and puts its CA into the state folder.
    pub(super) fn etcd(leader: Arc<Candidate>, state_dir: &Path) -> Result<Self, ServeError> {
        let store = EtcdStore::open(leader)?;
        store.share_ca(&state_dir.join("ca"), &SystemClock)?;
        store.skip_used_tokens(SystemClock.unix_ms())?;
        if store.serves_kubernetes() {
            tracing::warn!(
                "the coordinators' etcd also stores a Kubernetes cluster. Note: If an upgrade breaks that \
                 etcd, no coordinator can roll it back. Hint: Give the coordinators an etcd of their own"
            );
        }
        Ok(Self::Etcd(Arc::new(store)))
    }

    /// The store in etcd; `None` for sled.
    pub(super) fn shared(&self) -> Option<Arc<EtcdStore>> {
        match self {
            Self::Sled(_) => None,
            Self::Etcd(store) => Some(Arc::clone(store)),
        }
    }

    /// Waits until this coordinator cannot be sure that it leads.
    pub(super) async fn lost(&self) {
        let Self::Etcd(store) = self else { return pending().await };
        while store.is_owned() {
            sleep(LEAD_CHECK).await;
        }
    }

    /// Waits until a commit has failed and its cause is gone. The term lasts until then, so that
    /// agents can renew their leases and operators can see what is wrong.
    pub(super) async fn recoverable(&self) {
        loop {
            sleep(RECOVERY_CHECK).await;
            let database = self.clone();
            let can_recover = move || match database {
                Self::Sled(local) => local.has_failed.load(Ordering::Relaxed) && local.has_room(),
                Self::Etcd(store) => store.can_recover(),
            };
            if blocking(can_recover).await {
                return;
            }
        }
    }

    /// Frees the store for the next term.
    pub(super) fn close(&self, state_dir: &Path) {
        match self {
            Self::Sled(local) => *local.store.write().unwrap_or_else(PoisonError::into_inner) = None,
            Self::Etcd(store) => {
                // A change by `liftlock ca` takes effect with a restart, after which a standby leads.
                if store.is_owned()
                    && let Err(error) = store.share_ca(&state_dir.join("ca"), &SystemClock)
                {
                    tracing::warn!("cannot pass changes of the CA on to the next leader. Cause: {error}");
                }
                store.leader().resign();
            }
        }
    }
}

impl Local {
    fn with<T>(&self, call: impl FnOnce(&SledStore) -> Result<T, StoreError>) -> Result<T, StoreError> {
        call(self.store.read().unwrap_or_else(PoisonError::into_inner).as_ref().ok_or(StoreError::Closed)?)
    }

    /// Writes a file to find out, because free space says nothing about quotas or a failing disk.
    fn has_room(&self) -> bool {
        let probe = self.state_dir.join("store/probe");
        files::write_named(&probe, &vec![1; ROOM]).and_then(|()| files::remove(&probe)).is_ok()
    }
}

impl Store for Database {
    fn load(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        match self {
            Self::Sled(local) => local.with(Store::load),
            Self::Etcd(store) => store.load(),
        }
    }

    fn commit(&self, batch: &Batch) -> Result<(), StoreError> {
        match self {
            Self::Sled(local) => local
                .with(|store| store.commit(batch))
                .inspect_err(|_| local.has_failed.store(true, Ordering::Relaxed)),
            Self::Etcd(store) => store.commit(batch),
        }
    }

    fn is_owned(&self) -> bool {
        match self {
            // Only closing takes the lock for writing.
            Self::Sled(local) => local.store.try_read().is_ok_and(|store| store.is_some()),
            Self::Etcd(store) => store.is_owned(),
        }
    }
}
