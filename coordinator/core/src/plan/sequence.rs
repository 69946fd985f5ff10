//! Defines the sequence of steps for each kind of node.

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::maintenance::{RebootPolicy, WantedRuntime};
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

/// The name of the gate for API outages. The gate is closed if upgrading a control plane would make
/// the API unavailable, for example because etcd has only one or two members. An operator can
/// accept this gate.
pub const API_OUTAGE: &str = "api-outage";
/// This gate is closed if the upgrade would drain the only schedulable node. An operator can accept
/// the gate.
pub const DRAIN_ONLY_NODE: &str = "drain-only-node";

/// The steps that prepare a node before it gets its lease. All nodes run these steps at the same
/// time. The steps do not disturb a node.
pub fn prepare(role: Role, version: KubernetesVersion) -> Vec<Step> {
    vec![
        Step::RefreshPackages {},
        Step::FetchPackages { version },
        Step::PullImages { version, role },
        Step::MeasureSpace { role },
    ]
}

/// Adds a step that switches the node to the package repository for the minor release of `version`.
/// The switch is needed only if each minor release has its own repository. If no step installs a
/// package, nothing is added.
///
/// The new step comes right before the first step that installs a package.
pub fn with_switched_repository(mut steps: Vec<Step>, version: KubernetesVersion) -> Vec<Step> {
    if let Some(first) = steps
        .iter()
        .position(|step| matches!(step, Step::InstallKubeadm { .. } | Step::InstallKubelet { .. }))
    {
        steps.insert(first, Step::SwitchRepository { version });
    }
    steps
}

/// Whether the plan is for a cluster with an external etcd. Returns true if the plan backs up a
/// control plane without taking a snapshot of its own member. Returns false if the plan backs up
/// no control plane.
pub fn is_for_external_etcd(plan: &Plan) -> bool {
    let backs_up_only_itself = |node: &PlannedNode| {
        let has = |wanted: fn(&Step) -> bool| node.steps.iter().any(wanted);
        has(|step| matches!(step, Step::BackUpNode { role } if role.is_control_plane()))
            && !has(|step| matches!(step, Step::EtcdSnapshot {}))
    };
    plan.nodes.iter().any(|node| node.role.is_control_plane() && backs_up_only_itself(node))
}

/// The steps that upgrade a node while it holds a lease.
///
/// A backup is made and verified before the first change. On a control plane, the static pods are
/// upgraded before the kubelet. The node is drained before its kubelet changes. The last step
/// proves that the protected paths are unchanged.
///
/// `replacement` is the command that replaces the whole operating system. If it is set, this
/// command installs the new kubelet, and the step `install-kubelet` is left out.
pub fn under_lease(
    role: Role,
    version: KubernetesVersion,
    policy: &Policy,
    replacement: Option<&[String]>,
) -> Vec<Step> {
    let ignore_preflight_errors = policy.ignore_preflight_errors.clone();
    let mut steps = back_up(role, policy);
    steps.push(Step::InstallKubeadm { version });
    steps.push(match role {
        Role::FirstControlPlane => Step::KubeadmUpgradeApply { version, ignore_preflight_errors },
        Role::ControlPlane | Role::Worker => {
            Step::KubeadmUpgradeNode { version, ignore_preflight_errors, role }
        }
    });
    if role.is_control_plane() {
        steps.push(Step::VerifyControlPlane { version });
    }
    steps.push(drain(policy));
    // The new kubelet may need the new runtime.
    steps.extend(change_system(version, policy));
    steps.extend([
        replacement.map_or(Step::InstallKubelet { version }, |command| Step::Redeploy {
            version,
            command: command.to_vec(),
            allow_api_outage: policy.accepts(API_OUTAGE),
        }),
        Step::RestartKubelet { version },
        Step::VerifyNode { version },
    ]);
    if let Some(reboot) = reboot(policy) {
        steps.extend([reboot, Step::VerifyKubelet { version }]);
    }
    steps.extend([Step::RestoreSchedulability {}, Step::VerifyProtectedPaths {}]);
    steps
}

/// The steps that maintain a node whose kubelet has `version`. New certificates need no drain. They
/// come after the reboot, which would cut the connections that take their detour through this node.
pub fn maintain(role: Role, version: KubernetesVersion, policy: &Policy) -> Vec<Step> {
    let mut steps = back_up(role, policy);
    steps.extend(policy.changes_systems().then(|| drain(policy)));
    steps.extend(change_system(version, policy).chain(reboot(policy)));
    if policy.renews_certificates() && role.is_control_plane() {
        steps.push(Step::RenewCertificates { allow_api_outage: policy.accepts(API_OUTAGE) });
    }
    steps.extend([
        Step::VerifyKubelet { version },
        Step::RestoreSchedulability {},
        Step::VerifyProtectedPaths {},
    ]);
    steps
}

/// The step that prepares a new container runtime, if the policy asks for one.
pub fn prepare_system(version: KubernetesVersion, policy: &Policy) -> Option<Step> {
    (policy.runtime != WantedRuntime::Present)
        .then(|| Step::FetchRuntime { runtime: policy.runtime.clone(), version })
}

/// The runtime comes first, so that its failure leaves a node that can be rolled back completely.
fn change_system(version: KubernetesVersion, policy: &Policy) -> impl Iterator<Item = Step> {
    let runtime = (policy.runtime != WantedRuntime::Present)
        .then(|| Step::UpgradeRuntime { runtime: policy.runtime.clone(), version });
    runtime.into_iter().chain(policy.system_updates.then_some(Step::UpdateSystem {}))
}

