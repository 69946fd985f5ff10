//! Temporary folders that are deleted when they are dropped. They are in memory if the machine has
//! room for them.
//!
//! The tests write whole clusters into these folders, and sync every record of every journal. A
//! real disk would only slow the tests down. Only the tests in `power_cuts.rs` check
//! what a disk keeps after a power cut, and they do this by recording system calls.

use std::env;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use rustix::fs::statvfs;
use tempfile::{Builder, TempDir};

/// Linux's folder for files in memory.
const MEMORY: &str = "/dev/shm";

/// The minimum free space, in bytes, for putting a temporary folder into [`MEMORY`]. Each node
/// needs several hundred MiB before its upgrade. In a container, `/dev/shm` often has only 64 MiB.
const ROOM: u64 = 2 << 30;

/// Creates a temporary folder for files that need not survive a crash. If `TMPDIR` is set, the
/// folder is created there.
pub fn folder() -> Result<TempDir> {
    let mut named = Builder::new();
    named.prefix("liftlock-");
    let memory = Path::new(MEMORY);
    let folder = if env::var_os("TMPDIR").is_none() && has_room(memory) {
        named.tempdir_in(memory).or_else(|_| named.tempdir())
    } else {
        named.tempdir()
    };
    folder.context("cannot make a folder for temporary files")
}

fn has_room(memory: &Path) -> bool {
    fs::metadata(memory).is_ok_and(|found| found.is_dir())
        && statvfs(memory).is_ok_and(|room| room.f_bavail.saturating_mul(room.f_frsize) >= ROOM)
}
