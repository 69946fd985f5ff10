use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use liftlock_model::memory_disk::{AppendFault, MemoryDisk};
use liftlock_model::{Outcome, Shape, Twin};
use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::Purpose;
use liftlock_proto::version::KubernetesVersion;
use serde_json::json;

use super::*;
use crate::context::TimeSpent;
use crate::journal::Header;
use crate::recovery::{Journals, LeaseAction};
use crate::step::StepPolicy;

const TTL: Duration = Duration::from_secs(30);

/// A test node with one journal. Each fake step makes two changes to this node.
#[derive(Clone)]
struct Bench {
    twin: Twin,
    disk: MemoryDisk,
    effects: Arc<Mutex<BTreeSet<String>>>,
    events: Arc<Mutex<Vec<String>>>,
    behaviour: Arc<Behaviour>,
}

/// The number of times that each kind of fault occurs in the fake steps.
#[derive(Default)]
struct Behaviour {
    /// How many times a fake step fails halfway, between its first and its second change.
    fail: AtomicU32,
    /// How many times a fake step's child process is killed halfway through the step.
    killed: AtomicU32,
    /// How many times a fake step falsely reports success after making only the first of its two
    /// changes.
    deceive: AtomicU32,
    /// How many times the agent crashes while a fake step runs.
    die: AtomicU32,
    /// How many times the lease expires while a fake step runs.
    outlast: AtomicU32,
    /// How many more times the `check` method of a fake step will fail.
    blind: AtomicU32,
    /// How many more times a fake step will fail with `StepFailure::Refused`.
    refuse: AtomicU32,
    /// How many attempts to undo a fake step will fail.
    cling: AtomicU32,
    attempts: AtomicU32,
}

fn take(counter: &AtomicU32) -> bool {
    counter.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
}

struct FakeStep {
    bench: Bench,
    name: &'static str,
}

impl FakeStep {
    fn effect(&self, half: u8) -> String {
        format!("{}/{half}", self.name)
    }

    fn there(&self) -> Vec<String> {
        let effects = self.bench.effects.lock().unwrap();
        effects.iter().filter(|effect| effect.starts_with(&format!("{}/", self.name))).cloned().collect()
    }

    fn bring_about(&self, cx: &Context, half: u8) -> Result<(), StepFailure> {
        cx.permit()?;
        self.bench.effects.lock().unwrap().insert(self.effect(half));
        Ok(())
    }
}

#[async_trait]
impl StepRunner for FakeStep {
    async fn check(&self, _cx: &Context) -> Result<Observed, StepFailure> {
        if take(&self.bench.behaviour.blind) {
            return Err(StepFailure::Unproven("the API does not answer".to_owned()));
        }
        Ok(match self.there().len() {
            0 => Observed::Absent,
            1 => Observed::Partial,
            _ => Observed::Done,
        })
    }

    async fn capture(&self, _cx: &Context) -> Result<PreState, StepFailure> {
        Ok(json!(self.there()))
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        assert_eq!(pre, &json!([]), "{} got the state of a half-changed node as the original", self.name);
        let behaviour = &self.bench.behaviour;
        if take(&behaviour.refuse) {
            return Err(StepFailure::Refused("an operator has to act".to_owned()));
        }
        self.bring_about(cx, 1)?;
        cx.timed(TimeSpent::Child, cx.host.clock.sleep(Duration::from_millis(70))).await;
        if take(&behaviour.die) {
            pending::<()>().await;
        }
        if take(&behaviour.outlast) {
            cx.host.clock.sleep(TTL).await;
        }
        if take(&behaviour.fail) {
            return Err(StepFailure::Unproven("it broke".to_owned()));
        }
        if take(&behaviour.killed) {
            let argv = ["apt-get".to_owned()].into();
            let signal = "signal 9 (SIGKILL)".to_owned();
            return Err(HostError::CommandKilled { argv, signal, output: String::new() }.into());
        }
        if take(&behaviour.deceive) {
            return Ok(());
        }
        self.bring_about(cx, 2)
    }

    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        assert_eq!(pre, &json!([]));
        if take(&self.bench.behaviour.cling) {
            return Err(StepFailure::Unproven("another process holds the lock".to_owned()));
        }
        for half in [2, 1] {
            cx.permit()?;
            self.bench.effects.lock().unwrap().remove(&self.effect(half));
            if take(&self.bench.behaviour.die) {
                pending::<()>().await;
            }
        }
        Ok(())
    }

    fn policy(&self) -> StepPolicy {
        let attempts = self.bench.behaviour.attempts.load(Ordering::Relaxed).max(1);
        StepPolicy { attempts, ..StepPolicy::default() }
    }
}

