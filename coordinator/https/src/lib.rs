//! Sends HTTP requests to other servers. Each request has a time limit, and each answer has a size
//! limit. A failed request is not repeated.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::header::{AUTHORIZATION, HeaderValue};
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioIo};
use liftlock_identity::files::{self, FileError};
use liftlock_proto::causes::causes;
use liftlock_proto::crypto;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt as _};

mod download;

pub use download::download;

/// The maximum number of bytes to read from an HTTP error response.
const MAX_ANSWER: usize = 4096;

/// A segment of a URL's path or query counts as a secret only if it has at least this many
/// characters. Shorter segments may appear in error messages.
const MIN_SECRET_CHARS: usize = 6;

/// The maximum number of characters that are shown from the first line of an answer.
const SHOWN: usize = 200;

/// A client for one URL.
pub type HttpsClient = Client<HttpsConnector<Connector>, String>;

/// Opens a connection to a server, directly or through a proxy.
type Connector = BoxCloneSyncService<Uri, TokioIo<TcpStream>, BoxError>;

/// The reason why a request has failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum HttpsError {
    #[error(
        "this machine has no CA certificates to verify HTTPS servers. Cause: {0}. Hint: Install the package \
         ca-certificates"
    )]
    Authorities(io::Error),
    #[error("{}", causes(.0))]
    Request(#[from] hyper_util::client::legacy::Error),
    #[error("the response is unreadable or larger than {most} bytes. Cause: {why}")]
    Body { most: usize, why: Box<dyn Error + Send + Sync> },
    #[error("the server sent no answer within {} s", .0.as_secs())]
    Slow(Duration),
    #[error("TLS cannot be set up. Cause: {0}")]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} does not exist", .0.display())]
    NoFile(PathBuf),
    #[error("the token in {} is invalid. It must be one line of visible ASCII characters", .0.display())]
    NoToken(PathBuf),
    #[error("{} has no valid CA certificate. Cause: {why}", file.display())]
    NoAuthority { file: PathBuf, why: String },
}

/// Parses a URL to which the coordinator will send requests. The error does not show the URL, which
/// can contain a secret.
pub fn address(url: &str) -> Result<Uri, String> {
    let allowed = "Use an https:// URL without a user name. An http:// URL also works, but others on the \
                   network can then read the requests";
    let uri = url.parse::<Uri>().map_err(|error| format!("{error}. Hint: {allowed}"))?;
    let known = uri.scheme().is_some_and(|scheme| *scheme == Scheme::HTTPS || *scheme == Scheme::HTTP);
    if known && !url.contains('@') {
        Ok(uri)
    } else {
        Err(format!("the URL is not allowed. Hint: {allowed}"))
    }
}

/// Creates a client for a URL. For https, the client trusts only the CAs in `ca_file`. If `ca_file`
/// is `None`, the client uses this machine's trust store. The client does not follow redirects.
pub fn client(url: &Uri, ca_file: Option<&Path>) -> Result<HttpsClient, HttpsError> {
    let builder = HttpsConnectorBuilder::new();
    let builder = match ca_file {
        None => {
            builder.with_provider_and_native_roots(crypto::provider()).map_err(HttpsError::Authorities)?
        }
        Some(file) => builder.with_tls_config(
            crypto::client()?.with_root_certificates(authorities(file)?).with_no_client_auth(),
        ),
    };
    let is_http = url.scheme() == Some(&Scheme::HTTP);
    let builder = if is_http { builder.https_or_http() } else { builder.https_only() };
    Ok(Client::builder(TokioExecutor::new())
        .build(builder.enable_http1().wrap_connector(connector(url, &Matcher::from_env()))))
}

/// An https URL is reached through the proxy in `HTTPS_PROXY`, unless `NO_PROXY` names its host or
/// the host is this machine.
fn connector(url: &Uri, proxies: &Matcher) -> Connector {
    let mut direct = HttpConnector::new();
    direct.enforce_http(false);
    let is_remote = url.scheme() == Some(&Scheme::HTTPS) && !url.host().is_some_and(is_loopback);
    let Some(proxy) = proxies.intercept(url).filter(|_| is_remote) else {
        return Connector::new(direct.map_err(BoxError::from));
    };
    let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
    if let Some(login) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(login.clone());
    }
    Connector::new(tunnel.map_err(BoxError::from))
}

/// Whether a URL's host is this machine.
pub fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    address.map_or(host == "localhost", |address| address.is_loopback())
}

