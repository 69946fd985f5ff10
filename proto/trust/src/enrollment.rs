//! Exchanges a join token for a certificate, and connects to the coordinator with this certificate.
//! Agents and the operators' command line use this module.

use std::error::Error as _;
use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::causes::{causes, find_cause};
use liftlock_proto::v1::agent_service_client::AgentServiceClient;
use liftlock_proto::v1::{EnrollRequest, EnrollResponse};
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity as TlsIdentity};
use tonic::{Code, Status};

use crate::join_token::JoinToken;
use crate::pinned::{ForeignCa, PinnedCa, certificate_sha256};

/// The time limit for opening a connection, including the TLS handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between keep-alive pings on an idle connection, and also the timeout of each ping.
/// If the coordinator hangs or loses power, a client notices within 2 × `KEEP_ALIVE`, well before a
/// lease expires.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Why a connection could not be made.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The coordinator does not answer, or TLS has failed.
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    /// The server accepts the connection and then sends nothing.
    #[error("the server accepted the connection but sent no answer within {} s", CONNECT_TIMEOUT.as_secs())]
    Silent,
    /// The agent's network process, which is a separate process, could not connect and has reported
    /// this error.
    #[error("{0}")]
    Reported(String),
}

/// The addresses of the coordinators, each ready for a connection.
#[derive(Debug, Clone)]
pub struct Endpoints(Vec<(CoordinatorUrl, Endpoint)>);

impl Endpoints {
    fn new(
        coordinators: &CoordinatorUrl,
        endpoint: impl Fn(&CoordinatorUrl) -> Result<Endpoint, tonic::transport::Error>,
    ) -> Result<Self, tonic::transport::Error> {
        let each = coordinators.each().map(|url| endpoint(&url).map(|endpoint| (url, endpoint)));
        each.collect::<Result<_, _>>().map(Self)
    }

    /// Connects to the coordinator that leads, or gives up after [`CONNECT_TIMEOUT`].
    pub async fn connect(&self) -> Result<Channel, DialError> {
        Ok(self.find_leader().await?.1)
    }

    /// Like [`Self::connect`], but also returns the address that has answered.
    ///
    /// Only the leader listens. All addresses are tried at once, because a dead machine or a frozen
    /// process does not refuse a connection.
    pub async fn find_leader(&self) -> Result<(CoordinatorUrl, Channel), DialError> {
        let attempt = |(url, endpoint): (CoordinatorUrl, Endpoint)| async move {
            endpoint.connect().await.map(|channel| (url, channel))
        };
        let mut attempts: FuturesUnordered<_> = self.0.clone().into_iter().map(attempt).collect();
        let mut limit = pin!(tokio::time::sleep(CONNECT_TIMEOUT));
        let mut failure = DialError::Silent;
        while let Either::Left((Some(ended), _)) = select(attempts.next(), &mut limit).await {
            match ended {
                Ok(connected) => return Ok(connected),
                // A wrong certificate says more than the closed port of a standby.
                Err(_) if find_cause::<rustls::Error>(&failure).is_some() => {}
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }
}

/// Creates a P-256 key as PKCS#8 PEM. Store the key before you request a certificate for it. If the
/// coordinator's answer is lost, you need the same key to try again: the coordinator accepts
/// repeated requests with one join token only if they are for the same key.
pub fn new_key() -> Result<String, rcgen::Error> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?.serialize_pem())
}

/// A private key and its certificate signing request.
pub struct CertificateRequest {
    /// The private key in PEM format. It never leaves the machine that requests the certificate.
    pub key_pem: String,
    /// The certificate signing request for the key, as DER-encoded PKCS#10.
    pub csr_der: Vec<u8>,
}

impl CertificateRequest {
    /// Creates a new key and a certificate signing request for it.
    pub fn new(subject: &str) -> Result<Self, rcgen::Error> {
        Self::for_key(&new_key()?, subject)
    }

    /// Creates a certificate request for this key. `subject` is the request's common name. The name
    /// in the issued certificate comes from the join token, not from `subject`.
    pub fn for_key(key_pem: &str, subject: &str) -> Result<Self, rcgen::Error> {
        let key = KeyPair::from_pem(key_pem)?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, subject);
        let csr = params.serialize_request(&key)?;
        Ok(Self { key_pem: key.serialize_pem(), csr_der: csr.der().to_vec() })
    }
}

/// A key, its certificate and the CA to trust, all PEM. The `Debug` form omits the key.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// The private key of the node or operator.
    pub key_pem: String,
    /// The certificate of the node or operator.
    pub certificate_pem: String,
    /// The coordinator's CA.
    pub ca_pem: String,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("certificate_pem", &self.certificate_pem).finish_non_exhaustive()
    }
}

