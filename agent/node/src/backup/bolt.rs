//! Reads an etcd database directly from its bbolt file, because many nodes have neither etcdutl nor
//! etcdctl.
//!
//! Reads every page that the newest valid meta page refers to. Page numbers, types and offsets are
//! checked before they are used. The order of the keys is checked too. bbolt defines the file
//! format (go.etcd.io/bbolt, page.go, db.go and bucket.go, file format version 2). etcd defines the
//! content of the buckets (server/storage/mvcc).

use std::collections::{HashMap, HashSet};

use liftlock_agent_host::RandomAccess;
use liftlock_proto::etcd::KeyValue;
use prost::Message;
use sha2::{Digest, Sha256};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The size of a page's header: id (8 bytes), type (2), number of elements (2), number of overflow
/// pages (4).
const PAGE_HEADER: usize = 16;
const ELEMENT: usize = 16;
/// The offset of the checksum in a bbolt meta page, in bytes, counted from the end of the page
/// header.
const META: usize = 56;
/// The size of a bucket's header: root page (8 bytes) and sequence (8).
const BUCKET_HEADER: usize = 16;
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const IS_BUCKET: u32 = 0x01;
/// The largest accepted depth of a B+ tree in the database. No valid tree is this deep. If each
/// branch page has four children, even a tree of 2^64 pages is only 32 levels deep.
const MAX_DEPTH: usize = 40;
/// The size limit for a page, including its overflow pages, in bytes. Valid pages are much smaller,
/// because etcd limits each request to 1.5 MiB by default.
const MAX_PAGE_BYTES: u64 = 1 << 30;

/// A summary of an etcd database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contents {
    /// The revision of the last change in the database.
    pub revision: u64,
    /// The number of keys in the database at its latest revision.
    pub keys: u64,
}

/// Reads the whole etcd database, and returns its revision and number of keys. If the database is
/// invalid or incomplete, the error says why. The error does not include the file's name. It has a
/// form such as "it has no bucket …" or "page 7 is invalid, …".
pub fn contents(file: &mut dyn RandomAccess) -> Result<Contents, String> {
    let mut store = Store::default();
    let mut database = Database::open(file)?;
    let buckets = database.buckets()?;
    let root = |name: &str| {
        buckets
            .get(name.as_bytes())
            .ok_or_else(|| format!("the file has no bucket \"{name}\", so it is not an etcd database"))
    };
    let (key, meta) = (root("key")?.clone(), root("meta")?.clone());
    database.walk(&key, &mut |key, value, _| store.revision(key, value))?;
    database.walk(&meta, &mut |key, value, _| store.meta(key, value))?;
    for (name, bucket) in &buckets {
        if name != b"key" && name != b"meta" {
            database.walk(bucket, &mut |_, _, _| Ok(()))?;
        }
    }
    Ok(store.contents())
}

/// The latest revision and the keys of an etcd database. Both are computed from the database's
/// history of changes, which must be read in revision order.
#[derive(Default)]
struct Store {
    last: u64,
    /// Maps the digest of each key to whether that key still exists. The value is false if the
    /// key's last change was a deletion.
    keys: HashMap<[u8; 16], bool>,
}

impl Store {
    /// Reads one record of etcd's history. Each record describes a change to one etcd key. The
    /// argument `key` is the revision of the change: `<main, 8 bytes>_<sub, 8 bytes>`. For a
    /// deletion, `key` ends with an additional `t`.
    fn revision(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let deleted = match key.get(17..) {
            Some([]) => false,
            Some([b't']) => true,
            _ => return Err("the database contains a revision in an unknown format".to_owned()),
        };
        let main = u64::from_be_bytes(array(key, 0)?);
        // `snapshot restore --bump-revision` writes an entry that changes no key. etcd continues
        // from the revision of this entry.
        if value.is_empty() && !deleted {
            self.last = self.last.max(main);
            return Ok(());
        }
        let change = KeyValue::decode(value)
            .map_err(|error| format!("revision {main} cannot be parsed. Cause: {error}"))?;
        if !deleted && u64::try_from(change.mod_revision) != Ok(main) {
            return Err(format!(
                "an entry has revision {main} in its key, but revision {} in its value",
                change.mod_revision
            ));
        }
        self.last = self.last.max(main);
        self.keys.insert(array(&Sha256::digest(&change.key), 0)?, !deleted);
        Ok(())
    }

