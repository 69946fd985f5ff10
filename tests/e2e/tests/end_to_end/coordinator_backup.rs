//! Tests restoring the coordinator from its own backup.

use std::fs;

use liftlock_fleet::{journals, proofs};
use liftlock_proto::v1::{Rollout, RolloutPhase};
use liftlock_standin::fault::Point;

use crate::{
    LIMIT, Printed, TO, ends, fails, history, pause_at, reached, run, small_fleet, tree, until, upgrade_until,
};

// Invariant: BACKUP-6, LEASE-2
/// The test backs up the coordinator while cp1 holds the first lease. It restores the backup while
/// w1 holds the second lease. So the restored coordinator does not know w1's lease.
#[tokio::test]
async fn coordinator_restored_from_a_backup_finishes_the_upgrade() {
    let mut fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, "cp1", &Point::KubeadmBetweenRenames("etcd".to_owned())).await;
    let (file, state) = (fleet.folder().join("saved"), format!("--state-dir={}", fleet.coordinator_state()));
    let backup = ["backup", "--output", file.as_str(), state.as_str()];
    let saved = fleet.cli(&backup).await.unwrap().success().unwrap();
    saved.stderr.must_contain(&["records", "Keep the backup secret"]);
    let terminal = fleet.start_cli_on_terminal(&["backup", "--output", "-", &state]).unwrap();
    let (code, shown) = terminal.ended(LIMIT).await.unwrap();
    assert_eq!(code, Some(2), "{shown}");
    shown.must_contain(&["refusing to print the backup on a terminal"]);
    assert!(!shown.contains("liftlockBackup"), "{shown}");
    fault.disarm().unwrap();
    let fault = pause_at(&fleet, "w1", &Point::AptUnpacked("kubeadm".to_owned()));
    reached(&fleet, &fault).await;
    let lost = journals::fence(&tree(&fleet, "w1").agent_state()).unwrap();
    assert!(lost > 1, "w1 has no lease");

    let restore = ["restore", file.as_str(), state.as_str()];
    fails(&fleet, 3, &restore).await.must_contain(&["is running", "systemctl stop liftlock"]);
    fleet.kill_coordinator().unwrap();
    fails(&fleet, 3, &restore).await.must_contain(&["--replace"]);
    let restored = fleet.cli(&[&restore[..], &["--replace"]].concat()).await.unwrap().success().unwrap();
    restored.stderr.must_contain(&["is now in", "it is paused now", "systemctl start liftlock"]);
    fleet.start_coordinator().await.unwrap();
    let is_back = |rollout: &Rollout| {
        rollout.phase() == RolloutPhase::Paused && rollout.nodes.iter().all(|node| node.connected)
    };
    until(&fleet, "the agents to come back", is_back).await;
    fault.disarm().unwrap();
    run(&fleet, &["resume"]).await;
    ends(&fleet, RolloutPhase::Raised).await;

    let leases = proofs::leases_by_node(&history(&fleet).await);
    let granted: Vec<u64> = leases.into_values().flatten().collect();
    let after = granted.iter().filter(|token| **token > 1);
    assert!(after.clone().count() >= 2 && after.clone().all(|token| *token > 1_000_000), "{granted:?}");
    proofs::everything_runs(&fleet, TO).unwrap();
    proofs::holds_are_back(&fleet).unwrap();
}

// Invariant: BACKUP-6
#[tokio::test]
async fn invalid_backup_is_refused_and_the_coordinator_stays_unchanged() {
    let mut fleet = small_fleet().await;
    let (file, state) = (fleet.folder().join("saved"), format!("--state-dir={}", fleet.coordinator_state()));
    run(&fleet, &["backup", "--output", file.as_str(), &state]).await;
    fleet.kill_coordinator().unwrap();
    let whole = fs::read(&file).unwrap();
    let restore = ["restore", file.as_str(), &state, "--replace"];
    for (bytes, why) in
        [(&whole[..whole.len() / 2], "incomplete or damaged"), (b"names = []\n", "is not a backup")]
    {
        fs::write(&file, bytes).unwrap();
        fails(&fleet, 1, &restore).await.must_contain(&[why]);
    }
    fs::remove_file(&file).unwrap();
    fails(&fleet, 1, &restore).await.must_contain(&["there is no file"]);
    // The failed restores must not have damaged the coordinator's state: its agents can still
    // connect.
    fleet.start_coordinator().await.unwrap();
    let nodes = fleet.nodes();
    fleet.operator().await.unwrap().wait_for_facts(&nodes, LIMIT).await.unwrap();
}
