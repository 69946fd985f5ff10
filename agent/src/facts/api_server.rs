//! Reads the state of this control plane's own API server, and finds out which deprecated APIs are
//! in use.

use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_agent_node::graceful_shutdown;
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_proto::v1::{ApiServerFacts, GracefulReason, GracefulShutdown, RequestedApi};

use super::or_unread;

/// Reads whether this node's API server is ready, and which deprecated APIs clients request from
/// it.
pub(crate) async fn api_server(host: &Host) -> ApiServerFacts {
    or_unread(ask(host).await, |facts| &mut facts.unread)
}

/// Why the agent will not stop this node's API server early. An unreadable manifest is reported as
/// an obstacle, not here.
pub(super) async fn graceful_shutdown(host: &Host) -> Vec<GracefulShutdown> {
    match StaticPod::read(host.files.as_ref(), &host.layout, "kube-apiserver").await {
        Ok(Some(pod)) if host.shortcuts.end_useless_api_server => graceful_shutdown::reasons(&pod),
        Ok(Some(_)) => {
            let setting = "end-useless-api-server".to_owned();
            vec![GracefulShutdown { reason: GracefulReason::Configured.into(), setting }]
        }
        Ok(None) | Err(_) => Vec::new(),
    }
}

async fn ask(host: &Host) -> HostResult<ApiServerFacts> {
    let mut own = host.kube.own_api_server().await?;
    let mut requested = Vec::new();
    // Read the metrics only from a ready API server, because an unready one may not serve them. For
    // an unready server, report only the failed readiness check.
    if own.unready.is_empty() {
        match host.kube.deprecated_apis_in_use().await {
            Ok(found) => requested = found,
            // The API server has passed its readiness check, but does not answer the request for
            // metrics. This can happen if etcd has just stopped.
            Err(error @ HostError::Api { transient: true, .. }) => own.unready = error.to_string(),
            Err(error) => return Err(error),
        }
    }
    let deprecated =
        requested.into_iter().map(|(api, removed_in)| RequestedApi { api, removed_in: removed_in.into() });
    Ok(ApiServerFacts {
        unread: String::new(),
        address: own.address,
        unready: own.unready,
        deprecated: deprecated.collect(),
    })
}