    /// Reads the revision of the last compaction from etcd's bucket `meta`. A compaction can remove
    /// the newest change from the database. The compaction's revision is then the only record of
    /// the database's highest revision.
    fn meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        if key == b"scheduledCompactRev" || key == b"finishedCompactRev" {
            self.last = self.last.max(u64::from_be_bytes(array(value, 0)?));
        }
        Ok(())
    }

    fn contents(&self) -> Contents {
        let there = self.keys.values().filter(|there| **there).count();
        // A new etcd without any changes is at revision 1.
        Contents { revision: self.last.max(1), keys: there as u64 }
    }
}

/// The root of a bucket's B+ tree in etcd's database.
#[derive(Debug, Clone)]
enum Bucket {
    Page(u64),
    /// A small bucket is stored inside its parent's page.
    Inline(Vec<u8>),
}

impl Bucket {
    fn read(value: &[u8]) -> Result<Self, String> {
        match u64::from_le_bytes(array(value, 0)?) {
            0 => Ok(Self::Inline(value.get(BUCKET_HEADER..).unwrap_or_default().to_vec())),
            root => Ok(Self::Page(root)),
        }
    }
}

/// A function that is called for each element of a bucket, in the order of the keys. Its arguments
/// are the element's key, value and flags.
type Visit<'a> = dyn FnMut(&[u8], &[u8], u32) -> Result<(), String> + 'a;

struct Database<'a> {
    file: &'a mut dyn RandomAccess,
    page_size: u64,
    root: u64,
    /// The database's high-water mark, in pages. Every page number is less than this
    /// value.
    end: u64,
    seen: HashSet<u64>,
}

impl<'a> Database<'a> {
    fn open(file: &'a mut dyn RandomAccess) -> Result<Self, String> {
        // A bbolt file starts with two meta pages, so the offset of the second one equals the page
        // size. The page size is not known yet, so try each common page size as the offset.
        let metas = [0, 4096, 8192, 16384, 65536].into_iter().filter_map(|offset| {
            let mut page = [0; PAGE_HEADER + META + 8];
            file.read_at(offset, &mut page).ok()?;
            Meta::read(page.get(PAGE_HEADER..)?)
        });
        let newest = metas.max_by_key(|meta| meta.transaction);
        let meta = newest.ok_or(
            "the file is damaged or is not an etcd database: it has no valid header (bbolt meta page)",
        )?;
        let (size, needed) = (file.size(), meta.end.saturating_mul(meta.page_size));
        if size < needed {
            return Err(format!(
                "the file is truncated. It has {size} bytes, but the database needs \
                {needed} bytes"
            ));
        }
        Ok(Self { file, page_size: meta.page_size, root: meta.root, end: meta.end, seen: HashSet::new() })
    }

    fn buckets(&mut self) -> Result<HashMap<Vec<u8>, Bucket>, String> {
        let mut buckets = HashMap::new();
        self.walk(&Bucket::Page(self.root), &mut |key, value, flags| {
            if flags & IS_BUCKET != 0 {
                buckets.insert(key.to_vec(), Bucket::read(value)?);
            }
            Ok(())
        })?;
        Ok(buckets)
    }

    fn walk(&mut self, bucket: &Bucket, visit: &mut Visit<'_>) -> Result<(), String> {
        let mut last = None;
        match bucket {
            Bucket::Page(root) => self.tree(*root, 0, &mut last, visit),
            Bucket::Inline(page) => leaf(&Page { id: 0, bytes: page }, &mut last, visit),
        }
    }

    fn tree(
        &mut self,
        id: u64,
        depth: usize,
        last: &mut Option<Vec<u8>>,
        visit: &mut Visit<'_>,
    ) -> Result<(), String> {
        if depth > MAX_DEPTH {
            return Err(format!("page {id} is nested too deeply in the database's B+ tree"));
        }
        let bytes = self.page(id)?;
        let page = Page { id, bytes: &bytes };
        match page.kind()? {
            LEAF => leaf(&page, last, visit),
            BRANCH => {
                for at in 0..page.count()? {
                    let (key, child) = page.branch(at)?;
                    if last.as_deref().is_some_and(|last| last >= key) {
                        return Err(page.flaw("the database keys are not sorted"));
                    }
                    self.tree(child, depth + 1, last, visit)?;
                }
                Ok(())
            }
            kind => Err(page.flaw(&format!(
                "the page has the type {kind:#x}, but a branch page or a leaf page was \
                         expected"
            ))),
        }
    }

