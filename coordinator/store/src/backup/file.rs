//! The format of a backup file: a JSON object, followed by its SHA-256 on a line of its own.

use std::collections::BTreeMap;
use std::path::Path;

use liftlock_identity::authority::KeyAndCertificate;
use liftlock_identity::files;
use liftlock_trust::encryption::{AGE_HEADER, SecretKey};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use super::BackupError;

/// The version of the backup format. Increase it whenever the format changes in a way that older
/// versions of Liftlock would misread.
const FORMAT: u32 = 1;

/// The first bytes of every backup.
const START: &[u8] = b"{\"liftlockBackup\":";

/// How many bytes are read from the start of a file to check whether it is a backup.
const PROBE_BYTES: u64 = 64;

/// The size of the checksum in the file, in bytes: 64 hexadecimal digits, plus one line break
/// before them and one after them.
const CHECKSUM: usize = 1 + 64 + 1;

/// Everything that a coordinator needs to continue on another machine. This type does not implement
/// `Debug`, because it contains the key of the CA.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// The version of the backup format. This field is the first one in the file.
    #[serde(rename = "liftlockBackup")]
    format: u32,
    /// The version of Liftlock that has made the backup.
    version: String,
    taken_at_ms: u64,
    ca_certificate_pem: String,
    ca_key_pem: String,
    /// The certificate and the key of the next CA, if the CA was being rotated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_ca_pem: Option<(String, String)>,
    /// The text of the coordinator's configuration file, if there was one.
    configuration: Option<String>,
    /// The records of the store by key. The values are JSON.
    records: BTreeMap<String, Box<RawValue>>,
}

/// The fields that all versions of Liftlock write into a backup.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    #[serde(rename = "liftlockBackup")]
    format: u32,
    version: String,
}

impl Backup {
    /// Makes a backup. All `records` must have been read at the same moment. `taken_at_ms` is that
    /// moment, in milliseconds since the Unix epoch. Fails if a record is not JSON.
    pub fn new(
        taken_at_ms: u64,
        ca: KeyAndCertificate,
        configuration: Option<String>,
        records: impl IntoIterator<Item = (String, Vec<u8>)>,
    ) -> Result<Self, serde_json::Error> {
        let json = |(key, value): (String, Vec<u8>)| serde_json::from_slice(&value).map(|value| (key, value));
        Ok(Self {
            format: FORMAT,
            version: liftlock_proto::VERSION.to_owned(),
            taken_at_ms,
            ca_certificate_pem: ca.certificate_pem,
            ca_key_pem: ca.key_pem,
            next_ca_pem: None,
            configuration,
            records: records.into_iter().map(json).collect::<Result<_, _>>()?,
        })
    }

    /// Adds the new CA of a CA rotation to the backup. `next` is `None` if no rotation is in
    /// progress.
    #[must_use]
    pub fn with_next_ca(self, next: Option<KeyAndCertificate>) -> Self {
        Self { next_ca_pem: next.map(|next| (next.certificate_pem, next.key_pem)), ..self }
    }

    /// The new CA, if the backup was made during a CA rotation.
    pub fn next_ca(&self) -> Option<KeyAndCertificate> {
        self.next_ca_pem
            .clone()
            .map(|(certificate_pem, key_pem)| KeyAndCertificate { key_pem, certificate_pem })
    }

    /// Returns the text of the backup file. The text ends with the checksum.
    pub fn to_text(&self) -> Result<String, serde_json::Error> {
        let mut text = serde_json::to_string(self)?;
        let checksum = checksum(text.as_bytes());
        text.push_str(&checksum);
        Ok(text)
    }

    /// Reads a backup and verifies its checksum. If `keys` is not empty, one of the keys must be
    /// able to decrypt the backup.
    pub fn read(path: &Path, keys: &[SecretKey]) -> Result<Self, BackupError> {
        let missing = || BackupError::Missing(path.to_owned());
        let whole = || files::first_bytes(path, u64::MAX)?.ok_or_else(missing);
        let undecrypted = |why: String| BackupError::Undecrypted { file: path.to_owned(), why };
        // Check the first bytes before reading the whole file. The file may not be a backup at all,
        // and may be huge.
        let start = files::first_bytes(path, PROBE_BYTES)?.ok_or_else(missing)?;
        let bytes = match (keys.first(), start.starts_with(AGE_HEADER), start.starts_with(START)) {
            (None, _, true) => whole()?,
            (Some(first), true, _) => {
                let encrypted = whole()?;
                let key = keys.iter().find(|key| key.reader(encrypted.as_slice()).is_ok()).unwrap_or(first);
                key.decrypt(&encrypted).map_err(|error| undecrypted(error.to_string()))?
            }
            (None, true, _) => {
                return Err(undecrypted(
                    "the file is encrypted and no key was given. Hint: Add --decrypt-with FILE".to_owned(),
                ));
            }
            (Some(_), _, true) => {
                return Err(undecrypted(
                    "the file is not encrypted. Hint: Leave out --decrypt-with".to_owned(),
                ));
            }
            (_, false, false) => Vec::new(),
        };
        if !bytes.starts_with(START) {
            return Err(BackupError::Foreign(path.to_owned()));
        }
        Self::parse(&bytes, path)
    }

