//! Reads and writes the files that contain keys and certificates. Other users cannot read these
//! files. If a write is interrupted, the old file stays intact.

#![expect(clippy::disallowed_methods, reason = "only this module and the store may access files")]

use std::borrow::Cow;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use liftlock_proto::text_file;
use nix::unistd::{Group, geteuid};
use rustix::fs::Access;

/// The group of the coordinator's service.
const GROUP: &str = "liftlock";

/// A file or folder cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[error("{} cannot be {what}. Cause: {source}{}", path.display(), hint(source))]
pub struct FileError {
    /// The file or folder.
    pub path: PathBuf,
    /// The operation that failed, as a past participle for the error message: `read`, `found`,
    /// `written`, `created`, `removed`, `used`, `checked for free space`.
    pub what: &'static str,
    /// The error from the system.
    pub source: io::Error,
}

fn hint(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::InvalidData => ". Hint: Save the file as UTF-8",
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ". Hint: Free some space on that disk",
        io::ErrorKind::PermissionDenied => {
            ". Hint: Give the coordinator's user read and write access to this path"
        }
        _ => "",
    }
}

/// Creates a folder and any missing parent folders, with mode 0700.
pub fn make_folder(path: &Path) -> Result<(), FileError> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|source| FileError {
        path: path.to_owned(),
        what: "created",
        source,
    })
}

/// Converts the result of a file operation. Returns `None` if the file does not exist. Any other
/// error becomes a [`FileError`]. The argument `what` is stored in [`FileError::what`].
fn if_exists<T>(path: &Path, what: &'static str, result: io::Result<T>) -> Result<Option<T>, FileError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FileError { path: path.to_owned(), what, source }),
    }
}

/// Reads a whole text file. The file can be UTF-8, or UTF-16 with a byte order mark. `None` if it
/// does not exist.
pub fn read(path: &Path) -> Result<Option<String>, FileError> {
    let text = |content: Vec<u8>| {
        let text = text_file::decode(&content).map(Cow::into_owned);
        text.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    };
    if_exists(path, "read", fs::read(path).and_then(text))
}

/// Reads the first `most` bytes of a file, or returns `None` if the file does not exist. Use this
/// for a file that another program may have written, because such a file can be very large.
pub fn first_bytes(path: &Path, most: u64) -> Result<Option<Vec<u8>>, FileError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes));
    Ok(if_exists(path, "read", read)?.map(|_| bytes))
}

/// Returns whether only the owner may read or write the file. Every file with a private key must be
/// protected in this way.
pub fn is_owners_only(path: &Path) -> Result<bool, FileError> {
    let failed = |source| FileError { path: path.to_owned(), what: "read", source };
    let others = fs::metadata(path).map_err(failed)?.permissions().mode() & 0o077;
    Ok(others == 0)
}

/// Checks that only root and this process's user can change the file. The check also covers the
/// folders and links in the file's path, because replacing one of them would replace the file.
/// Returns `None` if the file is safe. Otherwise returns a message that describes the problem and
/// how to fix it.
pub fn untrusted_reason(path: &Path) -> Result<Option<String>, FileError> {
    let own = geteuid().as_raw();
    let real = real_path(path)?;
    for (file, place) in [(path, path.ancestors()), (&real, real.ancestors())] {
        for part in place.filter(|part| !part.as_os_str().is_empty()) {
            let failed = |source| FileError { path: part.to_owned(), what: "found", source };
            let found = fs::symlink_metadata(part).map_err(failed)?;
            // A parent folder with the sticky bit is safe even if it is writable, because users
            // cannot rename each other's files in it. Ignore the mode of a symbolic link, because
            // that mode has no effect.
            let sticky = part != file && found.mode() & 0o1000 != 0;
            let writable = found.mode() & 0o022 != 0 && !sticky && !found.is_symlink();
            if writable || (found.uid() != 0 && found.uid() != own) {
                return Ok(Some(format!(
                    "users other than root can change {0}, and could make the coordinator run their own \
                     commands. Hint: Run `chown root {0}` and `chmod go-w {0}`",
                    part.display()
                )));
            }
        }
    }
    Ok(None)
}

