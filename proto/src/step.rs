//! The steps from which plans are made. Agents can run no other steps.

use serde::{Deserialize, Serialize};

use crate::blocked::OnBlocked;
use crate::convert::{MessageError, is_default};
use crate::etcd_release::EtcdRelease;
use crate::maintenance::WantedRuntime;
use crate::name::NodeName;
use crate::node_hooks::{NodeHook, NodeMoment};
use crate::plan::Role;
use crate::v1::step::Kind;
use crate::version::KubernetesVersion;
use crate::{convert_field, read_field, v1};

/// The version number of the list of steps. Increase it whenever the meaning of a step changes. The
/// coordinator refuses an agent whose number differs from its own. An agent likewise refuses a
/// journal that was written with a different number.
pub const STEP_LIST_VERSION: u32 = 5;

/// A step of a plan, with its arguments. No step runs an arbitrary command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Step {
    /// Updates the package lists of the repositories. The step does not disrupt the node.
    RefreshPackages {},
    /// Downloads kubeadm, kubelet and kubectl without installing them. The step does not disrupt
    /// the node.
    FetchPackages {
        /// The target version.
        version: KubernetesVersion,
    },
    /// Pulls the images that kubeadm lists for the target version and the node's role. The step
    /// does not disrupt the node.
    PullImages {
        /// The target version.
        version: KubernetesVersion,
        /// The role of the node. Workers need fewer images.
        role: Role,
    },
    /// Pulls an etcd image from the registry that is set in kubeadm-config. The step does not
    /// disrupt the node.
    PullEtcdImage {
        /// The cluster's current Kubernetes version. The step needs it to find image archives,
        /// whose file names contain the version.
        version: KubernetesVersion,
        /// The release of etcd, which determines the image's tag.
        release: EtcdRelease,
    },
    /// Fails if the node's disks have too little room for backups and packages.
    MeasureSpace {
        /// The role of the node. Control planes also need room for a snapshot of etcd.
        role: Role,
    },
    /// Checks that every etcd member is healthy, and that etcd has no alarm and no learner. Also
    /// checks that etcd keeps its quorum without the member on this node.
    EtcdQuorumGate {
        /// If true, the operator accepts an outage of the Kubernetes API. An outage cannot be
        /// avoided if etcd has only one or two members.
        allow_api_outage: bool,
    },
    /// Saves a verified snapshot of etcd in the node's backup folder.
    EtcdSnapshot {},
    /// Takes the place of the last two steps if etcd is external. No member of such an etcd restarts
    /// in an upgrade, so any number of members will do.
    ExternalEtcdSnapshot {},
    /// Saves manifests, pki, kubeconfigs, kubelet files, `ConfigMap`s and package versions in the
    /// backup folder.
    BackUpNode {
        /// The role of the node. Only control planes have static pod manifests and the control
        /// plane's certificates (`pki`).
        role: Role,
    },
    /// Saves two things in the node's backup folder: a list of the protected paths, and copies of
    /// the small files under these paths.
    SealProtectedPaths {},
    /// Switches the node's package repositories to the target minor version. This step is needed
    /// only if each minor version has its own repository.
    SwitchRepository {
        /// The target version.
        version: KubernetesVersion,
    },
    /// Installs exactly this version of kubeadm. Packages that were held stay held.
    InstallKubeadm {
        /// The target version.
        version: KubernetesVersion,
    },
    /// Runs `kubeadm upgrade apply`, on the first control plane only.
    KubeadmUpgradeApply {
        /// The target version.
        version: KubernetesVersion,
        /// Names of preflight checks whose errors are ignored.
        ignore_preflight_errors: Vec<String>,
    },
    /// Runs `kubeadm upgrade node`, on every node except the first control plane.
    KubeadmUpgradeNode {
        /// The target version. The step may run only if the kubeadm-config `ConfigMap` already has
        /// this version.
        version: KubernetesVersion,
        /// Names of preflight checks whose errors are ignored.
        ignore_preflight_errors: Vec<String>,
        /// The role of the node. On a control plane, the step also checks and restores static pods.
        role: Role,
    },
    /// Upgrades only this node's etcd, to another patch release of the same minor version. The step
    /// writes the new release to kubeadm-config, runs kubeadm, and then restores kubeadm-config.
    UpgradeEtcd {
        /// The Kubernetes version of the cluster, which this step does not change.
        version: KubernetesVersion,
        /// The target release of etcd. The step does nothing if the node already runs a later
        /// release.
        release: EtcdRelease,
    },
    /// Checks that this node's control plane runs the target version. The step looks at the
    /// containers, the API server's `readyz` endpoint and kubeadm-config.
    VerifyControlPlane {
        /// The target version.
        version: KubernetesVersion,
    },
    /// Cordons the node and evicts its pods.
    Drain {
        /// The time limit of the drain.
        timeout_seconds: u32,
        /// Whether the drain also deletes pods that no controller would recreate.
        delete_unmanaged_pods: bool,
        /// Delete pods that have emptyDir volumes. The data in these volumes is lost.
        delete_empty_dir_data: bool,
        /// Drain the node even if no other node accepts pods.
        allow_only_schedulable_node: bool,
        /// What to do if the drain reaches its time limit because the API server keeps refusing
        /// evictions.
        #[serde(default, skip_serializing_if = "is_default")]
        on_blocked: OnBlocked,
    },
    /// Installs exactly this version of kubelet and kubectl. Packages that were held stay held.
    InstallKubelet {
        /// The target version.
        version: KubernetesVersion,
    },
    /// Replaces the node's whole operating system. First, the step copies the protected paths to a
    /// folder that survives the replacement. Then it runs a command from the node's configuration.
    /// The step is complete when the new system has the restored protected paths and the target
    /// version of kubeadm and the kubelet.
    Redeploy {
        /// The target version.
        version: KubernetesVersion,
        /// The command that replaces the node's operating system. It is copied from the node's
        /// configuration and shown in the plan. The agent refuses the step if the configured
        /// command has changed since the plan was made.
        command: Vec<String>,
        /// If true, the operator accepts an outage of the Kubernetes API. An outage cannot be
        /// avoided if etcd has only one or two members.
        allow_api_outage: bool,
    },
    /// Runs `kubeadm join` on a machine that is not in a cluster.
    KubeadmJoin {
        /// The version of the cluster.
        version: KubernetesVersion,
        /// The role of the new node. Control planes also get etcd and the cluster's certificates.
        role: Role,
        /// Names of preflight checks whose errors are ignored.
        ignore_preflight_errors: Vec<String>,
    },
    /// Runs `kubeadm reset` on a drained node. After that the machine belongs to no cluster.
    KubeadmReset {
        /// The role of the node. On a control plane, `kubeadm reset` also removes the node's etcd
        /// member.
        role: Role,
    },
    /// Removes the etcd member of a node that has left the cluster. Another control plane runs this
    /// step.
    RemoveEtcdMember {
        /// The node that has left.
        node: NodeName,
    },
    /// Deletes the Nodes of machines that have left the cluster. A control plane runs this step.
    DeleteNode {
        /// The node that has left.
        node: NodeName,
        /// Other nodes that left the cluster together with `node`. The step also deletes their Node
        /// objects.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        also: Vec<NodeName>,
    },
    /// Reloads systemd and restarts the kubelet.
    RestartKubelet {
        /// The kubelet version to start. If another version is installed, the step fails and does
        /// not restart the kubelet.
        version: KubernetesVersion,
    },
    /// Checks that the Node is Ready and that its kubelet reports the target version.
    VerifyNode {
        /// The target version.
        version: KubernetesVersion,
    },
    /// Uncordons the node, unless it was already cordoned when the lease started.
    RestoreSchedulability {},
    /// Compares the protected paths with the list that [`Step::SealProtectedPaths`] saved, and
    /// reports what has changed. It restores nothing.
    VerifyProtectedPaths {},
    /// Applies the add-on manifests for the target version. The manifests are stored on this node.
    /// The step runs after the node's control plane was upgraded. It also deletes objects that
    /// Liftlock applied earlier and that are no longer in the manifests.
    ApplyAddons {
        /// The target version.
        version: KubernetesVersion,
        /// The SHA-256 of the add-on manifests. Every control plane reported this hash when the
        /// plan was made. An agent refuses the step if the add-on manifests on its node have a
        /// different hash.
        digest: String,
    },
    /// Takes this node's control plane to an earlier version with `kubeadm upgrade apply --force`.
    /// etcd and the certificates stay as they are.
    KubeadmDowngrade {
        /// The earlier version.
        version: KubernetesVersion,
        /// Names of preflight checks whose errors are ignored.
        ignore_preflight_errors: Vec<String>,
    },
    /// Gives kube-proxy the image of an earlier version, and waits until every node runs it.
    DowngradeKubeProxy {
        /// The earlier version.
        version: KubernetesVersion,
    },
    /// Gives `CoreDNS` the image that an earlier kubeadm uses, and waits until its pods run it.
    DowngradeCoredns {
        /// The version of that kubeadm.
        version: KubernetesVersion,
    },
    /// Takes this node's etcd member to the previous minor version, with etcd's own downgrade.
    DowngradeEtcd {
        /// A release of that minor version.
        release: EtcdRelease,
    },
    /// Records the container runtime's socket where kubeadm before 1.34 looks for it.
    RestoreCriSocket {},
    /// Like [`Step::VerifyNode`], but the static pods may have another version than the kubelet.
    VerifyKubelet {
        /// The kubelet's version.
        version: KubernetesVersion,
    },
    /// Downloads the new container runtime, and keeps the package of the present one. The step does
    /// not disrupt the node.
    FetchRuntime {
        /// The runtime that the node shall have.
        runtime: WantedRuntime,
        /// The version of Kubernetes. The latest CRI-O has the same minor.
        version: KubernetesVersion,
    },
    /// Upgrades the container runtime. If the new one does not work, the old one comes back.
    UpgradeRuntime {
        /// The runtime that the node shall have.
        runtime: WantedRuntime,
        /// The version of Kubernetes. The latest CRI-O has the same minor.
        version: KubernetesVersion,
    },
    /// Installs the updates of all packages but those of Kubernetes, the runtime and Liftlock.
    UpdateSystem {},
    /// Reboots the node, and waits until it is back in the cluster.
    Reboot {
        /// Whether the system must ask for the reboot.
        only_if_needed: bool,
        /// As in [`Step::EtcdQuorumGate`].
        allow_api_outage: bool,
    },
    /// Renews the certificates of a control plane, and proves that its servers present them.
    RenewCertificates {
        /// As in [`Step::EtcdQuorumGate`].
        allow_api_outage: bool,
    },
    /// Calls hooks one after the other. Their commands come from the agent's configuration on the
    /// node. An interrupted hook is called again.
    RunHooks {
        /// Whether the hooks run before or after the upgrade of the node.
        moment: NodeMoment,
        /// The hooks, in the order in which they are called.
        hooks: Vec<NodeHook>,
        /// The version that the upgrade starts from.
        from_version: KubernetesVersion,
        /// The target version.
        version: KubernetesVersion,
    },
}

