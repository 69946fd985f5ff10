//! The coordinator's CA. It is created at the first start and signs all certificates that the
//! coordinator accepts.

use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use liftlock_trust::pinned::certificate_sha256;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

use super::files::{self, FileError};
use super::rotation;
use super::scope::Scope;
use super::subject::{Role, Subject};
use crate::clock::Clock;

const DAY: i64 = 24 * 3600;
/// The lifetime of an agent's certificate, in seconds. The agent renews it after half of this time.
pub const AGENT_LIFE: i64 = DAY;
/// The lifetime of an operator's or viewer's certificate, in seconds. After the certificate
/// expires, its owner needs a new join token.
pub const USER_LIFE: i64 = 7 * DAY;
/// The lifetime, in seconds, that earlier Liftlock releases gave every client certificate. Agents
/// of those releases still get it, because they cannot replace an expired certificate.
pub const OLD_LIFE: i64 = 30 * DAY;
/// The lifetime of the coordinator's own certificates, in seconds. At startup, the coordinator
/// renews a certificate if half of this time has passed. A shorter lifetime would not be safer:
/// anyone who can steal the keys of these certificates can also steal the CA's key.
const OWN_LIFE: i64 = 5 * 365 * DAY;
const CA_LIFE: i64 = 20 * 365 * DAY;
/// The coordinator's own certificates are backdated by this many seconds, because the clock of a
/// node can be behind.
const CLOCK_SKEW: i64 = 3600;

/// The reason why a certificate cannot be created or used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The CA's key or certificate is missing or damaged.
    #[error(
        "the CA in {} is damaged. Cause: {why}. Hint: Restore a backup with `liftlock restore FILE \
         --replace`. Hint: To start with a new CA and an empty database instead, rename the coordinator's \
         state folder. Every agent must then enrol again", path.display()
    )]
    Damaged {
        /// The CA's folder.
        path: PathBuf,
        /// A description of the damage to the CA.
        why: String,
    },
    /// The certificate request is invalid, or is not signed with the key that it contains.
    #[error(
        "the certificate request is not valid. Cause: {0}. Note: The request must be in PKCS#10 format and \
         have a valid signature"
    )]
    Request(String),
    /// A name given for the coordinator is invalid: it must be a DNS name or an IP address.
    #[error(
        "\"{0}\" is neither a DNS name nor an IP address. Hint: Correct it in --name, or under `names` in \
         coordinator.toml. Agents must be able to reach the coordinator at this name"
    )]
    Name(String),
    /// The certificate could not be created.
    #[error("the coordinator cannot create a certificate. Cause: {}", signing_failure(.0))]
    Signing(#[from] rcgen::Error),
    /// The operating system returned no random numbers.
    #[error("the operating system of the coordinator's machine could not provide random numbers. Cause: {0}")]
    Random(getrandom::Error),
    /// The time on the coordinator's clock cannot be represented in an X.509 certificate.
    #[error("the clock of the coordinator's machine is wrong. Hint: Correct the clock, then try again")]
    Clock,
}

/// A private key and its certificate, both PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyAndCertificate {
    /// The private key, as PKCS#8.
    pub key_pem: String,
    /// The X.509 certificate for the key in `key_pem`.
    pub certificate_pem: String,
}

impl KeyAndCertificate {
    /// SHA-256 of the certificate's DER form, lower-case hexadecimal. `None` if the certificate is
    /// damaged.
    pub fn fingerprint(&self) -> Option<String> {
        fingerprint_of(&self.certificate_pem)
    }
}

/// Describes why a certificate could not be created. The text of `RingUnspecified` explains nothing.
fn signing_failure(error: &rcgen::Error) -> String {
    match error {
        rcgen::Error::RingUnspecified => {
            "the cryptography library could not generate a key or a signature, and gave no reason".to_owned()
        }
        other => other.to_string(),
    }
}

/// The files of a CA in its folder: the certificate and the key.
fn ca_files(folder: &Path) -> (PathBuf, PathBuf) {
    (folder.join("ca.pem"), folder.join("ca-key.pem"))
}

