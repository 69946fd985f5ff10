//! Restores changed files of the protection class `sealed`.
//!
//! The agent restores a file only if the upgrade could have written it. Changes to other files are
//! somebody else's work, and a restore would destroy them.
//!
//! Even if the upgrade could have written a file, a person or a network add-on may have made the
//! change on purpose. So the agent saves the changed version in the backup folder before it
//! restores the file. The rollout's status lists every restored file and the location of its
//! changed version.

use std::collections::BTreeSet;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::HostResult;
use liftlock_agent_host::trees::{Content, Kind, Place};
use liftlock_proto::message;

use super::compare::Difference;
use super::copies::Contents;
use super::findings::{Finding, RepairAction, find};
use super::manifest::Manifest;
use super::rules::Rules;
use crate::backup::{Backup, MODIFIED_FILES_PREFIX};

/// The maximum number of rounds in a restore. Each round checks all protected paths and restores
/// the changed ones. One round may not be enough: after a file is restored, its hard links may need
/// restoring too.
const ROUNDS: usize = 3;

/// The maximum number of paths that an error message lists. The log has the complete list.
const NAMED: usize = 20;

/// The maximum number of changes that a failure explains. The coordinator shortens a long message,
/// and would cut off the hints.
const MAX_EXPLAINED_PATHS: usize = 5;

/// Restores the protected paths that have changed. Does nothing if the backup has no record of
/// their earlier state. If some paths cannot be restored, returns an error that lists them.
pub async fn restore(cx: &Context) -> Result<(), StepFailure> {
    let Some(backup) = Backup::find(cx).await? else { return Ok(()) };
    let Some(manifest) = Manifest::of(&cx.host, &backup).await? else { return Ok(()) };
    let rules = Rules::load(&cx.host).await?;
    let found = format!("{MODIFIED_FILES_PREFIX}{}", cx.host.clock.unix_ms());
    let aside = backup.folder.path().join(found);
    let (mut restored, mut left) = (Vec::new(), find(&cx.host, &cx.plan, &rules, &manifest).await?);
    for _ in 0..ROUNDS {
        if !left.iter().any(Finding::is_repairable) {
            break;
        }
        let repair =
            Repair { cx, manifest: &manifest, aside: &aside, contents: Contents::open(cx, &backup).await? };
        repair.all(&left).await?;
        restored.extend(left.into_iter().filter(Finding::is_repairable));
        left = find(&cx.host, &cx.plan, &rules, &manifest).await?;
    }
    report_restored(cx, &restored, &aside);
    verdict(cx, &left)
}

/// Tells operators which files were restored, and where the agent has saved the changed versions.
fn report_restored(cx: &Context, restored: &[Finding], aside: &Utf8Path) {
    if restored.is_empty() {
        return;
    }
    let kept = if restored.iter().any(Finding::is_kept_aside) {
        format!(
            ". Note: The changed versions are kept in {aside} on {}. Hint: If the changes were intended, \
             copy these versions back",
            cx.node
        )
    } else {
        String::new()
    };
    let restored: Vec<&Finding> = restored.iter().collect();
    let what = "protected files were changed during the upgrade, and the agent has restored their earlier \
         state";
    cx.reporter.warn(cx.step, &format!("{what}: {}{kept}", named(&restored)));
}

/// Fails if the upgrade has changed protected paths that the agent could not restore. The error
/// names these paths.
fn verdict(cx: &Context, left: &[Finding]) -> Result<(), StepFailure> {
    let left: Vec<&Finding> = left.iter().filter(|finding| finding.may_be_from_upgrade()).collect();
    if left.is_empty() {
        return Ok(());
    }
    let mut failures: Vec<String> = left.iter().map(|finding| finding.failure()).collect();
    for failure in &failures {
        tracing::error!("{failure}");
        cx.reporter.line(cx.step, failure);
    }
    if failures.len() > MAX_EXPLAINED_PATHS {
        failures.truncate(MAX_EXPLAINED_PATHS);
        failures.push(format!("the agent's log lists {} more", left.len() - MAX_EXPLAINED_PATHS));
    }
    Err(StepFailure::Unproven(format!(
        "{0}. Hint: Restore each path by hand, then run `liftlock retry {1}`. Hint: Or, if another program \
         is allowed to change a path, add the line `except PATH` to a .conf file in /etc/liftlock/protect.d \
         on {1}. Then run `liftlock retry {1}`",
        message::joined(&failures),
        cx.node
    )))
}

