//! Notifications about rollouts: by webhook, Slack or e-mail (`[[notify]]` in the coordinator's
//! configuration).
//!
//! No part of a rollout depends on notifications. The notifier only reads the newest rollout. It
//! keeps the pending notifications apart from the records, in one outbox for each destination.
//!
//! A notification is removed from its outbox when the destination has accepted it. If the
//! coordinator stops after the destination has answered but before the outbox is stored, the
//! notification is sent again with the same id.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use liftlock_core::notice::Topic;
use liftlock_identity::clock::{Clock, SystemClock};
use liftlock_keeper::Keeper;
use liftlock_proto::v1;
use tokio::time::{sleep, timeout};

use crate::blocking::blocking;
use crate::page::Site;

mod delivery;
mod mail;
mod notice;
mod outbox;
pub(crate) mod settings;
mod shelf;
mod webhook;

#[cfg(test)]
mod tests;

use delivery::DeliveryError;
use notice::{Notice, RolloutSnapshot};
use outbox::Outbox;
use settings::Destination;
pub(crate) use shelf::Shelf;

/// The longest time that the notifier waits for a change of the rollout. After this time, the
/// notifier checks the rollout even if nothing has changed. The check finds a rollout that has been
/// blocked for too long, and failed notifications that need a retry.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The pause after each check of the rollout. During an upgrade the rollout changes many times a
/// second, and this pause limits how often it is checked.
const PAUSE: Duration = Duration::from_secs(2);

/// Sends notifications to the destinations in the coordinator's configuration.
#[derive(Default)]
pub struct Notifier {
    /// The name of the coordinator's machine.
    coordinator: String,
    posts: Vec<DestinationQueue>,
}

/// A destination of notifications, and the state that the coordinator stores for it.
struct DestinationQueue {
    to: Destination,
    shelf: Shelf,
    outbox: Mutex<Outbox>,
}

impl Notifier {
    /// Loads each destination's state. A read error is only logged, because the coordinator must
    /// start even if notifications do not work.
    pub(crate) fn open(to: Vec<Destination>, coordinator: String, shelf: &Shelf) -> Self {
        Self { coordinator, posts: to.into_iter().map(|to| DestinationQueue::open(to, shelf)).collect() }
    }

    /// Sends notifications until the coordinator stops. A destination that does not answer does not
    /// delay the others.
    pub(crate) async fn run(self: Arc<Self>, keeper: Arc<Keeper>, page: Option<Arc<Site>>) {
        join_all(self.posts.iter().map(|post| post.run(&keeper, &self.coordinator, page.as_deref()))).await;
    }

    /// Describes each destination. If `test` is true, also sends a test message to each
    /// destination, and reports whether sending succeeded.
    pub async fn destinations(&self, test: bool) -> Vec<v1::NotifyDestination> {
        let notice = test.then(|| Notice::test(&self.coordinator, SystemClock.now()));
        join_all(self.posts.iter().map(|post| post.describe(notice.as_ref()))).await
    }

    /// Returns the name of each notification destination, together with the number of notifications
    /// that still have to be delivered to it.
    pub fn waiting(&self) -> impl Iterator<Item = (&str, usize)> {
        self.posts.iter().map(|post| (post.to.name.as_str(), post.outbox().len()))
    }
}

