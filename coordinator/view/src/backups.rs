//! Shows a node's backups, the results of their verification, and the backups that were removed.

use std::fmt::Write as _;

use jiff::Timestamp;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::time::{format_timestamp, from_unix_ms};
use crate::{View, counted, non_empty};

/// The backups of a node, and the folders that kubeadm has left behind in the backup directory.
#[derive(Debug, Serialize)]
pub struct BackupsView {
    /// The node's name.
    pub node: String,
    /// One entry per backup, oldest first.
    pub backups: Vec<BackupView>,
    /// kubeadm's leftover folders. They are in the same directory as the backups.
    pub kubeadm_leftovers: Vec<LeftoverView>,
    /// The total size of the folders that kubeadm has left behind.
    pub kubeadm_leftovers_bytes: u64,
}

/// One backup.
#[derive(Debug, Serialize)]
pub struct BackupView {
    /// The name of the backup's folder in /etc/kubernetes/tmp.
    pub name: String,
    /// The id of the plan for which the backup was taken. The agent takes the backup before the
    /// plan changes the node.
    pub plan: String,
    /// The time at which the agent started to take the backup.
    pub taken_at: Option<Timestamp>,
    /// The size of all files in the backup.
    pub bytes: u64,
    /// The number of files in the backup's index.
    pub files: u32,
    /// Whether the backup contains a snapshot of etcd.
    pub etcd_snapshot: bool,
    /// Whether the backup is complete and its index is valid. The other files of the backup are not
    /// checked here; `liftlock backups verify` checks them.
    pub whole: bool,
    /// Whether this backup was used to roll the node back.
    pub closed: bool,
    /// What is wrong with the backup's index; null if the index is valid.
    pub flaw: Option<String>,
}

/// A folder that kubeadm has left behind. It is in the same directory as the backups.
#[derive(Debug, Serialize)]
pub struct LeftoverView {
    /// The folder's name.
    pub name: String,
    /// The size of all files in the folder.
    pub bytes: u64,
}

/// The result of `backups verify`.
#[derive(Debug, Serialize)]
pub struct VerdictsView {
    /// The node's name.
    pub node: String,
    /// One entry per backup, oldest first.
    pub backups: Vec<VerdictView>,
}

/// The result of verifying one backup.
#[derive(Debug, Serialize)]
pub struct VerdictView {
    /// The name of the backup's folder.
    pub name: String,
    /// The time at which the agent started to take the backup.
    pub taken_at: Option<Timestamp>,
    /// Whether the backup is intact. If it is, `findings` is empty.
    pub whole: bool,
    /// The number of files that were read.
    pub files: u32,
    /// The number of bytes that were read.
    pub bytes: u64,
    /// Files that are damaged, missing or not in the index.
    pub findings: Vec<String>,
}

/// The result of `backups prune`.
#[derive(Debug, Serialize)]
pub struct PrunedView {
    /// The node's name.
    pub node: String,
    /// Whether this was a dry run, which removes nothing.
    pub dry_run: bool,
    /// The folders that were removed. In a dry run, the folders that would be removed.
    pub pruned: Vec<PrunedBackupView>,
    /// The total size of the folders in `pruned`.
    pub bytes: u64,
    /// The number of backups that are kept.
    pub kept: u32,
}

/// A folder that was removed or, in a dry run, would be removed.
#[derive(Debug, Serialize)]
pub struct PrunedBackupView {
    /// The folder's name.
    pub name: String,
    /// The size of all files in the folder.
    pub bytes: u64,
    /// The reason for removing the folder. The text names the limit that the backup exceeds, or
    /// says that kubeadm left the folder behind.
    pub reason: String,
}

/// Formats a number of bytes for people, such as `4.2 MiB`.
pub fn size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    for (unit, shift) in units {
        if bytes >> shift > 0 {
            let tenths = (u128::from(bytes) * 10) >> shift;
            return format!("{}.{} {unit}", tenths / 10, tenths % 10);
        }
    }
    format!("{bytes} B")
}

impl BackupsView {
    /// Creates the view of one node's backups from the answer of its agent.
    pub fn new(node: &NodeName, message: v1::Backups) -> Self {
        let leftovers: Vec<LeftoverView> = message
            .leftovers
            .into_iter()
            .map(|leftover| LeftoverView { name: leftover.name, bytes: leftover.bytes })
            .collect();
        Self {
            node: node.to_string(),
            backups: message.backups.into_iter().map(Into::into).collect(),
            kubeadm_leftovers_bytes: leftovers.iter().map(|leftover| leftover.bytes).sum(),
            kubeadm_leftovers: leftovers,
        }
    }
}

impl From<v1::BackupEntry> for BackupView {
    fn from(entry: v1::BackupEntry) -> Self {
        Self {
            name: entry.name,
            plan: entry.plan_id,
            taken_at: from_unix_ms(entry.taken_at_ms),
            bytes: entry.bytes,
            files: entry.files,
            etcd_snapshot: entry.etcd_snapshot,
            whole: entry.whole,
            closed: entry.closed,
            flaw: non_empty(entry.flaw),
        }
    }
}

