//! Tests of each kind of finding, and of properties that hold for every cluster.

use liftlock_proto::plan::{Plan, PlanKind, Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::workers;
use proptest::prelude::*;

use super::simulation::{Place, Simulation};
use super::*;
use crate::fixtures::{self, name as node, planned, pool};

pub(super) const TO: KubernetesVersion = KubernetesVersion::new(1, 31, 2);

pub(super) const ENDLESS: Room = Room {
    cpu_m: u64::MAX,
    memory_bytes: u64::MAX,
    pods: u32::MAX,
    schedulable: true,
    labels: BTreeSet::new(),
    taints: BTreeSet::new(),
    unmoved: Requests { cpu_m: 0, memory_bytes: 0, pods: 0 },
};

pub(super) fn plan(nodes: &[&str], to_version: KubernetesVersion, policy: &Policy) -> Plan {
    let role = |name: &str| if name.starts_with("cp") { Role::FirstControlPlane } else { Role::Worker };
    let nodes = nodes.iter().map(|name| planned(name, role(name), steps(OnBlocked::Pause))).collect();
    Plan { to_version, policy: policy.clone(), ..fixtures::plan(nodes) }
}

fn path(nodes: &[&str]) -> Path {
    Path { first: plan(nodes, TO, &Policy::default()), onward: Vec::new() }
}

pub(super) fn shop(on: &[&str]) -> PodGroup {
    PodGroup {
        on: on.iter().map(|name| node(name)).collect(),
        workload: "Deployment default/shop".to_owned(),
        controlled: true,
        ready: true,
        ..PodGroup::default()
    }
}

pub(super) fn budget(healthy: u32, needed: u32) -> Budget {
    Budget {
        name: "default/shop".to_owned(),
        rule: format!("minAvailable: {needed}"),
        allowed: healthy.saturating_sub(needed),
        healthy,
        needed,
        unhealthy_may_go: false,
        lifted_on_cordon: false,
    }
}

/// Returns `count` nodes, named w1, w2, …, each with unlimited capacity for pods.
pub(super) fn workers(count: usize) -> BTreeMap<NodeName, Room> {
    (1..=count).map(|number| (node(&format!("w{number}")), ENDLESS)).collect()
}

fn no_room(cpu_m: u64, lack: UnschedulableReason) -> FindingKind {
    FindingKind::NoRoom { cpu_m, memory_bytes: 0, lack, comes_back: true }
}

fn on_two_workers(budgets: Vec<Budget>, pods: Vec<PodGroup>) -> Workloads {
    Workloads { nodes: workers(2), budgets, pods, ..Workloads::default() }
}

pub(super) fn met(path: &Path, workloads: &Workloads) -> Vec<(NodeName, u32, FindingKind)> {
    let found = forecast(path, workloads).findings;
    found.into_iter().map(|finding| (finding.node, finding.pods, finding.what)).collect()
}

/// Returns the forecast's findings for an upgrade of w1 and then w2.
fn findings(workloads: &Workloads) -> Vec<(NodeName, u32, FindingKind)> {
    met(&path(&["w1", "w2"]), workloads)
}

#[test]
fn disruption_budget_that_allows_no_evictions_blocks_every_drain() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w1", "w2"]) };
    let workloads = on_two_workers(vec![budget(2, 2)], vec![pods]);
    let blocked = FindingKind::Blocked { on_blocked: OnBlocked::Pause, budgets: vec![budget(2, 2)] };
    assert_eq!(findings(&workloads), [(node("w1"), 1, blocked.clone()), (node("w2"), 1, blocked)]);
    let message = forecast(&path(&["w2"]), &workloads).findings[0].to_string();
    for part in ["drain of w2", "default/shop", "minAvailable: 2", "and has 2", "allows 0 evictions"] {
        assert!(message.contains(part), "{part}: {message}");
    }
}

#[test]
fn node_that_an_undo_mends_first_takes_the_pods_of_later_drains() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w1", "w1"]) };
    let mut workloads = on_two_workers(vec![budget(2, 1)], vec![pods]);
    workloads.nodes.get_mut(&node("w2")).unwrap().schedulable = false;
    let mut path = path(&["w2", "w1"]);
    path.first.nodes[0].steps = vec![Step::InstallKubelet { version: TO }];
    assert!(forecast(&path, &workloads).findings.iter().any(|finding| finding.what.halts()));
    path.first.policy.kind = PlanKind::Undo { from: TO };
    assert_eq!(met(&path, &workloads), []);
}

