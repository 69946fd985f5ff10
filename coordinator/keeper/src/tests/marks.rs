//! Tests for the taint that marks nodes as not upgraded yet. They check which agent must set or
//! remove the taint, and when.

use super::*;

impl Agent {
    /// Returns the `MarkNodes` orders that the agent has received since the last call. Each order
    /// lists the nodes that must be tainted as not yet upgraded.
    fn marks(&mut self) -> Vec<v1::MarkNodes> {
        let mark = |message| if let ToAgent::MarkNodes(mark) = message { Some(mark) } else { None };
        self.received().into_iter().filter_map(mark).collect()
    }

    /// Answers the last `MarkNodes` order. An empty `failure` means success. Returns the nodes that
    /// the order names, and how long the agent must wait before it updates their taint.
    fn marked(&mut self, coordinator: &Coordinator, failure: &str) -> (Vec<String>, u32) {
        let order = self.marks().pop().expect("it got no order");
        let answer =
            v1::NodesMarked { id: order.id, failure: failure.to_owned(), ..v1::NodesMarked::default() };
        self.sends(coordinator, FromAgent::NodesMarked(answer)).unwrap();
        (order.nodes, order.pause_ms)
    }
}

fn marking(coordinator: Coordinator) -> Coordinator {
    coordinator.with(|keeper| keeper.with_taints(true))
}

/// Starts a rollout that will taint the nodes that are not upgraded yet. Returns when the first
/// control plane holds lease 1. At that point, no node has the taint yet.
fn running_with_marks() -> (Coordinator, Vec<Agent>) {
    let coordinator = marking(Coordinator::new());
    let mut agents: Vec<Agent> = Vec::new();
    for node in NODES {
        let mut agent = coordinator.connect(node);
        if node != "w1" {
            assert_eq!(agent.marked(&coordinator, ""), (vec![], 0), "{node}");
        }
        agents.push(agent);
    }
    coordinator.apply();
    assert_eq!(agents[0].marked(&coordinator, ""), (vec![], 0), "this order only takes kured's lock");
    prepare_all(&coordinator, &agents);
    assert_eq!(agents[0].grants().len(), 1);
    (coordinator, agents)
}

// Invariant: DRAIN-5
#[test]
fn nodes_awaiting_their_upgrade_are_tainted_before_the_next_lease_is_granted() {
    let (coordinator, mut agents) = running_with_marks();
    agents[0].ends(&coordinator, 1, "");
    assert!(agents[1].grants().is_empty(), "the taint is not updated yet");
    assert_eq!(agents[0].marked(&coordinator, ""), (["cp2", "cp3", "w1"].map(str::to_owned).to_vec(), 0));
    assert_eq!(agents[1].grants().len(), 1);
    assert!(agents.iter_mut().all(|agent| agent.marks().is_empty()), "the order is given once");
    assert_eq!(coordinator.reason(), "");
}

// Invariant: DRAIN-5
#[test]
fn failed_taint_update_is_retried_without_blocking_the_rollout() {
    let (coordinator, mut agents) = running_with_marks();
    agents[0].ends(&coordinator, 1, "");
    agents[0].marked(&coordinator, "the API server does not answer");
    assert_has(&coordinator.rollout().taint, &["the API server does not answer"]);
    assert_eq!(coordinator.reason(), "", "nothing is blocked");
    assert_eq!(coordinator.node("cp2").phase(), v1::NodePhase::Leased);
    let (nodes, pause_ms) = agents[2].marked(&coordinator, "the same");
    assert_eq!((nodes.len(), pause_ms), (3, 5000), "the agent with the lease does not get the order");
    assert_eq!(coordinator.rollout().taint, "", "the API server of cp2 may be restarting");
    let (_, pause_ms) = agents[0].marked(&coordinator, "");
    assert_eq!(pause_ms, 10_000);
    assert_eq!(coordinator.rollout().taint, "");
}

#[test]
fn restarted_coordinator_does_not_warn_while_a_control_plane_may_restart_its_api_server() {
    let coordinator = marking(running_with_marks().0.restarted());
    coordinator.connect("cp2").marked(&coordinator, "the API server does not answer");
    assert_eq!(coordinator.rollout().taint, "");
}

// Invariant: DRAIN-5
#[test]
fn rollout_continues_if_a_taint_update_times_out() {
    let (coordinator, mut agents) = running_with_marks();
    agents[0].ends(&coordinator, 1, "");
    coordinator.keeper.recheck_rollout();
    assert!(agents[1].grants().is_empty());
    // Repeat until the coordinator stops waiting for the taint update. Each read of the test's
    // clock advances the clock by one second.
    for _ in 0..40 {
        coordinator.keeper.recheck_rollout();
    }
    assert_eq!(agents[1].grants().len(), 1);
    let last = agents[0].marks().pop().unwrap();
    assert_eq!(last.nodes.len(), 3, "the order is still open");
}

#[test]
fn another_agent_updates_the_taints_if_the_first_agent_disconnects() {
    let (coordinator, mut agents) = running_with_marks();
    agents[0].ends(&coordinator, 1, "");
    agents.remove(0).leaves(&coordinator);
    let wanted = ["cp2", "cp3", "w1"].map(str::to_owned).to_vec();
    assert_eq!(agents[1].marked(&coordinator, ""), (wanted.clone(), 0), "cp2 is the next node");
    assert_eq!(agents[0].grants().len(), 1);
    // Before cp1 disconnected, it got an order to update the taint on the Nodes. cp1 may still be
    // carrying out that old order. So when cp1 reconnects, it gets a new order to update the taint.
    let mut back = coordinator.connect("cp1");
    assert_eq!(back.marked(&coordinator, ""), (wanted, 0));
}

// Invariant: NODE-5
#[test]
fn taint_is_removed_after_the_rollout_even_if_the_coordinator_restarts() {
    let (coordinator, mut agents) = running_with_marks();
    agents[0].ends(&coordinator, 1, "");
    agents[0].marked(&coordinator, "");
    coordinator.order(&Order::Abort);
    agents[1].ends(&coordinator, 2, "");
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Aborted);
    assert_eq!(agents[0].marked(&coordinator, "no answer"), (vec![], 0));
    assert_has(&coordinator.rollout().taint, &["no answer"]);

    let coordinator = marking(coordinator.restarted());
    assert_has(&coordinator.rollout().taint, &["may still have the taint"]);
    let mut back = coordinator.connect("cp2");
    assert_eq!(back.marked(&coordinator, ""), (vec![], 0));
    assert_eq!(coordinator.rollout().taint, "");
}

#[test]
fn all_nodes_are_untainted_if_the_operator_disables_tainting() {
    let coordinator = Coordinator::new().with(|keeper| keeper.with_taints(false));
    let mut agents = coordinator.connect_all();
    for agent in &mut agents[..3] {
        assert_eq!(agent.marked(&coordinator, ""), (vec![], 0), "{}", agent.node);
    }
    coordinator.apply();
    assert_eq!(agents[0].marked(&coordinator, ""), (vec![], 0), "this order only takes kured's lock");
    prepare_all(&coordinator, &agents);
    assert_eq!(agents[0].grants().len(), 1);
    agents[0].ends(&coordinator, 1, "");
    assert_eq!(agents[1].grants().len(), 1);
    assert!(agents.iter_mut().all(|agent| agent.marks().is_empty()));
}