/// How a step can be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reversal {
    /// The step changes nothing that must be undone.
    Nothing,
    /// To undo the step, the agent restores the state that it captured before the step.
    Automatic,
    /// To undo the step, the agent runs `kubeadm upgrade apply --force` with the earlier version.
    /// This works only if the upgrade did not change etcd's minor version.
    KubeadmForce,
    /// The step destroys the earlier state, so the agent cannot undo the step. Only an operator can
    /// undo the step.
    Never,
}

impl Step {
    /// The step's stable name in journals, messages and output: `kubeadm-upgrade-apply`.
    #[deny(clippy::wildcard_enum_match_arm, reason = "a new step needs a decision here")]
    pub fn name(&self) -> &'static str {
        match self {
            Self::RefreshPackages {} => "refresh-packages",
            Self::FetchPackages { .. } => "fetch-packages",
            Self::PullImages { .. } => "pull-images",
            Self::PullEtcdImage { .. } => "pull-etcd-image",
            Self::MeasureSpace { .. } => "measure-space",
            Self::EtcdQuorumGate { .. } => "etcd-quorum-gate",
            Self::EtcdSnapshot {} => "etcd-snapshot",
            Self::ExternalEtcdSnapshot {} => "external-etcd-snapshot",
            Self::BackUpNode { .. } => "back-up-node",
            Self::SealProtectedPaths {} => "seal-protected-paths",
            Self::SwitchRepository { .. } => "switch-repository",
            Self::InstallKubeadm { .. } => "install-kubeadm",
            Self::KubeadmUpgradeApply { .. } => "kubeadm-upgrade-apply",
            Self::KubeadmUpgradeNode { .. } => "kubeadm-upgrade-node",
            Self::UpgradeEtcd { .. } => "upgrade-etcd",
            Self::VerifyControlPlane { .. } => "verify-control-plane",
            Self::Drain { .. } => "drain",
            Self::InstallKubelet { .. } => "install-kubelet",
            Self::Redeploy { .. } => "redeploy",
            Self::KubeadmJoin { .. } => "kubeadm-join",
            Self::KubeadmReset { .. } => "kubeadm-reset",
            Self::RemoveEtcdMember { .. } => "remove-etcd-member",
            Self::DeleteNode { .. } => "delete-node",
            Self::RestartKubelet { .. } => "restart-kubelet",
            Self::VerifyNode { .. } => "verify-node",
            Self::RestoreSchedulability {} => "restore-schedulability",
            Self::VerifyProtectedPaths {} => "verify-protected-paths",
            Self::ApplyAddons { .. } => "apply-addons",
            Self::KubeadmDowngrade { .. } => "kubeadm-downgrade",
            Self::DowngradeKubeProxy { .. } => "downgrade-kube-proxy",
            Self::DowngradeCoredns { .. } => "downgrade-coredns",
            Self::DowngradeEtcd { .. } => "downgrade-etcd",
            Self::RestoreCriSocket {} => "restore-cri-socket",
            Self::VerifyKubelet { .. } => "verify-kubelet",
            Self::FetchRuntime { .. } => "fetch-runtime",
            Self::UpgradeRuntime { .. } => "upgrade-runtime",
            Self::UpdateSystem {} => "update-system",
            Self::Reboot { .. } => "reboot",
            Self::RenewCertificates { .. } => "renew-certificates",
            Self::RunHooks { moment: NodeMoment::BeforeNode, .. } => "run-hooks-before",
            Self::RunHooks { moment: NodeMoment::AfterNode, .. } => "run-hooks-after",
        }
    }

    /// How this step can be undone.
    #[deny(clippy::wildcard_enum_match_arm, reason = "a new step needs a decision here")]
    pub fn reversal(&self) -> Reversal {
        match self {
            Self::SwitchRepository { .. }
            | Self::InstallKubeadm { .. }
            | Self::Drain { .. }
            | Self::KubeadmJoin { .. }
            | Self::InstallKubelet { .. }
            | Self::RestartKubelet { .. }
            | Self::KubeadmUpgradeNode { .. }
            | Self::UpgradeEtcd { .. }
            | Self::DowngradeKubeProxy { .. }
            | Self::DowngradeCoredns { .. }
            | Self::DowngradeEtcd { .. }
            | Self::RestoreCriSocket {}
            | Self::UpgradeRuntime { .. }
            | Self::RenewCertificates { .. }
            | Self::ApplyAddons { .. } => Reversal::Automatic,
            Self::KubeadmUpgradeApply { .. } | Self::KubeadmDowngrade { .. } => Reversal::KubeadmForce,
            Self::Redeploy { .. }
            | Self::UpdateSystem {}
            | Self::KubeadmReset { .. }
            | Self::RemoveEtcdMember { .. }
            | Self::DeleteNode { .. } => Reversal::Never,
            Self::RefreshPackages {}
            | Self::FetchPackages { .. }
            | Self::PullImages { .. }
            | Self::PullEtcdImage { .. }
            | Self::MeasureSpace { .. }
            | Self::EtcdQuorumGate { .. }
            | Self::EtcdSnapshot {}
            | Self::ExternalEtcdSnapshot {}
            | Self::BackUpNode { .. }
            | Self::SealProtectedPaths {}
            | Self::VerifyControlPlane { .. }
            | Self::VerifyNode { .. }
            | Self::VerifyKubelet { .. }
            | Self::FetchRuntime { .. }
            | Self::Reboot { .. }
            | Self::RestoreSchedulability {}
            | Self::VerifyProtectedPaths {}
            | Self::RunHooks { .. } => Reversal::Nothing,
        }
    }
}

