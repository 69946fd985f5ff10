//! Shows the stops of a path, and whether the makers of the cluster's add-ons support them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use liftlock_proto::v1::{self, Support};
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::{Named, by_name, non_empty, value_name};

/// Whether what a cluster runs fits an upgrade.
#[derive(Debug, Serialize)]
pub struct CompatibilityView {
    /// The minor versions of the stops, such as `1.36`.
    pub stops: Vec<String>,
    /// The last day of support for the cluster's minor version and for the target's, if known.
    pub end_of_life: BTreeMap<String, String>,
    /// The add-ons that were recognised.
    pub add_ons: Vec<AddOnView>,
    /// What may hurt, but closes no gate.
    pub warnings: Vec<String>,
}

/// One version of an add-on that the cluster runs.
#[derive(Debug, Serialize)]
pub struct AddOnView {
    /// The add-on's name.
    pub name: String,
    /// Its image's tag, or the version in its labels; null if there is neither.
    pub version: Option<String>,
    /// A workload that runs this version.
    pub workload: String,
    /// What its makers say about each stop.
    pub stops: Vec<StopView>,
    /// Such as the news that it is retired; may be null.
    pub note: Option<String>,
    /// The makers' page.
    pub source: String,
    /// The day of that page's facts.
    pub date: String,
}

/// What the makers of an add-on say about one stop.
#[derive(Debug, Serialize)]
pub struct StopView {
    /// The minor version of Kubernetes, such as `1.36`.
    pub minor: String,
    /// What they say about the version that runs.
    #[serde(serialize_with = "by_name")]
    pub support: Support,
    /// The first later release that supports the stop; null if none is needed or known.
    pub first_release: Option<String>,
}

impl Named for Support {
    fn name(self) -> String {
        value_name(self.as_str_name(), "SUPPORT_")
    }
}

impl From<v1::Compatibility> for CompatibilityView {
    fn from(v1::Compatibility { stops, end_of_life, add_ons, warnings }: v1::Compatibility) -> Self {
        Self { stops, end_of_life, add_ons: add_ons.into_iter().map(Into::into).collect(), warnings }
    }
}

impl From<v1::AddOn> for AddOnView {
    fn from(v1::AddOn { name, version, workload, stops, note, source, date }: v1::AddOn) -> Self {
        let stop = |stop: v1::AddOnAtStop| StopView {
            support: stop.support(),
            minor: stop.minor,
            first_release: non_empty(stop.first_release),
        };
        let stops = stops.into_iter().map(stop).collect();
        Self { name, version: non_empty(version), workload, stops, note: non_empty(note), source, date }
    }
}

impl CompatibilityView {
    /// Whether the makers of every add-on support every stop.
    pub(crate) fn is_supported(&self) -> bool {
        self.add_ons.iter().flat_map(|one| &one.stops).all(|stop| stop.support == Support::Supported)
    }

    /// A line with the stops and the ends of life.
    pub(crate) fn way(&self) -> String {
        let ends: Vec<_> = self.end_of_life.iter().map(|(minor, day)| format!("{minor} on {day}")).collect();
        let ends = if ends.is_empty() { "unknown".to_owned() } else { ends.join(", ") };
        format!("Stops: {}. End of life: {ends}.\n", self.stops.join(", "))
    }

    /// A table with a column for each stop; empty if there are no add-ons.
    pub(crate) fn table(&self, with_sources: bool, paint: Paint) -> String {
        if self.add_ons.is_empty() {
            return String::new();
        }
        let stops = self.stops.iter().map(String::as_str);
        let mut table =
            Table::new(&["ADD-ON", "VERSION"].into_iter().chain(stops).chain(["NOTE"]).collect::<Vec<_>>());
        for one in &self.add_ons {
            let names = [Cell::plain(&one.name), Cell::plain(one.version.clone().unwrap_or_default())];
            let cells = names.into_iter().chain(one.stops.iter().map(StopView::cell));
            table.row(cells.chain([Cell::plain(one.advice()).full()]).collect());
        }
        let mut text = format!(
            "Do the makers of the add-ons support each stop? In brackets: the first release that does.\n{}",
            table.render(paint)
        );
        for AddOnView { name, workload, date, source, .. } in self.add_ons.iter().filter(|_| with_sources) {
            let _ = writeln!(text, "  {name} runs in {workload}. As of {date}: {source}");
        }
        text
    }
}

impl AddOnView {
    fn advice(&self) -> String {
        let lacks =
            self.stops.iter().find(|stop| stop.support == Support::Broken || stop.first_release.is_some());
        let upgrade = lacks.filter(|stop| stop.support != Support::Unspecified);
        let upgrade = upgrade.map(|stop| format!("upgrade it before {}", stop.minor));
        upgrade.into_iter().chain(self.note.clone()).collect::<Vec<_>>().join("; ")
    }
}

impl StopView {
    fn cell(&self) -> Cell {
        let (tone, word) = match self.support {
            Support::Supported => (Tone::Good, "yes"),
            Support::Untested => (Tone::Notice, "no"),
            Support::Unspecified => (Tone::Notice, "unknown"),
            Support::Broken => (Tone::Bad, "fails"),
        };
        let first = self.first_release.as_ref().map_or_default(|first| format!(" ({first})"));
        Cell::new(tone, format!("{word}{first}"))
    }
}
