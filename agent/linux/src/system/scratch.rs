//! Private folders in the agent's state folder. Only the user that runs the agent can read or write
//! them.

#![expect(clippy::disallowed_methods, reason = "only operations without a lease use these folders")]

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{HostResult, Layout};
use rustix::fs::{MemfdFlags, StatVfsMountFlags, memfd_create, statvfs};

use super::files::{failed, found};

/// A new folder (0700) that is removed when this value is dropped. If a crash left a folder at the
/// same path, that folder is removed first.
#[derive(Debug)]
pub(crate) struct Scratch(Folder);

/// A folder with mode 0700. Dropping this value does not remove the folder. The folder's content
/// stays until a caller removes or recreates the folder.
#[derive(Debug, Clone)]
pub(crate) struct Folder(Utf8PathBuf);

impl Scratch {
    /// Creates a temporary folder for kubeadm. The agent extracts kubeadm into this folder to run
    /// it without installing it. Only one caller may use this folder at a time.
    pub(crate) fn for_kubeadm(layout: &Layout) -> HostResult<Self> {
        Self::new(layout.state_dir.join("scratch"))
    }

    pub(crate) fn new(path: Utf8PathBuf) -> HostResult<Self> {
        let folder = Folder(path);
        folder.renew()?;
        Ok(Self(folder))
    }

    pub(crate) fn path(&self) -> &Utf8Path {
        self.0.path()
    }

    pub(crate) fn write(&self, name: &str, content: &str) -> HostResult<Utf8PathBuf> {
        self.0.write(name, content)
    }

    /// The text of a file in the folder; `None` if there is no such file.
    pub(crate) fn read(&self, name: &str) -> HostResult<Option<String>> {
        let path = self.path().join(name);
        found(std::fs::read_to_string(&path)).map_err(failed("cannot read", &path))
    }

    /// Copies a program to the folder and makes it executable.
    pub(crate) fn program(&self, name: &str, from: &Utf8Path) -> HostResult<Utf8PathBuf> {
        let path = self.path().join(name);
        std::fs::copy(from, &path)
            .and_then(|_| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)))
            .map_err(failed("cannot create the temporary file", &path))?;
        Ok(path)
    }
}

/// A program in a scratch folder that can be run, also if the folder's mount is `noexec`.
pub(crate) struct Runnable {
    path: Utf8PathBuf,
    _in_memory: Option<File>,
}

impl Runnable {
    pub(crate) fn new(path: Utf8PathBuf) -> HostResult<Self> {
        let in_memory = || -> io::Result<Option<File>> {
            if !statvfs(path.as_str())?.f_flag.contains(StatVfsMountFlags::NOEXEC) {
                return Ok(None);
            }
            let mut copy = File::from(memfd_create("program", MemfdFlags::CLOEXEC)?);
            io::copy(&mut File::open(&path)?, &mut copy)?;
            Ok(Some(copy))
        };
        let copy = in_memory().map_err(failed("cannot load the program", &path))?;
        let of_copy = |copy: &File| format!("/proc/{}/fd/{}", std::process::id(), copy.as_raw_fd()).into();
        Ok(Self { path: copy.as_ref().map_or(path, of_copy), _in_memory: copy })
    }

    /// The path with which to start the program while this value exists.
    pub(crate) fn path(&self) -> &str {
        self.path.as_str()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = remove(self.path()) {
            tracing::warn!(path = %self.path(), %error, "cannot remove a temporary folder; the agent will \
                retry before it uses this folder again");
        }
    }
}

impl Folder {
    /// Returns a handle for the folder at `path`. The folder does not have to exist.
    pub(crate) fn at(path: Utf8PathBuf) -> Self {
        Self(path)
    }

    pub(crate) fn path(&self) -> &Utf8Path {
        &self.0
    }

    /// Replaces the folder with a new, empty one. The parent folder must exist.
    pub(crate) fn renew(&self) -> HostResult<()> {
        let made = remove(&self.0).and_then(|()| DirBuilder::new().mode(0o700).create(&self.0));
        made.map_err(failed("cannot create the folder", &self.0))
    }

    /// Removes the folder; succeeds if it does not exist.
    pub(crate) fn remove(&self) -> HostResult<()> {
        remove(&self.0).map_err(failed("cannot remove the folder", &self.0))
    }

    pub(crate) fn below(&self, name: &str) -> Self {
        Self(self.0.join(name))
    }

    /// Writes a file in the folder. The mode is 0600, because files with package sources may
    /// contain passwords.
    pub(crate) fn write(&self, name: &str, content: &str) -> HostResult<Utf8PathBuf> {
        let path = self.0.join(name);
        let mut options = std::fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(content.as_bytes()));
        written.map_err(failed("cannot write", &path))?;
        Ok(path)
    }

    /// Removes a file in the folder; succeeds if it does not exist.
    pub(crate) fn forget(&self, name: &str) -> HostResult<()> {
        let path = self.0.join(name);
        found(std::fs::remove_file(&path)).map(drop).map_err(failed("cannot remove", &path))
    }

    /// Creates the symbolic link `name` in the folder. The link points to `to`. Does nothing if a
    /// file with this name exists already.
    pub(crate) fn link(&self, name: &str, to: &Utf8Path) -> HostResult<()> {
        let path = self.0.join(name);
        match std::os::unix::fs::symlink(to, &path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            linked => linked.map_err(failed("cannot create the link", &path)),
        }
    }
}

fn remove(path: &Utf8Path) -> io::Result<()> {
    found(std::fs::remove_dir_all(path)).map(drop)
}