/// The steps that make the forecast drain a node and open it again.
fn steps(on_blocked: OnBlocked) -> Vec<Step> {
    let drain = Step::Drain {
        timeout_seconds: 600,
        delete_unmanaged_pods: false,
        delete_empty_dir_data: false,
        allow_only_schedulable_node: false,
        on_blocked,
    };
    vec![drain, Step::InstallKubeadm { version: TO }]
}

/// Gives the drain of w1, the first node in `path`, the setting `on_blocked`.
fn with_drain_step(mut path: Path, on_blocked: OnBlocked) -> Path {
    path.first.nodes[0].steps = steps(on_blocked);
    path
}

#[test]
fn node_without_a_drain_has_no_findings() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w1", "w2"]) };
    let mut path = path(&["w1"]);
    path.first.nodes[0].steps.clear();
    assert_eq!(met(&path, &on_two_workers(vec![budget(2, 2)], vec![pods])), []);
}

#[test]
fn budget_that_its_operator_lifts_on_a_cordon_blocks_no_drain() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w2", "w3"]) };
    let budgets = vec![Budget { lifted_on_cordon: true, ..budget(2, 2) }];
    let workloads = Workloads { nodes: workers(3), budgets, pods: vec![pods], ..Workloads::default() };
    assert_eq!(met(&path(&["w2"]), &workloads), []);
}

// Invariant: FORECAST-3
#[test]
fn plan_is_refused_if_a_drain_will_halt_unless_the_operator_accepts_this() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w1", "w2"]) };
    let found = forecast(&path(&["w1"]), &on_two_workers(vec![budget(2, 2)], vec![pods]));
    let [refusal] = found.refusals(&Policy::default()).try_into().unwrap();
    assert!(refusal.message.contains("--accept drain-will-halt"), "{refusal:?}");
    let accepting = Policy { accepted: ["drain-will-halt".to_owned()].into(), ..Policy::default() };
    assert_eq!(found.refusals(&accepting), []);

    let downtime = forecast(&path(&["w1"]), &on_two_workers(Vec::new(), vec![shop(&["w1"])]));
    assert_eq!((downtime.findings.len(), downtime.refusals(&Policy::default())), (1, Vec::new()));
}

#[test]
fn workload_is_crowded_if_its_replicas_share_a_node_and_another_node_suits_them() {
    let crowded = |pods| on_two_workers(Vec::new(), vec![pods]).crowded();
    assert!(crowded(shop(&["w1", "w1"])).unwrap().contains("Deployment default/shop on w1"));
    assert_eq!(crowded(shop(&["w1"])), None);
    assert_eq!(crowded(shop(&["w1", "w1", "w2"])), None);
    assert_eq!(crowded(PodGroup { only_on: Some([node("w1")].into()), ..shop(&["w1", "w1"]) }), None);
}

