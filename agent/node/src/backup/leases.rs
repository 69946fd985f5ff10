//! Remembers in each backup which lease has made it.
//!
//! Backups outlive the agent's state folder. A new coordinator that hears of no earlier lease repeats
//! an earlier plan's ID, and that plan's backup would pass for the new one.

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::name::{FencingToken, NodeName};

use super::name::BackupName;
use super::{Folder, WRITTEN_PREFIX};

/// The token stands in the name of an empty file, which has no content to damage.
fn prefix() -> String {
    format!("{WRITTEN_PREFIX}by-lease-")
}

pub(super) async fn record(cx: &Context, folder: &Folder) -> HostResult<()> {
    let path = folder.path().join(format!("{}{}", prefix(), cx.lease.token()));
    cx.host.files.write(&cx.permit()?, &path, b"", 0o600).await
}

/// The token of the newest lease that has made a backup of this node. Folders that cannot be listed do
/// not count: no lease can use them either.
pub async fn newest(host: &Host, node: &NodeName) -> Option<FencingToken> {
    let names = host.files.list(&host.layout.backups()).await.ok()?;
    let mut files = Vec::new();
    for name in
        names.iter().filter_map(|name| name.parse::<BackupName>().ok()).filter(|name| name.node == *node)
    {
        files.extend(host.files.list(Folder::of(host, &name).path()).await.unwrap_or_default());
    }
    files.iter().filter_map(|file| file.strip_prefix(&prefix())?.parse().ok()).max().map(FencingToken)
}
