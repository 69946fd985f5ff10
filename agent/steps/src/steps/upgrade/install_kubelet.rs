//! Installs the packages of kubelet and kubectl.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::backup::packages::PackageState;

use super::install_packages::InstallPackages;
use crate::components::kubelet;
use crate::disturbance::Disturbance;
use crate::software::packages::kubernetes_version;
use crate::written::written_files;

/// Installs the packages of kubelet and kubectl. Undoing this step reinstalls the earlier packages
/// and also starts the earlier kubelet.
pub(crate) struct InstallKubelet(pub(crate) InstallPackages);

#[async_trait]
impl StepRunner for InstallKubelet {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        self.0.check(cx).await
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        self.0.capture(cx).await
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        Backup::require(cx).await?;
        // The package's scripts may restart the kubelet, and the new kubelet restarts etcd.
        Disturbance::Kubelet.forward(cx, None, self.0.run(cx, pre)).await
    }

    /// Rolls the kubelet back: reinstalls the earlier packages, restores the kubelet's files, and
    /// restarts the kubelet. Then waits until the Node is Ready and the static pods run.
    ///
    /// The step `restart-kubelet` cannot do this work. Steps are undone in reverse order, so
    /// `restart-kubelet` is undone before the earlier kubelet is reinstalled.
    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::original(cx).await?;
        let before: PackageState = serde_json::from_value(pre.clone())?;
        let work = async {
            self.0.undo(cx, pre).await?;
            written_files::take_back_kubelets(cx, &backup).await?;
            let earlier = before.installed.get("kubelet").and_then(|version| kubernetes_version(version));
            let Some(earlier) = earlier else { return Ok(()) };
            // Restart the kubelet even if it already runs the earlier version, because a previous agent
            // process may have left a restart unfinished. `kubelet::restart` waits for such a restart
            // to end. It then removes the restart's temporary systemd unit.
            kubelet::restart(cx).await?;
            Ok(kubelet::wait_until_ready(cx, Some(earlier)).await?)
        };
        Disturbance::Kubelet.back(cx, Box::pin(work)).await
    }

    fn policy(&self) -> StepPolicy {
        self.0.policy()
    }
}
