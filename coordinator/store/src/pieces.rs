//! Splits records and batches into pieces that sled writes atomically.
//!
//! A value longer than [`MAX_PIECE`] is stored in several pieces. The first piece is stored under
//! the record's key. The key of each further piece consists of the record's key, a zero byte and a
//! number. No record's key has a zero byte, so the pieces of a value are adjacent when the keys are
//! sorted. When a record is removed or becomes shorter, its surplus pieces become empty, but their
//! keys stay. If the keys were removed, sled could merge two of its pages into an oversized page.
//!
//! A batch can be too large for one write. The store then works in three stages. First it writes
//! the batch in portions, under temporary keys. Next it writes a commit marker. Finally it applies
//! the batch by copying the values to their real keys. If a crash happens before the marker is
//! written, the batch has no effect. If a crash happens later, the store applies the whole batch at
//! its next start.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Batch;

/// The maximum size of one piece of a record, in bytes. sled keeps up to 20 pieces in one page. A
/// page must not exceed 128 KiB (a quarter of a segment), because sled moves larger pages out of
/// its log into separate files.
pub(super) const MAX_PIECE: usize = 4 * 1024;

/// The maximum size of one write in bytes, well below sled's segment size of 512 KiB.
pub(super) const MAX_WRITES: usize = 192 * 1024;

/// A large record is stored in several pieces. In the key of a piece, this character separates the
/// record's key from the piece's number.
const PIECE_SEPARATOR: char = '\0';

/// The key of a large batch's commit marker. Its value is the number of writes that are staged
/// under temporary keys, or 0 once all were copied to their real keys.
pub(super) const STAGED_COUNT_KEY: &[u8] = b"\xffto-take-up";

/// The prefix of the temporary keys that hold a large batch. No record's key can start with this
/// prefix, because the prefix is not valid UTF-8.
const STAGED_PREFIX: &[u8] = b"\xffset-aside/";

/// A key in sled and its new value.
pub(super) type Write = (Vec<u8>, Vec<u8>);

/// Splits the records of a batch into pieces, and returns one write for each piece. A record that
/// has shrunk needs fewer pieces than before. Additional writes set these surplus pieces to an
/// empty value.
///
/// `left_over(key, n)` finds the surplus pieces of a record. It returns the keys of the record's
/// non-empty pieces, starting with piece number `n`.
pub(super) fn of<E>(
    batch: &Batch,
    left_over: impl Fn(&str, usize) -> Result<Vec<Vec<u8>>, E>,
) -> Result<Vec<Write>, E> {
    let mut writes = Vec::new();
    for (key, value) in batch.writes() {
        let (first, more) = value.split_at(value.len().min(MAX_PIECE));
        let pieces = std::iter::once(first).chain(more.chunks(MAX_PIECE)).enumerate();
        writes.extend(pieces.map(|(number, piece)| (piece_key(key, number), piece.to_vec())));
        let emptied = left_over(key, 1 + more.len().div_ceil(MAX_PIECE))?.into_iter();
        writes.extend(emptied.map(|key| (key, Vec::new())));
    }
    Ok(writes)
}

/// The key of a piece of a record. Pieces are counted from 0.
pub(super) fn piece_key(key: &str, number: usize) -> Vec<u8> {
    if number == 0 { key.into() } else { format!("{key}{PIECE_SEPARATOR}{number:05}").into() }
}

/// The key of the record to which a piece belongs.
pub(super) fn record_of(piece_key: &str) -> &str {
    piece_key.split_once(PIECE_SEPARATOR).map_or(piece_key, |(record, _)| record)
}

/// Returns the range of keys for the pieces of the record `key`. The range starts at the piece with
/// this `number`, and includes all later pieces. `number` must not be 0.
pub(super) fn keys_from(key: &str, number: usize) -> Range<Vec<u8>> {
    piece_key(key, number)..format!("{key}\u{1}").into()
}

/// Reassembles a record that is stored in several pieces. Each call appends one piece to its record
/// in `records`. The caller must pass the pieces in key order. Returns false if the start of the
/// record is missing from `records`.
pub(super) fn join(records: &mut BTreeMap<String, Vec<u8>>, key: String, piece: Vec<u8>) -> bool {
    if piece.is_empty() {
        return true;
    }
    match key.split_once(PIECE_SEPARATOR) {
        None => {
            records.insert(key, piece);
            true
        }
        Some((record, _)) => records.get_mut(record).map(|value| value.extend(piece)).is_some(),
    }
}

/// Splits `writes` into portions that are written one after the other. If there are several
/// portions, all writes are first stored under temporary keys. After a crash, the coordinator
/// [applies](STAGED_COUNT_KEY) these writes at its next start, but only if all of them were stored.
/// So the store ends up with all of the writes or with none.
pub(super) fn steps(writes: Vec<Write>) -> Vec<Vec<Write>> {
    let belongs = portions(writes);
    if belongs.len() == 1 {
        return belongs;
    }
    let aside = (0..).zip(belongs.iter().flatten()).map(|(number, write)| encode_staged(number, write));
    let aside: Vec<Write> = aside.collect();
    let all_is_there = vec![set_staged_count(aside.len())];
    let mut steps = portions(aside);
    steps.push(all_is_there);
    steps.extend(belongs);
    steps.push(vec![set_staged_count(0)]);
    steps
}

/// Splits a list of writes into portions of at most [`MAX_WRITES`] bytes, and keeps their order.
/// Always returns at least one portion.
pub(super) fn portions(writes: Vec<Write>) -> Vec<Vec<Write>> {
    let (mut full, mut last, mut size) = (Vec::new(), Vec::new(), 0);
    for (key, value) in writes {
        let more = key.len() + value.len();
        if size + more > MAX_WRITES {
            full.push(std::mem::take(&mut last));
            size = 0;
        }
        size += more;
        last.push((key, value));
    }
    full.push(last);
    full
}

/// Returns a write that sets the counter [`STAGED_COUNT_KEY`] to `count`. The store first saves the
/// writes of a large batch under temporary keys. The counter says how many of them must still be
/// copied to their final keys.
pub(super) fn set_staged_count(count: usize) -> Write {
    (STAGED_COUNT_KEY.to_vec(), u64::try_from(count).unwrap_or(u64::MAX).to_be_bytes().to_vec())
}

fn encode_staged(number: u64, (key, value): &Write) -> Write {
    let length = u32::try_from(key.len()).unwrap_or(u32::MAX).to_be_bytes();
    (staged_key(number), [&length, key.as_slice(), value].concat())
}

/// Returns the temporary key for one write of a large batch. `number` is the number of the write.
/// The store keeps the write under this key until the batch is complete.
pub(super) fn staged_key(number: u64) -> Vec<u8> {
    [STAGED_PREFIX, format!("{number:08}").as_bytes()].concat()
}

/// Decodes one write of a large batch. Until the batch is complete, the store keeps each write
/// under a temporary key. `value` is the data under that temporary key. Returns `None` if `value`
/// is invalid.
pub(super) fn decode_staged(value: &[u8]) -> Option<Write> {
    let (length, rest) = value.split_first_chunk()?;
    let (key, value) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    Some((key.to_vec(), value.to_vec()))
}
