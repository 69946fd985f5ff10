//! Reads the `UpgradePlan` documents in a folder. Other programs, such as Git, write to this
//! folder.
//!
//! A document is used only after two consecutive checks have found the same content. Git writes
//! files in place, so a single check could read a half-written document that happens to be valid.

use std::path::{Path, PathBuf};

use liftlock_identity::files::{self, FileError};
use liftlock_proto::printable;

/// The maximum size of a document in bytes.
const LARGEST: u64 = 1024 * 1024;

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// The reason why the documents in the folder cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum FolderError {
    #[error(
        "{} cannot be {}. Cause: {}. Note: The coordinator needs read access to this path",
        .0.path.display(), .0.what, .0.source
    )]
    File(#[from] FileError),
    /// A symbolic link points to a file outside the folder. Such links are refused, so that users
    /// who can write to the folder cannot make the coordinator read other files.
    #[error("{} is not read, because it links to a file outside of {}. Hint: Replace the link with the file \
             itself", path.display(), folder.display())]
    Elsewhere { path: PathBuf, folder: PathBuf },
    /// The file's name contains invisible characters or control characters. The field `name`
    /// contains the name with these characters escaped.
    #[error("the file name \"{name}\" in {} contains invisible characters. Hint: Rename the file", folder.display())]
    Unseen { name: String, folder: PathBuf },
    #[error("{} is larger than the limit of {LARGEST} bytes. Hint: Keep only the UpgradePlan in this file, \
             without its `status` field", path.display())]
    TooLarge { path: PathBuf },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) name: String,
    pub(super) content: Vec<u8>,
}

/// All documents in the folder, sorted by name. Names that start with a dot are skipped (`.git`, or
/// `..data` in a mounted `ConfigMap`). A link is followed if it stays within the folder.
pub(super) fn documents(folder: &Path) -> Result<Vec<Found>, FolderError> {
    let root = files::real_path(folder)?;
    let mut found = Vec::new();
    for path in files::entries(folder)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        if name.starts_with('.') || !EXTENSIONS.contains(&extension) {
            continue;
        }
        let shown = printable::line(&name);
        if shown != name || path.to_str().is_none() {
            return Err(FolderError::Unseen { name: shown.into_owned(), folder: folder.to_owned() });
        }
        let real = files::real_path(&path)?;
        if !real.starts_with(&root) {
            return Err(FolderError::Elsewhere { path, folder: folder.to_owned() });
        }
        if !files::is_file(&real)? {
            continue;
        }
        let Some(content) = files::first_bytes(&real, LARGEST + 1)? else { continue };
        if u64::try_from(content.len()).is_ok_and(|length| length > LARGEST) {
            return Err(FolderError::TooLarge { path });
        }
        found.push(Found { name: name.into_owned(), content });
    }
    Ok(found)
}
