//! Computes checksums of files that are too large to load into memory.

use std::fmt::{self, Display};

use async_trait::async_trait;
use camino::Utf8Path;
use liftlock_agent_host::{ChunkSink, Files, HostResult};
use sha2::{Digest, Sha256, Sha512};

/// A package's checksum from the repository's index, in lower-case hexadecimal. There is one
/// variant for each algorithm that apt trusts. SHA1 and `MD5Sum` are left out: apt prints them, but
/// refuses to download a package without a stronger checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Checksum {
    /// A SHA-256.
    Sha256(String),
    /// A SHA-512.
    Sha512(String),
}

impl Checksum {
    /// Parses apt's notation `SHA512:DIGITS`. `None` for an algorithm that apt does not trust.
    pub fn from_apt(text: &str) -> Option<Self> {
        let (name, digits) = text.split_once(':')?;
        let digits = digits.to_ascii_lowercase();
        match name {
            "SHA256" => Some(Self::Sha256(digits)),
            "SHA512" => Some(Self::Sha512(digits)),
            _ => None,
        }
    }

    /// Computes a file's checksum with the same algorithm as `self`; `None` if the file does not
    /// exist.
    pub async fn of_same_kind(&self, files: &dyn Files, path: &Utf8Path) -> HostResult<Option<Self>> {
        Ok(match self {
            Self::Sha256(_) => sum_of::<Sha256>(files, path).await?.map(Self::Sha256),
            Self::Sha512(_) => sum_of::<Sha512>(files, path).await?.map(Self::Sha512),
        })
    }
}

impl Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sha256(digits) => write!(f, "SHA-256 {digits}"),
            Self::Sha512(digits) => write!(f, "SHA-512 {digits}"),
        }
    }
}

struct Sum<D>(D);

#[async_trait]
impl<D: Digest + Send> ChunkSink for Sum<D> {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.0.update(bytes);
        Ok(())
    }
}

/// The SHA-256 of a file in lower-case hexadecimal; `None` if the file does not exist.
pub async fn sha256_of(files: &dyn Files, path: &Utf8Path) -> HostResult<Option<String>> {
    sum_of::<Sha256>(files, path).await
}

async fn sum_of<D: Digest + Send>(files: &dyn Files, path: &Utf8Path) -> HostResult<Option<String>> {
    let mut sum = Sum(D::new());
    let found = files.stream(path, &mut sum).await?;
    Ok(found.then(|| hex::encode(sum.0.finalize())))
}
