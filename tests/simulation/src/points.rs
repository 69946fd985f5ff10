//! Interrupts a simulated upgrade and a simulated rollback at every point where a crash could
//! matter. Each run is interrupted at one of these points:
//!
//! - before a change to a node
//! - at an append to the node's journal
//! - during a command on the node
//! - before or after a commit to the coordinator's store
//! - at a fixed time; these times are a few seconds apart

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use liftlock_identity::authority::Authority;
use liftlock_proto::plan::OnFailure;

use super::lock;
use super::run::Outcome;
use super::schedule::{Arrives, Commit, End, Moment, Outage, Schedule, ScheduledFault, Way};
use super::search::{Report, in_parallel, run_one};
use super::violation::{Invariant, Violation};

/// How long a fault suspends an agent or cuts it off from the network. This is long enough for the
/// agent's lease to expire.
const AWAY: Duration = Duration::from_secs(45);

/// The test tries many start times for an outage, and this is the interval between them. The nth
/// simulation run starts the outage at n × `EVERY`.
const EVERY: Duration = Duration::from_secs(3);

/// The number of the change that fails on the worker `w1`. The failure triggers the rollback of the
/// cluster, because the failed step is not retried.
const FAILS: u64 = 6;

/// Returns one fault of each kind. The caller uses [`at_point`] to schedule each fault at a point
/// in the rollout.
fn faults() -> Vec<ScheduledFault> {
    let mut faults = Vec::new();
    for node in ["cp1", "cp2", "w1"].map(str::to_owned) {
        for what in [End::Agent, End::AgentOnly, End::Power] {
            let ends =
                |at| ScheduledFault::Ends { node: node.clone(), at, what, away: Duration::from_secs(10) };
            faults.push(ends(Moment::Change(0)));
            faults.extend(Arrives::ALL.map(|arrives| ends(Moment::Append(0, arrives))));
        }
        let (at, lasts) = (Duration::ZERO, AWAY);
        faults.push(ScheduledFault::ChildDies { node: node.clone(), nth: 0 });
        let outages = Way::ALL.map(|way| Outage::Network(node.clone(), way));
        let outages = outages.into_iter().chain([Outage::Agent(node)]);
        faults.extend(outages.map(|of| ScheduledFault::Outage { of, at, lasts }));
    }
    let away = Duration::from_secs(5);
    faults
        .extend([Commit::Before(0), Commit::After(0)].map(|at| ScheduledFault::CoordinatorEnds { at, away }));
    faults
}

/// Makes `fault` occur at the `n`th possible point, such as the `n`th commit to the store. `n`
/// starts at 1.
fn at_point(mut fault: ScheduledFault, n: u64) -> ScheduledFault {
    match &mut fault {
        ScheduledFault::Ends { at: Moment::Change(nth) | Moment::Append(nth, _), .. }
        | ScheduledFault::ChildDies { nth, .. }
        | ScheduledFault::CoordinatorEnds { at: Commit::Before(nth) | Commit::After(nth), .. } => *nth = n,
        ScheduledFault::Outage { at, .. } => *at = EVERY * u32::try_from(n).unwrap_or(u32::MAX),
        _ => {}
    }
    fault
}

/// Runs one simulated rollout for each kind of fault and each point at which the fault can occur. A
/// `stride` of n tests only every nth point. Stops at the first rollout that breaks an invariant or
/// needs an operator.
pub fn every_point(stride: usize, jobs: usize, authority: &Arc<Authority>) -> Report {
    let upgrade = Schedule::plain(2, 1);
    let fails = ScheduledFault::ChangeFails { node: "w1".to_owned(), nth: FAILS };
    let rollback =
        Schedule { on_failure: OnFailure::RollBackCluster, faults: vec![fails], ..upgrade.clone() };
    let with_faults = |quiet: Schedule| faults().into_iter().map(move |fault| (quiet.clone(), fault));
    let series: Vec<_> = [upgrade, rollback].into_iter().flat_map(with_faults).collect();
    let next = AtomicUsize::new(0);
    in_parallel(jobs, |report| {
        while let Some((quiet, fault)) = series.get(next.fetch_add(1, Ordering::Relaxed)) {
            for n in (1..).step_by(stride) {
                if lock(report).broken.is_some() {
                    return;
                }
                let mut schedule = quiet.clone();
                schedule.faults.push(at_point(fault.clone(), n));
                let mut ended = run_one(&schedule, None, authority, false);
                if !ended.struck.contains_key(fault.kind()) {
                    break;
                }
                if ended.violation.is_none()
                    && !matches!(ended.end, Some(Outcome::Raised | Outcome::RolledBack))
                {
                    let seen = format!("it ended with {:?}", ended.end);
                    ended.violation = Some(Violation { invariant: Invariant::AsksNobody, seen });
                }
                lock(report).add(schedule, ended);
            }
        }
    })
}