/// Reads the key and the certificate of a CA. `None` if one of them is missing.
pub fn read_ca(folder: &Path) -> Result<Option<KeyAndCertificate>, FileError> {
    let (certificate, key) = ca_files(folder);
    let (key, certificate) = (files::read(&key)?, files::read(&certificate)?);
    Ok(key.zip(certificate).map(|(key_pem, certificate_pem)| KeyAndCertificate { key_pem, certificate_pem }))
}

/// The [fingerprint](KeyAndCertificate::fingerprint) of the CA in `folder`. It can be read even if
/// the CA's key is damaged. `None` if the certificate is missing or damaged.
pub fn ca_fingerprint(folder: &Path) -> Result<Option<String>, FileError> {
    Ok(files::read(&ca_files(folder).0)?.as_deref().and_then(fingerprint_of))
}

fn fingerprint_of(certificate_pem: &str) -> Option<String> {
    CertificateDer::from_pem_slice(certificate_pem.as_bytes()).ok().map(|der| certificate_sha256(&der))
}

/// Writes a CA into an existing folder. Writes the key last, because the CA counts as present only
/// if its key exists.
pub fn write_ca(folder: &Path, ca: &KeyAndCertificate) -> Result<(), FileError> {
    let (certificate, key) = ca_files(folder);
    files::write(&certificate, &ca.certificate_pem)?;
    files::write(&key, &ca.key_pem)
}

/// Removes the files of a CA. Succeeds if there are none.
pub fn remove_ca(folder: &Path) -> Result<(), FileError> {
    let (certificate, key) = ca_files(folder);
    files::remove(&key)?;
    files::remove(&certificate)
}

/// A certificate request whose signature is valid. The CA uses only the public key of the request.
pub struct CheckedRequest {
    key: rcgen::PublicKey,
    /// SHA-256 of the public key, lower-case hexadecimal.
    pub key_sha256: String,
}

/// The coordinator's CA: its private key and its certificate.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
    fingerprint: String,
    /// During a [`rotation`], the CA that replaces this one.
    next: Option<Box<Authority>>,
}

impl Authority {
    /// Opens or creates the CA in `folder`. During a CA rotation, also opens the next CA. Once an
    /// operator has finished the rotation, the next CA replaces the current one.
    pub fn open(folder: &Path, clock: &dyn Clock) -> Result<Self, IdentityError> {
        rotation::complete(folder)?;
        let next = rotation::next_ca(folder)?.map(|_| Self::open_one(&rotation::next_folder(folder), clock));
        Ok(Self { next: next.transpose()?.map(Box::new), ..Self::open_one(folder, clock)? })
    }

    pub(super) fn open_one(folder: &Path, clock: &dyn Clock) -> Result<Self, IdentityError> {
        let damaged = |why: &str| IdentityError::Damaged { path: folder.to_owned(), why: why.to_owned() };
        let (certificate_path, key_path) = ca_files(folder);
        files::make_folder(folder)?;
        let (key_pem, certificate_pem) = match (files::read(&key_path)?, files::read(&certificate_path)?) {
            (Some(key), Some(certificate)) => (key, certificate),
            (Some(_), None) => return Err(damaged("ca.pem is missing")),
            (None, _) => {
                let made = make_ca(now_s(clock))?;
                write_ca(folder, &made)?;
                (made.key_pem, made.certificate_pem)
            }
        };
        let key = KeyPair::from_pem(&key_pem).map_err(|_| damaged("ca-key.pem holds no key"))?;
        let der = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
            .map_err(|_| damaged("ca.pem holds no certificate"))?;
        let (_, parsed) =
            X509Certificate::from_der(&der).map_err(|_| damaged("ca.pem holds no certificate"))?;
        if parsed.public_key().raw != key.subject_public_key_info() {
            return Err(damaged("the key in ca-key.pem does not belong to the certificate in ca.pem"));
        }
        let fingerprint = certificate_sha256(&der);
        let issuer = Issuer::from_ca_cert_der(&der, key).map_err(|error| damaged(&error.to_string()))?;
        Ok(Self { issuer, certificate_pem, fingerprint, next: None })
    }

