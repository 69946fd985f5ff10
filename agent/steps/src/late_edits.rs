//! Detects changes that an operator makes on a node after the coordinator has granted the node's
//! lease.
//!
//! Earlier changes are already covered: the coordinator checks the settings in the node's files
//! before it grants the lease, and the step `back-up-node` saves the operator's changes as patches.
//! But the operator can change the files again before kubeadm starts. If the node's upgrade fails,
//! days may pass until an operator retries it and kubeadm runs.

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_agent_node::backup::{Backup, PATCHES};
use liftlock_agent_node::edits::{self, Edits, REWRITTEN, late_patches, not_kept};
use liftlock_proto::v1::EditedFile;

use super::api::retry_transient;
use super::{kubeadm_downgrade, static_pods};

/// The folder with the patches for kubeadm; `None` if there are none.
pub(super) async fn existing(cx: &Context, backup: &Backup) -> HostResult<Option<Utf8PathBuf>> {
    let folder = backup.folder.path().join(PATCHES);
    Ok((!cx.host.files.list(&folder).await?.is_empty()).then_some(folder))
}

/// Adds patches for the changes that an operator has made since the backup. Then returns the folder
/// with all patches for kubeadm, or `None` if there are no patches. Call this right before kubeadm
/// starts.
pub(super) async fn patches(cx: &Context, backup: &Backup) -> Result<Option<Utf8PathBuf>, StepFailure> {
    let (files, folder) = (&cx.host.files, backup.folder.path().join(PATCHES));
    let mut edited = Vec::new();
    for path in REWRITTEN {
        let Some((_, entry)) = backup.files(path).find(|(copied, _)| copied == path) else { continue };
        // Skip the file if an earlier run of kubeadm has already rewritten it. That run has applied
        // the file's patches.
        if static_pods::is_replaced(cx, backup, path).await? {
            continue;
        }
        let now = FileDigest::of_file(&cx.host, &cx.host.layout.at(path)).await?;
        let found = if now.as_ref() == Some(&entry.digest) {
            Some(Edits::default())
        } else {
            let copy = files.read(&backup.folder.copy_of(path)).await?.unwrap_or_default();
            let kubeadm = cx.host.packages.binary_version("kubeadm").await?;
            // The earlier image that the agent itself has set is no edit of an operator.
            let lowered = kubeadm_downgrade::lowered(path, &copy, kubeadm);
            let copy = lowered.filter(|_| cx.step == kubeadm_downgrade::NAME).unwrap_or(copy);
            retry_transient(cx, || Edits::since(&cx.host, kubeadm, path, &copy)).await?
        };
        let Some(found) = found else { continue };
        for name in late_patches(path) {
            let target = folder.join(&name);
            match found.patches.iter().find(|patch| patch.file_name() == name) {
                Some(patch) => {
                    files.create_dir(&cx.permit()?, &folder, 0o700).await?;
                    files.write(&cx.permit()?, &target, patch.content().as_bytes(), 0o600).await?;
                }
                // No edit needs this patch now, so remove its file. An earlier attempt may have
                // written the file for an edit that the operator has since undone.
                None => files.remove_file(&cx.permit()?, &target).await?,
            }
        }
        edited.extend(found.files);
    }
    for file in &edited {
        for edit in &file.edits {
            let text = format!(
                "{} was edited after the node was backed up. Note: {}",
                file.path,
                edits::describe(edit)
            );
            cx.reporter.remark(cx.step, &text);
        }
    }
    refuse_new_losses(cx, &edited).await?;
    Ok(existing(cx, backup).await?)
}

/// Fails if kubeadm would overwrite an operator's new edit. An edit is new if it was made after the
/// lease was granted.
///
/// After this failure, `liftlock retry` gives the node another lease. The edit then no longer
/// counts as new, so kubeadm overwrites it.
pub(super) async fn refuse_new_losses(cx: &Context, edited: &[EditedFile]) -> Result<(), StepFailure> {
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
