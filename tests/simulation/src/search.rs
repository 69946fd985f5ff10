//! Runs a large number of schedules. A schedule is a simulated rollout with its faults. If a
//! schedule violates an invariant, this module shrinks the schedule: it keeps only the faults that
//! are needed to reproduce the violation.

use std::collections::BTreeMap;
use std::io::{Write as _, stdout};
use std::num::ParseFloatError;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Parser;
use liftlock_identity::authority::Authority;
use liftlock_identity::clock::SystemClock;
use serde::Serialize;

use super::points::every_point;
use super::run::{Ended, Outcome, run};
use super::sabotage::Sabotage;
use super::schedule::Schedule;
use super::violation::{Invariant, Violation};
use super::{life, lock};

/// Simulates rollouts with random faults.
#[derive(Debug, Parser)]
#[command(name = "simulate")]
struct Args {
    /// How many rollouts to simulate [default: 100000]. If you give --seed without this option, the
    /// program simulates one rollout and prints its full log.
    #[arg(long)]
    schedules: Option<u64>,
    /// The random seed of the first rollout. For each further rollout, the seed increases by 1. A
    /// rollout's seed determines its faults.
    #[arg(long)]
    seed: Option<u64>,
    /// The number of threads [default: the number of processors].
    #[arg(long)]
    jobs: Option<usize>,
    /// Interrupt one upgrade and one rollback at every possible point, not at random points.
    #[arg(long, conflicts_with_all = ["schedules", "seed", "sabotage"])]
    points: bool,
    /// Simulate this many lives of a cluster, each with many operations, from --seed on. For one life,
    /// the program prints its history.
    #[arg(long, value_name = "N", conflicts_with_all = ["schedules", "points", "sabotage"])]
    lives: Option<u64>,
    /// With `--lives 1`, also print every lease, step and change.
    #[arg(long, requires = "lives")]
    verbose: bool,
    /// Inject this deliberate bug into Liftlock, to check that the simulation detects it.
    #[arg(long, value_name = "WHAT")]
    sabotage: Option<Sabotage>,
    /// Print only the last line, which is JSON.
    #[arg(long)]
    json: bool,
}

/// The number of simulated runs if neither `--schedules` nor `--seed` is given.
const SCHEDULES: u64 = 100_000;

/// The combined result of all simulated runs (schedules).
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The number of simulated runs (schedules).
    pub schedules: u64,
    /// The number of events. One event is the arrival of a message at the coordinator, or an
    /// advance of the simulated clock.
    pub events: u64,
    /// How often each kind of fault occurred.
    pub faults: BTreeMap<&'static str, u64>,
    /// The number of simulated runs (schedules) in which a plan was applied.
    pub applied: u64,
    /// How many rollouts ended with every node at the target version.
    pub raised: u64,
    /// How many rollouts ended with every node at its old version.
    pub rolled_back: u64,
    /// How many rollouts were aborted by an operator.
    pub aborted: u64,
    /// The number of rollouts in which the simulated operator had to decide how to continue.
    pub asks: u64,
    /// How many schedules broke an invariant.
    pub violations: u64,
    /// The time from the start of the first schedule to the end of the last one, in seconds.
    pub wall_s: f64,
    /// The first schedule that broke an invariant.
    #[serde(skip)]
    pub broken: Option<(Schedule, Violation)>,
}

impl Report {
    /// Returns three averages per schedule: the duration, the number of events and the number of
    /// faults.
    fn of_each(&self) -> Result<(Duration, f64, f64)> {
        let schedules: f64 = self.schedules.max(1).to_string().parse()?;
        let each = |count: u64| Ok::<_, ParseFloatError>(count.to_string().parse::<f64>()? / schedules);
        let time = Duration::from_secs_f64(self.wall_s / schedules);
        Ok((time, each(self.events)?, each(self.faults.values().sum())?))
    }

    /// Adds the result of one simulated run to the report.
    pub(super) fn add(&mut self, schedule: Schedule, ended: Ended) {
        self.schedules += 1;
        self.events += ended.events;
        self.applied += u64::from(ended.applied);
        for (kind, count) in ended.struck {
            *self.faults.entry(kind).or_default() += count;
        }
        match ended.end {
            Some(Outcome::Raised) => self.raised += 1,
            Some(Outcome::RolledBack) => self.rolled_back += 1,
            Some(Outcome::Aborted) => self.aborted += 1,
            Some(Outcome::Asks) => self.asks += 1,
            None => {}
        }
        if let Some(violation) = ended.violation {
            self.violations += 1;
            self.broken.get_or_insert((schedule, violation));
        }
    }
}

/// Calls `work` on several threads. All of them add their results to the same report.
pub(super) fn in_parallel(jobs: usize, work: impl Fn(&Mutex<Report>) + Sync) -> Report {
    let began = Instant::now();
    let report = Mutex::new(Report::default());
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| work(&report));
        }
    });
    let report = report.into_inner().unwrap_or_else(PoisonError::into_inner);
    Report { wall_s: began.elapsed().as_secs_f64(), ..report }
}

