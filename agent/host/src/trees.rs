//! Scans folders that an upgrade must not change. Such a scan is called a survey. It records
//! everything in a folder, so that a later survey can detect changes.
//!
//! A survey neither follows symbolic links nor crosses into another mount. It never leaves the
//! folder tree in which it started, even if a folder is renamed during the survey. File names are
//! stored as bytes, as in the kernel, so they need not be UTF-8.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_trust::encryption::SecretKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ChunkSink, Clearance, HostResult};

/// Scans whole folder trees, and restores individual files and folders in them.
#[async_trait]
pub trait Trees: Send + Sync {
    /// Scans a file, or a folder with everything in it, and returns a description. Does not read
    /// a file's content if its metadata have not changed since the earlier scan
    /// ([`Survey::known`]).
    async fn survey(&self, survey: Survey) -> HostResult<Tree>;
    /// Sends the content of a regular file to `sink` in chunks. Returns false if the file does not
    /// exist.
    async fn read(&self, place: &Place, sink: &mut dyn ChunkSink) -> HostResult<bool>;
    /// Restores an entry with its owner, mode, times and extended attributes. The entry is put in
    /// place atomically by a rename, and survives a crash. For a folder, only the metadata are
    /// restored and `content` is ignored.
    async fn put_back(
        &self,
        by: &dyn Clearance,
        place: &Place,
        entry: &Entry,
        content: Content,
    ) -> HostResult<()>;
    /// Creates a hard link at `place`. The argument `of` is the existing file to link to. Both
    /// `place.path` and `of` are relative to `place.root`. The link is created atomically, and
    /// survives a crash.
    async fn link(&self, by: &dyn Clearance, place: &Place, of: &Name) -> HostResult<()>;
    /// Moves the file or folder at `place` to the path `to`. Creates the parent folder of `to` with
    /// mode 0700. If nothing exists at `place`, this is not an error. A folder can be moved only
    /// within its file system.
    async fn set_aside(&self, by: &dyn Clearance, place: &Place, to: &Utf8Path) -> HostResult<()>;
}

/// The content that a file gets when it is restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// The file keeps its current content. Only its metadata are restored.
    Present,
    /// The file gets these bytes as its content.
    Bytes(Vec<u8>),
    /// The content is a range of bytes in another file. The range may be too large to fit in
    /// memory. If these bytes are damaged, the restore fails.
    Part {
        /// The file that contains the range of bytes.
        file: Utf8PathBuf,
        /// The key that decrypts `file`. `None` if `file` is not encrypted.
        key: Option<SecretKey>,
        /// The start of the byte range, as an offset into the decrypted content of `file`.
        offset: u64,
        /// The length of the byte range.
        length: u64,
        /// The BLAKE3 digest of the byte range.
        blake3: Hash,
    },
}

/// The parameters for scanning a folder. The scan lists the folder's files with their metadata and
/// digests.
#[derive(Debug, Clone)]
pub struct Survey {
    /// The file or folder to scan. The path is absolute, and already starts with `Layout::root`.
    pub path: Utf8PathBuf,
    /// How deep the scan descends below `path`.
    pub depth: Depth,
    /// The scan skips these paths and everything below them. The paths are relative to `path`.
    pub leave_out: Vec<Name>,
    /// The result of an earlier scan of this path. Files that have not changed since then are not
    /// read again.
    pub known: Option<Arc<Tree>>,
}

impl Survey {
    /// Creates a scan that reads only the metadata of the file or folder at `path`. The scan does
    /// not read a file's content or list a folder.
    pub fn at(path: impl Into<Utf8PathBuf>) -> Self {
        Self { path: path.into(), depth: Depth::Root, leave_out: Vec::new(), known: None }
    }
}

/// How deep a scan descends below its path, and whether it reads the content of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Scan everything below the path, and read the content of every file.
    Whole,
    /// Describes only the path itself, and nothing below it. Does not read the content of a file.
    /// Follows symbolic links in the folders above the path.
    Root,
    /// Describes only the path itself, as [`Depth::Root`] does. If the path is a file, also reads
    /// its content.
    Content,
}

/// The location of a file or folder in two parts: the folder that was scanned (see [`Survey`]), and
/// a path relative to that folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The absolute path of the folder that was scanned. This folder is below the node's root
    /// folder.
    pub root: Utf8PathBuf,
    /// The path of the file or folder, relative to `root`. Empty for `root` itself.
    pub path: Name,
}