impl Reporter for Bench {
    fn line(&self, _step: &str, _line: &str) {}
    fn spent(&self, _on: TimeSpent, _during: std::ops::Range<Duration>) {}
}

impl Observer for Bench {
    fn journalled(&self, step: &str, attempt: u32, event: &Event) {
        self.events.lock().unwrap().push(format!("{step} {} {attempt}", event.name()));
    }
}

const STEPS: [&str; 3] = ["etcd-snapshot", "restart-kubelet", "restore-schedulability"];

fn version() -> KubernetesVersion {
    "v1.20.2".parse().unwrap()
}

fn header(token: u64) -> Header {
    let steps = vec![
        Step::EtcdSnapshot {},
        Step::RestartKubelet { version: version() },
        Step::RestoreSchedulability {},
    ];
    let (node, plan) = ("cp1".parse().unwrap(), "p-0123456789ab".parse().unwrap());
    Header::new(node, plan, "0123456789ab".to_owned(), FencingToken(token), Purpose::Raise, steps)
}

/// Returns the header of a lease that rolls back the earlier test lease (fencing token 7).
fn rollback() -> Header {
    Header { purpose: Purpose::RollBack, ..header(8) }
}

impl Bench {
    fn new(behaviour: Behaviour) -> Self {
        let from = "v1.19.7".parse().unwrap();
        Self {
            twin: Twin::new(Shape { control_planes: 1, workers: 0, version: from, offered: version() }),
            disk: MemoryDisk::default(),
            effects: Arc::default(),
            events: Arc::default(),
            behaviour: Arc::new(behaviour),
        }
    }

    fn journals(&self) -> Journals {
        Journals::new(Arc::new(self.disk.clone()), "/journal".into(), "cp1".parse().unwrap()).unwrap()
    }

    fn gear(&self, token: u64) -> EngineDeps {
        let host = self.twin.host("cp1");
        let deadline = host.clock.monotonic() + TTL;
        let bench = self.clone();
        EngineDeps {
            node: "cp1".parse().unwrap(),
            lease: Arc::new(Lease::new(FencingToken(token), deadline)),
            reporter: Arc::new(self.clone()),
            observer: Arc::new(self.clone()),
            steps: Arc::new(move |step| {
                Some(Box::new(FakeStep { bench: bench.clone(), name: step.name() }) as _)
            }),
            host,
        }
    }

    /// Creates an engine for this lease, in the same way as an agent that has just started.
    fn engine(&self, lease: Header) -> Engine {
        let (granted_at_ms, gear) = (self.twin.host("cp1").clock.unix_ms(), self.gear(lease.token.0));
        match self.journals().begin(Header { granted_at_ms, ..lease }).unwrap() {
            LeaseAction::Run(journal) => Engine::new(journal, gear),
            LeaseAction::Ended(end) => panic!("the lease has ended already: {end:?}"),
        }
    }

    fn run(&self, lease: Header) -> Outcome<Result<End, Stopped>> {
        let mut engine = self.engine(lease);
        self.twin.drive(engine.run())
    }

    fn ended(&self, lease: Header) -> End {
        self.run(lease).done().expect("the engine is stuck").expect("the lease has ended")
    }

