//! Tests of the forecast for plans that replace nodes, including properties that hold for every
//! cluster.

use std::collections::BTreeMap;

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::plan::{Policy, Role};
use liftlock_proto::step::Step;
use proptest::prelude::*;

use super::*;
use crate::fixtures::{name as node, plan, planned};
use crate::plan::forecast::simulation::Place;
use crate::plan::forecast::tests::{ENDLESS, TO, any_pods, budget, met, shop, workers};
use crate::plan::forecast::{
    Cause, FindingKind, Forbidden, Machine, PodGroup, Requests, Room, UnschedulableReason, forecast,
};
use crate::plan::sequence::{drain_worker, end_memberships, join, keep_a_snapshot, leave};

/// A plan with these nodes and their steps. The nodes get their leases in the order of `parts`.
fn with_parts(parts: &[(&str, Role, Vec<Step>)], policy: &Policy) -> Plan {
    let nodes = parts.iter().map(|(name, role, steps)| planned(name, *role, steps.clone())).collect();
    Plan { policy: policy.clone(), ..plan(nodes) }
}

fn names(nodes: &[&str]) -> Vec<NodeName> {
    nodes.iter().map(|name| node(name)).collect()
}

fn of(names: &[String]) -> Vec<&str> {
    names.iter().map(String::as_str).collect()
}

/// Returns a plan in which the machines in `joins` join the cluster, and then the workers in
/// `leaves` leave it. cp1 deletes the Node objects of these workers.
fn turn(joins: &[&str], leaves: &[&str], policy: &Policy) -> Plan {
    let joining = joins.iter().map(|name| (*name, Role::Worker, join(Role::Worker, TO, policy)));
    let leaving = leaves.iter().map(|name| (*name, Role::Worker, leave(Role::Worker, policy)));
    let end = ("cp1", Role::ControlPlane, end_memberships(&names(leaves), Role::Worker, true));
    with_parts(&joining.chain(leaving).chain([end]).collect::<Vec<_>>(), policy)
}

/// Returns a blue-green upgrade path. The machines in `joins` join the cluster, and the workers in
/// `old` are drained. Then the old workers leave the cluster.
fn blue_green(joins: &[&str], old: &[&str], policy: &Policy) -> Path {
    let snapshot = ("cp1", Role::ControlPlane, keep_a_snapshot());
    let joining = joins.iter().map(|name| (*name, Role::Worker, join(Role::Worker, TO, policy)));
    let emptied = old.iter().map(|name| (*name, Role::Worker, drain_worker(policy)));
    let first = with_parts(&[snapshot].into_iter().chain(joining).chain(emptied).collect::<Vec<_>>(), policy);
    Path { first, onward: vec![turn(&[], old, policy)] }
}

fn surge(turns: &[(&[&str], &[&str])]) -> Path {
    let mut plans = turns.iter().map(|(joins, leaves)| turn(joins, leaves, &Policy::default()));
    Path { first: plans.next().unwrap(), onward: plans.collect() }
}

const GIB: u64 = 1 << 30;

fn machine(cpus: u64) -> Machine {
    Machine { cpus, memory_bytes: 8 * GIB, architecture: "amd64".to_owned() }
}

/// A cluster that has `count` workers and runs `pods`. The workers are named w1, w2, … and have
/// unlimited room for pods. `machines` lists the name and the number of CPUs of each machine.
fn cluster(count: usize, machines: &[(&str, u64)], pods: Vec<PodGroup>) -> Workloads {
    let machines = machines.iter().map(|(name, cpus)| (node(name), machine(*cpus))).collect();
    Workloads { nodes: workers(count), pods, machines, ..Workloads::default() }
}

/// Returns the location of each pod after the whole upgrade: a node name, `Pending` or `Gone`.
fn places(path: &Path, workloads: &Workloads) -> Vec<String> {
    let mut simulation = Simulation::of(workloads);
    for (number, plan) in path.plans().enumerate() {
        replaced(&mut simulation, path, number, plan, workloads);
    }
    let place = |place| match place {
        Place::On(name) => name.to_string(),
        other => format!("{other:?}"),
    };
    simulation.pods.iter().map(|pod| place(pod.place)).collect()
}

fn no_room(cpu_m: u64, lack: UnschedulableReason) -> FindingKind {
    FindingKind::NoRoom { cpu_m, memory_bytes: 0, lack, comes_back: false }
}

