//! Records whether the agent is connected to the coordinator. The agent's metrics report this
//! state.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The state of the connection to the coordinator.
#[derive(Debug, Default)]
pub struct ConnectionStatus {
    connected: AtomicBool,
    /// The time at which the last connection ended, in milliseconds since the Unix epoch; 0 if no
    /// connection has ended yet.
    ended_at_ms: AtomicU64,
}

impl ConnectionStatus {
    /// Whether the agent is connected.
    pub fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    /// The time at which the agent was last connected, in milliseconds since the Unix epoch.
    /// Returns `now_ms` if the agent is connected now. Returns `None` if the agent has not
    /// connected since its start.
    pub fn last_ms(&self, now_ms: u64) -> Option<u64> {
        let ended_at_ms = self.ended_at_ms.load(Ordering::Relaxed);
        if self.is_connected() {
            Some(now_ms)
        } else {
            Some(ended_at_ms).filter(|ended_at_ms| *ended_at_ms > 0)
        }
    }

    pub(super) fn begins(&self) {
        self.connected.store(true, Ordering::Relaxed);
    }

    /// Records the end of the connection. Does nothing if the agent was not connected.
    pub(super) fn ends(&self, now_ms: u64) {
        if self.connected.swap(false, Ordering::Relaxed) {
            self.ended_at_ms.store(now_ms, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_connection_attempt_does_not_count_as_contact_with_the_coordinator() {
        let contact = ConnectionStatus::default();
        contact.ends(5);
        assert_eq!(contact.last_ms(6), None);
        contact.begins();
        assert_eq!(contact.last_ms(7), Some(7));
        contact.ends(8);
        contact.ends(9);
        assert_eq!((contact.is_connected(), contact.last_ms(10)), (false, Some(8)));
    }
}
