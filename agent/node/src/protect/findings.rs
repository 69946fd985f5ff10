//! Finds protected paths that changed.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use camino::Utf8PathBuf;
use liftlock_agent_host::trees::{Entry, Kind, Name, Place};
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::name::PlanId;

use super::class::Class;
use super::compare::{self, Difference};
use super::manifest::{Manifest, Protected, Slice, scan_path};
use super::rules::{Rules, below};
use super::{kubeadm_files, logs};
use crate::replaced_system::Record;

/// A protected file or folder that changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The absolute path on the node. On a simulated node, it does not include the node's root folder.
    pub path: Utf8PathBuf,
    /// How the file or folder differs from its earlier state.
    pub differences: BTreeSet<Difference>,
    /// Where the backup has the file's earlier content, if the file no longer has it.
    pub earlier: Option<Slice>,
    /// Whether the change halts the rollout, for the reason [`WHY_IT_HALTS`].
    pub halts: bool,
}

/// Why a change of a path of the class `live` needs an operator.
pub const WHY_IT_HALTS: &str = "running programs may have lost the data that they keep at this path";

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
                findings.extend(sealed(host, rules, manifest, tree).await?);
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
/// [`Class::Managed`].
async fn sealed(
    host: &Host,
    rules: &Rules,
    manifest: &Manifest,
    tree: &Protected,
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
    let content = |entry: &Entry| if let Kind::File { blake3, .. } = entry.kind { blake3 } else { None };
    let finding = |(path, differences): (Name, BTreeSet<Difference>)| {
        let [was, is] = [&*tree.tree, &now].map(|tree| tree.entry(&path).and_then(content));
        Finding {
            path: Place { root: tree.path.clone(), path }.display(),
            differences,
            earlier: was.filter(|_| was != is).and_then(|hash| manifest.contents.get(&hash).copied()),
            halts: false,
        }
    };
    Ok(compare::sealed(&tree.tree, &now, skip).into_iter().map(finding).collect())
}

async fn check_live(
    host: &Host,
    rules: &Rules,
    tree: &Protected,
    moved: bool,
) -> HostResult<Option<Finding>> {
    let now = scan_path(host, rules, &tree.path, Class::Live, None).await?;
    let was_log = match &tree.tree.root {
        Some(Entry { kind: Kind::File { blake3: Some(hash), .. }, stamp, .. }) => Some((stamp.size, *hash)),
        _ => None,
    };
    let difference = compare::live(&tree.tree, &now)
        .filter(|found| !(moved && matches!(found, Difference::Mount | Difference::Replaced)));
    let difference = match (difference, was_log) {
        (None | Some(Difference::Gone), Some((size, hash))) => {
            let held = logs::hold(host, &host.layout.at(tree.path.as_str()), size, hash).await?;
            (!held).then_some(if now.root.is_some() { Difference::Rewritten } else { Difference::Gone })
        }
        (difference, _) => difference,
    };
    Ok(difference.map(|difference| Finding {
        path: tree.path.clone(),
        differences: [difference].into(),
        earlier: None,
        halts: true,
    }))
}
