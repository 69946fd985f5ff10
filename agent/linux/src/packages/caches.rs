//! Keeps a power cut from poisoning the package lists and downloads.
//!
//! Package managers do not sync these files, and later take an empty or short one for current. So
//! the agent syncs them, and after a power cut removes those that the interrupted work has written.

use camino::Utf8PathBuf;
use liftlock_agent_host::{HostResult, Unsynced};
use tokio::sync::Mutex;

use super::manager::{APT_ARCHIVES, Machine};
use super::rpm::RPMS;
use crate::system::files::remove_changed;

const OF_SYSTEM: [&str; 5] =
    ["/var/lib/apt/lists", APT_ARCHIVES, "/var/cache/dnf", "/var/cache/libdnf5", "/var/cache/zypp"];
const OF_AGENT: [&str; 2] = ["minors-ahead", RPMS];

/// Work that fills the caches. The kinds can run at the same time, so each has its own note.
#[derive(Clone, Copy)]
pub(super) enum Filling {
    Lists,
    Downloads,
    /// Anything under a lease.
    Change,
}

/// Work of the same kind takes turns, because the first to end would remove the other's note.
#[derive(Default)]
pub(super) struct Turns {
    lists: Mutex<()>,
    downloads: Mutex<()>,
}

/// The package caches of a node.
pub(super) struct Caches<'a>(pub(super) &'a Machine);

impl Caches<'_> {
    /// Runs `work`, and syncs the caches even if it fails.
    pub(super) async fn filled_by<T>(
        &self,
        kind: Filling,
        work: impl Future<Output = HostResult<T>>,
    ) -> HostResult<T> {
        let _turn = match kind {
            Filling::Lists => Some(self.0.filling.lists.lock().await),
            Filling::Downloads => Some(self.0.filling.downloads.lock().await),
            Filling::Change => None,
        };
        self.discard_torn().await?;
        self.note(kind).begin(()).await?;
        let ended = work.await;
        for folder in self.folders().await? {
            self.0.files.make_durable(&folder).await?;
        }
        self.note(kind).end().await.and(ended)
    }

    /// Removes the files that a power cut may have damaged.
    pub(super) async fn discard_torn(&self) -> HostResult<()> {
        for note in [Filling::Lists, Filling::Downloads, Filling::Change].map(|kind| self.note(kind)) {
            if note.torn().await?.is_some() {
                for folder in self.folders().await? {
                    if !self.0.files.list(&folder).await?.is_empty() {
                        remove_changed(folder, note.path().to_owned()).await?;
                    }
                }
                note.end().await?;
            }
        }
        Ok(())
    }

    fn note(&self, kind: Filling) -> Unsynced<'_, ()> {
        self.0.unsynced(match kind {
            Filling::Lists => "lists",
            Filling::Downloads => "downloads",
            Filling::Change => "caches",
        })
    }

    async fn folders(&self) -> HostResult<Vec<Utf8PathBuf>> {
        let mut folders = Vec::from(OF_AGENT.map(|name| self.0.layout.state_dir.join(name)));
        for folder in OF_SYSTEM {
            folders.push(self.0.files.resolve(&self.0.layout.at(folder)).await?);
        }
        Ok(folders)
    }
}
