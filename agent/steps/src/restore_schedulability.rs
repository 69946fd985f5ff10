//! Uncordons the node if Liftlock has cordoned it.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};

use super::api::retry_transient;

/// How long to wait, after an uncordon, for the node controller to remove the `unschedulable`
/// taint. The controller removes it at once, unless the controller is busy or has no leader.
const OPEN_WITHIN: Duration = Duration::from_secs(20);

/// Uncordons the node if the Node's annotation says that Liftlock cordoned it. A node that an
/// operator has cordoned stays cordoned, even after crashes and retries.
pub(super) struct RestoreSchedulability;

#[async_trait]
impl StepRunner for RestoreSchedulability {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let node = retry_transient(cx, || cx.host.kube.node()).await?;
        Ok(if node.cordoned_by.is_none() { Observed::Done } else { Observed::Absent })
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        let node = retry_transient(cx, || cx.host.kube.node()).await?;
        Ok(PreState::Bool(node.cordoned_by.is_some()))
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        retry_transient(cx, || async { cx.host.kube.uncordon(&cx.permit()?).await }).await?;
        // Wait until the `unschedulable` taint is removed. Only then can this node receive the pods
        // that the next drain evicts. Otherwise these pods would move to nodes that still have to
        // be drained.
        if !cx.timed(TimeSpent::Wait, cx.host.kube.wait_until_open(OPEN_WITHIN)).await? {
            cx.reporter.line(
                cx.step,
                "the Node is uncordoned, but kube-controller-manager has not removed the `unschedulable` taint yet",
            );
        }
        Ok(())
    }

    /// Cordons the node again if this step has uncordoned it. The node must be cordoned while the
    /// earlier steps are undone. The rollback uncordons the node later, when it undoes `drain`.
    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        if *pre == PreState::Bool(true) {
            retry_transient(cx, || async { cx.host.kube.cordon(&cx.permit()?, &cx.plan).await }).await?;
        }
        Ok(())
    }
}
