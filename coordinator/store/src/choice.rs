//! Remembers whether a state folder belongs to sled or to etcd.
//!
//! A coordinator that changed its store by a setting alone would serve outdated data under the same
//! CA, and could lead beside another. So only a restore changes the store. The mark is in sled's
//! folder, which a restore to sled replaces as a whole.

use std::path::{Path, PathBuf};

use liftlock_identity::authority::read_ca;
use liftlock_identity::files::{self, FileError};

const IN_ETCD: &str = "store/in-etcd";

/// Why a state folder cannot be used with the configured store.
#[derive(Debug, thiserror::Error)]
pub enum ChoiceError {
    /// The folder belongs to etcd.
    #[error(
        "the coordinator with the state folder {} has its database in etcd, but the setting `store` is \
         missing. Hint: Set `store` again. Hint: To leave etcd, stop all coordinators and run `liftlock \
         restore FILE --replace`",
        .0.display()
    )]
    InEtcd(PathBuf),
    /// The folder belongs to sled.
    #[error(
        "the setting `store` names an etcd, but the state folder {} has a database of its own. Hint: To move \
         that database into etcd, restore its backup with `liftlock restore FILE`. Hint: To use what is in \
         etcd instead, move the folder's contents away",
        .0.display()
    )]
    InSled(PathBuf),
    /// The folder cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
}

/// Fails if the folder has served a coordinator on etcd since its last restore.
pub fn choose_sled(state_dir: &Path) -> Result<(), ChoiceError> {
    let mark = state_dir.join(IN_ETCD);
    match files::is_file(&mark)? {
        true if read_ca(&state_dir.join("ca"))?.is_some() => Err(ChoiceError::InEtcd(state_dir.to_owned())),
        // The coordinator has never reached its etcd.
        true => Ok(files::remove(&mark)?),
        false => Ok(()),
    }
}

/// Fails if the folder has a database that was not moved into etcd.
pub fn choose_etcd(state_dir: &Path) -> Result<(), ChoiceError> {
    if !files::is_file(&state_dir.join(IN_ETCD))? && files::is_file(&state_dir.join("store/db"))? {
        return Err(ChoiceError::InSled(state_dir.to_owned()));
    }
    Ok(mark_in_etcd(state_dir)?)
}

pub(crate) fn mark_in_etcd(state_dir: &Path) -> Result<(), FileError> {
    files::make_folder(&state_dir.join("store"))?;
    files::write(&state_dir.join(IN_ETCD), "")
}
