//! Reads and sets owner, mode, times and extended attributes of open files.

use std::collections::BTreeMap;
use std::os::fd::AsFd;

use liftlock_agent_host::trees::{Entry, Kind, Moment, Name, Stamp};
use rustix::fs::{self, Gid, Mode, Stat, Timespec, Timestamps, UTIME_OMIT, Uid, XattrFlags};
use rustix::io::{Errno, Result};

/// The largest size of an attribute, and of the list of attribute names (`XATTR_SIZE_MAX`,
/// `XATTR_LIST_MAX`).
const MAX_XATTR_BYTES: usize = 64 << 10;

/// Builds the `Entry` of a file or folder from its `stat` result.
#[allow(clippy::useless_conversion, reason = "`st_nlink` has 32 bits on some platforms")]
pub(super) fn entry(status: &Stat, kind: Kind, xattrs: BTreeMap<Name, Name>) -> Entry {
    Entry {
        kind,
        mode: status.st_mode & 0o7777,
        uid: status.st_uid,
        gid: status.st_gid,
        links: status.st_nlink.into(),
        stamp: stamp(status),
        xattrs,
    }
}

/// Extracts the file metadata that is used to detect changes.
pub(super) fn stamp(status: &Stat) -> Stamp {
    let moment = |seconds, nanoseconds: u64| Moment(seconds, u32::try_from(nanoseconds).unwrap_or_default());
    Stamp {
        device: status.st_dev,
        inode: status.st_ino,
        size: u64::try_from(status.st_size).unwrap_or_default(),
        modified: moment(status.st_mtime, status.st_mtime_nsec),
        changed: moment(status.st_ctime, status.st_ctime_nsec),
    }
}

/// The extended attributes of an open file or folder; none if its file system does not support
/// them.
pub(super) fn xattrs(file: impl AsFd) -> Result<BTreeMap<Name, Name>> {
    let mut few = [0; 256];
    let names = match fs::flistxattr(&file, &mut few) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(BTreeMap::new()),
        Ok(length) => few.get(..length).unwrap_or_default().to_vec(),
        Err(Errno::RANGE) => {
            let mut many = vec![0; MAX_XATTR_BYTES];
            let length = fs::flistxattr(&file, &mut many)?;
            many.truncate(length);
            many
        }
        Err(error) => return Err(error),
    };
    let mut xattrs = BTreeMap::new();
    let mut value = vec![0; MAX_XATTR_BYTES];
    for name in names.split(|&byte| byte == 0).filter(|name| !name.is_empty()) {
        match fs::fgetxattr(&file, name, &mut value) {
            Ok(length) => {
                xattrs.insert(name.into(), value.get(..length).unwrap_or_default().into());
            }
            // The attribute was removed in the meantime, or it is listed but has no value.
            Err(Errno::NODATA | Errno::NOTSUP) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(xattrs)
}

/// Sets the metadata of an open file or folder. The order matters: changing the owner clears set-id
/// bits and capabilities, and setting an ACL changes the permission bits.
pub(super) fn apply(file: impl AsFd, entry: &Entry) -> Result<()> {
    fs::fchown(&file, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))?;
    let there = xattrs(&file)?;
    for name in there.keys().filter(|name| !entry.xattrs.contains_key(*name)) {
        fs::fremovexattr(&file, name.as_bytes())?;
    }
    for (name, value) in &entry.xattrs {
        if there.get(name) != Some(value) {
            fs::fsetxattr(&file, name.as_bytes(), value.as_bytes(), XattrFlags::empty())?;
        }
    }
    fs::fchmod(&file, Mode::from_raw_mode(entry.mode))?;
    fs::futimens(&file, &times(entry))
}

/// Returns the timestamps for a restored file or folder. The modification time comes from `entry`.
/// The access time stays unchanged.
pub(super) fn times(entry: &Entry) -> Timestamps {
    let Moment(seconds, nanoseconds) = entry.stamp.modified;
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: seconds, tv_nsec: nanoseconds.into() },
    }
}
