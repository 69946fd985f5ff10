//! Builds an API client from a kubeconfig. The client uses the kubeconfig's server, its certificate
//! authorities, and its client certificate or token.
//!
//! The agent does not use the `kube` crate's own client, because the agent runs on every node and
//! must stay small. The crate's client includes every login method that a kubeconfig may name, from
//! external programs to cloud tokens. The agent does not need these methods, because a node's
//! kubeconfigs authenticate only with a client certificate.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request};
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client as HttpClient;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use kube::client::{Body, ConfigExt};
use kube::config::AuthInfo;
use kube::{Client, Config};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;
use serde::de::IntoDeserializer;
use serde::de::value::Error as NoBase64;
use tower::ServiceBuilder;
use x509_parser::x509::X509Version;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The error that is reported if rustls rejects the certificates.
fn certificates_error(error: &rustls::Error) -> anyhow::Error {
    anyhow::anyhow!("a certificate or key in the kubeconfig is invalid. Cause: {error}")
}

/// Creates a client for the server in `config`. The client has a time limit for connecting, but
/// none for requests.
pub fn client(config: &Config) -> Result<Client> {
    let mut http = HttpConnector::new();
    http.enforce_http(false);
    http.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let mut https = HttpsConnectorBuilder::new().with_tls_config(tls(config)?).https_or_http();
    if let Some(name) = &config.tls_server_name {
        let name = ServerName::try_from(name.clone())
            .ok()
            .context("the field `tls-server-name` is not a valid host name")?;
        https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    let https = https.enable_http1().wrap_connector(http);
    let authorization = authorization(config.auth_info.token.as_ref())?;
    let authorized = move |mut request: Request<Body>| {
        if let Some(value) = &authorization {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        request
    };
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .map_request(authorized)
        .service(HttpClient::builder(TokioExecutor::new()).build(https));
    Ok(Client::new(service, config.default_namespace.clone()))
}

fn tls(config: &Config) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    for authority in config.root_cert.iter().flatten() {
        roots.add(CertificateDer::from(authority.clone())).map_err(|error| certificates_error(&error))?;
    }
    // Without a certificate authority the server cannot be verified.
    if roots.is_empty() && config.cluster_url.scheme_str() == Some("https") {
        bail!("the kubeconfig names no certificate authority");
    }
    let builder = liftlock_proto::crypto::client()?.with_root_certificates(Arc::new(roots));
    Ok(match identity(&config.auth_info)? {
        // `openssl x509 -req` makes such certificates, and rustls cannot compare them with their keys.
        Some((certificates, key)) if Certificate::of(&certificates).is_some_and(|one| one.is_version_1) => {
            let key = builder.crypto_provider().key_provider.load_private_key(key);
            let pair = CertifiedKey::new(certificates, key.map_err(|error| certificates_error(&error))?);
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
        }
        Some((certificates, key)) => {
            builder.with_client_auth_cert(certificates, key).map_err(|error| certificates_error(&error))?
        }
        None => builder.with_no_client_auth(),
    })
}

/// What matters about a client certificate.
#[derive(Debug, Clone, Copy)]
pub struct Certificate {
    /// The end of its validity.
    pub expires: Timestamp,
    /// Whether it has version 1 of X.509.
    pub is_version_1: bool,
}

impl Certificate {
    fn of(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let (_, first) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let expires = Timestamp::from_second(first.validity().not_after.timestamp()).ok()?;
        Some(Self { expires, is_version_1: first.version() == X509Version::V1 })
    }
}

/// The user's client certificate; `None` if there is none, or if it cannot be read.
pub fn certificate(user: &AuthInfo) -> Option<Certificate> {
    Certificate::of(&identity(user).ok()??.0)
}

type ClientIdentity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// The client certificate and its key, from the kubeconfig or from the files that it names.
fn identity(user: &AuthInfo) -> Result<Option<ClientIdentity>> {
    let certificates: Result<Vec<_>, pem::Error> =
        match (&user.client_certificate_data, &user.client_certificate) {
            (Some(data), _) => {
                let data =
                    decoded(data).context("the field `client-certificate-data` is not valid Base64")?;
                CertificateDer::pem_slice_iter(&data).collect()
            }
            (None, Some(path)) => CertificateDer::pem_file_iter(Path::new(path)).and_then(Iterator::collect),
            (None, None) => return Ok(None),
        };
    let certificates = certificates.context("cannot parse the client certificate")?;
    let key = match (&user.client_key_data, &user.client_key) {
        (Some(data), _) => {
            let data =
                decoded(data.expose_secret()).context("the field `client-key-data` is not valid Base64")?;
            PrivateKeyDer::from_pem_slice(&data)
        }
        (None, Some(path)) => PrivateKeyDer::from_pem_file(Path::new(path)),
        (None, None) => Err(pem::Error::NoItemsFound),
    };
    Ok(Some((certificates, key.context("cannot parse the client key")?)))
}

fn decoded(data: &str) -> Result<Vec<u8>, NoBase64> {
    ByteString::deserialize(data.into_deserializer()).map(|ByteString(bytes)| bytes)
}

fn authorization(token: Option<&SecretString>) -> Result<Option<HeaderValue>> {
    let Some(token) = token else {
        return Ok(None);
    };
    let value = HeaderValue::try_from(format!("Bearer {}", token.expose_secret()));
    let mut value = value.context("the token contains invalid characters")?;
    value.set_sensitive(true);
    Ok(Some(value))
}
