//! A single coordinator whose disk fills up during an upgrade.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use camino::Utf8PathBuf;
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::{Fleet, Terms};
use liftlock_standin::cluster::Shape;
use liftlock_testing::assert_has;

use crate::coordinators::{ends_with_one_lease_each, upgrade_until_kubeadm};

/// A limit on the size of files stands in for the full disk.
// Invariant: LEASE-6
#[tokio::test]
async fn upgrade_continues_without_a_restart_when_the_disk_has_room_again() {
    let folder = tempfile::tempdir().unwrap();
    let script = Utf8PathBuf::try_from(folder.path().join("liftlock")).unwrap();
    // The limit must neither kill the coordinator nor apply to its log.
    let liftlock = &Binaries::find().unwrap().liftlock;
    fs::write(&script, format!("#!/bin/bash\ntrap '' XFSZ\nexec '{liftlock}' \"$@\" 2> >(cat)\n")).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let terms = Terms { coordinator: Some(Box::leak(script.into_boxed_path())), ..Terms::default() };
    let fleet = Fleet::start_on(&Shape::new(1, 1), terms).await.unwrap();
    let kubeadm = upgrade_until_kubeadm(&fleet).await;

    fleet.limit_coordinators_files(Some(1)).unwrap();
    kubeadm.disarm().unwrap();
    let mut operator = fleet.operator().await.unwrap();
    operator
        .watch_until("a failed commit", crate::LIMIT, |rollout| rollout.reason.contains("too large"))
        .await
        .unwrap();
    assert_has(&fleet.cli(&["doctor"]).await.unwrap().stdout, &["can no longer store changes"]);
    assert!(operator.nodes().await.unwrap().iter().all(|node| node.connected));

    fleet.limit_coordinators_files(None).unwrap();
    let begun = || fleet.log_of("coordinator").matches("the coordinator is ready").count();
    fleet.cluster.wait_for("the next term", crate::LIMIT, |_| begun() == 2).await.unwrap();
    ends_with_one_lease_each(&fleet).await;
}
