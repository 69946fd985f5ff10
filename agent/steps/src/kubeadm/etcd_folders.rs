//! Refuses to start etcd on other folders than those that it uses now. etcd would run on whatever
//! it finds there, and the cluster would go back in time.

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_node::backup::{Backup, PATCHES};
use liftlock_agent_node::control_plane_folders::{self, EtcdFolders};
use liftlock_agent_node::edits::etcd_folder_refusal;
use liftlock_agent_node::static_pod::StaticPod;

use crate::components::static_pods::{Manifest, path_of};
use crate::progress::api::retry_transient;

/// Fails unless kubeadm will keep etcd's folders. The gate `drift` checks this too, but the manifest
/// and kubeadm-config can change after the plan was made.
pub(super) async fn require_kept_by_kubeadm(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let patches = cx.host.files.list(&backup.folder.path().join(PATCHES)).await?;
    let has_patch = patches.iter().any(|name| name.starts_with("etcd"));
    let kubeadm = cx.host.packages.binary_version("kubeadm").await?;
    let Some(why) = retry_transient(cx, || etcd_folder_refusal(&cx.host, kubeadm, has_patch)).await? else {
        return Ok(());
    };
    Err(StepFailure::Refused(format!(
        "refusing to run kubeadm on {0}. Cause: {why}. Hint: After the fix, run `liftlock retry {0}`",
        cx.node
    )))
}

/// Fails if etcd runs on other folders than the manifest in the backup names. If etcd is down, the
/// rollback may be what repairs it, so nothing is refused.
pub(super) async fn require_kept_by_rollback(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let (host, manifest) = (&cx.host, path_of("etcd"));
    let copy = host.files.read(&backup.folder.copy_of(&manifest)).await?;
    let Some(before) = copy.and_then(|copy| StaticPod::parse("etcd", &copy).ok()) else { return Ok(()) };
    let before = EtcdFolders::of(&before);
    let now = control_plane_folders::etcd(host.files.as_ref(), &host.layout).await?;
    if now == before || Manifest::read(cx, "etcd").await?.is_none() || host.etcd.head().await.is_err() {
        return Ok(());
    }
    Err(StepFailure::Refused(format!(
        "refusing to roll back {0}: etcd keeps its data in {now}, but the rollback would start it on \
         {before}. Hint: Stop etcd, put the data that you want to keep into {before}, and name that place in \
         {manifest}. Then run `liftlock retry {0}`",
        cx.node
    )))
}