#[test]
fn forecast_moves_each_pod_only_once_and_only_to_a_newly_joined_machine() {
    let pods = PodGroup { cpu_m: 500, ..shop(&["w1", "w2", "w3"]) };
    let path = surge(&[(&["n1"], &["w1"]), (&["n2"], &["w2"]), (&["w1"], &["w3"])]);
    let workloads = cluster(3, &[("n1", 4), ("n2", 4), ("w1", 4)], vec![pods]);
    assert_eq!(met(&path, &workloads), []);
    // Each pod has moved to a newly joined machine. w1 counts as newly joined, because it left and
    // joined again. No pod has moved to an old worker that is removed later.
    assert_eq!(places(&path, &workloads), ["n1", "n2", "w1"]);
}

#[test]
fn daemon_sets_and_reserved_memory_reduce_the_capacity_of_a_new_machine() {
    let agents = Requests { cpu_m: 250, memory_bytes: GIB, pods: 3 };
    let more = Requests { cpu_m: 100, memory_bytes: 2 * GIB, pods: 2 };
    let goers = [Room { unmoved: agents, ..ENDLESS }, Room { unmoved: more, ..ENDLESS }];
    let room = machine(4).room(&node("n1"), Role::Worker, TO, goers.iter());
    assert_eq!((room.cpu_m, room.memory_bytes, room.pods), (3750, 6 * GIB - (100 << 20), 107));
    for label in ["kubernetes.io/arch=amd64", "kubernetes.io/hostname=n1"] {
        assert!(room.labels.contains(label), "{label}");
    }
    assert!(room.taints.is_empty() && room.schedulable);
    let tiny = Machine { memory_bytes: 1, ..machine(0) }.room(&node("n1"), Role::Worker, TO, goers.iter());
    assert_eq!((tiny.cpu_m, tiny.memory_bytes), (0, 0));
    let tainted = [Room { taints: [7].into(), ..ENDLESS }];
    let control_plane = machine(4).room(&node("n1"), Role::ControlPlane, TO, tainted.iter());
    assert_eq!(control_plane.taints, [7].into());
    let closed = machine(4).room(&node("n1"), Role::ControlPlane, TO, [ENDLESS].iter());
    assert!(!closed.taints.is_empty(), "kubeadm sets a taint even if the old control plane has none");
}

#[test]
fn forecast_reports_pods_that_do_not_fit_on_a_smaller_replacement_machine() {
    let pods = PodGroup { cpu_m: 1500, ..shop(&["w1", "w1", "w1"]) };
    let workloads = cluster(1, &[("n1", 4)], vec![pods]);
    let path = surge(&[(&["n1"], &["w1"])]);
    let lack = UnschedulableReason::Room { cpu_m: 1000, memory_bytes: 8 * GIB - (100 << 20) };
    assert_eq!(met(&path, &workloads), [(node("w1"), 1, no_room(1500, lack))]);
    let message = forecast(&path, &workloads).findings[0].to_string();
    assert!(
        message.contains("once w1 is drained") && message.contains("The plan removes the drained node"),
        "{message}"
    );
}

#[test]
fn forecast_assumes_that_a_new_node_has_no_custom_labels() {
    let asking = |label: &str| PodGroup { node_labels: vec![label.to_owned()], ..shop(&["w1", "w2"]) };
    let path = surge(&[(&["n1"], &["w1"]), (&["w1"], &["w2"])]);
    let met_by = |label: &str| {
        let mut workloads = cluster(2, &[("n1", 4), ("w1", 4)], vec![asking(label)]);
        for room in workloads.nodes.values_mut() {
            room.labels.insert(label.to_owned());
        }
        met(&path, &workloads)
    };
    assert_eq!(met_by("kubernetes.io/os=linux"), []);
    let down = FindingKind::Downtime(Cause::AllOnOneNode);
    let lacking = [(node("w2"), 2, no_room(0, UnschedulableReason::Node)), (node("w2"), 2, down)];
    assert_eq!(met_by("disk=ssd"), lacking, "w1 lost its label with its Node");
}

