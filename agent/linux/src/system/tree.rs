//! Copies, measures and removes whole directory trees. The operations use open descriptors instead
//! of paths, so an operation stays in the same tree even if a folder is renamed meanwhile.
//!
//! The operations do not follow symbolic links or cross mount points. They do not enter a folder on
//! another device (`st_dev`). Such a folder is copied as an empty folder. Sockets, pipes and
//! devices have no content and are left out. Extended attributes are not copied.

use std::collections::HashMap;
use std::ffi::CStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{CopiedFile, HALF_REMOVED, HostError, HostResult};
use rustix::fs::{self, AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid};
use rustix::io::Errno;
use sha2::{Digest, Sha256};

use super::beneath::{self, Mounts};
use super::files::{failed, found};
use super::special_file::SpecialFile;

const FOLDER: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
pub(super) const SOURCE: OFlags =
    OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);
pub(super) const NEW: OFlags =
    OFlags::WRONLY.union(OFlags::CREATE).union(OFlags::EXCL).union(OFlags::CLOEXEC);

/// A file or folder, identified by its name and a handle to its parent folder.
#[derive(Clone, Copy)]
pub(super) struct EntryAt<'a> {
    /// The open parent folder, which contains the entry `name`.
    pub(super) folder: BorrowedFd<'a>,
    pub(super) name: &'a str,
    pub(super) path: &'a Utf8Path,
}

impl EntryAt<'_> {
    pub(super) fn status(&self) -> HostResult<Stat> {
        fs::statat(self.folder, self.name, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(failed("cannot stat", self.path))
    }
}

/// Copies `from` to `to`. `from` may be a file, a link or a whole folder. Does nothing if `from`
/// does not exist. The parent folder of `to` must exist. The copy is synced to disk before this
/// function returns.
pub(super) fn copy(from: &Utf8Path, to: &Utf8Path) -> HostResult<Vec<CopiedFile>> {
    if !exists(from)? {
        return Ok(Vec::new());
    }
    let ((from_folder, from_name), (to_folder, to_name)) = (folder_of(from)?, folder_of(to)?);
    let source = EntryAt { folder: from_folder.as_fd(), name: from_name, path: from };
    let target = EntryAt { folder: to_folder.as_fd(), name: to_name, path: to };
    let copied = copy_entry(source, target)?;
    fs::fsync(&to_folder).map_err(failed("cannot sync the folder of", to))?;
    Ok(copied)
}

/// Copies a file, a link, or a folder with its content. Replaces any entries that an interrupted
/// copy has left at `to`.
pub(super) fn copy_entry(from: EntryAt<'_>, to: EntryAt<'_>) -> HostResult<Vec<CopiedFile>> {
    let status = from.status()?;
    let mut copy = Copy { device: status.st_dev, links: HashMap::new(), files: Vec::new() };
    copy.entry(from, to, Utf8Path::new(""), &status)?;
    Ok(copy.files)
}

/// The total size in bytes of the file at `path`, or of all regular files in the folder at `path`.
/// 0 if the path does not exist.
pub(super) fn size(path: &Utf8Path) -> HostResult<u64> {
    let mut sum = 0;
    walk(path, Mounts::Crossed, &mut |entry| {
        if entry.kind == FileType::RegularFile {
            sum += entry.size;
        }
        Ok(())
    })?;
    Ok(sum)
}

/// Syncs the file or folder at `path`, all regular files and folders below it, and its parent
/// folder. Does nothing if the path does not exist.
pub(super) fn sync(path: &Utf8Path) -> HostResult<()> {
    if !exists(path)? {
        return Ok(());
    }
    walk(path, Mounts::Crossed, &mut |entry| {
        if entry.mounted || !matches!(entry.kind, FileType::RegularFile | FileType::Directory) {
            return Ok(());
        }
        let EntryAt { folder, name, path } = entry.at;
        match found(fs::openat(folder, name, SOURCE, Mode::empty())).map_err(failed("cannot open", path))? {
            Some(opened) => fs::fsync(&opened).map_err(failed("cannot sync", path)),
            None => Ok(()),
        }
    })?;
    let (folder, _) = folder_of(path)?;
    fs::fsync(&folder).map_err(failed("cannot sync the folder of", path))
}

