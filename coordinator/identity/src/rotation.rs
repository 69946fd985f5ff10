//! Replaces the coordinator's CA. The rotation has two stages, so that every client can connect
//! throughout.
//!
//! 1. [`start`] creates the new CA, called the next CA. After a restart, the coordinator trusts
//!    both CAs and signs client certificates with the next CA. The coordinator's own certificate is
//!    still signed by the old CA, because a client does not trust the next CA until it has
//!    connected or logged in.
//! 2. [`finish`] marks the rotation as finished. When the coordinator restarts again, it replaces
//!    the old CA with the next CA ([`complete`]).

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::authority::{
    Authority, IdentityError, KeyAndCertificate, make_ca, now_s, read_ca, remove_ca, write_ca,
};
use super::files::{self, FileError};
use crate::clock::Clock;

/// Everything in the folder of a CA, as one coordinator passes it on to another.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CaState {
    /// The CA that signs the coordinator's certificate.
    pub current: KeyAndCertificate,
    /// The next CA, during a rotation.
    pub next: Option<KeyAndCertificate>,
    /// Whether the rotation is marked as finished.
    pub is_finished: bool,
}

impl CaState {
    /// Reads the folder of a CA; `None` if it has no CA.
    pub fn read(ca: &Path) -> Result<Option<Self>, FileError> {
        let (next, is_finished) = (next_ca(ca)?, is_finished(ca)?);
        Ok(read_ca(ca)?.map(|current| Self { current, next, is_finished }))
    }

    /// Reads the folder of a CA, and fails if a CA in it is damaged. If it has none, makes a new CA
    /// in memory.
    pub fn intact_or_new(ca: &Path, clock: &dyn Clock) -> Result<Self, IdentityError> {
        let Some(found) = Self::read(ca)? else {
            return Ok(Self { current: make_ca(now_s(clock))?, next: None, is_finished: false });
        };
        Authority::open_one(ca, clock)?;
        if found.next.is_some() {
            Authority::open_one(&next_folder(ca), clock)?;
        }
        Ok(found)
    }

    /// Makes the folder of a CA have this state.
    pub fn write(&self, ca: &Path) -> Result<(), FileError> {
        files::make_folder(ca)?;
        write_ca(ca, &self.current)?;
        set_next(ca, self.next.as_ref())?;
        if self.is_finished { finish(ca) } else { Ok(()) }
    }

    /// Whether `ca` is the current or the next CA.
    pub fn knows(&self, ca: &KeyAndCertificate) -> bool {
        self.current == *ca || self.next.as_ref() == Some(ca)
    }

    /// Whether this state is further in the same rotation than `earlier`.
    pub fn follows(&self, earlier: &Self) -> bool {
        let next =
            self.next.as_ref().filter(|next| self.current == earlier.current && **next != self.current);
        match &earlier.next {
            None => next.is_some(),
            Some(started) => {
                self.current == *started
                    || (next == Some(started) && self.is_finished && !earlier.is_finished)
            }
        }
    }
}

/// The folder of the next CA. In all functions here, `ca` is the folder of the current CA.
pub fn next_folder(ca: &Path) -> PathBuf {
    ca.join("next")
}

fn finished_mark(ca: &Path) -> PathBuf {
    next_folder(ca).join("finished")
}

/// The next CA; `None` if no rotation has started.
pub fn next_ca(ca: &Path) -> Result<Option<KeyAndCertificate>, FileError> {
    read_ca(&next_folder(ca))
}

/// The new CA of a CA rotation. `None` if no rotation has started, or if the new CA's files are
/// damaged.
pub fn intact_next_ca(ca: &Path, clock: &dyn Clock) -> Result<Option<KeyAndCertificate>, FileError> {
    Ok(next_ca(ca)?.filter(|_| Authority::open_one(&next_folder(ca), clock).is_ok()))
}

/// Creates the next CA, unless it exists.
pub fn start(ca: &Path, clock: &dyn Clock) -> Result<(), IdentityError> {
    Authority::open_one(&next_folder(ca), clock).map(drop)
}

/// Marks the rotation as finished.
pub fn finish(ca: &Path) -> Result<(), FileError> {
    files::write(&finished_mark(ca), "")
}

/// Whether an operator has marked the CA rotation as finished. The mark lasts until the coordinator
/// restarts.
pub fn is_finished(ca: &Path) -> Result<bool, FileError> {
    Ok(files::metadata(&finished_mark(ca))?.is_some())
}

/// Stores `next` as the next CA, or removes the next CA if `next` is `None`. In both cases, also
/// removes the file that marks the rotation as finished. This function is called when a backup is
/// restored.
pub fn set_next(ca: &Path, next: Option<&KeyAndCertificate>) -> Result<(), FileError> {
    let folder = next_folder(ca);
    let Some(next) = next else {
        // Remove the marker file last. It says that the rotation is finished. If the process
        // crashes before removing it, [`complete`] finds the marker and does the remaining work.
        remove_ca(&folder)?;
        return files::remove(&finished_mark(ca));
    };
    files::remove(&finished_mark(ca))?;
    files::make_folder(&folder)?;
    write_ca(&folder, next)
}

/// If the CA rotation is marked as finished, replaces the old CA with the new one. After a crash,
/// calling this function again completes the replacement.
pub(super) fn complete(ca: &Path) -> Result<(), FileError> {
    if !is_finished(ca)? {
        return Ok(());
    }
    if let Some(next) = next_ca(ca)? {
        write_ca(ca, &next)?;
    }
    set_next(ca, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;

    #[test]
    fn each_stage_of_a_rotation_follows_the_one_before() {
        let folder = tempfile::tempdir().unwrap();
        let ca = folder.path();
        let state = || CaState::intact_or_new(ca, &SystemClock).unwrap();
        state().write(ca).unwrap();
        let before = state();
        start(ca, &SystemClock).unwrap();
        let started = state();
        finish(ca).unwrap();
        let finished = state();
        complete(ca).unwrap();
        for (earlier, later) in [(&before, &started), (&started, &finished), (&finished, &state())] {
            assert!(later.follows(earlier) && !earlier.follows(later) && !later.follows(later));
            assert!(earlier.knows(&later.current));
        }
    }

    #[test]
    fn interrupted_ca_rotation_is_completed_after_a_crash() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Authority::open(folder.path(), &SystemClock).unwrap();
        let old = open().fingerprint().to_owned();
        start(folder.path(), &SystemClock).unwrap();
        let next = open().signer().fingerprint().to_owned();
        start(folder.path(), &SystemClock).unwrap();
        let rotating = open();
        assert_eq!((rotating.fingerprint(), rotating.signer().fingerprint()), (old.as_str(), next.as_str()));
        finish(folder.path()).unwrap();
        files::write(&folder.path().join("ca.pem"), rotating.signer().certificate_pem()).unwrap();
        let rotated = open();
        assert_eq!((rotated.fingerprint(), rotated.is_rotating()), (next.as_str(), false));
        assert_ne!(old, next);
    }
}
