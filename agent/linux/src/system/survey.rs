//! Scans a folder: lists everything below it and computes the BLAKE3 digest of each file.
//!
//! Timestamps do not reveal every change: a file system's clock may be so coarse that two changes
//! give a file the same timestamps. So if a file changed less than two seconds before a scan, the
//! next scan always reads the file again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::num::NonZero;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::available_parallelism;

use camino::Utf8Path;
use liftlock_agent_host::trees::{Depth, Entry, Kind, Listing, Moment, Name, Place, Survey, Tree};
use liftlock_agent_host::{HostError, HostResult};
use rustix::fs::{self, AtFlags, Dir, FileType, OFlags, Stat};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};

use super::attributes::{self, stamp};
use super::beneath::{self, Mounts, folder_above};
use super::files::{failed, found};
use super::mount;
use super::tree;

/// The maximum number of threads that scan a folder. On a large node, this limit leaves cores free
/// for the pods. On a smaller node, a scan uses one thread for each core, because more threads
/// would be slower. For example, on two cores with a cold cache, two threads took 3.2 s and 16
/// threads took 4.8 s.
const MAX_THREADS: usize = 16;

/// How many files a thread takes from the queue at once. The number is small, so that several
/// threads can share the work in one large folder.
const BATCH: usize = 16;

/// The size of each thread's read buffer in bytes. BLAKE3 is fast only if it gets more than a few
/// KiB at a time.
const CHUNK: usize = 128 << 10;

/// The coarsest timestamp resolution that a node's file system may have, in seconds. For example,
/// ext3 and FAT have coarse timestamps.
const COARSEST_TIMESTAMP_SECS: i64 = 2;

const FILE: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

pub(super) fn survey(top: &Utf8Path, survey: &Survey) -> HostResult<Tree> {
    let now = clock_gettime(ClockId::Realtime);
    let began = Moment(now.tv_sec, u32::try_from(now.tv_nsec).unwrap_or_default());
    let nothing = Tree { began, ..Tree::default() };
    let above = match survey.depth {
        Depth::Whole => folder_above(top, &survey.path)?,
        Depth::Root | Depth::Content => match survey.path.parent() {
            Some(folder) if folder.exists() => Some(tree::folder_of(&survey.path)?),
            _ => None,
        },
    };
    let Some((above, name)) = above else {
        return Ok(nothing);
    };
    let status = found(fs::statat(&above, name, AtFlags::SYMLINK_NOFOLLOW));
    let Some(status) = status.map_err(failed("cannot stat", &survey.path))? else { return Ok(nothing) };
    let mount = match beneath::open(&above, name.as_bytes(), OFlags::PATH, Mounts::Crossed) {
        // `ELOOP` means that the path is a symbolic link, which could not be opened. A link is on
        // the same mount as its parent folder, so use the mount of that folder.
        Err(Errno::LOOP) => mount::of(&above)?,
        opened => mount::of(&opened.map_err(failed("cannot open", &survey.path))?)?,
    };
    let (walk, name, path) = (Walk::new(survey), Name::from(name), Name::default());
    let mut folders = BTreeMap::new();
    let root = match FileType::from_raw_mode(status.st_mode) {
        FileType::Directory => {
            let folder = beneath::open(&above, name.as_bytes(), OFlags::DIRECTORY, Mounts::Crossed)
                .map_err(failed("cannot open", &survey.path))?;
            let entry = walk.folder_entry(&folder, &status, &path)?;
            if survey.depth == Depth::Whole {
                folders = walk.run(folder)?;
            }
            Some(entry)
        }
        FileType::RegularFile if survey.depth == Depth::Root => {
            let kind = Kind::File { blake3: None, sparse: is_sparse(&status) };
            Some(attributes::entry(&status, kind, BTreeMap::new()))
        }
        FileType::RegularFile => match walk.known(&path).filter(|known| walk.unchanged(known, &status)) {
            Some(known) => Some(known.clone()),
            None => walk.file(&above, &name, &path, Mounts::Crossed, &mut vec![0; CHUNK])?,
        },
        _ => walk.other(&above, &name, &status, &path)?,
    };
    Ok(Tree { mount, root, folders, ..nothing })
}

