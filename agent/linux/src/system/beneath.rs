//! Opens files relative to the descriptor of a folder. Follows no symbolic link, and crosses a
//! mount only if the caller allows it. The system call `openat2` enforces both rules. Kernels
//! before Linux 5.6 lack this call. On those kernels, this module opens and checks each component
//! of the path separately.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use camino::Utf8Path;
use liftlock_agent_host::trees::Place;
use liftlock_agent_host::{HostError, HostResult};
use rustix::fs::{self, Mode, OFlags, ResolveFlags};
use rustix::io::{Errno, Result};

use super::files::{failed, outside};

/// The flags for opening each parent folder on the way to a file.
const PARENT_OPEN_FLAGS: OFlags =
    OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Whether the kernel has reported that it does not support openat2.
static WITHOUT_OPENAT2: AtomicBool = AtomicBool::new(false);

/// Whether a path may cross a mount point when it is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mounts {
    Crossed,
    /// A path must not cross a mount point. If it does, `open` fails with `EXDEV`.
    Refused,
}

/// Opens `path` below `folder`. `path` must be relative and not empty.
pub(super) fn open(folder: impl AsFd, path: &[u8], flags: OFlags, mounts: Mounts) -> Result<OwnedFd> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    if !WITHOUT_OPENAT2.load(Ordering::Relaxed) {
        let mut resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_MAGICLINKS;
        if mounts == Mounts::Refused {
            resolve |= ResolveFlags::NO_XDEV;
        }
        match fs::openat2(&folder, path, flags, Mode::empty(), resolve) {
            Err(Errno::NOSYS) => WITHOUT_OPENAT2.store(true, Ordering::Relaxed),
            opened => return opened,
        }
    }
    open_by_component(folder.as_fd(), path, flags, mounts)
}

fn open_by_component(folder: BorrowedFd<'_>, path: &[u8], flags: OFlags, mounts: Mounts) -> Result<OwnedFd> {
    let device = fs::fstat(folder)?.st_dev;
    let step = |folder: BorrowedFd<'_>, name: &[u8], flags| {
        if matches!(name, b"" | b"." | b"..") {
            return Err(Errno::INVAL);
        }
        let opened = fs::openat(folder, name, flags, Mode::empty())?;
        if mounts == Mounts::Refused && fs::fstat(&opened)?.st_dev != device {
            return Err(Errno::XDEV);
        }
        Ok(opened)
    };
    let mut components = path.split(|&byte| byte == b'/');
    let Some(last) = components.next_back() else {
        return Err(Errno::INVAL);
    };
    let mut above: Option<OwnedFd> = None;
    for name in components {
        above = Some(step(above.as_ref().map_or(folder, AsFd::as_fd), name, PARENT_OPEN_FLAGS)?);
    }
    step(above.as_ref().map_or(folder, AsFd::as_fd), last, flags)
}

/// Opens the parent folder of `path`. Returns the folder and the last part of the path. `None` if
/// the folder does not exist. `path` must be absolute and below `top`.
pub(super) fn folder_above<'a>(top: &Utf8Path, path: &'a Utf8Path) -> HostResult<Option<(OwnedFd, &'a str)>> {
    let (Ok(relative), Some(name)) = (path.strip_prefix(top), path.file_name()) else {
        return Err(outside(path, top));
    };
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let opened = fs::open(top.as_str(), flags, Mode::empty()).map_err(failed("cannot open", top))?;
    let folder = match relative.parent() {
        None => return Err(outside(path, top)),
        Some(parent) if parent.as_str().is_empty() => Ok(opened),
        Some(parent) => open(opened, parent.as_str().as_bytes(), OFlags::DIRECTORY, Mounts::Crossed),
    };
    match folder {
        Ok(folder) => Ok(Some((folder, name))),
        Err(Errno::NOENT) => Ok(None),
        Err(Errno::LOOP | Errno::NOTDIR) => Err(HostError::Malformed {
            what: format!("cannot use the path {path}"),
            why: format!(
                "one of its parent folders is a symbolic link or is not a folder. Hint: In your \
                 configuration (usually in /etc/liftlock), replace the path with the output of `realpath \
                 {path}`"
            ),
        }),
        Err(error) => Err(failed("cannot open the folder of", path)(error)),
    }
}

/// Opens the folder that contains `place`. Returns this folder, and the name that `place` has in
/// it. `place` must be below `top`.
pub(super) fn folder_of(top: &Utf8Path, place: &Place) -> HostResult<(OwnedFd, Vec<u8>)> {
    let (above, root) = folder_above(top, &place.root)?
        .ok_or_else(|| failed("cannot open the folder of", &place.root)(Errno::NOENT))?;
    let Some((folder, name)) = place.path.split() else {
        return Ok((above, root.as_bytes().to_vec()));
    };
    let open_below = || {
        let tree = open(&above, root.as_bytes(), OFlags::DIRECTORY, Mounts::Crossed)?;
        match folder.as_bytes() {
            [] => Ok(tree),
            path => open(tree, path, OFlags::DIRECTORY, Mounts::Refused),
        }
    };
    let opened = open_below().map_err(failed("cannot open the folder of", &place.display()))?;
    Ok((opened, name.as_bytes().to_vec()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the test creates its own files")]
    fn folder() -> (tempfile::TempDir, OwnedFd) {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("a/b")).unwrap();
        std::fs::write(folder.path().join("a/b/file"), "content").unwrap();
        symlink("b", folder.path().join("a/link")).unwrap();
        symlink("/etc", folder.path().join("away")).unwrap();
        let opened = fs::open(folder.path(), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).unwrap();
        (folder, opened)
    }

    type Open = fn(BorrowedFd<'_>, &[u8], OFlags, Mounts) -> Result<OwnedFd>;
    const WAYS: [Open; 2] =
        [|folder, path, flags, mounts| open(folder, path, flags, mounts), open_by_component];

    // Invariant: PROTECT-3
    #[test]
    fn files_are_opened_without_following_links() {
        let (_folder, top) = folder();
        for open in WAYS {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW;
            assert!(open(top.as_fd(), b"a/b/file", flags, Mounts::Refused).is_ok());
            for path in ["a/link/file", "away/hostname", "away"] {
                let error = open(top.as_fd(), path.as_bytes(), flags, Mounts::Refused).unwrap_err();
                assert!(matches!(error, Errno::LOOP | Errno::NOTDIR), "{path}: {error}");
            }
            for path in ["..", "a/../../x"] {
                assert!(open(top.as_fd(), path.as_bytes(), flags, Mounts::Refused).is_err(), "{path}");
            }
            assert_eq!(open(top.as_fd(), b"a/none", flags, Mounts::Refused).unwrap_err(), Errno::NOENT);
        }
    }

    #[test]
    fn opening_a_file_crosses_a_mount_point_only_if_the_caller_allows_it() {
        let root = fs::open("/", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).unwrap();
        for open in WAYS {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW;
            assert!(open(root.as_fd(), b"proc", flags, Mounts::Crossed).is_ok());
            assert_eq!(open(root.as_fd(), b"proc", flags, Mounts::Refused).unwrap_err(), Errno::XDEV);
        }
    }
}