/// The metadata of the file at this path. If the path is a symbolic link, the metadata of its
/// target. `None` if there is no file.
pub fn metadata(path: &Path) -> Result<Option<fs::Metadata>, FileError> {
    if_exists(path, "found", fs::metadata(path))
}

/// The paths of everything in a folder, sorted by name.
pub fn entries(folder: &Path) -> Result<Vec<PathBuf>, FileError> {
    let failed = |source| FileError { path: folder.to_owned(), what: "read", source };
    let entries = fs::read_dir(folder).map_err(failed)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = entries.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    paths.sort();
    Ok(paths)
}

/// The absolute path without symbolic links.
pub fn real_path(path: &Path) -> Result<PathBuf, FileError> {
    path.canonicalize().map_err(|source| FileError { path: path.to_owned(), what: "found", source })
}

/// The free space on the file system that contains `path`, in bytes. Excludes the space that is
/// reserved for the root user.
pub fn free_bytes(path: &Path) -> Result<u64, FileError> {
    let failed = |error: rustix::io::Errno| FileError {
        path: path.to_owned(),
        what: "checked for free space",
        source: error.into(),
    };
    let space = rustix::fs::statvfs(path).map_err(failed)?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

/// Returns whether there is a regular file with this path.
pub fn is_file(path: &Path) -> Result<bool, FileError> {
    let found = if_exists(path, "read", fs::symlink_metadata(path))?;
    Ok(found.is_some_and(|found| found.is_file()))
}

/// Checks whether this process can create files in the parent folder of `path`.
pub fn check_folder_of(path: &Path) -> Result<(), FileError> {
    let folder = folder_of(path);
    rustix::fs::access(folder, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| FileError {
        path: folder.to_owned(),
        what: "written",
        source: error.into(),
    })
}

/// The folder that contains this path. The current folder if the path is only a name.
fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Replaces a file atomically, with mode 0600: temporary file, fsync, rename, fsync of the folder.
pub fn write(path: &Path, content: &str) -> Result<(), FileError> {
    replace(path, &path.with_extension("new"), content.as_bytes(), |_| Ok(()))
}

/// Replaces a file atomically, with mode 0600. Use this function if a user has chosen the file's
/// name. Do not use [`write()`] in that case, because its temporary file could overwrite another of
/// the user's files. For example, `write()` uses `a.new` as the temporary file for `a.yaml`.
pub fn write_named(path: &Path, content: &[u8]) -> Result<(), FileError> {
    replace(path, &hidden(path), content, |_| Ok(()))
}

/// Writes a configuration file atomically. An existing file keeps its mode and its owner. A new
/// file can be read by its owner and by the coordinator's group. If the path is a symbolic link,
/// the link's target is replaced.
pub fn rewrite(path: &Path, content: &str) -> Result<(), FileError> {
    let Some(old) = metadata(path)? else {
        let group = Group::from_name(GROUP).ok().flatten().filter(|_| geteuid().is_root());
        let readable = |file: &File| {
            let Some(group) = group else { return Ok(()) };
            fchown(file, None, Some(group.gid.as_raw()))?;
            file.set_permissions(Permissions::from_mode(0o640))
        };
        return replace(path, &hidden(path), content.as_bytes(), readable);
    };
    let path = real_path(path)?;
    replace(&path, &hidden(&path), content.as_bytes(), |file| {
        fchown(file, Some(old.uid()), Some(old.gid()))?;
        file.set_permissions(Permissions::from_mode(old.mode() & 0o7777))
    })
}

/// Returns the path of a hidden temporary file in the same folder as `path`. [`write_named`] and
/// [`rewrite`] write the new content to this file first. Its name is unusual, so that it does not
/// collide with a user's own files.
fn hidden(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".liftlock-new");
    path.with_file_name(name)
}

/// Replaces a file atomically. The new file is created with mode 0600. The function `prepare` can
/// then change the file's mode and owner.
fn replace(
    path: &Path,
    temporary: &Path,
    content: &[u8],
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> Result<(), FileError> {
    let _ = fs::remove_file(temporary);
    let written = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(temporary)?;
        prepare(&file)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
        File::open(folder_of(path))?.sync_all()
    };
    written().map_err(|source| {
        // Remove the incomplete temporary file. It is useless, and takes space on a disk that may
        // be full.
        let _ = fs::remove_file(temporary);
        FileError { path: path.to_owned(), what: "written", source }
    })
}

