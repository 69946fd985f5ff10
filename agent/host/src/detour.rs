//! The ways around this node's API server and etcd member.

use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
pub use liftlock_proto::argv::Around;

use crate::HostResult;
use crate::lease::Permit;

/// Passes the connections that arrive for a server of this node to other control planes.
///
/// A detour never refuses a connection. It closes by itself when the agent's process ends, and
/// new connections then reach this node's server again.
#[async_trait]
pub trait Detour: Send + Sync {
    /// Whether the node has the programs that a detour needs.
    fn is_possible(&self) -> bool;
    /// Whether new connections take the detour.
    async fn is_open(&self, around: Around) -> bool;
    /// Whether the detour has closed itself, because other machines could not connect to it. Stays true
    /// until [`Self::close`].
    async fn is_unreachable(&self, around: Around) -> bool;
    /// Opens the detour for new connections. Open connections stay with this node's server.
    async fn open(&self, permit: &Permit, around: Around, route: &Route) -> HostResult<()>;
    /// Closes the detour, and removes what an earlier agent process has left of one. Needs no
    /// lease, because it follows the end of one.
    async fn close(&self, around: Around) -> HostResult<()>;
}

/// Where a detour starts, and where it leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The address at which this node's own components reach the server.
    pub own: SocketAddr,
    /// The only address whose connections take the detour; `None` for all addresses of the node.
    pub bound: Option<IpAddr>,
    /// The other servers that can take the clients.
    pub others: Vec<SocketAddr>,
}
