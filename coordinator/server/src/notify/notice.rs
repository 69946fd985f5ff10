//! Makes notifications. Their text is the same as in the output of `liftlock status`.

use jiff::Timestamp;
use liftlock_core::notice::{Situation, State, Topic};
use liftlock_core::rollout::cause::Cause;
use liftlock_proto::printable;
use liftlock_proto::v1::{self, NodePhase, RolloutPhase};
use liftlock_view::Named as _;
use liftlock_view::paint::Paint;
use liftlock_view::rollout::RolloutView;
use liftlock_view::standstill::Standstill;
use serde::{Deserialize, Serialize};

/// The maximum length of a notification's text, in characters. The notification about an abort can
/// reach this limit, because it lists all unfinished work.
const LONGEST: usize = 4000;

/// The value of [`Notice::event`] in a test notification. There is no [`Topic`] for test
/// notifications, because operators cannot subscribe to them.
const TEST: &str = "test";

/// A notification, with the fields that a webhook gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Notice {
    /// Identifies the notification. It is the same for every attempt to send the notification.
    pub(super) id: String,
    /// The name of the [`Topic`], or `test`.
    pub(super) event: String,
    /// The time at which the coordinator noticed the event.
    pub(super) at: Timestamp,
    /// The name of the coordinator's machine. It tells the recipient which cluster the notification
    /// is about.
    pub(super) coordinator: String,
    /// The address of the rollout on the web page. Omitted if there is no page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    page: Option<String>,
    /// The rollout, or null in a test message.
    rollout: Option<About>,
    /// The title: one line that contains only ASCII characters.
    pub(super) title: String,
    /// The text of the notification. It says what has happened and what the operator should do.
    pub(super) text: String,
}

/// The rollout that a notification is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct About {
    plan: String,
    from_version: String,
    to_version: String,
    /// The phase of the rollout, as in the JSON output of `liftlock status`.
    phase: String,
    /// One word that says why the rollout makes no progress. `null` if the rollout is not blocked.
    cause: Option<Cause>,
    /// The node that blocks the rollout, or null.
    node: Option<String>,
}

/// A snapshot of the newest rollout. The field `now` says when the snapshot was taken.
#[derive(Debug, Clone)]
pub(super) struct RolloutSnapshot {
    pub(super) now: Timestamp,
    pub(super) rollout: RolloutView,
    pub(super) standstill: Option<Standstill>,
    /// See [`Situation::continued_at_ms`].
    pub(super) continued_at_ms: u64,
    /// The address of the web page, if there is one.
    pub(super) page: Option<String>,
}

impl RolloutSnapshot {
    pub(super) fn new(rollout: v1::Rollout, now: Timestamp) -> Self {
        let rollout = RolloutView::from(rollout);
        let standstill = rollout.standstill(now);
        Self { now, rollout, standstill, continued_at_ms: 0, page: None }
    }

    /// The part of the rollout's state that decides whether operators get a notification.
    pub(super) fn situation(&self) -> Situation {
        let Self { rollout, standstill, .. } = self;
        let state = match (rollout.phase, standstill) {
            (RolloutPhase::Raised, _) if !rollout.onward.is_empty() => State::Runs,
            (RolloutPhase::Raised | RolloutPhase::Aborted | RolloutPhase::RolledBack, _) => {
                State::Ended { at_ms: unix_ms(rollout.ended_at) }
            }
            (RolloutPhase::Halted, _) | (_, Some(Standstill { cause: Cause::NotBack, .. })) => State::Halted,
            (_, Some(Standstill { cause: Cause::Decision, .. })) => State::NeedsDecision,
            // The step would fail before the usual patience is over.
            (_, Some(Standstill { cause: Cause::NotStarting, .. })) => State::Blocked { since_ms: 0 },
            (_, Some(standstill)) if standstill.cause.is_wanted() => State::Runs,
            // While a node holds a lease, waiting is normal. So the rollout counts as blocked only
            // if no node holds a lease, or if the rollout is reported as stuck.
            (_, Some(standstill)) if standstill.stuck || !self.is_any_leased() => {
                State::Blocked { since_ms: unix_ms(standstill.since.or(rollout.started_at)) }
            }
            _ => State::Runs,
        };
        Situation {
            started_at_ms: unix_ms(rollout.started_at),
            first_stop: rollout.stop == 1,
            continued_at_ms: self.continued_at_ms,
            state,
        }
    }

