//! Keeps a rollout and kured from taking nodes down at the same time.

use liftlock_proto::v1::{KuredFacts, KuredLock};

use super::Rollout;
use super::hold::Hold;
use crate::plan::gates::request::KURED_LOCK;

impl Rollout {
    /// Whether Liftlock should hold kured's lock now. A paused or halted rollout keeps it, because a
    /// node may be down.
    pub fn wants_kured_lock(&self) -> bool {
        !self.is_final() && !self.plan.policy.accepts(KURED_LOCK.name)
    }
}

impl Hold {
    /// Waits while kured reboots a node, or could start to. A holder that is no node does not count:
    /// operators enter one to turn reboots off.
    pub fn by_kured(kured: &KuredFacts, is_node: impl Fn(&str) -> bool) -> Option<Self> {
        let problem = |KuredLock { daemon_set, holders, has_room }: &KuredLock| match holders
            .iter()
            .find(|holder| is_node(holder))
        {
            Some(node) => Some(format!(
                "kured is rebooting {node}. Hint: If that reboot will never end, remove the lock from the \
                     annotations of the DaemonSet {daemon_set}"
            )),
            None => has_room.then(|| format!("Liftlock has not taken the lock of {daemon_set} yet")),
        };
        let unread = (!kured.unread.is_empty()).then(|| kured.unread.clone());
        let found = unread.or_else(|| kured.locks.iter().find_map(problem))?;
        Some(Self::Gate { name: KURED_LOCK.name, found })
    }
}
