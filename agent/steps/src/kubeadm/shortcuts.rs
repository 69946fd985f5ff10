//! Speeds up kubeadm's upgrade of a control plane. The kubelet spends most of this upgrade waiting.
//! A shortcut is an action with which the agent ends one of these waits early.

use futures::future::join3;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{PreState, StepFailure};
use liftlock_agent_host::Shortcuts;
use liftlock_agent_node::backup::Backup;
use liftlock_proto::message;

use super::{outdated_mirror_pods, pending_mirror_pods, useless_api_server};
use crate::progress::meanwhile::meanwhile;

/// Returns the settings for speeding up kubeadm. The step stores these settings
/// in the journal before it runs kubeadm. This function saves no files: the backup already contains
/// everything that kubeadm changes.
pub(crate) fn capture(cx: &Context) -> Result<PreState, StepFailure> {
    Ok(serde_json::to_value(cx.host.shortcuts)?)
}

/// Waits until kubeadm has ended. Meanwhile, speeds kubeadm up with shortcuts, such as deleting
/// outdated mirror pods. The step's saved state `pre` says which shortcuts are allowed. If a
/// shortcut fails, the agent only logs the error, and kubeadm takes its normal time.
pub(crate) async fn taken_during<T>(
    cx: &Context,
    pre: &PreState,
    backup: &Backup,
    kubeadm: impl Future<Output = T>,
) -> T {
    // In a journal from an earlier Liftlock release, `pre` may be missing or incomplete.
    let allowed: Shortcuts = serde_json::from_value(pre.clone()).unwrap_or_default();
    let api_server = useless_api_server::stop_when_useless(cx, backup);
    let (outdated, pending) = (outdated_mirror_pods::delete_each(cx), pending_mirror_pods::report_each(cx));
    let shortcuts = join3(
        take(cx, allowed.end_useless_api_server, "stop this node's old API server", api_server),
        take(cx, allowed.delete_outdated_mirror_pods, "delete an outdated mirror pod", outdated),
        take(cx, allowed.report_running_static_pods, "set the phase of a mirror pod to Running", pending),
    );
    meanwhile(kubeadm, Box::pin(shortcuts)).await
}

async fn take(
    cx: &Context,
    is_allowed: bool,
    what: &str,
    shortcut: impl Future<Output = Result<(), StepFailure>>,
) {
    if is_allowed && let Err(error) = shortcut.await {
        let cause = message::without_hints(&error.to_string());
        let text = format!("cannot {what}. Cause: {cause}. Note: The upgrade continues, but may take longer");
        cx.reporter.line(cx.step, &text);
    }
}
