//! The agent's own files: journal, fencing token, identity and configuration. Each operation
//! documents what remains after a power cut.
//!
//! The trait [`Disk`] is small on purpose, so that tests can easily replace the disk with files in
//! memory.

use std::io;

use camino::Utf8Path;

/// The storage for the agent's own data. Every call blocks until its effect is durable.
pub trait Disk: Send + Sync {
    /// The whole file; `None` if it does not exist.
    fn read(&self, path: &Utf8Path) -> io::Result<Option<Vec<u8>>>;
    /// The names in a folder, sorted; empty if the folder does not exist.
    fn list(&self, folder: &Utf8Path) -> io::Result<Vec<String>>;
    /// Creates a folder and its parents. Only the agent's user can access the new folders.
    fn create_folder(&self, folder: &Utf8Path) -> io::Result<()>;
    /// Creates or replaces a whole file (0600). After a power cut, either the old or the new file
    /// exists, never a partly written one.
    fn replace(&self, path: &Utf8Path, content: &[u8]) -> io::Result<()>;
    /// Opens a file for appending, and first truncates it to `length` bytes.
    fn append_to(&self, path: &Utf8Path, length: u64) -> io::Result<Box<dyn Appender>>;
    /// Renames a file within one folder. Replaces an existing file.
    fn rename(&self, from: &Utf8Path, to: &Utf8Path) -> io::Result<()>;
    /// Removes a file; succeeds if it does not exist.
    fn remove(&self, path: &Utf8Path) -> io::Result<()>;
}

/// A file that is only appended to.
pub trait Appender: Send {
    /// Appends all bytes. If the call fails or a power cut interrupts it, the file may contain any
    /// prefix of `bytes`.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
}