impl Place {
    /// The whole path, for messages.
    pub fn display(&self) -> Utf8PathBuf {
        if self.path.as_bytes().is_empty() {
            self.root.clone()
        } else {
            self.root.join(self.path.to_string())
        }
    }
}

/// The name of the temporary file that the agent writes when it restores a file. The temporary file
/// is in the same folder as the restored file.
pub const PART: &str = ".liftlock-part";

/// A description of a folder and everything in it. It is the result of one scan by
/// [`Trees::survey`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tree {
    /// The time at which the scan of the folder started. If a file changed less than two seconds
    /// before this time, the next scan reads the file again. File timestamps can be coarse, so a
    /// second change might have left the timestamp the same.
    pub began: Moment,
    /// The file system that contains the root folder of this tree. `None` if this folder does not
    /// exist.
    pub mount: Option<Mount>,
    /// The entry for the scanned folder itself. `None` if this folder does not exist.
    pub root: Option<Entry>,
    /// The entries of each folder. The key is the folder's path, relative to the root. The key of
    /// the root itself is the empty path.
    pub folders: BTreeMap<Name, Arc<Listing>>,
}

/// The entries of a folder, by name. Two scans ([`Survey`]) share this map if the folder has not
/// changed between them.
pub type Listing = BTreeMap<Name, Entry>;

/// A mounted file system. Device numbers are not stored, because they may change at a reboot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mount {
    /// The path at which the file system is mounted.
    pub point: String,
    /// The file system's type: `ext4`.
    pub kind: String,
    /// The mounted device: `/dev/sda1`.
    pub source: String,
    /// The folder within the file system that is mounted here. Usually `/`, which
    /// means the whole file system.
    pub root: String,
    /// When that folder was created. `None` if the file system does not say, and in older records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<Moment>,
}

impl Mount {
    /// Whether both mount the same folder at the same place. A boot can give a disk another name, such
    /// as `/dev/nvme1n1` for `/dev/nvme0n1`. The folder's time of creation then identifies it.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.point, &self.kind, &self.root) == (&other.point, &other.kind, &other.root)
            && (self.source == other.source || (self.created.is_some() && self.created == other.created))
    }
}

/// A file, folder or other object in a tree. Sockets are left out, because they have no content and
/// exist only while their process runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The entry's type. For a file, the value also contains the digest. For a link, it also
    /// contains the target.
    pub kind: Kind,
    /// Permission bits, with the set-id and sticky bits.
    pub mode: u32,
    /// The owner's uid.
    pub uid: u32,
    /// The gid of the group.
    pub gid: u32,
    /// The number of hard links to the file, including links outside the scanned folder.
    pub links: u64,
    /// The metadata used to detect a change to the entry, such as its size and timestamps.
    pub stamp: Stamp,
    /// Extended attributes of files and folders, including POSIX ACLs and capabilities.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub xattrs: BTreeMap<Name, Name>,
}

/// The type of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A regular file.
    File {
        /// BLAKE3 of the content; `None` if the content was not read.
        blake3: Option<Hash>,
        /// Whether the file has holes, so that it uses less space than its size.
        sparse: bool,
    },
    /// A folder.
    Folder,
    /// A symbolic link and its target.
    Link(Name),
    /// A mount point. [`Trees::survey`] does not descend into it.
    MountPoint,
    /// A named pipe.
    Pipe,
    /// A character device and its number.
    CharacterDevice(u64),
    /// A block device and its number.
    BlockDevice(u64),
}

/// The metadata that show whether a file was changed. If two scans find the same values for a file,
/// the file was not changed between the scans.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stamp {
    /// The number of the device (`st_dev`).
    pub device: u64,
    /// The number of the inode (`st_ino`).
    pub inode: u64,
    /// The size in bytes.
    pub size: u64,
    /// The time at which the content was last changed (`st_mtim`). Programs can set this time.
    pub modified: Moment,
    /// The time at which the content or the metadata were last changed (`st_ctim`). No program can
    /// set this time.
    pub changed: Moment,
}

/// Seconds and nanoseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Moment(pub i64, pub u32);

impl Tree {
    /// All entries with their paths relative to the root. A folder comes before its content.
    pub fn entries(&self) -> impl Iterator<Item = (Name, &Entry)> {
        let root = self.root.iter().map(|root| (Name::default(), root));
        root.chain(self.folders.iter().flat_map(|(folder, entries)| {
            entries.iter().map(move |(name, entry)| (folder.join(name), entry))
        }))
    }

