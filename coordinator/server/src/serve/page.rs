//! Serves the web page if an address is configured for the page. Unencrypted connections are
//! allowed only on a loopback address.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use http::{Request, Uri};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use liftlock_identity::clock::SystemClock;
use liftlock_identity::files;
use liftlock_keeper::Keeper;
use liftlock_proto::causes::causes;
use liftlock_proto::crypto;
use liftlock_trust::pinned::certificate_sha256;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tonic::transport::server::Connected as _;
use tower::ServiceExt;

use super::HANDSHAKE;
use super::connections::{ClientStream, Connections};
use crate::blocking::blocking;
use crate::page::{Address, Site, router};

/// How long the server waits for the next request on a connection.
const IDLE: Duration = Duration::from_secs(30);

/// The pause between two attempts to open the port of the web page.
const RETRY: Duration = Duration::from_secs(10);

/// The settings of the page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PageSettings {
    /// The address and port for browsers.
    pub(super) listen: SocketAddr,
    /// The base URL for links to the web page. If `None`, the links use the coordinator's host
    /// name.
    pub(super) url: Option<String>,
    /// The page's own certificate. `None` if the page uses the certificate of the coordinator.
    pub(super) certificate: Option<CertificateFiles>,
}

/// The files with a certificate and its key, both in PEM format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CertificateFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// The reason why the page cannot be served, and what to change.
#[derive(Debug, thiserror::Error)]
pub(super) enum PageError {
    #[error(
        "cannot listen on {address} for the web page. Cause: {source}. Hint: Free this port. Hint: Or \
         change the setting `page-listen` and run `systemctl restart liftlock`"
    )]
    Listen { address: SocketAddr, source: io::Error },
    #[error(
        "cannot use the web page's certificate. Cause: {0}. Hint: Provide a valid PEM file at that path. \
         Hint: Or set `page-certificate` and `page-key` to other files, and run `systemctl restart \
         liftlock`"
    )]
    Certificate(String),
}

/// The coordinator's web page, as configured. Its port may not be open yet. Upgrades must not
/// depend on the page, so the coordinator starts even if another process uses the port.
pub(super) struct Page {
    settings: PageSettings,
    own: CertificateFiles,
    opened: Option<OpenedPage>,
}

/// A web server that has opened its port but does not answer requests yet.
struct OpenedPage {
    listener: TcpListener,
    address: Address,
    /// The certificate and key files of the web page. `None` if the connections are not encrypted.
    files: Option<CertificateFiles>,
}

impl PageSettings {
    /// Checks the settings of the web page. Returns `None` if no page is configured.
    pub(super) fn of(
        listen: Option<SocketAddr>,
        url: Option<String>,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
    ) -> Result<Option<Self>, String> {
        let certificate = match (certificate, key) {
            (Some(certificate), Some(key)) => Some(CertificateFiles { certificate, key }),
            (None, None) => None,
            _ => {
                return Err(
                    "only one of the settings `page-certificate` and `page-key` is set. Hint: Set both or \
                     neither"
                        .to_owned(),
                );
            }
        };
        let Some(listen) = listen else {
            return match (url, certificate) {
                (None, None) => Ok(None),
                _ => Err(
                    "the web page's settings need `page-listen`, which is missing. Hint: Set `page-listen`, \
                     or remove the other `page-*` settings"
                        .to_owned(),
                ),
            };
        };
        let invalid = |url: String| {
            format!(
                "the setting `page-url` has the invalid value \"{url}\". Hint: Write it as \
                 https://HOST:PORT, without a path"
            )
        };
        let url = url.map(|url| origin(&url).ok_or_else(|| invalid(url))).transpose()?;
        Ok(Some(Self { listen, url, certificate }))
    }
}

