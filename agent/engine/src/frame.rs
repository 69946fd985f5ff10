//! Splits a journal's bytes into records and distinguishes an interrupted write from a damaged
//! record.
//!
//! Each record is stored in a frame: `length`, `CRC32 of offset and length`, `CRC32 of payload`
//! (each 4 bytes, little endian), then the payload. The length has its own checksum. Without it, a
//! damaged length would make the rest of the file look like an interrupted write. This checksum
//! also covers the frame's offset in the file, so a frame is valid only at that offset.

const HEAD: usize = 12;

/// The largest payload, in bytes. Real records are much smaller. The limit bounds the disk space
/// that one append can use.
pub(crate) const MAX_PAYLOAD: usize = 4 << 20;

/// The error for a damaged journal: the bytes are neither a complete record nor the beginning of a
/// record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Damage {
    /// The offset of the frame from the start of the file, in bytes.
    pub(crate) offset: usize,
    pub(crate) why: &'static str,
}

/// What a journal contains at an offset: a record, or the end of the journal.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next<'a> {
    /// A complete frame. The next one starts at `end`.
    Frame { payload: &'a [u8], end: usize },
    /// The journal has no further complete record. An interrupted write may have left part of a
    /// record here. Ignoring this part is safe, because the engine acts only after a record is
    /// completely written.
    Tail,
}

/// Encodes a journal record as a frame: a header with the length and checksums, and then `payload`.
/// The frame is valid only at `offset` in the file.
pub(crate) fn encode(offset: usize, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_le_bytes();
    let mut frame = Vec::with_capacity(HEAD + payload.len());
    frame.extend(length);
    frame.extend(head_sum(offset, length).to_le_bytes());
    frame.extend(crc32fast::hash(payload).to_le_bytes());
    frame.extend(payload);
    frame
}

/// Reads the frame at an offset.
pub(crate) fn next(file: &[u8], offset: usize) -> Result<Next<'_>, Damage> {
    let rest = file.get(offset..).unwrap_or_default();
    // If only zeros remain, an append was interrupted. A file system may extend the file before it
    // writes the appended bytes, and unwritten bytes are read as zeros.
    if rest.iter().all(|byte| *byte == 0) {
        return Ok(Next::Tail);
    }
    let Some((&[l0, l1, l2, l3, h0, h1, h2, h3, p0, p1, p2, p3], body)) = rest.split_first_chunk::<HEAD>()
    else {
        return Ok(Next::Tail);
    };
    let damage = |why| Err(Damage { offset, why });
    let length = [l0, l1, l2, l3];
    if u32::from_le_bytes([h0, h1, h2, h3]) != head_sum(offset, length) {
        return damage("the header of an entry has a wrong checksum");
    }
    let length = u32::from_le_bytes(length) as usize;
    let Some(payload) = body.get(..length) else { return Ok(Next::Tail) };
    if u32::from_le_bytes([p0, p1, p2, p3]) != crc32fast::hash(payload) {
        return damage("an entry has a wrong checksum");
    }
    Ok(Next::Frame { payload, end: offset + HEAD + length })
}

fn head_sum(offset: usize, length: [u8; 4]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&(offset as u64).to_le_bytes());
    sum.update(&length);
    sum.finalize()
}
