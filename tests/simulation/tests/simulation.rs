//! Runs a small sample of the simulated rollouts that `cargo simulate` runs. Also checks that the
//! simulation detects deliberate bugs.

use liftlock_simulation::run::run;
use liftlock_simulation::sabotage::Sabotage;
use liftlock_simulation::schedule::Schedule;
use liftlock_simulation::violation::Invariant;
use liftlock_simulation::{authority, every_point, shortest, simulate};

const JOBS: usize = 2;

// Invariant: LEASE-1, WORKER-1
#[test]
fn random_faults_break_no_invariant() {
    let report = simulate(1, 200, JOBS, None, &authority().unwrap());
    if let Some((schedule, violation)) = &report.broken {
        panic!("{violation}\nwith {schedule}replay it with `simulate --seed {}`", schedule.seed);
    }
    assert_eq!(report.schedules, 200);
    assert!(report.faults.len() > 10, "{:?}", report.faults);
    assert!(report.raised > 100 && report.asks > 0, "{report:?}");
    assert!(report.applied > 195, "{report:?}");
}

// Invariant: CRASH-1
#[test]
fn rollout_recovers_automatically_from_a_crash_at_any_point() {
    // To save time, test only every 23rd possible crash point. `cargo simulate --points` tests all
    // of them.
    let report = every_point(23, JOBS, &authority().unwrap());
    if let Some((schedule, violation)) = &report.broken {
        panic!("{violation}\nwith {schedule}");
    }
    assert!(report.raised > 100 && report.rolled_back > 50, "{report:?}");
    let kinds =
        ["agent-killed", "power-cut", "child-killed", "agent-stopped", "partition", "coordinator-killed"];
    assert!(kinds.iter().all(|kind| report.faults.contains_key(kind)), "{report:?}");
}

/// Seeds whose schedules once broke an invariant.
///
/// - `7_009_532`: The coordinator was restored from an old copy twice. Neither copy recorded the
///   lease under which one node had been upgraded. So a rollback of the cluster skipped this node.
/// - `19_330`: The end of the last lease was recorded, but for a long time no message reached the
///   node. The simulation checked the node's final state before the node could learn that the lease
///   had ended.
/// - `36_574`: An agent was killed, but its kubeadm kept running and was replacing etcd's manifest.
///   The restarted agent waited for an API server before it waited for kubeadm. That order was
///   wrong: no API server could answer, because one of the two etcd members was down.
/// - `2_432`: A simulated machine lost a file in a power cut, although the file had been restored
///   durably.
/// - `435`: A restore lost the first plan, and the simulation expected the second plan's rollback to
///   undo both.
/// - `566`: The simulation looked for skipped workers in the wrong record.
/// - `14_408`: The request to release kured's lock waited for the pause of an outdated request, and
///   then for its own.
/// - `16_058`: The simulation expected Liftlock to repeat a killed replacement of the system.
/// - `15_372`: A machine got its lease to join while no API server ran, and the coordinator never
///   learned that one had started.
/// - `22_871`: kubeadm was killed, and ran again in the same second. It made no new copy, so its change
///   of the kubelet's configuration passed for an operator's, and the rollback kept it.
/// - `37_387`: A restored coordinator did not know that a node's system had been replaced, so each
///   retry repeated a rollback that the agent refuses.
/// - `39_571`: A half-joined control plane was reset while etcd had no quorum, and its member stayed.
/// - `59_892`: A simulated detour outlived an agent that was killed between two changes.
/// - `67_625`: A node's clock jumped during its lease, and no window was long enough for the next one.
/// - `75_226`: A restored coordinator rolled back the kubelets of an undo that had already lowered an
///   API server.
/// - `26_127`, `32_930`: Such a rollback waited and asked for an abort, which the simulated operator
///   never ordered.
const LESSONS: [u64; 28] = [
    7_009_532, 19_330, 36_574, 2_432, 435, 566, 3_152, 3_106, 2_254, 2_659, 2_770, 3_592, 4_448, 5_146,
    6_180, 6_220, 6_344, 14_408, 16_058, 15_372, 22_871, 37_387, 39_571, 59_892, 67_625, 75_226, 26_127,
    32_930,
];

