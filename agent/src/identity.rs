//! The identity with which the agent connects to the coordinator: its key and certificate, the CA,
//! and the coordinator's address. The files are in `identity/` in the state folder.

use std::fmt;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::disk::Disk;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::name::{NameError, NodeName};
use liftlock_proto::text_file;
use liftlock_proto::v1::{EnrollRequest, EnrollResponse};
use liftlock_trust::enrollment::{self, CertificateRequest, EnrollmentError, Identity, Trust};
use liftlock_trust::join_token::{JoinToken, JoinTokenError};
use rcgen::{KeyPair, PublicKeyData};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

const KEY: &str = "key.pem";
const CA: &str = "ca.pem";
const COORDINATOR: &str = "coordinator";
/// The file with the agent's certificate. The agent writes it after the other files of its
/// identity. Until the certificate exists, the agent ignores those files.
const CERTIFICATE: &str = "cert.pem";
/// The file that holds the new key until the enrolment has finished.
const NEXT_KEY: &str = "next-key.pem";

/// The file that holds the new key during a certificate renewal. The agent first stores the new
/// certificate, and then renames this file to [`KEY`]. So at any moment, one of the two key files
/// matches the stored certificate.
const RENEWED_KEY: &str = "renewed-key.pem";

/// How long the agent may use one key, in milliseconds: 12 hours. The agent normally replaces its
/// key after half of the certificate's lifetime. But older coordinators issue 30-day certificates,
/// so without this limit the agent would use one key for 15 days.
const MAX_KEY_AGE_MS: u64 = 12 * 3600 * 1000;

/// Asks the coordinator for a certificate, on a connection without a client certificate.
#[async_trait]
pub trait Issuer: Send + Sync {
    /// Requests a certificate from the coordinator, as [`enrollment::request_certificate`] does.
    async fn request_certificate(
        &self,
        coordinator: &CoordinatorUrl,
        trust: Trust,
        request: EnrollRequest,
    ) -> Result<EnrollResponse, EnrollmentError>;
}

/// The folder that stores the agent's identity (key and certificate).
#[derive(Clone)]
pub struct IdentityStore {
    disk: Arc<dyn Disk>,
    folder: Utf8PathBuf,
}

/// A valid identity: the certificate belongs to the key and names a node.
#[derive(Debug, Clone)]
pub struct Enrolled {
    /// The certificates and the key for TLS.
    pub identity: Identity,
    /// The coordinator that issued the certificate.
    pub coordinator: CoordinatorUrl,
    /// The node name in the certificate.
    pub node: NodeName,
    /// The time at which the agent requests a new certificate, in milliseconds since the Unix
    /// epoch. This time is no later than the middle of the current certificate's lifetime.
    pub renew_at_ms: u64,
    /// The time at which the certificate expires, in milliseconds since the Unix epoch.
    pub ends_at_ms: u64,
}

impl Enrolled {
    /// Whether the agent's certificate was issued by the newest CA. That CA is last in the list of
    /// trusted CAs, and signs all new certificates.
    pub fn is_from_newest_ca(&self) -> bool {
        let own = CertificateDer::from_pem_slice(self.identity.certificate_pem.as_bytes()).ok();
        let newest = CertificateDer::pem_slice_iter(self.identity.ca_pem.as_bytes()).flatten().last();
        own.zip(newest).is_some_and(|(own, newest)| {
            match (X509Certificate::from_der(&own), X509Certificate::from_der(&newest)) {
                (Ok((_, own)), Ok((_, newest))) => own.issuer() == newest.subject(),
                _ => false,
            }
        })
    }
}

/// Why there is no usable identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The identity or the join token cannot be read or written. The text says what to do.
    #[error("{0}")]
    Files(String),
    /// The renewed certificate is invalid, or it is for another node or key.
    #[error("the agent refused the certificate that the coordinator sent. Cause: {0}")]
    Renewal(String),
    /// The enrolment failed.
    #[error(transparent)]
    Enrollment(#[from] EnrollmentError),
}

impl IdentityStore {
    /// A store that keeps its files in this folder.
    pub fn new(disk: Arc<dyn Disk>, folder: Utf8PathBuf) -> Self {
        Self { disk, folder }
    }

