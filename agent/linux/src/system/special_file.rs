//! Sets the metadata of a new symbolic link, pipe or device.
//!
//! Unlike regular files, these files cannot be opened for writing, so their metadata is usually set
//! by path. But a user who can write to the folder could replace the file between two system calls,
//! for example with a link to `/etc/shadow`. To prevent this attack, this module opens the file
//! once with `O_PATH`, and uses that descriptor for all calls.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use rustix::fs::{self, AtFlags, CWD, FileType, Gid, Mode, OFlags, Timestamps, Uid};
use rustix::io::{Errno, Result};
use rustix::path::Arg;

/// A special file that the agent has just created: a symbolic link, a pipe or a device.
pub(super) struct SpecialFile(OwnedFd);

impl SpecialFile {
    /// Creates a symbolic link. Fails with `ESTALE` if another program replaces the new link.
    pub(super) fn link(folder: impl AsFd, name: impl Arg + Copy, target: impl Arg) -> Result<Self> {
        fs::symlinkat(target, &folder, name)?;
        Self::open(folder, name, FileType::Symlink, 0)
    }

    /// Creates a named pipe or a device file with mode 0600. `device` is the device number, or 0
    /// for a pipe. Fails with `ESTALE` if another program replaces the new file.
    pub(super) fn node(folder: impl AsFd, name: &str, kind: FileType, device: u64) -> Result<Self> {
        fs::mknodat(&folder, name, kind, Mode::RUSR | Mode::WUSR, device)?;
        Self::open(folder, name, kind, device)
    }

    fn open(folder: impl AsFd, name: impl Arg, kind: FileType, device: u64) -> Result<Self> {
        let file =
            fs::openat(folder, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let status = fs::fstat(&file)?;
        // Check that nobody has replaced the newly created file. It must have a link count of 1. A
        // higher count could mean a hard link to a file outside the folder.
        let is_new = FileType::from_raw_mode(status.st_mode) == kind
            && status.st_rdev == device
            && status.st_nlink == 1;
        if is_new { Ok(Self(file)) } else { Err(Errno::STALE) }
    }

    /// Sets the file's owner and timestamps. Changing the owner clears the setuid and setgid bits,
    /// so set the mode afterwards.
    pub(super) fn set_owner_and_times(&self, user: u32, group: u32, times: &Timestamps) -> Result<()> {
        fs::chownat(&self.0, "", Some(Uid::from_raw(user)), Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?;
        fs::utimensat(CWD, self.path(), times, AtFlags::empty())
    }

    /// Sets the permission bits of a pipe or a device. Symbolic links have none.
    pub(super) fn set_mode(&self, mode: u32) -> Result<()> {
        fs::chmodat(CWD, self.path(), Mode::from_raw_mode(mode), AtFlags::empty())
    }

    /// A path to the open file. If the file is a symbolic link, the path refers to the link itself.
    /// Older kernels reject `O_PATH` descriptors in some system calls, so these calls must use this
    /// path instead.
    fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.0.as_raw_fd())
    }
}
