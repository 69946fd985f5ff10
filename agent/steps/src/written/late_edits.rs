//! Detects changes that an operator makes on a node after the coordinator has granted the node's
//! lease.
//!
//! Earlier changes are already covered: the coordinator checks the settings in the node's files
//! before it grants the lease, and the step `back-up-node` saves the operator's changes as patches.
//! But the operator can change the files again before kubeadm starts. If the node's upgrade fails,
//! days may pass until an operator retries it and kubeadm runs.

use std::collections::BTreeMap;

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_agent_node::backup::{Backup, LATE_PATCHES, PATCHES, WRITTEN_PREFIX};
use liftlock_agent_node::edits::{self, Edits, REWRITTEN, not_kept, withdrawn};
use liftlock_proto::v1::EditedFile;

use super::written_files::WrittenFiles;
use crate::progress::api::retry_transient;

/// The folder with the patches for all of the operator's settings, or `None` if there are none. Call
/// this right before kubeadm starts.
///
/// If no patch can keep an edit since the backup, one lease fails and names it. To retry after that
/// is to accept the loss.
pub(crate) async fn patches(cx: &Context, backup: &Backup) -> Result<Option<Utf8PathBuf>, StepFailure> {
    let (folder, edited) = write_patches(cx, backup).await?;
    let mut lost = Vec::new();
    for file in &edited {
        for edit in &file.edits {
            let text = format!(
                "{} was edited after the node was backed up. Note: {}",
                file.path,
                edits::describe(edit)
            );
            cx.reporter.remark(cx.step, &text);
        }
        lost.extend(not_kept(file).map(|setting| format!("{setting} in {}", file.path)));
    }
    let (name, lease) = (format!("{WRITTEN_PREFIX}losses.json"), cx.lease.token().0);
    let mut named_in: BTreeMap<String, u64> =
        backup.folder.read_json(&cx.host, &name).await?.unwrap_or_default();
    lost.retain(|setting| *named_in.entry(setting.clone()).or_insert(lease) == lease);
    if !lost.is_empty() {
        backup.folder.write_json(cx, &name, &named_in).await?;
    }
    refuse(cx, &lost).map(|()| folder)
}

/// Like [`patches`], but no edit is lost, because a rollback restores the files after kubeadm.
pub(crate) async fn patches_for_rollback(
    cx: &Context,
    backup: &Backup,
) -> Result<Option<Utf8PathBuf>, StepFailure> {
    Ok(write_patches(cx, backup).await?.0)
}

/// Returns the folder with the patches, and the edits since the backup. After such an edit, the
/// patches get a new folder, because those of the backup must keep their checksums.
async fn write_patches(
    cx: &Context,
    backup: &Backup,
) -> Result<(Option<Utf8PathBuf>, Vec<EditedFile>), StepFailure> {
    let (files, mut folder) = (&cx.host.files, backup.folder.path().join(PATCHES));
    let mut patches = BTreeMap::new();
    for name in files.list(&folder).await? {
        patches.extend(files.read(&folder.join(&name)).await?.map(|content| (name, content)));
    }
    let (written, early, mut edited) =
        (WrittenFiles::current(cx, backup).await?, patches.clone(), Vec::new());
    for path in REWRITTEN {
        let Some(copy) = backup.read(cx, &format!("files{path}")).await? else { continue };
        let Some(now) = written.settings(path).map(str::as_bytes).filter(|now| *now != copy) else {
            continue;
        };
        let kubeadm = cx.host.packages.binary_version("kubeadm").await?;
        let found = retry_transient(cx, || Edits::since(&cx.host, kubeadm, path, &copy, now)).await?;
        let Some(mut found) = found else { continue };
        withdrawn::remove(&mut patches, &mut found, path, now);
        patches.extend(found.patches.iter().map(|patch| (patch.file_name(), patch.content().into_bytes())));
        edited.extend(found.files);
    }
    if patches != early {
        folder.set_file_name(LATE_PATCHES);
        for name in files.list(&folder).await? {
            files.remove_file(&cx.permit()?, &folder.join(name)).await?;
        }
        for (name, content) in &patches {
            backup.folder.keep(cx, LATE_PATCHES, name, content).await?;
        }
    }
    Ok(((!patches.is_empty()).then_some(folder), edited))
}

/// Fails if kubeadm would overwrite an operator's new edit. An edit is new if it was made after the
/// lease was granted.
///
/// After this failure, `liftlock retry` gives the node another lease. The edit then no longer
/// counts as new, so kubeadm overwrites it.
pub(crate) async fn refuse_new_losses(cx: &Context, edited: &[EditedFile]) -> Result<(), StepFailure> {
    let known = cx.lease.rewritten_files();
    if known.is_empty() {
        return Ok(());
    }
    let mut lost = Vec::new();
    for file in edited.iter().filter(|file| file.path.starts_with('/')) {
        let before = known.iter().find(|known| known.path == file.path);
        let now = FileDigest::of_file(&cx.host, &cx.host.layout.at(&file.path)).await?;
        if now.zip(before).is_some_and(|(now, before)| now.sha256 == before.sha256) {
            continue;
        }
        let is_new = |setting: &String| before.is_none_or(|before| !before.lost.contains(setting));
        lost.extend(not_kept(file).filter(is_new).map(|setting| format!("{setting} in {}", file.path)));
    }
    refuse(cx, &lost)
}

fn refuse(cx: &Context, lost: &[String]) -> Result<(), StepFailure> {
    if lost.is_empty() {
        return Ok(());
    }
    Err(StepFailure::Refused(format!(
        "kubeadm would overwrite these settings, which somebody changed on {} during the upgrade: {}. \
         Hint: To keep these settings, add them to the ConfigMap kubeadm-config or kubelet-config. Then \
         run `liftlock retry {}`. Note: If you do not add these settings, the retry overwrites them",
        cx.node,
        lost.join(", "),
        cx.node
    )))
}
