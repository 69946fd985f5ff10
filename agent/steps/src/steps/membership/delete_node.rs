//! Deletes the Nodes of machines that have left the cluster, together with the pods that were bound
//! to them.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_host::HostResult;
use liftlock_proto::name::NodeName;

use crate::progress::api::retry_transient;

pub(crate) struct DeleteNode {
    pub(crate) leavers: Vec<NodeName>,
}

impl DeleteNode {
    /// The Nodes that the step must still delete.
    async fn left_over(&self, cx: &Context) -> HostResult<Vec<&NodeName>> {
        let nodes = retry_transient(cx, || cx.host.kube.nodes()).await?;
        let is_there = |leaver: &&NodeName| nodes.iter().any(|node| node.name == leaver.as_str());
        Ok(self.leavers.iter().filter(is_there).collect())
    }
}

#[async_trait]
impl StepRunner for DeleteNode {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let left = self.left_over(cx).await?.len();
        Ok(match left {
            0 => Observed::Done,
            left if left == self.leavers.len() => Observed::Absent,
            _ => Observed::Partial,
        })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        for leaver in self.left_over(cx).await? {
            retry_transient(cx, || async { cx.host.kube.delete_node(&cx.permit()?, leaver).await }).await?;
        }
        Ok(())
    }

    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let left: Vec<&NodeName> = self.left_over(cx).await?;
        let gone: Vec<&str> =
            self.leavers.iter().filter(|leaver| !left.contains(leaver)).map(NodeName::as_str).collect();
        if gone.is_empty() {
            return Ok(());
        }
        Err(StepFailure::Refused(format!(
            "cannot roll back the deletion of these Nodes: {}. Hint: To add a machine to the cluster again, \
             use `liftlock replace`",
            gone.join(", ")
        )))
    }
}
