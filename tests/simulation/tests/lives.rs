//! Runs a sample of the lives that `cargo simulate --lives N` runs.

use liftlock_simulation::authority;
use liftlock_simulation::life::{live, simulate};

/// What the sample must have, so that it cannot pass by doing nothing.
const EXERCISED: [&str; 18] = [
    "cluster 1+0",
    "cluster 3+0",
    "signatures 2",
    "fault power-cut",
    "fault step-failed",
    "liftlock abort",
    "liftlock apply",
    "liftlock follow",
    "liftlock maintain",
    "liftlock replace",
    "liftlock restore --replace",
    "liftlock retry",
    "liftlock rollback",
    "liftlock undo",
    "person edits a manifest",
    "person upgrades",
    "rollout Raised",
    "rollout RolledBack",
];

/// Seeds that once broke an invariant.
///
/// - `136`: A full disk kept the agent from recording kubeadm's end, so a rollback lost a later edit.
/// - `144`: A restored coordinator finished a rollout whose first node had been rolled back since.
/// - `299`: A restored coordinator waited for a node that had left, and named no way out.
/// - `500`: A rollback left a worker that had joined during the halt newer than the API server.
/// - `2335`: The rollback of an undo ran kubeadm for the undo's target on a further control plane.
/// - `2492`, `2926`: A rollback that was under way passed a worker that was upgraded by hand.
/// - `2830`: After a restore, the hints named only a version that the cluster had passed.
/// - `2957`: An agent restarted on a full disk, and a later edit passed for kubeadm's change.
/// - `3360`: A restarted coordinator never asked a control plane that connected after the workers.
/// - `3660`: After an abort, a half-installed kubelet counted as not installed.
/// - `4233`: After an aborted undo, the next minor's API server met a controller manager two minors older.
/// - `6244`: The agent could not write a manifest, and a later edit of it passed for the plan's change.
/// - `7314`: The only hint about a Node that was reset was to repair it.
/// - `9023`: A rollback waited for the agent of a node that had left, and refused the abort that it advised.
const LESSONS: [u64; 15] =
    [136, 144, 299, 500, 2335, 2492, 2830, 2926, 2957, 3360, 3660, 4233, 6244, 7314, 9023];

#[test]
fn random_lives_break_no_invariant() {
    let tally = simulate(1..61, 2, false, &authority().unwrap(), |_| {});
    assert_eq!(tally.passed, 60, "replay with `cargo simulate --lives 1 --seed N`: {:?}", tally.failed);
    for kind in EXERCISED {
        assert!(tally.exercised.contains_key(kind), "no {kind} in {:?}", tally.exercised);
    }
}

#[test]
fn lives_that_failed_in_the_past_now_pass() {
    let authority = authority().unwrap();
    for seed in LESSONS {
        let lived = live(seed, false, &authority);
        assert_eq!(lived.violation, None, "seed {seed}:\n{}", lived.history.join("\n"));
    }
}

#[test]
fn same_seed_gives_the_same_life() {
    let authority = authority().unwrap();
    for seed in 1..4 {
        assert_eq!(live(seed, false, &authority), live(seed, false, &authority));
    }
}