    /// Loads the identity. Returns `None` before the agent has enrolled.
    pub fn load(&self) -> Result<Option<Enrolled>, IdentityError> {
        let Some(certificate_pem) = self.read(CERTIFICATE)? else {
            return Ok(None);
        };
        let whole =
            |name: &str| self.read(name)?.ok_or_else(|| self.unusable(format!("the file {name} is missing")));
        let coordinator: CoordinatorUrl =
            whole(COORDINATOR)?.parse().map_err(|error| self.unusable(error))?;
        let identity = Identity { key_pem: whole(KEY)?, certificate_pem, ca_pem: whole(CA)? };
        self.with_its_key(identity, &coordinator)?.map(Some).map_err(|why| self.unusable(why))
    }

    /// Validates the agent's identity. If the certificate does not match the current key, tries the
    /// new key that an unfinished certificate renewal has left behind.
    fn with_its_key(
        &self,
        identity: Identity,
        coordinator: &CoordinatorUrl,
    ) -> Result<Result<Enrolled, String>, IdentityError> {
        let first = enrolled(identity.clone(), coordinator.clone());
        let renewed = if first.is_err() { self.read(RENEWED_KEY)? } else { None };
        Ok(renewed.map_or(first, |key_pem| enrolled(Identity { key_pem, ..identity }, coordinator.clone())))
    }

    /// Reads the join token from `token_file`, exchanges it for an identity, and stores the
    /// identity. Then removes `token_file`, because a token works only once.
    pub async fn enroll(
        &self,
        issuer: &dyn Issuer,
        coordinator: &CoordinatorUrl,
        node: &NodeName,
        token_file: &Utf8Path,
    ) -> Result<Enrolled, IdentityError> {
        let token = self.token(token_file, node)?;
        let key_pem = self.next_key(NEXT_KEY)?;
        let request =
            enrollment::token_request(&token, node.as_str(), &key_pem).map_err(EnrollmentError::Key)?;
        let request = EnrollRequest { replaces_expired: true, ..request };
        let trust = Trust::CaSha256(token.ca_sha256.clone());
        let response = issuer.request_certificate(coordinator, trust, request).await?;
        let identity = enrollment::pinned_identity(coordinator, &token, &key_pem, response)?;
        let enrolled = self.validate_and_store(identity, coordinator, node)?;
        for used in [token_file, &self.folder.join(NEXT_KEY), &self.folder.join(RENEWED_KEY)] {
            self.disk.remove(used).map_err(io_error("remove", used))?;
        }
        Ok(enrolled)
    }

    /// Returns the new key for an enrolment or a renewal. `name` is the key's file name. Reuses the
    /// key of an unfinished earlier attempt, if there is one. Otherwise creates a key and stores
    /// it. The key must be on disk before the agent requests a certificate.
    fn next_key(&self, name: &str) -> Result<String, IdentityError> {
        if let Some(key_pem) = self.read(name)?
            && KeyPair::from_pem(&key_pem).is_ok()
        {
            return Ok(key_pem);
        }
        let key_pem = enrollment::new_key().map_err(EnrollmentError::Key)?;
        self.disk.create_folder(&self.folder).map_err(io_error("create", &self.folder))?;
        self.write(name, &key_pem)?;
        Ok(key_pem)
    }

    /// Stores an identity if it is valid and belongs to this node.
    pub fn validate_and_store(
        &self,
        identity: Identity,
        coordinator: &CoordinatorUrl,
        node: &NodeName,
    ) -> Result<Enrolled, IdentityError> {
        let enrolled = enrolled(identity, coordinator.clone()).map_err(|why| self.unusable(why))?;
        if enrolled.node != *node {
            let why = format!("the certificate is for node {}, but this is node {node}", enrolled.node);
            return Err(self.unusable(why));
        }
        self.disk.create_folder(&self.folder).map_err(io_error("create", &self.folder))?;
        // Remove the old certificate first, so that the folder never has a new key together with
        // the old certificate.
        let certificate = self.folder.join(CERTIFICATE);
        self.disk.remove(&certificate).map_err(io_error("remove", &certificate))?;
        self.write(KEY, &enrolled.identity.key_pem)?;
        self.write(CA, &enrolled.identity.ca_pem)?;
        self.write(COORDINATOR, &format!("{coordinator}\n"))?;
        self.write(CERTIFICATE, &enrolled.identity.certificate_pem)?;
        Ok(enrolled)
    }

    /// Creates a certificate signing request (DER) to renew the certificate with a new key.
    pub fn renewal(&self, enrolled: &Enrolled) -> Result<Vec<u8>, IdentityError> {
        self.finish_renewal(enrolled)?;
        self.request(&self.next_key(RENEWED_KEY)?, &enrolled.node)
    }

