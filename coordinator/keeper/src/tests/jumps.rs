//! Tests in which the system time changes or the coordinator is down for a while. In both cases, a
//! soak must keep its duration, and a maintenance window must open and close at the configured time
//! of day.

use liftlock_proto::workers::{Canary, Workers};

use super::budget::{two_at_a_time, workers_are_due};
use super::hold::{alarmed, alert, in_windows};
use super::*;

/// Starts a rollout and lets the canary worker finish its upgrade at noon. The canary's soak time
/// of one minute begins then. Returns the coordinator and all agents.
fn soaking() -> (Coordinator, Vec<Agent>) {
    let coordinator = Coordinator::with_clock(&Watch::at("2026-11-28T12:00:00Z"));
    let canary = Some(Canary { nodes: 1, soak_seconds: 60 });
    let mut agents = workers_are_due(&coordinator, Workers { canary, ..two_at_a_time() });
    assert_eq!((agents[3].grants().len(), agents[4].grants().len()), (1, 0));
    agents[3].ends(&coordinator, 4, "");
    assert!(agents[4].grants().is_empty());
    (coordinator, agents)
}

// Invariant: WORKER-4
#[test]
fn changing_the_system_clock_does_not_change_the_soak_time() {
    for time in ["2026-11-28T12:00:10Z", "2026-11-29T12:00:00Z", "2026-11-28T11:00:00Z"] {
        let (coordinator, mut agents) = soaking();
        coordinator.clock.pass(10_000);
        coordinator.look_at(time);
        assert!(agents[4].grants().is_empty(), "{time}");
        assert_eq!(
            coordinator.reason(),
            "the canary nodes of pool others must run for another 50 s (the soak time)",
            "{time}"
        );
        coordinator.clock.pass(49_000);
        coordinator.keeper.recheck_rollout();
        assert!(agents[4].grants().is_empty(), "{time}");
        coordinator.clock.pass(1000);
        coordinator.keeper.recheck_rollout();
        assert_eq!((agents[4].grants().len(), agents[5].grants().len()), (1, 1), "{time}");
    }
}

// Invariant: WORKER-4
#[test]
fn coordinator_downtime_counts_towards_the_soak_time() {
    for (back, left_ms) in [("2026-11-28T12:00:40Z", 20_000), ("2026-11-28T11:00:00Z", 60_000)] {
        let (coordinator, _agents) = soaking();
        coordinator.clock.set(back);
        let coordinator = coordinator.restarted();
        let mut agents = ["cp1", "cp2", "cp3", "w1", "w2", "w3"].map(|node| coordinator.connect(node));
        coordinator.clock.pass(left_ms - 1000);
        coordinator.keeper.recheck_rollout();
        assert_eq!(
            coordinator.reason(),
            "the canary nodes of pool others must run for another 1 s (the soak time)",
            "{back}"
        );
        coordinator.clock.pass(1000);
        coordinator.keeper.recheck_rollout();
        assert_eq!(agents[4].grants().len(), 1, "{back}");
    }
}

// Invariant: WORKER-4
#[test]
fn cached_answer_from_prometheus_expires_even_if_the_clock_was_set_back() {
    let (coordinator, _agents) = alarmed(&Conduct::default(), &Policy::default());
    coordinator.keeper.set_alerts(Ok(vec![alert("A")]));
    coordinator.clock.set("2026-11-28T11:00:00Z");
    coordinator.clock.pass(16_000);
    assert!(!coordinator.keeper.wants_alerts());
    coordinator.keeper.recheck_rollout();
    assert!(coordinator.keeper.wants_alerts());
}

// Invariant: WORKER-4
#[test]
fn maintenance_windows_use_the_new_time_after_the_system_clock_is_changed() {
    let (coordinator, mut agents) = in_windows("2026-11-28T12:00:00Z");
    // Set the clock forward by a day, so that it skips the whole maintenance window.
    coordinator.look_at("2026-11-29T12:00:00Z");
    assert_eq!(agents[0].grants(), []);
    assert_eq!(coordinator.held_until(), "2026-12-05T21:00:00Z");
    // The maintenance window has just ended. Set the clock back by an hour, so that the window is
    // open again and a 40-minute lease still fits.
    coordinator.look_at("2026-11-29T03:10:00Z");
    assert_eq!(agents[0].grants(), []);
    coordinator.look_at("2026-11-29T02:10:00Z");
    assert_eq!(agents[0].grants().len(), 1);
}

// Invariant: WORKER-4
/// The maintenance window closes while cp1 holds a lease, and then the coordinator restarts. cp1
/// keeps its lease, but the next node must wait until the window opens again.
#[test]
fn running_node_upgrade_survives_a_coordinator_restart_after_the_maintenance_window() {
    let (coordinator, mut agents) = in_windows("2026-11-28T21:00:00Z");
    assert_eq!(agents[0].grants().len(), 1);
    coordinator.clock.set("2026-11-29T12:00:00Z");
    let coordinator = coordinator.restarted();
    let mut back = coordinator.reconnect("cp1", held(1));
    let mut others: Vec<Agent> = NODES[1..].iter().map(|node| coordinator.connect(node)).collect();
    assert_eq!(back.grants().len(), 1, "cp1 continues under its lease");
    back.ends(&coordinator, 1, "");
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Raised);
    assert_eq!(others[0].grants(), []);
    assert_eq!(coordinator.held_until(), "2026-12-05T21:00:00Z");
}
