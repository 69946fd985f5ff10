//! Tests of agent upgrades. The coordinator waits for an upgraded agent to reconnect. In the
//! meantime, it grants that node no lease and upgrades no other agent.

use super::*;

/// Asks a node's agent to upgrade itself. The operator does not wait for the answer.
fn upgrade_agent(coordinator: &Coordinator, node: &str) -> Result<()> {
    let asked = v1::Asked { kind: Some(v1::asked::Kind::UpgradeAgent(v1::UpgradeAgent::default())) };
    coordinator.keeper.lock().put_question(&node.parse().unwrap(), asked, 0).map(drop)
}

#[test]
fn node_gets_no_lease_while_its_agent_is_being_upgraded() {
    let coordinator = Coordinator::new();
    let mut agents = coordinator.connect_all();
    upgrade_agent(&coordinator, "cp1").unwrap();
    assert_fails(upgrade_agent(&coordinator, "w1"), &["the agent on cp1 is being upgraded"]);
    coordinator.apply();
    prepare_all(&coordinator, &agents);
    assert_eq!(agents[0].grants(), []);
    assert_has(
        &coordinator.reason(),
        &["liftlock-agent on cp1 is being upgraded", "The rollout continues when the agent reconnects"],
    );
    agents.remove(0).leaves(&coordinator);
    let mut back = coordinator.connect("cp1");
    assert_eq!(back.grants().len(), 1);
    assert_eq!(coordinator.reason(), "");
    assert_fails(upgrade_agent(&coordinator, "w1"), &["is running", "`liftlock pause`"]);
}

#[test]
fn failed_agent_upgrade_does_not_prevent_the_kubernetes_upgrade_of_the_node() {
    let coordinator = Coordinator::new();
    let mut agents = coordinator.connect_all();
    drop(agents[0].received());
    upgrade_agent(&coordinator, "cp1").unwrap();
    agents[0].answers_next(&coordinator, Outcome::Failure("the disk is full".to_owned()));
    coordinator.apply();
    prepare_all(&coordinator, &agents);
    assert_eq!(agents[0].grants().len(), 1);
}

/// Records that the operator `alice` has started an agent upgrade on `node`. The new version is
/// 0.2.0-1.
fn start_upgrade(coordinator: &Coordinator, node: &str) -> Result<()> {
    coordinator.keeper.start_agent_upgrade(&node.parse().unwrap(), "0.2.0-1", "alice")
}

/// Agents are upgraded one at a time. The next upgrade is refused until the previous agent has
/// reconnected, or until an operator has revoked that agent's certificate.
#[test]
fn next_agent_cannot_be_upgraded_until_the_previous_agent_has_reconnected() {
    let coordinator = Coordinator::new();
    let token = coordinator.enrolled("cp1");
    let cp1 = coordinator.connect("cp1");
    start_upgrade(&coordinator, "cp1").unwrap();
    cp1.leaves(&coordinator);

    let restarted = coordinator.restarted();
    let _w1 = restarted.connect("w1");
    let lost =
        ["until the agent on cp1 reconnects with its new version 0.2.0-1", "`liftlock token revoke ID`"];
    assert_fails(start_upgrade(&restarted, "w1"), &lost);
    assert_fails(upgrade_agent(&restarted, "w1"), &lost);
    let _cp1 = restarted.connect("cp1");
    start_upgrade(&restarted, "w1").unwrap();

    let _w1 = coordinator.connect("w1");
    assert_fails(start_upgrade(&coordinator, "w1"), &lost);
    coordinator.keeper.revoke_token(&token, false, "alice").unwrap();
    start_upgrade(&coordinator, "w1").unwrap();
}

#[test]
fn agent_upgrade_is_complete_when_the_agent_connects_with_its_new_version() {
    let coordinator = Coordinator::new();
    coordinator.enrolled("cp1");
    let (cp1, _w1) = (coordinator.connect("cp1"), coordinator.connect("w1"));
    start_upgrade(&coordinator, "cp1").unwrap();
    cp1.leaves(&coordinator);
    let node: NodeName = "cp1".parse().unwrap();
    for (version, is_back) in [("0.1.0", false), ("0.2.0", true)] {
        let (outbox, _inbox) = mpsc::channel(64);
        let hello = v1::Hello {
            agent_version: version.to_owned(),
            step_list_version: STEP_LIST_VERSION,
            ..v1::Hello::default()
        };
        let session = coordinator.keeper.open_session(&node, None, hello, outbox).unwrap();
        coordinator.keeper.close_session(&node, session);
        assert_eq!(start_upgrade(&coordinator, "w1").is_ok(), is_back, "{version}");
    }
}

#[test]
fn failed_agent_upgrade_does_not_block_the_upgrade_of_other_agents() {
    let coordinator = Coordinator::new();
    coordinator.enrolled("cp1");
    let (mut cp1, _w1) = (coordinator.connect("cp1"), coordinator.connect("w1"));
    drop(cp1.received());
    start_upgrade(&coordinator, "cp1").unwrap();
    upgrade_agent(&coordinator, "cp1").unwrap();
    cp1.answers_next(&coordinator, Outcome::Failure("the disk is full".to_owned()));
    let (_, last) = coordinator.keeper.history(None).pop().unwrap();
    assert_has(&last.text, &["cp1 could not be upgraded to version 0.2.0-1. Cause: the disk is full"]);
    cp1.leaves(&coordinator);
    upgrade_agent(&coordinator, "w1").unwrap();
}
