//! Shows what the target's programs did in the rehearsal on each node.

use std::fmt::Write as _;

use liftlock_core::plan::rehearsal::describe;
use liftlock_proto::printable;
use liftlock_proto::v1::{self, RehearsalVerdict};
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::{non_empty, value_name};

/// The maximum number of node names that the table shows for one result.
const MAX_NODE_NAMES: usize = 5;

/// The rehearsal on one node.
#[derive(Debug, Serialize)]
pub struct RehearsalView {
    /// The node's name.
    pub node: String,
    /// How long the rehearsal took in seconds, without downloads.
    pub duration_s: f64,
    /// The checks, in the order in which they ran.
    pub checks: Vec<CheckView>,
}

/// The result for one program, or for one kind of data.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct CheckView {
    /// A program such as `kubelet`, or `stored-objects`, `add-ons` or `all`.
    pub subject: String,
    /// `passed`, `refused` or `not-rehearsed`.
    pub verdict: String,
    /// What was shown, why the program refuses, or why it was not rehearsed.
    pub text: String,
    /// The setting that the program refuses; null if it names none.
    pub setting: Option<String>,
    /// The file or `ConfigMap` with that setting.
    pub file: Option<String>,
    /// The settings that arrive, leave or get another value.
    pub changes: Vec<ChangeView>,
}

/// A setting that the upgrade changes.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct ChangeView {
    /// A flag, or the path of a field.
    pub setting: String,
    /// Today's value; null if the setting arrives.
    pub before: Option<String>,
    /// The future value; null if the setting leaves.
    pub after: Option<String>,
    /// Whether today's value is an operator's edit.
    pub lost: bool,
    #[serde(skip)]
    words: String,
}

impl RehearsalView {
    /// Converts an agent's report.
    pub fn new(node: String, rehearsal: v1::UpgradeRehearsal) -> Self {
        let change = |change: v1::SettingChange| ChangeView {
            words: describe(&change),
            setting: change.setting,
            before: non_empty(change.before),
            after: non_empty(change.after),
            lost: change.lost,
        };
        let check = |check: v1::RehearsalCheck| CheckView {
            verdict: verdict_name(check.verdict()),
            subject: check.subject,
            text: check.text,
            setting: non_empty(check.setting),
            file: non_empty(check.file),
            changes: check.changes.into_iter().map(change).collect(),
        };
        let duration_s = std::time::Duration::from_millis(rehearsal.duration_ms).as_secs_f64();
        Self { node, duration_s, checks: rehearsal.checks.into_iter().map(check).collect() }
    }
}

fn verdict_name(verdict: RehearsalVerdict) -> String {
    value_name(verdict.as_str_name(), "REHEARSAL_VERDICT_")
}

/// Lists each result once, with the nodes that have it. Empty if there was no rehearsal.
pub fn table(rehearsals: &[RehearsalView], paint: Paint) -> String {
    let mut results: Vec<(&CheckView, Vec<&str>)> = Vec::new();
    for RehearsalView { node, checks, .. } in rehearsals {
        for check in checks {
            match results.iter_mut().find(|(other, _)| *other == check) {
                Some((_, nodes)) => nodes.push(node),
                None => results.push((check, vec![node])),
            }
        }
    }
    let mut text = String::new();
    for (CheckView { subject, verdict, text: shown, changes, .. }, mut nodes) in results {
        let more = format!("{} more", nodes.len().saturating_sub(MAX_NODE_NAMES));
        if nodes.len() > MAX_NODE_NAMES {
            nodes.splice(MAX_NODE_NAMES.., [more.as_str()]);
        }
        let tone = if *verdict == verdict_name(RehearsalVerdict::Passed) { Tone::Good } else { Tone::Notice };
        let (what, verdict) =
            (format!("{subject} on {}", nodes.join(", ")), paint.paint(tone, &verdict.replace('-', " ")));
        let _ = writeln!(text, "  {}: {verdict} ({})", printable::line(&what), printable::line(shown));
        for change in changes {
            let _ = writeln!(text, "    {}", printable::line(&change.words));
        }
    }
    if text.is_empty() { text } else { format!("\n{}\n{text}", paint.paint(Tone::Strong, "Rehearsal:")) }
}
