//! The steps of a plan, one file per step in `steps/`. The other folders hold what steps share.
//!
//! A step accesses the machine only through [`Host`](liftlock_agent_host::Host). A step's `check`
//! method reads the machine's state, never the journal. Some commands leave no visible sign of
//! their success. After such a command, the step writes a marker file (`progress/mark.rs`).

use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_engine::step::{Preparation, StepRunner};
use liftlock_agent_node::kubeadm_addons::{COREDNS, KUBE_PROXY};
use liftlock_agent_node::resources::Resources;
use liftlock_proto::step::Step;

mod components;
mod disturbance;
mod kubeadm;
mod node_proof;
mod progress;
mod software;
mod steps;
mod supervision;
mod workloads;
mod written;

use disturbance::quorum::Quorum;
pub use node_proof::can_start_probe;
use software::runtime_package::Target;
pub use software::runtime_package::runtime_offer;
pub use software::signed_packages;
use steps::maintenance::{reboot, renew_certificates, update_system, upgrade_runtime};
use steps::membership::{delete_node, kubeadm_join, kubeadm_reset, remove_etcd_member};
pub use steps::preparation::measure_space::missing_space;
use steps::preparation::{
    fetch_packages, fetch_runtime, measure_space, pull_etcd_image, pull_images, refresh_packages,
};
use steps::safeguards::etcd_quorum_gate::EtcdQuorumGate;
use steps::safeguards::verify_node::VerifyNode;
use steps::safeguards::{
    back_up_node, drain, etcd_snapshot, restore_schedulability, run_hooks, seal_protected_paths,
    verify_control_plane, verify_protected_paths,
};
use steps::undo::downgrade_addon::DowngradeAddon;
use steps::undo::{downgrade_etcd, kubeadm_downgrade, restore_cri_socket};
use steps::upgrade::install_packages::InstallPackages;
use steps::upgrade::kubeadm_upgrade_apply::KubeadmUpgradeApply;
use steps::upgrade::{
    apply_addons, install_kubelet, kubeadm_upgrade_node, redeploy, restart_kubelet, switch_repository,
    upgrade_etcd,
};
use workloads::displaced::Displaced;

#[cfg(test)]
mod tests;

/// Returns the [`StepRunner`] that implements a step. Returns `None` for a step that needs no
/// lease, such as a download.
#[deny(clippy::wildcard_enum_match_arm, reason = "a new step needs a decision here")]
pub fn runner(step: &Step, resources: &Resources) -> Option<Box<dyn StepRunner>> {
    let runner: Box<dyn StepRunner> = match step.clone() {
        Step::RefreshPackages {}
        | Step::FetchPackages { .. }
        | Step::PullImages { .. }
        | Step::PullEtcdImage { .. }
        | Step::FetchRuntime { .. }
        | Step::MeasureSpace { .. } => return None,
        Step::EtcdQuorumGate { allow_api_outage } => Box::new(EtcdQuorumGate(Quorum { allow_api_outage })),
        Step::EtcdSnapshot {} => Box::new(etcd_snapshot::EtcdSnapshot::Stacked),
        Step::ExternalEtcdSnapshot {} => Box::new(etcd_snapshot::EtcdSnapshot::External),
        Step::BackUpNode { role } => Box::new(back_up_node::BackUpNode { role }),
        Step::SealProtectedPaths {} => Box::new(seal_protected_paths::SealProtectedPaths),
        Step::SwitchRepository { version } => Box::new(switch_repository::SwitchRepository { version }),
        Step::InstallKubeadm { version } => {
            let digests = resources.package_digests.clone();
            Box::new(InstallPackages { names: &["kubeadm"], program: "kubeadm", version, digests })
        }
        Step::KubeadmUpgradeApply { version, ignore_preflight_errors } => {
            Box::new(KubeadmUpgradeApply { version, ignore_preflight_errors })
        }
        Step::KubeadmUpgradeNode { version, ignore_preflight_errors, role } => {
            kubeadm_upgrade_node::runner(role, version, &ignore_preflight_errors)
        }
        Step::UpgradeEtcd { version, release } => Box::new(upgrade_etcd::UpgradeEtcd { version, release }),
        Step::VerifyControlPlane { version } => {
            Box::new(verify_control_plane::VerifyControlPlane { version })
        }
        Step::Drain {
            timeout_seconds,
            delete_unmanaged_pods,
            delete_empty_dir_data,
            allow_only_schedulable_node,
            on_blocked,
        } => Box::new(drain::Drain {
            timeout: Duration::from_secs(timeout_seconds.into()),
            delete_unmanaged_pods,
            delete_empty_dir_data,
            allow_only_schedulable_node,
            on_blocked,
            leaves_protected: false,
            displaced: Displaced::new(&resources.adviser),
        }),
        Step::InstallKubelet { version } => {
            let (names, digests) = (&["kubelet", "kubectl"], resources.package_digests.clone());
            let packages = InstallPackages { names, program: "kubelet", version, digests };
            Box::new(install_kubelet::InstallKubelet(packages))
        }
        Step::Redeploy { version, command, allow_api_outage } => Box::new(redeploy::Redeploy {
            version,
            command,
            quorum: Quorum { allow_api_outage },
            replacement: resources.redeploy.clone(),
        }),
        Step::KubeadmJoin { version, role, ignore_preflight_errors } => {
            let invitations = Arc::clone(&resources.invitations);
            Box::new(kubeadm_join::KubeadmJoin { version, role, ignore_preflight_errors, invitations })
        }
        Step::KubeadmReset { role } => Box::new(kubeadm_reset::KubeadmReset { role }),
        Step::RemoveEtcdMember { node } => Box::new(remove_etcd_member::RemoveEtcdMember { member: node }),
        Step::DeleteNode { node, also } => {
            Box::new(delete_node::DeleteNode { leavers: [vec![node], also].concat() })
        }
        Step::RestartKubelet { version } => Box::new(restart_kubelet::RestartKubelet { version }),
        Step::VerifyNode { version } => Box::new(VerifyNode { version, only_kubelet: false }),
        Step::VerifyKubelet { version } => Box::new(VerifyNode { version, only_kubelet: true }),
        Step::KubeadmDowngrade { version, ignore_preflight_errors } => {
            Box::new(kubeadm_downgrade::KubeadmDowngrade(KubeadmUpgradeApply {
                version,
                ignore_preflight_errors,
            }))
        }
        Step::DowngradeKubeProxy { version } => Box::new(DowngradeAddon { addon: KUBE_PROXY, version }),
        Step::DowngradeCoredns { version } => Box::new(DowngradeAddon { addon: COREDNS, version }),
        Step::DowngradeEtcd { release } => Box::new(downgrade_etcd::DowngradeEtcd { release }),
        Step::RestoreCriSocket {} => Box::new(restore_cri_socket::RestoreCriSocket),
        Step::UpgradeRuntime { runtime, version } => Box::new(upgrade_runtime::UpgradeRuntime {
            target: Target { runtime, version },
            drain: drain::Drain::lossless(Displaced::new(&resources.adviser)),
        }),
        Step::UpdateSystem {} => Box::new(update_system::UpdateSystem),
        Step::Reboot { only_if_needed, allow_api_outage } => {
            Box::new(reboot::Reboot { only_if_needed, quorum: Quorum { allow_api_outage } })
        }
        Step::RenewCertificates { allow_api_outage } => {
            Box::new(renew_certificates::RenewCertificates(Quorum { allow_api_outage }))
        }
        Step::RestoreSchedulability {} => Box::new(restore_schedulability::RestoreSchedulability {
            displaced: Displaced::new(&resources.adviser),
        }),
        Step::VerifyProtectedPaths {} => Box::new(verify_protected_paths::VerifyProtectedPaths),
        Step::ApplyAddons { version, digest } => {
            Box::new(apply_addons::ApplyAddons { version, digest, addons: Arc::clone(&resources.addons) })
        }
        Step::RunHooks { moment, hooks, from_version, version } => {
            let commands = Arc::clone(&resources.hooks);
            Box::new(run_hooks::RunHooks { moment, hooks, from_version, version, commands })
        }
    };
    Some(Box::new(supervision::Supervised(runner)))
}

