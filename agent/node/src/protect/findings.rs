//! Finds protected paths that changed, and decides how each one can be restored.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use camino::Utf8PathBuf;
use liftlock_agent_host::trees::{Entry, Hash, Kind, Name, PART, Place, Tree};
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::name::PlanId;

use super::class::{CNI, Class};
use super::compare::{self, Difference, Differences};
use super::manifest::{Manifest, Protected, Slice, scan_path};
use super::rules::{Rules, below, is_in_package_folder};
use super::{kubeadm_files, logs};
use crate::replaced_system::Record;

/// A protected file or folder that changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The absolute path on the node. Use it only in messages, and use `place` to open the file. On
    /// a simulated node, this path does not include the node's root folder.
    pub path: Utf8PathBuf,
    /// The location of the file or folder, in two parts: the protected path that contains it, and
    /// its relative path below that protected path.
    pub place: Place,
    /// How the file or folder differs from its earlier state.
    pub differences: BTreeSet<Difference>,
    /// How the file or folder can be restored.
    pub cure: RepairAction,
}

/// How a changed file or folder can be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RepairAction {
    /// Restore the content and the metadata.
    Content(Entry, Hash, Slice),
    /// Restore only the metadata. This is enough for folders and links, because they have no
    /// content to restore.
    Metadata(Entry),
    /// Replace the changed file with a hard link. The field names the file to link to. Both files
    /// are below the same protected path.
    Link(Name),
    /// Move the file or folder to the backup folder, because it did not exist before the upgrade.
    Aside,
    /// This file needs no repair of its own, because its content is intact. It has only lost some
    /// of its hard links. These links are recreated when their paths are restored.
    Follows,
    /// The file or folder cannot be restored. The field gives the reason.
    None(&'static str),
    /// Do not restore the file. The upgrade does not write this file, so somebody else must
    /// have changed the file on purpose.
    Left,
}

const TOO_LARGE: &str = "the agent has no copy, because the folder was too large";
const NEW_FILE_NOT_REMOVED: &str = "the agent removes new files only from folders that it has backed up";

/// Describes a difference for a message. `Difference` itself displays a shorter name, which is used
/// in tables and in JSON.
fn in_words(difference: Difference) -> &'static str {
    match difference {
        Difference::Gone => "deleted",
        Difference::New => "newly created",
        Difference::Type => "file type changed",
        Difference::Content => "content changed",
        Difference::Target => "link target changed",
        Difference::Owner => "owner changed",
        Difference::Mode => "mode changed",
        Difference::Attributes => "extended attributes changed",
        Difference::Time => "modification time changed",
        Difference::Links => "hard links changed",
        Difference::Mount => "now on a different mount",
        Difference::Replaced => "replaced by another folder",
        Difference::Rewritten => "old log entries were changed",
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let differences: Vec<&str> = self.differences.iter().copied().map(in_words).collect();
        write!(f, "{} ({})", self.path, differences.join(", "))
    }
}

impl Finding {
    /// The message for a change that the agent could not undo. It gives the cause, if one is known.
    pub fn failure(&self) -> String {
        let failure = format!("cannot undo a change to the protected path {self}");
        match self.cure {
            RepairAction::None(why) => format!("{failure}. Cause: {why}"),
            _ => failure,
        }
    }

    /// Whether Liftlock can restore the file or folder.
    pub fn is_repairable(&self) -> bool {
        !matches!(self.cure, RepairAction::Follows | RepairAction::None(_) | RepairAction::Left)
    }

    /// Whether the agent saves the changed file in the backup folder before restoring the original.
    pub fn is_kept_aside(&self) -> bool {
        let replaced = [Difference::Content, Difference::Type];
        self.cure == RepairAction::Aside
            || replaced.iter().any(|difference| self.differences.contains(difference))
    }

    /// Whether the upgrade may have caused the change.
    pub fn may_be_from_upgrade(&self) -> bool {
        self.cure != RepairAction::Left
    }
}

/// Finds the protected paths that have changed since `manifest` was recorded for `plan`. Uses the
/// current protection rules, so an operator can allow a change afterwards.
///
/// If `plan` replaced the operating system, the agent has recreated some folders. Their new inodes
/// and mounts do not count as changes.
pub async fn find(
    host: &Host,
    plan: &PlanId,
    rules: &Rules,
    manifest: &Manifest,
) -> HostResult<Vec<Finding>> {
    let mut findings = Vec::new();
    let came_back = Record::read(host).await?.filter(|record| record.plan == *plan);
    for tree in &manifest.trees {
        match rules.class_of(&tree.path).unwrap_or(tree.class) {
            Class::Except => {}
            Class::Sealed | Class::Managed if tree.class.is_compared() => {
                findings.extend(sealed(host, rules, manifest, tree, came_back.is_some()).await?);
            }
            // If a path's class changed to `sealed` or `managed` after its state was recorded, its
            // earlier content is unknown. So such a path is checked like a `live` path.
            Class::Live | Class::Sealed | Class::Managed => {
                let moved = came_back.as_ref().is_some_and(|record| record.has(&tree.path));
                findings.extend(check_live(host, rules, tree, moved).await?);
            }
        }
    }
    Ok(findings)
}