    /// Fails if the folder does not contain the CA's key. Call this if the coordinator has created
    /// a CA in the past. The coordinator must not replace a lost CA with a new one, because agents
    /// and operators would not trust the new CA.
    pub fn require(folder: &Path) -> Result<(), IdentityError> {
        if files::read(&folder.join("ca-key.pem"))?.is_some() {
            return Ok(());
        }
        Err(IdentityError::Damaged { path: folder.to_owned(), why: "ca-key.pem is missing".to_owned() })
    }

    /// The CA's certificate, PEM.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// SHA-256 of the CA certificate's DER form, lower-case hexadecimal.
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Returns the CA that signs the certificates of clients. During a rotation this is the next
    /// CA. Otherwise it is `self`.
    pub fn signer(&self) -> &Self {
        self.next.as_deref().unwrap_or(self)
    }

    /// Whether a rotation of the CA has started and is not complete.
    pub fn is_rotating(&self) -> bool {
        self.next.is_some()
    }

    /// The CA certificates that all clients must trust, in PEM format. The certificate of the
    /// current CA comes first. During a rotation, the certificate of the next CA follows.
    pub fn trusted_pem(&self) -> String {
        [self.certificate_pem(), self.next.as_ref().map_or("", |next| next.certificate_pem())].concat()
    }

    /// Returns whether the certificate was signed by this CA or, during a rotation, by the next CA.
    /// Does not check whether the certificate has expired.
    pub fn has_issued(&self, certificate_pem: &str) -> bool {
        let Ok(der) = CertificateDer::from_pem_slice(certificate_pem.as_bytes()) else { return false };
        X509Certificate::from_der(&der).is_ok_and(|(_, certificate)| {
            [self, self.signer()].iter().any(|ca| has_signed(ca.issuer.key(), &certificate))
        })
    }

    /// Signs a client certificate. `validity_s` gives the start and the end of its validity, in
    /// seconds since the Unix epoch. Only the public key is taken from the request; the coordinator
    /// sets the subject and the scope.
    pub fn sign(
        &self,
        request: &CheckedRequest,
        subject: &Subject,
        scope: &Scope,
        validity_s: Range<i64>,
    ) -> Result<String, IdentityError> {
        let mut params = params(subject, validity_s.start, validity_s.end)?;
        if *scope != Scope::Unset {
            params.distinguished_name.push(DnType::OrganizationalUnitName, scope.to_string());
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&request.key, &self.signer().issuer)?;
        Ok(certificate.pem())
    }

    /// Returns the coordinator's server certificate, which is stored in `folder`. Creates a new
    /// certificate if `names` have changed or half of the stored certificate's lifetime is over.
    pub fn server(
        &self,
        folder: &Path,
        names: &[String],
        clock: &dyn Clock,
    ) -> Result<KeyAndCertificate, IdentityError> {
        let subject = Subject { kind: Role::Coordinator, name: "liftlock".to_owned() };
        let names: Vec<SanType> =
            names.iter().map(|name| alternative_name(name)).collect::<Result<_, _>>()?;
        self.load_or_issue(folder, &subject, &names, ExtendedKeyUsagePurpose::ServerAuth, clock)
    }

    /// Writes an operator's certificate to `folder`. Users on the coordinator's machine who can
    /// read the folder can act as an operator.
    pub fn local_operator(&self, folder: &Path, clock: &dyn Clock) -> Result<(), IdentityError> {
        let subject = Subject { kind: Role::Operator, name: "local".to_owned() };
        self.signer().load_or_issue(folder, &subject, &[], ExtendedKeyUsagePurpose::ClientAuth, clock)?;
        Ok(files::write(&folder.join("ca.pem"), &self.trusted_pem())?)
    }

