//! The agent's side of the session with the coordinator. The agent connects, identifies itself, and
//! carries out valid orders.

use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_engine::fence::FenceError;
use liftlock_agent_engine::journal::JournalError;
use tokio::sync::watch;

use crate::identity::{Enrolled, IdentityStore};

mod admission;
mod advice;
mod backoff;
mod cleanup;
mod connection_status;
mod duties;
pub mod enrolling;
mod fact_requests;
mod fitting;
mod grpc_stream;
pub(crate) mod join_credentials;
mod lease_reporter;
mod order;
mod outbox;
mod preparing;
mod questions;
mod renewal;
mod taint_requests;
mod tasks;
mod transport;
mod unchanged;

pub use admission::PINNED_CA;
use backoff::Backoff;
pub use connection_status::ConnectionStatus;
use duties::Duties;
pub use duties::{AgentContext, LeasedSteps, PreparationTable};
use grpc_stream::Broken;
use outbox::Outbox;
pub use tasks::{Tasks, Threads};
pub use transport::{IncomingMessages, TlsTransport, Transport, TransportError, jitter};

/// Why the agent cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The agent cannot read or write its own files.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The file that stores the highest fencing token cannot be read or written, so the agent does
    /// not know which leases it must refuse.
    #[error(transparent)]
    Fence(#[from] FenceError),
    /// A thread of the agent failed.
    #[error("a thread of the agent failed. Cause: {0}")]
    Thread(String),
    /// The engine failed while it was working on a lease.
    #[error("{0}")]
    Engine(String),
}

/// The agent of one node.
pub struct Agent {
    place: AgentContext,
    store: IdentityStore,
    enrolled: Enrolled,
    outbox: Arc<Outbox>,
    duties: Duties,
    boot_id: String,
    backoff: Backoff,
    /// The time at which the current connection began, on the monotonic clock. `None` without a
    /// connection.
    connected_at: Option<Duration>,
    /// The error of the last attempt to connect. If the next attempt fails with the same error, the
    /// agent logs no second warning.
    last_failure: String,
    /// The error of the last attempt to replace an expired certificate. If the next attempt fails
    /// with the same error, the agent logs no second warning.
    last_refusal: String,
    contact: Arc<ConnectionStatus>,
}

impl Agent {
    /// Creates the agent from the files in its state folder. If a lease was unfinished when the
    /// agent last stopped, loads that lease too. The agent starts no work until it gets an order
    /// from the coordinator.
    pub async fn open(
        place: AgentContext,
        store: IdentityStore,
        enrolled: Enrolled,
    ) -> Result<Self, StartError> {
        let outbox = Arc::new(Outbox::default());
        let duties = Duties::open(place.clone(), Arc::clone(&outbox)).await?;
        let boot_id = place.host.boot_id().await.unwrap_or_default();
        let (backoff, last_failure) = (Backoff::default(), String::new());
        let contact = Arc::default();
        Ok(Self {
            place,
            store,
            enrolled,
            outbox,
            duties,
            boot_id,
            backoff,
            connected_at: None,
            last_failure,
            last_refusal: String::new(),
            contact,
        })
    }

    /// A shared handle that always shows the current state of the connection to the coordinator.
    pub fn connection_status(&self) -> Arc<ConnectionStatus> {
        Arc::clone(&self.contact)
    }

    /// Runs the agent until `stop` becomes true. Stopping the agent does not end a lease: its
    /// journal stays open, and running commands continue in their systemd units.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) -> Result<(), StartError> {
        tracing::info!(node = %self.place.node, coordinator = %self.enrolled.coordinator, "the agent has started and is connecting to the coordinator");
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => Ok(()),
            error = self.serve() => Err(error),
        }
    }

    /// Connects to the coordinator, and reconnects whenever the connection is lost. Returns only if
    /// the agent cannot continue.
    async fn serve(&mut self) -> StartError {
        self.show_status("connecting");
        loop {
            self.replace_expired_certificate().await;
            match self.run_stream().await {
                Broken::EngineFailed(error) => return StartError::Engine(error.to_string()),
                Broken::State(error) => return error,
                broken => self.lost(&broken.to_string()),
            }
            let wait = self.backoff.next(self.place.transport.jitter());
            self.place.host.clock.sleep(wait).await;
        }
    }

    fn connected(&mut self, version: &str) {
        self.connected_at = Some(self.place.host.clock.monotonic());
        self.last_failure.clear();
        self.contact.begins();
        tracing::info!(coordinator = %self.enrolled.coordinator, version, "connected to the coordinator");
    }

    fn lost(&mut self, why: &str) {
        self.contact.ends(self.place.host.clock.unix_ms());
        if let Some(connected_at) = self.connected_at.take() {
            let lasted = self.place.host.clock.monotonic().saturating_sub(connected_at);
            self.backoff.was_connected(lasted);
        }
        if self.last_failure == why {
            tracing::debug!(why, "no connection to the coordinator");
        } else {
            tracing::warn!(why, "no connection to the coordinator; the agent keeps trying");
        }
        why.clone_into(&mut self.last_failure);
        self.show_status(&format!("not connected: {why}"));
    }

    /// Shows the state of the connection and of the lease in `systemctl status`.
    fn show_status(&self, connection: &str) {
        let status = format!("{connection}; {}", self.duties.status());
        if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Status(&status)]) {
            tracing::debug!(%error, "cannot send the status to systemd");
        }
    }
}

#[cfg(test)]
mod tests;