/// Finds the changes below a protected path that is classified as [`Class::Sealed`] or
/// [`Class::Managed`]. `redeployed` is true if the node's whole system was replaced.
async fn sealed(
    host: &Host,
    rules: &Rules,
    manifest: &Manifest,
    tree: &Protected,
    redeployed: bool,
) -> HostResult<Vec<Finding>> {
    let now = scan_path(host, rules, &tree.path, tree.class, Some(Arc::clone(&tree.tree))).await?;
    // The comparison below skips nested paths that have their own protection rules. Collect these
    // paths from both the current rules and `manifest`.
    let mut others = rules.below(&tree.path);
    others.extend(below(&tree.path, manifest.trees.iter().map(|other| other.path.as_path())));
    let skip = |path: &Name| {
        others.iter().any(|other| path.is_within(other))
            || (tree.class == Class::Managed && kubeadm_files::owns(path, &manifest.certificates))
    };
    let differences = compare::sealed(&tree.tree, &now, skip);
    let cures = RepairPlanner { manifest, tree, now: &now, differences: &differences };
    let finding = |(path, found): (&Name, &BTreeSet<Difference>)| Finding {
        path: Place { root: tree.path.clone(), path: path.clone() }.display(),
        place: Place { root: host.layout.at(tree.path.as_str()), path: path.clone() },
        differences: found.clone(),
        cure: if may_be_ours(tree, found, redeployed) { cures.of(path, found) } else { RepairAction::Left },
    };
    Ok(differences.iter().map(finding).collect())
}

/// Whether the upgrade may have caused these differences. A new system may have files anywhere.
fn may_be_ours(tree: &Protected, found: &BTreeSet<Difference>, redeployed: bool) -> bool {
    if tree.path.starts_with(CNI) {
        // The network plug-in rewrites its files at any time, for example to renew its token. The
        // import has already overwritten those that the new system brought along.
        return redeployed && found.contains(&Difference::New);
    }
    redeployed || tree.class == Class::Managed || is_in_package_folder(&tree.path)
}

async fn check_live(
    host: &Host,
    rules: &Rules,
    tree: &Protected,
    moved: bool,
) -> HostResult<Option<Finding>> {
    let now = scan_path(host, rules, &tree.path, Class::Live, None).await?;
    let place = Place { root: host.layout.at(tree.path.as_str()), path: Name::default() };
    let was_log = match &tree.tree.root {
        Some(Entry { kind: Kind::File { blake3: Some(hash), .. }, stamp, .. }) => Some((stamp.size, *hash)),
        _ => None,
    };
    let difference = compare::live(&tree.tree, &now)
        .filter(|found| !(moved && matches!(found, Difference::Mount | Difference::Replaced)));
    let difference = match (difference, was_log) {
        (None | Some(Difference::Gone), Some((size, hash))) => {
            let held = logs::hold(host, &place.root, size, hash).await?;
            (!held).then_some(if now.root.is_some() { Difference::Rewritten } else { Difference::Gone })
        }
        (difference, _) => difference,
    };
    Ok(difference.map(|difference| Finding {
        path: tree.path.clone(),
        place,
        differences: [difference].into(),
        cure: RepairAction::None("the agent has no copy, because running programs write to this path"),
    }))
}

/// Decides how to restore the changed files and folders of a single protected path.
struct RepairPlanner<'a> {
    manifest: &'a Manifest,
    tree: &'a Protected,
    now: &'a Tree,
    differences: &'a Differences,
}

impl RepairPlanner<'_> {
    fn of(&self, path: &Name, found: &BTreeSet<Difference>) -> RepairAction {
        let Some(entry) = self.tree.tree.entry(path) else {
            let is_ours = path.split().is_some_and(|(_, name)| name.as_bytes() == PART.as_bytes());
            return match path.as_bytes() {
                [] => RepairAction::None("the agent never deletes a path that is named in a protection rule"),
                _ if self.tree.kept || is_ours => RepairAction::Aside,
                _ => RepairAction::None(NEW_FILE_NOT_REMOVED),
            };
        };
        if found.contains(&Difference::Type) && !self.tree.kept {
            return RepairAction::None(TOO_LARGE);
        }
        let metadata = [Difference::Owner, Difference::Mode, Difference::Attributes, Difference::Time];
        match &entry.kind {
            Kind::MountPoint => {
                RepairAction::None("it was a mount point, and the agent cannot restore mounts")
            }
            Kind::File { .. } if found.iter().all(|difference| metadata.contains(difference)) => {
                RepairAction::Metadata(entry.clone())
            }
            Kind::File { blake3, .. } => self.of_content(path, entry, *blake3),
            _ => RepairAction::Metadata(entry.clone()),
        }
    }

    fn of_content(&self, path: &Name, entry: &Entry, hash: Option<Hash>) -> RepairAction {
        let names = compare::first_names(&self.tree.tree);
        if let Some(first) = names.get(path) {
            let mut group = names.iter().filter(|(_, its)| *its == first).map(|(name, _)| name);
            // Several paths are hard links to this file. Choose one path as the source, so that the
            // other paths can be linked to it again. Prefer a path whose content is unchanged. If
            // there is none, choose the first path and restore its content from the backup.
            let source = group.find(|name| self.is_intact(name)).unwrap_or(first);
            if source == path && self.is_intact(path) {
                return RepairAction::Follows;
            }
            if source != path && (self.tree.kept || self.is_intact(source)) {
                return RepairAction::Link(source.clone());
            }
        }
        let slice = hash.and_then(|hash| Some((hash, *self.manifest.contents.get(&hash)?)));
        match slice {
            Some((hash, slice)) if self.tree.kept => RepairAction::Content(entry.clone(), hash, slice),
            _ => RepairAction::None(TOO_LARGE),
        }
    }

    /// Whether a file still has its earlier content.
    fn is_intact(&self, path: &Name) -> bool {
        let changed = [Difference::Gone, Difference::Type, Difference::Content];
        self.now.entry(path).is_some()
            && !self.differences.get(path).is_some_and(|found| found.iter().any(|one| changed.contains(one)))
    }
}