    fn request(&self, key_pem: &str, node: &NodeName) -> Result<Vec<u8>, IdentityError> {
        Ok(CertificateRequest::for_key(key_pem, node.as_str()).map_err(|error| self.unusable(error))?.csr_der)
    }

    /// Stores a renewed certificate, and switches to the private key that matches this certificate.
    pub fn renew(&self, old: &Enrolled, certificate_pem: String) -> Result<Enrolled, IdentityError> {
        let identity = Identity { certificate_pem, ..old.identity.clone() };
        let new = self.with_its_key(identity, &old.coordinator)?.map_err(IdentityError::Renewal)?;
        if new.node != old.node {
            return Err(IdentityError::Renewal(format!(
                "the certificate is for node {}, but this is node {}",
                new.node, old.node
            )));
        }
        self.write(CERTIFICATE, &new.identity.certificate_pem)?;
        self.finish_renewal(&new)?;
        Ok(new)
    }

    /// Completes a certificate renewal. If the stored certificate matches the new key, renames the
    /// key file from [`RENEWED_KEY`] to [`KEY`].
    fn finish_renewal(&self, enrolled: &Enrolled) -> Result<(), IdentityError> {
        if self.read(RENEWED_KEY)?.as_ref() != Some(&enrolled.identity.key_pem) {
            return Ok(());
        }
        let (renewed, key) = (self.folder.join(RENEWED_KEY), self.folder.join(KEY));
        self.disk.rename(&renewed, &key).map_err(io_error("write", &key))
    }

    /// Stores `ca_pem` as the CAs that the agent trusts. Writes nothing if the CAs have not
    /// changed.
    pub fn trust(&self, old: &Enrolled, ca_pem: String) -> Result<Enrolled, IdentityError> {
        if ca_pem != old.identity.ca_pem {
            if CertificateDer::from_pem_slice(ca_pem.as_bytes()).is_err() {
                return Err(IdentityError::Renewal("the CA certificate cannot be parsed".to_owned()));
            }
            self.write(CA, &ca_pem)?;
        }
        Ok(Enrolled { identity: Identity { ca_pem, ..old.identity.clone() }, ..old.clone() })
    }

    /// Gets a new certificate after the agent's certificate has expired.
    ///
    /// The request must use the key of the last certificate that the coordinator issued to this
    /// agent. That is usually the current key. But an unfinished renewal may have produced a
    /// certificate that never reached the agent. So if the current key is refused, this function
    /// tries that renewal's key.
    pub async fn replace_expired(
        &self,
        issuer: &dyn Issuer,
        old: &Enrolled,
    ) -> Result<Enrolled, IdentityError> {
        let ask = async |key_pem: &str| {
            let request = EnrollRequest {
                subject: old.node.to_string(),
                csr_der: self.request(key_pem, &old.node)?,
                replaces_expired: true,
                expired_certificate_pem: old.identity.certificate_pem.clone(),
                ..EnrollRequest::default()
            };
            let trust = Trust::CaPem(old.identity.ca_pem.clone());
            Ok::<_, IdentityError>(issuer.request_certificate(&old.coordinator, trust, request).await?)
        };
        let response = match (ask(&old.identity.key_pem).await, self.read(RENEWED_KEY)?) {
            (Err(IdentityError::Enrollment(EnrollmentError::Refused { .. })), Some(renewed)) => {
                ask(&renewed).await
            }
            (response, _) => response,
        }?;
        let new = self.renew(&self.trust(old, response.ca_pem)?, response.certificate_pem)?;
        // The new certificate still uses the old key. Set `renew_at_ms` to 0, so that the agent
        // renews the certificate with a new key as soon as it is connected.
        Ok(Enrolled { renew_at_ms: 0, ..new })
    }

    fn token(&self, path: &Utf8Path, node: &NodeName) -> Result<JoinToken, IdentityError> {
        let bytes = self.disk.read(path).map_err(io_error("read", path))?.ok_or_else(|| {
            IdentityError::Files(format!(
                "there is no join token at {path}. Hint: Create one with `liftlock token create --node \
                 {node}` on the coordinator's machine. Then write the token to this file"
            ))
        })?;
        let token = text_file::decode(&bytes).map_err(|_| JoinTokenError).and_then(|text| text.parse());
        token.map_err(|error| {
            IdentityError::Files(format!("cannot use the content of {path}. Cause: {error}"))
        })
    }

