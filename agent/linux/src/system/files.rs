//! Operations on files and folders. Each change is synced to disk before the call returns.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};

use async_trait::async_trait;
use camino::{Utf8Component, Utf8Path, Utf8PathBuf};
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    ChunkSink, Clearance, CopiedFile, Files, HostError, HostResult, Inspection, Layout, NewFile,
    RandomAccess, Space,
};
use rustix::fs::{self, FileType, Mode};
use rustix::io::Errno;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::tree::{self, EntryAt};

/// The size of the buffer for a streamed file, in bytes.
pub(super) const CHUNK: usize = 256 * 1024;

/// Gives access to the node's files. A path must be below the node's root folder or in the agent's
/// state folder. Other paths are refused.
#[derive(Debug, Clone)]
pub struct RealFiles {
    layout: Layout,
}

impl RealFiles {
    /// Gives access to a node's files. `layout` says where these files are.
    pub fn new(layout: Layout) -> Self {
        Self { layout }
    }

    /// Checks that the path is absolute and contains no `..`. The path must also be below the
    /// node's root folder or in the agent's state folder.
    fn admit(&self, path: &Utf8Path) -> HostResult<Utf8PathBuf> {
        if path.components().any(|part| part == Utf8Component::ParentDir) {
            return Err(HostError::Malformed {
                what: format!("the agent refuses to use the path {path}"),
                why: "it contains `..`, which is not allowed. Note: Nothing was changed".to_owned(),
            });
        }
        if !path.starts_with(&self.layout.root) && !path.starts_with(&self.layout.state_dir) {
            return Err(outside(path, &self.layout.root));
        }
        Ok(path.to_owned())
    }

    /// Checks a path, and then runs a blocking file operation on it.
    async fn with_checked_path<T: Send + 'static>(
        &self,
        path: &Utf8Path,
        work: impl FnOnce(&Utf8Path) -> HostResult<T> + Send + 'static,
    ) -> HostResult<T> {
        let path = self.admit(path)?;
        on_a_thread(move || work(&path)).await
    }

    /// Checks that the path is absolute, contains no `..`, and is in the agent's state folder. The
    /// files in this folder belong to the agent and may be changed without a lease.
    fn admit_own(&self, path: &Utf8Path) -> HostResult<Utf8PathBuf> {
        if path.starts_with(&self.layout.state_dir) && path != self.layout.state_dir {
            return self.admit(path);
        }
        Err(outside(path, &self.layout.state_dir))
    }
}

/// The error for a path that is not below `folder`.
pub(super) fn outside(path: &Utf8Path, folder: &Utf8Path) -> HostError {
    let why = if path.is_absolute() { format!("inside the folder {folder}") } else { "absolute".to_owned() };
    HostError::Malformed {
        what: format!("the agent refuses to use the path {path}"),
        why: format!("the path is not {why}. Note: Nothing was changed"),
    }
}

#[async_trait]
impl Files for RealFiles {
    #[expect(clippy::disallowed_methods, reason = "this is host::Files")]
    async fn read(&self, path: &Utf8Path) -> HostResult<Option<Vec<u8>>> {
        // Allow `/proc/sys` even though it is outside the root folder of a simulated node. Such a
        // node uses the kernel of the real machine.
        let path = if path.starts_with("/proc/sys") { path.to_owned() } else { self.admit(path)? };
        on_a_thread(move || found(std::fs::read(&path)).map_err(failed("cannot read", &path))).await
    }

    async fn stream(&self, path: &Utf8Path, sink: &mut dyn ChunkSink) -> HostResult<bool> {
        let path = self.admit(path)?;
        match found(tokio::fs::File::open(&path).await).map_err(failed("cannot open", &path))? {
            Some(file) => send(file, &path, sink).await.map(|()| true),
            None => Ok(false),
        }
    }

    async fn list(&self, path: &Utf8Path) -> HostResult<Vec<String>> {
        self.with_checked_path(path, tree::names_in).await
    }

