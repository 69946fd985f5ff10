//! An import restores the files that were saved before a node's operating system was replaced.
//!
//! The import runs only on a new system. An old system still knows the lease under which the files
//! were saved, or a newer lease. On such a system, the import changes nothing.
//!
//! The import writes the fencing token last. After an interruption the token is still missing, so
//! the import starts again from the beginning.
//!
//! The import writes the kubelet's kubeconfig just before the token. The kubelet cannot run without
//! its kubeconfig, so it cannot start etcd while etcd's data is incomplete.

use std::collections::BTreeSet;
use std::mem::discriminant;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::{fence, recovery};
use liftlock_agent_host::trees::{Content, Entry, Kind, Name, Place, Stamp, Survey};
use liftlock_agent_host::{Clearance, Host, HostError, HostResult};
use liftlock_proto::name::{FencingToken, NodeName, PlanId};
use liftlock_trust::encryption::SecretKey;

use super::index::{Exported, Index, PACK};
use super::store::{Export, exports};
use super::{key, surviving_paths};
use crate::file_trust::untrusted_reason;
use crate::protect::compare::first_names;
use crate::protect::manifest::scan_path;
use crate::protect::rules::Rules;
use crate::replaced_system::Record;

/// The name of the file that stores the fencing token. The file is in the agent's state folder.
const FENCE: &str = "fence";

/// The name of the journals' folder, which is inside the agent's state folder.
const JOURNALS: &str = "journal";

/// The suffix for files that the import moves aside. The new system may already have a file at the
/// path of a saved file. If the two file types differ, the import renames the existing file to
/// `.NAME.liftlock-found`.
const FOUND: &str = ".liftlock-found";

/// The folder, inside the agent's state folder, for the image's own files in protected paths.
const OF_THE_IMAGE: &str = "found-in-image";

/// Proof that this node's operating system is freshly installed. A fresh system has no newer data
/// that an import could overwrite.
///
/// A system is fresh if it has received neither the lease that saved the files nor a later lease.
/// [`seen_since`] checks this.
struct FreshSystem(());

impl Clearance for FreshSystem {}

/// The result of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Imported {
    /// Nothing was imported. The field gives the reason.
    Nothing(String),
    /// All data were imported.
    Back {
        /// The plan that replaced the node's operating system.
        plan: PlanId,
        /// The fencing token of the lease under which the data were exported.
        token: FencingToken,
        /// The number of imported files, folders and links.
        entries: usize,
    },
}

/// Why the import stopped. The import can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// An operation on the machine failed.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The folder for saved files is missing. So the agent cannot tell whether any files were saved
    /// before the host's system was replaced.
    #[error(
        "cannot look for files saved from this node's previous operating system. Cause: the folder {0} is \
         missing. Note: Nothing was changed. Hint: Mount the folder. Then run `systemctl start \
         liftlock-agent` to restore any saved files and start the agent"
    )]
    NoStore(Utf8PathBuf),
    /// The folder contains saved files of other nodes, but none of this node.
    #[error(
        "cannot restore the files from this node's previous operating system. Cause: the folder {store} \
         contains files saved by {others}, but no files saved by {node}. Note: Nothing was changed. \
         Hint: Mount the folder with the files of {node} at {store}. Hint: Or, if {node} is the wrong name \
         for this node, run `liftlock-agent redeploy import --node NAME`"
    )]
    OtherNodes {
        /// The folder for the saved files.
        store: Utf8PathBuf,
        /// The nodes whose saved files are in the folder.
        others: String,
        /// This node's name.
        node: NodeName,
    },
    /// The file with the fencing token is damaged, and this system has no journal from which to
    /// recover the token.
    #[error(
        "cannot tell whether to restore the files saved from this node's previous operating system. \
         Cause: the file {fence} is damaged. Note: Nothing was changed. Hint: If the operating system was \
         just replaced and needs the saved files, remove {fence} and run `systemctl start liftlock-agent`. \
         Hint: Or, if the node has been in use since the files were saved, move {saved} to another folder \
         and run `systemctl start liftlock-agent`"
    )]
    Fence {
        /// The path of the damaged file.
        fence: Utf8PathBuf,
        /// The folder of the export.
        saved: Utf8PathBuf,
    },
    /// Users other than root can write to the folder for the saved files.
    #[error(
        "cannot restore the files from this node's previous operating system, so nothing was changed. \
         Cause: {0}. Hint: After the fix, run `systemctl start liftlock-agent` to restore the saved files \
         and start the agent"
    )]
    Distrusted(String),
    /// Data that should have survived the replacement of the node's system is missing.
    #[error(
        "{0} is missing or empty, but it should have survived the replacement of the operating system. \
         Note: Nothing was changed. Hint: Mount this path. Then run `systemctl start liftlock-agent` to \
         restore this node's other files and start the agent"
    )]
    NotKept(Utf8PathBuf),
    /// The content of a file in the export is damaged or missing.
    #[error(
        "cannot finish restoring the files from this node's previous operating system. Cause: the copy of \
         {path} in {folder} is damaged or missing. Hint: Replace the folder with an intact copy. Then run \
         `systemctl start liftlock-agent` to try again"
    )]
    Damaged {
        /// The folder of the export.
        folder: Utf8PathBuf,
        /// The path of the file.
        path: Utf8PathBuf,
    },
}

