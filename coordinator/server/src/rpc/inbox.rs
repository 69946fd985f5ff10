//! The queue through which the messages of all agents reach the keeper. One thread at a time empties
//! it, and handles all waiting messages in one [`Turn`].

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use liftlock_keeper::{Keeper, Turn};
use tokio::sync::mpsc;

/// The most entries in the queue. When it is full, the coordinator stops reading from agents.
const CAPACITY: usize = 65_536;

/// The most entries in one turn. Operators' requests and new leases wait for the end of the turn.
const TURN: usize = 512;

type Entry = Box<dyn FnOnce(&mut Turn<'_>) + Send>;

/// The queue. Its task ends when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Inbox(mpsc::Sender<Entry>);

impl Inbox {
    pub(super) fn open(keeper: Arc<Keeper>) -> Self {
        let (sender, mut waiting) = mpsc::channel::<Entry>(CAPACITY);
        tokio::spawn(async move {
            let mut entries = Vec::new();
            while waiting.recv_many(&mut entries, TURN).await > 0 {
                let entries = std::mem::take(&mut entries);
                let handle = |turn: &mut Turn<'_>| {
                    for entry in entries {
                        // A panic is logged, and must not cost other agents their messages.
                        let _ = catch_unwind(AssertUnwindSafe(|| entry(turn)));
                    }
                };
                let _ = super::with_keeper(&keeper, |keeper| {
                    keeper.turn(handle);
                    Ok(())
                })
                .await;
            }
        });
        Self(sender)
    }

    /// Queues `entry`, and does not wait for its turn. Entries are handled in order.
    pub(super) async fn put(&self, entry: impl FnOnce(&mut Turn<'_>) + Send + 'static) {
        // This fails only while the runtime shuts down.
        let _ = self.0.send(Box::new(entry)).await;
    }
}
