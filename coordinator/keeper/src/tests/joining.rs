//! Tests for the choice of the control plane that creates a machine's join credentials.

use super::*;

// Invariant: REPLACE-6
#[test]
fn control_planes_are_asked_for_facts_until_one_can_create_the_credentials() {
    let coordinator = Coordinator::new();
    let [mut cp1, mut n1, _w1] = ["cp1", "n1", "w1"].map(|node| coordinator.connect(node));
    let (policy, to_version) = (Policy::default(), KubernetesVersion::new(1, 30, 4));
    let nodes = vec![
        planned("n1", Role::Worker, join(Role::Worker, to_version, &policy)),
        planned("w1", Role::Worker, drain_worker(&policy)),
    ];
    let started = Rollout::start(Plan { to_version, ..plan(nodes) }, "alice".to_owned(), 0);
    let rollout = Rollout { nodes: vec![NodeState::Prepared; 2].into(), ..started };
    let change = Change { rollouts: [(1, rollout)].into(), ..Change::default() };
    coordinator.keeper.commit(&mut coordinator.keeper.lock(), change).unwrap();
    coordinator.keeper.recheck_rollout();
    cp1.reports(&coordinator, |facts| facts.cluster = None);
    let fencing_token = n1.grants().pop().unwrap().fencing_token;
    let ask = FromAgent::AskToJoin(v1::AskToJoin { fencing_token, ..v1::AskToJoin::default() });

    cp1.received();
    n1.sends(&coordinator, ask.clone()).unwrap();
    assert!(matches!(cp1.received()[..], [ToAgent::FactsRequest(_)]));

    cp1.reports(&coordinator, |_| {});
    n1.sends(&coordinator, ask).unwrap();
    let Some(ToAgent::Question(question)) = cp1.received().pop() else { panic!("cp1 was not asked") };
    let outcome = Some(Outcome::Failure("the API server does not answer".to_owned()));
    let answer = v1::Answer { id: question.id, outcome, ..v1::Answer::default() };
    cp1.sends(&coordinator, FromAgent::Answer(answer)).unwrap();
    assert!(matches!(cp1.received()[..], [ToAgent::FactsRequest(_)]));
}