// Invariant: DRAIN-3
#[test]
fn forecast_shows_what_happens_after_a_blocked_drain() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w1", "w2"]) };
    let workloads = on_two_workers(vec![budget(2, 2)], vec![pods]);
    let met = |on_blocked| forecast(&with_drain_step(path(&["w1", "w2"]), on_blocked), &workloads).findings;
    let halts = |on_blocked| met(on_blocked).iter().map(|finding| finding.what.halts()).collect::<Vec<_>>();
    assert_eq!(halts(OnBlocked::Pause), [true, true]);
    assert_eq!(halts(OnBlocked::Skip), [false, true], "w2 has no setting of its own");
    assert_eq!(halts(OnBlocked::Force), [false, true], "the pod of w1 now runs on w2 and is protected there");
    assert_eq!(met(OnBlocked::Force)[1].pods, 2);
    for (on_blocked, part) in [
        (
            OnBlocked::Pause,
            "blocked by 1 pod of Deployment default/shop. Cause: the PodDisruptionBudget default/shop \
             (minAvailable: 2) allows 0 evictions. It requires 2 healthy pods and has 2. Hint: Before w1 is \
             drained, scale the workload up",
        ),
        (OnBlocked::Skip, "w1 will be rolled back and skipped (--on-blocked skip), because its drain"),
        (OnBlocked::Skip, "The rollout upgrades the other nodes, and then halts"),
        (OnBlocked::Force, "the drain of w1 will time out, and Liftlock will then delete 1 pod"),
    ] {
        let message = met(on_blocked)[0].to_string();
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn forcibly_deleted_pod_also_needs_room_on_another_node() {
    let pods = PodGroup { budgets: vec![0], cpu_m: 500, ..shop(&["w1"]) };
    let mut workloads = on_two_workers(vec![budget(1, 1)], vec![pods]);
    workloads.nodes.insert(node("w2"), Room { cpu_m: 400, ..ENDLESS });
    let lack = UnschedulableReason::Room { cpu_m: 400, memory_bytes: u64::MAX };
    let expected = [
        FindingKind::Blocked { on_blocked: OnBlocked::Force, budgets: vec![budget(1, 1)] },
        FindingKind::Downtime(Cause::OneReplica),
        no_room(500, lack),
    ];
    let path = with_drain_step(path(&["w1", "w2"]), OnBlocked::Force);
    assert_eq!(met(&path, &workloads), expected.map(|what| (node("w1"), 1, what)));
}

#[test]
fn disruption_budget_that_allows_one_eviction_lets_pods_move_one_by_one() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w1", "w1", "w1"]) };
    assert_eq!(findings(&on_two_workers(vec![budget(3, 2)], vec![pods])), []);
}

#[test]
fn disruption_budget_blocks_the_drain_if_an_evicted_pod_stays_pending() {
    let pods = PodGroup { budgets: vec![0], cpu_m: 500, ..shop(&["w1", "w1", "w1"]) };
    let mut workloads = on_two_workers(vec![budget(3, 2)], vec![pods]);
    workloads.nodes.insert(node("w2"), Room { cpu_m: 400, ..ENDLESS });
    let lack = UnschedulableReason::Room { cpu_m: 400, memory_bytes: u64::MAX };
    let stuck = Budget { allowed: 0, healthy: 2, ..budget(3, 2) };
    let expected = [
        (node("w1"), 1, no_room(500, lack)),
        (node("w1"), 2, FindingKind::Blocked { on_blocked: OnBlocked::Pause, budgets: vec![stuck] }),
    ];
    assert_eq!(findings(&workloads), expected);
}

/// Changes the path so that w1 and w2 are drained at the same time.
fn side_by_side(mut path: Path) -> Path {
    for planned in path.first.nodes.iter_mut().filter(|planned| planned.role == Role::Worker) {
        planned.place = Some(workers::Place { pool: "w".to_owned(), zone: None });
    }
    path.first.pools = vec![pool("w", 2)];
    path
}

#[test]
fn pods_cannot_move_between_nodes_that_are_drained_together() {
    let pods = PodGroup { cpu_m: 500, ..shop(&["w1", "w2", "w3"]) };
    let mut workloads = Workloads { nodes: workers(3), pods: vec![pods], ..Workloads::default() };
    workloads.nodes.insert(node("w3"), Room { cpu_m: 1200, ..ENDLESS });
    let one_by_one = path(&["w1", "w2"]);
    assert_eq!(forecast(&one_by_one, &workloads).findings, []);
    let lack = UnschedulableReason::Room { cpu_m: 200, memory_bytes: u64::MAX };
    let together = side_by_side(one_by_one);
    assert_eq!(met(&together, &workloads), [(node("w2"), 1, no_room(500, lack))]);
}

#[test]
fn pod_covered_by_two_disruption_budgets_always_blocks_the_drain() {
    let pods = PodGroup { budgets: vec![0, 1], ..shop(&["w1", "w2"]) };
    let other = Budget { name: "default/all".to_owned(), ..budget(2, 0) };
    let workloads = on_two_workers(vec![budget(2, 0), other], vec![pods]);
    let found = forecast(&path(&["w1"]), &workloads).findings;
    assert_eq!(found.len(), 1);
    let message = found[0].to_string();
    assert!(message.contains("default/shop and default/all"), "{message}");
}