/// Restores this node's saved files from the folder `store`. Uses the newest complete set of files.
///
/// Only a newly installed system needs these files. The agent saved them during a lease. If the
/// system already has a record of that lease or of a later lease, it is not new, and the function
/// does nothing.
///
/// If `key_file` is given, the files must be encrypted and authenticated with that key.
pub async fn import(
    host: &Host,
    node: &NodeName,
    store: &Utf8Path,
    key_file: Option<&Utf8Path>,
) -> Result<Imported, ImportError> {
    let fence = host.files.read(&host.layout.state_dir.join(FENCE)).await?;
    if !host.files.exists(store).await? && fence.is_none() {
        return Err(ImportError::NoStore(store.to_owned()));
    }
    let mut whole = Vec::new();
    for export in exports(host, store).await? {
        if export.is_whole(host).await? {
            whole.push(export);
        }
    }
    let Some(export) = whole.iter().rfind(|export| export.node == *node) else {
        let others: Vec<&str> = whole.iter().map(|export| export.node.as_str()).collect();
        // The folder `store` has no export of this node. That is an error only if two conditions
        // hold: the folder contains exports of other nodes, and the operating system is newly
        // installed. A stored fencing token proves that the system is not new.
        if others.is_empty() || fence.is_some() {
            return Ok(Imported::Nothing(format!("the folder {store} contains no saved files of {node}")));
        }
        let (store, node) = (store.to_owned(), node.clone());
        return Err(ImportError::OtherNodes { store, others: others.join(", "), node });
    };
    if let Some(seen) = seen_since(host, export, fence.as_deref()).await? {
        return Ok(Imported::Nothing(format!(
            "the agent restores saved files only on a newly installed system, and this system is not new. \
             Note: The files in {} were saved during lease {}. A new system would not know that lease or a \
             later one, but this system has already received lease {seen}",
            export.folder, export.token
        )));
    }
    if let Some(why) = untrusted_reason(host.trees.as_ref(), &host.layout, store).await? {
        return Err(ImportError::Distrusted(why));
    }
    let key = match key_file {
        Some(file) => Some(key::read(host, file).await?),
        None => None,
    };
    let index = Index::read(host, &export.folder, key.as_ref()).await?;
    if (&index.node, index.token) != (&export.node, export.token) {
        let why = format!(
            "the folder's name does not match its index, which was written during lease {} on node {}. \
             Hint: Replace the folder with an intact copy",
            index.token, index.node
        );
        return Err(HostError::Malformed {
            what: format!(
                "cannot restore the files of this node's previous operating system from {}",
                export.folder
            ),
            why,
        }
        .into());
    }
    for path in &index.kept {
        if !surviving_paths::is_there(host, path).await? {
            return Err(ImportError::NotKept(path.clone()));
        }
    }
    Import { host, export, index: &index, key, by: FreshSystem(()) }.all().await
}

