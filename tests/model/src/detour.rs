//! Simulates the detours around a node's API server and etcd member.

use async_trait::async_trait;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{Around, Detour, HostResult, Route};

use super::machine::{Clients, Machine};
use super::node::{NodeTwin, refusal};

#[async_trait]
impl Detour for NodeTwin {
    async fn is_open(&self, around: Around) -> bool {
        self.machine(|machine| *clients_of(machine, around)).is_ok_and(|clients| clients != Clients::Here)
    }

    fn is_possible(&self) -> bool {
        true
    }

    async fn is_unreachable(&self, around: Around) -> bool {
        around == Around::ApiServer && self.world(|world| world.closed_detours.contains(&self.name))
    }

    async fn open(&self, _: &Permit, around: Around, _: &Route) -> HostResult<()> {
        let refused = || refusal("cannot open the detour", "nft", "the kernel refuses", false);
        let change = if around == Around::Etcd { "open etcd's detour" } else { "open the detour" };
        self.change(change, refused, |_| ()).await?;
        self.machine(|machine| *clients_of(machine, around) = Clients::Leaving)
    }

    async fn close(&self, around: Around) -> HostResult<()> {
        self.machine(|machine| *clients_of(machine, around) = Clients::Here)
    }
}

fn clients_of(machine: &mut Machine, around: Around) -> &mut Clients {
    match around {
        Around::ApiServer => &mut machine.clients,
        Around::Etcd => &mut machine.etcd_clients,
    }
}