impl Identity {
    /// Returns an endpoint for connecting to the first of the coordinator's addresses. The
    /// connection uses this identity for mutual TLS.
    pub fn endpoint(&self, coordinator: &CoordinatorUrl) -> Result<Endpoint, tonic::transport::Error> {
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&self.ca_pem))
            .identity(TlsIdentity::from_pem(&self.certificate_pem, &self.key_pem));
        endpoint(coordinator)?.keep_alive_while_idle(true).tls_config(tls)
    }

    /// Like [`Self::endpoint`], but for all addresses.
    pub fn endpoints(&self, coordinators: &CoordinatorUrl) -> Result<Endpoints, tonic::transport::Error> {
        Endpoints::new(coordinators, |url| self.endpoint(url))
    }
}

/// An endpoint for connecting to the coordinator. Its connections send keep-alive pings to check
/// that the coordinator still answers.
fn endpoint(coordinator: &CoordinatorUrl) -> Result<Endpoint, tonic::transport::Error> {
    let url = format!("https://{}:{}", coordinator.host(), coordinator.port());
    let endpoint = Endpoint::from_shared(url)?.connect_timeout(CONNECT_TIMEOUT);
    Ok(endpoint.http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE))
}

/// Why a join token could not be exchanged for a certificate.
#[derive(Debug, thiserror::Error)]
pub enum EnrollmentError {
    /// The key or the certificate request could not be created, for example because the system
    /// returned no random numbers.
    #[error("could not create a key and a certificate request. Cause: {0}")]
    Key(#[from] rcgen::Error),
    /// The coordinator does not answer, or TLS has failed.
    #[error(
        "could not connect to the coordinator at {coordinator}. Cause: {}{}",
        causes(source),
        firewall_hint(coordinator, source)
    )]
    Connect {
        /// The coordinator's address.
        coordinator: CoordinatorUrl,
        /// Why the connection failed.
        source: DialError,
    },
    /// The coordinator refused the token.
    #[error("the coordinator at {coordinator} refused the join token. Cause: {}", status.message())]
    Refused {
        /// The coordinator's address.
        coordinator: CoordinatorUrl,
        /// The error that the coordinator returned.
        status: Box<tonic::Status>,
    },
    /// The coordinator could not answer, or its answer was lost. Try again with the same token and
    /// key.
    #[error(
        "the coordinator at {coordinator} cannot check the join token at the moment. Cause: {}. Hint: Try \
         again later",
        causes(status)
    )]
    NotNow {
        /// The coordinator's address.
        coordinator: CoordinatorUrl,
        /// The error that the coordinator returned, or why the call was interrupted.
        status: Box<tonic::Status>,
    },
    /// The server's certificate was not signed by the CA whose hash is in the join token.
    #[error("could not enrol with the coordinator at {coordinator}. Cause: {cause}")]
    ForeignCa {
        /// The coordinator's address.
        coordinator: CoordinatorUrl,
        /// What is wrong with the coordinator's CA.
        cause: ForeignCa,
    },
}

/// A firewall with only the ports of Kubernetes open rejects Liftlock's. Empty if TLS was reached.
fn firewall_hint(coordinator: &CoordinatorUrl, failure: &DialError) -> String {
    if find_cause::<rustls::Error>(failure).is_some() {
        return String::new();
    }
    // A reload of firewalld can flush kube-proxy's rules, so the hint avoids it.
    format!(
        ". Hint: Check that the coordinator runs, and that its firewall opens TCP port {0}. With firewalld, run \
         `firewall-cmd --add-port={0}/tcp` there, and again with --permanent",
        coordinator.port()
    )
}

/// How a client without a valid certificate recognises the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust {
    /// The client recognises the coordinator's CA by this hash. The hash comes from the client's
    /// join token.
    CaSha256(String),
    /// The client trusts the CA certificates that it has stored. The string contains them in PEM
    /// format.
    CaPem(String),
}

/// Exchanges a join token for a certificate. `subject` is the name of the node or operator for
/// which the token was created. For an operator, `subject` may be empty. `key_pem` is a key from
/// [`new_key`].
pub async fn enroll(
    coordinator: &CoordinatorUrl,
    token: &JoinToken,
    subject: &str,
    key_pem: &str,
) -> Result<Identity, EnrollmentError> {
    let request = token_request(token, subject, key_pem)?;
    let response =
        request_certificate(coordinator, Trust::CaSha256(token.ca_sha256.clone()), request).await?;
    pinned_identity(coordinator, token, key_pem, response)
}

