//! Decides which changes in a rollout cause a notification. Also decides when to retry a
//! notification that could not be sent.

use liftlock_proto::named;
use serde::{Deserialize, Serialize};

/// How long after the end of a rollout the coordinator may still send notifications about it, in
/// milliseconds. This limit matters only if the coordinator was down for a long time.
const MAX_ROLLOUT_AGE_MS: u64 = 24 * 3_600_000;

/// The pause after the first failed attempt to send a notification, in milliseconds. Each further
/// failed attempt doubles the pause.
const FIRST_PAUSE_MS: u64 = 30_000;

/// The longest pause between two attempts to send a notification, in milliseconds.
const LONGEST_PAUSE_MS: u64 = 3_600_000;

named! {
    /// What a notification is about.
    pub enum Topic {
        /// A rollout has started.
        Start = "start",
        /// A rollout has halted, because a node failed or the cluster has changed.
        Halt = "halt",
        /// A rollout has made no progress for some time.
        Blocked = "blocked",
        /// A rollout waits for an operator's decision. Either the plan asks for this decision, or
        /// somebody has changed settings that the upgrade would overwrite.
        Decision = "decision",
        /// A rollout has ended.
        End = "end",
    }
}

/// The state of the newest rollout. It determines which notifications are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Situation {
    /// The time at which the rollout started, in milliseconds since the Unix epoch. No two rollouts
    /// start at the same time.
    pub started_at_ms: u64,
    /// Whether this is the first rollout of an upgrade path. Only the first rollout of a path
    /// causes a start notification.
    pub first_stop: bool,
    /// When an operator last told the rollout to go on, such as with a retry, in milliseconds since
    /// the Unix epoch; 0 if nobody has.
    pub continued_at_ms: u64,
    /// The state of the rollout.
    pub state: State,
}

/// The state of a rollout, reduced to the cases that matter for notifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The rollout is making progress, or it is waiting because an operator has asked it to wait.
    Runs,
    /// The rollout is blocked. An intentional wait, such as an operator's pause, does not count as
    /// blocked.
    Blocked {
        /// When the rollout became blocked, in milliseconds since the Unix epoch.
        since_ms: u64,
    },
    /// The rollout has halted.
    Halted,
    /// An operator must decide how the rollout continues.
    NeedsDecision,
    /// The rollout has ended, and no further rollout of the same upgrade follows.
    Ended {
        /// The time at which the rollout ended, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
}

/// The record of the notifications that one destination has already received. The coordinator
/// stores this record, so that no notification is repeated after a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NotifiedState {
    /// The time at which the newest known rollout started, in milliseconds since the Unix epoch; 0
    /// if there was none.
    started_at_ms: u64,
    /// The notification topic that matched the rollout's state at the last check. `None` if that
    /// state needed no notification.
    topic: Option<Topic>,
    /// [`Situation::continued_at_ms`] at the last check.
    #[serde(default)]
    continued_at_ms: u64,
}

impl NotifiedState {
    /// Creates the initial state for a new notification destination. The destination is notified
    /// only of future changes.
    pub fn from_now_on(situation: Option<&Situation>, patience_ms: u64, now_ms: u64) -> Self {
        let mut known = Self::default();
        if let Some(situation) = situation {
            known.take_due_topics(situation, patience_ms, now_ms);
        }
        known
    }

    /// Returns the topics for which a notification is due now. Records these topics, so that they
    /// are not returned again. A blocked rollout is reported only after it has been blocked for
    /// `patience_ms` milliseconds.
    pub fn take_due_topics(&mut self, situation: &Situation, patience_ms: u64, now_ms: u64) -> Vec<Topic> {
        let Situation { started_at_ms, first_stop, continued_at_ms, state } = *situation;
        let is_new = started_at_ms > self.started_at_ms;
        // A retry can fail again between two checks, so the same state can be news.
        let before = self.topic.filter(|_| !is_new && continued_at_ms <= self.continued_at_ms);
        let topic = match state {
            State::Runs => None,
            State::Blocked { since_ms } => {
                (now_ms.saturating_sub(since_ms) >= patience_ms).then_some(Topic::Blocked)
            }
            State::Halted => Some(Topic::Halt),
            State::NeedsDecision => Some(Topic::Decision),
            State::Ended { .. } => Some(Topic::End),
        };
        *self = Self { started_at_ms, topic, continued_at_ms };
        if matches!(state, State::Ended { at_ms } if now_ms.saturating_sub(at_ms) > MAX_ROLLOUT_AGE_MS) {
            return Vec::new();
        }
        let start = (is_new && first_stop).then_some(Topic::Start);
        start.into_iter().chain(topic.filter(|_| topic != before)).collect()
    }
}

