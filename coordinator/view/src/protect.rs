//! Shows a node's protected paths, and how they have changed since the last seal. A seal is the
//! agent's record of the state of these paths.

use std::fmt::Write as _;

use jiff::Timestamp;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use serde::Serialize;

use crate::backups::size;
use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::time::{format_timestamp, from_unix_ms};
use crate::{View, counted, non_empty};

/// The protected paths of a node.
#[derive(Debug, Serialize)]
pub struct ProtectedPathsView {
    /// The node's name.
    pub node: String,
    /// The protected paths, sorted by path.
    pub paths: Vec<ProtectedPathView>,
    /// The newest recorded state of the protected paths; `None` if the agent has not recorded their
    /// state yet.
    pub seal: Option<SealView>,
}

/// One protected path.
#[derive(Debug, Serialize)]
pub struct ProtectedPathView {
    /// The absolute path.
    pub path: String,
    /// The path's class: `sealed`, `managed`, `live` or `except`. The class decides which changes
    /// are allowed.
    pub class: String,
    /// The place that declares this path as protected, for example a file name and a line number.
    pub source: String,
    /// Whether the path exists now.
    pub exists: bool,
    /// The number of regular files at this path when the agent last recorded the path's state.
    /// `None` if the agent does not check the content of this path.
    pub files: Option<u64>,
    /// The total size of the files at this path when its state was last recorded.
    pub bytes: Option<u64>,
    /// Whether the agent has a copy of the path's content, from which it can restore the path.
    pub copied: bool,
}

/// Identifies a seal. A seal is the state of the protected paths, as recorded at the start of a
/// lease.
#[derive(Debug, Serialize)]
pub struct SealView {
    /// The name of the backup that contains the recorded state.
    pub backup: String,
    /// The id of the plan that was running when the agent recorded the state of the protected
    /// paths.
    pub plan: String,
    /// The time at which the agent started to take the backup.
    pub taken_at: Option<Timestamp>,
}

/// The result of `liftlock protect verify`: which protected paths have changed.
#[derive(Debug, Serialize)]
pub struct ProtectionVerdictView {
    /// The node's name.
    pub node: String,
    /// The recorded earlier state of the protected paths. The agent compared their current state
    /// with it.
    pub seal: Option<SealView>,
    /// The number of compared paths.
    pub paths: u32,
    /// True if all protected paths are unchanged.
    pub intact: bool,
    /// The changed paths.
    pub findings: Vec<FindingView>,
}

/// A path that has changed.
#[derive(Debug, Serialize)]
pub struct FindingView {
    /// The absolute path.
    pub path: String,
    /// The ways in which the file or folder at this path has changed.
    pub differences: Vec<String>,
    /// Whether the agent would restore the path if the node's upgrade ended now.
    pub curable: bool,
    /// Why the agent cannot restore the path. Null if the path can be restored, or if the agent
    /// deliberately leaves it changed.
    pub why_not: Option<String>,
}

impl From<v1::Seal> for SealView {
    fn from(seal: v1::Seal) -> Self {
        Self { backup: seal.backup, plan: seal.plan_id, taken_at: from_unix_ms(seal.taken_at_ms) }
    }
}

impl ProtectedPathsView {
    /// Creates this view from the answer of the agent on `node`.
    pub fn new(node: &NodeName, message: v1::ProtectedPaths) -> Self {
        Self {
            node: node.to_string(),
            paths: message.paths.into_iter().map(Into::into).collect(),
            seal: message.seal.map(Into::into),
        }
    }
}

impl From<v1::ProtectedPath> for ProtectedPathView {
    fn from(path: v1::ProtectedPath) -> Self {
        let v1::ProtectedPath { path, class, source, exists, files, bytes, copied } = path;
        Self { path, class, source, exists, files, bytes, copied }
    }
}

impl ProtectedPathView {
    /// Returns a table cell that shows what the agent has recorded about this path. Pass true for
    /// `sealed` if the agent has already recorded the state of the protected paths.
    fn state(&self, sealed: bool) -> Cell {
        match (self.files, self.bytes) {
            _ if !self.exists => Cell::new(Tone::Faint, "missing"),
            (Some(files), Some(bytes)) => {
                let copied = if self.copied { "copied" } else { "checksums only" };
                Cell::plain(format!("{} ({}), {copied}", counted(files, "file"), size(bytes)))
            }
            _ if sealed && matches!(self.class.as_str(), "sealed" | "managed") => {
                Cell::plain("none until the next upgrade")
            }
            _ => Cell::plain(""),
        }
    }
}

impl View for ProtectedPathsView {
    fn table(&self, paint: Paint) -> String {
        let mut table =
            Table::new(&["PATH", "CLASS", "SOURCE", "RECORDED CONTENT"]).optional_columns(&["SOURCE"]);
        for path in &self.paths {
            table.row(vec![
                Cell::plain(&path.path).full(),
                Cell::plain(&path.class),
                Cell::plain(&path.source),
                path.state(self.seal.is_some()).full(),
            ]);
        }
        let mut text = table.render(paint);
        let _ = match &self.seal {
            Some(seal) => {
                writeln!(
                    text,
                    "The content of these paths was last recorded at {}, in the backup {}.",
                    format_timestamp(seal.taken_at),
                    seal.backup
                )
            }
            None => writeln!(
                text,
                "Liftlock has not recorded the content of these paths on {} yet: the next upgrade does this \
                 before it changes the node.",
                self.node
            ),
        };
        text
    }
}

impl ProtectionVerdictView {
    /// Creates this view from the answer of the agent on `node`.
    pub fn new(node: &NodeName, message: v1::ProtectedPathsVerdict) -> Self {
        Self {
            node: node.to_string(),
            seal: message.seal.map(Into::into),
            paths: message.paths,
            intact: message.findings.is_empty(),
            findings: message.findings.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::ProtectedPathFinding> for FindingView {
    fn from(finding: v1::ProtectedPathFinding) -> Self {
        let v1::ProtectedPathFinding { path, differences, curable, why_not } = finding;
        Self { path, differences, curable, why_not: non_empty(why_not) }
    }
}

impl View for ProtectionVerdictView {
    fn table(&self, paint: Paint) -> String {
        let since = format_timestamp(self.seal.as_ref().and_then(|seal| seal.taken_at));
        if self.intact {
            let (paths, intact) =
                (counted(self.paths, "protected path"), paint.paint(Tone::Good, "unchanged"));
            return format!("{}: {paths}, {intact} since {since}\n", self.node);
        }
        let mut table = Table::new(&["PATH", "CHANGE", "WHAT LIFTLOCK WOULD DO"]);
        for finding in &self.findings {
            let cure = match &finding.why_not {
                None if finding.curable => Cell::plain("restore the path"),
                None => Cell::plain("keep the change, because the upgrade did not cause it"),
                Some(why) => Cell::new(Tone::Bad, format!("halt the rollout ({why})")),
            };
            let differences =
                Cell::plain(finding.differences.join(", ").replace("of another type", "file type"));
            table.row(vec![Cell::plain(&finding.path).full(), differences.full(), cure.full()]);
        }
        let mut text = table.render(paint);
        let things = match self.findings.len() {
            1 => "1 path has".to_owned(),
            count => format!("{count} paths have"),
        };
        let _ = writeln!(
            text,
            "{}: {things} changed since {since}. Liftlock restores files only at the end of a node's \
             upgrade, not now.",
            self.node
        );
        text
    }
}
