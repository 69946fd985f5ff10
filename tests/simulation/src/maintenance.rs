//! The steps, the policy and the result of a simulated maintenance.

use liftlock_model::runtime_service::NEW_RUNTIME;
use liftlock_model::{Machine, NEW_KERNEL, RENEWED};
use liftlock_proto::maintenance::{Maintenance, RebootPolicy, WantedRuntime};
use liftlock_proto::plan::{PlanKind, Policy};

/// The steps that only maintenance has.
pub const STEPS: [&str; 4] = ["upgrade-runtime", "update-system", "reboot", "renew-certificates"];

/// Adds all of [`STEPS`] to a policy.
pub(super) fn policy(policy: Policy) -> Policy {
    let kind = PlanKind::Maintenance(Maintenance { renew_certificates: true, ..Maintenance::default() });
    Policy {
        runtime: WantedRuntime::Latest,
        system_updates: true,
        reboot: RebootPolicy::IfNeeded,
        kind,
        ..policy
    }
}

/// What a machine lacks, although its maintenance is done.
pub(super) fn lacks(machine: &Machine) -> impl Iterator<Item = String> {
    let results = [
        (machine.runtime.running == NEW_RUNTIME, "the new runtime"),
        (machine.disk.exists(NEW_KERNEL.into()), "its updates"),
        (!machine.disk.exists("/run/reboot-required".into()), "its reboot"),
        (machine.containers.values().all(|one| one.certificate == RENEWED.as_bytes()), "new certificates"),
    ];
    results.into_iter().filter(|(has, _)| !has).map(|(_, what)| format!("it lacks {what}"))
}
