//! Reads the certificate that a server presents, and compares certificates with keys.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_host::{HostError, HostResult, Tls};
use liftlock_proto::crypto;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::TlsConnector;

use crate::etcd::open_socket;

const HANDSHAKE: Duration = Duration::from_secs(10);
const ENOUGH: rustls::Error =
    rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);

pub(crate) struct RealTls;

#[async_trait]
impl Tls for RealTls {
    async fn presents(&self, url: &str, pem: &[u8]) -> HostResult<bool> {
        let presented = tokio::time::timeout(HANDSHAKE, certificate_of(url)).await;
        let presented = presented.map_err(io::Error::from).flatten().map_err(|error| HostError::Api {
            what: "cannot read a server's certificate".to_owned(),
            endpoint: url.to_owned(),
            why: error.to_string(),
            transient: true,
        })?;
        Ok(CertificateDer::from_pem_slice(pem).is_ok_and(|expected| expected == presented))
    }

    fn is_pair(&self, certificate: &[u8], key: &[u8]) -> bool {
        let parsed =
            CertificateDer::from_pem_slice(certificate).ok().zip(PrivateKeyDer::from_pem_slice(key).ok());
        parsed.is_some_and(|(own, key)| CertifiedKey::from_der(vec![own], key, &crypto::provider()).is_ok())
    }
}

async fn certificate_of(url: &str) -> io::Result<CertificateDer<'static>> {
    let socket = open_socket(url.parse().map_err(io::Error::other)?).await?.into_inner();
    let seen = Arc::new(Seen::default());
    let config = crypto::client()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(seen.clone())
        .with_no_client_auth();
    let ended = TlsConnector::from(Arc::new(config)).connect(socket.peer_addr()?.ip().into(), socket).await;
    seen.0.get().cloned().ok_or_else(|| ended.err().unwrap_or_else(|| io::ErrorKind::InvalidData.into()))
}

/// Notes the server's certificate and ends the handshake, so it trusts nobody.
#[derive(Debug, Default)]
struct Seen(OnceLock<CertificateDer<'static>>);

impl ServerCertVerifier for Seen {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.0.get_or_init(|| own.clone().into_owned());
        Err(ENOUGH)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(ENOUGH)
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(ENOUGH)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto::provider().signature_verification_algorithms.supported_schemes()
    }
}
