//! Checks that a control plane runs the planned version. The step gets the version from the
//! containers, the API server and kubeadm-config. It does not rely on kubeadm's output. It also
//! checks that etcd still has its data.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_node::backup::Backup;
use liftlock_proto::version::KubernetesVersion;

use crate::components::static_pods::{self, OldContainers};
use crate::disturbance::verify_data;
use crate::progress::api::retry_transient;

/// How long an already running API server may take to answer.
const QUICK_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct VerifyControlPlane {
    pub(crate) version: KubernetesVersion,
}

#[async_trait]
impl StepRunner for VerifyControlPlane {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let backup = Backup::find(cx).await?;
        let expected = static_pods::expected(cx, backup.as_ref()).await?;
        let kube = &cx.host.kube;
        let proven =
            static_pods::unlike_manifests(cx, &expected, Some(self.version), OldContainers::MayLinger)
                .await?
                .is_empty()
                && kube.wait_for_own_api_server(self.version, QUICK_CHECK_TIMEOUT).await.is_ok()
                && kube.kubeadm_config_version().await.is_ok_and(|cluster| cluster == self.version);
        if !proven {
            return Ok(Observed::Absent);
        }
        verify_data(cx).await?;
        Ok(Observed::Done)
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::find(cx).await?;
        let expected = static_pods::expected(cx, backup.as_ref()).await?;
        static_pods::wait_until_like_manifests(cx, &expected, Some(self.version), OldContainers::MayLinger)
            .await?;
        let answered = cx.host.kube.wait_for_own_api_server(self.version, static_pods::LIMIT);
        cx.timed(TimeSpent::Wait, answered).await?;
        verify_data(cx).await?;
        let cluster = retry_transient(cx, || cx.host.kube.kubeadm_config_version()).await?;
        if cluster == self.version {
            return Ok(());
        }
        Err(StepFailure::Unproven(format!(
            "`kubeadm upgrade apply` has not finished on {0}: the containers already run version {1}, but \
             kubeadm-config still has version {cluster}. Hint: Run `liftlock retry {0}`",
            cx.node, self.version
        )))
    }
}
