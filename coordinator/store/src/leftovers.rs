//! Removes sled's incomplete snapshot file. sled leaves this file behind if it is interrupted
//! during startup. If the file stayed, sled would report that the store is damaged.
//!
//! At each start, sled writes the positions of its pages to `snap.<number>.generating`, followed by
//! the length and the checksum of this content. sled syncs the file, renames it to `snap.<number>`,
//! and only then removes the previous snapshot file. A kill, a power cut or a full disk can leave
//! an incomplete file. At the next start, sled treats the incomplete file as the newest snapshot,
//! because the file's name sorts last. Then sled reports a damaged store (sled 0.34.7,
//! `write_snapshot` and `read_snapshot`).
//!
//! Removing an incomplete file loses no data: the previous snapshot file still exists, and sled's
//! log has all later changes. A complete file is kept even if sled has not renamed it yet, because
//! sled can read it under either name.

use std::fs;
use std::io;
use std::path::Path;

/// The suffix of a file that sled has not finished.
const UNFINISHED: &str = ".generating";

/// The size of the length field in a snapshot file of sled, in bytes. Each such file ends with a
/// length field and a checksum.
const LENGTH: usize = 8;
const CHECKSUM: usize = 4;

/// Removes incomplete files from sled's folder. Such files remain if the coordinator is interrupted
/// during startup.
#[expect(clippy::disallowed_methods, reason = "the store reads its own files")]
pub(super) fn remove_unfinished(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let unfinished =
            name.to_str().is_some_and(|name| name.starts_with("snap.") && name.ends_with(UNFINISHED));
        if unfinished && !is_whole(&fs::read(entry.path())?) {
            fs::remove_file(entry.path())?;
            tracing::warn!(
                file = %entry.path().display(),
                "removed an incomplete file, left over from an interrupted start of the coordinator; no data is lost"
            );
        }
    }
    Ok(())
}

/// Returns whether a snapshot file of sled is complete: it has content, and its checksum is
/// correct.
fn is_whole(file: &[u8]) -> bool {
    let Some((rest, checksum)) = file.split_last_chunk::<CHECKSUM>() else { return false };
    let Some((content, _)) = rest.split_last_chunk::<LENGTH>() else { return false };
    !content.is_empty() && crc32fast::hash(content) == u32::from_le_bytes(*checksum)
}
