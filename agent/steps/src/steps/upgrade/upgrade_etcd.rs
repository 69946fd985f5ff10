//! Upgrades only etcd, within its minor version. The step uses the kubeadm of the current
//! Kubernetes version.
//!
//! kubeadm replaces the static pods whose manifests differ from kubeadm-config. So this step
//! temporarily sets the new etcd release in kubeadm-config, runs kubeadm, and then reverts this
//! setting. After an interruption, the step reads kubeadm-config to see whether the temporary
//! setting is still there.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::Backup;
use liftlock_proto::argv;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::version::KubernetesVersion;

use crate::components::static_pods::{self, Manifest, OldContainers};
use crate::kubeadm::command::{Command, RETRY};
use crate::kubeadm::{control_plane, shortcuts};
use crate::progress::api::retry_transient;
use crate::progress::mark::Mark;
use crate::written::missing_manifests;

pub(crate) struct UpgradeEtcd {
    pub(crate) version: KubernetesVersion,
    pub(crate) release: EtcdRelease,
}

impl UpgradeEtcd {
    fn command() -> Command {
        Command { unit: "kubeadm-etcd", argv: argv::kubeadm_upgrade_static_pods() }
    }

    /// Whether this node's member of etcd runs the planned release or a newer one.
    async fn runs(&self, cx: &Context) -> HostResult<bool> {
        let manifest = Manifest::read(cx, "etcd").await?;
        let release = manifest.and_then(|manifest| manifest.etcd_release());
        Ok(release.is_some_and(|release| release >= self.release)
            && static_pods::unlike_manifests(cx, &["etcd"], None, OldContainers::Gone).await?.is_empty())
    }

    /// Sets etcd's image tag in kubeadm-config to `tag`. If `tag` is `None`, restores the setting
    /// to what the operator had configured.
    async fn set_image_tag(cx: &Context, tag: Option<&str>) -> HostResult<()> {
        retry_transient(cx, || async { cx.host.kube.pin_etcd(&cx.permit()?, tag).await }).await
    }

    /// Checks that kubeadm-config has the planned Kubernetes version, and that the installed
    /// kubeadm has the planned minor version.
    ///
    /// The static pod manifests that kubeadm generates depend on both versions. If either version
    /// were wrong, kubeadm would replace other static pods in addition to etcd.
    async fn require_same_version(&self, cx: &Context) -> Result<(), StepFailure> {
        let cluster = retry_transient(cx, || cx.host.kube.kubeadm_config_version()).await?;
        let kubeadm = cx.host.packages.binary_version("kubeadm").await?;
        let (planned, node) = (self.version, &cx.node);
        let why = if cluster != planned {
            format!(
                "the plan is for Kubernetes {planned}, but kubeadm-config has {cluster}. Hint: Run \
                 `liftlock abort`, and make a new plan"
            )
        } else if kubeadm.minor != planned.minor {
            format!(
                "the plan is for Kubernetes {planned}, but {node} has kubeadm {kubeadm}. Hint: Install \
                 kubeadm {planned}, then run `liftlock retry {node}`"
            )
        } else {
            return Ok(());
        };
        Err(StepFailure::Refused(format!("refusing to upgrade etcd. Cause: {why}")))
    }
}

#[async_trait]
impl StepRunner for UpgradeEtcd {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let (runs, kube) = (self.runs(cx).await?, &cx.host.kube);
        // Retry the API request only if etcd already runs the planned release. Otherwise the step
        // is incomplete anyway, so one attempt is enough.
        let pin = if runs { retry_transient(cx, || kube.etcd_pin()).await } else { kube.etcd_pin().await };
        // This step temporarily changes etcd's image tag in kubeadm-config. If the API server does
        // not answer, assume that the tag has not been changed back yet.
        let replaced = pin.map_or(true, |pin| pin.replaced_by.is_some());
        Ok(match (runs, replaced) {
            (true, false) => Observed::Done,
            (false, false) => Observed::Absent,
            (_, true) => Observed::Partial,
        })
    }

    /// Records which [`shortcuts`] the agent may take while kubeadm runs.
    ///
    /// No files need to be saved for a rollback. The manifests are in the node's backup, and etcd's
    /// earlier image tag is in kubeadm-config.
    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        shortcuts::capture(cx)
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let command = Self::command();
        // If kubeadm is already running, skip these preparations. They need an API server, and all
        // API servers may be down while kubeadm runs.
        if !command.is_there(cx).await? {
            missing_manifests::restore(cx, Some(&Backup::require(cx).await?)).await?;
            self.require_same_version(cx).await?;
            Self::set_image_tag(cx, Some(&self.release.image_tag())).await?;
        }
        control_plane::upgrade(cx, self.version, &command, pre).await?;
        Self::set_image_tag(cx, None).await?;
        if self.runs(cx).await? {
            return Ok(());
        }
        let manifest = Manifest::read(cx, "etcd").await?;
        Err(StepFailure::Unproven(format!(
            "kubeadm succeeded, but {0} does not run etcd {2}. Note: The image in etcd's manifest is {1}. \
             Hint: See kubeadm's output with `liftlock logs {0}`",
            cx.node,
            manifest.map_or_else(|| "missing".to_owned(), |manifest| manifest.image),
            self.release
        )))
    }

    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::original(cx).await?;
        Self::command().settle(cx).await?;
        Mark::remove(cx).await?;
        control_plane::restore(cx, &backup).await?;
        Ok(Self::set_image_tag(cx, None).await?)
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}
