//! Checks the paths that must survive the replacement of the node's system, such as a mount with
//! etcd's data. They must exist on the new system before any saved file is restored. Otherwise etcd
//! would start a new cluster in the empty folder of a missing mount.

use camino::Utf8Path;

use crate::host::trees::{Kind, Survey};
use crate::host::{Host, HostResult};

/// A folder that exists in the root of every new file system (mke2fs).
const OF_THE_FILE_SYSTEM: &str = "lost+found";

/// Whether the path exists and, if it is a folder, is not empty.
pub(super) async fn is_there(host: &Host, path: &Utf8Path) -> HostResult<bool> {
    let at = host.layout.at(path.as_str());
    match host.trees.survey(Survey::at(&*at)).await?.root.map(|entry| entry.kind) {
        None => Ok(false),
        Some(Kind::Folder) => Ok(host.files.list(&at).await?.iter().any(|name| name != OF_THE_FILE_SYSTEM)),
        Some(_) => host.files.exists(&at).await,
    }
}