#[test]
fn seeds_that_failed_in_the_past_now_pass() {
    let authority = authority().unwrap();
    for seed in LESSONS {
        let ended = run(&Schedule::of(seed), None, &authority, false);
        assert_eq!(ended.violation, None, "replay it with `simulate --seed {seed}`");
    }
}

#[test]
fn same_seed_gives_the_same_simulation() {
    let authority = authority().unwrap();
    for seed in 40..50 {
        let schedule = Schedule::of(seed);
        let once = run(&schedule, None, &authority, true);
        let again = run(&schedule, None, &authority, true);
        assert!(once.story.len() > 50, "{schedule}");
        assert_eq!(once.story, again.story, "{schedule}");
    }
}

/// Deliberate bugs that the simulation must detect. Each entry has a bug, a list of invariants, and
/// a seed. With that seed, the bug breaks one of the listed invariants.
///
/// A new step shifts the points at which faults strike, so a seed can lose its effect. The test then
/// tries the next seeds, which is slower. `cargo simulate --sabotage NAME` prints a new seed.
const FAULTY: [(Sabotage, &[Invariant], u64); 16] = [
    // Invariant: DRAIN-6
    (Sabotage::NoTurns, &[Invariant::LastPodStays], 33),
    // Invariant: LEASE-2
    (Sabotage::NoTokenCheck, &[Invariant::TokensRise, Invariant::StaleLease], 435),
    // Invariant: CRASH-2
    (Sabotage::NoFsync, &[Invariant::IntentFirst], 1),
    // Invariant: NODE-5
    (Sabotage::MarksStay, &[Invariant::EndIsTrue], 1),
    // Invariant: LEASE-1
    (Sabotage::TwoLeases, &[Invariant::OneLease, Invariant::StaleLease, Invariant::TokensRise], 1),
    // Invariant: DRAIN-2
    (Sabotage::CordonStays, &[Invariant::PassedOver, Invariant::EndIsTrue], 4),
    // Invariant: CRASH-1
    (Sabotage::EndsAreLost, &[Invariant::Ends], 1),
    // Invariant: NODE-4
    (Sabotage::UnconditionalUncordon, &[Invariant::Cordons], 1),
    (Sabotage::PlansAreLost, &[Invariant::Applied], 1),
    (Sabotage::HooksUnread, &[Invariant::HookFirst], 2),
    (Sabotage::AlertsUnread, &[Invariant::AlertsHeard], 34),
    (Sabotage::LongWindows, &[Invariant::InWindow], 13),
    (Sabotage::EditsAreLost, &[Invariant::InWindow], 15),
    (Sabotage::EditsAbort, &[Invariant::EditsConduct], 15),
    (Sabotage::OldFirst, &[Invariant::NewBeforeOld], 17),
    // Invariant: NODE-1
    (Sabotage::ManifestLeftMissing, &[Invariant::ManifestsBack, Invariant::AsksNobody], 3),
];

/// Each deliberate bug must make a simulated rollout fail. The same rollout must pass without the
/// bug.
#[test]
fn simulation_detects_every_deliberately_injected_bug() {
    let authority = authority().unwrap();
    for (sabotage, invariants, seed) in FAULTY {
        let report = simulate(seed, 400, 1, Some(sabotage), &authority);
        let Some((schedule, violation)) = report.broken else {
            panic!("{sabotage:?} was not caught in 400 schedules from seed {seed} on");
        };
        assert!(invariants.contains(&violation.invariant), "{sabotage:?}: {violation}\nwith {schedule}");
        let shortest = shortest(&schedule, violation.invariant, Some(sabotage), &authority);
        assert!(shortest.faults.len() <= 3, "{sabotage:?} needs more than three faults: {shortest}");
        let whole = run(&shortest, None, &authority, false);
        assert_eq!(whole.violation, None, "the schedule fails without {sabotage:?} too: {shortest}");
    }
}
