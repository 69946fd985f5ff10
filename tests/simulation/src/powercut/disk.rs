//! Uses recorded system calls to compute the possible states of a disk after a power cut.
//!
//! The rules are those of POSIX. Bytes survive the power cut if their file was synced after they
//! were written. A directory entry survives if its folder was synced after the entry was added. All
//! other bytes and entries may survive or be lost, in any combination. Even a single write may be
//! stored only partly. Appended bytes may reach the disk in any order, unless
//! [`Recording::appended_in_order`] is true.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use liftlock_testing::scratch;

use crate::random::Random;

/// A system call that changed something below the recorded folder. Paths are relative to this
/// folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Creates a file.
    Create {
        /// The number that identifies the file in the recording. A rename does not change this
        /// number.
        file: u64,
        /// The path of the file.
        path: PathBuf,
    },
    /// Writes bytes.
    Write {
        /// The number that identifies the file in the recording.
        file: u64,
        /// The position in the file at which the write starts.
        offset: u64,
        /// The bytes that are written.
        bytes: Vec<u8>,
    },
    /// Truncates a file, or extends it with zeros.
    Truncate {
        /// The number that identifies the file in the recording.
        file: u64,
        /// The new length in bytes.
        length: u64,
    },
    /// Syncs the file with this number.
    SyncFile(u64),
    /// Creates a folder.
    MakeFolder(PathBuf),
    /// Renames a file or a folder. Replaces whatever is already at the new path.
    Rename {
        /// The old path.
        from: PathBuf,
        /// The new path.
        to: PathBuf,
    },
    /// Removes a file or an empty folder.
    Remove(PathBuf),
    /// Syncs a folder.
    SyncFolder(PathBuf),
    /// The traced program reports that it has stored something durably.
    Acknowledge(String),
}

/// The system calls of one run of a program, in the order in which they ended.
#[derive(Debug, Clone, Default)]
pub struct Recording {
    /// The recorded system calls.
    pub calls: Vec<Call>,
    /// Whether appended bytes reach the disk in the order in which they were written. This is true
    /// on XFS, and on ext4 unless it is mounted with data=writeback. Both file systems increase a
    /// file's size only after the new bytes are on the disk.
    pub appended_in_order: bool,
}

/// A disk after a power cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    /// The number of system calls before the power cut.
    pub calls: usize,
    /// Which of the unsynced writes survived the power cut.
    pub mixture: Mixture,
    /// The data that the traced program had reported as durably stored before the power cut.
    pub acknowledged: Vec<String>,
    entries: Entries,
}

/// The bytes of each file, and `None` for each folder.
type Entries = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// Selects which unsynced data survives a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mixture {
    /// No unsynced data survives.
    Nothing,
    /// All unsynced data survives, as it does if only the program is killed.
    Everything,
    /// All unsynced data survives, except a part of the last write.
    LastWriteTorn,
    /// Unsynced changes to directory entries, such as renames, survive the power cut. Unsynced file
    /// contents are lost, so a renamed file can be empty.
    NamesOnly,
    /// File contents survive even if they were not synced. Changes to file names survive only if
    /// they were synced.
    BytesOnly,
    /// A random part of the unsynced data survives. Each unsynced block of a file is kept or lost
    /// at random. For changes to file names, a cut-off time is chosen at random: only the changes
    /// before this time survive. The number is the seed for these random choices.
    Some(u64),
}

impl Mixture {
    const FIXED: [Self; 5] =
        [Self::Nothing, Self::Everything, Self::LastWriteTorn, Self::NamesOnly, Self::BytesOnly];
}

/// The size of a disk block in bytes. In a power cut, each block of a write is either stored
/// completely or lost completely.
const BLOCK: usize = 512;

impl Recording {
    /// Returns the distinct disk states that a power cut can leave. Simulates a cut before and
    /// after each system call.
    ///
    /// A [`Mixture`] decides which unsynced data survives a cut. Each cut is simulated with every
    /// non-random variant of `Mixture`, and also with random variants. The argument `mixtures` is
    /// the number of random variants per cut. If there are more than `limit` states, returns an
    /// evenly spread sample.
    pub fn states(&self, mixtures: u64, limit: usize) -> Vec<State> {
        let mut states: Vec<State> = Vec::new();
        let mut seen = BTreeSet::new();
        for calls in 0..=self.calls.len() {
            let random = (0..mixtures).map(Mixture::Some);
            for mixture in Mixture::FIXED.into_iter().chain(random) {
                let state = self.state(calls, mixture);
                if seen.insert((state.acknowledged.len(), digest(&state.entries))) {
                    states.push(state);
                }
            }
        }
        if states.len() <= limit {
            return states;
        }
        // Divide the states into `limit` groups of equal size, and take one random state from each
        // group. Always taking a group's first state could select the same `Mixture` every time.
        let mut random = Random::new(7);
        let shares = (0..limit).map(|at| at * states.len() / limit..(at + 1) * states.len() / limit);
        shares.filter_map(|share| random.one(states.get(share)?).cloned()).collect()
    }

