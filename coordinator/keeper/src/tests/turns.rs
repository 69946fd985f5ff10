//! Tests in which the messages of several agents share a turn.

use super::budget::{two_at_a_time, workers_are_due};
use super::*;

/// Makes w1 and w2 report a step and the end of their leases, in one turn. The store takes only
/// `commits` more commits. Returns the agents of the three workers.
fn end_together(coordinator: &Coordinator, commits: usize) -> Vec<Agent> {
    let mut workers = workers_are_due(coordinator, two_at_a_time()).split_off(3);
    coordinator.store.fill_up_after(commits);
    coordinator.keeper.turn(|turn| {
        for (token, agent) in (4..=5).zip(&mut workers) {
            drop(agent.received());
            for message in [drain(token, 1, v1::StepState::Started), FromAgent::LeaseEnd(end(token, ""))] {
                assert!(turn.handle_message(&agent.node, agent.session, message).unwrap());
            }
            assert!(!is_recorded(agent), "nothing is stored yet");
        }
    });
    let (stored, kept) =
        (Saved::load(&coordinator.store.copy()).unwrap(), coordinator.keeper.lock().saved.clone());
    assert_eq!((kept.fence, kept.rollouts, kept.history), (stored.fence, stored.rollouts, stored.history));
    workers
}

fn is_recorded(agent: &mut Agent) -> bool {
    agent.received().iter().any(|message| matches!(message, ToAgent::LeaseEndRecorded(_)))
}

// Invariant: SIZE-4
#[test]
fn reports_of_a_turn_need_one_commit_and_the_next_lease_another() {
    let coordinator = Coordinator::new();
    let mut workers = end_together(&coordinator, 2);
    assert!(workers[..2].iter_mut().all(is_recorded));
    assert_eq!((workers[2].grants().len(), coordinator.keeper.failure()), (1, None));
}

// Invariant: LEASE-6
#[test]
fn turn_that_cannot_be_stored_is_taken_back_and_not_confirmed() {
    let coordinator = Coordinator::new();
    let mut workers = end_together(&coordinator, 0);
    assert!(!workers.iter_mut().any(is_recorded));
    assert_eq!(
        (coordinator.node("w1").phase(), coordinator.count("step-started")),
        (v1::NodePhase::Leased, 0)
    );
}

// Invariant: LEASE-2
#[test]
fn lease_that_cannot_be_stored_is_neither_sent_nor_renewed() {
    let coordinator = Coordinator::new();
    let mut workers = end_together(&coordinator, 1);
    assert!(workers[..2].iter_mut().all(is_recorded));
    assert_eq!(workers[2].grants(), []);
    let renewal = v1::RenewLease { fencing_token: 6, ..Default::default() };
    assert_eq!(coordinator.keeper.renew(&workers[2].node, &renewal).unwrap(), None);
}
