//! Remembers that a program may have written files which are not on the disk yet.
//!
//! Package managers and container runtimes record their work as done before its files are durable.
//! So the agent writes a note before it starts them, and removes it after its own sync. A note from
//! an earlier boot means that their records cannot be trusted.

use std::marker::PhantomData;

use camino::{Utf8Path, Utf8PathBuf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::files::boot_id;
use crate::{Files, HostError, HostResult, Layout};

/// The note about one kind of work. `T` is what a repair of this work must know.
pub struct Unsynced<'a, T> {
    files: &'a dyn Files,
    path: Utf8PathBuf,
    work: PhantomData<fn() -> T>,
}

/// Work that has begun and has not been synced.
pub struct Leftover<T> {
    /// What [`Unsynced::begin`] has noted.
    pub work: T,
    /// Whether the machine has booted since, so that writes may be lost.
    pub is_torn: bool,
}

#[derive(Serialize, Deserialize)]
struct Note<T> {
    boot: String,
    work: T,
}

impl<'a, T: Serialize + DeserializeOwned + Send> Unsynced<'a, T> {
    /// The note with this name in the agent's state folder.
    pub fn named(files: &'a dyn Files, layout: &Layout, name: &str) -> Self {
        Self { files, path: layout.state_dir.join(format!("unsynced-{name}.json")), work: PhantomData }
    }

    /// The note's file.
    pub fn path(&self) -> &Utf8Path {
        &self.path
    }

    /// `None` if all such work has been synced.
    pub async fn leftover(&self) -> HostResult<Option<Leftover<T>>> {
        let Some(json) = self.files.read(&self.path).await? else { return Ok(None) };
        let Note { boot, work } = serde_json::from_slice(&json).map_err(|error| HostError::Malformed {
            what: format!("cannot parse {}", self.path),
            why: format!("{error}. Hint: Remove this file"),
        })?;
        Ok(Some(Leftover { work, is_torn: boot != boot_id(self.files).await? }))
    }

    /// The work that a power cut has interrupted.
    pub async fn torn(&self) -> HostResult<Option<T>> {
        Ok(self.leftover().await?.filter(|left| left.is_torn).map(|left| left.work))
    }

    /// Durably notes the work. An earlier note stays, because its work is not repaired yet.
    pub async fn begin(&self, work: T) -> HostResult<()> {
        if self.files.exists(&self.path).await? {
            return Ok(());
        }
        let note = Note { boot: boot_id(self.files).await?, work };
        self.files.note(&self.path, json!(note).to_string().as_bytes()).await
    }

    /// Removes the note. Call this when the work is durable, or has been thrown away.
    pub async fn end(&self) -> HostResult<()> {
        self.files.discard(&self.path).await
    }
}
