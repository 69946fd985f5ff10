//! Checks certificates.

use async_trait::async_trait;

use crate::HostResult;

/// A TLS client that takes no detour.
#[async_trait]
pub trait Tls: Send + Sync {
    /// Whether the server at this URL presents the first certificate in `pem`.
    async fn presents(&self, url: &str, pem: &[u8]) -> HostResult<bool>;
    /// Whether `key` is the private key of the first certificate in `certificate`. Both are PEM.
    fn is_pair(&self, certificate: &[u8], key: &[u8]) -> bool;
}
