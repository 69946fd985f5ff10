//! Certificates that are revoked before they expire.

use serde::{Deserialize, Serialize};

use super::subject::{Peer, Subject};

/// Revokes all certificates that were issued to one agent or user up to a certain time. To get
/// another certificate, the agent or user needs a new join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Revocation {
    /// The owner of the certificates.
    pub subject: Subject,
    /// The revocation covers every certificate that became valid at or before this time, in seconds
    /// since the Unix epoch.
    pub up_to_s: i64,
}

impl Revocation {
    /// Returns whether this certificate is revoked.
    pub fn covers(&self, peer: &Peer) -> bool {
        peer.subject == self.subject && peer.not_before_s <= self.up_to_s
    }
}
