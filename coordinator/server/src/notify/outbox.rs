//! The stored state of one notification destination: the undelivered notifications and the
//! rollout's last observed state. With this state, a restarted coordinator does not lose or repeat
//! notifications.

use liftlock_core::notice::{NotifiedState, pause_ms};
use serde::{Deserialize, Serialize};

use super::notice::{Notice, RolloutSnapshot};
use super::settings::Destination;

/// The coordinator stops trying to send a notification after this many milliseconds.
const GIVE_UP_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Outbox {
    /// The state of the rollout when the coordinator last checked it for new events; `None` before
    /// the first check.
    known: Option<NotifiedState>,
    waiting: Vec<Waiting>,
    /// The reason why the last attempt to send a message has failed; `None` if it succeeded.
    pub(super) failure: Option<String>,
    /// The time at which the destination last accepted a message, in milliseconds since the Unix
    /// epoch. `None` if it has never accepted one.
    pub(super) accepted_at_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Waiting {
    notice: Notice,
    failed_attempts: u32,
    /// The time at which the coordinator next tries to send the notification, in milliseconds since
    /// the Unix epoch.
    next_at_ms: u64,
    /// The time at which the coordinator stops trying to send the notification, in milliseconds
    /// since the Unix epoch.
    until_ms: u64,
}

impl Outbox {
    /// Adds a notification for each new event that the destination `to` has subscribed to. `seen`
    /// is the newest rollout.
    pub(super) fn enqueue_new_events(
        &mut self,
        seen: Option<&RolloutSnapshot>,
        to: &Destination,
        coordinator: &str,
        now_ms: u64,
    ) {
        let situation = seen.map(RolloutSnapshot::situation);
        let Some(known) = &mut self.known else {
            self.known = Some(NotifiedState::from_now_on(situation.as_ref(), to.patience_ms, now_ms));
            return;
        };
        let (Some(seen), Some(situation)) = (seen, situation) else { return };
        let news = known.take_due_topics(&situation, to.patience_ms, now_ms);
        let wanted = news.into_iter().filter(|topic| to.topics.contains(topic));
        self.waiting.extend(wanted.map(|topic| Waiting {
            notice: seen.notice(topic, coordinator),
            failed_attempts: 0,
            next_at_ms: now_ms,
            until_ms: now_ms.saturating_add(GIVE_UP_MS),
        }));
    }

    /// The notifications that must be sent now, oldest first.
    pub(super) fn due(&self, now_ms: u64) -> Vec<Notice> {
        let due = self.waiting.iter().filter(|waiting| waiting.next_at_ms <= now_ms);
        due.map(|waiting| waiting.notice.clone()).collect()
    }

    /// Returns the number of notifications that the destination has not accepted yet.
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Removes a notification that the destination has accepted.
    pub(super) fn accepted(&mut self, id: &str, now_ms: u64) {
        (self.failure, self.accepted_at_ms) = (None, Some(now_ms));
        self.waiting.retain(|waiting| waiting.notice.id != id);
    }

    /// Records that a notification could not be sent, and schedules the next attempt. If the
    /// notification's deadline has passed, removes the notification instead and returns false.
    pub(super) fn failed(&mut self, id: &str, why: &str, now_ms: u64) -> bool {
        self.failure = Some(why.to_owned());
        let before = self.waiting.len();
        self.waiting.retain(|waiting| waiting.notice.id != id || now_ms < waiting.until_ms);
        for waiting in self.waiting.iter_mut().filter(|waiting| waiting.notice.id == id) {
            waiting.failed_attempts = waiting.failed_attempts.saturating_add(1);
            waiting.next_at_ms = now_ms.saturating_add(pause_ms(waiting.failed_attempts));
        }
        self.waiting.len() == before
    }
}
