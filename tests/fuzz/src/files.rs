//! The fuzz targets for the binary files that the agent reads.

use camino::Utf8Path;
use liftlock_model::memory_disk::MemoryDisk;

/// Reads etcd's database file.
pub fn etcd_file(bytes: &[u8]) -> Option<()> {
    liftlock_agent_node::backup::bolt::contents(&mut bytes.to_vec()).ok().map(drop)
}

/// Parses the input as a journal. A fuzzer rarely produces a correct checksum. So this target also
/// turns each line of the input into a record with correct checksums, and parses the resulting
/// journal.
pub fn journal(bytes: &[u8]) -> Option<()> {
    let read = |file: &[u8]| {
        let (disk, path) = (MemoryDisk::default(), Utf8Path::new("/journal"));
        disk.put(path, file);
        liftlock_agent_engine::journal::records(&disk, path).ok()
    };
    let mut file = Vec::new();
    for record in bytes.split(|byte| *byte == b'\n') {
        let length = u32::try_from(record.len()).ok()?.to_le_bytes();
        let head = crc32fast::hash(&[&(file.len() as u64).to_le_bytes()[..], &length].concat());
        file.extend([&length, &head.to_le_bytes(), &crc32fast::hash(record).to_le_bytes(), record].concat());
    }
    read(bytes).or(read(&file)).map(drop)
}
