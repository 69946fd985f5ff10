//! A lock that lets only one process use a folder.

use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::HostResult;
use rustix::fs::{FlockOperation, Mode, OFlags, flock, major, minor, open};

use super::files::{failed, on_a_thread};

/// The exclusive lock of a folder. The kernel releases it when the process ends.
#[derive(Debug)]
pub struct InstanceLock(
    #[expect(dead_code, reason = "the kernel releases the lock when this file descriptor is closed")] OwnedFd,
);

/// Locks a folder. If another process holds the lock, waits until the lock is free. The folder must
/// exist.
pub async fn lock_instance(folder: &Utf8Path) -> HostResult<InstanceLock> {
    let folder: Utf8PathBuf = folder.to_owned();
    on_a_thread(move || {
        let opened = open(folder.as_str(), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .map_err(failed("cannot open", &folder))?;
        flock(&opened, FlockOperation::LockExclusive).map_err(failed("cannot lock", &folder))?;
        Ok(InstanceLock(opened))
    })
    .await
}

/// Like [`lock_instance`], but waits at most `limit` for the folder's lock. Returns `None` if
/// another process still holds the lock after that time.
pub async fn lock_instance_within(folder: &Utf8Path, limit: Duration) -> HostResult<Option<InstanceLock>> {
    tokio::time::timeout(limit, lock_instance(folder)).await.ok().transpose()
}

/// The ID of the process that has locked this folder. `None` if the kernel does not report such a
/// process.
#[expect(clippy::disallowed_methods, reason = "only the kernel's list of locks is read")]
pub fn lock_holder(folder: &Utf8Path) -> Option<u32> {
    let found = folder.metadata().ok()?;
    let inode = format!("{:02x}:{:02x}:{}", major(found.dev()), minor(found.dev()), found.ino());
    let locks = std::fs::read("/proc/locks").ok()?;
    held_by(&String::from_utf8_lossy(&locks), &inode)
}

/// Returns the ID of the process that has locked a file. `inode` identifies the file by device and
/// inode number, such as `08:01:42`. `locks` is the content of `/proc/locks`. Lines with `->` are
/// skipped, because they describe processes that are still waiting for a lock.
fn held_by(locks: &str, inode: &str) -> Option<u32> {
    locks.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [_, "FLOCK", _, _, process, at, ..] if *at == inode => process.parse().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn second_process_waits_until_the_folder_lock_is_released() {
        let folder = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(folder.path()).unwrap();
        let first = lock_instance(path).await.unwrap();
        let mut second = Box::pin(lock_instance(path));
        assert!(futures::poll!(&mut second).is_pending());
        assert!(lock_instance_within(path, Duration::from_millis(10)).await.unwrap().is_none());
        drop(first);
        tokio::time::timeout(Duration::from_mins(1), second).await.unwrap().unwrap();
    }

    #[test]
    fn pid_of_the_lock_holder_is_parsed_from_the_proc_locks_file() {
        let locks = "1: POSIX  ADVISORY  WRITE 7 08:01:42 0 EOF\n2: FLOCK  ADVISORY  WRITE 1234 08:01:42 0 EOF\n2: -> \
                     FLOCK  ADVISORY  WRITE 99 08:01:43 0 EOF\n";
        assert_eq!(held_by(locks, "08:01:42"), Some(1234));
        assert_eq!(held_by(locks, "08:01:43"), None, "this process only waits");
    }
}