/// The request that exchanges a join token for a certificate. `subject` is the name of the node or
/// operator, and `key_pem` is the key to certify.
pub fn token_request(token: &JoinToken, subject: &str, key_pem: &str) -> Result<EnrollRequest, rcgen::Error> {
    Ok(EnrollRequest {
        token_id: token.id.clone(),
        token_secret: token.secret.clone(),
        subject: subject.to_owned(),
        csr_der: CertificateRequest::for_key(key_pem, subject)?.csr_der,
        ..EnrollRequest::default()
    })
}

/// Makes an identity from the answer to a [`token_request`]. Fails if the CA in the answer does not
/// match the hash in the join token.
pub fn pinned_identity(
    coordinator: &CoordinatorUrl,
    token: &JoinToken,
    key_pem: &str,
    EnrollResponse { certificate_pem, ca_pem }: EnrollResponse,
) -> Result<Identity, EnrollmentError> {
    let first = CertificateDer::from_pem_slice(ca_pem.as_bytes());
    if !first.is_ok_and(|ca| certificate_sha256(&ca) == token.ca_sha256) {
        let cause = ForeignCa { expected: token.ca_sha256.clone() };
        return Err(EnrollmentError::ForeignCa { coordinator: coordinator.clone(), cause });
    }
    Ok(Identity { key_pem: key_pem.to_owned(), certificate_pem, ca_pem })
}

/// Connects without a client certificate, and asks the coordinator for one.
pub async fn request_certificate(
    coordinator: &CoordinatorUrl,
    trust: Trust,
    request: EnrollRequest,
) -> Result<EnrollResponse, EnrollmentError> {
    let connect = |source: DialError| match find_cause::<ForeignCa>(&source) {
        Some(cause) => EnrollmentError::ForeignCa { coordinator: coordinator.clone(), cause: cause.clone() },
        None => EnrollmentError::Connect { coordinator: coordinator.clone(), source },
    };
    let tls = ClientTlsConfig::new;
    let endpoints = Endpoints::new(coordinator, |url| match &trust {
        Trust::CaSha256(hash) => endpoint(url)?.tls_config_with_verifier(tls(), PinnedCa::new(hash)),
        Trust::CaPem(pem) => endpoint(url)?.tls_config(tls().ca_certificate(Certificate::from_pem(pem))),
    });
    let channel = endpoints.map_err(|error| connect(error.into()))?.connect().await.map_err(connect)?;
    let response = AgentServiceClient::new(channel).enroll(request).await.map_err(|status| {
        let (coordinator, status) = (coordinator.clone(), Box::new(status));
        if is_refusal(&status) {
            EnrollmentError::Refused { coordinator, status }
        } else {
            EnrollmentError::NotNow { coordinator, status }
        }
    })?;
    Ok(response.into_inner())
}

/// Returns whether `status` is a final refusal, which means that the coordinator would refuse the
/// same request again.
fn is_refusal(status: &Status) -> bool {
    let is_final_code = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::FailedPrecondition
            | Code::Unimplemented
    );
    // If `status.source()` is set, the error arose locally and did not come from the coordinator.
    // Such an error is not a refusal.
    is_final_code && status.source().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The library's default is P-384, which makes each handshake slower. The CA has P-256 anyway.
    #[test]
    fn new_key_is_on_the_curve_p256() {
        assert_eq!(KeyPair::from_pem(&new_key().unwrap()).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
    }

    // Invariant: ACCESS-3
    #[test]
    fn debug_output_of_an_identity_contains_no_private_key() {
        let key_pem = CertificateRequest::new("cp1").unwrap().key_pem;
        let identity =
            Identity { key_pem: key_pem.clone(), certificate_pem: String::new(), ca_pem: String::new() };
        assert!(!format!("{identity:?}").contains(&key_pem));
    }

    #[tokio::test(start_paused = true)]
    async fn connection_attempt_ends_if_the_server_sends_no_answer() {
        let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", mute.local_addr().unwrap()).parse().unwrap();
        let endpoints =
            Endpoints::new(&url, |url| endpoint(url)?.tls_config(ClientTlsConfig::new())).unwrap();
        assert!(matches!(endpoints.connect().await, Err(DialError::Silent)));
    }

    #[tokio::test]
    async fn enrolment_error_says_which_coordinator_is_unreachable_and_why() {
        let token =
            format!("liftlock1.{}.{}.{}", "0".repeat(8), "0".repeat(64), "0".repeat(64)).parse().unwrap();
        let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let coordinator = format!("https://{unused}").parse().unwrap();
        let error = enroll(&coordinator, &token, "cp1", &new_key().unwrap()).await.unwrap_err().to_string();
        assert!(error.contains(&format!("https://{unused}")) && error.contains("refused"), "{error}");
        assert!(error.contains(&format!("--add-port={}/tcp", unused.port())), "{error}");
    }
}
