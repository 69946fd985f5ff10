//! The way around this node's API server.

use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;

use crate::HostResult;
use crate::lease::Permit;

/// Passes the connections that arrive for this node's API server to other control planes.
///
/// A detour never refuses a connection. It closes by itself when the agent's process ends, and
/// new connections then reach this node's server again.
#[async_trait]
pub trait Detour: Send + Sync {
    /// Whether new connections take the detour.
    async fn is_open(&self) -> bool;
    /// Opens the detour for new connections. Open connections stay with this node's server. So do
    /// the node's own components, because they expect this server's certificate.
    async fn open(&self, permit: &Permit, route: &Route) -> HostResult<()>;
    /// Closes the detour, and removes what an earlier agent process has left of one. Connections
    /// that have taken the detour are not cut. Needs no lease, because it follows the end of one.
    async fn close(&self) -> HostResult<()>;
}

/// Where a detour starts, and where it leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The advertised address of this node's API server.
    pub own: SocketAddr,
    /// The only address on which that server listens; `None` for all addresses of the node.
    pub bound: Option<IpAddr>,
    /// The other API servers that can take its clients.
    pub others: Vec<SocketAddr>,
}
