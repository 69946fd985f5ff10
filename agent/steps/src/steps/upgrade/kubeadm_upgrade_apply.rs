//! Runs `kubeadm upgrade apply` on the first control plane.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::backup::packages::PackageState;
use liftlock_proto::argv;
use liftlock_proto::version::KubernetesVersion;

use super::install_packages;
use crate::kubeadm::command::{Command, RETRY};
use crate::kubeadm::{control_plane, kubeadm_addons, pause_image, shortcuts};
use crate::progress::api::retry_transient;
use crate::progress::mark::Mark;
use crate::written::late_edits;

pub(crate) struct KubeadmUpgradeApply {
    pub(crate) version: KubernetesVersion,
    pub(crate) ignore_preflight_errors: Vec<String>,
}

impl KubeadmUpgradeApply {
    /// The `kubeadm upgrade apply` command for the first attempt in this plan.
    fn first_command(&self) -> Command {
        let argv = argv::kubeadm_upgrade_apply(self.version, &self.ignore_preflight_errors);
        Command { unit: "kubeadm-apply", argv }
    }

    /// The command that retries an interrupted `kubeadm upgrade apply`. It uses `--force`, because
    /// kubeadm's checks would refuse a half-upgraded cluster. Skipping the checks is safe: the
    /// first run has already checked the versions.
    fn retry_command(&self) -> Command {
        let argv = argv::kubeadm_upgrade_apply_force(self.version, &self.ignore_preflight_errors);
        Command { unit: "kubeadm-apply-again", argv }
    }

    /// The command that rolls the cluster back to its earlier version.
    fn rollback_command(&self, earlier: KubernetesVersion) -> Command {
        let argv = argv::kubeadm_upgrade_apply_rollback(earlier, &self.ignore_preflight_errors);
        Command { unit: "kubeadm-apply-back", argv }
    }
}

#[async_trait]
impl StepRunner for KubeadmUpgradeApply {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let observed = control_plane::observe(cx, self.version).await?;
        // If the node is half upgraded, do not ask for the cluster's version. The version does not
        // matter then, and this node's own API server may not answer.
        if observed == Observed::Partial {
            return Ok(observed);
        }
        // If no API server answers, for example after a crash, assume that kubeadm-config does not
        // have the target version.
        let at_target = cx.host.kube.kubeadm_config_version().await.is_ok_and(|found| found == self.version);
        Ok(match observed {
            Observed::Done if !at_target => Observed::Partial,
            Observed::Absent if at_target => Observed::Partial,
            observed => observed,
        })
    }

    /// Records which [`shortcuts`] the agent may take while kubeadm runs.
    ///
    /// No files are saved for a rollback, because the node's backup already contains everything
    /// that kubeadm changes. A retry uses the same backup, even under another lease.
    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        shortcuts::capture(cx)
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let (plain, again) = (self.first_command(), self.retry_command());
        let command = if plain.is_there(cx).await? {
            plain
        } else if again.is_there(cx).await? || self.check(cx).await? == Observed::Partial {
            again
        } else {
            plain
        };
        control_plane::upgrade(cx, self.version, &command, pre).await?;
        let cluster = retry_transient(cx, || cx.host.kube.kubeadm_config_version()).await?;
        if cluster == self.version {
            return Ok(());
        }
        Err(StepFailure::Unproven(format!(
            "kubeadm succeeded, but the version in kubeadm-config is {cluster} instead of {}. Hint: See \
             kubeadm's output with `liftlock logs {}`. Check the ConfigMap with `kubectl -n kube-system get \
             configmap kubeadm-config -o yaml`",
            self.version, cx.node
        )))
    }

    /// Restores this node's static pods and the add-ons from the backup.
    ///
    /// If kubeadm-config already has the new version, this method also reverts kubeadm-config and
    /// the kubelet's configuration. This needs the earlier kubeadm, but the new kubeadm is still
    /// installed at this point of the rollback. So the method installs the earlier kubeadm, and
    /// then runs it with `--force`.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::original(cx).await?;
        self.first_command().settle(cx).await?;
        self.retry_command().settle(cx).await?;
        if let Some(earlier) = backup.index.cluster_version {
            self.rollback_command(earlier).settle(cx).await?;
        }
        control_plane::restore(cx, &backup).await?;
        // In an undo, the first control plane sets the cluster's version, and its rollback restores it.
        if let Some(earlier) = backup.index.cluster_version.filter(|earlier| *earlier != self.version)
            && (rollback_has_started(cx, earlier).await?
                || retry_transient(cx, || cx.host.kube.kubeadm_config_version()).await? != earlier)
        {
            // Write a marker file to record that the cluster's rollback has started. If the
            // rollback is interrupted, this file tells the next attempt to run kubeadm again. The
            // version in kubeadm-config cannot show whether kubeadm has finished, because kubeadm
            // changes the version first.
            Mark { version: earlier, seen: [].into() }.write(cx).await?;
            let before = PackageState::before(cx, &backup).await?;
            install_packages::restore(cx, &before, &["kubeadm"]).await?;
            control_plane::wait_until_kubeadm_can_run(cx, &backup).await?;
            kubeadm_addons::restore_without_copies(cx, &backup, earlier).await?;
            // Pass kubeadm the patches that contain the operator's edits. Without them, etcd would
            // briefly run with its default quota. If the database is larger than this quota, etcd
            // would raise an alarm, and the cluster would accept no more writes.
            let patches = late_edits::patches_for_rollback(cx, &backup).await?;
            let back = self.rollback_command(earlier).patched(patches.as_deref());
            let back = kubeadm_addons::without_restored(cx, &backup, earlier, back).await?;
            let back = pause_image::unless_pause_is_missing(cx, earlier, back).await;
            let back = kubeadm_addons::skip_unowned(cx, earlier, back).await?;
            kubeadm_addons::before_kubeadm(cx, &backup).await?;
            control_plane::restore_after(cx, &backup, Box::pin(back.run(cx))).await?;
        }
        Ok(Mark::remove(cx).await?)
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}

/// Whether a previous call of `undo` has already begun to roll the cluster back to the version
/// `earlier`.
async fn rollback_has_started(cx: &Context, earlier: KubernetesVersion) -> HostResult<bool> {
    Ok(Mark::read(cx).await?.is_some_and(|mark| mark.version == earlier))
}
