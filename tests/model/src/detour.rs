//! Simulates the detour around a node's API server.

use async_trait::async_trait;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{Detour, HostResult, Route};

use super::node::{NodeTwin, refusal};

/// Where the clients are that connect to a machine's API server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Clients {
    /// The machine's own server has all of them.
    #[default]
    Here,
    /// The detour is open, but earlier connections are still with the machine's own server.
    Leaving,
    /// All of them have taken the detour.
    Elsewhere,
}

#[async_trait]
impl Detour for NodeTwin {
    async fn is_open(&self) -> bool {
        self.machine(|machine| machine.clients).is_ok_and(|clients| clients != Clients::Here)
    }

    async fn open(&self, _: &Permit, _: &Route) -> HostResult<()> {
        let refused = || refusal("cannot open the detour", "nft", "the kernel refuses", false);
        self.change("open the detour", refused, |_| ()).await?;
        self.machine(|machine| machine.clients = Clients::Leaving)
    }

    async fn close(&self) -> HostResult<()> {
        self.machine(|machine| machine.clients = Clients::Here)
    }
}
