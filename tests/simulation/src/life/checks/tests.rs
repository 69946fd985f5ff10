//! Shows that each check can fail.

use std::time::Duration;

use liftlock_model::{Fault, Shape, Twin};
use liftlock_proto::plan::Policy;
use liftlock_proto::v1::RolloutPhase;

use super::edits::{Edit, Edits};
use super::quorum::Quorum;
use super::skew;
use super::work::{Run, Upgrades, Wish};
use crate::undo::{EARLIER, LATER};
use crate::violation::Invariant;

fn cluster() -> Twin {
    Twin::new(Shape { control_planes: 3, workers: 1, version: EARLIER, offered: LATER })
}

#[test]
fn lost_edit_is_a_violation_unless_a_warning_has_named_it() {
    let (twin, mut edits) = (cluster(), Edits::default());
    let world = twin.world();
    edits.add("cp1", "/root/notes", Edit::File(Some("mine".to_owned())), world.now());
    edits.accept_losses_in("your settings on cp1 are lost");
    for (began, is_rollback, invariant) in [
        (Duration::ZERO, false, Invariant::EditsStay),
        (Duration::ZERO, true, Invariant::RollbackKeepsEdits),
        (Duration::MAX, true, Invariant::OwnBackup),
    ] {
        assert_eq!(edits.check(&world, began, |_| is_rollback).unwrap_err().invariant, invariant);
    }
    edits.accept_losses_in("/root/notes on cp1 is lost");
    assert_eq!(edits.check(&world, Duration::ZERO, |_| false), Ok(()));
}

#[test]
fn done_without_the_work_is_a_violation() {
    let twin = cluster();
    let world = twin.world();
    for (wish, invariant) in [
        (Wish::Upgrade(LATER), Invariant::WorkRan),
        (Wish::Maintain { nodes: Vec::new(), renew_certificates: false }, Invariant::WorkRan),
        (Wish::Undo { from: LATER, to: EARLIER }, Invariant::UndoReturns),
    ] {
        let run = Run::new(&world, wish, Policy { system_updates: true, ..Policy::default() });
        let check = |phase| run.check(&world, phase, &Upgrades::default());
        assert_eq!(check(RolloutPhase::Aborted), Ok(()));
        assert_eq!(check(RolloutPhase::Raised).unwrap_err().invariant, invariant);
    }
}

#[test]
fn second_stopped_member_of_three_is_a_violation() {
    let (twin, mut quorum) = (cluster(), Quorum::default());
    let mut world = twin.world();
    world.strike("cp3", Fault::PowerFails);
    assert_eq!(quorum.check(&world, |_| Some(Duration::MAX)), Ok(()));
    world.change("cp1", |machine| machine.containers.remove("etcd"));
    assert_eq!(quorum.check(&world, |_| Some(Duration::MAX)).unwrap_err().invariant, Invariant::Quorum);
}

#[test]
fn kubelet_of_a_later_minor_is_a_violation() {
    let twin = cluster();
    let mut world = twin.world();
    assert_eq!(skew::check(&world), Ok(()));
    world.change("w1", |machine| machine.kubelet.as_mut().unwrap().version = LATER);
    assert_eq!(skew::check(&world).unwrap_err().invariant, Invariant::Skew);
}
