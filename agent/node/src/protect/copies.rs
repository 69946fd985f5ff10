//! Copies the protected files of the classes `sealed` and `managed`, for an operator who needs them back.
//! All copies go into one file, `protected.pack`, so that a single sync makes them durable.
//!
//! The files with a node's identity and configuration are small enough to copy. A protected path
//! larger than [`TREE_LIMIT`] bytes, such as a large /root, is only checked for changes. Copying it
//! would delay the upgrade and could fill the disk.

use std::collections::BTreeMap;

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::trees::{Kind, Place};

use super::class::Class;
use super::findings::Finding;
use super::kubeadm_files;
use super::manifest::Manifest;
use super::pack::Pack;
use crate::backup::digest::FileDigest;
use crate::backup::{Backup, EARLIER, Folder};

/// The name of a file in the backup folder. It holds copies of the protected files that must not
/// change (class `sealed`).
pub const NAME: &str = "protected.pack";

/// The size limit for copying a protected path, in bytes. If the total size of the files under a
/// path exceeds this limit, the agent does not copy them.
pub const TREE_LIMIT: u64 = 16 << 20;

/// The maximum total size of the copies of protected files, in bytes. The agent loads all copies
/// into memory, even to unpack a single file.
pub const LIMIT: u64 = 64 << 20;

/// The disk space that must remain free after the protected files are copied, in bytes. etcd uses
/// the same disk and must not run out of space.
const MARGIN: u64 = 64 << 20;

/// Copies the files under the protected paths into the archive `protected.pack`. `manifest`
/// describes these paths. This function updates `manifest` with the position of each copy in the
/// archive. Skips a protected path if the total size of its files is too large. Fails if a file
/// changes while it is being copied.
pub async fn pack(cx: &Context, folder: &Folder, manifest: &mut Manifest) -> Result<FileDigest, StepFailure> {
    choose(manifest);
    require_space(cx, folder, manifest).await?;
    let file = cx.host.files.create(&cx.permit()?, &folder.path().join(NAME)).await?;
    let mut pack = Pack::new(file);
    let mut contents = BTreeMap::new();
    for tree in manifest.trees.iter().filter(|tree| tree.kept) {
        for (path, entry) in tree.tree.entries() {
            let Kind::File { blake3: Some(hash), .. } = entry.kind else { continue };
            if contents.contains_key(&hash)
                || (tree.class == Class::Managed && kubeadm_files::owns(&path, &manifest.certificates))
            {
                continue;
            }
            let place = Place { root: cx.host.layout.at(tree.path.as_str()), path };
            let slice = pack.add(cx, &place, hash).await?.ok_or_else(|| {
                StepFailure::Unproven(format!(
                    "the protected file {0} changed while the agent was copying it. Hint: Stop the program \
                     that writes to this path, then run `liftlock retry {1}`. Hint: Or, if the path is \
                     allowed to change, add the line `except {0}` to a .conf file in \
                     /etc/liftlock/protect.d. Then run `liftlock retry {1}`",
                    place.display(),
                    cx.node
                ))
            })?;
            contents.insert(hash, slice);
        }
    }
    manifest.contents = contents;
    pack.finish().await?;
    let path = folder.path().join(NAME);
    FileDigest::of_file(&cx.host, &path).await?.ok_or_else(|| {
        StepFailure::Unproven(format!(
            "the agent wrote {path}, but then this file disappeared. Hint: Find out what removes files from \
             its folder"
        ))
    })
}

/// Writes the earlier content of each changed file below the backup's folder [`EARLIER`].
pub async fn unpack(cx: &Context, backup: &Backup, findings: &[Finding]) -> Result<(), StepFailure> {
    let pack = backup.read(cx, NAME).await?.unwrap_or_default();
    let content = |finding: &Finding| {
        let slice = finding.earlier?;
        pack.get(usize::try_from(slice.offset).ok()?..)?.get(..usize::try_from(slice.length).ok()?)
    };
    for finding in findings {
        if let Some(content) = content(finding) {
            backup.folder.keep(cx, EARLIER, finding.path.as_str(), content).await?;
        }
    }
    Ok(())
}

/// Chooses which protected paths the agent backs up.
fn choose(manifest: &mut Manifest) {
    let mut all = 0;
    for tree in manifest.trees.iter_mut().filter(|tree| tree.class.is_compared()) {
        let size = tree.tree.size();
        tree.kept = size <= TREE_LIMIT && all + size <= LIMIT;
        if tree.kept {
            all += size;
        }
    }
}

async fn require_space(cx: &Context, folder: &Folder, manifest: &Manifest) -> Result<(), StepFailure> {
    let kept = manifest.trees.iter().filter(|tree| tree.kept);
    let need = kept.map(|tree| tree.tree.size()).sum::<u64>() + MARGIN;
    let free = cx.host.files.space(folder.path()).await?.free;
    if free >= need {
        return Ok(());
    }
    let mebibytes = |bytes: u64| bytes.div_ceil(1 << 20);
    Err(StepFailure::Refused(format!(
        "the copies of the protected files need {} MiB in {}, with a margin of {} MiB, but only {} MiB are free. Hint: Free some \
         space, then run `liftlock retry {}`",
        mebibytes(need),
        folder.path(),
        mebibytes(MARGIN),
        free >> 20,
        cx.node
    )))
}
