//! Saves all data that the node must not lose. The data goes to the store, a folder that survives
//! when the node's system is replaced. If a file changes while it is read, the export fails.
//!
//! An export is one file with an index, not a copy of the folders. So the store's file system need
//! not support owners, attributes or hard links, and one sync is enough.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry::Vacant;
use std::sync::Arc;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::HostError;
use liftlock_agent_host::trees::{Depth, Kind, Name, Place, Survey, Tree};

use super::index::{self, Exported, Index, PACK};
use super::key::{self, Encrypted};
use super::replacement::Replacement;
use super::store::Export;
use super::surviving_paths;
use crate::protect::pack::Pack;
use crate::protect::rules::{REDEPLOY, Rules};

/// The agent always saves these two paths before the node's operating system is replaced. The first
/// is the agent's configuration folder. The second is a file in which the hosting platform Jelastic
/// lists the paths to keep.
const OURS: [&str; 2] = ["/etc/liftlock", REDEPLOY];

/// The extra space that an export needs for its index, in bytes.
const MARGIN: u64 = 64 << 20;

/// Encryption adds one byte of overhead for every `AGE_OVERHEAD` bytes of data.
const AGE_OVERHEAD: u64 = 4096;

/// Saves the files that the new system needs: all protected paths, and the agent's own state and
/// configuration.
pub async fn export(cx: &Context, replacement: &Replacement) -> Result<Export, StepFailure> {
    let store = replacement.store(&cx.host.layout);
    let export = Export::of(&store, &cx.node, cx.lease.token());
    let mut index = Index::new(cx.node.clone(), cx.plan.clone(), cx.lease.token());
    let key = match &replacement.key_file {
        Some(file) => Some(key::read(&cx.host, file).await?),
        None => None,
    };
    if key.is_none() {
        let text = format!(
            "the agent saves this node's files in {store} before it replaces the operating system. These \
             files contain secrets and are not encrypted. Hint: To encrypt them, set `key-file` under \
             [redeploy] in /etc/liftlock/agent.toml"
        );
        cx.reporter.warn(cx.step, &text);
    }
    scan_paths(cx, replacement, &mut index).await?;
    require_space(cx, &store, &index).await?;
    cx.host.files.remove_tree(&cx.permit()?, &export.folder).await?;
    cx.host.files.create_dir(&cx.permit()?, &export.folder, 0o700).await?;
    let path = key::path(&export.folder, PACK, key.is_some());
    let mut file = cx.host.files.create(&cx.permit()?, &path).await?;
    if let Some(key) = &key {
        file = Box::new(Encrypted::new(key, path, file)?);
    }
    let mut pack = Pack::new(file);
    for exported in &index.trees {
        let root = cx.host.layout.at(exported.path.as_str());
        for (path, entry) in exported.tree.entries() {
            let Kind::File { blake3: Some(hash), .. } = entry.kind else { continue };
            if let Vacant(missing) = index.contents.entry(hash) {
                let place = Place { root: root.clone(), path };
                cx.permit()?;
                let slice = pack.add(cx, &place, hash).await?.ok_or_else(|| {
                    StepFailure::Unproven(format!(
                        "{} changed while the agent was copying it. Hint: Stop the program that writes \
                         there, then run `liftlock retry {}`",
                        place.display(),
                        cx.node
                    ))
                })?;
                missing.insert(slice);
            }
        }
    }
    pack.finish().await?;
    let path = key::path(&export.folder, index::NAME, key.is_some());
    let mut json = index.sealed().map_err(|error| HostError::Malformed {
        what: format!("cannot write {path}"),
        why: error.to_string(),
    })?;
    if let Some(key) = &key {
        json = key::encrypt_index(key, &json).map_err(key::failed(&path))?;
    }
    cx.host.files.write(&cx.permit()?, &path, &json, 0o600).await?;
    Ok(export)
}

/// Reads the state of each path that must be saved before the node's operating system is replaced.
/// Adds the results to `index`.
async fn scan_paths(cx: &Context, replacement: &Replacement, index: &mut Index) -> Result<(), StepFailure> {
    let (host, layout) = (&cx.host, &cx.host.layout);
    let rules = Rules::load(host).await?;
    let kept = replacement.keeps.iter().filter(|kept| rules.iter().any(|rule| kept.starts_with(&rule.path)));
    let protected = rules.iter().map(|rule| &rule.path).chain(kept).map(Utf8PathBuf::as_path);
    let paths: BTreeSet<&Utf8Path> = protected.chain(OURS.map(Utf8Path::new)).collect();
    let mut above = BTreeSet::new();
    for path in paths {
        if replacement.outlives(host, path).await? {
            if surviving_paths::is_there(host, path).await? {
                index.kept.push(path.to_owned());
            }
            continue;
        }
        if index.trees.iter().any(|exported| holds(exported, path)) {
            continue;
        }
        let leave_out = replacement.keeps.iter().chain([&replacement.store]);
        let leave_out = leave_out.filter_map(|kept| Some(Name::from(kept.strip_prefix(path).ok()?.as_str())));
        let (at, leave_out) = (layout.at(path.as_str()), leave_out.collect());
        let survey = Survey { path: at, depth: Depth::Whole, leave_out, known: None };
        let tree = host.trees.survey(survey).await?;
        if tree.root.is_some() {
            above.extend(path.ancestors().skip(1).map(Utf8Path::to_owned));
            index.trees.push(Exported { path: path.to_owned(), tree: Arc::new(tree) });
        }
    }
    for folder in above.into_iter().filter(|folder| folder.parent().is_some()) {
        if let Some(entry) = host.trees.survey(Survey::at(layout.at(folder.as_str()))).await?.root {
            index.above.push((folder, entry));
        }
    }
    Ok(())
}

/// Whether `path` is inside `exported` and is therefore already saved. Returns false if `path` is
/// on another file system that is mounted below `exported`.
fn holds(exported: &Exported, path: &Utf8Path) -> bool {
    let seen =
        |tree: &Tree, path: &Name| tree.entry(path).is_some_and(|entry| entry.kind != Kind::MountPoint);
    path.strip_prefix(&exported.path).is_ok_and(|below| seen(&exported.tree, &below.as_str().into()))
}

async fn require_space(cx: &Context, store: &Utf8Path, index: &Index) -> Result<(), StepFailure> {
    let (need, free) =
        (index.size() + index.size() / AGE_OVERHEAD + MARGIN, cx.host.files.space(store).await?.free);
    if free >= need {
        return Ok(());
    }
    let mut largest: Vec<(u64, &Utf8PathBuf)> =
        index.trees.iter().map(|exported| (exported.tree.size(), &exported.path)).collect();
    largest.sort_unstable_by(|a, b| b.cmp(a));
    let mebibytes = |bytes: u64| bytes.div_ceil(1 << 20);
    let largest: Vec<String> =
        largest.iter().take(3).map(|(size, path)| format!("{path} ({} MiB)", mebibytes(*size))).collect();
    Err(StepFailure::Refused(format!(
        "cannot save this node's files before its operating system is replaced. Cause: they need {0} MiB in \
         {store}, but only {1} MiB are free. Note: The largest folders to save are {2}. Hint: Free some \
         space, then run `liftlock retry {3}`. Hint: Or move these folders to a file system that will not \
         be erased, and list them under `keeps` in /etc/liftlock/agent.toml. Then restart liftlock-agent \
         and run `liftlock retry {3}`",
        mebibytes(need),
        free >> 20,
        largest.join(", "),
        cx.node
    )))
}
