//! Certificate authorities and certificates of a stand-in cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use camino::Utf8Path;
use liftlock_proto::crypto;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

/// A certificate authority. As with kubeadm, its certificate and its key are in two files.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The authority's certificate in PEM format.
    pub certificate: String,
}

/// A certificate and its key in PEM format.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The certificate in PEM format.
    pub certificate: String,
    /// The certificate's private key in PEM format.
    pub key: String,
}

impl Authority {
    /// Creates a CA with the common name `name`, and writes it to `<file>.crt` and `<file>.key` in
    /// `folder`.
    pub fn create(name: &str, folder: &Utf8Path, file: &str) -> Result<Self> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let certificate = params.self_signed(&key)?.pem();
        fs::create_dir_all(folder)?;
        fs::write(folder.join(format!("{file}.crt")), &certificate)?;
        write_secret(&folder.join(format!("{file}.key")), &key.serialize_pem())?;
        Ok(Self { issuer: Issuer::new(params, key), certificate })
    }

    /// Reads a certificate authority from the files `{file}.crt` and `{file}.key` in `folder`.
    pub fn load(folder: &Utf8Path, file: &str) -> Result<Self> {
        let read = |path: &Utf8Path| fs::read_to_string(path).with_context(|| format!("cannot read {path}"));
        let certificate = read(&folder.join(format!("{file}.crt")))?;
        let key = KeyPair::from_pem(&read(&folder.join(format!("{file}.key")))?)?;
        Ok(Self { issuer: Issuer::from_ca_cert_pem(&certificate, key)?, certificate })
    }

    /// Issues a client certificate. To use the certificate for a server too, pass the server's DNS
    /// names and IP addresses in `names`.
    pub fn issue(&self, common_name: &str, organization: &str, names: &[String]) -> Result<Identity> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name.push(DnType::CommonName, common_name);
        if !organization.is_empty() {
            params.distinguished_name.push(DnType::OrganizationName, organization);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Identity { certificate, key: key.serialize_pem() })
    }
}

impl Identity {
    /// Writes the certificate and its key to `FILE.crt` and `FILE.key`.
    pub fn write(&self, folder: &Utf8Path, file: &str) -> Result<()> {
        if let Some(parent) = folder.join(file).parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(folder.join(format!("{file}.crt")), &self.certificate)?;
        write_secret(&folder.join(format!("{file}.key")), &self.key)
    }
}

/// Writes a file that only its owner can read.
pub fn write_secret(path: &Utf8Path, content: &str) -> Result<()> {
    fs::write(path, content).with_context(|| format!("cannot write {path}"))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o600))?)
}

/// Builds the configuration of a TLS server from PEM files. Clients need a certificate signed by
/// `client_authority`, unless `anonymous` is true.
pub fn server_config(
    certificate: &Utf8Path,
    key: &Utf8Path,
    client_authority: &Utf8Path,
    anonymous: bool,
    protocols: &[&str],
) -> Result<Arc<ServerConfig>> {
    let chain = CertificateDer::pem_file_iter(certificate)?.collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_file(key)?;
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_file_iter(client_authority)? {
        roots.add(authority?)?;
    }
    let mut verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), crypto::provider());
    if anonymous {
        verifier = verifier.allow_unauthenticated();
    }
    let mut config =
        crypto::server()?.with_client_cert_verifier(verifier.build()?).with_single_cert(chain, key)?;
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    Ok(Arc::new(config))
}

/// The subject of a client's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// CN: the user's name.
    pub common_name: String,
    /// The user's groups, from the subject's O (organization) attributes.
    pub organizations: Vec<String>,
}

impl Subject {
    /// Reads the subject of a verified certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
        let subject = certificate.subject();
        let text = |attribute: &x509_parser::x509::AttributeTypeAndValue<'_>| {
            attribute.as_str().ok().map(str::to_owned)
        };
        Some(Self {
            common_name: subject.iter_common_name().find_map(text).unwrap_or_default(),
            organizations: subject.iter_organization().filter_map(text).collect(),
        })
    }
}