/// How long to wait before the next attempt to send a notification, in milliseconds.
/// `failed_attempts` is the number of attempts that have failed so far.
pub fn pause_ms(failed_attempts: u32) -> u64 {
    let doubled = 1u64.checked_shl(failed_attempts.saturating_sub(1)).unwrap_or(u64::MAX);
    FIRST_PAUSE_MS.saturating_mul(doubled).min(LONGEST_PAUSE_MS)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE: u64 = 60_000;
    const PATIENCE: u64 = 15 * MINUTE;

    fn rollout(started_at_ms: u64, state: State) -> Situation {
        Situation { started_at_ms, first_stop: true, continued_at_ms: 0, state }
    }

    #[test]
    fn retry_that_fails_between_two_checks_is_reported() {
        let halted = rollout(1, State::Halted);
        let mut known = NotifiedState::from_now_on(Some(&halted), PATIENCE, 2);
        let again = Situation { continued_at_ms: 3, ..halted };
        assert_eq!(
            [4, 5].map(|now_ms| known.take_due_topics(&again, PATIENCE, now_ms)),
            [vec![Topic::Halt], vec![]]
        );
    }

    /// Calls `known.take_due_topics` for each item of `moments`, and returns the notification
    /// topics from each call. An item is a pair: a time in minutes, and the rollout's state at that
    /// time.
    fn topics_at(known: &mut NotifiedState, moments: &[(u64, State)]) -> Vec<Vec<Topic>> {
        let news = |(minute, state): &(u64, State)| {
            known.take_due_topics(&rollout(1, *state), PATIENCE, minute * MINUTE)
        };
        moments.iter().map(news).collect()
    }

    #[test]
    fn each_notable_change_of_a_rollout_causes_one_notification() {
        use Topic::{Blocked, Decision, End, Halt, Start};
        let blocked = State::Blocked { since_ms: 10 * MINUTE };
        let moments = [
            (1, State::Runs),
            (12, blocked),
            (25, blocked),
            (26, blocked),
            (27, State::Runs),
            (28, State::Halted),
            (29, State::Halted),
            (30, State::Runs),
            (31, State::Halted),
            (32, State::NeedsDecision),
            (33, State::Ended { at_ms: 33 * MINUTE }),
            (34, State::Ended { at_ms: 33 * MINUTE }),
        ];
        let topics = topics_at(&mut NotifiedState::default(), &moments);
        let expected: [&[Topic]; 12] =
            [&[Start], &[], &[Blocked], &[], &[], &[Halt], &[], &[], &[Halt], &[Decision], &[End], &[]];
        assert_eq!(topics, expected);
    }

    /// The rollout starts and ends between two checks for new notifications.
    #[test]
    fn start_and_end_notifications_are_sent_even_for_a_very_short_rollout() {
        let ended = rollout(5, State::Ended { at_ms: 6 });
        let mut known = NotifiedState::from_now_on(None, PATIENCE, 1);
        assert_eq!(known.take_due_topics(&ended, PATIENCE, 7), [Topic::Start, Topic::End]);
        assert_eq!(known.take_due_topics(&ended, PATIENCE, 8), []);
    }

    #[test]
    fn newly_added_notification_target_is_not_notified_of_earlier_changes() {
        let halted = rollout(5, State::Halted);
        let mut known = NotifiedState::from_now_on(Some(&halted), PATIENCE, 6);
        assert_eq!(known.take_due_topics(&halted, PATIENCE, 7), []);
        assert_eq!(known.take_due_topics(&rollout(5, State::Ended { at_ms: 8 }), PATIENCE, 8), [Topic::End]);
    }

    /// Checks that no notification is sent for a rollout that ended long ago. Also checks that none
    /// is sent when an upgrade path continues with its second plan.
    #[test]
    fn no_notification_is_sent_for_a_rollout_that_ended_long_ago() {
        let ended = rollout(5, State::Ended { at_ms: 6 });
        assert_eq!(NotifiedState::default().take_due_topics(&ended, PATIENCE, 7 + MAX_ROLLOUT_AGE_MS), []);
        let second = Situation { first_stop: false, ..rollout(5, State::Runs) };
        assert_eq!(NotifiedState::default().take_due_topics(&second, PATIENCE, 6), []);
    }

    #[test]
    fn delay_between_notification_attempts_grows_up_to_one_hour() {
        let pauses: Vec<u64> = (1..=9).map(|attempts| pause_ms(attempts) / 1000).collect();
        assert_eq!(pauses, [30, 60, 120, 240, 480, 960, 1920, 3600, 3600]);
        assert_eq!((pause_ms(0), pause_ms(u32::MAX)), (FIRST_PAUSE_MS, LONGEST_PAUSE_MS));
    }

    proptest! {
        #[test]
        fn notification_is_not_repeated_while_the_rollout_stays_unchanged(
            kind in 0..5, since_ms in 0..100_000u64, now_ms in 0..2_000_000u64,
        ) {
            let state = match kind {
                0 => State::Runs,
                1 => State::Blocked { since_ms },
                2 => State::Halted,
                3 => State::NeedsDecision,
                _ => State::Ended { at_ms: since_ms },
            };
            let mut known = NotifiedState::default();
            known.take_due_topics(&rollout(1, state), PATIENCE, now_ms);
            prop_assert_eq!(known.take_due_topics(&rollout(1, state), PATIENCE, now_ms), vec![]);
        }
    }
}