    fn load_or_issue(
        &self,
        folder: &Path,
        subject: &Subject,
        names: &[SanType],
        usage: ExtendedKeyUsagePurpose,
        clock: &dyn Clock,
    ) -> Result<KeyAndCertificate, IdentityError> {
        files::make_folder(folder)?;
        let (certificate_path, key_path) = (folder.join("cert.pem"), folder.join("key.pem"));
        let now = now_s(clock);
        if let (Some(key_pem), Some(certificate_pem)) =
            (files::read(&key_path)?, files::read(&certificate_path)?)
        {
            let found = KeyAndCertificate { key_pem, certificate_pem };
            if self.still_good(&found, names, now) == Some(true) {
                return Ok(found);
            }
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = params(subject, now - CLOCK_SKEW, now + OWN_LIFE)?;
        params.subject_alt_names = names.to_vec();
        params.extended_key_usages = vec![usage];
        let certificate_pem = params.signed_by(&key, &self.issuer)?.pem();
        let made = KeyAndCertificate { key_pem: key.serialize_pem(), certificate_pem };
        files::write(&key_path, &made.key_pem)?;
        files::write(&certificate_path, &made.certificate_pem)?;
        Ok(made)
    }

    /// Returns whether a stored certificate can still be used, or `None` if it is damaged. A usable
    /// certificate is signed by this CA, matches its key and has exactly these names. It must also
    /// be in the first half of its lifetime.
    fn still_good(&self, found: &KeyAndCertificate, names: &[SanType], now: i64) -> Option<bool> {
        let key = KeyPair::from_pem(&found.key_pem).ok()?;
        let der = CertificateDer::from_pem_slice(found.certificate_pem.as_bytes()).ok()?;
        let (_, certificate) = X509Certificate::from_der(&der).ok()?;
        let validity = certificate.validity();
        let (from, to) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        Some(
            certificate.public_key().raw == key.subject_public_key_info()
                && has_signed(self.issuer.key(), &certificate)
                && from <= now
                && now < from + (to - from) / 2
                && alternative_names(&certificate).as_deref() == Some(names),
        )
    }
}

impl CheckedRequest {
    /// Reads a PKCS#10 request in DER form. Checks that it is signed with the key that it contains.
    pub fn parse(der: &[u8]) -> Result<Self, IdentityError> {
        let request = CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(der))
            .map_err(|error| IdentityError::Request(error.to_string()))?;
        let key_sha256 = hex::encode(Sha256::digest(request.public_key.subject_public_key_info()));
        Ok(Self { key: request.public_key, key_sha256 })
    }
}

fn has_signed(key: &KeyPair, certificate: &X509Certificate<'_>) -> bool {
    let spki = key.subject_public_key_info();
    x509_parser::x509::SubjectPublicKeyInfo::from_der(&spki)
        .is_ok_and(|(_, key)| certificate.verify_signature(Some(&key)).is_ok())
}

pub(super) fn make_ca(now: i64) -> Result<KeyAndCertificate, IdentityError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    // Give each CA a unique name. A certificate from another coordinator then fails with an error
    // about an unknown CA.
    let key_id = hex::encode(Sha256::digest(key.subject_public_key_info()));
    let name = format!("liftlock CA {}", key_id.get(..8).unwrap_or_default());
    let subject = Subject { kind: Role::Coordinator, name };
    let mut params = params(&subject, now - CLOCK_SKEW, now + CA_LIFE)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = false;
    let certificate_pem = params.self_signed(&key)?.pem();
    Ok(KeyAndCertificate { key_pem: key.serialize_pem(), certificate_pem })
}

fn params(subject: &Subject, from_s: i64, to_s: i64) -> Result<CertificateParams, IdentityError> {
    let time = |seconds| {
        ASN1Time::from_timestamp(seconds).map(|time| time.to_datetime()).map_err(|_| IdentityError::Clock)
    };
    let mut serial = [0; 16];
    getrandom::fill(&mut serial).map_err(IdentityError::Random)?;
    // Clear the first bit, because it is the sign of a DER integer. The serial number then has 127
    // random bits.
    serial[0] &= 0x7f;
    let mut params = CertificateParams::default();
    params.not_before = time(from_s)?;
    params.not_after = time(to_s)?;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, subject.kind.organisation());
    params.distinguished_name.push(DnType::CommonName, subject.name.as_str());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn alternative_name(name: &str) -> Result<SanType, IdentityError> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let plain = name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_'));
    let refused = || IdentityError::Name(name.to_owned());
    if name.is_empty() || !plain {
        return Err(refused());
    }
    name.try_into().map(SanType::DnsName).map_err(|_| refused())
}