/// Returns the implementation of `step` if the step is a preparation. A preparation is a step that
/// needs no lease, such as a download. Returns `None` for all other steps.
#[deny(clippy::wildcard_enum_match_arm, reason = "a new step needs a decision here")]
pub fn preparation(step: &Step) -> Option<Box<dyn Preparation>> {
    let preparation: Box<dyn Preparation> = match step.clone() {
        Step::RefreshPackages {} => Box::new(refresh_packages::RefreshPackages),
        Step::FetchPackages { version } => Box::new(fetch_packages::FetchPackages { version }),
        Step::PullImages { version, role } => Box::new(pull_images::PullImages { version, role }),
        Step::PullEtcdImage { version, release } => {
            Box::new(pull_etcd_image::PullEtcdImage { version, release })
        }
        Step::MeasureSpace { role } => Box::new(measure_space::MeasureSpace { role }),
        Step::FetchRuntime { runtime, version } => {
            Box::new(fetch_runtime::FetchRuntime(Target { runtime, version }))
        }
        Step::EtcdQuorumGate { .. }
        | Step::EtcdSnapshot {}
        | Step::ExternalEtcdSnapshot {}
        | Step::BackUpNode { .. }
        | Step::SealProtectedPaths {}
        | Step::SwitchRepository { .. }
        | Step::InstallKubeadm { .. }
        | Step::KubeadmUpgradeApply { .. }
        | Step::KubeadmUpgradeNode { .. }
        | Step::UpgradeEtcd { .. }
        | Step::VerifyControlPlane { .. }
        | Step::Drain { .. }
        | Step::InstallKubelet { .. }
        | Step::Redeploy { .. }
        | Step::KubeadmJoin { .. }
        | Step::KubeadmReset { .. }
        | Step::RemoveEtcdMember { .. }
        | Step::DeleteNode { .. }
        | Step::RestartKubelet { .. }
        | Step::VerifyNode { .. }
        | Step::RestoreSchedulability {}
        | Step::VerifyProtectedPaths {}
        | Step::ApplyAddons { .. }
        | Step::KubeadmDowngrade { .. }
        | Step::DowngradeKubeProxy { .. }
        | Step::DowngradeCoredns { .. }
        | Step::DowngradeEtcd { .. }
        | Step::RestoreCriSocket {}
        | Step::VerifyKubelet { .. }
        | Step::UpgradeRuntime { .. }
        | Step::UpdateSystem {}
        | Step::Reboot { .. }
        | Step::RenewCertificates { .. }
        | Step::RunHooks { .. } => return None,
    };
    Some(preparation)
}