#[test]
fn disruption_budget_can_allow_the_eviction_of_an_unready_pod() {
    let unready = PodGroup { ready: false, budgets: vec![0], ..shop(&["w1"]) };
    let met = |budget: Budget| findings(&on_two_workers(vec![budget], vec![unready.clone()]));
    assert_eq!(met(Budget { allowed: 0, healthy: 2, ..budget(0, 2) }), []);
    assert_eq!(met(Budget { unhealthy_may_go: true, ..budget(0, 2) }), []);
    assert!(matches!(met(budget(1, 2)).as_slice(), [(_, 1, FindingKind::Blocked { .. })]));
}

#[test]
fn downtime_of_a_workload_is_reported_once() {
    let found = findings(&on_two_workers(Vec::new(), vec![shop(&["w1"])]));
    assert_eq!(found, [(node("w1"), 1, FindingKind::Downtime(Cause::OneReplica))]);
}

#[test]
fn forecast_reports_each_drain_that_interrupts_a_job() {
    let job = PodGroup { workload: "Job default/report".to_owned(), ..shop(&["w1", "w2"]) };
    let starting = PodGroup { ready: false, workload: "Job default/backup".to_owned(), ..shop(&["w2"]) };
    let found = findings(&on_two_workers(Vec::new(), vec![job, starting]));
    let interrupted = || FindingKind::Downtime(Cause::Interrupted);
    assert_eq!(found, [(node("w1"), 1, interrupted()), (node("w2"), 1, interrupted())]);
    let pods = PodGroup { workload: "Job default/report".to_owned(), ..shop(&["w1", "w1"]) };
    let message = forecast(&path(&["w1"]), &on_two_workers(Vec::new(), vec![pods])).findings[0].to_string();
    assert!(message.starts_with("2 pods of Job default/report will be interrupted"), "{message}");
}

#[test]
fn pod_with_a_local_volume_stays_pending_until_its_node_is_back() {
    let on = |name: &str| PodGroup {
        workload: "StatefulSet default/db".to_owned(),
        only_on: Some([node(name)].into()),
        budgets: vec![0],
        ..shop(&[name])
    };
    let mut workloads = on_two_workers(vec![budget(3, 2)], vec![on("w1"), on("w2"), on("w3")]);
    workloads.nodes = workers(3);
    let path = path(&["w1", "w2", "w3"]);
    // The disruption budget blocks no drain, because each evicted pod is running again before the
    // next pod is evicted.
    let expected = ["w1", "w2", "w3"].map(|name| (node(name), 1, no_room(0, UnschedulableReason::Bound)));
    assert_eq!(met(&path, &workloads), expected);
    let message = forecast(&path, &workloads).findings[0].to_string();
    assert!(message.contains("a local volume"), "{message}");
    assert!(
        message.ends_with("The pods stay pending until the drained node accepts pods again"),
        "{message}"
    );
}

#[test]
fn evicted_pod_preferably_moves_to_a_node_that_is_already_upgraded() {
    let pods = PodGroup { cpu_m: 10, ..shop(&["w2"]) };
    let mut workloads = Workloads { nodes: workers(3), pods: vec![pods], ..Workloads::default() };
    workloads.nodes.insert(node("w1"), Room { memory_bytes: 1 << 30, ..ENDLESS });
    let workers_in_order = plan(&["w1", "w2", "w3"], TO, &Policy::default());
    let mut simulation = Simulation::of(&workloads);
    raised_in_place(&mut simulation, &workers_in_order);
    assert_eq!(simulation.pods[0].place, Place::On(&node("w1")), "w3 is emptier, but it is not upgraded yet");
}

/// The forecast does not evaluate `minAvailable` or `maxUnavailable` itself.
#[test]
fn forecast_reads_the_allowed_evictions_from_the_status_of_a_disruption_budget() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w1", "w1", "w1", "w1"]) };
    let met = |rule: &str, allowed, needed| {
        let budget = Budget { rule: rule.to_owned(), allowed, ..budget(4, needed) };
        findings(&on_two_workers(vec![budget], vec![pods.clone()]))
    };
    assert_eq!(met("maxUnavailable: 25%", 1, 3), []);
    assert_eq!(met("minAvailable: 50%", 2, 2), []);
    for (rule, needed) in [("maxUnavailable: 0", 4), ("minAvailable: 100%", 4)] {
        let found = met(rule, 0, needed);
        assert!(matches!(found.as_slice(), [(_, 4, FindingKind::Blocked { .. })]), "{rule}: {found:?}");
    }
}