    async fn exists(&self, path: &Utf8Path) -> HostResult<bool> {
        self.with_checked_path(path, |path| match path.try_exists() {
            // A parent of the path is not a folder.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
            exists => exists.map_err(failed("cannot check the existence of", path)),
        })
        .await
    }

    async fn resolve(&self, path: &Utf8Path) -> HostResult<Utf8PathBuf> {
        let (path, root) = (self.admit(path)?, self.layout.root.clone());
        let followed = on_a_thread(move || {
            let follow = |path: &Utf8Path| -> HostResult<Utf8PathBuf> {
                let followed = found(path.canonicalize_utf8())
                    .map_err(failed("cannot follow the links in the path", path))?;
                Ok(followed.unwrap_or_else(|| path.to_owned()))
            };
            let followed = follow(&path)?;
            // The path of the node's root folder may itself contain a symbolic link. Leave that
            // link unresolved, so that the result still starts with the configured root folder.
            Ok(followed.strip_prefix(follow(&root)?).map(|below| root.join(below)).unwrap_or(followed))
        });
        self.admit(&followed.await?)
    }

    async fn space(&self, path: &Utf8Path) -> HostResult<Space> {
        self.with_checked_path(path, |path| {
            let there = path
                .ancestors()
                .find(|path| path.exists())
                .ok_or_else(|| failed("cannot read the free space of", path)(Errno::NOENT))?;
            let room = fs::statvfs(there.as_str()).map_err(failed("cannot read the free space of", there))?;
            let status = fs::stat(there.as_str()).map_err(failed("cannot stat", there))?;
            Ok(Space {
                free: room.f_bavail.saturating_mul(room.f_frsize),
                total: room.f_blocks.saturating_mul(room.f_frsize),
                device: status.st_dev,
            })
        })
        .await
    }

    async fn size_of_tree(&self, path: &Utf8Path) -> HostResult<u64> {
        self.with_checked_path(path, tree::size).await
    }

    async fn make_durable(&self, path: &Utf8Path) -> HostResult<()> {
        self.with_checked_path(path, tree::sync).await
    }

    async fn sync_file_systems(&self, paths: &[Utf8PathBuf]) -> HostResult<()> {
        let paths = paths.iter().map(|path| self.admit(path)).collect::<HostResult<Vec<_>>>()?;
        on_a_thread(move || {
            let mut synced = BTreeSet::new();
            for path in &paths {
                let mut sync = || -> io::Result<()> {
                    let folder = File::open(path)?;
                    if synced.insert(fs::fstat(&folder)?.st_dev) {
                        fs::syncfs(&folder)?;
                    }
                    Ok(())
                };
                found(sync()).map_err(failed("cannot sync the file system of", path))?;
            }
            Ok(())
        })
        .await
    }

    async fn note(&self, path: &Utf8Path, content: &[u8]) -> HostResult<()> {
        let (path, content) = (self.admit_own(path)?, content.to_owned());
        on_a_thread(move || replace(&path, &content, 0o600)).await
    }

    async fn write(&self, _: &Permit, path: &Utf8Path, content: &[u8], mode: u32) -> HostResult<()> {
        let content = content.to_owned();
        self.with_checked_path(path, move |path| replace(path, &content, mode)).await
    }

    async fn rewrite(&self, _: &Permit, path: &Utf8Path, content: &[u8]) -> HostResult<()> {
        let content = content.to_owned();
        self.with_checked_path(path, move |path| rewrite(path, &content)).await
    }

    async fn install_program(&self, _: &Permit, from: &Utf8Path, to: &Utf8Path) -> HostResult<()> {
        let (from, to) = (self.admit(from)?, self.admit(to)?);
        on_a_thread(move || {
            let mut input = open(&from).map_err(failed("cannot open", &from))?;
            let mut part = Part::new(&to, 0o755)?;
            tree::stream(&mut input, &mut part.file, &from, &to)?;
            part.put_in_place()
        })
        .await
    }