// Invariant: FORECAST-2
/// A pod is restricted to one node, and that node is removed. The pod stays pending until a node
/// with the same name joins.
#[test]
fn forecast_shows_a_pod_as_pending_if_its_only_eligible_node_is_removed() {
    let bound = PodGroup { only_on: Some([node("w1")].into()), ..shop(&["w1"]) };
    let other = PodGroup { workload: "Deployment default/cart".to_owned(), ..shop(&["w2", "w2"]) };
    let workloads = cluster(2, &[("n1", 4), ("w1", 4)], vec![bound, other]);
    let path = surge(&[(&["n1"], &["w1"]), (&["w1"], &["w2"])]);
    let met = met(&path, &workloads);
    assert_eq!(met[1], (node("w1"), 1, no_room(0, UnschedulableReason::Bound)));
    assert_eq!(places(&path, &workloads)[0], "w1");
    assert_eq!(places(&surge(&[(&["n1"], &["w1"])]), &workloads)[0], "Pending");
    let message = forecast(&path, &workloads).findings[1].to_string();
    assert!(message.contains("a local volume or a scheduling rule keeps the pods off"), "{message}");
}

#[test]
fn forecast_reports_both_a_blocking_disruption_budget_and_a_lack_of_capacity() {
    let pods = PodGroup { budgets: vec![0], cpu_m: 1500, ..shop(&["w1", "w2"]) };
    let mut workloads = cluster(2, &[("n1", 1), ("n2", 4)], vec![pods]);
    workloads.budgets = vec![budget(2, 2)];
    for room in workloads.nodes.values_mut() {
        room.cpu_m = 0;
    }
    let path = surge(&[(&["n1"], &["w1"]), (&["n2"], &["w2"])]);
    let blocked = |healthy| FindingKind::Blocked {
        on_blocked: OnBlocked::Pause,
        budgets: vec![crate::plan::forecast::Budget { healthy, ..budget(2, 2) }],
    };
    let met = met(&path, &workloads);
    assert_eq!(met[0], (node("w1"), 1, blocked(2)));
    assert!(
        matches!(
            met[1],
            (_, 1, FindingKind::NoRoom { lack: UnschedulableReason::Room { cpu_m: 1000, .. }, .. })
        ),
        "{met:?}"
    );
    assert_eq!(met[2], (node("w2"), 1, blocked(2)), "the pending pod found room on n2");
    assert_eq!(places(&path, &workloads), ["n2", "n2"]);
}

#[test]
fn blue_green_forecast_does_not_move_pods_to_drained_nodes() {
    let pods = PodGroup { cpu_m: 1500, ..shop(&["w1", "w2"]) };
    let workloads = cluster(2, &[("n1", 2)], vec![pods]);
    let path = blue_green(&["n1"], &["w1", "w2"], &Policy::default());
    let lack = UnschedulableReason::Room { cpu_m: 500, memory_bytes: 8 * GIB - (100 << 20) };
    assert_eq!(met(&path, &workloads), [(node("w2"), 1, no_room(1500, lack))]);
    assert_eq!(places(&path, &workloads), ["n1", "Pending"]);
}

#[test]
fn forecast_shows_that_an_unmanaged_pod_blocks_the_drain() {
    let lone = PodGroup { workload: "Pod default/debug".to_owned(), controlled: false, ..shop(&["w1"]) };
    let workloads = cluster(1, &[("n1", 4)], vec![lone]);
    let path = surge(&[(&["n1"], &["w1"])]);
    assert_eq!(met(&path, &workloads), [(node("w1"), 1, FindingKind::Refused(Forbidden::Unmanaged))]);
    assert_eq!(places(&path, &workloads), ["Gone"]);
}

#[test]
fn forecast_warns_if_the_pods_of_a_deleted_node_do_not_fit_on_the_other_nodes() {
    let pods = PodGroup { budgets: vec![0], cpu_m: 1500, ..shop(&["w1", "w1"]) };
    let mut workloads = cluster(1, &[("n1", 2)], vec![pods]);
    workloads.budgets = vec![budget(2, 2)];
    let policy = Policy::default();
    let joins = ("n1", Role::Worker, join(Role::Worker, TO, &policy));
    let ends = ("cp1", Role::ControlPlane, end_memberships(&names(&["w1"]), Role::Worker, false));
    let path = Path { first: with_parts(&[joins, ends], &policy), onward: Vec::new() };
    let lack = UnschedulableReason::Room { cpu_m: 500, memory_bytes: 8 * GIB - (100 << 20) };
    assert_eq!(met(&path, &workloads), [(node("w1"), 1, no_room(1500, lack))]);
}