    fn is_any_leased(&self) -> bool {
        self.rollout.nodes.iter().any(|node| node.phase == NodePhase::Leased)
    }

    /// Creates the notification for `topic`.
    pub(super) fn notice(&self, topic: Topic, coordinator: &str) -> Notice {
        let Self { now, rollout, standstill, .. } = self;
        let what = match (topic, rollout.phase) {
            (Topic::Start, _) => "has started",
            (Topic::Halt, _) => "has halted",
            (Topic::Blocked, _) => "makes no progress",
            (Topic::Decision, _) => "waits for your decision",
            (Topic::End, RolloutPhase::Aborted) => "was aborted",
            (Topic::End, RolloutPhase::RolledBack) => "was rolled back",
            (Topic::End, _) => "is complete",
        };
        let target = rollout.onward.last().map_or(&rollout.to_version, |stop| &stop.to_version);
        let subject = if rollout.maintenance.is_some() {
            "the maintenance".to_owned()
        } else {
            format!("the rollout to {target}")
        };
        let about = About {
            plan: rollout.plan.clone(),
            from_version: rollout.from_version.clone(),
            to_version: rollout.to_version.clone(),
            phase: rollout.phase.name(),
            cause: standstill.as_ref().map(|standstill| standstill.cause),
            node: standstill.as_ref().and_then(|standstill| standstill.node.clone()),
        };
        let page = self.page.as_ref().map(|page| format!("{page}/upgrades/{}", rollout.plan));
        Notice {
            id: format!("{}-{topic}-{}", rollout.plan, now.as_millisecond()),
            event: topic.to_string(),
            at: *now,
            coordinator: coordinator.to_owned(),
            rollout: Some(about),
            title: format!("Liftlock on {coordinator}: {subject} {what}"),
            text: [self.text()].into_iter().chain(page.clone()).collect::<Vec<_>>().join("\n"),
            page,
        }
    }

    /// Makes the text of a notification: the first lines of `liftlock status`, followed by the
    /// whole error if the rollout has halted.
    fn text(&self) -> String {
        let Self { now, rollout, standstill, .. } = self;
        let mut lines = vec![rollout.headline(Paint::OFF)];
        let first = standstill.as_ref().map(|standstill| standstill.line(*now, Paint::OFF));
        let is_in_first_line = |reason: &&String| first.as_ref().is_some_and(|first| first.contains(*reason));
        let reason = rollout.reason.as_ref().filter(|reason| !is_in_first_line(reason)).cloned();
        let advice = if standstill.is_none() { rollout.advice() } else { String::new() };
        lines.extend(first.into_iter().chain(reason));
        lines.extend(rollout.left_behind.iter().cloned());
        lines.push(advice);
        lines.retain(|line| !line.is_empty());
        let text = printable::escape_except(&lines.join("\n"), &["\n"]).into_owned();
        match text.char_indices().nth(LONGEST) {
            Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
            None => text,
        }
    }
}

impl Notice {
    /// Creates a test message, so that an operator can check a notification destination.
    pub(super) fn test(coordinator: &str, now: Timestamp) -> Self {
        Self {
            id: format!("{TEST}-{}", now.as_millisecond()),
            event: TEST.to_owned(),
            at: now,
            coordinator: coordinator.to_owned(),
            page: None,
            rollout: None,
            title: format!("Liftlock on {coordinator}: this is a test"),
            text: "An operator has run `liftlock notify --test`. Notifications about rollouts will arrive \
                 here too."
                .to_owned(),
        }
    }
}

fn unix_ms(moment: Option<Timestamp>) -> u64 {
    moment.and_then(|moment| u64::try_from(moment.as_millisecond()).ok()).unwrap_or(0)
}
