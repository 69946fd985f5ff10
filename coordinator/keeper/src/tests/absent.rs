//! Tests with agents that are disconnected, for some time or permanently.

use super::*;

#[test]
fn rollout_reports_which_disconnected_agent_it_waits_for() {
    let coordinator = Coordinator::new();
    let waits = |wanted: &str| {
        let reason = coordinator.reason();
        assert!(reason.starts_with(wanted), "{reason}");
    };
    let mut agents = coordinator.connect_all();
    coordinator.apply();
    prepare_all(&coordinator, &agents[..3]);
    agents.pop().unwrap().leaves(&coordinator);
    waits("w1 must be prepared for the rollout, but no agent is connected there");
    let reason = coordinator.reason();
    assert!(reason.contains("If a worker is lost") && !reason.contains("control plane"), "{reason}");
    let w1 = coordinator.connect("w1");
    w1.prepared(&coordinator);
    assert_eq!(coordinator.reason(), "");
    agents.remove(1).leaves(&coordinator);
    agents[0].ends(&coordinator, 1, "");
    waits("cp2 is next, but no agent is connected there");
    let cp2 = coordinator.connect("cp2");
    assert_eq!(coordinator.reason(), "");
    cp2.leaves(&coordinator);
    waits("cp2 holds lease 2 and its agent is not connected");
}

/// The status of a rollout shows the time at which an agent disconnected, and the time at which the
/// rollout last made progress.
#[test]
fn rollout_reports_the_time_at_which_an_agent_disconnected() {
    let coordinator = Coordinator::with_clock(&Watch::at("2026-01-01T03:00:00Z"));
    let (coordinator, mut agents) = prepared(coordinator);
    let ms =
        |time: &str| -> u64 { time.parse::<jiff::Timestamp>().unwrap().as_millisecond().try_into().unwrap() };
    let reported = |coordinator: &Coordinator| -> [u64; 3] {
        let cp1 = coordinator.node("cp1");
        [coordinator.rollout().progressed_at_ms, cp1.progressed_at_ms, cp1.absent_since_ms]
    };
    let granted = ms("2026-01-01T03:00:00Z");
    assert_eq!(reported(&coordinator), [granted, granted, 0]);
    coordinator.clock.set("2026-01-01T03:10:00Z");
    agents.remove(0).leaves(&coordinator);
    assert_eq!(reported(&coordinator), [granted, granted, ms("2026-01-01T03:10:00Z")]);
    coordinator.clock.set("2026-01-01T03:20:00Z");
    assert_eq!(reported(&coordinator.restarted()), [granted, granted, ms("2026-01-01T03:20:00Z")]);
}

// Invariant: LEASE-5
#[test]
fn revoking_the_certificate_of_a_lost_node_ends_its_lease() {
    let (coordinator, mut agents) = running();
    let token = coordinator.enrolled("cp1");
    agents.remove(0).leaves(&coordinator);
    coordinator.order(&Order::Abort);
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Aborting);
    coordinator.keeper.revoke_token(&token, true, "alice").unwrap();
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Aborted);
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Failed);
    assert!(coordinator.kinds().contains(&"lease-failed"));
    coordinator.keeper.revoke_token(&token, false, "alice").unwrap();
}

