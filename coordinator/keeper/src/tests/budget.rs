//! Tests in which several workers have leases at the same time.

use liftlock_proto::maintenance::RebootPolicy;
use liftlock_proto::workers::{Pool, Share, Workers};

use super::*;

/// The names of the workers.
const WORKERS: [&str; 3] = ["w1", "w2", "w3"];

/// Makes the control planes report that the cluster has three workers. Applies `change` to every
/// Node in the report.
fn report(agents: &[Agent], coordinator: &Coordinator, change: impl Fn(&mut v1::ClusterNode)) {
    report_nodes(coordinator, agents, |nodes| {
        let worker = nodes.pop().unwrap();
        let first = v1::Label { key: "first".to_owned(), value: String::new() };
        nodes.extend(WORKERS.map(|name| v1::ClusterNode {
            name: name.to_owned(),
            labels: if name == "w2" { vec![first.clone()] } else { vec![] },
            ..worker.clone()
        }));
        nodes.iter_mut().for_each(&change);
    });
}

/// Starts a rollout and upgrades its control planes. Returns all agents, control planes first.
pub(super) fn workers_are_due(coordinator: &Coordinator, workers: Workers) -> Vec<Agent> {
    workers_are_due_with(coordinator, &Policy { workers, ..Policy::default() })
}

fn workers_are_due_with(coordinator: &Coordinator, policy: &Policy) -> Vec<Agent> {
    let mut agents: Vec<Agent> =
        NODES[..3].iter().chain(&WORKERS).map(|node| coordinator.connect(node)).collect();
    report(&agents, coordinator, |_| {});
    coordinator.apply_path(&coordinator.keeper.plan(TARGET, policy).unwrap()).unwrap();
    prepare_all(coordinator, &agents);
    for index in 0..3 {
        report(&agents, coordinator, |_| {});
        assert_eq!(agents[index].grants().len(), 1, "{}", coordinator.reason());
        agents[index].ends(coordinator, index as u64 + 1, "");
    }
    agents
}

pub(super) fn two_at_a_time() -> Workers {
    Workers { max_unavailable: Some(Share::Nodes(2)), ..Workers::default() }
}

// Invariant: WORKER-1
#[test]
fn already_unavailable_workers_count_towards_the_max_unavailable_limit() {
    let coordinator = Coordinator::new().with(Keeper::with_gate_recheck);
    let mut agents = workers_are_due(&coordinator, two_at_a_time());
    report(&agents, &coordinator, |node| node.unschedulable = node.name == "w3");
    assert_eq!(agents[3].grants().len(), 1);
    assert!(agents[4].grants().is_empty(), "w1 has taken the last place");
    let cordoned = |node: &mut v1::ClusterNode| {
        node.unschedulable = node.name == "w3";
        node.ready = node.name != "w1";
    };
    report(&agents, &coordinator, cordoned);
    assert!(agents[4].grants().is_empty());
    assert_has(
        &coordinator.reason(),
        &[
            "w2 must wait for its upgrade. Cause: w1, w3 are already unavailable",
            "`maxUnavailable` of this pool is 2",
        ],
    );
    report(&agents, &coordinator, |node| node.ready = node.name != "w1");
    assert_eq!(agents[4].grants().len(), 1, "a node with a lease closes no gate");
    report(&agents, &coordinator, |_| {});
    assert!(agents[5].grants().is_empty());
    agents[4].ends(&coordinator, 5, "");
    assert!(agents[5].grants().is_empty(), "no control plane has sent new facts");
    report(&agents, &coordinator, |_| {});
    assert_eq!(agents[5].grants().len(), 1);
}

// Invariant: SIZE-4
#[test]
fn workers_that_are_due_together_share_one_report() {
    let coordinator = Coordinator::new().with(Keeper::with_gate_recheck);
    let mut agents = workers_are_due(&coordinator, two_at_a_time());
    drop(agents[0].received());
    report(&agents, &coordinator, |_| {});
    assert_eq!([3, 4, 5].map(|worker| agents[worker].grants().len()), [1, 1, 0]);
    assert_eq!(agents[0].received(), []);
}

// Invariant: HOLD-1, SIZE-4
#[test]
fn place_of_a_worker_is_given_away_only_after_a_report_that_follows_its_lease() {
    let coordinator =
        Coordinator::with_clock(&Watch::at("2026-11-28T12:00:00Z")).with(Keeper::with_gate_recheck);
    let mut agents: Vec<Agent> =
        NODES.iter().chain(&["w2", "w3", "w4"]).map(|node| coordinator.connect(node)).collect();
    let report = |agents: &[Agent], broken: &str| {
        report_nodes(&coordinator, agents, |nodes| {
            let worker = |name: &str| v1::ClusterNode {
                name: name.to_owned(),
                ready: name != broken,
                ..nodes[3].clone()
            };
            let more = ["w2", "w3", "w4"].map(worker);
            nodes.extend(more);
        });
    };
    report(&agents, "");
    let policy = Policy { workers: two_at_a_time(), ..Policy::default() };
    coordinator.apply_path(&coordinator.keeper.plan(TARGET, &policy).unwrap()).unwrap();
    prepare_all(&coordinator, &agents);
    for (token, agent) in (1..=4).zip(&agents) {
        report(&agents, "");
        agent.ends(&coordinator, token, "");
    }
    drop(agents[0].received());
    agents[4].ends(&coordinator, 5, "");
    assert_eq!(agents[0].received(), [], "the round after w1 is still under way");

    report(&agents, "w2");
    assert_eq!([5, 6].map(|worker| agents[worker].grants().len()), [1, 0], "w2 was still at work");
    report(&agents, "w2");
    assert_has(&coordinator.reason(), &["w2 is not Ready"]);
    assert_eq!(agents[6].grants(), []);
    report(&agents, "");
    assert_eq!(agents[6].grants().len(), 1);
}