/// Converts a URL to the form that browsers send in the header `Origin`. Returns `None` if the URL
/// is invalid or has a path.
fn origin(url: &str) -> Option<String> {
    let parsed: Uri = url.parse().ok()?;
    let (scheme, usual_port) = match parsed.scheme_str()? {
        "https" => ("https", ":443"),
        "http" => ("http", ":80"),
        _ => return None,
    };
    let authority = parsed.authority()?.as_str();
    // Browsers omit the port if it is the scheme's default.
    let host = authority.strip_suffix(usual_port).unwrap_or(authority);
    let is_plain = matches!(parsed.path(), "" | "/") && parsed.query().is_none() && !authority.contains('@');
    is_plain.then(|| format!("{scheme}://{host}").to_ascii_lowercase())
}

impl CertificateFiles {
    /// The coordinator's own certificate and key, in its state directory.
    pub(super) fn of(state_dir: &Path) -> Self {
        let folder = state_dir.join("server");
        Self { certificate: folder.join("cert.pem"), key: folder.join("key.pem") }
    }

    /// Reads the certificate and its key. Both files are read again for each connection, so the
    /// page uses a renewed certificate at once.
    fn read(&self) -> Result<ServerConfig, String> {
        let key = PrivateKeyDer::from_pem_slice(text(&self.key)?.as_bytes());
        let key = key.map_err(|error| invalid(&self.key, &error))?;
        let chain = self.chain()?;
        let config =
            crypto::server().and_then(|config| config.with_no_client_auth().with_single_cert(chain, key));
        config.map_err(|error| invalid(&self.certificate, &error))
    }

    /// Returns the page's certificate, followed by the certificates of the CAs that have signed it.
    fn chain(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let pem = text(&self.certificate)?;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        chain.map_err(|error| invalid(&self.certificate, &error))
    }
}

fn text(path: &Path) -> Result<String, String> {
    let text = files::read(path).map_err(|error| error.to_string())?;
    text.ok_or_else(|| format!("{} does not exist", path.display()))
}

