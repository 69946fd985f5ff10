//! Keeps the agent's certificate valid. A certificate is valid for one day, and the agent uses a
//! new key for each renewal.

use std::time::Duration;

use crate::session::Agent;

/// If a rustls error contains this text, the peer has refused the TLS connection.
const TLS_ALERT: &str = "received fatal alert";

impl Agent {
    /// The time until the agent must ask for a new certificate.
    pub(super) fn until_certificate_renewal(&self) -> Duration {
        Duration::from_millis(self.enrolled.renew_at_ms.saturating_sub(self.place.host.clock.unix_ms()))
    }

    /// Stores a renewed certificate. Returns false if the agent keeps the old one.
    pub(super) fn take_certificate(&mut self, pem: String) -> bool {
        match self.store.renew(&self.enrolled, pem) {
            Ok(renewed) => {
                tracing::info!(
                    ends_at_ms = renewed.ends_at_ms,
                    "received a new certificate from the coordinator"
                );
                self.enrolled = renewed;
                true
            }
            Err(error) => {
                tracing::error!(%error, "cannot use the new certificate; the agent keeps the old one and requests another later");
                false
            }
        }
    }

    /// Stores the CA certificates that the coordinator has sent. Returns true if the newest CA did
    /// not sign the agent's certificate. The agent must then request a new certificate at once.
    pub(super) fn take_authorities(&mut self, ca_pem: String) -> bool {
        if ca_pem.is_empty() {
            return false;
        }
        match self.store.trust(&self.enrolled, ca_pem) {
            Ok(enrolled) => {
                self.enrolled = enrolled;
                !self.enrolled.is_from_newest_ca()
            }
            Err(error) => {
                tracing::error!(%error, "cannot store the coordinator's new CA; the agent tries again at its next connection");
                false
            }
        }
    }

    /// Requests a new certificate if the current one has expired, for example because this node or
    /// the coordinator was off for days. Also requests a new certificate if the coordinator refused
    /// the last TLS connection. In that case, the certificate may have expired by the coordinator's
    /// clock, even if it is still valid by this node's clock.
    pub(super) async fn replace_expired_certificate(&mut self) {
        if self.place.host.clock.unix_ms() < self.enrolled.ends_at_ms
            && !self.last_failure.contains(TLS_ALERT)
        {
            return;
        }
        match self.store.replace_expired(self.place.transport.as_ref(), &self.enrolled).await {
            Ok(enrolled) => {
                tracing::info!("the coordinator has replaced the agent's expired certificate");
                self.enrolled = enrolled;
            }
            Err(error) => {
                let error = error.to_string();
                if error != self.last_refusal {
                    tracing::warn!(
                        error,
                        "cannot replace the agent's expired certificate; the agent keeps trying"
                    );
                    self.last_refusal = error;
                }
            }
        }
    }
}
