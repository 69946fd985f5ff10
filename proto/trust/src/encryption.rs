//! Encryption with age (<https://age-encryption.org>), for secrets that leave a machine.

#![expect(
    deprecated,
    reason = "age deprecates X25519 keys in favour of post-quantum keys, but most users have X25519 keys"
)]

use std::fmt;
use std::io::{self, BufReader, Read, Write};
use std::str::FromStr;

use age::secrecy::{ExposeSecret as _, SecretString};
use age::stream::{StreamReader, StreamWriter};
use age::{Decryptor, Encryptor, pq, x25519};

/// The first bytes of every file that age has encrypted.
pub const AGE_HEADER: &[u8] = b"age-encryption.org/";

/// An age public key for encrypting data, in the form `age1…`.
#[derive(Clone)]
pub enum Recipient {
    /// An X25519 key.
    Classic(x25519::Recipient),
    /// A key from `age-keygen -pq`.
    PostQuantum(Box<pq::Recipient>),
}

/// A private key, which decrypts data: `AGE-SECRET-KEY-…`. Its `Debug` form omits the key.
#[derive(Clone)]
pub enum SecretKey {
    /// An X25519 key.
    Classic(x25519::Identity),
    /// A key from `age-keygen -pq`.
    PostQuantum(Box<pq::Identity>),
}

impl FromStr for Recipient {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let post_quantum = |_| text.parse().map(|key| Self::PostQuantum(Box::new(key)));
        text.parse().map(Self::Classic).or_else(post_quantum).map_err(|_| {
            "this is not a public key for the tool `age`. Such a key starts with age1. Hint: To print your \
             public key, run `age-keygen -y FILE`"
        })
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Classic(key) => write!(f, "{key}"),
            Self::PostQuantum(key) => write!(f, "{key}"),
        }
    }
}

impl fmt::Debug for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for SecretKey {
    type Err = &'static str;

    /// Reads the first key in a file that `age-keygen` has written.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let line = key_lines(text).next().unwrap_or_default();
        let post_quantum = |_| line.parse().map(|key| Self::PostQuantum(Box::new(key)));
        line.parse().map(Self::Classic).or_else(post_quantum).map_err(
            |_| "the file contains no age private key. Hint: Use the file that `age-keygen -o FILE` wrote",
        )
    }
}

/// The lines of a key file that are neither empty nor comments.
fn key_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretKey").finish_non_exhaustive()
    }
}

impl SecretKey {
    /// Makes a new X25519 key. Its public key is short enough for people to compare.
    pub fn generate() -> Self {
        Self::Classic(x25519::Identity::generate())
    }

    /// Reads all keys from the text of an `age` key file. Fails if the file contains no key.
    pub fn all_in(text: &str) -> Result<Vec<Self>, &'static str> {
        let others = key_lines(text).skip(1).filter_map(|line| line.parse().ok());
        Ok([text.parse()?].into_iter().chain(others).collect())
    }

    /// The key as one line of text.
    pub fn text(&self) -> SecretString {
        match self {
            Self::Classic(key) => key.to_string(),
            Self::PostQuantum(key) => key.to_string(),
        }
    }

    /// Returns the public key of this private key.
    pub fn recipient(&self) -> Recipient {
        match self {
            Self::Classic(key) => Recipient::Classic(key.to_public()),
            Self::PostQuantum(key) => Recipient::PostQuantum(Box::new(key.to_public())),
        }
    }

    /// Returns a reader that decrypts `encrypted`. This function fails if the data was encrypted
    /// for another key. If the data was changed or truncated, the error comes later, from the
    /// reader.
    pub fn reader<R: Read>(&self, encrypted: R) -> io::Result<StreamReader<BufReader<R>>> {
        let key: &dyn age::Identity = match self {
            Self::Classic(key) => key,
            Self::PostQuantum(key) => key.as_ref(),
        };
        let decryptor = Decryptor::new_buffered(BufReader::new(encrypted));
        decryptor.and_then(|decryptor| decryptor.decrypt([key].into_iter())).map_err(|error| match error {
            age::DecryptError::Io(error) => error,
            age::DecryptError::NoMatchingKeys => {
                io::Error::new(io::ErrorKind::InvalidData, "the data was encrypted for another key")
            }
            _ => io::Error::new(
                io::ErrorKind::InvalidData,
                "the data is damaged, or was not encrypted with the tool `age`",
            ),
        })
    }

    /// Decrypts data in memory. Fails if the data is encrypted to another key, or was changed or
    /// cut off.
    pub fn decrypt(&self, encrypted: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        let damaged =
            |_| io::Error::new(io::ErrorKind::InvalidData, "the encrypted data is incomplete or was changed");
        self.reader(encrypted)?.read_to_end(&mut plain).map_err(damaged)?;
        Ok(plain)
    }
}

impl PartialEq for SecretKey {
    fn eq(&self, other: &Self) -> bool {
        self.text().expose_secret() == other.text().expose_secret()
    }
}

impl Eq for SecretKey {}

/// Returns a writer that encrypts data so that each of the `recipients` can decrypt it. The caller
/// must call `finish` on the writer.
pub fn writer<W: Write>(recipients: &[Recipient], output: W) -> io::Result<StreamWriter<W>> {
    let keys = recipients.iter().map(|recipient| -> &dyn age::Recipient {
        match recipient {
            Recipient::Classic(key) => key,
            Recipient::PostQuantum(key) => key.as_ref(),
        }
    });
    Encryptor::with_recipients(keys).map_err(|error| io::Error::other(error.to_string()))?.wrap_output(output)
}

/// Encrypts data in memory, so that each of these keys can decrypt it.
pub fn encrypt(recipients: &[Recipient], plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut writer = writer(recipients, Vec::new())?;
    writer.write_all(plain)?;
    writer.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_fails_if_the_key_is_wrong_or_the_data_was_changed() {
        for key in [SecretKey::generate(), SecretKey::PostQuantum(Box::new(pq::Identity::generate()))] {
            let file = format!("# created: today\r\n\r\n{}\r\n", key.text().expose_secret());
            let key: SecretKey = file.parse().unwrap();
            let recipient = key.recipient().to_string().parse().unwrap();
            let mut encrypted = encrypt(&[recipient], b"secret").unwrap();
            assert!(encrypted.starts_with(AGE_HEADER));
            assert_eq!(key.decrypt(&encrypted).unwrap(), b"secret");
            let other = SecretKey::generate().decrypt(&encrypted).unwrap_err();
            assert_eq!(other.to_string(), "the data was encrypted for another key");
            *encrypted.last_mut().unwrap() ^= 1;
            assert_eq!(
                key.decrypt(&encrypted).unwrap_err().to_string(),
                "the encrypted data is incomplete or was changed"
            );
        }
    }
}