// Invariant: LEASE-5
/// With `--fenced`, the operator confirms that the node with the lease is switched off or isolated.
#[test]
fn revoking_the_certificate_of_a_lease_holder_requires_confirmation() {
    let (coordinator, mut agents) = running();
    let token = coordinator.enrolled("cp1");
    let refused = |coordinator: &Coordinator, heard: &str| {
        let parts =
            ["cp1 is changing that node (lease 1)", heard, "--fenced", "the rollout halts", "liftlock pause"];
        assert_fails(coordinator.keeper.revoke_token(&token, false, "alice"), &parts);
    };
    refused(&coordinator, "The agent is connected");
    assert!(
        agents[0].sends(&coordinator, FromAgent::Facts(Box::default())).unwrap(),
        "the session stays open"
    );
    agents.remove(0).leaves(&coordinator);
    refused(&coordinator, "The agent sent its last message");
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Leased);
    assert!(!coordinator.kinds().contains(&"token-revoked"));
    let idle = coordinator.enrolled("w1");
    assert_eq!(coordinator.keeper.revoke_token(&idle, false, "alice").unwrap(), None, "w1 has no lease");

    let coordinator = coordinator.restarted();
    let early = coordinator.keeper.revoke_token(&token, false, "alice").unwrap_err().to_string();
    assert_has(&early, &["cp1 is changing that node (lease 1)", "Try again in 60 s"]);
    assert!(!early.contains("switch the machine off"), "{early}");
    coordinator.clock.pass(60_000);
    refused(&coordinator, "has not connected since this coordinator started");
    let unheard = coordinator.enrolled("cp2");
    assert_fails(
        coordinator.keeper.revoke_token(&unheard, false, "alice"),
        &["cp2 may be changing that node"],
    );
    let ended = coordinator.keeper.revoke_token(&token, true, "alice").unwrap().unwrap();
    assert_has(&ended, &["cp1 failed", "held lease 1", "until you decide how to continue", "liftlock abort"]);
}

// Invariant: LEASE-5
#[test]
fn rollout_halts_if_the_certificate_of_a_lease_holder_is_revoked() {
    let policy = Policy { on_failure: OnFailure::RollBackCluster, ..Policy::default() };
    let (coordinator, mut agents) = prepared_with(Coordinator::new(), &policy, &Conduct::default());
    agents[0].ends(&coordinator, 1, "");
    let token = coordinator.enrolled("cp2");
    coordinator.keeper.revoke_token(&token, true, "alice").unwrap();
    let rollout = coordinator.rollout();
    assert_eq!(rollout.phase(), v1::RolloutPhase::Halted);
    assert!(rollout.reason.starts_with("cp2 failed: its certificate was revoked"), "{}", rollout.reason);
    let granted = |agents: &mut [Agent]| -> Vec<u64> {
        let others = agents.iter_mut().filter(|agent| agent.node.as_str() != "cp2");
        others.flat_map(Agent::grants).map(|grant| grant.fencing_token).collect()
    };
    assert_eq!(granted(&mut agents), [1], "no other node gets a lease, for an upgrade or a rollback");
    let coordinator = coordinator.restarted();
    let mut agents = coordinator.connect_all();
    assert_eq!(granted(&mut agents), [] as [u64; 0], "no node gets a lease after a restart either");
    coordinator.order(&Order::Rollback(None));
    assert_eq!(agents[1].grants().len(), 1, "cp2 is enrolled again and is rolled back first");
}

// Invariant: BACK-4, CRASH-8
#[test]
fn operator_can_abort_a_rollback_that_waits_for_an_agent_offline_for_over_a_minute() {
    let (coordinator, mut agents) = prepared(Coordinator::with_clock(&Watch::at("2026-01-01T03:00:00Z")));
    agents[0].ends(&coordinator, 1, "");
    agents[1].ends(&coordinator, 2, "kubeadm failed");
    agents.remove(1).leaves(&coordinator);
    coordinator.order(&Order::Rollback(None));
    let may_abort = || coordinator.rollout().accepted_orders.unwrap().abort;
    assert!(!may_abort());
    let refused = coordinator.keeper.order(&Order::Abort, "alice");
    assert_fails(refused, &["cannot abort this rollout", "must not stop halfway"]);
    coordinator.clock.pass(61_000);
    assert_has(&coordinator.reason(), &["cp2 is next, but no agent is connected there", "`liftlock abort`"]);
    assert!(may_abort());
    coordinator.order(&Order::Abort);
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Aborted);
    assert_has(&coordinator.rollout().left_behind[0], &["cp1, cp2 were not completely rolled back"]);
}