    fn read(&self, name: &str) -> Result<Option<String>, IdentityError> {
        let path = self.folder.join(name);
        let bytes = self.disk.read(&path).map_err(io_error("read", &path))?;
        let text = bytes.map(String::from_utf8).transpose();
        text.map_err(|_| self.unusable(format!("the file {name} is not UTF-8 text")))
    }

    fn write(&self, name: &str, content: &str) -> Result<(), IdentityError> {
        let path = self.folder.join(name);
        self.disk.replace(&path, content.as_bytes()).map_err(io_error("write", &path))
    }

    fn unusable(&self, why: impl fmt::Display) -> IdentityError {
        IdentityError::Files(format!(
            "the agent cannot use its certificate and key in {}. Cause: {why}. Hint: Enrol this node again. \
             To do so, run `liftlock token create --nodes NAME` on the coordinator's machine. Then run the \
             printed command on this node",
            self.folder
        ))
    }
}

fn io_error(doing: &str, path: &Utf8Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |error| IdentityError::Files(format!("cannot {doing} {path}. Cause: {error}"))
}

/// Reads the certificate and checks that it belongs to the key.
fn enrolled(identity: Identity, coordinator: CoordinatorUrl) -> Result<Enrolled, String> {
    let unread = |error: &dyn fmt::Display| format!("the certificate cannot be parsed. Cause: {error}");
    // The parser's error can quote a line of the key.
    let key = KeyPair::from_pem(&identity.key_pem)
        .map_err(|_| "the private key is damaged or has an unsupported format")?;
    let der = CertificateDer::from_pem_slice(identity.certificate_pem.as_bytes())
        .map_err(|error| unread(&error))?;
    let (_, certificate) = X509Certificate::from_der(&der).map_err(|error| unread(&error))?;
    if certificate.public_key().raw != key.subject_public_key_info() {
        return Err("the certificate does not match the private key".to_owned());
    }
    let name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let node = name.unwrap_or_default().parse();
    let node = node.map_err(|error: NameError| {
        format!("the certificate's common name {:?} is not a valid node name", error.text)
    })?;
    let ms = |seconds: i64| u64::try_from(seconds).unwrap_or(0).saturating_mul(1000);
    let begins_at_ms = ms(certificate.validity().not_before.timestamp());
    let ends_at_ms = ms(certificate.validity().not_after.timestamp());
    let renew_at_ms = begins_at_ms.midpoint(ends_at_ms).min(begins_at_ms.saturating_add(MAX_KEY_AGE_MS));
    Ok(Enrolled { identity, coordinator, node, renew_at_ms, ends_at_ms })
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use liftlock_model::memory_disk::MemoryDisk;
    use rcgen::{CertificateParams, DnType};

    use super::*;
    use crate::session::TlsTransport;

    const HOUR: u64 = 3600;

    fn certificate(key: &KeyPair, name: &str, from_hour: u64, to_hour: u64) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        let at = |hour| (SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(hour * HOUR)).into();
        (params.not_before, params.not_after) = (at(from_hour), at(to_hour));
        params.self_signed(key).unwrap().pem()
    }

    fn identity(name: &str) -> (KeyPair, Identity) {
        let key = KeyPair::generate().unwrap();
        let (key_pem, certificate_pem) = (key.serialize_pem(), certificate(&key, name, 100, 300));
        (key, Identity { key_pem, certificate_pem, ca_pem: "the CA".to_owned() })
    }

    fn stored() -> (MemoryDisk, IdentityStore, KeyPair, Enrolled) {
        let disk = MemoryDisk::default();
        let store = IdentityStore::new(Arc::new(disk.clone()), "/identity".into());
        let (key, identity) = identity("cp1");
        let coordinator = "https://10.0.0.5:7443".parse().unwrap();
        let enrolled = store.validate_and_store(identity, &coordinator, &"cp1".parse().unwrap()).unwrap();
        (disk, store, key, enrolled)
    }

    #[test]
    fn loaded_agent_certificate_has_a_renewal_time_and_an_expiry_time() {
        let (_, store, _, enrolled) = stored();
        let loaded = store.load().unwrap().unwrap();
        assert_eq!((loaded.identity, loaded.node), (enrolled.identity, "cp1".parse().unwrap()));
        assert_eq!((loaded.renew_at_ms, loaded.ends_at_ms), (112 * HOUR * 1000, 300 * HOUR * 1000));
    }

    #[test]
    fn agent_identity_without_a_certificate_counts_as_missing() {
        let (disk, store, ..) = stored();
        disk.remove("/identity/cert.pem".into()).unwrap();
        assert!(store.load().unwrap().is_none());
    }

    #[test]
    fn agent_refuses_a_certificate_that_does_not_match_its_private_key() {
        let (disk, store, ..) = stored();
        let (_, other) = identity("cp1");
        disk.put("/identity/cert.pem".into(), other.certificate_pem.as_bytes());
        let error = store.load().unwrap_err().to_string();
        assert!(error.contains("does not match the private key"), "{error}");
    }

    fn renewed_key(disk: &MemoryDisk) -> KeyPair {
        let pem = disk.read("/identity/renewed-key.pem".into()).unwrap().unwrap();
        KeyPair::from_pem(str::from_utf8(&pem).unwrap()).unwrap()
    }

    // Invariant: ACCESS-10
    #[test]
    fn agent_switches_to_its_new_key_only_if_the_renewed_certificate_is_valid() {
        let (disk, store, _, old) = stored();
        store.renewal(&old).unwrap();
        let key = renewed_key(&disk);
        let refused = |pem: String| matches!(store.renew(&old, pem), Err(IdentityError::Renewal(_)));
        assert!(refused(certificate(&key, "cp2", 200, 224)));
        assert!(refused(certificate(&KeyPair::generate().unwrap(), "cp1", 200, 224)));
        assert!(refused("nonsense".to_owned()));
        let new = store.renew(&old, certificate(&key, "cp1", 200, 224)).unwrap();
        assert_eq!(new.identity.key_pem, key.serialize_pem());
        assert_eq!(store.load().unwrap().unwrap().identity, new.identity);
        assert_eq!(disk.read("/identity/key.pem".into()).unwrap().unwrap(), key.serialize_pem().as_bytes());
    }

    #[test]
    fn agent_identity_survives_a_power_cut_during_a_certificate_renewal() {
        let (disk, store, _, old) = stored();
        store.renewal(&old).unwrap();
        let key = renewed_key(&disk);
        disk.put("/identity/cert.pem".into(), certificate(&key, "cp1", 200, 224).as_bytes());
        let loaded = store.load().unwrap().unwrap();
        assert_eq!(loaded.identity.key_pem, key.serialize_pem());
        store.renewal(&loaded).unwrap();
        assert_ne!(renewed_key(&disk).serialize_pem(), key.serialize_pem());
        assert_eq!(store.load().unwrap().unwrap().identity, loaded.identity);
    }

    #[test]
    fn retried_enrolment_uses_the_same_key() {
        let (disk, store, _, _) = stored();
        let first = store.next_key(NEXT_KEY).unwrap();
        let restarted = IdentityStore::new(Arc::new(disk.clone()), store.folder.clone());
        assert_eq!(restarted.next_key(NEXT_KEY).unwrap(), first);
        disk.limit(Some(0));
        let full = IdentityStore::new(Arc::new(disk), "/elsewhere".into()).next_key(NEXT_KEY);
        assert!(full.is_err(), "the token would be spent on a key that is not on the disk");
    }

    #[test]
    fn certificate_renewal_request_contains_a_new_key_and_the_node_name() {
        let (disk, store, _, enrolled) = stored();
        let request = store.renewal(&enrolled).unwrap();
        let key = renewed_key(&disk);
        let request = rcgen::CertificateSigningRequestParams::from_der(&request.into()).unwrap();
        assert_eq!(request.public_key.subject_public_key_info(), key.subject_public_key_info());
        assert_eq!(
            request.params.distinguished_name.get(&DnType::CommonName),
            Some(&rcgen::DnValue::Utf8String("cp1".to_owned()))
        );
    }

    #[tokio::test]
    async fn join_token_errors_give_advice_and_do_not_reveal_the_token() {
        let (disk, store, _, enrolled) = stored();
        let path = Utf8Path::new("/etc/liftlock/join-token");
        let missing = store
            .enroll(&TlsTransport, &enrolled.coordinator, &enrolled.node, path)
            .await
            .unwrap_err()
            .to_string();
        assert!(missing.contains("liftlock token create --node cp1"), "{missing}");
        disk.put(path, b"liftlock1.not-a-token");
        let wrong = store
            .enroll(&TlsTransport, &enrolled.coordinator, &enrolled.node, path)
            .await
            .unwrap_err()
            .to_string();
        assert!(wrong.contains(path.as_str()) && !wrong.contains("not-a-token"), "{wrong}");
        assert!(disk.read(path).unwrap().is_some(), "a token that was not used was removed");
    }
}
