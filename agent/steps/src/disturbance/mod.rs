//! The one way to disturb a control plane. A step names its [`Disturbance`], and this file does the
//! rest, in the same order going forward and going back:
//!
//! 1. Wait until etcd can spare this member.
//! 2. Hand over etcd's leadership, and send the API's clients away.
//! 3. Write a witness to etcd.
//! 4. Do the step's work, and send the kubelet's heartbeat meanwhile.
//! 5. Wait until the static pods run, and find the witness again.
//!
//! On a worker, only the work is left, and the stop of its containers.

mod etcd_detour;
mod etcd_witness;
mod heartbeat;
mod kube_vip;
mod out_of_service;
pub(crate) mod quorum;

use futures::future::BoxFuture;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_node::backup::Backup;

use self::etcd_witness::Direction;
pub(crate) use self::etcd_witness::verify as verify_data;
use self::quorum::Quorum;
use crate::components::static_pods::{self, OldContainers};
use crate::components::{controllers, kubelet};

type Work<'a> = BoxFuture<'a, Result<(), StepFailure>>;

/// What a step's work restarts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disturbance {
    /// The API server and its controllers. etcd keeps running.
    ApiServer,
    /// Any static pod.
    StaticPods,
    /// etcd and then the other static pods, by `kubeadm upgrade`. With `creates_job`, kubeadm first
    /// checks the cluster's health with a Job.
    Kubeadm { creates_job: bool },
    /// The kubelet. It restarts the static pods in its own time, which `verify-node` waits for.
    Kubelet,
    /// Everything. The kubelet and all containers are stopped during the work, which may end the agent.
    Machine,
    /// The node leaves the cluster for good.
    Departure,
}

impl Disturbance {
    /// Does a step's `work`. With a `quorum`, every member of etcd must be healthy first.
    pub(crate) async fn forward(
        self,
        cx: &Context,
        quorum: Option<Quorum>,
        work: Work<'_>,
    ) -> Result<(), StepFailure> {
        if static_pods::is_control_plane(cx).await? {
            self.wait_for_quorum(cx, quorum).await?;
        }
        self.around(cx, Direction::Upgrade, work).await
    }

    /// Does the `work` of a rollback. No state of etcd prevents it, because it may be what repairs
    /// etcd. The coordinator has checked the quorum, and knows what the operator has accepted.
    pub(crate) async fn back(self, cx: &Context, work: Work<'_>) -> Result<(), StepFailure> {
        self.around(cx, Direction::Rollback, work).await
    }

    /// Continues with `work` what an earlier step or an earlier agent process has begun.
    pub(crate) async fn resume(self, cx: &Context, work: Work<'_>) -> Result<(), StepFailure> {
        if self != Self::Machine {
            out_of_service::resume(cx).await?;
        }
        self.work_and_return(cx, Direction::Upgrade, work).await
    }

    /// In a rollback, brings the node back from work that has not come far enough to need undoing.
    pub(crate) async fn abandon(self, cx: &Context) -> Result<(), StepFailure> {
        self.work_and_return(cx, Direction::Rollback, Box::pin(async { Ok(()) })).await
    }

    async fn wait_for_quorum(self, cx: &Context, mut quorum: Option<Quorum>) -> Result<(), StepFailure> {
        if self == Self::Machine {
            // An earlier attempt may have stopped the node, and the check must see every member.
            kubelet::resume(cx).await?;
        }
        let stops_member = !matches!(self, Self::ApiServer | Self::Departure);
        if quorum.is_none() && stops_member && quorum::hangs_on_this_member(cx).await {
            quorum = Some(Quorum { allow_api_outage: false });
        }
        let Some(quorum) = quorum else { return Ok(()) };
        cx.timed(TimeSpent::Wait, quorum.wait(cx, Backup::find(cx).await?.as_ref())).await
    }

    async fn around(self, cx: &Context, direction: Direction, work: Work<'_>) -> Result<(), StepFailure> {
        let disturbed = Box::pin(async {
            self.leave_service(cx, direction).await?;
            work.await
        });
        if matches!(self, Self::Kubeadm { .. }) {
            // The API server restarts as it leaves service. All its connections to etcd then take the
            // detour, and the old member has no client to wait for.
            let backup = Backup::require(cx).await?;
            return self
                .work_and_return(cx, direction, Box::pin(etcd_detour::taken_during(cx, &backup, disturbed)))
                .await;
        }
        self.work_and_return(cx, direction, disturbed).await
    }

    async fn leave_service(self, cx: &Context, direction: Direction) -> Result<(), StepFailure> {
        // A handover can drop writes, so a leader that keeps running stays.
        if self != Self::ApiServer {
            out_of_service::give_up_etcd_leadership(cx, direction).await?;
        }
        match self {
            // These get no detour, because its connections would end with the machine.
            Self::Departure => return Ok(()),
            Self::Machine => {}
            // Before 1.36, kubeadm waits only 15 s for its Job. A leader on this node could take longer
            // to watch the restarted API server again, so it must make way for another.
            Self::Kubeadm { creates_job: true } => {
                out_of_service::send_clients_away(cx, direction, &controllers::LEADERS).await?;
                controllers::wait_for_leaders(cx).await?;
            }
            _ => out_of_service::send_clients_away(cx, direction, &[]).await?,
        }
        match (direction, self) {
            (Direction::Rollback, _) => etcd_witness::write_for_rollback(cx).await?,
            (Direction::Upgrade, Self::Kubelet) => etcd_witness::write_if_running(cx).await?,
            (Direction::Upgrade, _) => etcd_witness::write(cx).await?,
        }
        if self == Self::Machine {
            out_of_service::shut_down(cx, direction).await?;
        }
        Ok(())
    }

    async fn work_and_return(
        self,
        cx: &Context,
        direction: Direction,
        work: Work<'_>,
    ) -> Result<(), StepFailure> {
        if self == Self::Departure {
            return work.await;
        }
        let all = Box::pin(async {
            let mut ended = work.await;
            if self == Self::Machine {
                ended = ended.and(kubelet::resume(cx).await);
            }
            ended?;
            self.wait_until_back(cx, direction).await
        });
        let ended = heartbeat::kept_during(cx, all).await;
        out_of_service::warn_if_unreachable(cx).await;
        if direction == Direction::Upgrade { etcd_witness::explain(cx, ended).await } else { ended }
    }

    async fn wait_until_back(self, cx: &Context, direction: Direction) -> Result<(), StepFailure> {
        let old = match (direction, self) {
            _ if !static_pods::is_control_plane(cx).await? => return Ok(()),
            (Direction::Upgrade, Self::Kubelet) => return Ok(()),
            // The next steps need only the new API server.
            (Direction::Upgrade, Self::ApiServer | Self::Kubeadm { .. }) => OldContainers::MayLinger,
            _ => OldContainers::Gone,
        };
        let expected = static_pods::expected(cx, Backup::find(cx).await?.as_ref()).await?;
        static_pods::wait_until_like_manifests(cx, &expected, None, old).await?;
        static_pods::wait_for_own_api_server(cx).await?;
        match direction {
            Direction::Upgrade => etcd_witness::verify(cx).await,
            Direction::Rollback => etcd_witness::verify_after_rollback(cx).await,
        }
    }
}
