//! Protects an export with the key in `key-file`. An export consists of the files that a node saves
//! before its system is replaced. The export contains the node's secrets. It needs protection
//! because other users may be able to read or write the file system that stores it.
//!
//! The export has an index and an archive of the file contents. Both are encrypted with the age
//! format. Encryption alone does not show who made a file, because anybody with the public key can
//! encrypt. To authenticate the export, a keyed hash of the index is stored in front of the index.
//! Only a holder of the secret key can compute this hash. The index in turn lists the hash of every
//! saved file.

use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

use age::stream::StreamWriter;
use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Host, HostError, HostResult, NewFile};
use liftlock_proto::text_file;
use liftlock_trust::encryption::{self, SecretKey};
use secrecy::ExposeSecret as _;

use crate::file_trust::untrusted_reason;

/// Reads the age key that protects a node's saved files. `path` is the absolute path as the node
/// itself sees it. On a simulated node, this function puts the node's root folder in front of
/// `path`.
pub(super) async fn read(host: &Host, path: &Utf8Path) -> HostResult<SecretKey> {
    let path = host.layout.at(path.as_str());
    let unusable =
        |why: String| HostError::Malformed { what: format!("cannot use the encryption key {path}"), why };
    let missing = || {
        unusable(
            "the file is missing. Hint: Put the key file at this path. The node's old and new operating \
             system must have identical copies"
                .to_owned(),
        )
    };
    let bytes = host.files.read(&path).await?.ok_or_else(missing)?;
    if let Some(why) = untrusted_reason(host.trees.as_ref(), &host.layout, &path).await? {
        return Err(unusable(why));
    }
    let text = text_file::decode(&bytes).map_err(|error| unusable(error.to_string()))?;
    text.parse().map_err(|why: &str| unusable(why.to_owned()))
}

/// Returns the path of the file `name` in the export folder `folder`. The name of an encrypted file
/// gets the suffix `.age`.
pub(super) fn path(folder: &Utf8Path, name: &str, encrypted: bool) -> Utf8PathBuf {
    folder.join(if encrypted { format!("{name}.age") } else { name.to_owned() })
}

/// Computes a keyed hash of `index`, the index of a node's saved files. Then encrypts the hash and
/// the index together.
pub(super) fn encrypt_index(key: &SecretKey, index: &[u8]) -> io::Result<Vec<u8>> {
    encryption::encrypt(&[key.recipient()], &[keyed_hash(key, index).as_bytes(), index].concat())
}

/// Decrypts the index of a node's saved files, and checks its keyed hash. The check fails if the
/// index was made without the secret key.
pub(super) fn decrypt_index(key: &SecretKey, locked: &[u8]) -> io::Result<Vec<u8>> {
    match key.decrypt(locked)?.split_first_chunk() {
        // This comparison takes constant time, so its timing reveals nothing about the hash.
        Some((hash, index)) if keyed_hash(key, index) == *hash => Ok(index.to_vec()),
        _ => {
            Err(io::Error::other("the index was not created with the key that the setting `key-file` names"))
        }
    }
}

fn keyed_hash(key: &SecretKey, index: &[u8]) -> blake3::Hash {
    let own =
        blake3::derive_key("liftlock 2026-12 index of an export", key.text().expose_secret().as_bytes());
    blake3::keyed_hash(&own, index)
}

/// A new file whose content is encrypted.
pub(super) struct Encrypted {
    path: Utf8PathBuf,
    file: Box<dyn NewFile>,
    writer: StreamWriter<Buffer>,
    buffer: Buffer,
}

/// A buffer for encrypted bytes that are not written to the file yet. It is needed because age
/// writes synchronously and a [`NewFile`] is asynchronous.
#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Encrypted {
    /// Wraps `file`, so that everything written to it is encrypted. `path` is the file's path, for
    /// error messages.
    pub(super) fn new(key: &SecretKey, path: Utf8PathBuf, file: Box<dyn NewFile>) -> HostResult<Self> {
        let buffer = Buffer::default();
        let writer = encryption::writer(&[key.recipient()], buffer.clone()).map_err(failed(&path))?;
        Ok(Self { path, file, writer, buffer })
    }
}

#[async_trait]
impl NewFile for Encrypted {
    async fn write(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.writer.write_all(bytes).map_err(failed(&self.path))?;
        self.file.write(&self.buffer.take()).await
    }

    async fn finish(self: Box<Self>) -> HostResult<()> {
        let Self { path, mut file, writer, buffer } = *self;
        writer.finish().map_err(failed(&path))?;
        file.write(&buffer.take()).await?;
        file.finish().await
    }
}

impl Buffer {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a function that converts an encryption error to a `HostError` for the file at `path`.
pub(super) fn failed(path: &Utf8Path) -> impl Fn(io::Error) -> HostError {
    move |source| HostError::File { doing: "cannot encrypt", path: path.to_owned(), source }
}