/// If the process runs as root, switches to the user who owns `folder`. Without this switch, the
/// process would create files that the owner cannot read, and would follow the owner's symbolic
/// links with root privileges.
///
/// Returns false if the process runs as neither root nor the owner.
#[cfg(target_os = "linux")]
pub fn act_as_owner(folder: &Path) -> Result<bool, FileError> {
    let failed = |source| FileError { path: folder.to_owned(), what: "used", source };
    let owner = fs::metadata(folder).map_err(failed)?;
    let own = geteuid();
    if own.is_root() && owner.uid() != 0 {
        use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
        let (user, group) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
        let changed = setgroups(&[group]).and_then(|()| setgid(group)).and_then(|()| setuid(user));
        changed.map_err(|errno| failed(errno.into()))?;
        return Ok(true);
    }
    Ok(own.as_raw() == owner.uid())
}

/// Removes a file. Succeeds if there is none.
pub fn remove(path: &Path) -> Result<(), FileError> {
    if_exists(path, "removed", fs::remove_file(path)).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_write_does_not_prevent_the_next_write() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.pem");
        fs::write(folder.path().join("key.new"), "left behind, and longer than what comes").unwrap();
        write(&path, "first").unwrap();
        write(&path, "second").unwrap();
        assert_eq!(read(&path).unwrap().as_deref(), Some("second"));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn writing_a_file_does_not_change_a_similarly_named_file() {
        let folder = tempfile::tempdir().unwrap();
        let (path, other) = (folder.path().join("monday.old"), folder.path().join("monday.new"));
        fs::write(&other, "another backup").unwrap();
        write_named(&path, b"first").unwrap();
        write_named(&path, b"second").unwrap();
        assert_eq!(read(&path).unwrap().as_deref(), Some("second"));
        assert_eq!(read(&other).unwrap().as_deref(), Some("another backup"));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }

    #[test]
    fn rewritten_configuration_file_keeps_its_mode() {
        let folder = tempfile::tempdir().unwrap();
        let (path, link) = (folder.path().join("coordinator.toml"), folder.path().join("link"));
        let mode = || path.metadata().unwrap().permissions().mode() & 0o777;
        rewrite(&path, "first").unwrap();
        assert_eq!(mode() & 0o027, 0, "other users can read a new file");
        fs::set_permissions(&path, Permissions::from_mode(0o660)).unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        rewrite(&link, "second").unwrap();
        assert_eq!((mode(), read(&path).unwrap().as_deref()), (0o660, Some("second")));
        assert!(link.is_symlink());
    }

    #[test]
    fn text_file_must_be_valid_utf8_or_utf16() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("coordinator.toml");
        let utf16: Vec<u8> = "\u{feff}names = []\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(&path, utf16).unwrap();
        assert_eq!(read(&path).unwrap().as_deref(), Some("names = []\n"));
        fs::write(&path, b"names\xff").unwrap();
        let error = read(&path).unwrap_err().to_string();
        assert!(
            error.ends_with("the text at line 1, column 6 is not valid UTF-8. Hint: Save the file as UTF-8"),
            "{error}"
        );
    }

    #[test]
    fn file_error_suggests_checking_permissions_only_if_access_was_denied() {
        use io::ErrorKind::{InvalidData, IsADirectory, NotFound, Other, PermissionDenied, StorageFull};

        for kind in [PermissionDenied, InvalidData, IsADirectory, NotFound, Other, StorageFull] {
            let error = FileError { path: "/state".into(), what: "read", source: kind.into() }.to_string();
            assert_eq!(error.contains("read and write access"), kind == PermissionDenied, "{error}");
        }
    }

    /// A missing file gives `None`. An unreadable file gives an error that names the file.
    #[test]
    fn reading_a_missing_file_returns_none() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(&folder.path().join("nothing")).unwrap(), None);
        let error = read(folder.path()).unwrap_err().to_string();
        assert!(error.contains(&folder.path().display().to_string()), "{error}");
    }
}
