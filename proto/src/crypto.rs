//! The one library that does the cryptography of all TLS connections.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier};

/// The algorithms of `ring`. They include no post-quantum key exchange.
#[expect(deprecated, reason = "signatures and certificates use ring too, and deny.toml allows one provider")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes libraries such as tonic use the [`provider`]. A second call does nothing.
pub fn install() {
    _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// The start of a client's configuration. Fails only if the provider has no version of TLS.
pub fn client() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, rustls::Error> {
    ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()
}

/// The start of a server's configuration. Fails only if the provider has no version of TLS.
pub fn server() -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, rustls::Error> {
    ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()
}
