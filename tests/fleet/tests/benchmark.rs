//! Runs the benchmark at a size that suits a test. `.ci/release` runs it with 5,000 agents.

use liftlock_fleet::process;
use serde_json::Value;

// Invariant: SIZE-3, SIZE-4, WORKER-1
#[tokio::test]
async fn hundreds_of_agents_are_upgraded_although_the_coordinator_is_killed() {
    let run = process::run(env!("CARGO_BIN_EXE_fleet").into(), &["--agents=400", "--json"], &[]);
    let result: Value = serde_json::from_str(&run.await.unwrap().success().unwrap().stdout).unwrap();
    let number = |field: &str| result[field].as_u64().unwrap();
    assert_eq!((number("connections_lost"), number("leases_doubled")), (0, 0));
    assert!(number("most_leases") > 1, "{result}");
    assert!(number("threads") < 32 + std::thread::available_parallelism().unwrap().get() as u64, "{result}");
    assert!(number("cluster_reports") < 3 * 400, "leases do not share reports: {result}");
}