#[test]
fn forecast_is_skipped_if_a_new_machine_has_unknown_resources() {
    let workloads = cluster(1, &[], vec![shop(&["w1"])]);
    let found = forecast(&surge(&[(&["n1"], &["w1"])]), &workloads);
    assert_eq!((found.findings, found.unmeasured), (Vec::new(), vec![node("n1")]));
}

proptest! {
    // Invariant: FORECAST-2
    #[test]
    fn simulated_replacement_loses_no_pod_and_overloads_no_node(
        (rooms, pods) in prop::collection::vec((0..9000_u64, 0..9000_u64, 0..9_u32), 1..6)
            .prop_flat_map(|rooms| { let nodes = rooms.len(); (Just(rooms), any_pods(nodes, 2)) }),
        counts in prop::collection::vec((0..5_u32, 0..5_u32), 2),
        cpus in prop::collection::vec(0..6_u64, 1..4), at_once in 1..4usize,
        bound in prop::collection::vec(any::<bool>(), 12), moves_all_first in any::<bool>(),
    ) {
        let old: Vec<String> = (1..=rooms.len()).map(|number| format!("w{number}")).collect();
        let new: Vec<String> = (1..=cpus.len()).map(|number| format!("n{number}")).collect();
        let room = |(name, (cpu_m, memory_bytes, pods)): (&String, _)| {
            (node(name), Room { cpu_m, memory_bytes, pods, schedulable: true, ..Room::default() })
        };
        let nodes: BTreeMap<NodeName, Room> = old.iter().zip(rooms).map(room).collect();
        let mut workloads = cluster(0, &[], pods);
        workloads.nodes = nodes;
        workloads.budgets = counts.into_iter().map(|(healthy, needed)| budget(healthy, needed)).collect();
        for (group, bound) in workloads.pods.iter_mut().zip(bound) {
            group.only_on = bound.then(|| group.on.iter().cloned().collect());
        }
        workloads.machines = new.iter().zip(cpus).map(|(name, cpus)| (node(name), machine(cpus))).collect();
        for name in &old {
            workloads.machines.insert(node(name), machine(2));
        }
        let mut waiting = new.clone();
        let path = if moves_all_first {
            blue_green(&of(&new), &of(&old), &Policy::default())
        } else {
            let mut plans = Vec::new();
            for leaves in old.chunks(at_once) {
                let joins: Vec<String> = waiting.drain(..leaves.len().min(waiting.len())).collect();
                plans.push(turn(&of(&joins), &of(leaves), &Policy::default()));
                waiting.extend(leaves.iter().cloned());
            }
            Path { first: plans.remove(0), onward: plans }
        };
        let mut simulation = Simulation::of(&workloads);
        let (all, before) = (simulation.pods.len(), simulation.scheduler.overcommitted());
        let mut reported_pods = 0;
        for (number, plan) in path.plans().enumerate() {
            for (_, (_, pods, what)) in replaced(&mut simulation, &path, number, plan, &workloads) {
                reported_pods += if matches!(what, FindingKind::NoRoom { .. }) { pods } else { 0 };
            }
            for pod in &simulation.pods {
                match pod.place {
                    Place::On(name) => prop_assert!(simulation.scheduler.nodes().contains(&name), "a pod is on {name}, which has left"),
                    Place::Pending => prop_assert!(reported_pods > 0),
                    Place::Gone => prop_assert!(!pod.demand.group.controlled),
                }
            }
            prop_assert!(simulation.scheduler.overcommitted() <= before);
        }
        prop_assert_eq!(simulation.pods.len(), all);
        let pending = simulation.pods.iter().filter(|pod| pod.place == Place::Pending).count();
        prop_assert!(pending <= usize::try_from(reported_pods).unwrap());
        for pod in &simulation.pods {
            if let (Place::On(name), Some(only_on)) = (pod.place, &pod.demand.group.only_on) {
                prop_assert!(only_on.contains(name), "a pod that is bound elsewhere is on {name}");
            }
        }
        let left: BTreeSet<NodeName> = simulation.scheduler.nodes().into_iter().cloned().collect();
        let stay: BTreeSet<NodeName> = if moves_all_first {
            names(&of(&new)).into_iter().collect()
        } else {
            path.plans().flat_map(|plan| &plan.nodes).filter(|one| one.part() == Part::Join).map(|one| one.name.clone()).collect()
        };
        prop_assert_eq!(left, stay);
    }
}