/// Reads a bearer token from a file that contains nothing else.
pub fn bearer(file: &Path) -> Result<HeaderValue, HttpsError> {
    let token = files::read(file)?.ok_or_else(|| HttpsError::NoFile(file.to_owned()))?;
    let mut value = HeaderValue::from_str(&format!("Bearer {}", token.trim()))
        .ok()
        .filter(|_| !token.trim().is_empty())
        .ok_or_else(|| HttpsError::NoToken(file.to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}

fn authorities(file: &Path) -> Result<RootCertStore, HttpsError> {
    let failed = |why: String| HttpsError::NoAuthority { file: file.to_owned(), why };
    let text = files::read(file)?.ok_or_else(|| HttpsError::NoFile(file.to_owned()))?;
    let roots = roots(text.as_bytes()).map_err(failed)?;
    if roots.is_empty() {
        Err(failed("the file contains no certificate in PEM format".to_owned()))
    } else {
        Ok(roots)
    }
}

/// Reads all CA certificates from a PEM text.
pub fn roots(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.map_err(|error| causes(&error))?;
        roots.add(certificate).map_err(|error| error.to_string())?;
    }
    Ok(roots)
}

/// Sends a request and returns the whole answer. Fails after the time `limit`, or if the answer's
/// body has more than `most` bytes.
pub async fn exchange(
    client: &HttpsClient,
    request: Request<String>,
    limit: Duration,
    most: usize,
) -> Result<Response<Vec<u8>>, HttpsError> {
    let exchange = async {
        let (head, body) = client.request(request).await?.into_parts();
        let body = Limited::new(body, most).collect().await;
        let body = body.map_err(|why| HttpsError::Body { most, why })?;
        Ok(Response::from_parts(head, body.to_bytes().to_vec()))
    };
    tokio::time::timeout(limit, exchange).await.map_err(|_| HttpsError::Slow(limit))?
}

/// Sends a request. Returns `None` if the response has a 2xx status. Otherwise returns the status
/// and the first line of the body, shortened if necessary. In this line, any secret from the
/// request is replaced with `…`.
pub async fn refusal(
    client: &HttpsClient,
    request: Request<String>,
    limit: Duration,
) -> Result<Option<(StatusCode, String)>, HttpsError> {
    let (deadline, secrets) = (Instant::now() + limit, secrets(&request));
    let answer =
        timeout_at(deadline, client.request(request)).await.map_err(|_| HttpsError::Slow(limit))??;
    let status = answer.status();
    if status.is_success() {
        return Ok(None);
    }
    let (mut body, mut begins) = (answer.into_body(), Vec::new());
    while begins.len() < MAX_ANSWER {
        let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await else { break };
        begins.extend_from_slice(frame.data_ref().map_or_default(AsRef::as_ref));
    }
    begins.truncate(MAX_ANSWER);
    let mut text = String::from_utf8_lossy(&begins).into_owned();
    for secret in secrets {
        text = text.replace(&secret, "…");
    }
    Ok(Some((status, text.lines().next().unwrap_or_default().chars().take(SHOWN).collect())))
}

/// Lists the parts of a request that may be secret:
/// - the URL's path and query as a whole
/// - each long segment of the path or query
/// - the bearer token
///
/// Liftlock must hide these parts if the server repeats them in its answer.
fn secrets(request: &Request<String>) -> Vec<String> {
    let path = request.uri().path_and_query().map_or_default(PathAndQuery::as_str);
    let parts = path.split(['/', '?', '&', '=']).filter(|part| part.len() >= MIN_SECRET_CHARS);
    let bearer = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = bearer.and_then(|bearer| bearer.split_once(' ')).map(|(_, token)| token);
    let mut secrets: Vec<String> = parts.chain(token).map(str::to_owned).collect();
    if path.len() > 1 {
        secrets.insert(0, path.to_owned());
    }
    secrets
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn https_request_goes_through_the_proxy_with_its_login() {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxies =
            Matcher::builder().https(format!("http://a:b@{}", proxy.local_addr().unwrap())).build_lossy();
        let url: Uri = "https://chat.example/hook".parse().unwrap();
        let answer = async {
            let (mut stream, mut asked) = (proxy.accept().await.unwrap().0, String::new());
            while !asked.ends_with("\r\n\r\n") {
                asked.push(stream.read_u8().await.unwrap().into());
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            asked
        };
        let (connected, asked) = tokio::join!(connector(&url, &proxies).oneshot(url.clone()), answer);
        connected.unwrap();
        assert!(asked.starts_with("CONNECT chat.example:443 ") && asked.contains("Basic YTpi"), "{asked}");
    }
}