/// Creates a CA for the simulated coordinators. A coordinator cannot start without a CA, although
/// it issues no certificates in the simulation.
pub fn authority() -> Result<Arc<Authority>> {
    let folder = tempfile::tempdir().context("a folder for the CA")?;
    Ok(Arc::new(Authority::open(folder.path(), &SystemClock)?))
}

/// Runs one simulation with the faults in `schedule`. A panic counts as a broken invariant. If
/// `keep_log` is true, the result contains a log of everything that happened.
pub(super) fn run_one(
    schedule: &Schedule,
    sabotage: Option<Sabotage>,
    authority: &Arc<Authority>,
    keep_log: bool,
) -> Ended {
    let ended = catch_unwind(AssertUnwindSafe(|| run(schedule, sabotage, authority, keep_log)));
    ended.unwrap_or_else(|_| Ended {
        violation: Some(Violation {
            invariant: Invariant::NoPanic,
            seen: "the code panicked: see the message above".to_owned(),
        }),
        ..Ended::default()
    })
}

/// Runs one schedule for each seed, starting at `first_seed`. Stops after `schedules` schedules, or
/// at the first schedule that breaks an invariant.
pub fn simulate(
    first_seed: u64,
    schedules: u64,
    jobs: usize,
    sabotage: Option<Sabotage>,
    authority: &Arc<Authority>,
) -> Report {
    let next = AtomicU64::new(0);
    in_parallel(jobs, |report| {
        while lock(report).broken.is_none() {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= schedules {
                break;
            }
            let schedule = Schedule::of(first_seed.wrapping_add(number));
            let ended = run_one(&schedule, sabotage, authority, false);
            lock(report).add(schedule, ended);
        }
    })
}

/// Removes every fault that is not needed to violate `invariant`, and returns the shorter schedule.
pub fn shortest(
    schedule: &Schedule,
    invariant: Invariant,
    sabotage: Option<Sabotage>,
    authority: &Arc<Authority>,
) -> Schedule {
    let mut shortest = schedule.clone();
    loop {
        let mut shorter = (0..shortest.faults.len()).map(|index| shortest.without(index));
        let still = shorter.find(|less| {
            run_one(less, sabotage, authority, false)
                .violation
                .is_some_and(|seen| seen.invariant == invariant)
        });
        match still {
            Some(less) => shortest = less,
            None => return shortest,
        }
    }
}

/// Runs the program `simulate`.
pub fn main() -> Result<ExitCode> {
    let args = Args::parse();
    let authority = authority()?;
    let jobs = args.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    if let Some(lives) = args.lives {
        let first = args.seed.unwrap_or(1);
        let tally =
            life::simulate(first..first.saturating_add(lives), jobs, args.verbose, &authority, |lived| {
                // If the output is closed, the tally's line fails too, and says so.
                if lives == 1 && !args.json {
                    _ = writeln!(stdout(), "{}", lived.history.join("\n"));
                }
                if let Some(violation) = lived.violation.as_ref().filter(|_| !args.json) {
                    _ = writeln!(stdout(), "seed {}: {violation}", lived.seed);
                }
            });
        writeln!(stdout(), "{}", serde_json::to_string(&tally)?)?;
        return Ok(if tally.passed == tally.lives { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let (first, schedules) = match (args.seed, args.schedules) {
        (Some(seed), None) => (seed, 1),
        (seed, schedules) => (seed.unwrap_or(1), schedules.unwrap_or(SCHEDULES)),
    };
    let report = if args.points {
        every_point(1, jobs, &authority)
    } else {
        simulate(first, schedules, jobs, args.sabotage, &authority)
    };
    if let Some((schedule, violation)) = &report.broken {
        writeln!(stdout(), "{violation}\nwith {schedule}")?;
        let shortest = shortest(schedule, violation.invariant, args.sabotage, &authority);
        writeln!(stdout(), "The shortest schedule that breaks the same invariant: {shortest}")?;
        for line in run_one(&shortest, args.sabotage, &authority, true).story {
            writeln!(stdout(), "{line}")?;
        }
    } else if schedules == 1 && !args.json {
        let schedule = Schedule::of(first);
        writeln!(stdout(), "{schedule}")?;
        for line in run_one(&schedule, args.sabotage, &authority, true).story {
            writeln!(stdout(), "{line}")?;
        }
    } else if !args.json {
        let (each, events, faults) = report.of_each()?;
        let schedules = report.schedules;
        writeln!(
            stdout(),
            "{schedules} schedules on {jobs} threads; on average {each:?}, {events:.0} events and {faults:.2} faults each"
        )?;
    }
    writeln!(stdout(), "{}", serde_json::to_string(&report)?)?;
    Ok(if report.violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