#[test]
fn unready_pod_blocks_the_drain_if_two_disruption_budgets_select_it() {
    let unready = PodGroup { ready: false, budgets: vec![0, 1], ..shop(&["w1"]) };
    let lenient = || Budget { unhealthy_may_go: true, ..budget(2, 1) };
    let found = findings(&on_two_workers(vec![lenient(), lenient()], vec![unready]));
    assert!(matches!(found.as_slice(), [(_, 1, FindingKind::Blocked { .. })]), "{found:?}");
}

#[test]
fn forecast_reports_an_evicted_pod_that_fits_nowhere_because_of_anti_affinity() {
    let apart = PodGroup { apart: true, ..shop(&["w1", "w2", "w3"]) };
    let workloads = Workloads { nodes: workers(3), pods: vec![apart], ..Workloads::default() };
    let found = forecast(&path(&["w1", "w2", "w3"]), &workloads).findings;
    assert_eq!(found.len(), 3);
    assert!(
        found
            .iter()
            .all(|one| matches!(one.what, FindingKind::NoRoom { lack: UnschedulableReason::Apart, .. })),
        "{found:?}"
    );
    let bound = PodGroup { bound_otherwise: true, ..shop(&["w1", "w2"]) };
    let unknown = forecast(&path(&["w1"]), &on_two_workers(Vec::new(), vec![bound]));
    assert_eq!(unknown.bound_otherwise, 2, "pods with ignored rules are counted");
}

#[test]
fn single_pod_in_the_network_of_its_node_changes_its_address() {
    let ingress = PodGroup { new_pod_first: NewPodFirst::Always, host_network: true, ..shop(&["w1"]) };
    let found = findings(&on_two_workers(Vec::new(), vec![ingress]));
    assert_eq!(found, [(node("w1"), 1, FindingKind::Downtime(Cause::AddressChanges))]);
}

#[test]
fn forecast_names_a_single_replica_that_could_get_its_new_pod_first() {
    let single = |new_pod_first| PodGroup { new_pod_first, ..shop(&["w1"]) };
    let could = on_two_workers(Vec::new(), vec![single(NewPodFirst::ByPlan)]);
    assert_eq!(findings(&could), [(node("w1"), 1, FindingKind::Downtime(Cause::OldPodFirst))]);
    let policy = Policy { new_pod_first: true, ..Policy::default() };
    assert_eq!(met(&Path { first: plan(&["w1", "w2"], TO, &policy), onward: Vec::new() }, &could), []);
    let guarded = PodGroup { budgets: vec![0], ..single(NewPodFirst::Always) };
    assert_eq!(
        findings(&on_two_workers(vec![budget(1, 1)], vec![guarded])),
        [],
        "the new pod meets the budget"
    );
    let tied = PodGroup { only_on: Some([node("w1")].into()), ..single(NewPodFirst::Always) };
    assert_eq!(
        findings(&on_two_workers(Vec::new(), vec![tied]))[0].2,
        FindingKind::Downtime(Cause::OneReplica)
    );
}

#[test]
fn forecast_reports_downtime_if_a_drain_evicts_all_pods_of_a_workload_at_once() {
    let together = || shop(&["w1", "w1"]);
    let policy = Policy { plain_drain: true, ..Policy::default() };
    let plainly = Path { first: plan(&["w1", "w2"], TO, &policy), onward: Vec::new() };
    let mut workloads = on_two_workers(Vec::new(), vec![together()]);
    let down = (node("w1"), 2, FindingKind::Downtime(Cause::AllOnOneNode));
    assert_eq!(met(&plainly, &workloads)[0], down);
    assert_eq!(findings(&workloads), [], "by default, the pods leave one at a time");
    workloads.old_agents.insert(node("w1"));
    assert_eq!(findings(&workloads), [down]);
    let spaced = PodGroup { budgets: vec![0], ..together() };
    assert_eq!(met(&plainly, &on_two_workers(vec![budget(2, 1)], vec![spaced])), []);
    let apart = vec![shop(&["w1", "w3"])];
    assert_eq!(findings(&Workloads { nodes: workers(3), pods: apart, ..Workloads::default() }), []);
}

