//! The destinations of notifications.

use liftlock_proto::v1::NotifyDestination;
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::{View, non_empty};

/// The notification destinations that the coordinator's configuration lists.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct NotifyView {
    /// Whether a test message was sent to each destination.
    #[serde(skip)]
    pub tested: bool,
    /// The destinations, in the order in which the configuration lists them.
    pub destinations: Vec<DestinationView>,
}

/// One destination of notifications.
#[derive(Debug, Serialize)]
pub struct DestinationView {
    /// The destination's name in the configuration.
    pub name: String,
    /// The type of the destination: `webhook`, `slack` or `email`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The kinds of events about which this destination is notified.
    pub events: Vec<String>,
    /// The number of notifications that the destination has not accepted yet.
    pub waiting: u32,
    /// The reason why the destination did not accept the last notification or the test message.
    /// Null if the destination accepted it.
    pub failure: Option<String>,
    /// True if the destination has not accepted any message yet.
    #[serde(skip)]
    pub is_untried: bool,
}

impl From<NotifyDestination> for DestinationView {
    fn from(message: NotifyDestination) -> Self {
        let NotifyDestination { name, kind, events, waiting, failure, accepted_at_ms } = message;
        let is_untried = accepted_at_ms == Some(0);
        Self { name, kind, events, waiting, failure: non_empty(failure), is_untried }
    }
}

impl NotifyView {
    /// Whether the last notification or test message failed for at least one destination.
    pub fn any_failed(&self) -> bool {
        self.destinations.iter().any(|destination| destination.failure.is_some())
    }
}

impl DestinationView {
    fn result(&self, tested: bool) -> Cell {
        match &self.failure {
            Some(failure) => Cell::new(Tone::Bad, format!("failed: {failure}")).full(),
            None if tested => Cell::new(Tone::Good, "accepted the test message"),
            None if self.is_untried => Cell::plain("nothing sent yet"),
            None => Cell::plain("ok"),
        }
    }
}

impl View for NotifyView {
    fn table(&self, paint: Paint) -> String {
        if self.destinations.is_empty() {
            return "No destination for notifications is configured. Hint: Add a section [[notify]] to the \
                    coordinator's configuration /etc/liftlock/coordinator.toml and run `systemctl restart \
                    liftlock`.\n"
                .to_owned();
        }
        let mut table =
            Table::new(&["NAME", "TYPE", "EVENTS", "WAITING", "RESULT"]).optional_columns(&["EVENTS"]);
        for destination in &self.destinations {
            table.row(vec![
                Cell::plain(&destination.name),
                Cell::plain(&destination.kind),
                Cell::plain(destination.events.join(", ")),
                Cell::plain(destination.waiting.to_string()),
                destination.result(self.tested),
            ]);
        }
        table.render(paint)
    }
}
