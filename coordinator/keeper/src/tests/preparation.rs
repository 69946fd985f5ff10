//! Tests for what the coordinator does with the rehearsals of the nodes.

use liftlock_proto::v1::{RehearsalCheck, RehearsalVerdict, UpgradeRehearsal};

use super::*;

fn rehearsed(coordinator: &Coordinator, agent: &Agent, verdict: Option<RehearsalVerdict>) {
    let checks = |verdict| vec![RehearsalCheck::new("kubelet", verdict, "its words")];
    let rehearsal = verdict.map(|verdict| UpgradeRehearsal { checks: checks(verdict), duration_ms: 1 });
    let report = v1::PrepareReport {
        plan_id: coordinator.rollout().plan.unwrap().id,
        failure: String::new(),
        rehearsal,
    };
    agent.sends(coordinator, FromAgent::PrepareReport(report)).unwrap();
}

// Invariant: REHEARSE-2
#[test]
fn refusal_on_the_last_node_comes_before_the_first_lease() {
    let coordinator = Coordinator::new();
    let mut agents = coordinator.connect_all();
    coordinator.apply();
    assert!(
        agents[3].received().iter().any(|order| matches!(order, ToAgent::Prepare(order) if order.rehearse))
    );
    prepare_all(&coordinator, &agents[..3]);
    rehearsed(&coordinator, &agents[3], Some(RehearsalVerdict::Refused));
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Halted);
    assert_has(&coordinator.node("w1").failure, &["kubelet", "its words", "--accept rehearsal"]);
    assert_eq!(coordinator.count("lease-granted"), 0);
    coordinator.order(&Order::Retry("w1".parse().unwrap()));
    rehearsed(&coordinator, &agents[3], Some(RehearsalVerdict::Passed));
    assert_eq!((agents[0].grants().len(), coordinator.rollout().warnings), (1, Vec::new()));
}

#[test]
fn older_agents_do_not_block_and_cause_one_warning() {
    let coordinator = Coordinator::new();
    let mut agents = coordinator.connect_all();
    coordinator.apply();
    for agent in agents.iter().chain(&agents) {
        rehearsed(&coordinator, agent, None);
    }
    assert_eq!((agents[0].grants().len(), coordinator.count("step-remarked")), (1, NODES.len()));
    let [warning] = &coordinator.rollout().warnings[..] else { panic!("not one warning") };
    assert_has(warning, &["not rehearsed", "too old"]);
}
