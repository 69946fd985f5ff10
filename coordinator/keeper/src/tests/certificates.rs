//! Tests for certificates and signatures after a long outage, or with a wrong clock.

use liftlock_core::approval::Terms;
use liftlock_proto::plan::Purpose;
use liftlock_trust::approval::Signature;

use super::*;

const NOON: &str = "2026-11-28T12:00:00Z";

/// Enrols a machine, and returns a renewal request. The machine's agent can send this request after
/// its certificate has expired.
fn enrol_machine(coordinator: &Coordinator, node: &str) -> v1::EnrollRequest {
    let (token, key) = (coordinator.token(node), request());
    let certified = coordinator.keeper.enroll(&enrolment(&token.id, &token.secret, node, &key.csr_der));
    let expired_certificate_pem = certified.unwrap().certificate_pem;
    v1::EnrollRequest { expired_certificate_pem, ..enrolment("", "", node, &key.csr_der) }
}

#[test]
fn spare_machine_can_renew_an_expired_certificate_but_a_deleted_node_cannot() {
    let coordinator = Coordinator::with_clock(&Watch::at(NOON));
    let control_plane = coordinator.connect("cp1");
    let (spare, deleted) = (enrol_machine(&coordinator, "w7"), enrol_machine(&coordinator, "w1"));
    control_plane.reports(&coordinator, |facts| {
        facts.cluster.as_mut().unwrap().nodes.retain(|node| node.name != "w1");
    });
    coordinator.clock.set("2026-12-01T12:00:00Z");
    coordinator.keeper.enroll(&spare).unwrap();
    assert_fails(coordinator.keeper.enroll(&deleted), &["has left the cluster"]);
}

#[test]
fn enrolment_error_mentions_the_clock_if_the_clock_was_set_back_after_a_revocation() {
    let coordinator = Coordinator::with_clock(&Watch::at("2027-11-28T12:00:00Z"));
    coordinator.keeper.revoke_token(&coordinator.enrolled("w1"), false, "alice").unwrap();
    coordinator.clock.set(NOON);
    assert_fails(
        coordinator.enroll(&coordinator.token("w1"), "w1"),
        &["until 2027-11-28", "were revoked", "clock"],
    );
}

#[test]
fn new_plan_cannot_be_approved_if_the_signers_clock_is_ahead() {
    let (coordinator, _agents) = prepared(Coordinator::with_clock(&Watch::at(NOON)));
    let terms = Terms { proposed_at_ms: coordinator.clock.unix_ms() + 3_600_000, ..Terms::default() };
    let signature = Signature { purpose: Purpose::Raise, expires_at_ms: u64::MAX, pem: String::new() };
    assert_fails(coordinator.keeper.approve(terms, signature, "alice"), &["clock is ahead"]);
}

#[test]
fn revocation_delays_the_start_of_the_next_certificate_by_one_second() {
    let coordinator = Coordinator::with_clock(&Watch::at(NOON));
    let valid_in = |token| coordinator.enroll(&token, "w1").unwrap().valid_in.as_millis();
    let first = coordinator.token("w1");
    assert_eq!(valid_in(first.clone()), 0);
    coordinator.keeper.revoke_token(&first.id, false, "alice").unwrap();
    assert_eq!(valid_in(coordinator.token("w1")), 1000);
}

#[test]
fn revoking_an_operator_warns_about_used_tokens_that_this_operator_created() {
    let coordinator = Coordinator::with_clock(&Watch::at(NOON));
    let token = |name: &str, creator| {
        let user = Subject::requested(v1::Subject::Operator, name).unwrap();
        coordinator.keeper.create_token(user, &Scope::Unset, 3600, creator).unwrap().0
    };
    let (dan, other) = (token("dan", "alice"), token("dan2", "dan"));
    coordinator.enroll(&dan, "").unwrap();
    coordinator.enroll(&other, "").unwrap();
    let warning = coordinator.keeper.revoke_token(&dan.id, false, "alice").unwrap().unwrap();
    assert!(warning.contains(&format!("still give access: {}.", other.id)), "{warning}");
}
