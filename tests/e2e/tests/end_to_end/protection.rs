//! Tests protected paths during a whole upgrade. If a protected file changes during a lease, the
//! agent restores it. If the agent cannot restore the file, the error names its path.

use std::fs;

use liftlock_fleet::Fleet;
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_standin::fault::{Fault, Point};

use crate::{Printed, TO, ends, leases_of, node, raised, run, small_fleet, tree, upgrade_until};

const FIREWALL: &str = "/etc/sysconfig/iptables";
/// A file that the operator protects with a rule in [`RULES`]. The file is in a folder to which
/// packages may write.
const DATA: &str = "/etc/default/shop/orders";
const RULES: &str = "/etc/liftlock/protect.d/shop.conf";

/// Starts an upgrade, and pauses it while the kubelet is being installed on the node w1.
async fn in_the_middle(fleet: &Fleet) -> Fault {
    let tree = tree(fleet, "w1");
    for (path, content) in [
        (FIREWALL, "{}".to_owned()),
        (DATA, "one\n".repeat(5 << 20)),
        (RULES, "/etc/default/shop\n".to_owned()),
        ("/root/notes", "before".to_owned()),
        ("/data/queue/offset", "1".to_owned()),
    ] {
        fs::create_dir_all(tree.at(path).parent().unwrap()).unwrap();
        fs::write(tree.at(path), content).unwrap();
    }
    upgrade_until(fleet, "w1", &Point::AptUnpacked("kubelet".to_owned())).await
}

// Invariant: PROTECT-1
/// Three protected files change during the lease. The agent restores the firewall's rules. It
/// leaves the other two files as they are, because their changes cannot have come from the upgrade.
#[tokio::test]
async fn agent_restores_only_the_protected_files_that_the_upgrade_could_have_changed() {
    let fleet = small_fleet().await;
    let fault = in_the_middle(&fleet).await;
    let tree = tree(&fleet, "w1");
    fs::write(tree.at(FIREWALL), "{\"name\": \"another\"}").unwrap();
    fs::write(tree.at("/root/notes"), "after").unwrap();
    fs::write(tree.at("/data/queue/offset"), "2").unwrap();
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    assert_eq!(fs::read_to_string(tree.at(FIREWALL)).unwrap(), "{}");
    assert_eq!(fs::read_to_string(tree.at("/root/notes")).unwrap(), "after");
    assert_eq!(fs::read_to_string(tree.at("/data/queue/offset")).unwrap(), "2");
    let history = run(&fleet, &["history"]).await;
    assert!(history.contains("/root/notes (content") && !history.contains("/data/queue"), "{history}");
    run(&fleet, &["status"]).await.must_contain(&["Warning: w1 verify-protected-paths", FIREWALL, "/found-"]);
}

// Invariant: PROTECT-1
#[tokio::test]
async fn rollout_halts_if_a_protected_file_has_changed_and_cannot_be_restored() {
    let fleet = small_fleet().await;
    let fault = in_the_middle(&fleet).await;
    let tree = tree(&fleet, "w1");
    fs::write(tree.at(DATA), "none").unwrap();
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

    fs::write(tree.at(RULES), "# The shop writes there at any time.\nlive /etc/default/shop\n").unwrap();
    run(&fleet, &["retry", "w1"]).await;
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "w1").await.len(), 2);
    run(&fleet, &["protect", "verify", "w1"]).await;
    run(&fleet, &["protect", "show", "w1"]).await.must_contain(&["/etc/liftlock/protect.d/shop.conf:2"]);
}
