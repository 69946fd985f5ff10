//! Runs `kubeadm reset` on a drained node, which then leaves the cluster.
//!
//! kubeadm first tries to remove the node's etcd member. If that fails, kubeadm prints a warning
//! and continues (cmd/kubeadm/app/cmd/phases/reset/removeetcdmember.go). In that case, a control
//! plane removes the member later, when it deletes the Node.

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{HostResult, RuntimeEndpoint};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::control_plane_folders;
use liftlock_proto::argv;
use liftlock_proto::plan::Role;

use super::spare_member;
use crate::components::kubelet;
use crate::disturbance::Disturbance;
use crate::disturbance::quorum::Quorum;
use crate::kubeadm::command::{Command, RETRY};
use crate::kubeadm::traces::has_traces;
use crate::progress::earlier_steps::ETCD_SNAPSHOT;
use crate::progress::mark::Mark;

pub(crate) struct KubeadmReset {
    pub(crate) role: Role,
}

/// The command `kubeadm reset` with the options that this node needs. Without these options,
/// kubeadm cannot choose between several container runtimes, and looks for certificates only in the
/// default folder.
async fn command(cx: &Context, role: Role) -> HostResult<Command> {
    let mut argv = argv::kubeadm_reset(role);
    let certificates = control_plane_folders::certificates(cx.host.files.as_ref(), &cx.host.layout).await?;
    if certificates != control_plane_folders::CERTIFICATES {
        argv.push(format!("--cert-dir={certificates}"));
    }
    // kubeadm needs `--cri-socket` only if there are several container runtimes. If the search for
    // the runtime fails, ignore the error and omit the option.
    if let Ok(RuntimeEndpoint { url, is_one_of_several: true }) = cx.host.runtime.endpoint().await {
        argv.push(format!("--cri-socket={url}"));
    }
    Ok(Command { unit: "kubeadm-reset", argv })
}

/// Runs `kubeadm reset`, and then stops all remaining containers. (If kubeadm cannot stop a
/// container, it only prints a warning.) `role` is the machine's role in the cluster. If the
/// machine has not finished joining, `role` is its planned role.
pub(crate) async fn reset(cx: &Context, role: Role) -> Result<(), StepFailure> {
    command(cx, role).await?.run(cx).await?;
    kubelet::stop_with_containers(cx).await?;
    if has_traces(cx, role).await? {
        let folders =
            if role.is_control_plane() { "/etc/kubernetes or /var/lib/etcd" } else { "/etc/kubernetes" };
        return Err(StepFailure::Unproven(format!(
            "`kubeadm reset` succeeded, but {0} still has cluster files in {folders}. Hint: See kubeadm's \
             output with `liftlock logs {0}`",
            cx.node
        )));
    }
    Ok(())
}

#[async_trait]
impl StepRunner for KubeadmReset {
    /// The step is done if the cluster's files are gone and a [`Mark`] records that `kubeadm reset`
    /// has finished. The mark is needed because kubeadm removes the cluster's files first. It
    /// removes the data of etcd and of the kubelet only afterwards.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let ended = Mark::read(cx).await?.is_some();
        Ok(match (has_traces(cx, self.role).await?, ended) {
            (true, _) => Observed::Absent,
            (false, false) => Observed::Partial,
            (false, true) => Observed::Done,
        })
    }

    /// The drain may have taken long, so all members must still be healthy. This is asked only once,
    /// because the reset itself ends that. A machine whose join is rolled back has taken no snapshot,
    /// and need not be healthy.
    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        if ETCD_SNAPSHOT.has_started(cx) {
            // The step `etcd-quorum-gate` has judged the number of members.
            let quorum = Quorum { allow_api_outage: true };
            cx.timed(TimeSpent::Wait, quorum.wait(cx, Backup::find(cx).await?.as_ref())).await?;
        }
        Ok(PreState::Null)
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        if self.role.is_control_plane() {
            if !command(cx, self.role).await?.is_there(cx).await? {
                spare_member::wait(cx).await?;
            }
            cx.reporter.line(cx.step, "kubeadm reset will begin by removing this node's etcd member");
        }
        Disturbance::Departure.forward(cx, None, Box::pin(reset(cx, self.role))).await?;
        Ok(Mark::PLAIN.write(cx).await?)
    }

    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        Err(StepFailure::Refused(format!(
            "cannot roll back: {} has already started to leave the cluster. Hint: Run `liftlock abort`. \
             `liftlock status` then shows how to finish removing the node. Hint: To add the machine to the \
             cluster again later, use `liftlock replace`",
            cx.node
        )))
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}
