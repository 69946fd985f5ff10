//! Tests that repeat a simulated rollout, with a crash at a different point in each run.
//!
//! Some tests replace a node, and crash an agent or its machine. The first run crashes after the
//! first journal record, the second run after the second record, and so on. Other tests upgrade
//! workers in parallel, and crash the coordinator. Each run crashes just before or just after a
//! different commit. Two tests crash an undo and a maintenance in each of their own steps.

use std::time::Duration;

use liftlock_proto::workers::Share;
use liftlock_simulation::run::{Outcome, run};
use liftlock_simulation::schedule::{Arrives, Commit, End, Moment, Schedule, ScheduledFault};
use liftlock_simulation::workload::{PoolSettings, Pools, Standing, Wanted};
use liftlock_simulation::{authority, maintenance, undo};
use liftlock_testing::sample::Sample;

/// Runs the rollout repeatedly, each time with the fault at the next point of `sample`. Stops
/// after the first run in which the fault does not occur. Every rollout must succeed without an
/// operator's help. Returns the number of points at which the fault occurred.
fn strike_each(quiet: &Schedule, sample: &mut Sample, fault: impl Fn(u64) -> ScheduledFault) -> usize {
    let authority = authority().unwrap();
    let strikes = |&number: &usize| {
        let schedule = Schedule { faults: vec![fault(number as u64)], ..quiet.clone() };
        let ended = run(&schedule, None, &authority, false);
        assert_eq!(ended.violation, None, "with {schedule}");
        assert_eq!(ended.end, Some(Outcome::Raised), "with {schedule}");
        !ended.struck.is_empty()
    };
    sample.points().take_while(strikes).count()
}

// Invariant: REPLACE-6
/// The test runs separately for three machines: the joining machine, the leaving machine, and the
/// control plane that removes the old node from the cluster. Each run crashes only one of these
/// machines, or its agent.
#[test]
fn node_replacement_survives_an_agent_crash_after_any_journal_write() {
    let wanted = Wanted::Replacement { old: "cp3".to_owned(), dead: false };
    let replacement = Schedule { wanted, ..Schedule::plain(3, 1) };
    let mut sample = Sample::one_in(4);
    for what in [End::AgentOnly, End::Power] {
        let away = Duration::from_secs(20);
        let records = ["n1", "cp3", "cp1"].map(|node| {
            let ends = |nth| ScheduledFault::Ends {
                node: node.to_owned(),
                at: Moment::Append(nth, Arrives::All),
                what,
                away,
            };
            strike_each(&replacement, &mut sample, ends)
        });
        assert!(records.iter().all(|records| *records > sample.share_of(3)), "{what:?}: {records:?}");
    }
}

// Invariant: WORKER-1
/// Repeats the upgrade with one coordinator crash per run. There are two runs for each commit to
/// the store: one with a crash before the commit, and one with a crash after it.
#[test]
fn max_unavailable_is_respected_after_a_coordinator_crash_at_any_point() {
    let pool = PoolSettings {
        name: "others".to_owned(),
        max_unavailable: Share::Nodes(2),
        canary: None,
        pause_after: false,
    };
    let workers = vec![Standing { pool: 0, zone: None }; 3];
    let pools = Pools { pools: vec![pool], workers, failure_budget: 0, blocked: None, windows: false };
    let raise = Schedule { wanted: Wanted::Pools(pools), ..Schedule::plain(1, 3) };
    let mut sample = Sample::one_in(4);
    for at in [Commit::Before, Commit::After] {
        let ends = |nth| ScheduledFault::CoordinatorEnds { at: at(nth), away: Duration::from_secs(2) };
        let commits = strike_each(&raise, &mut sample, ends);
        assert!(commits > sample.share_of(40), "{commits} commits");
    }
}

#[test]
fn undo_survives_a_crash_in_each_of_its_own_steps() {
    crash_in_each(&Wanted::Undo, &undo::STEPS);
}

#[test]
fn maintenance_survives_a_crash_in_each_of_its_own_steps() {
    crash_in_each(&Wanted::Maintenance, &maintenance::STEPS);
}

/// Each run crashes once in every one of these steps: before its first change, or after it.
fn crash_in_each(wanted: &Wanted, steps: &[&'static str]) {
    let authority = authority().unwrap();
    for (control_planes, last) in [(1, "cp1"), (3, "cp3")] {
        for (what, nth) in [(End::Agent, 1), (End::AgentOnly, 2), (End::Power, 2)] {
            let ends = |step| ScheduledFault::Ends {
                node: if step == "downgrade-coredns" { last } else { "cp1" }.to_owned(),
                at: Moment::Step(step, nth),
                what,
                away: Duration::from_secs(20),
            };
            let faults = steps.iter().copied().map(ends).collect();
            let schedule = Schedule { wanted: wanted.clone(), faults, ..Schedule::plain(control_planes, 1) };
            let ended = run(&schedule, None, &authority, false);
            assert_eq!(ended.violation, None, "with {schedule}");
            assert_eq!(ended.end, Some(Outcome::Raised), "with {schedule}");
            assert_eq!(ended.struck.values().sum::<u64>(), steps.len() as u64, "with {schedule}");
        }
    }
}