fn invalid(path: &Path, error: &(dyn Error + 'static)) -> String {
    format!("{} is not valid. Cause: {}", path.display(), causes(error))
}

impl Page {
    /// Tries to open the port for the web page. `own` has the paths of the coordinator's own
    /// certificate files.
    pub(super) async fn open(settings: PageSettings, own: CertificateFiles) -> Self {
        let opened = OpenedPage::open(settings.clone(), own.clone()).await;
        let opened = opened.inspect_err(|error| {
            tracing::error!(
                "cannot serve the web page. The coordinator runs without the page, and tries again every {} \
                 s. Cause: {error}",
                RETRY.as_secs()
            );
        });
        Self { settings, own, opened: opened.ok() }
    }

    /// Creates the initial state of the web page. Nobody is signed in yet.
    pub(super) fn site(&self, keeper: &Arc<Keeper>) -> Arc<Site> {
        let site = Site::new(Arc::clone(keeper), Box::new(SystemClock));
        if let Some(opened) = &self.opened {
            site.opened_at(opened.address.clone());
        }
        Arc::new(site)
    }

    /// Waits until the port is open, and then answers browsers until the task is stopped.
    pub(super) async fn serve(self, site: Arc<Site>) {
        let Self { settings, own, mut opened } = self;
        loop {
            if let Some(opened) = opened {
                site.opened_at(opened.address.clone());
                return opened.serve(site).await;
            }
            sleep(RETRY).await;
            opened = OpenedPage::open(settings.clone(), own.clone()).await.ok();
        }
    }
}

impl OpenedPage {
    /// Opens the web page's port, and checks the page's TLS certificate. `own` contains the paths
    /// of the coordinator's own certificate files.
    async fn open(settings: PageSettings, own: CertificateFiles) -> Result<Self, PageError> {
        let PageSettings { listen, url, certificate } = settings;
        let failed = |source| PageError::Listen { address: listen, source };
        let listener = TcpListener::bind(listen).await.map_err(failed)?;
        let bound = listener.local_addr().map_err(failed)?;
        let is_own = certificate.is_none() && !bound.ip().is_loopback();
        let files = certificate.or(is_own.then_some(own));
        let checked = files.clone();
        let certificate_sha256 = blocking(move || -> Result<String, String> {
            let Some(files) = checked else { return Ok(String::new()) };
            files.read()?;
            let chain = files.chain()?;
            Ok(chain.first().filter(|_| is_own).map_or_default(|own| certificate_sha256(own)))
        });
        let certificate_sha256 = certificate_sha256.await.map_err(PageError::Certificate)?;
        let address = Address { bound, encrypted: files.is_some(), url, certificate_sha256 };
        Ok(Self { listener, address, files })
    }

    /// Answers browsers until the task is stopped.
    async fn serve(self, site: Arc<Site>) {
        tracing::info!(address = %self.address.bound, "the web page is ready: run `liftlock page` to open it");
        let (files, connections) = (self.files.map(Arc::new), Connections::default());
        let mut guests = pin!(connections.clone().incoming(self.listener));
        // Dropping this set ends all connections.
        let mut open = JoinSet::new();
        loop {
            tokio::select! {
                Some(Ok(guest)) = guests.next() => {
                    open.spawn(serve_connection(guest, files.clone(), Arc::clone(&site), connections.clone()));
                }
                Some(_) = open.join_next() => {}
                else => return,
            }
        }
    }
}

/// Serves one connection from a browser. Uses TLS if certificate files are given in `files`.
async fn serve_connection(
    guest: ClientStream,
    files: Option<Arc<CertificateFiles>>,
    site: Arc<Site>,
    connections: Connections,
) {
    let Some(address) = guest.connect_info().remote_addr() else { return };
    let Some(files) = files else { return answer(guest, address, site, connections).await };
    let config = match blocking(move || files.read()).await {
        Ok(config) => TlsAcceptor::from(Arc::new(config)),
        Err(why) => {
            tracing::error!(%why, "cannot use the certificate of the web page");
            return;
        }
    };
    if let Ok(Ok(stream)) = timeout(HANDSHAKE, config.accept(guest)).await {
        answer(stream, address, site, connections).await;
    }
}

/// Answers a browser's requests on one connection. At first, the connection has the limits for
/// unauthenticated clients. They are lifted when a signed-in user sends a request on the
/// connection.
async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    address: SocketAddr,
    site: Arc<Site>,
    connections: Connections,
) {
    let pages = router(Arc::clone(&site));
    let answer = ServiceExt::<Request<Incoming>>::map_request(pages, move |request: Request<Incoming>| {
        // Mark the connection as signed in before answering. Otherwise the time limit for unknown
        // clients could close the connection during a slow answer.
        if site.is_signed_in(request.headers()) {
            connections.signed_in(address);
        }
        request
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(answer));
    // An error means that the browser has closed the connection, or was too slow.
    let _ = connection.await;
}

#[cfg(test)]
mod tests {
    use liftlock_identity::subject::{Role, Subject};

    use super::*;
    use crate::testing::keeper;

    #[tokio::test(start_paused = true)]
    async fn web_page_is_served_as_soon_as_its_port_becomes_free() {
        let folder = tempfile::tempdir().unwrap();
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listen = taken.local_addr().unwrap();
        let settings = PageSettings { listen, url: None, certificate: None };
        let page = Page::open(settings, CertificateFiles::of(folder.path())).await;
        let site = page.site(&keeper(folder.path(), SystemClock));
        let url = || {
            let subject = Subject { kind: Role::Operator, name: "alice".to_owned() };
            let peer = crate::testing::peer(subject);
            site.open(peer, "").unwrap().map(|opened| opened.url)
        };
        let served = tokio::spawn(page.serve(Arc::clone(&site)));
        sleep(3 * RETRY).await;
        assert_eq!(url(), None);
        drop(taken);
        let opened = timeout(Duration::from_hours(1), async {
            while url().is_none() {
                sleep(RETRY).await;
            }
        });
        opened.await.unwrap();
        assert_eq!(url(), Some(format!("http://{listen}")));
        served.abort();
    }
}