    /// Reads a page with its overflow pages.
    fn page(&mut self, id: u64) -> Result<Vec<u8>, String> {
        let flaw = |why: &str| format!("page {id} of the database is damaged. Cause: {why}");
        if id < 2 || id >= self.end {
            return Err(flaw(&format!(
                "this page number is out of range for a database of {} pages",
                self.end
            )));
        }
        if !self.seen.insert(id) {
            return Err(flaw("the database refers to this page twice"));
        }
        let offset = id.saturating_mul(self.page_size);
        let read = |file: &mut dyn RandomAccess, length: u64| {
            let mut bytes = vec![0; usize::try_from(length).map_err(|error| flaw(&unreadable(&error)))?];
            file.read_at(offset, &mut bytes).map_err(|error| flaw(&unreadable(&error)))?;
            Ok::<_, String>(bytes)
        };
        let first = read(self.file, self.page_size)?;
        if u64::from_le_bytes(array(&first, 0)?) != id {
            return Err(flaw("the page header contains the wrong page number"));
        }
        let further = u64::from(u32::from_le_bytes(array(&first, 12)?));
        if further == 0 {
            return Ok(first);
        }
        let length = (further + 1).saturating_mul(self.page_size);
        if id + further >= self.end || length > MAX_PAGE_BYTES {
            return Err(flaw(&format!(
                "the page header has an impossible number of overflow pages ({further})"
            )));
        }
        read(self.file, length)
    }
}

fn leaf(page: &Page<'_>, last: &mut Option<Vec<u8>>, visit: &mut Visit<'_>) -> Result<(), String> {
    if page.kind()? != LEAF {
        return Err(page.flaw("a leaf page was expected, but this page has another type"));
    }
    for at in 0..page.count()? {
        let (flags, key, value) = page.leaf(at)?;
        if last.as_deref().is_some_and(|last| last >= key) {
            return Err(page.flaw("the database keys are not sorted"));
        }
        visit(key, value, flags).map_err(|why| page.flaw(&why))?;
        *last = Some(key.to_vec());
    }
    Ok(())
}

struct Page<'a> {
    id: u64,
    bytes: &'a [u8],
}

impl<'a> Page<'a> {
    fn kind(&self) -> Result<u16, String> {
        Ok(u16::from_le_bytes(array(self.bytes, 8)?))
    }

    fn count(&self) -> Result<usize, String> {
        Ok(u16::from_le_bytes(array(self.bytes, 10)?).into())
    }

    fn branch(&self, at: usize) -> Result<(&'a [u8], u64), String> {
        let element = PAGE_HEADER + at * ELEMENT;
        let key = self.slice(element, self.number(element)?, self.number(element + 4)?)?;
        Ok((key, u64::from_le_bytes(array(self.bytes, element + 8)?)))
    }

    fn leaf(&self, at: usize) -> Result<(u32, &'a [u8], &'a [u8]), String> {
        let element = PAGE_HEADER + at * ELEMENT;
        let (position, key, value) =
            (self.number(element + 4)?, self.number(element + 8)?, self.number(element + 12)?);
        let flags = u32::from_le_bytes(array(self.bytes, element)?);
        Ok((
            flags,
            self.slice(element, position, key)?,
            self.slice(element, position.saturating_add(key), value)?,
        ))
    }

    fn number(&self, at: usize) -> Result<usize, String> {
        usize::try_from(u32::from_le_bytes(array(self.bytes, at)?))
            .map_err(|error| self.flaw(&unreadable(&error)))
    }

    /// Returns a key or a value. `position` is relative to the start of `element`.
    fn slice(&self, element: usize, position: usize, length: usize) -> Result<&'a [u8], String> {
        let start = element.saturating_add(position);
        let slice = self.bytes.get(start..start.saturating_add(length));
        slice.ok_or_else(|| self.flaw("an element extends past the end of the page"))
    }

    fn flaw(&self, why: &str) -> String {
        format!("page {} of the database is damaged. Cause: {why}", self.id)
    }
}

/// Describes an error that occurred while a page was read.
fn unreadable(error: &dyn std::fmt::Display) -> String {
    format!("the page cannot be read. Cause: {error}")
}

struct Meta {
    page_size: u64,
    root: u64,
    end: u64,
    transaction: u64,
}

