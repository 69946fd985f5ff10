//! Reads and changes files and folders.

use std::io::ErrorKind;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};

use crate::HostResult;
use crate::idle::Idle;
use crate::lease::Permit;

/// The suffix of a folder that is being removed. Before the removal, the agent renames the folder
/// `name` to `.name.liftlock-removed`.
pub const HALF_REMOVED: &str = ".liftlock-removed";

/// Proof that the caller may remove Liftlock's own files. During a lease, the proof is a
/// [`Permit`]. If there is no lease, the proof is [`Idle`].
pub trait Clearance: Send + Sync {}

impl Clearance for Permit {}
impl Clearance for Idle {}
impl<C: Clearance> Clearance for &C {}

/// Files and folders. Implementations run blocking calls on separate threads.
#[async_trait]
pub trait Files: Send + Sync {
    /// The whole file; `None` if it does not exist.
    async fn read(&self, path: &Utf8Path) -> HostResult<Option<Vec<u8>>>;
    /// Sends a file to `sink` in chunks. Use this for files that do not fit into memory. Returns
    /// false if the file does not exist.
    async fn stream(&self, path: &Utf8Path, sink: &mut dyn ChunkSink) -> HostResult<bool>;
    /// The names in a folder, sorted; empty if the folder does not exist.
    async fn list(&self, path: &Utf8Path) -> HostResult<Vec<String>>;
    /// Whether the path exists. A dangling symbolic link does not count.
    async fn exists(&self, path: &Utf8Path) -> HostResult<bool>;
    /// The path with all symbolic links resolved; unchanged if it does not exist.
    async fn resolve(&self, path: &Utf8Path) -> HostResult<Utf8PathBuf>;
    /// Returns the free bytes, the total bytes and the device of the file system that contains
    /// `path`. If `path` does not exist, uses its nearest existing ancestor.
    async fn space(&self, path: &Utf8Path) -> HostResult<Space>;
    /// The total size of the regular files below a path, in bytes. Does not cross mount points or
    /// follow links.
    async fn size_of_tree(&self, path: &Utf8Path) -> HostResult<u64>;
    /// Syncs a file, or a folder with everything in it. Call this after running a program that does
    /// not sync its own writes. Does nothing if the path does not exist. Does not follow links or
    /// cross mount points.
    async fn make_durable(&self, path: &Utf8Path) -> HostResult<()>;
    /// Syncs everything on the file systems that hold these paths. Use this after a program whose
    /// files are not known. Skips paths that do not exist.
    async fn sync_file_systems(&self, paths: &[Utf8PathBuf]) -> HostResult<()>;
    /// Like [`Files::write`], for a private file in the agent's state folder. This needs no lease.
    async fn note(&self, path: &Utf8Path, content: &[u8]) -> HostResult<()>;
    /// Replaces a whole file atomically. Writes a temporary file, syncs it, renames it, and syncs
    /// the folder.
    async fn write(&self, permit: &Permit, path: &Utf8Path, content: &[u8], mode: u32) -> HostResult<()>;
    /// Replaces the whole content of an existing file, and keeps its owner and mode.
    async fn rewrite(&self, permit: &Permit, path: &Utf8Path, content: &[u8]) -> HostResult<()>;
    /// Copies a program from the path `from` to the path `to`. The copy has mode 0755 and belongs
    /// to the agent's user. Writes a temporary file beside `to`, syncs it, renames it, and syncs
    /// the folder.
    async fn install_program(&self, permit: &Permit, from: &Utf8Path, to: &Utf8Path) -> HostResult<()>;
    /// Creates a folder and its parents with this mode; succeeds if the folder exists.
    async fn create_dir(&self, permit: &Permit, path: &Utf8Path, mode: u32) -> HostResult<()>;
    /// Copies a file or a folder. If `from` is a folder, `from/x` becomes `to/x`. If `from` is a
    /// file, `to` is the path of the copy. `to` must be inside one of Liftlock's own folders.
    /// Creates missing parent folders of `to` with mode 0700. Replaces any files that an
    /// interrupted copy has left behind.
    ///
    /// Preserves owners, modes, timestamps and links. Does not cross mount points. Syncs the copy
    /// to the disk.
    ///
    /// Returns the size, the SHA-256 and the path (relative to `from`) of each regular file. The
    /// list is empty if `from` does not exist.
    async fn copy_tree(&self, permit: &Permit, from: &Utf8Path, to: &Utf8Path)
    -> HostResult<Vec<CopiedFile>>;
    /// Copies the file at the path `from` to the path `to`. The target must be in the agent's state
    /// folder. The copy gets mode 0600, and missing parent folders are created with mode 0700. The
    /// copy appears only when it is complete, and later changes of `from` do not affect it. This
    /// method needs no lease, because only the agent's own folder changes. Returns `None` if `from`
    /// does not exist.
    async fn take(&self, from: &Utf8Path, to: &Utf8Path) -> HostResult<Option<CopiedFile>>;
    /// Removes a file of [`Files::take`] or [`Files::note`]; succeeds if it does not exist.
    async fn discard(&self, taken: &Utf8Path) -> HostResult<()>;
    /// Restores one file from a backup, with its owner and mode. Writes a temporary file beside the
    /// target, syncs it, and renames it.
    async fn restore_file(&self, permit: &Permit, from: &Utf8Path, to: &Utf8Path) -> HostResult<()>;
    /// Removes a file; succeeds if it does not exist.
    async fn remove_file(&self, permit: &Permit, path: &Utf8Path) -> HostResult<()>;
    /// Removes a folder and everything in it. Succeeds if the folder does not exist. The folder is
    /// renamed first, so a half-removed folder is never mistaken for a complete one. If a removal
    /// is interrupted, the next call with the same path finishes it. Does not follow symbolic
    /// links. If something is mounted in the folder, returns an error and removes nothing.
    async fn remove_tree(&self, by: &dyn Clearance, path: &Utf8Path) -> HostResult<()>;
    /// The sorted paths of the regular files below `path`, relative to `path`. Empty if `path` does
    /// not exist. Does not cross mount points or follow links.
    async fn files_below(&self, path: &Utf8Path) -> HostResult<Vec<Utf8PathBuf>>;
    /// Opens the file at `path`, and passes it to the callback `inspect`. The callback is allowed
    /// to block, because it runs on a separate thread. Returns false if the file does not exist.
    async fn inspect(&self, path: &Utf8Path, inspect: Inspection) -> HostResult<bool>;
    /// Creates a file (0600) that is written piece by piece. The file appears at `path` only when
    /// [`NewFile::finish`] is called.
    async fn create(&self, permit: &Permit, path: &Utf8Path) -> HostResult<Box<dyn NewFile>>;
}

