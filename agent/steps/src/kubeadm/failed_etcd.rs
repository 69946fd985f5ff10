//! Brings back the old etcd member if kubeadm has left behind a new one that does not start.
//!
//! The mirror pod of an etcd that keeps crashing has the phase `Running`, and kubeadm 1.36 then asks
//! only for a quorum. It fails later, at the API server, and restores every manifest but etcd's.

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_node::backup::Backup;

use crate::components::static_pods::{self, path_of};
use crate::written::{missing_manifests, written_files};

/// Call this after kubeadm has failed. If it restores etcd's manifest, it fails for good, because
/// another attempt would stop the member again. Never returns to an earlier minor of etcd.
pub(crate) async fn restore_unless_it_starts(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let (files, path) = (&cx.host.files, path_of("etcd"));
    if static_pods::kubeadms_copies(cx, Some(backup), "etcd").await?.is_empty()
        // The next attempt restores a missing manifest.
        || !missing_manifests::find(cx, Some(backup)).await?.is_empty()
        || static_pods::refuse_etcd_downgrade(cx, backup).await.is_err()
    {
        return Ok(());
    }
    let what = format!("the new etcd of {} to answer", cx.node);
    let silence = || async { Ok(Vec::from_iter(cx.host.etcd.head().await.err().map(|why| why.to_string()))) };
    let Err(timeout) = static_pods::wait_until_none(cx, what, static_pods::LIMIT, silence).await else {
        return Ok(());
    };
    let Some(old) = missing_manifests::kubeadms_copy(cx, Some(backup), "etcd").await? else { return Ok(()) };
    written_files::take_back(cx, backup, |file| file == path).await?;
    // kubeadm also removes its copy when it restores a manifest.
    files.remove_file(&cx.permit()?, &old).await?;
    Err(StepFailure::Refused(format!(
        "the new etcd does not start on {0}, so the agent has restored its old manifest. Cause: {timeout}. \
         Hint: Check etcd's settings in {path} and in kubeadm-config, then run `liftlock retry {0}`",
        cx.node
    )))
}
