//! Runs a sample of the lives that `cargo simulate --lives N` runs.

use liftlock_simulation::authority;
use liftlock_simulation::life::live;

#[test]
fn same_seed_gives_the_same_life() {
    let authority = authority().unwrap();
    for seed in 1..4 {
        assert_eq!(live(seed, false, &authority), live(seed, false, &authority));
    }
}