/// The ID of the machine's current boot.
pub(crate) async fn boot_id(files: &dyn Files) -> HostResult<String> {
    // A node in a container mounts its own ID over the kernel's, and the agent's sandbox lacks that mount.
    let bytes = match files.read(Utf8Path::new("/proc/1/root/proc/sys/kernel/random/boot_id")).await {
        Ok(Some(of_init)) => of_init,
        _ => files.read(Utf8Path::new("/proc/sys/kernel/random/boot_id")).await?.unwrap_or_default(),
    };
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// A callback that gets an open file and may read it at any offset. See [`inspected`].
pub type Inspection = Box<dyn FnOnce(&mut dyn RandomAccess) + Send>;

/// A file that can be read at any offset. Its methods are blocking.
pub trait RandomAccess {
    /// The file's size in bytes.
    fn size(&self) -> u64;
    /// Fills the buffer with the bytes from `offset` on. Returns an error if the file ends before
    /// the buffer is full.
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> std::io::Result<()>;
}

/// Opens the file at `path` and passes it to `inspect`. Returns the result of `inspect`, or `None`
/// if the file does not exist.
pub async fn inspected<T: Send + 'static>(
    files: &dyn Files,
    path: &Utf8Path,
    inspect: impl FnOnce(&mut dyn RandomAccess) -> T + Send + 'static,
) -> HostResult<Option<T>> {
    let (found, finding) = std::sync::mpsc::channel();
    let inspection = move |file: &mut dyn RandomAccess| {
        // Ignore a failed send. It only means that the caller was cancelled and no longer waits for
        // the result.
        let _ = found.send(inspect(file));
    };
    files.inspect(path, Box::new(inspection)).await?;
    Ok(finding.try_recv().ok())
}

/// A file that is being written. The file gets its final name only when it is complete.
#[async_trait]
pub trait NewFile: Send {
    /// Appends bytes to the file.
    async fn write(&mut self, bytes: &[u8]) -> HostResult<()>;
    /// Syncs the file, renames it to its final name, and syncs the folder.
    async fn finish(self: Box<Self>) -> HostResult<()>;
}

/// The space on a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// How many bytes can still be written. The space that the file system reserves for root does
    /// not count.
    pub free: u64,
    /// The size of the file system in bytes.
    pub total: u64,
    /// The number of the file system's device (`st_dev`). A file can be moved with `rename` only if
    /// both paths have the same device number.
    pub device: u64,
}

/// A regular file that was copied, either on its own or as part of a folder.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CopiedFile {
    /// The file's path relative to the copied folder; empty if a single file was copied.
    pub path: Utf8PathBuf,
    /// The file's size in bytes.
    pub size: u64,
    /// The file's SHA-256 in lower-case hexadecimal.
    pub sha256: String,
}

/// Receives the chunks of a stream in order.
#[async_trait]
pub trait ChunkSink: Send {
    /// Receives the next chunk.
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()>;
}

#[async_trait]
impl ChunkSink for Box<dyn NewFile> {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.write(bytes).await
    }
}

impl RandomAccess for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> std::io::Result<()> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let bytes = self.get(start..start.saturating_add(buffer.len())).ok_or(ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }
}
