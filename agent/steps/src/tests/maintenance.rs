//! Tests the steps for the runtime, updates, reboots and certificates.

use liftlock_agent_host::REBOOT_REQUIRED;
use liftlock_model::runtime_service::{Flaw, NEW_RUNTIME, OLD_RUNTIME};
use liftlock_model::sequence::{maintain, under_lease};
use liftlock_model::{Machine, RENEWED, Twin};
use liftlock_proto::maintenance::{Maintenance, RebootPolicy};
use liftlock_proto::plan::{PlanKind, Policy, Role};
use liftlock_proto::step::Step;
use liftlock_testing::sample::Sample;

use super::every_step::{
    FAULTS, continue_after_faults, interrupt_undo, run_without_lease, sample, struck_everywhere,
    undo_after_faults,
};
use super::harness::{End, FROM, Leased, TO, assert_contains_all, shape};

fn everything() -> Policy {
    Policy {
        runtime: "2.1".parse().unwrap(),
        system_updates: true,
        reboot: RebootPolicy::Always,
        kind: PlanKind::Maintenance(Maintenance { renew_certificates: true, ..Maintenance::default() }),
        accepted: vec!["api-outage".to_owned()],
        ..Policy::default()
    }
}

fn leased(control_planes: usize, node: &'static str, policy: &Policy) -> Leased {
    let (twin, role) = (
        Twin::new(shape(control_planes, 2)),
        if node == "w1" { Role::Worker } else { Role::FirstControlPlane },
    );
    twin.world().change("cp1", Machine::add_ca_keys);
    Leased { steps: maintain(role, FROM, policy), ..Leased::new(&twin, node, role) }
}

