//! Checks the paths that must survive when the node's operating system is replaced. These paths
//! must exist on the new system before any saved file is restored. One example is the mount that
//! holds etcd's data. Without that mount, etcd would find an empty folder and start a new cluster.

use camino::Utf8Path;
use liftlock_agent_host::trees::{Kind, Survey};
use liftlock_agent_host::{Host, HostResult};

/// The folder that mke2fs creates in the root of every new file system.
const LOST_AND_FOUND: &str = "lost+found";

/// Whether the path exists. An empty folder counts as missing.
pub(super) async fn is_there(host: &Host, path: &Utf8Path) -> HostResult<bool> {
    let at = host.layout.at(path.as_str());
    match host.trees.survey(Survey::at(&*at)).await?.root.map(|entry| entry.kind) {
        None => Ok(false),
        Some(Kind::Folder) => Ok(host.files.list(&at).await?.iter().any(|name| name != LOST_AND_FOUND)),
        Some(_) => host.files.exists(&at).await,
    }
}