    /// Returns the state of the disk if the power fails after the first `calls` system calls.
    pub fn state(&self, calls: usize, mixture: Mixture) -> State {
        let made = self.calls.get(..calls).unwrap_or(&self.calls);
        let mut random = Random::new(match mixture {
            Mixture::Some(seed) => seed.wrapping_mul(1_000_003).wrapping_add(calls as u64),
            _ => 0,
        });
        let contents = self.contents(made, mixture, &mut random);
        let entries = entries(made, mixture, &contents, &mut random);
        let acknowledged = made.iter().filter_map(|call| match call {
            Call::Acknowledge(what) => Some(what.clone()),
            _ => None,
        });
        State { calls, mixture, acknowledged: acknowledged.collect(), entries }
    }

    /// The content of each file after the power cut. The key is the file's number.
    fn contents(&self, made: &[Call], mixture: Mixture, random: &mut Random) -> BTreeMap<u64, Vec<u8>> {
        let mut synced_at: BTreeMap<u64, usize> = BTreeMap::new();
        for (at, call) in made.iter().enumerate() {
            if let Call::SyncFile(file) = call {
                synced_at.insert(*file, at);
            }
        }
        let last_write = made.iter().rposition(|call| matches!(call, Call::Write { .. }));
        let mut contents: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
        for (at, call) in made.iter().enumerate() {
            let (Call::Create { file, .. } | Call::Write { file, .. } | Call::Truncate { file, .. }) = call
            else {
                continue;
            };
            let synced = synced_at.get(file).is_some_and(|synced| at < *synced);
            let content = contents.entry(*file).or_default();
            let there = |random: &mut Random| match mixture {
                Mixture::Nothing | Mixture::NamesOnly => false,
                Mixture::Everything | Mixture::LastWriteTorn | Mixture::BytesOnly => true,
                Mixture::Some(_) => random.percent(50),
            };
            match call {
                Call::Write { offset, bytes, .. } if synced => write(content, *offset, bytes),
                Call::Write { offset, bytes, .. } if !matches!(mixture, Mixture::Some(_)) => {
                    let torn = mixture == Mixture::LastWriteTorn && Some(at) == last_write;
                    let arrive = if torn { bytes.len() / 2 } else { bytes.len() };
                    if there(random) {
                        write(content, *offset, bytes.get(..arrive).unwrap_or(bytes));
                    }
                }
                Call::Write { offset, bytes, .. }
                    if self.appended_in_order && *offset == content.len() as u64 =>
                {
                    let arrive = usize::try_from(random.within(0..bytes.len() as u64 + 1)).unwrap_or(0);
                    write(content, *offset, bytes.get(..arrive).unwrap_or(bytes));
                }
                Call::Write { offset, bytes, .. } => {
                    let mut offset = *offset;
                    // The first block of a write may be shorter than the others, because disk
                    // blocks start at multiples of `BLOCK` and a write can start anywhere.
                    let head = BLOCK - usize::try_from(offset % BLOCK as u64).unwrap_or_default();
                    let (head, rest) = bytes.split_at(head.min(bytes.len()));
                    for block in std::iter::once(head).chain(rest.chunks(BLOCK)) {
                        if there(random) {
                            write(content, offset, block);
                        }
                        offset += block.len() as u64;
                    }
                }
                Call::Truncate { length, .. } if synced || there(random) => {
                    content.resize(usize::try_from(*length).unwrap_or_default(), 0);
                }
                _ => {}
            }
        }
        contents
    }
}

fn digest(entries: &Entries) -> u64 {
    use std::hash::{DefaultHasher, Hash, Hasher};
    let mut hasher = DefaultHasher::new();
    entries.hash(&mut hasher);
    hasher.finish()
}

fn write(content: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let start = usize::try_from(offset).unwrap_or_default();
    let end = start + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    if let Some(place) = content.get_mut(start..end) {
        place.copy_from_slice(bytes);
    }
}

/// The files and folders that survive the power cut, with their contents.
fn entries(
    made: &[Call],
    mixture: Mixture,
    contents: &BTreeMap<u64, Vec<u8>>,
    random: &mut Random,
) -> Entries {
    let mut synced_at: BTreeMap<&Path, usize> = BTreeMap::new();
    for (at, call) in made.iter().enumerate() {
        if let Call::SyncFolder(path) = call {
            synced_at.insert(path, at);
        }
    }
    let changes = made.iter().enumerate().filter_map(|(at, call)| {
        let folder = call.name()?.parent()?;
        Some((call, synced_at.get(folder).is_some_and(|synced| at < *synced)))
    });
    // How many unsynced changes to directory entries survive the power cut. The surviving changes
    // are the oldest ones.
    let mut left = match mixture {
        Mixture::Nothing | Mixture::BytesOnly => 0,
        Mixture::Some(_) => {
            random.within(0..changes.clone().filter(|(_, synced)| !synced).count() as u64 + 1)
        }
        _ => u64::MAX,
    };
    let mut names = BTreeMap::new();
    for (call, synced) in changes {
        if synced || left > 0 {
            apply(&mut names, call);
            left -= u64::from(!synced);
        }
    }
    let content = |file: u64| contents.get(&file).cloned().unwrap_or_default();
    names.into_iter().map(|(path, file)| (path, file.map(content))).collect()
}