    async fn create_dir(&self, _: &Permit, path: &Utf8Path, mode: u32) -> HostResult<()> {
        self.with_checked_path(path, move |path| make_folder(path, mode)).await
    }

    async fn copy_tree(&self, _: &Permit, from: &Utf8Path, to: &Utf8Path) -> HostResult<Vec<CopiedFile>> {
        let (from, to) = (self.admit(from)?, self.admit(to)?);
        if to.starts_with(&from) {
            return Err(HostError::Malformed {
                what: format!("cannot copy {from} to {to}"),
                why: "the destination is inside the source folder".to_owned(),
            });
        }
        on_a_thread(move || {
            if let Some(folder) = to.parent() {
                make_folder(folder, 0o700)?;
            }
            tree::copy(&from, &to)
        })
        .await
    }

    async fn take(&self, from: &Utf8Path, to: &Utf8Path) -> HostResult<Option<CopiedFile>> {
        let (from, to) = (self.admit(from)?, self.admit_own(to)?);
        on_a_thread(move || take(&from, &to)).await
    }

    async fn discard(&self, taken: &Utf8Path) -> HostResult<()> {
        let path = self.admit_own(taken)?;
        on_a_thread(move || remove(&path)).await
    }

    async fn restore_file(&self, _: &Permit, from: &Utf8Path, to: &Utf8Path) -> HostResult<()> {
        let (from, to) = (self.admit(from)?, self.admit(to)?);
        on_a_thread(move || restore(&from, &to)).await
    }

    async fn remove_file(&self, _: &Permit, path: &Utf8Path) -> HostResult<()> {
        self.with_checked_path(path, remove).await
    }

    async fn remove_tree(&self, _: &dyn Clearance, path: &Utf8Path) -> HostResult<()> {
        self.with_checked_path(path, tree::remove_all).await
    }

    async fn files_below(&self, path: &Utf8Path) -> HostResult<Vec<Utf8PathBuf>> {
        self.with_checked_path(path, tree::files).await
    }

    async fn inspect(&self, path: &Utf8Path, inspect: Inspection) -> HostResult<bool> {
        self.with_checked_path(path, |path| {
            let Some(file) = found(open(path)).map_err(failed("cannot open", path))? else {
                return Ok(false);
            };
            let size = file.metadata().map_err(failed("cannot stat", path))?.len();
            inspect(&mut Opened { file, size });
            Ok(true)
        })
        .await
    }

    async fn create(&self, _: &Permit, path: &Utf8Path) -> HostResult<Box<dyn NewFile>> {
        let part = self.with_checked_path(path, |path| Part::new(path, 0o600)).await?;
        let file =
            tokio::fs::File::from_std(part.file.try_clone().map_err(failed("cannot open", &part.path))?);
        Ok(Box::new(Stream { part, file }))
    }
}

struct Opened {
    file: File,
    size: u64,
}

impl RandomAccess for Opened {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
}

/// A temporary file in the same folder as the target file. Its name starts with a dot, so the
/// kubelet ignores it in the manifests folder. Every attempt to write the target uses the same
/// temporary name. So the next attempt replaces a temporary file that a crash has left behind.
struct Part {
    path: Utf8PathBuf,
    folder: OwnedFd,
    name: String,
    file: File,
    renamed: bool,
}

impl Part {
    fn new(path: &Utf8Path, mode: u32) -> HostResult<Self> {
        let (folder, name) = tree::folder_of(path)?;
        let part = format!(".{name}.liftlock-part");
        let open = || {
            tree::remove(&folder, &part)?;
            let file = fs::openat(&folder, &*part, tree::NEW, Mode::RUSR | Mode::WUSR)?;
            fs::fchmod(&file, Mode::from_raw_mode(mode))?;
            Ok::<_, Errno>(File::from(file))
        };
        let file = open().map_err(failed("cannot create a temporary file for", path))?;
        Ok(Self { path: path.to_owned(), folder, name: part, file, renamed: false })
    }