/// The sorted paths of the regular files below a folder, relative to that folder. Empty if the
/// folder does not exist.
pub(super) fn files(path: &Utf8Path) -> HostResult<Vec<Utf8PathBuf>> {
    let mut files = Vec::new();
    walk(path, Mounts::Refused, &mut |entry| {
        if let (FileType::RegularFile, Ok(relative)) = (entry.kind, entry.at.path.strip_prefix(path)) {
            files.push(relative.to_owned());
        }
        Ok(())
    })?;
    files.sort_unstable();
    Ok(files)
}

/// Removes a folder with everything in it. Also removes what an earlier, interrupted removal has
/// left behind. Does not remove the folder if something is mounted in it.
pub(super) fn remove_all(path: &Utf8Path) -> HostResult<()> {
    if !path.parent().is_some_and(Utf8Path::exists) {
        return Ok(());
    }
    let (folder, name) = folder_of(path)?;
    let doomed = path.with_file_name(removal_name(name));
    empty_out(&doomed)?;
    if exists(path)? {
        let refuse =
            &mut |entry: &Entry<'_>| if entry.mounted { Err(mounted(entry.at.path)) } else { Ok(()) };
        walk(path, Mounts::Refused, refuse)?;
        fs::renameat(&folder, name, &folder, doomed.file_name().unwrap_or_default())
            .map_err(failed("cannot rename", path))?;
        fs::fsync(&folder).map_err(failed("cannot sync the folder of", path))?;
        empty_out(&doomed)?;
    }
    fs::fsync(&folder).map_err(failed("cannot sync the folder of", path))
}

/// The temporary name that a folder gets before it is removed.
fn removal_name(name: &str) -> String {
    format!(".{name}{HALF_REMOVED}")
}

fn empty_out(path: &Utf8Path) -> HostResult<()> {
    walk(path, Mounts::Refused, &mut |entry| {
        let EntryAt { folder, name, path } = entry.at;
        let flags = match entry.kind {
            _ if entry.mounted => return Err(mounted(path)),
            FileType::Directory => AtFlags::REMOVEDIR,
            _ => AtFlags::empty(),
        };
        fs::unlinkat(folder, name, flags).map_err(failed("cannot remove", path))
    })
}

fn mounted(path: &Utf8Path) -> HostError {
    HostError::Malformed {
        what: format!("cannot remove the folder {path}"),
        why: format!("something is mounted there. Hint: Run `umount {path}` first"),
    }
}

struct Entry<'a> {
    at: EntryAt<'a>,
    kind: FileType,
    size: u64,
    /// True if this entry is a mount point. The walk does not enter it.
    mounted: bool,
}

type Visit<'a> = dyn FnMut(&Entry<'_>) -> HostResult<()> + 'a;

/// Calls `visit` for every file and folder at or below `path`. A folder is visited after its
/// content. Does nothing if the path does not exist. With [`Mounts::Crossed`], `path` itself may be
/// a mount point. In this mode, the walk also enters bind mounts from the same file system.
fn walk(path: &Utf8Path, mounts: Mounts, visit: &mut Visit<'_>) -> HostResult<()> {
    if !exists(path)? {
        return Ok(());
    }
    let (folder, name) = folder_of(path)?;
    let device = match mounts {
        Mounts::Crossed => None,
        Mounts::Refused => {
            Some(fs::fstat(&folder).map_err(failed("cannot stat the folder of", path))?.st_dev)
        }
    };
    walk_from(EntryAt { folder: folder.as_fd(), name, path }, device, mounts, visit)
}

/// Calls `visit` for everything below `at`, and then for `at` itself. Does not enter folders on
/// other file systems. `device` is the device number of the file system to walk; it defaults to the
/// device of `at`.
fn walk_from(at: EntryAt<'_>, device: Option<u64>, mounts: Mounts, visit: &mut Visit<'_>) -> HostResult<()> {
    let EntryAt { folder, name, path } = at;
    // Another process on the node may remove a file or folder after it was listed. This is not an
    // error.
    let status = found(fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW));
    let Some(status) = status.map_err(failed("cannot stat", path))? else { return Ok(()) };
    let (kind, device) = (FileType::from_raw_mode(status.st_mode), device.unwrap_or(status.st_dev));
    let mut mounted = false;
    if kind == FileType::Directory {
        let inside = if status.st_dev == device {
            beneath::open(folder, name.as_bytes(), OFlags::DIRECTORY, mounts)
        } else {
            Err(Errno::XDEV)
        };
        match inside {
            Err(Errno::XDEV) => mounted = true,
            Err(Errno::NOENT) => return Ok(()),
            inside => {
                let inside = inside.map_err(failed("cannot open", path))?;
                for name in &names(&inside, path)? {
                    let at = EntryAt { folder: inside.as_fd(), name, path: &path.join(name) };
                    walk_from(at, Some(device), mounts, visit)?;
                }
            }
        }
    }
    visit(&Entry { at, kind, size: u64::try_from(status.st_size).unwrap_or_default(), mounted })
}