fn alternative_names(certificate: &X509Certificate<'_>) -> Option<Vec<SanType>> {
    let Some(extension) = certificate.subject_alternative_name().ok()? else { return Some(Vec::new()) };
    extension
        .value
        .general_names
        .iter()
        .map(|name| match name {
            GeneralName::DNSName(name) => (*name).try_into().ok().map(SanType::DnsName),
            GeneralName::IPAddress(bytes) => {
                let address = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let address = address.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                address.ok().map(SanType::IpAddress)
            }
            _ => None,
        })
        .collect()
}

/// The current time in seconds since the Unix epoch.
pub fn now_s(clock: &dyn Clock) -> i64 {
    i64::try_from(clock.unix_ms() / 1000).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use liftlock_trust::enrollment::CertificateRequest;

    use super::*;
    use crate::subject::Peer;

    /// A clock that always shows this time, in seconds since the Unix epoch.
    struct At(i64);

    impl Clock for At {
        fn unix_ms(&self) -> u64 {
            u64::try_from(self.0).unwrap() * 1000
        }
    }

    const NOW: At = At(1_700_000_000);

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn der(pem: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
    }

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn ca_is_created_once_and_only_its_owner_can_read_the_key() {
        let folder = tempfile::tempdir().unwrap();
        let ca = folder.path().join("ca");
        let first = Authority::open(&ca, &NOW).unwrap();
        let second = Authority::open(&ca, &NOW).unwrap();
        assert_eq!(first.certificate_pem(), second.certificate_pem());
        assert_eq!(first.fingerprint(), certificate_sha256(&der(first.certificate_pem())));
        assert_eq!((mode(&ca), mode(&ca.join("ca-key.pem"))), (0o700, 0o600));
    }

    #[test]
    fn coordinator_finishes_creating_an_incomplete_ca() {
        let folder = tempfile::tempdir().unwrap();
        files::write(&folder.path().join("ca.pem"), "half a certi").unwrap();
        Authority::open(folder.path(), &NOW).unwrap();
        Authority::open(folder.path(), &NOW).unwrap();
    }

    #[test]
    fn missing_key_of_an_existing_ca_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        Authority::open(folder.path(), &NOW).unwrap();
        Authority::require(folder.path()).unwrap();
        fs::remove_file(folder.path().join("ca-key.pem")).unwrap();
        let refused = Authority::require(folder.path()).unwrap_err().to_string();
        assert!(refused.contains("ca-key.pem is missing"), "{refused}");
    }

    #[test]
    fn ca_is_refused_if_its_files_are_damaged_or_incomplete() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        Authority::open(one.path(), &NOW).unwrap();
        Authority::open(other.path(), &NOW).unwrap();
        let refused = || match Authority::open(one.path(), &NOW) {
            Err(IdentityError::Damaged { why, .. }) => why,
            _ => panic!("it was not refused"),
        };
        let certificate = one.path().join("ca.pem");
        let foreign = files::read(&other.path().join("ca.pem")).unwrap().unwrap();
        files::write(&certificate, &foreign).unwrap();
        assert_eq!(refused(), "the key in ca-key.pem does not belong to the certificate in ca.pem");
        files::write(&certificate, "").unwrap();
        assert_eq!(refused(), "ca.pem holds no certificate");
        std::fs::remove_file(&certificate).unwrap();
        assert_eq!(refused(), "ca.pem is missing");
        assert!(!certificate.exists());
    }

    /// The server certificate is replaced after half of its lifetime, or earlier if the
    /// coordinator's names change.
    #[test]
    fn server_certificate_is_reused_for_half_of_its_lifetime() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(&folder.path().join("ca"), &NOW).unwrap();
        let server = |names: &[String], clock: &At| {
            let made = authority.server(&folder.path().join("server"), names, clock).unwrap();
            made.certificate_pem
        };
        let two = names(&["lift.example", "10.0.0.5", "::1"]);
        let first = server(&two, &NOW);
        assert_eq!(server(&two, &At(NOW.0 + OWN_LIFE / 2 - 2 * CLOCK_SKEW)), first);
        let later = server(&two, &At(NOW.0 + OWN_LIFE / 2 + CLOCK_SKEW));
        assert_ne!(later, first);
        assert_ne!(server(&names(&["lift.example"]), &At(NOW.0 + OWN_LIFE / 2 + CLOCK_SKEW)), later);
    }

    #[test]
    fn server_certificate_is_replaced_if_another_ca_issued_it() {
        let folder = tempfile::tempdir().unwrap();
        let server = folder.path().join("server");
        let wanted = names(&["lift.example"]);
        let old = Authority::open(&folder.path().join("old"), &NOW).unwrap();
        let new = Authority::open(&folder.path().join("new"), &NOW).unwrap();
        let before = old.server(&server, &wanted, &NOW).unwrap().certificate_pem;
        assert_ne!(new.server(&server, &wanted, &NOW).unwrap().certificate_pem, before);
    }

    #[test]
    fn invalid_server_names_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(&folder.path().join("ca"), &NOW).unwrap();
        for name in ["", "two words", "a/b", "https://lift.example"] {
            let made = authority.server(folder.path(), &names(&[name]), &NOW);
            assert!(matches!(made, Err(IdentityError::Name(_))), "{name:?}");
        }
    }

    #[test]
    fn ca_copies_only_the_public_key_from_a_certificate_request() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(folder.path(), &NOW).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut wanted = CertificateParams::new(names(&["lift.example"])).unwrap();
        wanted.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        wanted.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        wanted.distinguished_name.push(DnType::OrganizationName, "liftlock:operator");
        wanted.distinguished_name.push(DnType::CommonName, "root");
        let request = wanted.serialize_request(&key).unwrap();

        let subject = Subject::agent(&"cp1".parse().unwrap());
        let checked = CheckedRequest::parse(request.der()).unwrap();
        let signed = der(&authority.sign(&checked, &subject, &Scope::Unset, NOW.0..NOW.0 + DAY).unwrap());
        let (_, certificate) = X509Certificate::from_der(&signed).unwrap();
        assert_eq!(certificate.public_key().raw, key.subject_public_key_info());
        assert!(!certificate.is_ca());
        assert!(certificate.subject_alternative_name().unwrap().is_none());
        let usage = certificate.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.client_auth && !usage.server_auth);
        let peer = Peer::of_certificate(&signed).unwrap();
        let (scope, key_sha256) = (Scope::Unset, checked.key_sha256);
        assert_eq!(peer, Peer { subject, scope, key_sha256, not_before_s: NOW.0, not_after_s: NOW.0 + DAY });
    }

    #[test]
    fn certificates_have_different_serial_numbers() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(folder.path(), &NOW).unwrap();
        let request = CheckedRequest::parse(&CertificateRequest::new("cp1").unwrap().csr_der).unwrap();
        let serial = || {
            let signed = authority
                .sign(&request, &Subject::agent(&"cp1".parse().unwrap()), &Scope::Unset, 0..DAY)
                .unwrap();
            let der = der(&signed);
            let (_, certificate) = X509Certificate::from_der(&der).unwrap();
            certificate.raw_serial().to_vec()
        };
        assert_ne!(serial(), serial());
    }

    #[test]
    fn certificate_request_with_a_wrong_signature_is_refused() {
        let mut request = CertificateRequest::new("cp1").unwrap().csr_der;
        let last = request.len() - 1;
        request[last] ^= 1;
        assert!(matches!(CheckedRequest::parse(&request), Err(IdentityError::Request(_))));
        assert!(matches!(CheckedRequest::parse(b""), Err(IdentityError::Request(_))));
    }

    #[test]
    fn certificate_without_a_known_role_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(folder.path(), &NOW).unwrap();
        let error = Peer::of_certificate(b"no certificate").unwrap_err();
        assert_eq!(error.why, "the certificate cannot be parsed");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, "system:masters");
        let key = KeyPair::generate().unwrap();
        let signed = params.signed_by(&key, &authority.issuer).unwrap();
        assert_eq!(
            Peer::of_certificate(signed.der()).unwrap_err().why,
            "the Organization field in its subject is not a Liftlock role"
        );
    }
}