#[test]
fn forecast_reports_pods_that_the_drain_is_not_allowed_to_delete() {
    let lone = PodGroup { workload: "Pod default/debug".to_owned(), controlled: false, ..shop(&["w2"]) };
    let scratch = PodGroup { empty_dir: true, ..shop(&["w1", "w2"]) };
    let workloads = on_two_workers(Vec::new(), vec![lone, scratch]);
    let expected = [
        (node("w1"), 1, FindingKind::Refused(Forbidden::EmptyDir)),
        (node("w2"), 1, FindingKind::Refused(Forbidden::Unmanaged)),
        (node("w2"), 1, FindingKind::Refused(Forbidden::EmptyDir)),
    ];
    assert_eq!(findings(&workloads), expected);
    let policy = Policy { delete_unmanaged_pods: true, delete_empty_dir_data: true, ..Policy::default() };
    let path = Path { first: plan(&["w1", "w2"], TO, &policy), onward: Vec::new() };
    let found = forecast(&path, &workloads).findings;
    let ends: Vec<_> =
        found.iter().filter(|one| one.what == FindingKind::Downtime(Cause::NoController)).collect();
    assert_eq!(ends.len(), 1);
    assert_eq!(ends[0].workload, "Pod default/debug");
    assert!(!found.iter().any(|finding| finding.what.halts()), "{found:?}");
}

#[test]
fn annotation_allows_an_eviction_unless_the_agent_is_too_old_to_read_it() {
    let scratch = PodGroup { empty_dir: true, safe_to_evict: true, ..shop(&["w1", "w2"]) };
    let mut workloads = on_two_workers(Vec::new(), vec![scratch]);
    assert_eq!(met(&path(&["w1"]), &workloads), []);
    workloads.old_agents.insert(node("w1"));
    assert_eq!(met(&path(&["w1"]), &workloads), [(node("w1"), 1, FindingKind::Refused(Forbidden::EmptyDir))]);
}

#[test]
fn forecast_shows_why_evicted_pods_fit_on_no_other_node() {
    let lack = |room: Room, pods: PodGroup| {
        let mut workloads = on_two_workers(Vec::new(), vec![pods]);
        workloads.nodes.insert(node("w2"), room);
        let found = forecast(&path(&["w1"]), &workloads).findings;
        found.into_iter().find_map(|finding| match finding.what {
            FindingKind::NoRoom { lack, .. } => Some(lack),
            _ => None,
        })
    };
    let asking = || PodGroup { cpu_m: 500, memory_bytes: 1 << 30, ..shop(&["w1"]) };
    assert_eq!(lack(ENDLESS, asking()), None);
    assert_eq!(lack(Room { schedulable: false, ..ENDLESS }, asking()), Some(UnschedulableReason::Node));
    assert_eq!(lack(Room { taints: [1].into(), ..ENDLESS }, asking()), Some(UnschedulableReason::Node));
    let tolerant = PodGroup { tolerates: [1].into(), ..asking() };
    assert_eq!(lack(Room { taints: [1].into(), ..ENDLESS }, tolerant), None);
    let ssd = || PodGroup { node_labels: vec!["disk=ssd".to_owned()], ..asking() };
    assert_eq!(lack(ENDLESS, ssd()), Some(UnschedulableReason::Node));
    assert_eq!(lack(Room { labels: ["disk=ssd".to_owned()].into(), ..ENDLESS }, ssd()), None);
    let full = Room { memory_bytes: 1 << 20, ..ENDLESS };
    assert_eq!(
        lack(full, asking()),
        Some(UnschedulableReason::Room { cpu_m: u64::MAX, memory_bytes: 1 << 20 })
    );
    assert!(matches!(lack(Room { pods: 0, ..ENDLESS }, asking()), Some(UnschedulableReason::Room { .. })));
    let apart = PodGroup { apart: true, ..shop(&["w1", "w2"]) };
    assert_eq!(lack(ENDLESS, apart), Some(UnschedulableReason::Apart));
}

