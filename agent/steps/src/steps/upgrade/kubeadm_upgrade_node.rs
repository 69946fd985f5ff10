//! Runs `kubeadm upgrade node` on every node except the first control plane.
//!
//! On a control plane, the step runs kubeadm only if `kubeadm-config` has the target version and
//! every standard static pod manifest exists. Without these checks, kubeadm could upgrade the node
//! to the wrong version. It could also report success although the node has no API server.
//! tests/fixtures/real has a recording of such a false success.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::edits::KUBELET_CONFIGURATION;
use liftlock_agent_node::yaml;
use liftlock_proto::argv;
use liftlock_proto::plan::Role;
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use crate::components::kubelet;
use crate::kubeadm::command::{Command, RETRY};
use crate::kubeadm::{control_plane, kube_proxy_last, shortcuts};
use crate::progress::api::retry_transient;
use crate::progress::mark::Mark;
use crate::written::{late_edits, missing_manifests, written_files};

/// Returns the runner of the step `kubeadm-upgrade-node` for a node with this role.
pub(crate) fn runner(role: Role, version: KubernetesVersion, ignored: &[String]) -> Box<dyn StepRunner> {
    let command = Command { unit: "kubeadm-node", argv: argv::kubeadm_upgrade_node(ignored) };
    let upgrade = UpgradeNode { version, command };
    if role.is_control_plane() { Box::new(ControlPlane(upgrade)) } else { Box::new(Worker(upgrade)) }
}

struct UpgradeNode {
    version: KubernetesVersion,
    command: Command,
}

impl UpgradeNode {
    /// Fails unless kubeadm-config has the target version. `kubeadm upgrade node` takes its version
    /// from kubeadm-config, so without this check it could upgrade the node to the wrong version.
    async fn require_raised_cluster(&self, cx: &Context) -> Result<(), StepFailure> {
        let cluster = retry_transient(cx, || cx.host.kube.kubeadm_config_version()).await?;
        if cluster == self.version {
            return Ok(());
        }
        Err(StepFailure::Refused(format!(
            "refusing to run `kubeadm upgrade node`: kubeadm would use version {cluster} from the ConfigMap \
             kubeadm-config instead of the target version {0}. Hint: Run `kubeadm upgrade apply {0}` on the \
             first control plane, then run `liftlock retry {1}`",
            self.version, cx.node
        )))
    }
}

/// Upgrades the static pods, including a local etcd.
struct ControlPlane(UpgradeNode);

#[async_trait]
impl StepRunner for ControlPlane {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        control_plane::observe(cx, self.0.version).await
    }

    /// Records which kubeadm optimisations (`Shortcuts`) are enabled in the agent's configuration.
    /// No files are saved for a rollback, because the node's backup already has everything that
    /// kubeadm changes.
    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        shortcuts::capture(cx)
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        // If kubeadm is already running, skip these checks. They were made before kubeadm started,
        // and the API may be unavailable now.
        if !self.0.command.is_there(cx).await? {
            // Restore missing manifests before the first request to the API. After a crash, the API
            // may be unavailable because this node's etcd is not running.
            missing_manifests::restore(cx, Some(&Backup::require(cx).await?)).await?;
            self.0.require_raised_cluster(cx).await?;
        }
        control_plane::upgrade(cx, self.0.version, &self.0.command, pre).await
    }

    /// Rolls back this node. Does not change the cluster-wide `ConfigMap` kubeadm-config.
    ///
    /// If this is the last control plane, kubeadm's add-ons are rolled back too, because kubeadm
    /// upgrades them with that node.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::original(cx).await?;
        self.0.command.settle(cx).await?;
        kube_proxy_last::command().settle(cx).await?;
        Mark::remove(cx).await?;
        control_plane::restore(cx, &backup).await
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}

/// Runs `kubeadm upgrade node` on a worker. There, kubeadm rewrites only the kubelet's files,
/// possibly with the same content. So the files do not show whether kubeadm has run, and the step
/// records kubeadm's success in a [`Mark`] instead. kubeadm runs again only if the kubelet's configuration
/// is damaged, because it would overwrite an operator's repair.
struct Worker(UpgradeNode);

impl Worker {
    /// Checks that the kubelet's configuration is complete. A power cut can damage this file, and
    /// then the kubelet cannot start.
    async fn require_kubelet_configuration(cx: &Context) -> Result<(), StepFailure> {
        let path = cx.host.layout.at(KUBELET_CONFIGURATION);
        let yaml = cx.host.files.read(&path).await?.unwrap_or_default();
        let text = std::str::from_utf8(&yaml).unwrap_or_default();
        let document: Value = yaml::read(text).unwrap_or_default();
        if document.get("kind").and_then(Value::as_str) == Some("KubeletConfiguration") {
            return Ok(());
        }
        Err(StepFailure::Unproven(format!(
            "kubeadm succeeded, but {path} contains no KubeletConfiguration. Hint: See kubeadm's output \
             with `liftlock logs {0}`, then run `liftlock retry {0}`",
            cx.node
        )))
    }
}

#[async_trait]
impl StepRunner for Worker {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let Some(mark) = Mark::read(cx).await? else { return Ok(Observed::Absent) };
        let holds = mark.version == self.0.version && Self::require_kubelet_configuration(cx).await.is_ok();
        Ok(if holds { Observed::Done } else { Observed::Partial })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::require(cx).await?;
        self.0.require_raised_cluster(cx).await?;
        let mut command = self.0.command.clone();
        if !command.is_there(cx).await? {
            kubelet::ensure_cri_socket(cx).await?;
            let patches = late_edits::patches(cx, &backup).await?;
            command = command.patched(patches.as_deref());
        }
        command.run(cx).await?;
        Self::require_kubelet_configuration(cx).await?;
        Ok(Mark { version: self.0.version, seen: [].into() }.write(cx).await?)
    }

    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::original(cx).await?;
        self.0.command.settle(cx).await?;
        Mark::remove(cx).await?;
        written_files::take_back_kubelets(cx, &backup).await?;
        kubelet::restore_node(cx, &backup).await
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}
