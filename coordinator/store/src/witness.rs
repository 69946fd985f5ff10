//! The witness file holds the number of acknowledged commits. It is in the same folder as sled's
//! data file, and is written after each commit.
//!
//! If sled finds a damaged record, it treats the record as the end of its log and silently drops
//! everything after it. After such a loss, the number in the witness file is higher than the number
//! of commits in the store. The coordinator checks this at every start, and refuses to use such a
//! store.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use sha2::{Digest, Sha256};

use super::embedded::open_data;

/// The offsets in the file at which the current and the previous commit count are stored. The
/// offsets are far apart, so that an interrupted write of one count cannot damage the other.
const SLOTS: [u64; 2] = [0, 4096];
const NUMBER: usize = 8;
const CHECKSUM: usize = 8;

pub(super) struct CommitCountFile {
    file: File,
}

impl CommitCountFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: open_data(path)? })
    }

    /// Reads the store's latest commit count from the file. Returns `None` if the file is empty.
    pub(super) fn read(&self) -> io::Result<Option<u64>> {
        if self.file.metadata()?.len() == 0 {
            return Ok(None);
        }
        let [even, odd] = SLOTS;
        let last = self.slot(even)?.max(self.slot(odd)?);
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "both checksums in this file are wrong");
        last.map(Some).ok_or_else(damaged)
    }

    /// Writes the number of commits and syncs it to disk.
    pub(super) fn write(&self, number: u64) -> io::Result<()> {
        let [even, odd] = SLOTS;
        self.file.write_all_at(&with_checksum(number), if number.is_multiple_of(2) { even } else { odd })?;
        self.file.sync_data()
    }

    fn slot(&self, at: u64) -> io::Result<Option<u64>> {
        let mut bytes = [0; NUMBER + CHECKSUM];
        match self.file.read_exact_at(&mut bytes, at) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) => return Err(error),
        }
        let number = bytes.first_chunk().copied().map_or(0, u64::from_be_bytes);
        Ok((bytes == with_checksum(number)).then_some(number))
    }
}

fn with_checksum(number: u64) -> [u8; NUMBER + CHECKSUM] {
    let mut bytes = [0; NUMBER + CHECKSUM];
    let checksum = Sha256::digest(number.to_be_bytes());
    for (place, byte) in bytes.iter_mut().zip(number.to_be_bytes().into_iter().chain(checksum)) {
        *place = byte;
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_file_returns_the_previous_value_if_the_newest_value_is_corrupt() {
        let folder = tempfile::tempdir().unwrap();
        let witness = CommitCountFile::open(&folder.path().join("witness")).unwrap();
        assert_eq!(witness.read().unwrap(), None);
        for number in 0..5 {
            witness.write(number).unwrap();
            assert_eq!(witness.read().unwrap(), Some(number));
        }
        witness.file.write_all_at(&[0xff; 5], SLOTS[0]).unwrap();
        assert_eq!(witness.read().unwrap(), Some(3));
        witness.file.write_all_at(&[0xff; 5], SLOTS[1]).unwrap();
        assert_eq!(witness.read().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
