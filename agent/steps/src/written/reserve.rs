//! Keeps disk space for the record that follows a command. If a full disk prevented that record, the
//! operator's repairs would pass for the plan's changes.

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::Folder;
use serde::Serialize;

/// Saves the record `name`, and takes twice its size until [`free`].
pub(super) async fn save_and_take(
    cx: &Context,
    folder: &Folder,
    name: &str,
    record: &(impl Serialize + Sync),
) -> HostResult<()> {
    folder.write_json(cx, &format!("{name}.reserve"), &[record, record]).await?;
    folder.write_json(cx, name, record).await.map(drop)
}

/// Whether the space for the record `name` is still kept.
pub(super) async fn is_taken(cx: &Context, folder: &Folder, name: &str) -> HostResult<bool> {
    cx.host.files.exists(&folder.path().join(format!("{name}.reserve"))).await
}

/// Gives the space back.
pub(super) async fn free(cx: &Context, folder: &Folder, name: &str) -> HostResult<()> {
    cx.host.files.remove_file(&cx.permit()?, &folder.path().join(format!("{name}.reserve"))).await
}