struct Walk<'a> {
    survey: &'a Survey,
    /// A cutoff time. If a file changed at or after this time, the scan rereads the file, even if
    /// its metadata match the previous scan.
    settled: Moment,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    work: ScanProgress,
    /// The number of threads that are running a job of this folder scan.
    busy: usize,
    failure: Option<HostError>,
}

/// The progress of a folder scan ([`Survey`]). It holds the pending jobs and the entries found so
/// far. Each job examines one folder, or reads some of a folder's files.
#[derive(Default)]
struct ScanProgress {
    jobs: Vec<Job>,
    found: Vec<Found>,
}

/// The result of one job in the scan of a folder tree. In each variant, the first field is the path
/// of the folder that the job examined.
enum Found {
    /// A preliminary list of a folder's entries, made without reading any file or subfolder. Later
    /// jobs add missing entries and replace outdated entries.
    Listing(Name, Arc<Listing>),
    /// Some entries of a folder, by name. An entry is `None` if it was removed after the folder was
    /// listed.
    Entries(Name, Vec<(Name, Option<Entry>)>),
}

enum Job {
    Folder { above: Arc<OwnedFd>, name: Name, path: Name, status: Box<Stat> },
    Files { folder: Arc<OwnedFd>, path: Name, names: Vec<Name> },
}

impl<'a> Walk<'a> {
    fn new(survey: &'a Survey) -> Self {
        let began = survey.known.as_ref().map_or_default(|known| known.began);
        let settled = Moment(began.0.saturating_sub(COARSEST_TIMESTAMP_SECS), began.1);
        Self { survey, settled, queue: Mutex::default(), changed: Condvar::new() }
    }

