//! Lets the upgrade of a control plane start only if etcd can do without this node's member.

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_node::backup::Backup;

use crate::components::static_pods;
use crate::disturbance::quorum::{POLL_INTERVAL, Quorum};
use crate::kubeadm::command;
use crate::progress::earlier_steps::KUBEADM_RESET;
use crate::written::missing_manifests;

pub(crate) struct EtcdQuorumGate(pub(crate) Quorum);

#[async_trait]
impl StepRunner for EtcdQuorumGate {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        // A later lease must finish the reset. The member is gone, and its manifest must not come back.
        if KUBEADM_RESET.has_started(cx) {
            return Ok(Observed::Done);
        }
        let backup = Backup::find(cx).await?;
        let open = self.0.check_once(cx, backup.as_ref()).await.is_ok();
        Ok(if open { Observed::Done } else { Observed::Absent })
    }

    /// Restores missing manifests, and then waits until the etcd quorum gate is open. kubeadm
    /// replaces a manifest with two renames, so a power failure between them leaves the manifest
    /// missing. Without etcd's manifest, this node's etcd member would not start, and the gate
    /// would stay closed forever.
    ///
    /// The agent restores nothing while kubeadm is running, because kubeadm itself puts the new
    /// manifest in place. A restore could overwrite the new manifest with the old one. kubeadm
    /// would then wait in vain for the static pod to change.
    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::find(cx).await?;
        if !command::replaces_manifests(cx).await? && missing_manifests::restore(cx, backup.as_ref()).await? {
            static_pods::settle(cx, backup.as_ref()).await?;
        }
        cx.timed(TimeSpent::Wait, self.0.wait(cx, backup.as_ref())).await
    }

    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 2, pause: POLL_INTERVAL }
    }
}
