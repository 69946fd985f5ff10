//! Handles exports. An export is a copy of a node's data, made before the node's operating system
//! is replaced. Exports are kept in a folder that survives the replacement; this module calls that
//! folder the store. Each export is a subfolder named `<node>-<token>`.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::name::{FencingToken, NodeName};

use super::replacement::Replacement;
use super::{index, key};

/// An export is a folder in which a node saves its data before its operating system is replaced. An
/// export may be incomplete. All exports are subfolders of the folder in the setting `store`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    /// The node whose files were exported.
    pub node: NodeName,
    /// The fencing token of the lease under which the data were exported.
    pub token: FencingToken,
    /// The folder that contains the exported files.
    pub folder: Utf8PathBuf,
}

impl Export {
    /// Returns the `Export` for the saved files of `node`. Its folder is `<store>/<node>-<token>`.
    /// `token` identifies the lease under which the node saves the files.
    pub fn of(store: &Utf8Path, node: &NodeName, token: FencingToken) -> Self {
        Self { node: node.clone(), token, folder: store.join(format!("{node}-{token}")) }
    }

    fn parse(store: &Utf8Path, name: &str) -> Option<Self> {
        let (node, token) = name.rsplit_once('-')?;
        let export = Self::of(store, &node.parse().ok()?, FencingToken(token.parse().ok()?));
        (export.folder.file_name() == Some(name)).then_some(export)
    }

    /// Whether the export is complete.
    pub async fn is_whole(&self, host: &Host) -> HostResult<bool> {
        let [plain, encrypted] =
            [false, true].map(|encrypted| key::path(&self.folder, index::NAME, encrypted));
        Ok(host.files.exists(&plain).await? || host.files.exists(&encrypted).await?)
    }
}

/// Lists all exports in the folder `store`, oldest first. An export holds the files that a node
/// saved before its operating system was replaced.
pub async fn exports(host: &Host, store: &Utf8Path) -> HostResult<Vec<Export>> {
    let names = host.files.list(store).await?;
    let mut exports: Vec<Export> = names.iter().filter_map(|name| Export::parse(store, name)).collect();
    exports.sort_by_key(|export| export.token);
    Ok(exports)
}

/// Removes the files that a node saved before its operating system was replaced. These files are no
/// longer needed once the rollout has upgraded all nodes.
pub async fn tidy(host: &Host, replacement: &Replacement, node: &NodeName, idle: &Idle) -> HostResult<()> {
    for export in exports(host, &replacement.store(&host.layout)).await? {
        if export.node == *node {
            host.files.remove_tree(idle, &export.folder).await?;
            tracing::info!(export = %export.folder, "removed the files that were saved before this node's operating system was replaced; they are no longer needed");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_folder_is_named_after_the_node_and_the_fencing_token() {
        let store = Utf8Path::new("/mnt/store");
        let export = Export::of(store, &"ip-10-0-0-1.internal".parse().unwrap(), FencingToken(7));
        assert_eq!(Export::parse(store, export.folder.file_name().unwrap()), Some(export));
        for name in ["lost+found", "w1", "w1-", "w1-07", "W1-7", ".w1-7.liftlock-removed"] {
            assert_eq!(Export::parse(store, name), None, "{name}");
        }
    }
}