fn exists(path: &Utf8Path) -> HostResult<bool> {
    Ok(found(fs::lstat(path.as_str())).map_err(failed("cannot stat", path))?.is_some())
}

struct Copy {
    device: u64,
    /// Tracks the copies of files that have several hard links. The key is the original file's
    /// device and inode. The value is the first copy that was made of this file.
    links: HashMap<(u64, u64), (CopiedFile, Utf8PathBuf)>,
    files: Vec<CopiedFile>,
}

impl Copy {
    /// Copies one entry of the tree. `path` is relative to the copy's root, and empty for the root
    /// itself.
    fn entry(
        &mut self,
        from: EntryAt<'_>,
        to: EntryAt<'_>,
        path: &Utf8Path,
        status: &Stat,
    ) -> HostResult<()> {
        match FileType::from_raw_mode(status.st_mode) {
            FileType::Directory => self.folder(from, to, path, status),
            FileType::RegularFile => self.file(from, to, path, status),
            FileType::Symlink => {
                let leads_to = fs::readlinkat(from.folder, from.name, Vec::new())
                    .map_err(failed("cannot read the link", from.path))?;
                make_link(to, &leads_to, status).map_err(failed("cannot create the link", to.path))
            }
            _ => Ok(()),
        }
    }

    fn folder(
        &mut self,
        from: EntryAt<'_>,
        to: EntryAt<'_>,
        path: &Utf8Path,
        status: &Stat,
    ) -> HostResult<()> {
        match fs::mkdirat(to.folder, to.name, Mode::RWXU) {
            Err(Errno::EXIST) => {}
            made => made.map_err(failed("cannot create the folder", to.path))?,
        }
        let open = |at: EntryAt<'_>| {
            fs::openat(at.folder, at.name, FOLDER, Mode::empty()).map_err(failed("cannot open", at.path))
        };
        let into = open(to)?;
        if status.st_dev == self.device {
            let out = open(from)?;
            for name in &names(&out, from.path)? {
                let (source, target) = (from.path.join(name), to.path.join(name));
                let from = EntryAt { folder: out.as_fd(), name, path: &source };
                let to = EntryAt { folder: into.as_fd(), name, path: &target };
                self.entry(from, to, &path.join(name), &from.status()?)?;
            }
        }
        keep_attributes(&into, status).map_err(failed("cannot set the owner, mode and times of", to.path))?;
        fs::fsync(&into).map_err(failed("cannot sync", to.path))
    }

    fn file(&mut self, from: EntryAt<'_>, to: EntryAt<'_>, path: &Utf8Path, status: &Stat) -> HostResult<()> {
        remove(to.folder, to.name).map_err(failed("cannot replace", to.path))?;
        let inode = (status.st_dev, status.st_ino);
        if let Some((first, place)) = self.links.get(&inode) {
            fs::linkat(fs::CWD, place.as_str(), to.folder, to.name, AtFlags::empty())
                .map_err(failed("cannot link", to.path))?;
            self.files.push(CopiedFile { path: path.to_owned(), ..first.clone() });
            return Ok(());
        }
        let input = fs::openat(from.folder, from.name, SOURCE, Mode::empty())
            .map_err(failed("cannot open", from.path))?;
        let output = fs::openat(to.folder, to.name, NEW, Mode::RUSR | Mode::WUSR)
            .map_err(failed("cannot create", to.path))?;
        let mut output = File::from(output);
        let (size, sha256) = stream(&mut input.into(), &mut output, from.path, to.path)?;
        keep_attributes(&output, status)
            .map_err(failed("cannot set the owner, mode and times of", to.path))?;
        output.sync_all().map_err(failed("cannot sync", to.path))?;
        let copied = CopiedFile { path: path.to_owned(), size, sha256 };
        if status.st_nlink > 1 {
            self.links.insert(inode, (copied.clone(), to.path.to_owned()));
        }
        self.files.push(copied);
        Ok(())
    }
}

