//! The web page for operators.
//!
//! The coordinator makes the HTML. [`access`] decides who may see the page. [`routes`], [`sign_in`]
//! and [`orders`] answer the requests of browsers. [`liftlock_view::html`] turns views into HTML.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use http::HeaderMap;
use http::header::{HOST, HeaderName, ORIGIN};
use liftlock_identity::authority::{IdentityError, now_s};
use liftlock_identity::clock::Clock;
use liftlock_identity::subject::Peer;
use liftlock_keeper::Keeper;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::v1;

mod access;
mod frame;
mod logs;
mod orders;
mod routes;
mod sign_in;

use access::{Access, Visitor};
pub(crate) use routes::router;

pub use liftlock_https::is_loopback;
pub use liftlock_view::html::report;

/// The web page that a running coordinator serves to operators.
pub(crate) struct Site {
    keeper: Arc<Keeper>,
    clock: Box<dyn Clock>,
    access: Access,
    /// The address at which browsers reach the page. Unset until the coordinator has opened the
    /// page's port.
    address: OnceLock<Address>,
}

/// The address at which browsers reach the web page.
#[derive(Debug, Clone)]
pub(crate) struct Address {
    /// The address on which the coordinator listens for browsers.
    pub(crate) bound: SocketAddr,
    /// Whether the coordinator encrypts the connections.
    pub(crate) encrypted: bool,
    /// The configured URL, such as `https://upgrades.example`.
    pub(crate) url: Option<String>,
    /// The SHA-256 fingerprint of the page's TLS certificate, in lower-case hexadecimal. This field
    /// is set only if the coordinator's own CA has signed the certificate. Otherwise it is empty.
    pub(crate) certificate_sha256: String,
}

impl Site {
    /// Creates the page. Its port is not open yet, and nobody is signed in.
    pub(crate) fn new(keeper: Arc<Keeper>, clock: Box<dyn Clock>) -> Self {
        Self { keeper, clock, access: Access::default(), address: OnceLock::new() }
    }

    /// Stores the address at which browsers reach the page. Does nothing if an address is already
    /// stored.
    pub(crate) fn opened_at(&self, address: Address) {
        let _ = self.address.set(address);
    }

    /// Creates a sign-in code for the owner of the certificate `peer`. `host` is the host name that
    /// the caller used to reach the coordinator. Returns `None` if the web page is not listening on
    /// its port yet.
    pub(crate) fn open(&self, peer: Peer, host: &str) -> Result<Option<v1::OpenPageResponse>, IdentityError> {
        let Some(address) = self.address.get() else { return Ok(None) };
        let code = self.access.invite(peer, self.clock.steady_ms())?;
        let host = self.outside(host);
        let certificate_sha256 = address.certificate_sha256.clone();
        Ok(Some(v1::OpenPageResponse { url: address.url(&host), code, certificate_sha256, host }))
    }

    /// The page's address for a notification; `None` until the page listens.
    pub(crate) fn link(&self) -> Option<String> {
        Some(self.address.get()?.url(&self.outside("")))
    }

    /// What the page calls the cluster: its own name, or else the coordinator's.
    fn cluster(&self) -> String {
        self.keeper.cluster_name().unwrap_or_else(|| self.outside(""))
    }

    /// Returns the host name or address at which other machines reach the coordinator. Normally
    /// this is `host`. If `host` is empty or a loopback address, returns the coordinator's first
    /// configured name instead.
    fn outside(&self, host: &str) -> String {
        let named = self.keeper.url().parse::<CoordinatorUrl>().ok();
        match named {
            Some(named) if host.is_empty() || is_loopback(host) => named.host().to_owned(),
            _ => host.to_owned(),
        }
    }

    /// Whether a request with these headers comes from someone who is signed in.
    pub(crate) fn is_signed_in(&self, headers: &HeaderMap) -> bool {
        self.visitor(headers).is_some()
    }

    /// Returns the visitor who has sent a request. Returns `None` if the browser has no session, or
    /// if the visitor's certificate has expired or was revoked.
    fn visitor(&self, headers: &HeaderMap) -> Option<Visitor> {
        let visitor = self.access.visitor(sign_in::cookie(headers)?, self.clock.steady_ms())?;
        let is_valid = now_s(self.clock.as_ref()) <= visitor.peer.not_after_s;
        (is_valid && self.keeper.check_peer(&visitor.peer).is_ok()).then_some(visitor)
    }

    /// Whether the request comes from a page of this site. This checks the header `Origin`, which
    /// browsers send with every form.
    fn is_from_own_page(&self, headers: &HeaderMap) -> bool {
        let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        let Some(origin) = text(ORIGIN) else { return false };
        let host = origin.split_once("://").map(|(_, host)| host);
        let own = self.address.get().and_then(|address| address.url.as_deref());
        own == Some(origin) || host.is_some() && host == text(HOST)
    }
}

impl Address {
    /// Returns the URL of the web page. `host` is the host name that the caller uses to reach the
    /// coordinator. The first matching case applies:
    /// 1. If a URL is configured, returns that URL.
    /// 2. If the page listens on a loopback address, or if `host` is empty, builds the URL from the
    ///    listening address.
    /// 3. Otherwise builds the URL from `host`.
    fn url(&self, host: &str) -> String {
        let scheme = if self.encrypted { "https" } else { "http" };
        match &self.url {
            Some(url) => url.clone(),
            None if self.bound.ip().is_loopback() || host.is_empty() => format!("{scheme}://{}", self.bound),
            None => format!("{scheme}://{host}:{}", self.bound.port()),
        }
    }
}

#[cfg(test)]
mod tests;
