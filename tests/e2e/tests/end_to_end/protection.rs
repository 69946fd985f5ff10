//! Tests protected paths during a whole upgrade. A protected file that changes during a lease
//! stays and is reported. A data folder that is replaced halts the rollout.

use std::fs;

use liftlock_fleet::Fleet;
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_standin::fault::{Fault, Point};

use crate::{
    Printed, TO, ends, fails_at_the_drain_of, leases_of, node, raised, roll_back_cluster, run, small_fleet,
    tree, upgrade_until,
};

const FIREWALL: &str = "/etc/sysconfig/iptables";
const KEYS: &str = "/etc/kubernetes/enc/enc.yaml";
/// A data folder that the operator protects with a rule in [`RULES`].
const DATA: &str = "/srv/shop";
const RULES: &str = "/etc/liftlock/protect.d/shop.conf";

/// Starts an upgrade, and pauses it while the kubelet is being installed on the node w1.
async fn in_the_middle(fleet: &Fleet) -> Fault {
    let tree = tree(fleet, "w1");
    for (path, content) in [
        (FIREWALL, "{}".to_owned()),
        (KEYS, "old key".to_owned()),
        ("/srv/shop/orders", "one".to_owned()),
        (RULES, "live /srv/shop\n".to_owned()),
        ("/root/notes", "before".to_owned()),
        ("/data/queue/offset", "1".to_owned()),
    ] {
        fs::create_dir_all(tree.at(path).parent().unwrap()).unwrap();
        fs::write(tree.at(path), content).unwrap();
    }
    upgrade_until(fleet, "w1", &Point::AptUnpacked("kubelet".to_owned())).await
}

// Invariant: PROTECT-1
#[tokio::test]
async fn protected_files_that_change_while_a_command_runs_stay_and_are_reported() {
    let fleet = small_fleet().await;
    let fault = in_the_middle(&fleet).await;
    let tree = tree(&fleet, "w1");
    fs::write(tree.at(FIREWALL), "another").unwrap();
    fs::write(tree.at(KEYS), "new key").unwrap();
    fs::write(tree.at("/root/notes"), "after").unwrap();
    fs::write(tree.at("/data/queue/offset"), "2").unwrap();
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    assert_eq!(fs::read_to_string(tree.at(FIREWALL)).unwrap(), "another");
    assert_eq!(fs::read_to_string(tree.at(KEYS)).unwrap(), "new key");
    assert_eq!(fs::read_to_string(tree.at("/root/notes")).unwrap(), "after");
    assert_eq!(fs::read_to_string(tree.at("/data/queue/offset")).unwrap(), "2");
    let history = run(&fleet, &["history"]).await;
    assert!(history.contains("/root/notes (content") && !history.contains("/data/queue"), "{history}");
    run(&fleet, &["status"]).await.must_contain(&[
        "Warning: w1 verify-protected-paths",
        FIREWALL,
        "/earlier",
    ]);
    run(&fleet, &["backups", "verify", "w1"]).await;
}

// Invariant: PROTECT-1
#[tokio::test]
async fn rollout_halts_if_a_data_folder_was_replaced() {
    let fleet = small_fleet().await;
    let fault = in_the_middle(&fleet).await;
    let tree = tree(&fleet, "w1");
    fs::rename(tree.at(DATA), tree.at("/srv/old")).unwrap();
    fs::create_dir(tree.at(DATA)).unwrap();
    fault.disarm().unwrap();
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&rollout, "w1").phase(), NodePhase::Failed);
    node(&rollout, "w1").failure.must_contain(&["verify-protected-paths", DATA]);
    assert_eq!(
        node(&rollout, "w2").phase(),
        NodePhase::Prepared,
        "no other node is upgraded after a failure"
    );

    let verified = fleet.cli(&["protect", "verify", "w1"]).await.unwrap();
    assert_eq!(verified.code, 4, "{}{}", verified.stdout, verified.stderr);
    verified.stdout.must_contain(&[DATA, "WHAT LIFTLOCK WOULD DO", "halt the rollout"]);

    fs::write(tree.at(RULES), "# The shop has started anew.\nexcept /srv/shop\n").unwrap();
    run(&fleet, &["retry", "w1"]).await;
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "w1").await.len(), 2);
    run(&fleet, &["protect", "verify", "w1"]).await;
    run(&fleet, &["protect", "show", "w1"]).await.must_contain(&["/etc/liftlock/protect.d/shop.conf:2"]);
}

// Invariant: PROTECT-1
#[tokio::test]
async fn rollback_keeps_an_edit_of_a_manifest_from_the_halt() {
    let fleet = small_fleet().await;
    let path = tree(&fleet, "cp1").at("/etc/kubernetes/manifests/kube-scheduler.yaml");
    let read = || fs::read_to_string(&path).unwrap();
    let edited = || read().replace("--leader-elect=true\n", "--leader-elect=true\n    - --v=4\n");
    let wanted = edited();
    assert_ne!(wanted, read());
    fails_at_the_drain_of(&fleet, "w1").await;
    fs::write(&path, edited()).unwrap();
    roll_back_cluster(&fleet).await;
    assert_eq!(read(), wanted);
}
