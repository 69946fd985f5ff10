//! Tests that a rollback keeps etcd's quorum.

use liftlock_core::cluster::MAX_RECONNECT_S;

use super::*;

/// The control planes report that all members of etcd answer, except `silent`.
fn report_etcd(coordinator: &Coordinator, agents: &[Agent], silent: Option<&str>) {
    let member = |name: &str| v1::EtcdMemberFacts {
        name: name.to_owned(),
        version: if silent == Some(name) { String::new() } else { "3.5.12".to_owned() },
        ..v1::EtcdMemberFacts::default()
    };
    for agent in &agents[..3] {
        agent.reports(coordinator, |facts| {
            let cluster = facts.cluster.as_mut().unwrap();
            cluster.etcd_healthy_members -= u32::from(silent.is_some());
            cluster.etcd.as_mut().unwrap().members = ["cp1", "cp2", "cp3"].map(member).into();
        });
    }
}

/// cp1's lease has failed. The plan accepts `api-outage`, which says nothing about a member that is down.
fn failed(on_failure: OnFailure) -> (Coordinator, Vec<Agent>) {
    let policy = Policy { on_failure, accepted: vec!["api-outage".to_owned()], ..Policy::default() };
    let coordinator = Coordinator::new().with(Keeper::with_gate_recheck);
    let (coordinator, mut agents) = prepared_with(coordinator, &policy, &Conduct::default());
    report_etcd(&coordinator, &agents, None);
    assert_eq!(agents[0].grants().len(), 1);
    agents[0].ends(&coordinator, 1, "kubeadm failed");
    (coordinator, agents)
}

/// An automatic rollback of cp1 waits for cp3's member.
fn waiting() -> (Coordinator, Vec<Agent>) {
    let (coordinator, mut agents) = failed(OnFailure::RollBackCluster);
    report_etcd(&coordinator, &agents, Some("cp3"));
    assert_eq!(agents[0].grants(), []);
    assert_has(&coordinator.reason(), &["no answer from cp3", "--accept api-outage"]);
    (coordinator, agents)
}

// Invariant: ETCD-1
#[test]
fn rollback_that_would_cost_the_quorum_needs_consent() {
    let (coordinator, mut agents) = failed(OnFailure::Halt);
    report_etcd(&coordinator, &agents, Some("cp3"));
    assert_fails(coordinator.keeper.preview(&Order::Rollback(None)), &["--accept api-outage"]);
    assert_fails(coordinator.keeper.order(&Order::Rollback(None), "alice"), &["no answer from cp3"]);
    coordinator.order(&Order::RollbackDespiteOutage(None));
    assert_eq!(agents[0].grants()[0].purpose(), v1::Purpose::RollBack);
}

#[test]
fn restarted_coordinator_suggests_an_outage_only_after_the_agents_had_time_to_report() {
    let coordinator = failed(OnFailure::Halt).0.restarted();
    let refusal = || coordinator.keeper.order(&Order::Rollback(None), "alice").unwrap_err().to_string();
    assert!(refusal().contains("has just started") && !refusal().contains("api-outage"), "{}", refusal());
    coordinator.clock.pass(MAX_RECONNECT_S * 1000);
    assert_has(&refusal(), &["--accept api-outage"]);
}

// Invariant: ETCD-1
#[test]
fn automatic_rollback_waits_for_the_member_or_for_an_operator() {
    let (coordinator, mut agents) = waiting();
    report_etcd(&coordinator, &agents, None);
    assert_eq!(agents[0].grants().len(), 1);

    let (coordinator, mut agents) = waiting();
    coordinator.order(&Order::RollbackDespiteOutage(Some("cp1".parse().unwrap())));
    assert_eq!(agents[0].grants().len(), 1);

    let (coordinator, _agents) = waiting();
    coordinator.order(&Order::Abort);
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Aborted);
}

#[test]
fn rollback_repairs_the_member_that_is_down_without_consent() {
    let (coordinator, mut agents) = failed(OnFailure::RollBackCluster);
    report_etcd(&coordinator, &agents, Some("cp1"));
    assert_eq!(agents[0].grants().len(), 1);
}

// Invariant: ETCD-1
#[test]
fn rollback_of_a_working_control_plane_waits_while_etcd_is_unknown() {
    let (coordinator, mut agents) = failed(OnFailure::RollBackCluster);
    for (unready, grants) in [("", 0), ("etcd failed", 1)] {
        for agent in &agents[..3] {
            agent.reports(&coordinator, |facts| {
                facts.cluster = None;
                unready.clone_into(&mut facts.api_server.as_mut().unwrap().unready);
            });
        }
        assert_eq!(agents[0].grants().len(), grants, "{unready}");
    }
}