    /// Runs the lease with a simulated crash, and returns how the lease ends. The first `at` writes
    /// to the journal succeed, and the next write fails with `fault`. The function checks that the
    /// steps have made exactly `effects` changes so far. Then it continues the lease.
    fn ended_after_a_crash(&self, lease: &Header, at: usize, fault: AppendFault, effects: usize) -> End {
        let mut engine = self.engine(lease.clone());
        self.disk.fail_append(at, fault);
        let stopped = self.twin.drive(engine.run()).done().unwrap().unwrap_err();
        assert!(matches!(stopped, Stopped::Journal(_)), "append {at} {fault:?}: {stopped}");
        assert_eq!(self.effects(), effects, "append {at} {fault:?}");
        match self.journals().begin(lease.clone()).unwrap() {
            LeaseAction::Ended(end) => {
                assert_eq!(fault, AppendFault::Unacknowledged, "append {at}");
                end
            }
            LeaseAction::Run(journal) => {
                let mut engine = Engine::new(journal, self.gear(lease.token.0));
                self.twin.drive(engine.run()).done().unwrap().unwrap()
            }
        }
    }

    fn effects(&self) -> usize {
        self.effects.lock().unwrap().len()
    }

    fn events(&self) -> Vec<String> {
        std::mem::take(&mut self.events.lock().unwrap())
    }
}

const FAULTS: [AppendFault; 3] = [AppendFault::Lost, AppendFault::Torn, AppendFault::Unacknowledged];

fn all(counter: u32) -> AtomicU32 {
    AtomicU32::new(counter)
}

#[test]
fn lease_runs_each_step_exactly_once() {
    let bench = Bench::new(Behaviour::default());
    let end = bench.ended(header(7));
    assert_eq!(end.failure, None);
    assert_eq!((end.spent.child_ms, end.lease_ms), (210, 210));
    let expected: Vec<String> =
        STEPS.iter().flat_map(|step| [format!("{step} started 1"), format!("{step} succeeded 1")]).collect();
    assert_eq!(bench.events(), expected);
    assert_eq!(bench.effects(), 6);
}

#[test]
fn step_is_skipped_if_its_work_is_already_done() {
    let bench = Bench::new(Behaviour::default());
    bench.effects.lock().unwrap().extend(["restart-kubelet/1".to_owned(), "restart-kubelet/2".to_owned()]);
    assert_eq!(bench.ended(header(7)).failure, None);
    assert!(bench.events().contains(&"restart-kubelet adopted 0".to_owned()));
}

// Invariant: CRASH-2
#[test]
fn agent_finishes_its_steps_after_a_crash_at_any_journal_write() {
    // Simulate a crash at each journal write in turn. `at` is the index of the write, from 0. Each
    // step writes two records: one before its changes (even `at`) and one after them (odd `at`).
    // The last write records the end of the lease.
    for at in 0..=2 * STEPS.len() {
        for fault in FAULTS {
            let bench = Bench::new(Behaviour::default());
            let end = bench.ended_after_a_crash(&header(7), at, fault, at.div_ceil(2) * 2);
            assert_eq!((end.failure, bench.effects()), (None, 6), "append {at} {fault:?}");
        }
    }
}

#[test]
fn step_keeps_its_saved_rollback_data_across_agent_crashes() {
    let bench = Bench::new(Behaviour { die: all(3), ..Behaviour::default() });
    for _ in 0..3 {
        assert_eq!(bench.run(header(7)).done().map(|_| ()), None, "it did not die");
    }
    assert_eq!(bench.ended(header(7)).failure, None);
    let expected = ["started 1", "started 2", "started 3", "started 4", "succeeded 4"];
    assert_eq!(bench.events()[..5], expected.map(|event| format!("etcd-snapshot {event}")));
}

