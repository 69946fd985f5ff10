//! Verifies the coordinator's certificate for a client that knows only the hash of the
//! coordinator's CA. The client gets this hash from its join token.
//!
//! The check needs the CA's certificate too. So in every TLS handshake, the coordinator sends its
//! own certificate and then the CA's certificate.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme};
use sha2::{Digest, Sha256};

/// Computes the SHA-256 of a DER-encoded certificate. Returns the hash in lower-case hexadecimal,
/// the format that join tokens use.
pub fn certificate_sha256(der: &[u8]) -> String {
    hex::encode(Sha256::digest(der))
}

/// The coordinator's certificate was not signed by the CA whose hash is in the join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the coordinator's CA does not match the hash in the join token (SHA-256 {expected}). Hint: If the CA \
     was replaced after the token was created, get a new token. Hint: Otherwise check the coordinator's \
     address. Another coordinator may be answering there, or something may be intercepting the connection"
)]
pub struct ForeignCa {
    /// The hash of the CA, as given in the join token.
    pub expected: String,
}

/// Verifies the coordinator's certificate. The certificate must be signed by the CA with the
/// expected hash. It must also be valid for the host in the coordinator's address.
#[derive(Debug)]
pub struct PinnedCa {
    ca_sha256: String,
    provider: Arc<CryptoProvider>,
}

impl PinnedCa {
    /// Trusts only the CA with this hash ([`certificate_sha256`]).
    pub fn new(ca_sha256: &str) -> Arc<Self> {
        Arc::new(Self { ca_sha256: ca_sha256.to_owned(), provider: liftlock_proto::crypto::provider() })
    }

    fn foreign(&self) -> rustls::Error {
        let error = ForeignCa { expected: self.ca_sha256.clone() };
        rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
    }
}

impl ServerCertVerifier for PinnedCa {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let ca = intermediates
            .iter()
            .find(|certificate| certificate_sha256(certificate) == self.ca_sha256)
            .ok_or_else(|| self.foreign())?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::causes::find_cause;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    struct Coordinator {
        ca: CertificateDer<'static>,
        own: CertificateDer<'static>,
    }

    fn coordinator(name: &str) -> Coordinator {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let own = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &ca).unwrap();
        Coordinator { ca: ca.as_ref().der().clone(), own: own.der().clone() }
    }

    fn verify(
        pin: &str,
        chain: (&CertificateDer<'_>, &CertificateDer<'_>),
        name: &str,
    ) -> Result<(), rustls::Error> {
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let verified = PinnedCa::new(pin).verify_server_cert(
            chain.0,
            std::slice::from_ref(chain.1),
            &name,
            &[],
            UnixTime::now(),
        );
        verified.map(drop)
    }

    #[test]
    fn certificate_from_the_pinned_ca_must_match_the_host_name() {
        let c = coordinator("lift.example");
        let pin = certificate_sha256(&c.ca);
        assert_eq!(verify(&pin, (&c.own, &c.ca), "lift.example"), Ok(()));
        assert!(verify(&pin, (&c.own, &c.ca), "other.example").is_err());
    }

    #[test]
    fn coordinator_whose_ca_differs_from_the_pinned_ca_is_refused() {
        let (ours, theirs) = (coordinator("lift.example"), coordinator("lift.example"));
        let pin = certificate_sha256(&ours.ca);
        let error = verify(&pin, (&theirs.own, &theirs.ca), "lift.example").unwrap_err();
        assert_eq!(find_cause(&error), Some(&ForeignCa { expected: pin }));
    }

    #[test]
    fn certificate_that_the_pinned_ca_did_not_sign_is_refused() {
        let (ours, theirs) = (coordinator("lift.example"), coordinator("lift.example"));
        let pin = certificate_sha256(&ours.ca);
        assert!(verify(&pin, (&theirs.own, &ours.ca), "lift.example").is_err());
    }
}
