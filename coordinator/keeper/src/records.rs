//! Reads the whole store, for a backup.

use std::collections::BTreeMap;

use super::{Keeper, Result};

impl Keeper {
    /// A consistent snapshot of all records in the store. The values are JSON.
    pub fn records(&self) -> Result<BTreeMap<String, Vec<u8>>> {
        // Hold the lock, so that no change is stored while the records are being read.
        let _state = self.lock();
        Ok(self.store.load()?)
    }

    /// SHA-256 of the certificate of the coordinator's CA, in lower-case hexadecimal.
    pub fn ca_sha256(&self) -> &str {
        self.authority.fingerprint()
    }
}