/// Creates a symbolic link to `leads_to`, with the owner and times in `status`.
fn make_link(at: EntryAt<'_>, leads_to: &CStr, status: &Stat) -> rustix::io::Result<()> {
    remove(at.folder, at.name)?;
    let link = SpecialFile::link(at.folder, at.name, leads_to)?;
    link.set_owner_and_times(status.st_uid, status.st_gid, &times(status))
}

/// Copies all bytes from `input` to `output`. Returns the number of bytes and their SHA-256. The
/// paths `source` and `target` are used only in error messages.
pub(super) fn stream(
    input: &mut File,
    output: &mut File,
    source: &Utf8Path,
    target: &Utf8Path,
) -> HostResult<(u64, String)> {
    let mut hash = Sha256::new();
    let mut size = 0;
    let mut buffer = vec![0; 128 * 1024];
    loop {
        let length = input.read(&mut buffer).map_err(failed("cannot read", source))?;
        let Some(bytes) = buffer.get(..length).filter(|bytes| !bytes.is_empty()) else {
            return Ok((size, hex::encode(hash.finalize())));
        };
        hash.update(bytes);
        output.write_all(bytes).map_err(failed("cannot write", target))?;
        size += length as u64;
    }
}

/// Sets owner, mode and times. The owner comes first, because changing it clears the set-id bits of
/// the mode.
pub(super) fn keep_attributes(file: impl AsFd, status: &Stat) -> rustix::io::Result<()> {
    let (owner, group) = owner(status);
    fs::fchown(&file, owner, group)?;
    fs::fchmod(&file, Mode::from_raw_mode(status.st_mode))?;
    fs::futimens(&file, &times(status))
}

/// Opens the parent folder of a path. Returns the folder and the last part of the path.
pub(super) fn folder_of(path: &Utf8Path) -> HostResult<(OwnedFd, &str)> {
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(HostError::Malformed {
            what: format!("cannot use the path {path}"),
            why: "the path does not end in the name of a file or folder".to_owned(),
        });
    };
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok((fs::open(folder.as_str(), flags, Mode::empty()).map_err(failed("cannot open", folder))?, name))
}

/// Removes a file or a link; succeeds if it does not exist.
pub(super) fn remove(folder: impl AsFd, name: &str) -> rustix::io::Result<()> {
    match fs::unlinkat(folder, name, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        removed => removed,
    }
}

/// The sorted names in the folder at `path`, without `.` and `..`. Empty if the folder does not
/// exist.
pub(super) fn names_in(path: &Utf8Path) -> HostResult<Vec<String>> {
    let folder = found(fs::open(path.as_str(), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()));
    let folder = folder.map_err(failed("cannot list", path))?;
    folder.map_or_else(|| Ok(Vec::new()), |folder| names(folder, path))
}

