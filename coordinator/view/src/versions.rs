//! Shows all known Kubernetes versions. For each version, shows which nodes run it and which can
//! install it. Also shows which versions the operator has approved in the catalogue.

use std::fmt::Write as _;

use liftlock_proto::v1::{self, VersionStanding};
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::{View, non_empty, value_name};

/// A cell lists at most this many nodes by name. If there are more nodes, the cell shows only a
/// count.
const MAX_NODE_NAMES: usize = 3;

/// All Kubernetes versions that the nodes run or can install, plus the versions in the operator's
/// catalogue.
#[derive(Debug, Serialize)]
pub struct VersionsView {
    /// The file that lists the approved versions. Null if there is no such file. In that case every
    /// available version is allowed.
    pub catalogue: Option<String>,
    /// The reason why the catalogue cannot be read. The coordinator plans no upgrade until the
    /// catalogue is fixed.
    pub catalogue_flaw: Option<String>,
    /// The total number of nodes, including those whose agents did not answer.
    pub nodes: u32,
    /// Nodes that did not answer, or whose agents are not connected.
    pub silent: Vec<String>,
    /// The versions, oldest first.
    pub versions: Vec<VersionView>,
}

/// One Kubernetes version, with the nodes that run it.
#[derive(Debug, Serialize)]
pub struct VersionView {
    /// The Kubernetes version, such as `v1.20.2`.
    pub version: String,
    /// Nodes whose kubelet runs this version.
    pub kubelets: Vec<String>,
    /// Nodes whose API server runs this version.
    pub control_planes: Vec<String>,
    /// The number of nodes whose package repositories have this version.
    pub offered_by: u32,
    /// The version's status in the catalogue: `approved`, `known-bad` or `off-catalogue`. Null if
    /// there is no valid catalogue.
    pub standing: Option<String>,
    /// True if upgrades cannot skip this version.
    pub required_stop: bool,
    /// The catalogue's notes on this version. For a `known-bad` version, the text says what is
    /// wrong with it.
    pub text: Option<String>,
}

impl From<v1::ListVersionsResponse> for VersionsView {
    fn from(message: v1::ListVersionsResponse) -> Self {
        Self {
            catalogue: non_empty(message.catalogue),
            catalogue_flaw: non_empty(message.catalogue_flaw),
            nodes: message.nodes,
            silent: message.silent,
            versions: message.versions.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::VersionEntry> for VersionView {
    fn from(message: v1::VersionEntry) -> Self {
        let standing = Some(message.standing()).filter(|standing| *standing != VersionStanding::Unspecified);
        let standing = standing.map(|standing| value_name(standing.as_str_name(), "VERSION_STANDING_"));
        let v1::VersionEntry { version, kubelets, control_planes, offered_by, text, required_stop, .. } =
            message;
        Self { version, kubelets, control_planes, offered_by, standing, required_stop, text: non_empty(text) }
    }
}

impl VersionView {
    fn standing(&self) -> Cell {
        match self.standing.as_deref() {
            Some("approved") if self.required_stop => Cell::new(Tone::Good, "approved, required stop"),
            Some("approved") => Cell::new(Tone::Good, "approved"),
            Some("known-bad") => Cell::new(Tone::Bad, "known bad"),
            Some(_) => Cell::new(Tone::Notice, "not listed"),
            None => Cell::plain(""),
        }
    }
}

/// A cell with the nodes' names, such as `cp1, w1`, or only their number if there are many.
fn named(nodes: &[String]) -> Cell {
    Cell::plain(if nodes.len() > MAX_NODE_NAMES {
        format!("{} nodes", nodes.len())
    } else {
        nodes.join(", ")
    })
}

fn in_a_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

impl View for VersionsView {
    fn table(&self, paint: Paint) -> String {
        let mut table =
            Table::new(&["VERSION", "CATALOGUE", "KUBELETS", "CONTROL PLANES", "OFFERED BY", "NOTES"])
                .optional_columns(&["CONTROL PLANES", "KUBELETS"]);
        for version in &self.versions {
            table.row(vec![
                Cell::plain(&version.version),
                version.standing(),
                named(&version.kubelets),
                named(&version.control_planes),
                Cell::plain(match version.offered_by {
                    0 => String::new(),
                    count => format!("{count} of {}", self.nodes),
                }),
                Cell::plain(version.text.as_deref().map_or_default(in_a_line)).full(),
            ]);
        }
        let mut text = table.render(paint);
        let _ = match (&self.catalogue, &self.catalogue_flaw) {
            (None, _) => {
                writeln!(text, "\nNo version catalogue is configured, so no version needs approval.")
            }
            (Some(path), None) => writeln!(text, "\nThe version catalogue is {path}."),
            (Some(path), Some(flaw)) => writeln!(
                text,
                "\n{} no upgrade can be planned, because the version catalogue {path} cannot be read. \
                 Cause: {flaw}",
                paint.paint(Tone::Bad, "catalogue-unread:")
            ),
        };
        if !self.silent.is_empty() {
            let silent = paint.paint(Tone::Notice, "These nodes did not answer:");
            let _ = writeln!(
                text,
                "{silent} {}. For these nodes, the output shows the versions that they last reported.",
                self.silent.join(", ")
            );
        }
        text
    }
}
