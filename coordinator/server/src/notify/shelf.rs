//! Where the outbox of each destination survives the coordinator's process.

use std::path::PathBuf;
use std::sync::Arc;

use liftlock_identity::files;
use liftlock_store::etcd::EtcdStore;

use super::outbox::Outbox;

/// The place for the outboxes.
#[derive(Clone)]
pub(crate) enum Shelf {
    /// A folder with one file for each destination.
    Folder(PathBuf),
    /// The coordinators' etcd, where the next leader finds them.
    Etcd(Arc<EtcdStore>),
}

impl Shelf {
    /// Reads the outbox of a destination. It is empty if none was stored.
    pub(super) fn load(&self, name: &str) -> Result<Outbox, String> {
        let json = match self {
            Self::Folder(folder) => files::read(&folder.join(file(name)))
                .map_err(|error| error.to_string())?
                .map(String::into_bytes),
            Self::Etcd(store) => store.notes().map_err(|error| error.to_string())?.remove(&note(name)),
        };
        let Some(json) = json else { return Ok(Outbox::default()) };
        serde_json::from_slice(&json).map_err(|error| error.to_string())
    }

    pub(super) fn store(&self, name: &str, outbox: &Outbox) -> Result<(), String> {
        let json = serde_json::to_string(outbox).map_err(|error| error.to_string())?;
        match self {
            Self::Folder(folder) => files::make_folder(folder)
                .and_then(|()| files::write(&folder.join(file(name)), &json))
                .map_err(|error| error.to_string()),
            Self::Etcd(store) => {
                store.set_note(&note(name), json.as_bytes()).map_err(|error| error.to_string())
            }
        }
    }
}

fn file(name: &str) -> String {
    format!("{name}.json")
}

fn note(name: &str) -> String {
    format!("notify/{name}")
}