    /// The entry at a path.
    pub fn entry(&self, path: &Name) -> Option<&Entry> {
        match path.split() {
            None => self.root.as_ref(),
            Some((folder, name)) => self.folders.get(&folder)?.get(&name),
        }
    }

    /// The size of all regular files in bytes.
    pub fn size(&self) -> u64 {
        let files = self.entries().filter(|(_, entry)| matches!(entry.kind, Kind::File { .. }));
        files.map(|(_, entry)| entry.stamp.size).sum()
    }
}

/// A file name, a relative path or the value of an extended attribute, as bytes. In text form, each
/// backslash and each byte that is not printable UTF-8 is written as `\xNN`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Vec<u8>);

impl Name {
    /// The name's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the path of the entry `name` in the folder `self`.
    #[must_use]
    pub fn join(&self, name: &Self) -> Self {
        if self.0.is_empty() {
            return name.clone();
        }
        let mut path = Vec::with_capacity(self.0.len() + 1 + name.0.len());
        path.extend_from_slice(&self.0);
        path.push(b'/');
        path.extend_from_slice(&name.0);
        Self(path)
    }

    /// Splits a path into its parent folder and its last component. `None` for the root of a tree.
    pub fn split(&self) -> Option<(Self, Self)> {
        if self.0.is_empty() {
            return None;
        }
        Some(match self.0.iter().rposition(|&byte| byte == b'/') {
            Some(at) => (self.0.get(..at)?.into(), self.0.get(at + 1..)?.into()),
            None => (Self::default(), self.clone()),
        })
    }

    /// Whether this path equals `path` or is below it.
    pub fn is_within(&self, path: &Self) -> bool {
        path.0.is_empty()
            || self
                .0
                .strip_prefix(path.0.as_slice())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut bytes = Vec::with_capacity(text.len());
        let mut rest = text.as_bytes();
        while let Some((&first, after)) = rest.split_first() {
            rest = match (first, after) {
                (b'\\', [b'x', digits @ ..]) => {
                    let (digits, after) = digits.split_at_checked(2)?;
                    bytes.extend(hex::decode(digits).ok()?);
                    after
                }
                (b'\\', _) => return None,
                (byte, after) => {
                    bytes.push(byte);
                    after
                }
            };
        }
        Some(Self(bytes))
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for Name {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Self {
        text.as_bytes().into()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use fmt::Write as _;
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                if character == '\\' || character.is_control() {
                    let mut bytes = [0; 4];
                    for byte in character.encode_utf8(&mut bytes).bytes() {
                        write!(f, "\\x{byte:02x}")?;
                    }
                } else {
                    f.write_char(character)?;
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| {
            serde::de::Error::custom(format!(
                "the name {text} contains an invalid escape sequence (expected a backslash, `x` and two \
                 hexadecimal digits)"
            ))
        })
    }
}

/// A BLAKE3 digest. In text form it is lower-case hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hash([u8; 32]);

impl From<blake3::Hash> for Hash {
    fn from(hash: blake3::Hash) -> Self {
        Self(hash.into())
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&blake3::Hash::from(self.0).to_hex())
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Serialize for Hash {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&blake3::Hash::from(self.0).to_hex())
    }
}

impl<'de> Deserialize<'de> for Hash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        blake3::Hash::from_hex(&text).map(Self::from).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn splitting_a_joined_path_returns_the_original_folder_and_file_name() {
        let path = Name::from("net.d").join(&"10-flannel.conflist".into());
        assert_eq!(path.to_string(), "net.d/10-flannel.conflist");
        assert_eq!(path.split(), Some(("net.d".into(), "10-flannel.conflist".into())));
        assert_eq!(Name::default().join(&"net.d".into()).split(), Some((Name::default(), "net.d".into())));
        assert_eq!(Name::default().split(), None);
    }

    #[test]
    fn file_path_is_within_itself_and_its_parent_folders_only() {
        let path = Name::from("pki/etcd/ca.crt");
        for above in ["", "pki", "pki/etcd", "pki/etcd/ca.crt"] {
            assert!(path.is_within(&above.into()), "{above}");
        }
        for other in ["pk", "pki/et", "pki/etcd/ca.crt/x", "etcd"] {
            assert!(!path.is_within(&other.into()), "{other}");
        }
    }

    proptest! {
        #[test]
        fn escaping_and_then_parsing_a_file_name_returns_the_original_name(bytes: Vec<u8>) {
            let name = Name::from(bytes.as_slice());
            let text = name.to_string();
            prop_assert!(!text.chars().any(char::is_control));
            prop_assert_eq!(Name::parse(&text), Some(name));
        }
    }
}