    fn parse(bytes: &[u8], path: &Path) -> Result<Self, BackupError> {
        let damaged = || BackupError::Damaged(path.to_owned());
        let (content, found) = bytes.split_at(bytes.len().saturating_sub(CHECKSUM));
        if found != checksum(content).as_bytes() {
            return Err(damaged());
        }
        let Head { format, version } = serde_json::from_slice(content).map_err(|_| damaged())?;
        if format > FORMAT {
            return Err(BackupError::Newer { file: path.to_owned(), version });
        }
        serde_json::from_slice(content).map_err(|_| damaged())
    }

    /// The time at which the backup was made, in milliseconds since the Unix epoch.
    pub fn taken_at_ms(&self) -> u64 {
        self.taken_at_ms
    }

    /// The coordinator's CA: its private key and its certificate.
    pub fn ca(&self) -> KeyAndCertificate {
        KeyAndCertificate {
            key_pem: self.ca_key_pem.clone(),
            certificate_pem: self.ca_certificate_pem.clone(),
        }
    }

    /// The text of the coordinator's configuration file, if there was one.
    pub fn configuration(&self) -> Option<&str> {
        self.configuration.as_deref()
    }

    /// The records of the store by key. The values are JSON.
    pub fn records(&self) -> &BTreeMap<String, Box<RawValue>> {
        &self.records
    }
}

/// The checksum of `content` in hexadecimal digits, with a line break before and after it.
fn checksum(content: &[u8]) -> String {
    format!("\n{}\n", hex::encode(Sha256::digest(content)))
}

#[cfg(test)]
mod tests {
    use liftlock_testing::assert_fails;
    use proptest::prelude::*;

    use super::*;

    fn backup() -> Backup {
        let ca = KeyAndCertificate { key_pem: "key".to_owned(), certificate_pem: "certificate".to_owned() };
        let records = [("fence".to_owned(), b"{\"highest\":7}".to_vec())];
        Backup::new(5, ca, Some("names = [\"é\"]\n".to_owned()), records).unwrap()
    }

    fn parse(bytes: &[u8]) -> Result<Backup, BackupError> {
        Backup::parse(bytes, Path::new("/backup"))
    }

    #[test]
    fn reading_a_backup_returns_the_data_that_was_written() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("backup");
        files::write(&path, &backup().to_text().unwrap()).unwrap();
        let read = Backup::read(&path, &[]).unwrap();
        assert!(read.ca() == backup().ca());
        assert_eq!((read.taken_at_ms(), read.configuration()), (5, Some("names = [\"é\"]\n")));
        assert_eq!(read.records()["fence"].get(), "{\"highest\":7}");
    }

    #[test]
    fn file_that_is_not_a_backup_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("backup");
        assert_fails(Backup::read(&path, &[]), &["there is no file"]);
        for text in ["", "names = []\n"] {
            files::write(&path, text).unwrap();
            assert_fails(Backup::read(&path, &[]), &["is not a backup of a coordinator"]);
        }
        assert_fails(Backup::read(Path::new("/dev/zero"), &[]), &["/dev/zero is not a backup"]);
    }

    /// The error names the version of Liftlock that made the backup.
    #[test]
    fn backup_in_a_newer_format_is_refused() {
        let newer = "{\"liftlockBackup\":2,\"version\":\"9.1.0\",\"parts\":[]}";
        let text = format!("{newer}{}", checksum(newer.as_bytes()));
        assert_fails(parse(text.as_bytes()), &["the backup /backup was made by Liftlock 9.1.0"]);
    }

    proptest! {
        // Invariant: BACKUP-6
        #[test]
        fn truncated_or_changed_backup_is_refused(at in any::<prop::sample::Index>(), flip in 1..=255u8) {
            let whole = backup().to_text().unwrap().into_bytes();
            let at = at.index(whole.len());
            let mut changed = whole.clone();
            changed[at] ^= flip;
            for bytes in [&changed[..], &whole[..at]] {
                prop_assert!(matches!(parse(bytes), Err(BackupError::Damaged(_))));
            }
        }
    }
}
