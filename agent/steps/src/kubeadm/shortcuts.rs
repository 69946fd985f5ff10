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
    let api_server = async {
        if allowed.end_useless_api_server
            && let Err(error) = useless_api_server::stop_when_useless(cx, backup).await
        {
            let text = format!(
                "cannot stop this node's old API server. Cause: {}. Note: The upgrade continues, but may \
                 take longer",
                message::without_hints(&error.to_string())
            );
            cx.reporter.line(cx.step, &text);
        }
    };
    let mirror_pods = async {
        if allowed.delete_outdated_mirror_pods
            && let Err(error) = outdated_mirror_pods::delete_each(cx).await
        {
            let text = format!(
                "cannot delete an outdated mirror pod. Cause: {}. Note: The upgrade continues, but may take \
                 longer",
                message::without_hints(&error.to_string())
            );
            cx.reporter.line(cx.step, &text);
        }
    };
    let phases = async {
        if allowed.report_running_static_pods
            && let Err(error) = pending_mirror_pods::report_each(cx).await
        {
            let text = format!(
                "cannot set the phase of a mirror pod to Running. Cause: {}. Note: The upgrade continues, \
                 but may take longer",
                message::without_hints(&error.to_string())
            );
            cx.reporter.line(cx.step, &text);
        }
    };
    meanwhile(kubeadm, join3(api_server, mirror_pods, phases)).await
}
