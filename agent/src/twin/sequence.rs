//! The steps of a node's upgrade, for the agent's tests. The agent does not depend on the
//! coordinator, so this module repeats the coordinator's list. A test in `standin_is_true.rs`
//! compares the two lists.

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

/// The steps that a coordinator plans for this role.
pub fn steps_of(role: Role, version: KubernetesVersion) -> Vec<Step> {
    let ignore_preflight_errors = Vec::new();
    let control_plane = role.is_control_plane();
    let upgrade = if role == Role::FirstControlPlane {
        Step::KubeadmUpgradeApply { version, ignore_preflight_errors }
    } else {
        Step::KubeadmUpgradeNode { version, ignore_preflight_errors, role }
    };
    let mut steps = Vec::new();
    if control_plane {
        steps.extend([Step::EtcdQuorumGate { allow_api_outage: true }, Step::EtcdSnapshot {}]);
    }
    steps.extend([
        Step::BackUpNode { role },
        Step::SealProtectedPaths {},
        Step::InstallKubeadm { version },
        upgrade,
    ]);
    if control_plane {
        steps.push(Step::VerifyControlPlane { version });
    }
    steps.extend([
        drain_step(),
        Step::InstallKubelet { version },
        Step::RestartKubelet { version },
        Step::VerifyNode { version },
        Step::RestoreSchedulability {},
        Step::VerifyProtectedPaths {},
    ]);
    steps
}

/// A drain that fails if a disruption budget blocks it.
pub fn drain_step() -> Step {
    drain_with(OnBlocked::Pause)
}

/// Returns a drain step. `on_blocked` says what the step does if evictions are blocked.
pub fn drain_with(on_blocked: OnBlocked) -> Step {
    Step::Drain {
        timeout_seconds: 600,
        delete_unmanaged_pods: false,
        delete_empty_dir_data: false,
        allow_only_schedulable_node: true,
        on_blocked,
    }
}
