//! Tests `liftlock upgrade-agents`. The nodes' repository offers a newer version of the agent's
//! package.

use std::fs;
use std::time::Duration;

use liftlock_fleet::Fleet;
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::Process;
use liftlock_standin::fault::Point;
use liftlock_standin::packages::{Dpkg, Package, Repository, archive_name};

use crate::{LIMIT, Printed, fails, run, see, small_fleet, tree, upgrade_until};

const PACKAGE: &str = "liftlock-agent";
const OLD: &str = "0.1.0-1";
const NEW: &str = "0.2.0-1";

/// Starts a small fleet whose agents were installed from an old package. The repository offers a
/// newer package.
async fn outdated_fleet() -> Fleet {
    let fleet = small_fleet().await;
    let repository = fleet.cluster.machine("cp1").unwrap().facts.repository.clone();
    let mut offered = Repository::read(&repository).unwrap();
    offered.packages.push((PACKAGE.to_owned(), NEW.to_owned()));
    offered.write_index(&repository.join("Packages")).unwrap();
    let archive = format!("Package: {PACKAGE}\nVersion: {NEW}\n");
    fs::write(repository.join(archive_name(PACKAGE, NEW)), archive).unwrap();
    for node in fleet.nodes() {
        let tree = tree(&fleet, &node);
        let mut dpkg = Dpkg::read(&tree).unwrap();
        dpkg.set(Package::installed(PACKAGE, OLD));
        dpkg.write(&tree).unwrap();
    }
    fleet
}

/// The version of the agent's package on each node. A version is empty while the package is only
/// partly installed.
fn versions(fleet: &Fleet) -> Vec<String> {
    let version = |node: &String| {
        let dpkg = Dpkg::read(&tree(fleet, node)).unwrap();
        dpkg.get(PACKAGE)
            .filter(|package| package.configured)
            .map_or_else(String::new, |package| package.version.clone())
    };
    fleet.nodes().iter().map(version).collect()
}

/// Runs `liftlock upgrade-agents`, and returns its output. Meanwhile restarts any agent that exits,
/// as systemd does.
async fn upgrade_agents(fleet: &mut Fleet, nodes: &[&str]) -> String {
    let binaries = Binaries::find().unwrap();
    let (identity, log) = (fleet.operator_identity(), fleet.folder().join("upgrade-agents.log"));
    let arguments = [&["upgrade-agents", "--yes"][..], nodes].concat();
    let environment = [("LIFTLOCK_IDENTITY", identity.as_str()), ("NO_COLOR", "1")];
    let mut command = Process::start(binaries, &binaries.liftlock, &arguments, &environment, &log).unwrap();
    while command.runs() {
        fleet.restart_ended_agents().unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let printed = fs::read_to_string(&log).unwrap();
    let code = command.ended(LIMIT).await.unwrap();
    assert_eq!(code, Some(0), "{printed}\n{}", fleet.end_of_logs());
    printed
}

#[tokio::test]
async fn dry_run_lists_agents_that_were_not_installed_from_a_package() {
    let fleet = small_fleet().await;
    let refused = fleet.cli(&["upgrade-agents", "--dry-run"]).await.unwrap();
    assert_eq!(refused.code, 3, "{refused:?}");
    for node in fleet.nodes() {
        let line = refused.stdout.lines().find(|line| line.starts_with(&format!("{node} ")));
        line.unwrap_or_default().must_contain(&[liftlock_proto::VERSION, "skipped"]);
    }
    refused.stdout.must_contain(&["cp1, w1, w2: ", "not installed by a package manager"]);
}

#[tokio::test]
async fn agents_are_upgraded_one_after_the_other() {
    let mut fleet = outdated_fleet().await;
    let printed = upgrade_agents(&mut fleet, &["w2", "w1"]).await;
    let at = |text: &str| printed.find(text).unwrap_or_else(|| panic!("{text:?} is missing in: {printed}"));
    assert!(at("w2: the agent is connected with version 0.2.0-1") < at("w1: installing"), "{printed}");
    assert_eq!(versions(&fleet), [OLD, NEW, NEW]);
    upgrade_agents(&mut fleet, &["w1"]).await.must_contain(&["have no newer version of liftlock-agent"]);
    run(&fleet, &["history", "w1"]).await.must_contain(&[
        "started to upgrade the agent on w1 to version 0.2.0-1",
        "the agent on w1 is connected with version 0.2.0-1",
    ]);
}

#[tokio::test]
async fn upgrade_of_agents_stops_if_an_upgraded_agent_does_not_reconnect() {
    let mut fleet = outdated_fleet().await;
    // The test does not restart cp1's agent after its package is upgraded, so the command must time
    // out.
    let stopped = fleet.cli(&["upgrade-agents", "--yes", "--timeout", "2s"]).await.unwrap();
    assert_eq!(stopped.code, 1, "{stopped:?}");
    stopped.stdout.must_contain(&[
        "cp1: the agent did not report the new version",
        "`journalctl -u liftlock-agent` on cp1",
    ]);
    // Run the command a second time, as a cron job would. It must refuse to continue, because cp1's
    // agent has not reconnected.
    let lost = "until the agent on cp1 reconnects with its new version 0.2.0-1";
    fails(&fleet, 3, &["upgrade-agents", "--yes"]).await.must_contain(&[lost]);
    assert_eq!(versions(&fleet)[1..], [OLD, OLD]);

    fleet.restart_ended_agents().unwrap();
    see("the end of the installation", || versions(&fleet)[0] == NEW).await;
    fleet.operator().await.unwrap().wait_for_facts(&fleet.nodes(), LIMIT).await.unwrap();
    let printed = upgrade_agents(&mut fleet, &[]).await;
    assert!(!printed.contains("cp1: installing"), "{printed}");
    assert_eq!(versions(&fleet), [NEW, NEW, NEW]);
}

#[tokio::test]
async fn agents_are_not_upgraded_while_a_node_holds_a_lease() {
    let fleet = outdated_fleet().await;
    let fault = upgrade_until(&fleet, "w1", &Point::AptUnpacked("kubeadm".to_owned())).await;
    let upgrade = ["upgrade-agents", "--yes"];
    fails(&fleet, 3, &upgrade).await.must_contain(&["is running", "`liftlock pause`"]);
    run(&fleet, &["pause"]).await;
    fails(&fleet, 3, &upgrade).await.must_contain(&["is still changing w1 (lease "]);
    assert_eq!(versions(&fleet), [OLD, OLD, OLD]);
    fault.disarm().unwrap();
}
