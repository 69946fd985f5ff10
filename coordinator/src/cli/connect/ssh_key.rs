//! Gets a certificate with a registered SSH key.

use std::path::PathBuf;

use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_identity::files;
use liftlock_proto::v1::EnrollRequest;
use liftlock_trust::enrollment::{
    CertificateRequest, EnrollmentError, Identity, Trust, new_key, request_certificate,
};
use liftlock_trust::ssh;

use super::{ConnectOptions, LoadedIdentity, SSH_KEY, store};
use crate::cli::error::CliError;
use crate::cli::signing_key::SigningKey;

/// A certificate is renewed this many milliseconds before it expires, so that it lasts for an upgrade.
const RENEWAL_MS: u64 = 24 * 3_600_000;

impl ConnectOptions {
    /// The identity for this command. A key that is named logs in for this command alone, so that
    /// a job neither uses nor replaces somebody else's login. A stored key renews the stored login.
    pub(super) async fn current(&self) -> Result<LoadedIdentity, CliError> {
        if let Some(file) = &self.ssh_key {
            return self.certified(&SigningKey::read(file)?).await;
        }
        let (found, now_ms) = (self.find(), SystemClock.unix_ms());
        let ends_ms = found.as_ref().ok().and_then(|found| found.expires_at_ms().ok()).unwrap_or_default();
        let Some(file) = self.own_key_file().filter(|_| ends_ms < now_ms + RENEWAL_MS) else { return found };
        match async { self.log_in(&SigningKey::read(&file)?).await }.await {
            Err(_) if now_ms < ends_ms => found,
            renewed => renewed,
        }
    }

    /// These options without a named key, for a login that a token has just stored.
    pub(in crate::cli) fn stored(&self) -> Self {
        Self { ssh_key: None, ..self.clone() }
    }

    /// The file of the user's SSH key: the one that is named, or else the one that a login has stored.
    pub(in crate::cli) fn own_key_file(&self) -> Option<PathBuf> {
        let stored = || files::read(&self.folder().ok()?.join(SSH_KEY)).ok()?;
        self.ssh_key.clone().or_else(|| Some(stored()?.trim_end_matches('\n').into()))
    }

    /// The user's SSH key; `None` if the user has none, or if it cannot be read.
    pub(in crate::cli) fn own_key(&self) -> Option<SigningKey> {
        SigningKey::read(&self.own_key_file()?).ok()
    }

    /// Makes later commands use this SSH key.
    pub(in crate::cli) fn remember_key(&self, key: &SigningKey) -> Result<(), CliError> {
        files::make_folder(self.folder()?)?;
        let file = std::path::absolute(&key.file).unwrap_or_else(|_| key.file.clone());
        Ok(files::write(&self.folder()?.join(SSH_KEY), &format!("{}\n", file.display()))?)
    }

    /// Gets a new certificate, and stores it.
    pub(in crate::cli) async fn log_in(&self, key: &SigningKey) -> Result<LoadedIdentity, CliError> {
        let (folder, found) = (self.folder()?, self.certified(key).await?);
        store(folder, &found.identity, &found.coordinator)?;
        Ok(found)
    }

    async fn certified(&self, key: &SigningKey) -> Result<LoadedIdentity, CliError> {
        let earlier = self.find().ok();
        let coordinator = self.coordinator.as_ref().or(earlier.as_ref().map(|earlier| &earlier.coordinator));
        let coordinator = coordinator.ok_or(CliError::NoCoordinator)?.clone();
        let trust = match (&self.ca_sha256, &earlier) {
            (Some(hash), _) => Trust::CaSha256(hash.trim().to_ascii_lowercase()),
            (None, Some(earlier)) => Trust::CaPem(earlier.identity.ca_pem.clone()),
            (None, None) => {
                return Err(CliError::Usage(
                    "the coordinator's CA is unknown. Hint: Give --ca SHA256, as `liftlock token create \
                     --public-key` has printed it"
                        .to_owned(),
                ));
            }
        };
        // The key stays, so the folder's files fit together even if two commands log in at once.
        let key_pem = match earlier {
            Some(earlier) => earlier.identity.key_pem,
            None => new_key().map_err(EnrollmentError::Key)?,
        };
        let csr_der = CertificateRequest::for_key(&key_pem, "").map_err(EnrollmentError::Key)?.csr_der;
        let ssh_signature = key.sign(ssh::LOGIN, &ssh::login_statement(&csr_der)).await?;
        let request = EnrollRequest { csr_der, ssh_signature, ..EnrollRequest::default() };
        let answer =
            request_certificate(&coordinator, trust, request).await.map_err(|error| match error {
                EnrollmentError::Refused { status, .. } => {
                    CliError::NotPermitted(status.message().to_owned())
                }
                error => error.into(),
            })?;
        let identity = Identity { key_pem, certificate_pem: answer.certificate_pem, ca_pem: answer.ca_pem };
        Ok(LoadedIdentity { folder: self.folder().map_or_default(Into::into), identity, coordinator })
    }
}
