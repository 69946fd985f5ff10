//! Asks a server for its certificate.

use async_trait::async_trait;

use crate::HostResult;

/// A TLS client that takes no detour.
#[async_trait]
pub trait Tls: Send + Sync {
    /// Whether the server at this URL presents the first certificate in `pem`.
    async fn presents(&self, url: &str, pem: &[u8]) -> HostResult<bool>;
}
