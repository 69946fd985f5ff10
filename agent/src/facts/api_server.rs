//! Reads the state of this control plane's own API server, and finds out which deprecated APIs are
//! in use.

use liftlock_proto::v1::{ApiServerFacts, RequestedApi};

use super::or_unread;
use crate::host::{Host, HostError, HostResult};

/// Reads whether this node's API server is ready, and which deprecated APIs clients request from
/// it.
pub(crate) async fn api_server(host: &Host) -> ApiServerFacts {
    or_unread(ask(host).await, |facts| &mut facts.unread)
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