    /// Syncs the file, renames it and syncs the folder. After a power cut either the old or the new
    /// file exists.
    fn put_in_place(&mut self) -> HostResult<()> {
        self.file.sync_all().map_err(failed("cannot sync", &self.path))?;
        self.rename()
    }

    fn rename(&mut self) -> HostResult<()> {
        let name = self.path.file_name().unwrap_or_default();
        fs::renameat(&self.folder, &*self.name, &self.folder, name)
            .map_err(failed("cannot rename the temporary file to", &self.path))?;
        self.renamed = true;
        fs::fsync(&self.folder).map_err(failed("cannot sync the folder of", &self.path))
    }
}

impl Drop for Part {
    /// Removes the temporary file if the write has failed. This frees its space at once, which
    /// matters if the disk is full.
    fn drop(&mut self) {
        if !self.renamed && tree::remove(&self.folder, &self.name).is_err() {
            tracing::warn!(path = %self.path, "could not write this file, and could not remove the \
                incomplete temporary file");
        }
    }
}

struct Stream {
    part: Part,
    file: tokio::fs::File,
}

#[async_trait]
impl NewFile for Stream {
    async fn write(&mut self, bytes: &[u8]) -> HostResult<()> {
        // tokio reports a failed write only at the next call. The flush makes it report the failure
        // now.
        let written = match self.file.write_all(bytes).await {
            Ok(()) => self.file.flush().await,
            failed => failed,
        };
        written.map_err(failed("cannot write", &self.part.path))
    }

    async fn finish(self: Box<Self>) -> HostResult<()> {
        let Self { mut part, file } = *self;
        drop(file);
        on_a_thread(move || part.put_in_place()).await
    }
}

pub(super) fn replace(path: &Utf8Path, content: &[u8], mode: u32) -> HostResult<()> {
    let mut part = Part::new(path, mode)?;
    part.file.write_all(content).map_err(failed("cannot write", path))?;
    part.put_in_place()
}

/// Replaces the whole content of a file. The file keeps its owner and mode, but its timestamps
/// change.
fn rewrite(path: &Utf8Path, content: &[u8]) -> HostResult<()> {
    let before = open(path).map_err(failed("cannot open", path))?;
    let status = fs::fstat(&before).map_err(failed("cannot stat", path))?;
    let mut part = Part::new(path, 0o600)?;
    part.file.write_all(content).map_err(failed("cannot write", path))?;
    let (owner, group) = tree::owner(&status);
    let kept = fs::fchown(&part.file, owner, group)
        .and_then(|()| fs::fchmod(&part.file, Mode::from_raw_mode(status.st_mode)));
    kept.map_err(failed("cannot set the owner and mode of", path))?;
    part.put_in_place()
}

/// Creates a folder and its parents durably; succeeds if the folder exists.
pub(super) fn make_folder(path: &Utf8Path, mode: u32) -> HostResult<()> {
    let missing: Vec<&Utf8Path> = path.ancestors().take_while(|path| !path.exists()).collect();
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path)
        .map_err(failed("cannot create the folder", path))?;
    for made in missing {
        let (parent, _) = tree::folder_of(made)?;
        fs::fsync(parent).map_err(failed("cannot sync the folder of", made))?;
    }
    Ok(())
}

/// Copies a regular file. Returns `None` if `from` does not exist. Returns an error if `from` is
/// not a regular file.
fn take(from: &Utf8Path, to: &Utf8Path) -> HostResult<Option<CopiedFile>> {
    let Some(mut input) = found(open(from)).map_err(failed("cannot open", from))? else { return Ok(None) };
    let status = fs::fstat(&input).map_err(failed("cannot stat", from))?;
    if FileType::from_raw_mode(status.st_mode) != FileType::RegularFile {
        return Err(HostError::Malformed {
            what: format!("cannot copy {from}"),
            why: "it is not a regular file. Hint: Replace it with a regular file".to_owned(),
        });
    }
    if let Some(folder) = to.parent() {
        make_folder(folder, 0o700)?;
    }
    let mut part = Part::new(to, 0o600)?;
    let (size, sha256) = tree::stream(&mut input, &mut part.file, from, to)?;
    part.put_in_place()?;
    Ok(Some(CopiedFile { path: Utf8PathBuf::new(), size, sha256 }))
}