/// The names in an open folder, sorted, without `.` and `..`. `path` is for error messages.
pub(super) fn names(folder: impl AsFd, path: &Utf8Path) -> HostResult<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder).map_err(failed("cannot list", path))? {
        let entry = entry.map_err(failed("cannot list", path))?;
        match entry.file_name().to_str() {
            Ok("." | "..") => {}
            Ok(name) => names.push(name.to_owned()),
            Err(_) => return Err(non_utf8_name_error(path, entry.file_name())),
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn non_utf8_name_error(folder: &Utf8Path, name: &CStr) -> HostError {
    HostError::Malformed {
        what: format!("cannot use the name {name:?} in {folder}"),
        why: "this name is not valid UTF-8. Hint: Rename the file or move it away".to_owned(),
    }
}

pub(super) fn owner(status: &Stat) -> (Option<Uid>, Option<Gid>) {
    (Some(Uid::from_raw(status.st_uid)), Some(Gid::from_raw(status.st_gid)))
}

fn times(status: &Stat) -> Timestamps {
    let time = |seconds: i64, nanoseconds: u64| Timespec {
        tv_sec: seconds,
        tv_nsec: i64::try_from(nanoseconds).unwrap_or_default(),
    };
    Timestamps {
        last_access: time(status.st_atime, status.st_atime_nsec),
        last_modification: time(status.st_mtime, status.st_mtime_nsec),
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tests inspect files directly, so that their checks do not depend on the code under test"
)]
mod tests {
    use super::*;
    use crate::testing::NodeFolder;

    /// A folder that contains `tree/file`.
    fn folder() -> (NodeFolder, Utf8PathBuf) {
        let folder = NodeFolder::new();
        folder.put("tree/file", "content", 0o644);
        let path = folder.at("");
        (folder, path)
    }

    // Invariant: PROTECT-2
    #[test]
    fn listing_or_copying_a_folder_does_not_cross_mount_points() {
        let (_folder, path) = folder();
        let (from, to) = (path.join("tree"), path.join("copy"));
        let (inside, name) = folder_of(&from).unwrap();
        let source = EntryAt { folder: inside.as_fd(), name, path: &from };
        let status = source.status().unwrap();
        let device = status.st_dev + 1;
        for mounts in [Mounts::Crossed, Mounts::Refused] {
            let mut seen = Vec::new();
            let look = &mut |entry: &Entry<'_>| {
                seen.push((entry.at.name.to_owned(), entry.mounted));
                Ok(())
            };
            walk_from(source, Some(device), mounts, look).unwrap();
            assert_eq!(seen, [("tree".to_owned(), true)], "{mounts:?}");
        }
        assert_eq!(size(&from).unwrap(), 7);

        let mut copy = Copy { device, links: HashMap::new(), files: Vec::new() };
        let target = EntryAt { folder: inside.as_fd(), name: "copy", path: &to };
        copy.entry(source, target, Utf8Path::new(""), &status).unwrap();
        assert_eq!(copy.files, []);
        assert_eq!(names_in(&to).unwrap(), [""; 0]);
        assert!(to.exists());
    }

    /// The test also checks that `remove_all` deletes files left over from an earlier, interrupted
    /// removal of the same folder.
    // Invariant: PROTECT-2
    #[test]
    fn removing_a_folder_does_not_follow_symbolic_links() {
        let (_folder, path) = folder();
        let (tree, elsewhere) = (path.join("tree"), path.join("elsewhere"));
        std::fs::create_dir_all(tree.join("a/b")).unwrap();
        std::fs::create_dir(&elsewhere).unwrap();
        std::fs::write(elsewhere.join("file"), "stays").unwrap();
        std::os::unix::fs::symlink(&elsewhere, tree.join("a/link")).unwrap();
        std::fs::create_dir(path.join(removal_name("tree"))).unwrap();
        std::fs::write(path.join(removal_name("tree")).join("half"), "").unwrap();
        assert_eq!(files(&tree).unwrap(), ["file"]);
        remove_all(&tree).unwrap();
        remove_all(&tree).unwrap();
        assert_eq!(names_in(&path).unwrap(), ["elsewhere"]);
        assert_eq!(std::fs::read_to_string(elsewhere.join("file")).unwrap(), "stays");
    }

    // Invariant: PROTECT-2
    #[test]
    fn mount_point_is_listed_but_its_content_is_not() {
        // The test uses /proc, because it is a mount point on every machine.
        let mut mounts = 0;
        let look = &mut |entry: &Entry<'_>| {
            mounts += usize::from(entry.mounted);
            Ok(())
        };
        walk(Utf8Path::new("/proc"), Mounts::Refused, look).unwrap();
        assert_eq!(mounts, 1);
    }

    #[test]
    fn full_disk_error_names_the_file() {
        let (_folder, path) = folder();
        let source = path.join("tree/file");
        let mut input = File::open(&source).unwrap();
        let mut full = File::options().write(true).open("/dev/full").unwrap();
        let target = Utf8Path::new("/backup/file");
        let error = stream(&mut input, &mut full, &source, target).unwrap_err();
        let HostError::File { path, source, .. } = &error else { panic!("{error}") };
        assert_eq!((path.as_path(), source.kind()), (target, std::io::ErrorKind::StorageFull));
    }

    #[test]
    fn copying_a_folder_fails_if_a_file_name_is_not_utf8() {
        use std::os::unix::ffi::OsStrExt;
        let (_folder, path) = folder();
        let name = std::ffi::OsStr::from_bytes(b"\xff");
        std::fs::write(path.as_std_path().join("tree").join(name), "").unwrap();
        let error = copy(&path.join("tree"), &path.join("copy")).unwrap_err().to_string();
        assert!(error.contains("not valid UTF-8"), "{error}");
    }
}