fn kinds(policy: &Policy) -> [(&'static str, Leased); 3] {
    [
        ("one of three", leased(3, "cp1", policy)),
        ("the only control plane", leased(1, "cp1", policy)),
        ("a worker", leased(1, "w1", policy)),
    ]
}

/// The lease right before a step, with only that step left.
fn only(mut leased: Leased, step: &str) -> Leased {
    leased.carry_until(step);
    Leased { steps: vec![leased.step(step)], ..leased }
}

fn runtime(leased: &Leased) -> String {
    leased.meddle(|machine| machine.runtime.running.clone())
}

#[test]
fn control_plane_gets_everything_once_also_if_it_is_retried() {
    let mut leased = leased(3, "cp1", &everything());
    leased.carry_all();
    leased.carry_all();
    assert_eq!(runtime(&leased), NEW_RUNTIME);
    for change in ["install the runtime", "update the system", "child: reboot", "certs renew"] {
        assert_eq!(leased.count(change), 1, "{change}");
    }
    for server in ["etcd", "kube-apiserver"] {
        assert_eq!(
            leased.meddle(|machine| machine.containers[server].certificate.clone()),
            RENEWED.as_bytes()
        );
    }
}

#[test]
fn each_step_completes_after_a_fault_at_each_of_its_points() {
    for (kind, leased) in kinds(&everything()) {
        let new = ["upgrade-runtime", "update-system", "reboot", "renew-certificates"];
        for step in leased.steps.iter().map(Step::name).filter(|name| new.contains(name)) {
            assert!(
                continue_after_faults(kind, &only(leased.fork(), step), Sample::one_in(1)) >= 12,
                "{kind}: {step}"
            );
        }
        run_without_lease(kind, &leased);
    }
}

#[test]
fn upgrade_with_maintenance_completes_after_a_fault() {
    let policy = Policy { kind: PlanKind::Upgrade, ..everything() };
    let leased = Leased {
        steps: under_lease(Role::FirstControlPlane, TO, &policy, None),
        ..leased(3, "cp1", &policy)
    };
    assert!(continue_after_faults("cp1", &leased, sample()) > sample().share_of(100));
}

#[test]
fn all_but_updates_can_be_rolled_back() {
    for (kind, leased) in kinds(&Policy { system_updates: false, ..everything() }) {
        undo_after_faults(kind, &leased);
        interrupt_undo(kind, &leased);
    }
    let mut updated = leased(1, "w1", &everything());
    updated.carry_all();
    assert_eq!(updated.unwind_from(updated.steps.len() - 1), Ok(()));
    updated.reported("the updates of w1's system stay");
}

// Invariant: MAINT-1
#[test]
fn runtime_that_does_not_work_goes_back_also_after_a_crash_at_each_point() {
    for (flaw, cause) in [(Flaw::NoCri, "unknown service"), (Flaw::NoPods, "cannot start a pod")] {
        let mut leased = only(leased(3, "cp1", &everything()), "upgrade-runtime");
        leased.meddle(|machine| machine.runtime.flaw = Some(flaw));
        for (fault, meanwhile) in &FAULTS[1..] {
            let strikes = (1..).take_while(|nth| {
                let mut struck = leased.fork();
                struck.twin.inject("cp1", *nth, *fault);
                if struck.carry_from(0) == Err((0, End::Died)) {
                    struck.restart(*meanwhile);
                    assert_contains_all(
                        &struck.fail("upgrade-runtime"),
                        &["containerd 1.7.24 runs again", cause],
                    );
                }
                assert_eq!(runtime(&struck), OLD_RUNTIME, "{fault:?} at {nth}");
                struck.twin.struck().is_some()
            });
            assert!(strikes.count() >= 12);
        }
        leased.fail("upgrade-runtime");
        leased.meddle(|machine| machine.runtime.flaw = None);
        leased.carry_all();
        assert_eq!(runtime(&leased), NEW_RUNTIME);
    }
}

#[test]
fn runtime_that_no_repository_has_fails_before_the_lease() {
    let fetch = Step::FetchRuntime { runtime: "2.3".parse().unwrap(), version: FROM };
    let why = leased(1, "w1", &everything()).prepare(&fetch).unwrap_err().to_string();
    assert_contains_all(&why, &["do not offer containerd 2.3", NEW_RUNTIME]);
}

#[test]
fn repository_of_cri_o_follows_the_kubelet_and_returns_in_a_rollback() {
    const LIST: &str = "/etc/apt/sources.list.d/both.list";
    let list = |minor| {
        format!(
            "deb https://a.example/core:/stable:/v1.29/deb/ /\ndeb https://a.example/isv:/cri-o:/stable:/v1.{minor}/deb/ /\n"
        )
    };
    let mut leased = only(
        leased(1, "w1", &Policy { runtime: "latest".parse().unwrap(), ..everything() }),
        "upgrade-runtime",
    );
    leased.meddle(|machine| {
        machine.runtime.name = "cri-o";
        machine.disk.put(LIST, list(29), 0o644);
    });
    struck_everywhere(&leased, &FAULTS[1..], Sample::one_in(1), |struck, _, fault| {
        assert_eq!((struck.unwind_from(0), struck.read(LIST)), (Ok(()), Some(list(29))), "{fault}");
    });
    leased.carry_all();
    assert_eq!((leased.read(LIST), leased.count("restart crio.service")), (Some(list(30)), 1));
}

#[test]
fn reboot_is_needed_if_the_system_asks_or_has_a_new_kernel() {
    for (asks, system_updates, reboots) in [(false, false, 0), (true, false, 1), (false, true, 1)] {
        let mut leased =
            leased(1, "w1", &Policy { system_updates, reboot: RebootPolicy::IfNeeded, ..everything() });
        if asks {
            leased.meddle(|machine| machine.disk.put(REBOOT_REQUIRED, "", 0o644));
        }
        leased.carry_all();
        assert_eq!(leased.count("child: reboot"), reboots);
    }
}

// Invariant: MAINT-2
#[test]
fn etcd_keeps_running_if_another_member_has_failed_during_the_lease() {
    for step in ["reboot", "renew-certificates"] {
        let mut leased = only(leased(3, "cp1", &everything()), step);
        let stops = leased.count("stop the container");
        leased.twin.world().strike("cp2", liftlock_model::Fault::PowerFails);
        leased.twin.world().change("cp2", |machine| machine.stuck.insert("etcd".to_owned()));
        leased.twin.restart("cp2", liftlock_model::Meanwhile::Ended);
        assert_contains_all(&leased.fail(step), &["cp2", "not healthy"]);
        assert_eq!(leased.count("stop the container"), stops);
    }
}

#[test]
fn certificates_of_an_external_ca_are_named() {
    let mut leased = only(leased(3, "cp1", &everything()), "renew-certificates");
    leased.meddle(|machine| machine.disk.remove("/etc/kubernetes/pki/ca.key".into()));
    let mut partly = leased.fork();
    partly.carry_all();
    partly.reported("has not renewed /etc/kubernetes/pki/apiserver.crt (no /etc/kubernetes/pki/ca.key)");
    leased.meddle(|machine| machine.disk.remove("/etc/kubernetes/pki/etcd/ca.key".into()));
    assert_contains_all(&leased.fail("renew-certificates"), &["has not renewed", "etcd/server.crt"]);
}

#[test]
fn rollback_of_the_runtime_first_moves_the_pods_that_lose_nothing() {
    let mut leased = leased(1, "w1", &everything());
    leased.carry_all();
    leased.twin.world().cluster.add_pod("shop", "w1", |_| {});
    leased.twin.world().cluster.add_pod("cache", "w1", |pod| pod.empty_dir = true);
    assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
    let world = leased.twin.world();
    let node_of = |app| world.cluster.pods.values().find(|pod| pod.app == app).unwrap().node.as_deref();
    assert_eq!(["shop", "cache"].map(node_of), [Some("w2"), Some("w1")]);
}