#[test]
fn time_without_power_counts_as_waiting() {
    let bench = Bench::new(Behaviour { die: all(1), ..Behaviour::default() });
    assert_eq!(bench.run(header(7)).done().map(|_| ()), None, "it did not die");
    let outage = Duration::from_mins(10);
    bench.twin.drive(bench.twin.host("cp1").clock.sleep(outage)).done().unwrap();
    let End { lease_ms, spent, .. } = bench.ended(header(7));
    assert!(Duration::from_millis(spent.wait_ms) >= outage, "{spent:?}");
    assert_eq!(lease_ms, spent.child_ms + spent.wait_ms);
}

#[test]
fn lease_fails_if_the_agent_crashes_too_often_during_one_step() {
    let bench = Bench::new(Behaviour { die: all(u32::MAX), ..Behaviour::default() });
    for _ in 0..MAX_INTERRUPTIONS {
        assert_eq!(bench.run(header(7)).done().map(|_| ()), None, "it did not die");
    }
    let failure = bench.ended(header(7)).failure.unwrap();
    assert!(failure.contains("etcd-snapshot") && failure.contains("interrupted 5 times"), "{failure}");
}

#[test]
fn step_is_retried_as_often_as_its_policy_allows() {
    let bench = Bench::new(Behaviour { fail: all(2), attempts: all(3), ..Behaviour::default() });
    assert_eq!(bench.ended(header(7)).failure, None);
    let expected = ["started 1", "failed 1", "started 2", "failed 2", "started 3", "succeeded 3"];
    assert_eq!(bench.events()[..6], expected.map(|event| format!("etcd-snapshot {event}")));
    let failing_check = Bench::new(Behaviour { blind: all(1), attempts: all(2), ..Behaviour::default() });
    assert_eq!(failing_check.ended(header(7)).failure, None);
}

/// If the step's command is killed a second time, the engine pauses before the next attempt.
#[test]
fn first_retry_of_a_killed_command_is_immediate_but_the_second_is_delayed() {
    for (killed, pauses) in [(1, 0), (2, 1)] {
        let bench = Bench::new(Behaviour { killed: all(killed), attempts: all(3), ..Behaviour::default() });
        let end = bench.ended(header(7));
        assert_eq!(end.failure, None);
        let paused = Duration::from_millis(end.lease_ms - end.spent.child_ms);
        assert_eq!(paused, StepPolicy::default().pause * pauses, "killed {killed} times");
    }
}

#[test]
fn failed_step_ends_the_lease_and_no_later_step_runs() {
    let normal = Behaviour::default;
    for (behaviour, failure, effects) in [
        (Behaviour { fail: all(2), attempts: all(2), ..normal() }, "it broke", 1),
        (
            Behaviour { deceive: all(1), ..normal() },
            "the step ran without an error, but a check afterwards found only some of the expected changes",
            1,
        ),
        (Behaviour { blind: all(9), attempts: all(2), ..normal() }, "the API does not answer", 0),
        (Behaviour { refuse: all(1), attempts: all(5), ..normal() }, "an operator has to act", 0),
    ] {
        let bench = Bench::new(behaviour);
        assert_eq!(
            bench.ended(header(7)).failure,
            Some(format!("step etcd-snapshot did not complete. Cause: {failure}"))
        );
        assert_eq!(bench.effects(), effects, "{failure}");
        let again = bench.journals().begin(header(7));
        assert!(matches!(again, Ok(LeaseAction::Ended(_))), "the end is not on the disk");
    }
}

// Invariant: LEASE-4
#[test]
fn step_changes_nothing_after_its_lease_has_expired() {
    let bench = Bench::new(Behaviour { outlast: all(1), ..Behaviour::default() });
    let stopped = bench.run(header(7)).done().unwrap().unwrap_err();
    assert!(matches!(stopped, Stopped::LeaseLost(_)), "{stopped}");
    assert_eq!((bench.effects(), bench.events()), (1, vec!["etcd-snapshot started 1".to_owned()]));
    // If the coordinator grants the lease again with the same token, the steps continue.
    assert_eq!(bench.ended(header(7)).failure, None);
    assert_eq!(bench.effects(), 6);
}

