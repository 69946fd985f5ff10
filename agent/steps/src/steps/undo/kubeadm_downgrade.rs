//! Takes a control plane to an earlier version with `kubeadm upgrade apply --force`.
//!
//! kubeadm replaces the API server first. On the way down, the controller manager and the scheduler
//! would then be newer than their API server. So the step gives them the earlier images beforehand.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::static_pod::with_tag;
use liftlock_proto::argv;
use liftlock_proto::version::KubernetesVersion;

use crate::components::controllers::LEADERS;
use crate::components::static_pods::{Manifest, path_of};
use crate::disturbance::Disturbance;
use crate::kubeadm::command::Command;
use crate::kubeadm::control_plane;
use crate::progress::api::retry_transient;
use crate::steps::upgrade::kubeadm_upgrade_apply::KubeadmUpgradeApply;
use crate::written::{missing_manifests, written_files};

/// The step is checked and rolled back like an upgrade to the earlier version.
pub(crate) struct KubeadmDowngrade(pub(crate) KubeadmUpgradeApply);

impl KubeadmDowngrade {
    fn command(&self) -> Command {
        Command {
            unit: "kubeadm-apply",
            argv: argv::kubeadm_downgrade(self.0.version, &self.0.ignore_preflight_errors),
        }
    }
}

/// The manifest at `path` with the image of `version`. `None` unless it is that of a newer
/// controller manager or scheduler.
fn lowered(path: &str, manifest: &[u8], version: KubernetesVersion) -> Option<String> {
    let component = LEADERS.into_iter().find(|component| path_of(component) == path)?;
    Manifest::parse(component, manifest).filter(|found| found.version() > Some(version))?;
    with_tag(component, manifest, &version.to_string()).ok()
}

/// The undo has taken all kubelets back, but someone may have upgraded or joined a worker since.
async fn refuse_newer_kubelets(cx: &Context, version: KubernetesVersion) -> Result<(), StepFailure> {
    let is_newer = |own: &str| own.parse::<KubernetesVersion>().is_ok_and(|own| own.minor > version.minor);
    let nodes = retry_transient(cx, || cx.host.kube.nodes()).await?;
    let Some(node) = nodes.iter().find(|node| !node.control_plane && is_newer(&node.kubelet_version)) else {
        return Ok(());
    };
    Err(StepFailure::Refused(format!(
        "the kubelet of {} runs {}, so it would be newer than an API server of {version}. Hint: Run `liftlock \
         abort`, and then `liftlock undo` to take this node back too",
        node.name, node.kubelet_version
    )))
}

#[async_trait]
impl StepRunner for KubeadmDowngrade {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        self.0.check(cx).await
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        self.0.capture(cx).await
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let (command, files) = (self.command(), &cx.host.files);
        if !command.is_there(cx).await? {
            let backup = Backup::require(cx).await?;
            missing_manifests::restore(cx, Some(&backup)).await?;
            refuse_newer_kubelets(cx, self.0.version).await?;
            let lower = async {
                for path in LEADERS.map(path_of) {
                    let file = cx.host.layout.at(&path);
                    if let Some(manifest) =
                        lowered(&path, &files.read(&file).await?.unwrap_or_default(), self.0.version)
                    {
                        written_files::rewrite(cx, &backup, &path, Some(&manifest)).await?;
                    }
                }
                Ok(())
            };
            Disturbance::ApiServer.forward(cx, None, Box::pin(lower)).await?;
        }
        control_plane::upgrade(cx, self.0.version, &command, pre).await
    }

    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        self.0.undo(cx, pre).await
    }

    fn policy(&self) -> StepPolicy {
        self.0.policy()
    }
}