/// Reports the changes that the upgrade did not cause. These changes are not undone.
pub fn report_others(cx: &Context, findings: &[Finding]) {
    let theirs: Vec<&Finding> = findings.iter().filter(|finding| !finding.may_be_from_upgrade()).collect();
    if theirs.is_empty() {
        return;
    }
    for finding in &theirs {
        tracing::warn!(%finding, "something other than the upgrade changed a protected path. The agent \
             does not undo this change");
    }
    let what = "something other than the upgrade changed protected paths. The agent leaves them as they are";
    cx.reporter.remark(cx.step, &format!("{what}: {}", named(&theirs)));
}

/// Names the first [`NAMED`] changed paths, and says how many more there are.
fn named(findings: &[&Finding]) -> String {
    let named: Vec<String> = findings.iter().take(NAMED).map(ToString::to_string).collect();
    match findings.len().saturating_sub(NAMED) {
        0 => named.join(", "),
        more => format!("{} and {more} more (the agent's log lists all of them)", named.join(", ")),
    }
}

struct Repair<'a> {
    cx: &'a Context,
    manifest: &'a Manifest,
    /// The folder in which the agent saves each changed file before it restores the original.
    aside: &'a Utf8Path,
    contents: Contents,
}

impl Repair<'_> {
    async fn all(&self, findings: &[Finding]) -> Result<(), StepFailure> {
        let mut folders = BTreeSet::new();
        for finding in findings.iter().filter(|finding| finding.is_repairable()) {
            self.one(finding).await?;
            if let Some((folder, _)) = finding.place.path.split() {
                folders.insert((finding.place.root.clone(), folder));
            }
            if matches!(&finding.cure, RepairAction::Metadata(entry) if entry.kind == Kind::Folder) {
                folders.insert((finding.place.root.clone(), finding.place.path.clone()));
            }
        }
        // Restore the metadata of these folders last, because restoring a folder's content changes
        // its timestamps.
        for (root, path) in folders.into_iter().rev() {
            let tree =
                self.manifest.trees.iter().find(|tree| self.cx.host.layout.at(tree.path.as_str()) == root);
            if let Some(entry) = tree.and_then(|tree| tree.tree.entry(&path))
                && entry.kind == Kind::Folder
            {
                let place = Place { root, path };
                self.cx.host.trees.put_back(&self.cx.permit()?, &place, entry, Content::Present).await?;
            }
        }
        Ok(())
    }

    async fn one(&self, finding: &Finding) -> Result<(), StepFailure> {
        let (trees, place) = (&self.cx.host.trees, &finding.place);
        if finding.differences.contains(&Difference::Content) {
            self.keep_content(finding).await?;
        }
        if finding.differences.contains(&Difference::Type) {
            trees.set_aside(&self.cx.permit()?, place, &self.aside_of(finding)).await?;
        }
        match &finding.cure {
            RepairAction::Content(entry, hash, slice) => {
                let content = self.contents.get(*slice, *hash).ok_or_else(|| {
                    StepFailure::Unproven(format!(
                        "cannot restore {0}. Cause: the copy in the backup is damaged. Hint: Restore the \
                         file by hand",
                        finding.path
                    ))
                })?;
                trees.put_back(&self.cx.permit()?, place, entry, Content::Bytes(content)).await?;
            }
            RepairAction::Metadata(entry) => {
                trees.put_back(&self.cx.permit()?, place, entry, Content::Present).await?;
            }
            RepairAction::Link(first) => trees.link(&self.cx.permit()?, place, first).await?,
            RepairAction::Aside => {
                trees.set_aside(&self.cx.permit()?, place, &self.aside_of(finding)).await?;
            }
            RepairAction::Follows | RepairAction::None(_) | RepairAction::Left => return Ok(()),
        }
        tracing::warn!(%finding, "restored a protected path that had changed");
        let kept = if finding.is_kept_aside() {
            format!(". The changed version is kept in {}", self.aside)
        } else {
            String::new()
        };
        self.cx.reporter.line(self.cx.step, &format!("restored {finding}{kept}"));
        Ok(())
    }

    fn aside_of(&self, finding: &Finding) -> Utf8PathBuf {
        self.aside.join(finding.path.as_str().trim_start_matches('/'))
    }

    /// Keeps a copy of a file's current content before the file is replaced.
    async fn keep_content(&self, finding: &Finding) -> HostResult<()> {
        let to = self.aside_of(finding);
        if let Some(folder) = to.parent() {
            self.cx.host.files.create_dir(&self.cx.permit()?, folder, 0o700).await?;
        }
        let mut copy = self.cx.host.files.create(&self.cx.permit()?, &to).await?;
        self.cx.host.trees.read(&finding.place, &mut copy).await?;
        copy.finish().await
    }
}