#[test]
fn no_step_runs_while_the_disk_is_full() {
    let bench = Bench::new(Behaviour::default());
    let mut engine = bench.engine(header(7));
    bench.disk.limit(Some(20));
    let stopped = bench.twin.drive(engine.run()).done().unwrap().unwrap_err().to_string();
    assert!(stopped.contains("Free some disk space") && stopped.contains("liftlock retry"), "{stopped}");
    assert_eq!(bench.effects(), 0);
    bench.disk.limit(None);
    assert_eq!(bench.ended(header(7)).failure, None);
}

#[test]
fn second_lease_reuses_the_rollback_data_of_the_first() {
    let bench = Bench::new(Behaviour { fail: all(1), ..Behaviour::default() });
    assert!(bench.ended(header(7)).failure.is_some());
    bench.journals().close(&header(7).plan, FencingToken(7)).unwrap();
    // The first lease left the node half changed. In the second lease, each fake step asserts that
    // its rollback data still describes the node's original state.
    assert_eq!(bench.ended(header(8)).failure, None);
    assert_eq!(bench.effects(), 6);
}

/// A test node that has run two of the three steps of its lease. The lease has the fencing token 7.
fn half_upgraded() -> Bench {
    let bench = Bench::new(Behaviour::default());
    let mut engine = bench.engine(header(7));
    for index in 0..2 {
        assert_eq!(bench.twin.drive(engine.step(index)).done().unwrap().unwrap(), Ok(()));
    }
    bench.events();
    bench
}

#[test]
fn rollback_undoes_the_steps_of_an_earlier_lease_in_reverse_order() {
    let bench = half_upgraded();
    assert_eq!(bench.ended(rollback()).failure, None);
    let expected = [
        "restart-kubelet undo-started 0",
        "restart-kubelet undone 0",
        "etcd-snapshot undo-started 0",
        "etcd-snapshot undone 0",
    ];
    assert_eq!(bench.events(), expected);
    assert_eq!(bench.effects(), 0);
}

#[test]
fn undoing_a_step_uses_the_same_retry_policy_as_running_it() {
    let failure = "the rollback of the node is incomplete. Cause: step restart-kubelet could not be undone. \
                   Cause: another process holds the lock";
    for (attempts, expected) in [(2, None), (1, Some(failure))] {
        let bench = half_upgraded();
        bench.behaviour.attempts.store(attempts, Ordering::Relaxed);
        bench.behaviour.cling.store(1, Ordering::Relaxed);
        assert_eq!(bench.ended(rollback()).failure.as_deref(), expected, "{attempts} attempts");
    }
}

// Invariant: CRASH-2
#[test]
fn rollback_recovers_from_a_crash_during_any_journal_write() {
    for (at, effects) in [(0, 4), (1, 2), (2, 2), (3, 0), (4, 0)] {
        for fault in FAULTS {
            let bench = half_upgraded();
            let end = bench.ended_after_a_crash(&rollback(), at, fault, effects);
            assert_eq!((end.failure, bench.effects()), (None, 0), "append {at} {fault:?}");
        }
    }
}

#[test]
fn agent_finishes_undoing_a_step_after_a_crash() {
    let bench = half_upgraded();
    bench.behaviour.die.store(1, Ordering::Relaxed);
    assert_eq!(bench.run(rollback()).done().map(|_| ()), None, "it did not die");
    assert_eq!(bench.ended(rollback()).failure, None);
    assert_eq!(bench.effects(), 0);
}

/// A preparation step runs before any lease, so a plan must not list it among the steps of a lease.
#[test]
fn lease_fails_if_it_contains_a_preparation_step() {
    let bench = Bench::new(Behaviour::default());
    let mut engine = bench.engine(header(7));
    engine.gear.steps = Arc::new(|_| None);
    let end = bench.twin.drive(engine.run()).done().unwrap().unwrap();
    assert!(
        end.failure
            .unwrap()
            .contains("is in the wrong part of the plan. It must run before the node's upgrade starts")
    );
}