fn restore(from: &Utf8Path, to: &Utf8Path) -> HostResult<()> {
    let (folder, name) = tree::folder_of(from)?;
    let source = EntryAt { folder: folder.as_fd(), name, path: from };
    let kind = FileType::from_raw_mode(source.status()?.st_mode);
    if !matches!(kind, FileType::RegularFile | FileType::Symlink) {
        return Err(HostError::Malformed {
            what: format!("cannot restore the backup {from}"),
            why: "it is neither a file nor a symbolic link".to_owned(),
        });
    }
    let mut part = Part::new(to, 0o600)?;
    // Copy the backup over the empty temporary file that `Part::new` has just created.
    tree::copy_entry(source, EntryAt { folder: part.folder.as_fd(), name: &part.name, path: to })?;
    part.rename()
}

fn remove(path: &Utf8Path) -> HostResult<()> {
    if !path.parent().is_some_and(Utf8Path::exists) {
        return Ok(());
    }
    let (folder, name) = tree::folder_of(path)?;
    tree::remove(&folder, name).map_err(failed("cannot remove", path))?;
    fs::fsync(&folder).map_err(failed("cannot sync the folder of", path))
}

/// Removes the regular files below `folder` that have changed since the file `since` was written,
/// except those whose names end in `lock`.
pub(crate) async fn remove_changed(folder: Utf8PathBuf, since: Utf8PathBuf) -> HostResult<()> {
    // A download gets the server's time of modification, so only the inode's time tells.
    let changed = |path: &Utf8Path| {
        let status = found(path.symlink_metadata()).map_err(failed("cannot stat", path))?;
        HostResult::Ok(status.map(|status| (status.ctime(), status.ctime_nsec())))
    };
    on_a_thread(move || {
        let Some(since) = changed(&since)? else { return Ok(()) };
        for file in tree::files(&folder)?.into_iter().map(|file| folder.join(file)) {
            if !file.as_str().ends_with("lock") && changed(&file)? >= Some(since) {
                remove(&file)?;
            }
        }
        Ok(())
    })
    .await
}

/// Converts the result of a file operation: `None` if the file or folder does not exist.
pub(crate) fn found<T, E: Into<io::Error>>(result: Result<T, E>) -> io::Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Converts an error into a [`HostError`] that names the failed operation and the path.
pub(super) fn failed<E: Into<io::Error>>(
    doing: &'static str,
    path: &Utf8Path,
) -> impl FnOnce(E) -> HostError {
    move |source| HostError::File { doing, path: path.to_owned(), source: source.into() }
}

/// Opens a file for reading, without following a symbolic link. If the file is a named pipe, this
/// function does not wait for a writer.
fn open(path: &Utf8Path) -> rustix::io::Result<File> {
    fs::open(path.as_str(), tree::SOURCE, Mode::empty()).map(File::from)
}

pub(super) async fn send(
    mut file: tokio::fs::File,
    path: &Utf8Path,
    sink: &mut dyn ChunkSink,
) -> HostResult<()> {
    let mut buffer = vec![0; CHUNK];
    loop {
        let length = file.read(&mut buffer).await.map_err(failed("cannot read", path))?;
        match buffer.get(..length) {
            Some(chunk) if !chunk.is_empty() => sink.chunk(chunk).await?,
            _ => return Ok(()),
        }
    }
}

/// Runs blocking file operations on a separate thread, so that other tasks keep running.
pub(super) async fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> HostResult<T> + Send + 'static,
) -> HostResult<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| {
        Err(HostError::Malformed {
            what: "cannot complete a file operation".to_owned(),
            why: error.to_string(),
        })
    })
}