#[test]
fn duplicate_step_report_is_stored_once_during_parallel_upgrades() {
    let coordinator = Coordinator::new();
    let mut agents = workers_are_due(&coordinator, two_at_a_time());
    assert_eq!((agents[3].grants().len(), agents[4].grants().len()), (1, 1));
    for _ in 0..2 {
        agents[3].sends(&coordinator, drain(4, 1, v1::StepState::Started)).unwrap();
    }
    assert_eq!(coordinator.count("step-started"), 1);
}

#[test]
fn restarted_coordinator_resends_existing_leases_and_grants_no_new_ones() {
    let coordinator = Coordinator::new();
    let mut agents = workers_are_due(&coordinator, two_at_a_time());
    let before = [agents[3].grants(), agents[4].grants()];
    let coordinator = coordinator.restarted();
    let mut w3 = coordinator.connect("w3");
    for cp in &NODES[..3] {
        coordinator.connect(cp);
    }
    let mut back = [("w1", 4), ("w2", 5)].map(|(node, token)| coordinator.reconnect(node, held(token)));
    assert_eq!([back[0].grants(), back[1].grants()], before);
    assert!(w3.grants().is_empty());
}

#[test]
fn coordinator_finds_its_own_node_by_machine_id_or_by_a_configured_name() {
    let marked = Some(CoordinatorHost::Marked("0123".to_owned()));
    let named = Some(CoordinatorHost::Node("cp2".parse().unwrap()));
    for (on, first) in [(marked, "cp2"), (named, "cp1"), (None, "cp1")] {
        let coordinator = Coordinator::new().with(|keeper| keeper.with_host(on.clone()));
        let agents = coordinator.connect_all();
        agents[0].reports(&coordinator, |facts| facts.machine = "0123".to_owned());
        let nodes = coordinator.plan().first.nodes;
        let last = nodes[2].name.as_str();
        assert_eq!(nodes[0].name.as_str(), first, "{on:?}");
        assert_eq!(last == "cp3", on.is_none(), "{on:?}: {last} is the last control plane");
    }
}

#[test]
fn rollout_paused_between_pools_stays_paused_after_a_coordinator_restart() {
    let coordinator = Coordinator::new();
    let pool = Pool {
        name: "first".to_owned(),
        selector: "first".to_owned(),
        max_unavailable: None,
        canary: None,
        pause_after: true,
        on_blocked: None,
    };
    let mut agents = workers_are_due(&coordinator, Workers { pools: vec![pool], ..Workers::default() });
    assert_eq!(agents[4].grants().len(), 1, "the pool selects only w2");
    agents[4].ends(&coordinator, 4, "");
    assert!(agents[3].grants().is_empty());
    let coordinator = coordinator.restarted();
    let rollout = coordinator.rollout();
    assert_eq!(rollout.phase(), v1::RolloutPhase::Paused);
    assert!(rollout.reason.ends_with("paused after pool first"), "{}", rollout.reason);
    let history = coordinator.keeper.history(None);
    assert_eq!(history.last().unwrap().1.text, "the rollout is paused as planned after the pool `first`");
    coordinator.order(&Order::Resume);
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Running, "{}", coordinator.reason());
}

#[test]
fn node_that_does_not_return_from_its_reboot_stops_the_others_until_it_does() {
    for (minutes, is_lost) in [(14, false), (15, true)] {
        let coordinator = Coordinator::with_clock(&Watch::at("2026-01-01T03:00:00Z"));
        let policy = Policy { workers: two_at_a_time(), reboot: RebootPolicy::Always, ..Policy::default() };
        let mut agents = workers_are_due_with(&coordinator, &policy);
        let (mut w3, w2, mut w1) = (agents.remove(5), agents.remove(4), agents.remove(3));
        let is_reboot = |step: &v1::Step| matches!(step.kind, Some(v1::step::Kind::Reboot(_)));
        let index = w1.grants()[0].steps.iter().position(is_reboot).unwrap().try_into().unwrap();
        let (step, state) = ("reboot".to_owned(), v1::StepState::Started.into());
        let report =
            v1::StepReport { fencing_token: 4, index, step, state, attempt: 1, ..v1::StepReport::default() };
        w1.sends(&coordinator, FromAgent::StepReport(report)).unwrap();
        w1.leaves(&coordinator);
        coordinator.clock.pass(minutes * 60_000);
        w2.ends(&coordinator, 5, "");
        assert_eq!(w3.grants().is_empty(), is_lost);
        let _back = coordinator.connect("w1");
        assert_eq!(coordinator.node("w3").phase(), v1::NodePhase::Leased);
    }
}
