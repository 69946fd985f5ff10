//! The simulated time, as a node's agent reads it.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_host::Clock;

use super::node::NodeTwin;
use super::world::World;

#[async_trait]
impl Clock for NodeTwin {
    fn monotonic(&self) -> Duration {
        self.world(|world| world.now())
    }

    fn unix_ms(&self) -> u64 {
        self.world(|world: &mut World| world.unix_ms(&self.name))
    }

    async fn sleep(&self, duration: Duration) {
        let _: Option<()> = self.wait(duration, |_| None).await;
    }
}
