//! Finds the API servers that can take the clients of this node's server.

use std::net::{IpAddr, SocketAddr};

use futures::future::join_all;
use liftlock_agent_host::{HostError, HostResult, Route};
use serde::Deserialize;

use super::access::Access;
use super::get;

/// Each API server keeps its address in this object while it runs.
const SERVERS: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";

#[derive(Deserialize)]
struct EndpointSlice {
    endpoints: Option<Vec<Endpoint>>,
}

#[derive(Deserialize)]
struct Endpoint {
    addresses: Vec<IpAddr>,
}

/// `own` is the URL of this node's server. All servers behind the Service have the same port.
pub(super) async fn route(admin: &Access, own: &str) -> HostResult<Option<Route>> {
    let slice: Option<EndpointSlice> = admin.json_opt("cannot list the API servers", &get(SERVERS)?).await?;
    let own: SocketAddr = own.trim_start_matches("https://").parse().map_err(|_| HostError::Malformed {
        what: "cannot find the address of this node's API server".to_owned(),
        why: format!("{own} is not an IP address with a port"),
    })?;
    let endpoints = slice.and_then(|slice| slice.endpoints).unwrap_or_default();
    let others = endpoints.into_iter().flat_map(|endpoint| endpoint.addresses).filter(|ip| *ip != own.ip());
    let answers = join_all(others.map(|ip| if_ready(admin, SocketAddr::new(ip, own.port())))).await;
    let others: Vec<SocketAddr> = answers.iter().flatten().copied().collect();
    if others.is_empty() {
        return answers.into_iter().find_map(Result::err).map_or(Ok(None), Err);
    }
    Ok(Some(Route { own, bound: None, others }))
}

async fn if_ready(admin: &Access, server: SocketAddr) -> HostResult<SocketAddr> {
    let access = admin.by_detour_to(format!("https://{server}"));
    let answer = access.text(&get("/readyz")?).await;
    answer
        .map(|_| server)
        .map_err(|refusal| access.error("no other API server can take the clients", &refusal))
}
