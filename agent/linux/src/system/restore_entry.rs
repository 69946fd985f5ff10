//! Restores an individual entry of a folder, such as a file or a link. The entry is put in place
//! with a single rename, and is durable when the call returns.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::fd::OwnedFd;

use camino::Utf8Path;
use liftlock_agent_host::trees::{Content, Entry, Hash, Kind, Name, PART, Place};
use liftlock_agent_host::{HostError, HostResult};
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use rustix::io::{Errno, Result};

use super::attributes::{apply, times};
use super::beneath::{self, Mounts, folder_of};
use super::files::{CHUNK, failed, make_folder};
use super::special_file::SpecialFile;
use super::tree;

/// The block size for restoring sparse files, in bytes. If the original file had holes, each
/// aligned block that contains only zeros is restored as a hole. [`CHUNK`] is a multiple of this
/// size.
const HOLE: usize = 4096;

pub(super) fn put_back(top: &Utf8Path, place: &Place, entry: &Entry, content: &Content) -> HostResult<()> {
    let path = place.display();
    let (folder, name) = folder_of(top, place)?;
    let in_tree = if place.path.as_bytes().is_empty() { Mounts::Crossed } else { Mounts::Refused };
    let put = || match (&entry.kind, content) {
        (Kind::File { sparse, .. }, Content::Bytes(_) | Content::Part { .. }) => {
            tree::remove(&folder, PART)?;
            let mut file = File::from(fs::openat(&folder, PART, tree::NEW, Mode::RUSR | Mode::WUSR)?);
            fill(&mut file, content, *sparse)
                .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
            apply(&file, entry)?;
            fs::fsync(&file)?;
            rename_into_place(&folder, &name)
        }
        (Kind::File { .. }, Content::Present) => {
            let file = beneath::open(&folder, &name, OFlags::NONBLOCK, in_tree)?;
            apply(&file, entry)?;
            fs::fsync(&file)
        }
        (Kind::Folder, _) => {
            match fs::mkdirat(&folder, name.as_slice(), Mode::RWXU) {
                Err(Errno::EXIST) => {}
                made => made?,
            }
            let made = beneath::open(&folder, &name, OFlags::DIRECTORY, in_tree)?;
            apply(&made, entry)?;
            fs::fsync(&made)?;
            fs::fsync(&folder)
        }
        (Kind::Link(target), _) => {
            tree::remove(&folder, PART)?;
            let link = SpecialFile::link(&folder, PART, target.as_bytes())?;
            link.set_owner_and_times(entry.uid, entry.gid, &times(entry))?;
            rename_into_place(&folder, &name)
        }
        (Kind::Pipe, _) => special(&folder, &name, entry, FileType::Fifo, 0),
        (Kind::CharacterDevice(number), _) => {
            special(&folder, &name, entry, FileType::CharacterDevice, *number)
        }
        (Kind::BlockDevice(number), _) => special(&folder, &name, entry, FileType::BlockDevice, *number),
        (Kind::MountPoint, _) => Err(Errno::BUSY),
    };
    put().map_err(failed("cannot restore", &path))
}

pub(super) fn link(top: &Utf8Path, place: &Place, of: &Name) -> HostResult<()> {
    let (folder, name) = folder_of(top, place)?;
    let first = Place { root: place.root.clone(), path: of.clone() };
    let (first_folder, first_name) = folder_of(top, &first)?;
    let link = || {
        tree::remove(&folder, PART)?;
        fs::linkat(&first_folder, first_name.as_slice(), &folder, PART, AtFlags::empty())?;
        rename_into_place(&folder, &name)?;
        // Remove the temporary link if it still exists. The rename does not remove it if the target
        // was already a hard link to the same file.
        tree::remove(&folder, PART)
    };
    link().map_err(failed("cannot link", &place.display()))
}

pub(super) fn set_aside(top: &Utf8Path, place: &Place, to: &Utf8Path) -> HostResult<()> {
    let path = place.display();
    let (folder, name) = folder_of(top, place)?;
    if let Some(above) = to.parent() {
        make_folder(above, 0o700)?;
    }
    let (to_folder, to_name) = tree::folder_of(to)?;
    match fs::renameat(&folder, name.as_slice(), &to_folder, to_name) {
        Ok(()) => {}
        Err(Errno::NOENT) => return Ok(()),
        Err(Errno::XDEV) => move_over(&folder, &name, &path, &to_folder, to)?,
        Err(error) => return Err(failed("cannot move aside", &path)(error)),
    }
    let durable = || fs::fsync(&to_folder).and_then(|()| fs::fsync(&folder));
    durable().map_err(failed("cannot sync the folder of", &path))
}