/// Checks whether this system has already seen the lease of `export`, or a newer lease. If so, the
/// system is not newly installed, and the function returns the newest fencing token that it finds.
///
/// `fence` is the content of the fencing token file. If that file is missing or damaged, the
/// function searches the journals instead.
///
/// If the token file is missing, an open journal of the export's own lease does not count. Even a
/// new system can have that journal after an interrupted import, because the token file is restored
/// last.
async fn seen_since(
    host: &Host,
    export: &Export,
    fence: Option<&[u8]>,
) -> Result<Option<FencingToken>, ImportError> {
    if let Some(seen) = fence.and_then(fence::decode) {
        return Ok((seen >= export.token).then_some(seen));
    }
    let journals = host.files.list(&host.layout.state_dir.join(JOURNALS)).await?;
    let leases = journals.iter().filter_map(|name| recovery::lease_of(name));
    let proofs = leases.filter(|(token, closed)| {
        *token > export.token || (*token == export.token && (*closed || fence.is_some()))
    });
    match proofs.map(|(token, _)| token).max() {
        None if fence.is_some() => {
            Err(ImportError::Fence { fence: host.layout.state_dir.join(FENCE), saved: export.folder.clone() })
        }
        seen => Ok(seen),
    }
}

struct Import<'a> {
    host: &'a Host,
    export: &'a Export,
    index: &'a Index,
    key: Option<SecretKey>,
    by: FreshSystem,
}