#[test]
fn pending_pod_starts_when_the_drained_node_accepts_pods_again() {
    let mut workloads = on_two_workers(Vec::new(), vec![PodGroup { cpu_m: 2, ..shop(&["w1", "w2"]) }]);
    for room in workloads.nodes.values_mut() {
        room.cpu_m = 3;
    }
    let found = findings(&workloads);
    assert!(
        matches!(found.as_slice(), [(_, 1, FindingKind::NoRoom { .. }), (_, 1, FindingKind::NoRoom { .. })]),
        "{found:?}"
    );
    assert_eq!((&found[0].0, &found[1].0), (&node("w1"), &node("w2")));
}

#[test]
fn forecast_lists_a_problem_only_once_even_if_it_occurs_at_several_stops() {
    let pods = PodGroup { budgets: vec![0], ..shop(&["w1", "w2"]) };
    let workloads = on_two_workers(vec![budget(2, 2)], vec![pods]);
    let onward = plan(&["w1", "w2"], KubernetesVersion::new(1, 32, 1), &Policy::default());
    let path = Path { onward: vec![onward], ..path(&["w1"]) };
    let found = forecast(&path, &workloads).findings;
    let at: Vec<_> = found.iter().map(|one| (one.node.as_str(), one.to_version.minor)).collect();
    assert_eq!(at, [("w1", 31), ("w2", 32)]);
}

#[test]
fn forecast_assumes_that_an_already_cordoned_node_stays_cordoned() {
    let mut workloads = on_two_workers(Vec::new(), vec![shop(&["w2"])]);
    workloads.nodes.insert(node("w1"), Room { schedulable: false, ..ENDLESS });
    let found = findings(&workloads);
    assert!(matches!(
        found.as_slice(),
        [
            (_, _, FindingKind::Downtime(_)),
            (_, 1, FindingKind::NoRoom { lack: UnschedulableReason::Node, .. })
        ]
    ));
}

