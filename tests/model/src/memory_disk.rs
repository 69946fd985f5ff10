//! A disk in memory for tests. Its space can be limited.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::disk::{Appender, Disk};

/// An in-memory disk. All clones of this value share the same files.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<State>>);

/// How an append to a file fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendFault {
    /// The failing append writes none of its bytes.
    Lost,
    /// The append fails after it has written only some of its bytes.
    Torn,
    /// The append writes all its bytes, but returns an error.
    Unacknowledged,
}

#[derive(Default)]
struct State {
    files: BTreeMap<Utf8PathBuf, Vec<u8>>,
    room: Option<usize>,
    fault: Option<(usize, AppendFault)>,
}

impl State {
    /// Reserves space for `bytes` bytes. Returns how many of them fit on the disk.
    fn take(&mut self, bytes: usize) -> usize {
        let Some(room) = &mut self.room else { return bytes };
        let fits = bytes.min(*room);
        *room -= fits;
        fits
    }
}

fn full() -> io::Error {
    ErrorKind::StorageFull.into()
}

impl MemoryDisk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Limits the number of bytes that can still be written. `None` removes the limit.
    pub fn limit(&self, room: Option<usize>) {
        self.state().room = room;
    }

    /// Makes a later append fail with `fault`. The argument `after` is the number of appends that
    /// succeed first.
    pub fn fail_append(&self, after: usize, fault: AppendFault) {
        self.state().fault = Some((after, fault));
    }

    /// Creates or replaces a file, even if the disk is full.
    pub fn put(&self, path: &Utf8Path, content: &[u8]) {
        self.state().files.insert(path.to_owned(), content.to_vec());
    }

    /// The content of a file; empty if the file does not exist.
    pub fn content(&self, path: &Utf8Path) -> Vec<u8> {
        self.state().files.get(path).cloned().unwrap_or_default()
    }
}

impl Disk for MemoryDisk {
    fn read(&self, path: &Utf8Path) -> io::Result<Option<Vec<u8>>> {
        Ok(self.state().files.get(path).cloned())
    }

    fn list(&self, folder: &Utf8Path) -> io::Result<Vec<String>> {
        let state = self.state();
        let inside = state.files.keys().filter(|path| path.parent() == Some(folder));
        Ok(inside.filter_map(|path| path.file_name()).map(str::to_owned).collect())
    }

    fn create_folder(&self, _folder: &Utf8Path) -> io::Result<()> {
        Ok(())
    }

    fn replace(&self, path: &Utf8Path, content: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        if state.take(content.len()) < content.len() {
            return Err(full());
        }
        state.files.insert(path.to_owned(), content.to_vec());
        Ok(())
    }

    fn append_to(&self, path: &Utf8Path, length: u64) -> io::Result<Box<dyn Appender>> {
        let mut state = self.state();
        let file = state.files.get_mut(path).ok_or(ErrorKind::NotFound)?;
        file.resize(usize::try_from(length).map_err(io::Error::other)?, 0);
        Ok(Box::new(MemoryFile { disk: self.clone(), path: path.to_owned() }))
    }

    fn rename(&self, from: &Utf8Path, to: &Utf8Path) -> io::Result<()> {
        let mut state = self.state();
        let content = state.files.remove(from).ok_or(ErrorKind::NotFound)?;
        state.files.insert(to.to_owned(), content);
        Ok(())
    }

    fn remove(&self, path: &Utf8Path) -> io::Result<()> {
        self.state().files.remove(path);
        Ok(())
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    path: Utf8PathBuf,
}

impl Appender for MemoryFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        let fault = match &mut state.fault {
            Some((0, fault)) => Some(*fault),
            Some((after, _)) => {
                *after -= 1;
                None
            }
            None => None,
        };
        let arrive = match fault {
            None => state.take(bytes.len()),
            Some(AppendFault::Lost) => 0,
            Some(AppendFault::Torn) => bytes.len() / 2,
            Some(AppendFault::Unacknowledged) => bytes.len(),
        };
        let file = state.files.get_mut(&self.path).ok_or(ErrorKind::NotFound)?;
        file.extend(bytes.iter().take(arrive));
        if fault.is_some() {
            state.fault = None;
            return Err(ErrorKind::Other.into());
        }
        if arrive < bytes.len() { Err(full()) } else { Ok(()) }
    }
}
