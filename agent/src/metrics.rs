//! The agent's metrics. docs/guides/monitoring.md explains them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_host::Host;
use liftlock_agent_node::backup::inventory::Stored;
use liftlock_proto::metrics::{Labels, Metrics, server};
use liftlock_proto::name::NodeName;

use crate::identity::IdentityStore;
use crate::network::relay::Relay;
use crate::session::ConnectionStatus;

/// The sources of the agent's metrics.
pub struct Source {
    /// Gives access to this machine, where the backups are stored.
    pub host: Host,
    /// This node's name.
    pub node: NodeName,
    /// The store from which the agent's certificate is read.
    pub store: IdentityStore,
    /// The connection to the coordinator.
    pub contact: Arc<ConnectionStatus>,
}

/// Serves the metrics at `address`. If the agent has a separate network process,
/// that process opens the port.
pub async fn serve(address: SocketAddr, source: Source, relay: Option<Relay>) {
    let source = Arc::new(source);
    let text = move || {
        let source = Arc::clone(&source);
        async move { metrics(&source).await.to_string() }
    };
    match relay {
        Some(relay) => relay.serve_metrics(address, text).await,
        None => server::serve(address, text).await,
    }
}

async fn metrics(source: &Source) -> Metrics {
    let now_ms = source.host.clock.unix_ms();
    let mut metrics = Metrics::default();
    metrics.version("liftlock_agent_build", liftlock_proto::VERSION);
    let connected = if source.contact.is_connected() { 1.0 } else { 0.0 };
    metrics.gauge(
        "liftlock_agent_connected",
        "Whether the agent is connected to the coordinator",
        [(Labels::new(), connected)],
    );
    metrics.gauge(
        "liftlock_agent_last_connected_timestamp_seconds",
        "When the agent was last connected to the coordinator",
        source.contact.last_ms(now_ms).map(unlabelled),
    );
    let certificate = source.store.load().ok().flatten();
    metrics.gauge(
        "liftlock_agent_certificate_expiry_timestamp_seconds",
        "When the agent's client certificate expires",
        certificate.map(|enrolled| unlabelled(enrolled.ends_at_ms)),
    );
    // Ignore errors here, because `liftlock backups` reports them.
    let backup = Stored::newest(&source.host, &source.node).await.ok().flatten();
    metrics.gauge(
        "liftlock_agent_backup_timestamp_seconds",
        "When the newest complete backup was made",
        backup.as_ref().map(|backup| unlabelled(backup.name.taken_at_ms())),
    );
    metrics.gauge(
        "liftlock_agent_backup_size_bytes",
        "The size of the newest complete backup",
        backup.map(|backup| (Labels::new(), bytes(backup.bytes))),
    );
    metrics
}

/// Returns a metric sample without labels. The sample's value is `ms` converted to seconds.
fn unlabelled(ms: u64) -> (Labels, f64) {
    (Labels::new(), Duration::from_millis(ms).as_secs_f64())
}

#[expect(clippy::cast_precision_loss, reason = "a rounded size is good enough for a graph")]
fn bytes(size: u64) -> f64 {
    size as f64
}
