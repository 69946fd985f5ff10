//! The fuzz targets for the binary files that the agent reads.

use camino::Utf8Path;
use liftlock_agent::disk::memory::MemoryDisk;

/// Reads etcd's database file.
pub fn etcd_file(bytes: &[u8]) -> Option<()> {
    liftlock_agent::backup::bolt::contents(&mut bytes.to_vec()).ok().map(drop)
}

/// Reads the bytes as a journal. A fuzzer can hardly guess a checksum, so this target also builds a
/// journal with correct checksums, in which each line of the bytes is one record.
pub fn journal(bytes: &[u8]) -> Option<()> {
    let read = |file: &[u8]| {
        let (disk, path) = (MemoryDisk::default(), Utf8Path::new("/journal"));
        disk.put(path, file);
        liftlock_agent::engine::journal::records(&disk, path).ok()
    };
    let mut file = Vec::new();
    for record in bytes.split(|byte| *byte == b'\n') {
        let length = u32::try_from(record.len()).ok()?.to_le_bytes();
        let head = crc32fast::hash(&[&(file.len() as u64).to_le_bytes()[..], &length].concat());
        file.extend([&length, &head.to_le_bytes(), &crc32fast::hash(record).to_le_bytes(), record].concat());
    }
    read(bytes).or(read(&file)).map(drop)
}