/// Applies a system call to `names`, if the call adds, renames or removes a file or folder. `names`
/// maps the path of each file to the file's number, and the path of each folder to `None`. A call
/// that adds something to a missing folder has no effect.
fn apply(names: &mut BTreeMap<PathBuf, Option<u64>>, call: &Call) {
    let add = |names: &mut BTreeMap<PathBuf, Option<u64>>, path: PathBuf, file: Option<u64>| {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        if folder.is_none_or(|folder| names.contains_key(folder)) {
            names.insert(path, file);
        }
    };
    match call {
        Call::Create { file, path } => add(names, path.clone(), Some(*file)),
        Call::MakeFolder(path) => add(names, path.clone(), None),
        Call::Rename { from, to } => {
            let moved: Vec<PathBuf> = names.keys().filter(|path| path.starts_with(from)).cloned().collect();
            for path in moved {
                if let (Some(file), Ok(rest)) = (names.remove(&path), path.strip_prefix(from)) {
                    // Do not call `join` with an empty path, because it would append a trailing
                    // slash.
                    let path = if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) };
                    add(names, path, file);
                }
            }
        }
        Call::Remove(path) => {
            names.remove(path);
        }
        _ => {}
    }
}

impl Call {
    /// The path that this system call adds or removes. `None` if the call neither adds nor removes
    /// a path.
    fn name(&self) -> Option<&Path> {
        match self {
            Self::Create { path, .. }
            | Self::MakeFolder(path)
            | Self::Rename { to: path, .. }
            | Self::Remove(path) => Some(path),
            _ => None,
        }
    }
}

impl State {
    /// Writes the files and folders of this state into an empty folder.
    pub fn restore(&self, folder: &Path) -> Result<()> {
        for (path, entry) in &self.entries {
            let path = folder.join(path);
            let made = || -> std::io::Result<()> {
                match entry {
                    None => DirBuilder::new().mode(0o700).create(&path),
                    Some(bytes) => {
                        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
                        file.write_all_at(bytes, 0)
                    }
                }
            };
            made().with_context(|| format!("cannot make {}", path.display()))?;
        }
        Ok(())
    }

    /// Writes the files and folders of this state into a new temporary folder.
    pub fn restored(&self) -> Result<tempfile::TempDir> {
        let folder = scratch::folder()?;
        self.restore(folder.path())?;
        Ok(folder)
    }

    /// Whether there is a file whose name has this ending.
    pub fn has_file(&self, ending: &str) -> bool {
        self.entries.keys().any(|path| path.as_os_str().as_encoded_bytes().ends_with(ending.as_bytes()))
    }

    /// Returns a description of this state, for use in test failure messages.
    pub fn name(&self) -> String {
        format!(
            "power cut after {} calls ({:?}), with {} acknowledged writes",
            self.calls,
            self.mixture,
            self.acknowledged.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replaced(synced: bool, folder_synced: bool) -> Recording {
        let mut calls = vec![
            Call::Create { file: 1, path: "new".into() },
            Call::Write { file: 1, offset: 0, bytes: b"whole".to_vec() },
        ];
        if synced {
            calls.push(Call::SyncFile(1));
        }
        calls.push(Call::Rename { from: "new".into(), to: "file".into() });
        if folder_synced {
            calls.push(Call::SyncFolder("".into()));
        }
        Recording { calls, appended_in_order: false }
    }

    fn contents_of_file(recording: &Recording) -> BTreeSet<Option<Vec<u8>>> {
        let after = recording.calls.len();
        let mixtures = Mixture::FIXED.into_iter().chain((0..40).map(Mixture::Some));
        let states = mixtures.map(|mixture| recording.state(after, mixture));
        states.map(|state| state.entries.get(Path::new("file")).cloned().flatten()).collect()
    }

    #[test]
    fn power_cut_keeps_synced_data_and_may_lose_unsynced_data() {
        let whole = Some(b"whole".to_vec());
        assert_eq!(contents_of_file(&replaced(true, true)), [whole.clone()].into());
        assert_eq!(contents_of_file(&replaced(true, false)), [None, whole.clone()].into());
        let torn = Some(b"wh".to_vec());
        assert_eq!(contents_of_file(&replaced(false, true)), [Some(Vec::new()), torn, whole].into());
    }
}