impl Import<'_> {
    async fn all(&self) -> Result<Imported, ImportError> {
        for (path, entry) in &self.index.above {
            let root = self.host.layout.at(path.as_str());
            if !self.host.files.exists(&root).await? {
                self.put(&Place { root, path: Name::default() }, entry, Content::Present).await?;
            }
        }
        let last = [self.host.layout.kubelet_kubeconfig(), self.host.layout.state_dir.join(FENCE)];
        let mut held_back = [None, None];
        for exported in &self.index.trees {
            let linked = first_names(&exported.tree);
            let is_first = |path: &Name| linked.get(path).is_none_or(|first| first == path);
            for (path, entry) in exported.tree.entries().filter(|(path, _)| is_first(path)) {
                let place = self.place(exported, &path).display();
                match last.iter().zip(&mut held_back).find(|(last, _)| **last == place) {
                    Some((_, held_back)) => *held_back = Some((exported, path, entry)),
                    None => self.entry(exported, &path, entry).await?,
                }
            }
            for (path, first) in linked.iter().filter(|(path, first)| path != first) {
                self.host.trees.link(&self.by, &self.place(exported, path), first).await?;
            }
        }
        self.move_files_of_the_image().await?;
        for exported in &self.index.trees {
            self.folders(exported).await?;
        }
        self.record().await?;
        for (exported, path, entry) in held_back.into_iter().flatten() {
            self.entry(exported, &path, entry).await?;
        }
        let entries = self.index.trees.iter().map(|exported| exported.tree.entries().count()).sum();
        Ok(Imported::Back { plan: self.index.plan.clone(), token: self.index.token, entries })
    }

    async fn entry(&self, exported: &Exported, path: &Name, entry: &Entry) -> Result<(), ImportError> {
        let place = self.place(exported, path);
        let damaged = || ImportError::Damaged { folder: self.export.folder.clone(), path: place.display() };
        let content = match &entry.kind {
            Kind::MountPoint if self.host.files.exists(&place.display()).await? => return Ok(()),
            // The import creates only the folder for the mount point, and mounts nothing. The file
            // system must be mounted again in the same way as before the operating system was
            // replaced.
            Kind::MountPoint => {
                let folder = Entry { kind: Kind::Folder, ..entry.clone() };
                return Ok(self.put(&place, &folder, Content::Present).await?);
            }
            Kind::File { blake3, .. } => {
                let slice = blake3.and_then(|hash| Some((hash, *self.index.contents.get(&hash)?)));
                let (blake3, slice) = slice.ok_or_else(damaged)?;
                let file = key::path(&self.export.folder, PACK, self.key.is_some());
                Content::Part {
                    file,
                    key: self.key.clone(),
                    offset: slice.offset,
                    length: slice.length,
                    blake3,
                }
            }
            _ => Content::Present,
        };
        match self.put(&place, entry, content).await {
            Err(error) if error.is_damage() => Err(damaged()),
            put => Ok(put?),
        }
    }

    /// Moves away the files that only the new system has in a `sealed` or `managed` path. Once the
    /// node runs, they could no longer be told from an operator's new files.
    async fn move_files_of_the_image(&self) -> HostResult<()> {
        let (layout, rules) = (&self.host.layout, Rules::load(self.host).await?);
        let store = layout.on_node(self.export.folder.parent().unwrap_or(&self.export.folder));
        let exported = self.index.trees.iter().flat_map(|exported| {
            exported.tree.entries().map(|(path, _)| Place { root: exported.path.clone(), path }.display())
        });
        let exported: BTreeSet<Utf8PathBuf> = exported.collect();
        for rule in rules.iter().filter(|rule| rule.class.is_compared() && exported.contains(&rule.path)) {
            for (name, entry) in scan_path(self.host, &rules, &rule.path, rule.class, None).await?.entries() {
                let path = Place { root: rule.path.clone(), path: name.clone() }.display();
                let stays = exported.contains(&path)
                    || path.as_str().contains(FOUND)
                    || self.index.kept.iter().chain([&store]).any(|kept| path.starts_with(kept));
                if !stays && matches!(entry.kind, Kind::File { .. } | Kind::Link(_)) {
                    let to = layout.state_dir.join(format!("{OF_THE_IMAGE}{path}"));
                    let place = Place { root: layout.at(rule.path.as_str()), path: name };
                    self.host.trees.set_aside(&self.by, &place, &to).await?;
                    tracing::warn!(%path, %to, "moved a file of the new system out of a protected path");
                }
            }
        }
        Ok(())
    }

    /// Restores the folders' metadata. This is needed because writing a file changes the
    /// modification time of its folder.
    async fn folders(&self, exported: &Exported) -> HostResult<()> {
        let folders: Vec<(Name, &Entry)> =
            exported.tree.entries().filter(|(_, entry)| entry.kind == Kind::Folder).collect();
        for (path, entry) in folders.into_iter().rev() {
            self.put(&self.place(exported, &path), entry, Content::Present).await?;
        }
        Ok(())
    }

    async fn record(&self) -> HostResult<()> {
        let paths = self.index.trees.iter().map(|exported| exported.path.clone()).collect();
        let record = Record { plan: self.index.plan.clone(), token: self.index.token, paths };
        let root = Record::path(&self.host.layout);
        let json = serde_json::to_vec(&record).map_err(|error| HostError::Malformed {
            what: format!("cannot write {root}"),
            why: error.to_string(),
        })?;
        // Give the file the same owner as its parent, the agent's state folder.
        let folders = self.index.trees.iter().filter_map(|exported| {
            let below = root.parent()?.strip_prefix(self.host.layout.at(exported.path.as_str())).ok()?;
            exported.tree.entry(&below.as_str().into())
        });
        let (uid, gid) = folders.map(|folder| (folder.uid, folder.gid)).next().unwrap_or_default();
        let kind = Kind::File { blake3: None, sparse: false };
        let (stamp, xattrs) = (Stamp::default(), [].into());
        let entry = Entry { kind, mode: 0o600, uid, gid, links: 1, stamp, xattrs };
        self.put(&Place { root, path: Name::default() }, &entry, Content::Bytes(json)).await
    }

    async fn put(&self, place: &Place, entry: &Entry, content: Content) -> HostResult<()> {
        let trees = &self.host.trees;
        match trees.put_back(&self.by, place, entry, content.clone()).await {
            Err(_) if self.move_aside_if_type_differs(place, entry).await? => {
                trees.put_back(&self.by, place, entry, content).await
            }
            put => put,
        }
    }

    /// Moves the file at `place` aside if its file type differs from that of `entry`. Returns
    /// whether the file was moved.
    async fn move_aside_if_type_differs(&self, place: &Place, entry: &Entry) -> HostResult<bool> {
        let path = place.display();
        let there = self.host.trees.survey(Survey::at(&*path)).await?.root;
        let gives_way = there.is_some_and(|there| discriminant(&there.kind) != discriminant(&entry.kind));
        if gives_way {
            // The name starts with a dot, so that a kubelet does not use the file as a static pod.
            let aside = path.with_file_name(format!(".{}{FOUND}", path.file_name().unwrap_or_default()));
            self.host.trees.set_aside(&self.by, place, &aside).await?;
        }
        Ok(gives_way)
    }

    fn place(&self, exported: &Exported, path: &Name) -> Place {
        Place { root: self.host.layout.at(exported.path.as_str()), path: path.clone() }
    }
}
