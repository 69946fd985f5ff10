//! The largest sizes that Liftlock supports.

/// The most Nodes in a cluster for which Liftlock makes a plan. Kubernetes supports 5,000.
pub const MAX_NODES: usize = 6000;

/// The maximum size of a message from an agent, in bytes. A control plane's report on
/// [`MAX_NODES`] Nodes or on their pods fits into it.
pub const MAX_AGENT_MESSAGE: usize = 32 << 20;