impl DestinationQueue {
    fn open(to: Destination, shelf: &Shelf) -> Self {
        let outbox = shelf.load(&to.name).unwrap_or_else(|why| {
            tracing::warn!(
                "cannot read the pending notifications for the destination {}, so they are lost. Cause: {why}",
                to.name
            );
            Outbox::default()
        });
        Self { to, shelf: shelf.clone(), outbox: Mutex::new(outbox) }
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(&self, keeper: &Arc<Keeper>, coordinator: &str, page: Option<&Site>) {
        let mut changes = keeper.changes();
        loop {
            let seen = rollout_snapshot(keeper, page.and_then(Site::link)).await;
            self.serve(seen.as_ref(), coordinator).await;
            let _ = timeout(RECHECK_INTERVAL, changes.changed()).await;
            sleep(PAUSE).await;
        }
    }

    /// Adds a notification for each new event of the rollout, and sends all notifications that are
    /// due.
    async fn serve(&self, seen: Option<&RolloutSnapshot>, coordinator: &str) {
        self.change(|outbox| outbox.enqueue_new_events(seen, &self.to, coordinator, now_ms())).await;
        let due = self.outbox().due(now_ms());
        for notice in due {
            self.send(&notice).await;
        }
    }

    async fn send(&self, notice: &Notice) {
        let (name, Notice { id, title, .. }) = (&self.to.name, notice);
        match self.to.via.deliver(notice, now_ms()).await {
            Ok(()) => {
                tracing::info!("sent the notification \"{title}\" to {name}");
                self.change(|outbox| outbox.accepted(id, now_ms())).await;
            }
            // Another attempt would repeat the mail for the recipients who have it.
            Err(error @ DeliveryError::Recipients { .. }) => {
                tracing::warn!(
                    "sent the notification \"{title}\" to {name}, but not to everybody. Cause: {error}"
                );
                self.change(|outbox| {
                    outbox.accepted(id, now_ms());
                    outbox.failure = Some(error.to_string());
                })
                .await;
            }
            Err(error) => {
                let why = error.to_string();
                let again = self.change(|outbox| outbox.failed(id, &why, now_ms())).await;
                let next = if again {
                    "The coordinator will try again"
                } else {
                    "The coordinator will not try again"
                };
                tracing::warn!(
                    "could not send the notification \"{title}\" to {name}. Cause: {why}. Note: {next}"
                );
            }
        }
    }

    /// Applies `change` to the destination's outbox, which holds the unsent notifications. Then
    /// writes the outbox to its shelf. If the write fails, a restart of the coordinator may repeat
    /// or lose notifications.
    async fn change<T>(&self, change: impl FnOnce(&mut Outbox) -> T) -> T {
        let (result, changed) = {
            let mut outbox = self.outbox();
            let before = outbox.clone();
            let result = change(&mut outbox);
            (result, (*outbox != before).then(|| outbox.clone()))
        };
        if let Some(outbox) = changed {
            let (place, name) = (self.shelf.clone(), self.to.name.clone());
            let stored = blocking(move || place.store(&name, &outbox)).await;
            if let Err(error) = stored {
                tracing::warn!(
                    "cannot record which notifications the destination {} has accepted. Cause: {error}. \
                     Note: If the coordinator restarts, some notifications may be repeated or lost",
                    self.to.name
                );
            }
        }
        result
    }

    async fn describe(&self, test: Option<&Notice>) -> v1::NotifyDestination {
        let tested = match test {
            Some(notice) => Some(self.test(notice).await),
            None => None,
        };
        let outbox = self.outbox();
        let failure = match tested {
            Some(result) => result.err(),
            None => outbox.failure.clone().or_else(|| Some(self.to.via.check().err()?.to_string())),
        };
        v1::NotifyDestination {
            name: self.to.name.clone(),
            kind: self.to.kind().name().to_owned(),
            events: self.to.topics.iter().copied().map(Topic::name).map(str::to_owned).collect(),
            waiting: u32::try_from(outbox.len()).unwrap_or(u32::MAX),
            failure: failure.unwrap_or_default(),
            accepted_at_ms: Some(outbox.accepted_at_ms.unwrap_or(0)),
        }
    }

    /// Sends a test message and remembers its result.
    async fn test(&self, notice: &Notice) -> Result<(), String> {
        let result = self.to.via.deliver(notice, now_ms()).await.map_err(|error| error.to_string());
        let failure = result.clone().err();
        self.change(|outbox| match failure {
            None => outbox.accepted(&notice.id, now_ms()),
            failure => outbox.failure = failure,
        })
        .await;
        result
    }
}

/// The newest rollout; `None` if there was none yet.
async fn rollout_snapshot(keeper: &Arc<Keeper>, page: Option<String>) -> Option<RolloutSnapshot> {
    let keeper = Arc::clone(keeper);
    // The order matters. A retry between the two reads must not make the old halt look new.
    let (continued_at_ms, rollout) = blocking(move || (keeper.continued_at_ms(), keeper.rollout(None))).await;
    Some(RolloutSnapshot { continued_at_ms, page, ..RolloutSnapshot::new(rollout.ok()?, SystemClock.now()) })
}

fn now_ms() -> u64 {
    SystemClock.unix_ms()
}