    fn run(&self, root: OwnedFd) -> HostResult<BTreeMap<Name, Arc<Listing>>> {
        self.list(root, &Name::default(), &mut self.lock().work)?;
        let threads = available_parallelism().map_or(1, NonZero::get).min(MAX_THREADS);
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| self.work());
            }
        });
        let Queue { work, failure, .. } = std::mem::take(&mut *self.lock());
        failure.map_or_else(|| Ok(merged(work.found)), Err)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the queued jobs of the folder scan until one fails or all are done. If the queue is
    /// empty, waits as long as other threads are busy, because these threads may queue new jobs.
    fn work(&self) {
        let mut buffer = vec![0; CHUNK];
        let mut queue = self.lock();
        loop {
            if queue.failure.is_some() || (queue.work.jobs.is_empty() && queue.busy == 0) {
                self.changed.notify_all();
                return;
            }
            let Some(job) = queue.work.jobs.pop() else {
                queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            queue.busy += 1;
            drop(queue);
            let mut yielded = ScanProgress::default();
            let done = self.job(job, &mut yielded, &mut buffer);
            queue = self.lock();
            queue.busy -= 1;
            if !yielded.jobs.is_empty() {
                self.changed.notify_all();
            }
            queue.work.jobs.append(&mut yielded.jobs);
            queue.work.found.append(&mut yielded.found);
            if let Err(failure) = done {
                queue.failure.get_or_insert(failure);
            }
        }
    }

    fn job(&self, job: Job, yielded: &mut ScanProgress, buffer: &mut [u8]) -> HostResult<()> {
        match job {
            Job::Folder { above, name, path, status } => {
                let inside = path.join(&name);
                let opened = beneath::open(&*above, name.as_bytes(), OFlags::DIRECTORY, Mounts::Refused);
                let folder = match opened {
                    Err(Errno::XDEV) => {
                        let entry = attributes::entry(&status, Kind::MountPoint, BTreeMap::new());
                        yielded.found.push(Found::Entries(path, vec![(name, Some(entry))]));
                        return Ok(());
                    }
                    Err(Errno::NOENT) => {
                        yielded.found.push(Found::Entries(path, vec![(name, None)]));
                        return Ok(());
                    }
                    opened => opened.map_err(|error| self.failed("cannot open", &inside, error))?,
                };
                let entry = self.folder_entry(&folder, &status, &inside)?;
                yielded.found.push(Found::Entries(path, vec![(name, Some(entry))]));
                self.list(folder, &inside, yielded)
            }
            Job::Files { folder, path, names } => {
                let mut found = Vec::with_capacity(names.len());
                for name in names {
                    let inside = path.join(&name);
                    let entry = self.file(&*folder, &name, &inside, Mounts::Refused, buffer)?;
                    found.push((name, entry));
                }
                yielded.found.push(Found::Entries(path, found));
                Ok(())
            }
        }
    }

    /// Lists a folder. Creates new jobs for its subfolders and for the files that must be read.
    fn list(&self, folder: OwnedFd, path: &Name, yielded: &mut ScanProgress) -> HostResult<()> {
        let folder = Arc::new(folder);
        let known = self.survey.known.as_ref().and_then(|known| known.folders.get(path));
        let mut same = Vec::with_capacity(known.map_or(0, |known| known.len()));
        let (mut others, mut unread) = (Vec::new(), Vec::new());
        let entries = Dir::read_from(&*folder).map_err(|error| self.failed("cannot list", path, error))?;
        for entry in entries {
            let entry = entry.map_err(|error| self.failed("cannot list", path, error))?;
            let name = match entry.file_name().to_bytes() {
                b"." | b".." => continue,
                name => name,
            };
            let inside = || path.join(&name.into());
            if !self.survey.leave_out.is_empty() && self.survey.leave_out.contains(&inside()) {
                continue;
            }
            let status = found(fs::statat(&*folder, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW));
            // Another process may remove the file after its folder was listed. This is not an
            // error.
            let Some(status) = status.map_err(|error| self.failed("cannot stat", &inside(), error))? else {
                continue;
            };
            let known = known.and_then(|known| known.get_key_value(name));
            match FileType::from_raw_mode(status.st_mode) {
                FileType::Directory => {
                    let (above, name, path) = (Arc::clone(&folder), name.into(), path.clone());
                    yielded.jobs.push(Job::Folder { above, name, path, status: Box::new(status) });
                    // For now, keep the entry that the previous scan recorded for this subfolder.
                    // The job that was just queued replaces this entry later.
                    same.extend(known);
                }
                FileType::RegularFile => match known.filter(|(_, known)| self.unchanged(known, &status)) {
                    Some(known) => same.push(known),
                    None => unread.push(name.into()),
                },
                _ => {
                    let name = name.into();
                    if let Some(entry) = self.other(&*folder, &name, &status, &inside())? {
                        match known.filter(|(_, known)| **known == entry) {
                            Some(known) => same.push(known),
                            None => others.push((name, entry)),
                        }
                    }
                }
            }
        }
        // Remove duplicates. The kernel may list a name twice if a file is renamed while the folder
        // is being listed.
        same.sort_unstable_by_key(|(name, _)| std::ptr::from_ref::<Name>(name));
        same.dedup_by_key(|(name, _)| std::ptr::from_ref::<Name>(name));
        let listing = match known {
            Some(known) if same.len() == known.len() && others.is_empty() => Arc::clone(known),
            _ => {
                let same = same.into_iter().map(|(name, known)| (name.clone(), known.clone()));
                Arc::new(same.chain(others).collect())
            }
        };
        if !listing.is_empty() {
            yielded.found.push(Found::Listing(path.clone(), listing));
        }
        for names in unread.chunks(BATCH) {
            let (folder, names) = (Arc::clone(&folder), names.to_vec());
            yielded.jobs.push(Job::Files { folder, path: path.clone(), names });
        }
        Ok(())
    }

    /// Reads a regular file to its end. Returns `None` if the file no longer exists. The metadata
    /// is read before the content. So if a program writes to the file in the meantime, the next
    /// scan finds different metadata and notices the change.
    fn file(
        &self,
        folder: impl AsFd,
        name: &Name,
        path: &Name,
        mounts: Mounts,
        buffer: &mut [u8],
    ) -> HostResult<Option<Entry>> {
        let file = match beneath::open(&folder, name.as_bytes(), FILE, mounts) {
            Ok(file) => file,
            Err(Errno::NOENT) => return Ok(None),
            Err(Errno::XDEV) => {
                let status = fs::statat(&folder, name.as_bytes(), AtFlags::SYMLINK_NOFOLLOW)
                    .map_err(|error| self.failed("cannot stat", path, error))?;
                return Ok(Some(attributes::entry(&status, Kind::MountPoint, BTreeMap::new())));
            }
            Err(error) => return Err(self.failed("cannot open", path, error)),
        };
        let failed = |doing| move |error: Errno| self.failed(doing, path, error);
        let status = fs::fstat(&file).map_err(failed("cannot stat"))?;
        let xattrs = attributes::xattrs(&file).map_err(failed("cannot read the attributes of"))?;
        let mut file = File::from(file);
        let mut hasher = blake3::Hasher::new();
        loop {
            match file.read(buffer) {
                Ok(length) => match buffer.get(..length) {
                    Some(bytes) if !bytes.is_empty() => hasher.update(bytes),
                    _ => break,
                },
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.failed("cannot read", path, error)),
            };
        }
        let kind = Kind::File { blake3: Some(hasher.finalize().into()), sparse: is_sparse(&status) };
        Ok(Some(attributes::entry(&status, kind, xattrs)))
    }

    fn folder_entry(&self, folder: &OwnedFd, status: &Stat, path: &Name) -> HostResult<Entry> {
        if let Some(known) = self.known(path).filter(|known| self.unchanged(known, status)) {
            return Ok(known.clone());
        }
        let xattrs = attributes::xattrs(folder)
            .map_err(|error| self.failed("cannot read the attributes of", path, error))?;
        Ok(attributes::entry(status, Kind::Folder, xattrs))
    }

    /// Describes a link, a pipe or a device. `None` for a socket, and for an entry that no longer
    /// exists.
    fn other(&self, folder: impl AsFd, name: &Name, status: &Stat, path: &Name) -> HostResult<Option<Entry>> {
        let kind = match FileType::from_raw_mode(status.st_mode) {
            FileType::Symlink => match fs::readlinkat(folder, name.as_bytes(), Vec::new()) {
                Ok(target) => Kind::Link(target.as_bytes().into()),
                Err(Errno::NOENT) => return Ok(None),
                Err(error) => return Err(self.failed("cannot read the link", path, error)),
            },
            FileType::Fifo => Kind::Pipe,
            FileType::CharacterDevice => Kind::CharacterDevice(status.st_rdev),
            FileType::BlockDevice => Kind::BlockDevice(status.st_rdev),
            _ => return Ok(None),
        };
        Ok(Some(attributes::entry(status, kind, BTreeMap::new())))
    }

    fn known(&self, path: &Name) -> Option<&Entry> {
        self.survey.known.as_ref()?.entry(path)
    }

    fn unchanged(&self, known: &Entry, status: &Stat) -> bool {
        known.stamp == stamp(status)
            && known.stamp.changed < self.settled
            && matches!(known.kind, Kind::File { blake3: Some(_), .. } | Kind::Folder)
    }

    fn failed(&self, doing: &'static str, path: &Name, error: impl Into<std::io::Error>) -> HostError {
        let place = Place { root: self.survey.path.clone(), path: path.clone() };
        failed(doing, &place.display())(error)
    }
}

fn merged(found: Vec<Found>) -> BTreeMap<Name, Arc<Listing>> {
    let mut folders: BTreeMap<Name, Arc<Listing>> = BTreeMap::new();
    for found in found {
        match found {
            Found::Listing(folder, listing) => _ = folders.insert(folder, listing),
            Found::Entries(folder, entries) => {
                let listing = folders.entry(folder).or_default();
                for (name, entry) in entries {
                    if listing.get(&name) != entry.as_ref() {
                        // The result of the previous scan may share this folder listing. In that
                        // case `make_mut` copies the listing, so the previous result stays
                        // unchanged.
                        match (Arc::make_mut(listing), entry) {
                            (listing, Some(entry)) => listing.insert(name, entry),
                            (listing, None) => listing.remove(&name),
                        };
                    }
                }
            }
        }
    }
    folders.retain(|_, listing| !listing.is_empty());
    folders
}

/// Whether a file has holes. `st_blocks` counts units of 512 bytes on every file system.
fn is_sparse(status: &Stat) -> bool {
    status.st_blocks.saturating_mul(512) < status.st_size
}