#[test]
fn status_explains_how_to_enrol_a_revoked_node_again() {
    let (coordinator, mut agents) = running();
    let token = coordinator.enrolled("cp1");
    agents.remove(0).leaves(&coordinator);
    coordinator.keeper.revoke_token(&token, true, "alice").unwrap();
    assert!(coordinator.node("cp1").revoked && !coordinator.node("cp2").revoked);
    coordinator.order(&Order::Retry("cp1".parse().unwrap()));
    let enrols = "`liftlock token create --nodes cp1`";
    assert_has(&coordinator.reason(), &["cp1 is next, but its agent's certificate was revoked", enrols]);
    let asked = coordinator.keeper.lock().put_question(&"cp1".parse().unwrap(), v1::Asked::default(), 1);
    assert_fails(asked, &["certificate of cp1's agent was revoked", enrols]);
    assert!(coordinator.keeper.nodes().iter().all(|node| node.revoked == (node.name == "cp1")));

    coordinator.clock.pass(1000);
    coordinator.enrolled("cp1");
    let _cp1 = coordinator.connect("cp1");
    assert!(!coordinator.node("cp1").revoked);
}

/// Makes the first agent report that a Node was deleted. `gone` is the Node's name. Then lets the
/// coordinator check which nodes have left the cluster.
fn delete(coordinator: &Coordinator, agents: &[Agent], gone: &str) {
    agents[0].reports(coordinator, |facts| {
        facts.cluster.as_mut().unwrap().nodes.retain(|node| node.name != gone);
    });
    coordinator.keeper.recheck_rollout();
}

// Invariant: WORKER-5
#[test]
fn rollout_continues_without_a_deleted_worker() {
    let coordinator = Coordinator::new();
    let mut agents = coordinator.connect_all();
    coordinator.apply();
    prepare_all(&coordinator, &agents[..3]);
    agents.pop().unwrap().leaves(&coordinator);
    coordinator.keeper.recheck_rollout();
    assert_eq!(coordinator.node("w1").phase(), v1::NodePhase::Pending, "its Node exists, so it may return");
    delete(&coordinator, &agents, "w1");
    assert_eq!(coordinator.node("w1").phase(), v1::NodePhase::Gone);
    for (token, agent) in (1..).zip(&agents) {
        agent.ends(&coordinator, token, "");
    }
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Raised);
    assert!(coordinator.kinds().contains(&"node-gone"));
}

#[test]
fn deleted_worker_that_returns_during_the_rollout_is_upgraded_too() {
    let (coordinator, mut agents) = running();
    let is_w1 = |phase: v1::NodePhase| assert_eq!(coordinator.node("w1").phase(), phase);
    agents.pop().unwrap().leaves(&coordinator);
    delete(&coordinator, &agents, "w1");
    is_w1(v1::NodePhase::Gone);
    let w1 = coordinator.connect("w1");
    coordinator.keeper.recheck_rollout();
    // w1 still counts as gone: its agent has connected, but its kubelet has not registered the Node
    // yet.
    is_w1(v1::NodePhase::Gone);
    agents[0].reports(&coordinator, |_| {});
    coordinator.keeper.recheck_rollout();
    is_w1(v1::NodePhase::Pending);
    w1.prepared(&coordinator);
    is_w1(v1::NodePhase::Prepared);
}

// Invariant: WORKER-5
/// The test deletes the Node objects of two control planes: one waits for its lease, and the other
/// holds a lease.
#[test]
fn rollout_keeps_waiting_for_a_control_plane_whose_node_object_was_deleted() {
    let (coordinator, mut agents) = running();
    agents.remove(1).leaves(&coordinator);
    delete(&coordinator, &agents, "cp2");
    assert_eq!(coordinator.node("cp2").phase(), v1::NodePhase::Prepared);
    agents.remove(0).leaves(&coordinator);
    delete(&coordinator, &agents, "cp1");
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Leased);
}
