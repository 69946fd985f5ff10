//! The history of upgrades, oldest event first.

use std::borrow::Cow;

use jiff::Timestamp;
use liftlock_proto::frozen;
use liftlock_proto::v1;
use serde::Serialize;

use crate::paint::Paint;
use crate::table::{Cell, Table};
use crate::time::{format_timestamp, from_unix_ms};
use crate::{View, non_empty};

/// The requested events from the history of upgrades.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct HistoryView(pub Vec<HistoryEventView>);

/// One event in the history of upgrades.
#[derive(Debug, Serialize)]
pub struct HistoryEventView {
    /// The event's number, counted from 1. No number is used twice.
    pub sequence: u64,
    /// The time at which the event happened.
    pub time: Option<Timestamp>,
    /// The kind of event, as a stable, machine-readable name: `plan-applied`, `lease-granted`, …
    pub kind: String,
    /// The plan's id, or null.
    pub plan: Option<String>,
    /// The node that the event is about, or null.
    pub node: Option<String>,
    /// The fencing token of the lease, or null.
    pub fencing_token: Option<u64>,
    /// The operator who caused the event, or null.
    pub operator: Option<String>,
    /// What happened, as a text for people.
    pub text: String,
}

impl From<v1::HistoryResponse> for HistoryView {
    fn from(message: v1::HistoryResponse) -> Self {
        Self(message.events.into_iter().map(Into::into).collect())
    }
}

impl From<v1::HistoryEvent> for HistoryEventView {
    fn from(event: v1::HistoryEvent) -> Self {
        Self {
            sequence: event.sequence,
            time: from_unix_ms(event.at_ms),
            kind: event.kind,
            plan: non_empty(event.plan_id),
            node: non_empty(event.node),
            fencing_token: Some(event.fencing_token).filter(|&token| token > 0),
            operator: non_empty(event.operator),
            text: event.text,
        }
    }
}

impl HistoryView {
    /// Removes the events that happened before `start`, the time at which a rollout started. Such
    /// events can belong to an earlier rollout of the same plan, because all rollouts of a plan
    /// have the same plan id.
    #[must_use]
    pub fn since(self, start: Option<Timestamp>) -> Self {
        // Remove old events only from the beginning of the list. Later events must stay even if
        // their time is before `start`, which can happen if the clock was set back during the
        // rollout.
        Self(self.0.into_iter().skip_while(|event| event.time < start).collect())
    }
}

impl HistoryEventView {
    /// Returns a sentence that describes the event. The sentence is understandable without the
    /// field `kind`.
    pub fn sentence(&self) -> Cow<'_, str> {
        match self.kind.as_str() {
            "plan-applied" => format!("started an upgrade: {}", self.text).into(),
            "token-created" => frozen::token_created(&self.text),
            _ => self.text.as_str().into(),
        }
    }
}

impl View for HistoryView {
    fn table(&self, paint: Paint) -> String {
        if self.0.is_empty() {
            return "There are no events yet.\n".to_owned();
        }
        let mut table = Table::new(&["NO", "TIME", "KIND", "PLAN", "NODE", "LEASE", "OPERATOR", "TEXT"])
            .optional_columns(&["NO", "KIND", "PLAN", "LEASE", "NODE"]);
        for event in &self.0 {
            let text = |text: &Option<String>| Cell::plain(text.clone().unwrap_or_default());
            table.row(vec![
                Cell::plain(event.sequence.to_string()),
                Cell::plain(format_timestamp(event.time)),
                Cell::plain(&event.kind),
                text(&event.plan),
                text(&event.node),
                Cell::plain(event.fencing_token.map_or_default(|token| token.to_string())),
                text(&event.operator),
                Cell::plain(&event.text).full(),
            ]);
        }
        table.render(paint)
    }
}