impl View for BackupsView {
    fn table(&self, paint: Paint) -> String {
        let mut text = String::new();
        if self.backups.is_empty() {
            let _ = writeln!(
                text,
                "{} has no backup yet: the agent makes one before an upgrade changes the node.",
                self.node
            );
        } else {
            let mut table = Table::new(&["BACKUP", "TAKEN", "SIZE", "FILES", "ETCD", "STATE"])
                .optional_columns(&["TAKEN", "FILES"]);
            for backup in &self.backups {
                let state = match (&backup.flaw, backup.closed) {
                    (Some(_), _) => Cell::new(Tone::Bad, "incomplete"),
                    (None, true) => Cell::new(Tone::Faint, "complete, node rolled back"),
                    (None, false) => Cell::new(Tone::Good, "complete"),
                };
                table.row(vec![
                    Cell::plain(&backup.name).full(),
                    Cell::plain(format_timestamp(backup.taken_at)),
                    Cell::plain(size(backup.bytes)),
                    Cell::plain(backup.files.to_string()),
                    Cell::plain(if backup.etcd_snapshot { "snapshot" } else { "" }),
                    state,
                ]);
            }
            text += &table.render(paint);
            for (name, flaw) in
                self.backups.iter().filter_map(|backup| Some((&backup.name, backup.flaw.as_ref()?)))
            {
                let _ = writeln!(text, "{} {flaw}", paint.paint(Tone::Bad, &format!("{name}:")));
            }
        }
        if !self.kubeadm_leftovers.is_empty() {
            let _ = writeln!(
                text,
                "kubeadm itself has left {} on this node ({} in total). To free this space, run `liftlock \
                 backups prune {} --kubeadm-leftovers`.",
                counted(self.kubeadm_leftovers.len(), "backup folder"),
                size(self.kubeadm_leftovers_bytes),
                self.node
            );
        }
        text
    }
}

impl VerdictsView {
    /// Converts an agent's results of `backups verify` for the output.
    pub fn new(node: &NodeName, message: v1::BackupVerdicts) -> Self {
        Self { node: node.to_string(), backups: message.verdicts.into_iter().map(Into::into).collect() }
    }

    /// Whether every backup is intact.
    pub fn all_intact(&self) -> bool {
        self.backups.iter().all(|backup| backup.whole)
    }
}

impl From<v1::BackupVerdict> for VerdictView {
    fn from(verdict: v1::BackupVerdict) -> Self {
        Self {
            name: verdict.name,
            taken_at: from_unix_ms(verdict.taken_at_ms),
            whole: verdict.findings.is_empty(),
            files: verdict.files,
            bytes: verdict.bytes,
            findings: verdict.findings,
        }
    }
}

impl View for VerdictsView {
    fn table(&self, paint: Paint) -> String {
        if self.backups.is_empty() {
            return format!("{} has no backup to verify.\n", self.node);
        }
        let mut text = String::new();
        for backup in &self.backups {
            let state = if backup.whole {
                paint.paint(Tone::Good, "intact")
            } else {
                paint.paint(Tone::Bad, "damaged")
            };
            let read = size(backup.bytes);
            let files = counted(backup.files, "file");
            let _ = writeln!(text, "{}: {state}, checked {files} ({read})", backup.name);
            for finding in &backup.findings {
                let _ = writeln!(text, "  {finding}");
            }
        }
        text
    }
}

impl PrunedView {
    /// Creates the output of `backups prune` for one node from the answer of its agent.
    pub fn new(node: &NodeName, message: v1::PrunedBackups) -> Self {
        let pruned: Vec<PrunedBackupView> = message
            .pruned
            .into_iter()
            .map(|pruned| PrunedBackupView { name: pruned.name, bytes: pruned.bytes, reason: pruned.reason })
            .collect();
        Self {
            node: node.to_string(),
            dry_run: message.dry_run,
            bytes: pruned.iter().map(|pruned| pruned.bytes).sum(),
            pruned,
            kept: message.kept,
        }
    }

    /// The number of folders and their total size, such as `3 folders with 4.2 MiB`.
    pub fn count(&self) -> String {
        format!("{} with {}", counted(self.pruned.len(), "folder"), size(self.bytes))
    }
}

impl View for PrunedView {
    fn table(&self, paint: Paint) -> String {
        let stay = match self.kept {
            1 => "1 backup is kept".to_owned(),
            kept => format!("{kept} backups are kept"),
        };
        if self.pruned.is_empty() {
            return format!("Nothing to remove on {}: {stay}.\n", self.node);
        }
        let mut table =
            Table::new(&[if self.dry_run { "WOULD BE REMOVED" } else { "REMOVED" }, "SIZE", "REASON"]);
        for pruned in &self.pruned {
            table.row(vec![
                Cell::plain(&pruned.name).full(),
                Cell::plain(size(pruned.bytes)),
                Cell::plain(&pruned.reason).full(),
            ]);
        }
        format!("{}{}; {stay}.\n", table.render(paint), self.count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_shown_in_the_largest_unit_that_fits() {
        let sizes = [0, 1023, 1024, 1536, 4_404_020, 5 << 30, u64::MAX].map(size);
        assert_eq!(sizes, ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "4.2 MiB", "5.0 GiB", "16777215.9 TiB"]);
    }
}
