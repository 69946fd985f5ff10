//! Shares the CA between the coordinators. etcd has it encrypted, and each coordinator has a copy in
//! its state folder. `liftlock ca` changes the leader's copy, so of two states the later one wins.

use std::io;
use std::path::Path;

use liftlock_identity::clock::Clock;
use liftlock_identity::rotation::CaState;

use super::{Etcd, EtcdError, EtcdStore};
use crate::{Batch, StoreError};

pub(super) const CA: &str = "ca";

impl Etcd {
    /// Brings the CA in `folder` up to date, and returns it. Returns `None` and changes nothing if
    /// no CA exists yet, or if the folder is further in a rotation than etcd.
    pub fn fetch_ca(&self, folder: &Path) -> Result<Option<CaState>, EtcdError> {
        match (CaState::read(folder)?, self.ca()?) {
            (None, None) => Ok(None),
            (Some(own), Some(shared)) if own == shared => Ok(Some(shared)),
            (Some(own), Some(shared)) if own.follows(&shared) => Ok(None),
            (own, Some(shared)) if own.as_ref().is_none_or(|own| own.knows(&shared.current)) => {
                shared.write(folder)?;
                Ok(Some(shared))
            }
            // With an empty etcd, this CA's revoked certificates would be valid again.
            _ => Err(EtcdError::OtherCa(folder.to_owned())),
        }
    }

    /// The CA in etcd; `None` if no coordinator has led yet.
    pub(crate) fn ca(&self) -> Result<Option<CaState>, EtcdError> {
        let Some(sealed) = self.get(&self.key(CA))? else { return Ok(None) };
        let json =
            self.secret.open(&sealed).ok_or_else(|| EtcdError::WrongSecret(self.secret_file.clone()))?;
        serde_json::from_slice(&json).map_err(|_| EtcdError::Damaged(self.key(CA)))
    }

    pub(super) fn seal(&self, ca: &CaState) -> Result<Vec<u8>, EtcdError> {
        Ok(self.secret.seal(serde_json::to_vec(ca).map_err(io::Error::from)?)?)
    }
}

impl EtcdStore {
    /// Makes etcd and `folder` have the same CA. Creates one if neither has any.
    pub fn share_ca(&self, folder: &Path, clock: &dyn Clock) -> Result<(), StoreError> {
        let etcd = self.leader().etcd();
        if etcd.fetch_ca(folder)?.is_none() {
            // A new CA goes to etcd first. After a crash, a CA that is only in the folder would
            // look like that of another installation.
            self.commit_with_ca(
                &Batch::default(),
                &CaState::intact_or_new(folder, clock).map_err(EtcdError::from)?,
            )?;
            etcd.fetch_ca(folder)?;
        }
        Ok(())
    }
}