/// The error text for a gRPC message that contains a step from a newer version of Liftlock.
pub(crate) const UNKNOWN_STEP: &str =
    "the gRPC message contains a step that this version of Liftlock does not know";

/// Converts steps to and from messages. Each step has a message with the same name and fields. List
/// the fields in the same syntax as for [`same_fields`](crate::same_fields).
macro_rules! same_steps {
    ($($Step:ident { $($field:ident $(: $mode:ident)?),* })+) => {
        impl From<Step> for v1::Step {
            fn from(step: Step) -> Self {
                let kind = match step {
                    $(Step::$Step { $($field),* } => {
                        Kind::$Step(v1::$Step { $($field: convert_field!($field $($mode)?)),* })
                    })+
                };
                Self { kind: Some(kind) }
            }
        }

        impl TryFrom<v1::Step> for Step {
            type Error = MessageError;

            fn try_from(message: v1::Step) -> Result<Self, MessageError> {
                Ok(match message.kind.ok_or_else(|| MessageError::of(UNKNOWN_STEP))? {
                    $(Kind::$Step(v1::$Step { $($field),* }) => Self::$Step {
                        $($field: read_field!($field $($mode)?).map_err(MessageError::of)?),*
                    },)+
                })
            }
        }
    };
}

same_steps! {
    RefreshPackages {}
    FetchPackages { version }
    PullImages { version, role }
    PullEtcdImage { version, release }
    MeasureSpace { role }
    EtcdQuorumGate { allow_api_outage }
    EtcdSnapshot {}
    ExternalEtcdSnapshot {}
    BackUpNode { role }
    SealProtectedPaths {}
    SwitchRepository { version }
    InstallKubeadm { version }
    KubeadmUpgradeApply { version, ignore_preflight_errors }
    KubeadmUpgradeNode { version, ignore_preflight_errors, role }
    UpgradeEtcd { version, release }
    VerifyControlPlane { version }
    Drain {
        timeout_seconds, delete_unmanaged_pods, delete_empty_dir_data, allow_only_schedulable_node, on_blocked
    }
    InstallKubelet { version }
    Redeploy { version, command, allow_api_outage }
    KubeadmJoin { version, role, ignore_preflight_errors }
    KubeadmReset { role }
    RemoveEtcdMember { node }
    DeleteNode { node, also: list }
    RestartKubelet { version }
    VerifyNode { version }
    RestoreSchedulability {}
    VerifyProtectedPaths {}
    ApplyAddons { version, digest }
    KubeadmDowngrade { version, ignore_preflight_errors }
    DowngradeKubeProxy { version }
    DowngradeCoredns { version }
    DowngradeEtcd { release }
    RestoreCriSocket {}
    VerifyKubelet { version }
    FetchRuntime { runtime, version }
    UpgradeRuntime { runtime, version }
    UpdateSystem {}
    Reboot { only_if_needed, allow_api_outage }
    RenewCertificates { allow_api_outage }
    RunHooks { moment, hooks: list, from_version, version }
}