/// Moves a file or a link to another file system. Refuses to move a folder, because the original
/// would have to be deleted recursively.
fn move_over(
    folder: &OwnedFd,
    name: &[u8],
    from: &Utf8Path,
    to_folder: &OwnedFd,
    to: &Utf8Path,
) -> HostResult<()> {
    let to_name = to.file_name().unwrap_or_default();
    let status = fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).map_err(failed("cannot stat", from))?;
    tree::remove(to_folder, to_name).map_err(failed("cannot replace", to))?;
    match FileType::from_raw_mode(status.st_mode) {
        FileType::RegularFile => {
            let input = beneath::open(folder, name, OFlags::NONBLOCK, Mounts::Refused)
                .map_err(failed("cannot open", from))?;
            let output = fs::openat(to_folder, to_name, tree::NEW, Mode::RUSR | Mode::WUSR)
                .map_err(failed("cannot create", to))?;
            let (mut input, mut output) = (File::from(input), File::from(output));
            tree::stream(&mut input, &mut output, from, to)?;
            tree::keep_attributes(&output, &status)
                .map_err(failed("cannot set the owner, mode and times of", to))?;
            output.sync_all().map_err(failed("cannot sync", to))?;
        }
        FileType::Symlink => {
            let target =
                fs::readlinkat(folder, name, Vec::new()).map_err(failed("cannot read the link", from))?;
            fs::symlinkat(target.as_c_str(), to_folder, to_name)
                .map_err(failed("cannot create the link", to))?;
        }
        _ => {
            return Err(HostError::Malformed {
                what: format!("cannot move the folder or device {from} to {to}"),
                why: "the destination is on another file system. Hint: Move the folder or device by hand"
                    .to_owned(),
            });
        }
    }
    fs::unlinkat(folder, name, AtFlags::empty()).map_err(failed("cannot remove", from))
}

fn rename_into_place(folder: &OwnedFd, name: &[u8]) -> Result<()> {
    fs::renameat(folder, PART, folder, name)?;
    fs::fsync(folder)
}

fn special(folder: &OwnedFd, name: &[u8], entry: &Entry, kind: FileType, number: u64) -> Result<()> {
    tree::remove(folder, PART)?;
    let file = SpecialFile::node(folder, PART, kind, number)?;
    file.set_owner_and_times(entry.uid, entry.gid, &times(entry))?;
    file.set_mode(entry.mode)?;
    rename_into_place(folder, name)
}

/// Converts an error that occurred while the agent read a file's backup copy. If the error has no
/// OS error code, the copy could not be decrypted. Such an error is converted to `EBADMSG`. Other
/// errors stay unchanged.
fn backup_read_error(error: std::io::Error) -> std::io::Error {
    if error.raw_os_error().is_some() { error } else { Errno::BADMSG.into() }
}

fn fill(file: &mut File, content: &Content, sparse: bool) -> std::io::Result<()> {
    match content {
        Content::Present => Ok(()),
        Content::Bytes(bytes) => {
            write(file, bytes, sparse)?;
            file.set_len(bytes.len() as u64)
        }
        Content::Part { file: source, key, offset, length, blake3 } => {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let mut source = File::from(fs::open(source.as_str(), flags, Mode::empty())?);
            let source: Box<dyn Read> = if let Some(key) = key {
                let mut plain = key.reader(source).map_err(backup_read_error)?;
                plain.seek(SeekFrom::Start(*offset)).map_err(backup_read_error)?;
                Box::new(plain)
            } else {
                source.seek(SeekFrom::Start(*offset))?;
                Box::new(source)
            };
            let (mut source, mut hasher) = (source.take(*length), blake3::Hasher::new());
            let mut buffer = Vec::with_capacity(CHUNK);
            loop {
                buffer.clear();
                source.by_ref().take(CHUNK as u64).read_to_end(&mut buffer).map_err(backup_read_error)?;
                if buffer.is_empty() {
                    break;
                }
                hasher.update(&buffer);
                write(file, &buffer, sparse)?;
            }
            // If the digest differs from the recorded one, the stored copy is damaged. Report this
            // as `EBADMSG`.
            if Hash::from(hasher.finalize()) != *blake3 {
                return Err(Errno::BADMSG.into());
            }
            file.set_len(*length)
        }
    }
}

fn write(file: &mut File, content: &[u8], sparse: bool) -> std::io::Result<()> {
    if !sparse {
        return file.write_all(content);
    }
    for block in content.chunks(HOLE) {
        if block.iter().all(|&byte| byte == 0) {
            file.seek(SeekFrom::Current(i64::try_from(block.len()).unwrap_or(i64::MAX)))?;
        } else {
            file.write_all(block)?;
        }
    }
    Ok(())
}