impl Meta {
    /// Parses a meta page; `None` if it is invalid or its checksum is wrong.
    fn read(bytes: &[u8]) -> Option<Self> {
        let word = |at| Some(u32::from_le_bytes(array(bytes, at).ok()?));
        let long = |at| Some(u64::from_le_bytes(array(bytes, at).ok()?));
        let whole = word(0)? == MAGIC && word(4)? == VERSION && long(META)? == fnv_1a(bytes.get(..META)?);
        let page_size = u64::from(word(8)?);
        (whole && page_size.is_power_of_two() && page_size >= 1024).then_some(Self {
            page_size,
            root: long(16)?,
            end: long(40)?,
            transaction: long(48)?,
        })
    }
}

/// The checksum of a meta page: 64-bit FNV-1a.
pub fn fnv_1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> Result<[u8; N], String> {
    let found = bytes.get(at..).and_then(|rest| rest.first_chunk());
    found.copied().ok_or_else(|| "the data is truncated in the middle of a number".to_owned())
}

#[cfg(test)]
mod tests {
    use liftlock_model::bolt;
    use proptest::prelude::*;

    use super::*;

    /// A snapshot of a real etcd 3.4.23 to which 120 keys were written. Every third key was written
    /// twice, and every seventh key was deleted. One value has 9000 bytes. The history was
    /// compacted at revision 100. `etcdctl snapshot status` reports revision 180, and the server
    /// counts 103 keys.
    const REAL: &[u8] = include_bytes!("../../../../tests/fixtures/real/etcd/snapshot/snapshot.db");

    /// A snapshot of etcd 3.6.8 after a revision bump. A database with revision 14 and 11 keys was
    /// restored with `--bump-revision 1000000000 --mark-compacted`. Then one more key was written.
    /// `etcdutl snapshot status` reports revision 1000000015, and the server counts 12 keys.
    const RESTORED: &[u8] =
        include_bytes!("../../../../tests/fixtures/real/etcd/snapshot-after-restore/snapshot.db");

    // Invariant: BACKUP-5
    #[test]
    fn revision_and_key_count_of_a_snapshot_match_what_etcd_reports() {
        let new = bolt::database(1, &[]);
        let restored = (RESTORED.to_vec(), 1_000_000_015, 12);
        for (mut snapshot, revision, keys) in [(REAL.to_vec(), 180, 103), restored, (new, 1, 0)] {
            assert_eq!(contents(&mut snapshot), Ok(Contents { revision, keys }));
        }
    }

    #[test]
    fn keys_are_counted_correctly_after_a_restore_has_bumped_the_etcd_revision() {
        let objects = [("a".to_owned(), vec![1]), ("b".to_owned(), vec![2])];
        let mut restored = bolt::with_skipped_revisions(7, &objects, 1_000_000_007);
        assert_eq!(contents(&mut restored), Ok(Contents { revision: 1_000_000_007, keys: 2 }));
    }

    #[test]
    fn truncated_database_is_never_accepted() {
        // Always cut off more than 32 bytes. The last 32 bytes are only the snapshot's digest, and
        // the database is complete without them.
        for kept in (0..REAL.len() - 32).step_by(509) {
            assert!(contents(&mut REAL[..kept].to_vec()).is_err(), "{kept} bytes were accepted");
        }
    }

    proptest! {
        #[test]
        fn damaged_database_never_causes_a_panic(flips in prop::collection::vec((0..REAL.len(), any::<u8>()), 1..40)) {
            let mut bytes = REAL.to_vec();
            for (at, byte) in flips {
                bytes[at] ^= byte;
            }
            let _ = contents(&mut bytes);
        }

        #[test]
        fn key_count_includes_every_key_in_the_etcd_database(keys in prop::collection::vec("[a-z/]{1,20}", 0..300)) {
            let keys: std::collections::BTreeSet<String> = keys.into_iter().collect();
            let objects: Vec<_> = keys.iter().map(|key| (key.clone(), vec![b'x'; key.len() * 7])).collect();
            let revision = 1 + objects.len() as u64;
            let found = contents(&mut bolt::database(revision, &objects));
            prop_assert_eq!(found, Ok(Contents { revision, keys: objects.len() as u64 }));
        }
    }

    #[test]
    fn etcd_database_is_refused_if_a_page_is_referenced_twice() {
        let mut bytes = bolt::database(5, &[("a".to_owned(), vec![1])]);
        // Damage the database: make the bucket named `key` point to the root page, which lists all
        // buckets. The root page is then referenced twice.
        let at = bytes.windows(3).position(|window| window == b"key").unwrap() + 3;
        let root = bolt::ROOT;
        bytes[at..at + 8].copy_from_slice(&root.to_le_bytes());
        assert!(contents(&mut bytes).unwrap_err().contains("refers to this page twice"));
    }
}
