//! Shows what happens to an operator's custom settings when kubeadm rewrites files during an
//! upgrade.

use std::fmt::Write as _;

use liftlock_core::cluster::edits::{Edit, Fate, plain};
use liftlock_proto::printable;
use liftlock_proto::v1;
use serde::Serialize;

use crate::paint::{Paint, Tone};

/// The maximum length of a setting in the table, in characters. Longer settings are shortened.
const MAX_VALUE_CHARS: usize = 100;

/// The maximum number of node names that the table shows for one setting.
const MAX_NODE_NAMES: usize = 5;

/// A setting that an operator has changed, and the nodes that have this change.
#[derive(Debug, Serialize)]
pub struct EditView {
    /// The setting that an operator has changed, and what the upgrade does to this setting.
    #[serde(flatten)]
    pub edit: Edit,
    /// The nodes that have the setting, in the order in which they are upgraded.
    pub nodes: Vec<String>,
}

impl From<v1::PlannedEdit> for EditView {
    fn from(v1::PlannedEdit { path, edit, nodes }: v1::PlannedEdit) -> Self {
        Self { edit: Edit::read(path, edit.unwrap_or_default()), nodes }
    }
}

/// Shortens the value of a setting so that it fits on one line of the table. The JSON output has
/// the whole value.
fn short(text: &str) -> String {
    let text = printable::line(text);
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((at, _)) => format!("{}…", text.get(..at).unwrap_or_default()),
        None => text.into_owned(),
    }
}

/// Lists the settings that operators have changed on nodes, one per line; empty if there are none.
/// If new machines join the cluster, a last line warns that they do not get these settings.
pub fn table(edits: &[EditView], joins: &[&str], paint: Paint) -> String {
    if edits.is_empty() {
        return String::new();
    }
    let title = "Your edits to files that kubeadm rewrites:";
    let mut text = format!("\n{}\n", paint.paint(Tone::Strong, title));
    for EditView { edit, nodes } in edits {
        let instead = if edit.instead.is_empty() {
            "removed".to_owned()
        } else {
            format!("replaced by {}", short(&plain(&edit.instead)))
        };
        let fate = match edit.fate {
            Fate::LeftAlone => {
                let fate = paint.paint(Tone::Notice, "not upgraded");
                let _ = writeln!(
                    text,
                    "  {} belongs to another tool ({}): {fate}",
                    edit.file,
                    short(&edit.value)
                );
                continue;
            }
            Fate::Kept => paint.paint(Tone::Good, "kept"),
            Fate::Replaced => paint
                .paint(Tone::Notice, &format!("will be {instead}, to match the cluster's kubelet-config")),
            Fate::Lost => paint.paint(Tone::Bad, &format!("lost, {instead}")),
        };
        let _ = writeln!(
            text,
            "  {} in {} on {}: {fate}",
            short(&edit.describe_current()),
            edit.file,
            named(nodes)
        );
    }
    if !joins.is_empty() && edits.iter().any(|EditView { edit, .. }| edit.is_in_a_file()) {
        let missing = "do not get the edits made on other nodes. kubeadm generates their files from \
                       kubeadm-config and kubelet-config";
        let _ = writeln!(text, "  New nodes ({}) {missing}", paint.paint(Tone::Notice, &named(joins)));
    }
    text
}

fn named(nodes: &[impl AsRef<str>]) -> String {
    let named = nodes.iter().take(MAX_NODE_NAMES).map(AsRef::as_ref).collect::<Vec<_>>().join(", ");
    match nodes.len().saturating_sub(MAX_NODE_NAMES) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
