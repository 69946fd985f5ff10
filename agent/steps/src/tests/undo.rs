//! Tests the steps of an undo, from 1.34 back to 1.33. That undo has all of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use liftlock_agent_node::yaml;
use liftlock_model::sequence::UndoSequence;
use liftlock_model::{Fault, Meanwhile, Shape, Twin, Watch, World};
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::plan::{Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;
use liftlock_testing::sample::Sample;
use serde_json::Value;

use super::every_step::{continue_after_faults, run_twice, run_without_lease, sample, undo_after_faults};
use super::harness::{End, FROM, Leased, TO, steps_of};

const OLD: KubernetesVersion = KubernetesVersion::new(1, 33, 4);
const NEW: KubernetesVersion = KubernetesVersion::new(1, 34, 3);
const NODES: [(&str, Role); 5] = [
    ("cp1", Role::FirstControlPlane),
    ("cp2", Role::ControlPlane),
    ("cp3", Role::ControlPlane),
    ("w1", Role::Worker),
    ("w2", Role::Worker),
];

/// Upgrades a cluster and undoes this. Returns it, and each lease of the undo as it was at its start.
fn undone() -> (Twin, Vec<(String, Leased)>) {
    let twin = Twin::new(Shape { control_planes: 3, workers: 2, version: OLD, offered: NEW });
    for (node, role) in NODES {
        Leased { steps: steps_of(role, NEW), ..Leased::new(&twin, node, role) }.carry_all();
    }
    let sequence = UndoSequence { from: NEW, to: OLD, policy: &Policy::default() };
    let mut starts = Vec::new();
    let mut carry = |stage: &str, plan, (node, role), steps| {
        let mut leased = Leased { plan, steps, ..Leased::new(&twin, node, role) };
        starts.push((format!("{stage} of {node}"), leased.fork()));
        leased.carry_all();
    };
    for node in NODES.into_iter().rev() {
        carry("kubelet", "p-000000000001", node, sequence.kubelet(node.1, true));
    }
    for (position, node) in NODES.into_iter().take(3).enumerate() {
        carry("control plane", "p-000000000002", node, sequence.control_plane(node.1, position, 3));
    }
    for node in NODES.into_iter().take(3) {
        carry("etcd", "p-000000000003", node, sequence.etcd(node.1, EtcdRelease::new(3, 5, 32)));
    }
    starts.retain(|(_, leased)| !["cp2", "w2"].contains(&leased.node));
    (twin, starts)
}

#[test]
fn undo_takes_every_program_back_and_the_api_server_after_its_clients() {
    let (twin, _) = undone();
    let world = twin.world();
    assert_eq!(world.cluster.version, OLD);
    for (name, node) in &world.cluster.nodes {
        let machine = world.machine(name).unwrap();
        assert!(node.kubelet_version == OLD && !node.unschedulable && node.cri_socket.is_some(), "{node:?}");
        assert!(
            machine.packages.values().all(|package| package.held && package.version.starts_with("1.33.4"))
        );
        for (name, container) in &machine.containers {
            assert!(
                container.image.ends_with(if name == "etcd" { ":3.5.32-0" } else { ":v1.33.4" }),
                "{}",
                container.image
            );
        }
    }
    let changes: Vec<&str> = world.changes("cp1").collect();
    let order =
        ["replace DaemonSet", "manifests/kube-scheduler.yaml", "upgrade apply v1.33.4", "etcd's downgrade"];
    let mut rest = changes.iter();
    assert!(order.iter().all(|part| rest.any(|change| change.contains(part))), "{changes:#?}");
}

#[test]
fn etcd_gets_another_leader_only_where_its_member_can_restart() {
    let stays =
        undone().1.into_iter().filter(|(_, leased)| leased.node == "cp1").map(|(kind, mut leased)| {
            leased.twin.world().cluster.etcd_leader = 1;
            leased.carry_all();
            format!("{kind}: {}", leased.twin.world().cluster.etcd_leader == 1)
        });
    assert_eq!(
        stays.collect::<Vec<_>>(),
        ["kubelet of cp1: false", "control plane of cp1: true", "etcd of cp1: false"]
    );
}

#[test]
fn undo_completes_after_a_fault_at_any_point() {
    for (kind, leased) in undone().1 {
        assert!(continue_after_faults(&kind, &leased, sample()) > sample().share_of(50), "{kind}");
    }
}

#[test]
fn downgrade_of_etcd_completes_after_a_fault_at_each_of_its_points() {
    for (kind, mut leased) in undone().1.into_iter().filter(|(kind, _)| kind.starts_with("etcd")) {
        leased.carry_until("downgrade-etcd");
        leased.steps.drain(..leased.position("downgrade-etcd"));
        assert!(continue_after_faults(&kind, &leased, Sample::one_in(1)) >= 12, "{kind}");
    }
}

#[test]
fn interrupted_undo_can_be_rolled_back() {
    for (kind, leased) in undone().1 {
        // No rollback removes the annotation with the socket, so the Node has it from the start.
        if let Some(step) = leased.steps.iter().find(|step| step.name() == "restore-cri-socket").cloned() {
            let mut ahead = leased.fork();
            ahead.carry_until(step.name());
            ahead.carry(&step);
            let socket = ahead.twin.world().cluster.nodes[leased.node].cri_socket.clone();

            leased.twin.world().cluster.nodes.get_mut(leased.node).unwrap().cri_socket = socket;
        }
        undo_after_faults(&kind, &leased);
    }
}

#[test]
fn steps_of_an_undo_can_run_twice_and_need_their_lease() {
    for (kind, leased) in undone().1 {
        run_twice(&kind, leased.fork());
        run_without_lease(&kind, &leased);
    }
}

fn downgrade_of(node: &str) -> Leased {
    undone().1.into_iter().find(|(stage, _)| *stage == format!("control plane of {node}")).unwrap().1
}

#[test]
fn api_server_does_not_go_back_below_a_worker_that_was_upgraded_meanwhile() {
    let mut leased = downgrade_of("cp1");
    leased.carry_until("kubeadm-downgrade");
    leased.twin.world().cluster.nodes.get_mut("w1").unwrap().kubelet_version = NEW;
    assert!(leased.fail("kubeadm-downgrade").contains("the kubelet of w1"));
}

#[test]
fn rollback_never_gives_a_controller_a_newer_minor_than_its_api_server() {
    struct Skew(KubernetesVersion);
    impl Watch for Skew {
        fn before(&self, world: &World, node: &str, change: &str) -> Option<Fault> {
            let machine = world.machine(node)?;
            let is_new =
                |name| Some(String::from_utf8_lossy(machine.manifest(name)?).contains(&self.0.to_string()));
            let runs_new =
                |name: &str| machine.containers.get(name).map(|it| it.image.ends_with(&self.0.to_string()));
            let [server, scheduler] =
                ["kube-apiserver", "kube-scheduler"].map(|name| [is_new(name), runs_new(name)]);
            assert!(!(server.contains(&Some(false)) && scheduler.contains(&Some(true))), "before {change}");
            None
        }
    }
    // The upgrade to `NEW` changes the minor of etcd, so it has no rollback.
    let twin = Twin::new(Shape { control_planes: 1, workers: 1, version: FROM, offered: TO });
    let upgrade = Leased::new(&twin, "cp1", Role::FirstControlPlane);
    for (mut leased, newer) in [(upgrade, TO), (downgrade_of("cp1"), NEW), (downgrade_of("cp3"), NEW)] {
        leased.carry_all();
        leased.twin.world().watch(Arc::new(Skew(newer)));
        assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
    }
}

/// Kills the agent at each change of `work` until kubeadm starts. An operator then edits the manifest of
/// `component`. After the rollback, it must be the manifest of `start` with this edit. Returns how many
/// different contents the operator has found.
fn edit_after_each_kill(
    start: &Leased,
    step: &str,
    component: &str,
    work: fn(&mut Leased, &Step) -> End,
) -> usize {
    const SPEC: [&str; 2] = ["\nspec:\n", "\nspec:\n  terminationGracePeriodSeconds: 47\n"];
    let path = format!("/etc/kubernetes/manifests/{component}.yaml");
    let parsed = |leased: &Leased| yaml::read::<Value>(&leased.read(&path).unwrap()).unwrap();
    let (expected, at, step) = (start.fork(), start.position(step), start.step(step));
    assert_eq!(expected.unwind_from(at), Ok(()));
    expected.edit_manifest(component, SPEC[0], SPEC[1]);
    let mut found = BTreeSet::new();
    for nth in 1.. {
        let mut leased = start.fork();
        leased.twin.inject(leased.node, nth, Fault::AgentDies);
        if work(&mut leased, &step) == End::Done || leased.twin.struck().unwrap().contains("kubeadm upgrade")
        {
            break;
        }
        found.insert(leased.read(&path));
        leased.edit_manifest(component, SPEC[0], SPEC[1]);
        leased.restart(Meanwhile::Ended);
        assert_eq!(leased.unwind_from(at), Ok(()));
        assert_eq!(parsed(&leased), parsed(&expected), "killed before {:?}", leased.twin.struck());
    }
    found.len()
}

#[test]
fn edit_after_a_kill_in_the_agents_own_write_outlives_the_rollback() {
    let starts = undone().1;
    for (stage, step, component) in [
        ("control plane of cp1", "kubeadm-downgrade", "kube-scheduler"),
        ("etcd of cp1", "downgrade-etcd", "etcd"),
    ] {
        let mut leased = starts.iter().find(|(other, _)| other == stage).unwrap().1.fork();
        leased.carry_until(step);
        assert_eq!(edit_after_each_kill(&leased, step, component, Leased::carry), 2, "{step}");
        assert_eq!(leased.carry(&leased.step(step)), End::Done);
        assert_eq!(
            edit_after_each_kill(&leased, step, component, |leased, step| leased.undo(step)),
            2,
            "{step}"
        );
    }
}