/// A simulation that looks at every node for every pod needs many minutes for this test.
#[test]
fn forecast_of_5000_nodes_and_150000_pods_finds_the_one_pod_without_room() {
    let names: Vec<String> = (0..5000).map(|number| format!("w{number:04}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let room = Room { cpu_m: 4000, memory_bytes: 64 << 30, pods: 110, ..ENDLESS };
    let mut nodes: BTreeMap<NodeName, Room> = names.iter().map(|name| (node(name), room.clone())).collect();
    let slots = (0..30).flat_map(|slot| names.chunks(if slot < 3 { 5000 } else { 10 }));
    let group = |(number, on)| PodGroup {
        workload: format!("Deployment default/app-{number}"),
        cpu_m: 100,
        memory_bytes: 1 << 27,
        ..shop(on)
    };
    let mut pods: Vec<PodGroup> = slots.enumerate().map(group).collect();
    nodes.insert(node("w2500"), Room { cpu_m: 16_000, ..room });
    pods.push(PodGroup { cpu_m: 5000, ready: false, ..shop(&["w2500"]) });
    let found = met(&path(&names), &Workloads { nodes, pods, ..Workloads::default() });
    assert!(matches!(&found[..], [(on, 1, FindingKind::NoRoom { .. })] if *on == node("w2500")), "{found:?}");
}

/// Random pods with random resource requests. They run on the nodes w1, w2, …
pub(super) fn any_pods(nodes: usize, budgets: usize) -> impl Strategy<Value = Vec<PodGroup>> {
    let group = (
        prop::collection::vec(1..=nodes, 0..6),
        0..6_usize,
        any::<[bool; 4]>(),
        (0..2000_u64, 0..2000_u64),
        prop::collection::vec(0..budgets.max(1), 0..=budgets.min(2)),
    );
    let group = group.prop_map(
        |(on, number, [ready, controlled, empty_dir, apart], (cpu_m, memory_bytes), budgets)| PodGroup {
            on: on.into_iter().map(|at| node(&format!("w{at}"))).collect(),
            workload: format!("Deployment default/app-{number}"),
            controlled,
            ready,
            cpu_m,
            memory_bytes,
            empty_dir,
            budgets,
            apart,
            ..PodGroup::default()
        },
    );
    prop::collection::vec(group, 0..12)
}

proptest! {
    // Invariant: FORECAST-1
    #[test]
    fn forecast_lets_every_drain_finish_given_unlimited_capacity_and_no_disruption_budgets(
        (nodes, pods) in (2..6_usize).prop_flat_map(|nodes| (Just(nodes), any_pods(nodes, 0)))
    ) {
        let ordinary = |group: PodGroup| PodGroup { controlled: true, empty_dir: false, apart: false, ..group };
        let pods = pods.into_iter().map(ordinary).collect();
        let workloads = Workloads { nodes: workers(nodes), pods, ..Workloads::default() };
        let names: Vec<String> = workloads.nodes.keys().map(ToString::to_string).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        for finding in forecast(&path(&names), &workloads).findings {
            prop_assert!(matches!(finding.what, FindingKind::Downtime(_)), "{finding:?}");
        }
    }

    // Invariant: FORECAST-1
    /// Simulated drains never increase the number of overcommitted nodes, and never lose a pod.
    /// A drain violates a disruption budget only if the drain is forced.
    #[test]
    fn simulated_drains_respect_node_capacity_and_disruption_budgets(
        (rooms, pods) in prop::collection::vec((0..9000_u64, 0..9000_u64, 0..9_u32, any::<bool>()), 1..6)
            .prop_flat_map(|rooms| { let nodes = rooms.len(); (Just(rooms), any_pods(nodes, 3)) }),
        counts in prop::collection::vec((0..5_u32, 0..5_u32), 3),
        delete in any::<bool>(), at_once in 1..4usize,
        on_blocked in prop::sample::select(OnBlocked::ALL.to_vec()),
    ) {
        let room = |(number, (cpu_m, memory_bytes, pods, schedulable)): (usize, _)| {
            (node(&format!("w{number}")), Room { cpu_m, memory_bytes, pods, schedulable, ..Room::default() })
        };
        let nodes: BTreeMap<NodeName, Room> = (1..).zip(rooms).map(room).collect();
        let budgets: Vec<Budget> = counts.into_iter().map(|(healthy, needed)| budget(healthy, needed)).collect();
        let workloads = Workloads { nodes, budgets, pods, ..Workloads::default() };
        let policy = Policy { delete_unmanaged_pods: delete, delete_empty_dir_data: delete, ..Policy::default() };
        let mut simulation = Simulation::of(&workloads);
        let count = |simulation: &Simulation<'_>| simulation.pods.len();
        let (all, before) = (count(&simulation), simulation.scheduler.overcommitted());
        let names: Vec<&NodeName> = workloads.nodes.keys().collect();
        for batch in names.chunks(at_once) {
            for (name, unmet) in simulation.drain(batch.iter().map(|name| (*name, on_blocked)), &policy) {
                let waits = unmet.iter().any(|(_, _, what)| what.is_always_shown())
                    && on_blocked != OnBlocked::Force
                    || unmet.iter().any(|(_, _, what)| matches!(what, FindingKind::Refused(_)));
                let left = simulation.pods.iter().filter(|pod| pod.place == Place::On(name)).count();
                prop_assert!(waits || left == 0 || workloads.nodes[name].schedulable, "{name} is not empty");
            }
        }
        prop_assert_eq!(count(&simulation), all);
        prop_assert!(simulation.scheduler.overcommitted() <= before);
        for (after, before) in simulation.budgets.iter().zip(&workloads.budgets) {
            prop_assert!(
                on_blocked == OnBlocked::Force || after.healthy >= before.healthy.min(before.needed),
                "{after:?} was {before:?}"
            );
            prop_assert!(
                after.allowed <= after.healthy.saturating_sub(after.needed),
                "{after:?} allows too many evictions"
            );
        }
        let known = |place: Place<'_>| match place {
            Place::On(name) => workloads.nodes.contains_key(name),
            Place::Pending => true,
            Place::Gone => delete,
        };
        prop_assert!(simulation.pods.iter().all(|pod| known(pod.place)));
    }
}