pub(crate) fn reboot(policy: &Policy) -> Option<Step> {
    (policy.reboot != RebootPolicy::Never).then(|| Step::Reboot {
        only_if_needed: policy.reboot == RebootPolicy::IfNeeded,
        allow_api_outage: policy.accepts(API_OUTAGE),
    })
}

/// The steps before the first change of a node that stays in the cluster.
pub(super) fn back_up(role: Role, policy: &Policy) -> Vec<Step> {
    let mut steps = Vec::new();
    if role.is_control_plane() {
        steps.push(Step::EtcdQuorumGate { allow_api_outage: policy.accepts(API_OUTAGE) });
        steps.push(Step::EtcdSnapshot {});
    }
    steps.extend([Step::BackUpNode { role }, Step::SealProtectedPaths {}]);
    steps
}

pub(super) fn drain(policy: &Policy) -> Step {
    Step::Drain {
        timeout_seconds: policy.drain_timeout_seconds,
        delete_unmanaged_pods: policy.delete_unmanaged_pods,
        delete_empty_dir_data: policy.delete_empty_dir_data,
        allow_only_schedulable_node: policy.accepts(DRAIN_ONLY_NODE),
        on_blocked: OnBlocked::default(),
    }
}

/// The steps that prepare a control plane for an etcd-only upgrade. They run before the node gets
/// its lease.
pub fn prepare_etcd(role: Role, version: KubernetesVersion, release: EtcdRelease) -> Vec<Step> {
    vec![Step::PullEtcdImage { version, release }, Step::MeasureSpace { role }]
}

/// The steps that upgrade only a control plane's etcd. Packages, the kubelet and pods stay as they
/// are.
pub fn upgrade_etcd(
    role: Role,
    version: KubernetesVersion,
    release: EtcdRelease,
    policy: &Policy,
) -> Vec<Step> {
    let mut steps = back_up(role, policy);
    steps.extend([
        Step::UpgradeEtcd { version, release },
        Step::VerifyControlPlane { version },
        Step::VerifyProtectedPaths {},
    ]);
    steps
}

/// The steps that prepare a machine before it gets the lease to join the cluster. They pull no
/// images, because the machine does not know yet which images it needs. kubeadm pulls them during
/// the join.
pub fn prepare_to_join(version: KubernetesVersion) -> Vec<Step> {
    vec![Step::RefreshPackages {}, Step::FetchPackages { version }, Step::MeasureSpace { role: Role::Worker }]
}

/// The steps that add a machine to the cluster: install the packages for the cluster's version, run
/// `kubeadm join`, and verify the node.
pub fn join(role: Role, version: KubernetesVersion, policy: &Policy) -> Vec<Step> {
    let ignore_preflight_errors = policy.ignore_preflight_errors.clone();
    let mut steps = vec![
        // The machine is not a control plane yet, even if it will join as one. So back it up as a
        // worker.
        Step::BackUpNode { role: Role::Worker },
        Step::InstallKubeadm { version },
        Step::InstallKubelet { version },
        Step::KubeadmJoin { version, role, ignore_preflight_errors },
    ];
    if role.is_control_plane() {
        steps.push(Step::VerifyControlPlane { version });
    }
    steps.push(Step::VerifyNode { version });
    steps
}

/// Returns the steps for a node that leaves the cluster: the node is backed up, drained and reset.
/// A control plane first checks that etcd keeps its quorum, and takes a snapshot of etcd.
pub fn leave(role: Role, policy: &Policy) -> Vec<Step> {
    let mut steps = Vec::new();
    if role.is_control_plane() {
        steps.push(Step::EtcdQuorumGate { allow_api_outage: policy.accepts(API_OUTAGE) });
        steps.push(Step::EtcdSnapshot {});
    }
    steps.extend([Step::BackUpNode { role }, drain(policy), Step::KubeadmReset { role }]);
    steps
}

/// The steps that remove a newly joined machine from the cluster during a rollback. These steps
/// make no backup, for two reasons: the machine was backed up before it joined, and no old node has
/// left the cluster yet.
pub fn roll_back_join(role: Role, policy: &Policy) -> Vec<Step> {
    vec![drain(policy), Step::KubeadmReset { role }]
}

/// The steps that move a worker's pods to other nodes. The worker stays in the cluster, cordoned.
pub fn drain_worker(policy: &Policy) -> Vec<Step> {
    vec![Step::BackUpNode { role: Role::Worker }, drain(policy)]
}

/// The steps that run before new machines join the cluster: a snapshot of etcd and a backup of one
/// control plane.
pub fn keep_a_snapshot() -> Vec<Step> {
    vec![Step::EtcdSnapshot {}, Step::BackUpNode { role: Role::ControlPlane }]
}

/// Returns the steps that delete the Node objects of `leavers`, the machines that have left the
/// cluster. One of the remaining control planes runs these steps.
///
/// A control plane always leaves alone, and the steps also remove its etcd member. Normally it
/// takes a snapshot of etcd before it leaves. If it cannot, for example because it is dead,
/// `answered` is false and these steps start with the snapshot instead.
pub fn end_memberships(leavers: &[NodeName], role: Role, answered: bool) -> Vec<Step> {
    let Some((node, also)) = leavers.split_first() else { return Vec::new() };
    let mut steps = Vec::new();
    if role.is_control_plane() {
        if !answered {
            steps.extend([Step::EtcdSnapshot {}, Step::BackUpNode { role }]);
        }
        steps.push(Step::RemoveEtcdMember { node: node.clone() });
    }
    steps.push(Step::DeleteNode { node: node.clone(), also: also.to_vec() });
    steps
}
