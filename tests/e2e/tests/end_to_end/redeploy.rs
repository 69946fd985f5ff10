//! Tests upgrades that replace the operating system of each node. Here the replacement command
//! deletes all files of the stand-in node, except those in `/mnt/persistent`.

use std::fs;

use camino::Utf8PathBuf;
use liftlock_fleet::{Fleet, Terms, proofs};
use liftlock_proto::v1::{NodePhase, Policy, RolloutPhase};
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::node::NodeTree;

use crate::{
    LIMIT, PLAN, Printed, TO, apply, below, ends, is_at, leases_of, node, pause_at, policy_for_one_worker,
    raised, reached, restart_agent, run, see, status, tree, two_stops, until, until_connected,
};

const CNI: &str = "/etc/cni/net.d/10-flannel.conflist";
const DATA: &str = "/data/orders";

async fn fleet(shape: &Shape) -> Fleet {
    Fleet::start_on(shape, Terms { redeploy: true, ..Terms::default() }).await.unwrap()
}

/// A policy that replaces the operating system of every host. It accepts outages, because they are
/// unavoidable with only one control plane and one worker.
fn replacing() -> Policy {
    Policy { redeploy: true, ..policy_for_one_worker() }
}

/// Waits until a host's operating system is replaced. Then starts the programs of the new system.
async fn start_new_system(fleet: &mut Fleet, name: &str) {
    if let Err(error) = fleet.start_new_system(name, LIMIT).await {
        panic!("{error:#}\n{}\n{}", status(fleet).await, fleet.end_of_logs());
    }
}

fn put(tree: &NodeTree, path: &str, content: &str) {
    fs::create_dir_all(tree.at(path).parent().unwrap()).unwrap();
    fs::write(tree.at(path), content).unwrap();
}

/// The files and folders that a node's agent has saved for the new system.
fn in_store(tree: &NodeTree) -> Vec<Utf8PathBuf> {
    below(tree.at("/mnt/persistent/liftlock"))
}

fn has_index(tree: &NodeTree) -> bool {
    in_store(tree).iter().any(|path| path.file_name() == Some("index.json"))
}

// Invariant: HOST-1
#[tokio::test]
async fn protected_paths_survive_the_replacement_of_the_operating_system() {
    let mut fleet = fleet(&Shape::new(1, 1)).await;
    fleet.cluster.cordon("w1", true);
    let nodes = ["cp1", "w1"];
    let mut kept = Vec::new();
    for name in nodes {
        let tree = tree(&fleet, name);
        put(&tree, CNI, "{\"name\": \"cbr0\"}");
        put(&tree, DATA, &"one\n".repeat(1 << 20));
        put(&tree, "/etc/motd", "of the old system");
        for path in
            [CNI, DATA, "/etc/machine-id", "/etc/kubernetes/kubelet.conf", "/etc/kubernetes/pki/ca.crt"]
        {
            kept.push((name, path, fs::read(tree.at(path)).unwrap()));
        }
    }
    let plan = [&PLAN[..], &["--accept", "drain-only-node", "--redeploy", "--commands"]].concat();
    run(&fleet, &plan).await.must_contain(&[
        "is erased with the old system",
        "redeploy",
        "$ /usr/local/sbin/replace-system",
        "(cannot be rolled back)",
    ]);
    apply(&fleet, replacing()).await;
    for name in nodes {
        start_new_system(&mut fleet, name).await;
    }
    raised(&fleet, TO).await;
    proofs::only_cordoned(&fleet, &["w1"]).unwrap();
    for (name, path, content) in kept {
        assert!(fs::read(tree(&fleet, name).at(path)).unwrap() == content, "{path} on {name}");
    }
    for name in nodes {
        let tree = tree(&fleet, name);
        assert!(
            tree.at("/etc/os-release").exists() && !tree.at("/etc/motd").exists(),
            "{name} still has the old system"
        );
        assert_eq!(leases_of(&fleet, name).await.len(), 1, "{name} keeps its lease");
        run(&fleet, &["protect", "verify", name]).await;
        see("the export's removal", || in_store(&tree).is_empty()).await;
    }
}

// Invariant: HOST-2
#[tokio::test]
async fn host_replacement_continues_after_an_interruption() {
    let mut fleet = fleet(&Shape::new(1, 1)).await;
    let (control_plane, worker) = (tree(&fleet, "cp1"), tree(&fleet, "w1"));
    put(&worker, DATA, &"one line of many\n".repeat(4 << 20));
    put(&worker, CNI, "{}");
    let paused = pause_at(&fleet, "cp1", &Point::ReplaceStarted);
    apply(&fleet, replacing()).await;
    reached(&fleet, &paused).await;
    assert!(has_index(&control_plane), "the command runs only after a complete export");
    restart_agent(&mut fleet, "cp1").await;
    until_connected(&fleet, "cp1", true).await;
    paused.disarm().unwrap();
    start_new_system(&mut fleet, "cp1").await;

    until(&fleet, "the worker's turn", |rollout| is_at(rollout, "w1", "redeploy")).await;
    see("the export's beginning", || in_store(&worker).len() > 1).await;
    assert!(!has_index(&worker), "the export has ended too early for this test");
    restart_agent(&mut fleet, "w1").await;

    fleet.agent("w1").unwrap().ended(LIMIT).await.unwrap();
    see("the new system", || worker.at("/etc/os-release").exists()).await;
    let mut import = fleet.start_import("w1").unwrap();
    see("a part of the large file", || worker.at("/data").exists()).await;
    assert!(import.runs());
    import.kill().unwrap();
    assert!(!worker.agent_state().join("fence").exists(), "the import has ended too early for this test");
    start_new_system(&mut fleet, "w1").await;
    raised(&fleet, TO).await;
    assert_eq!(fs::read_to_string(worker.at(CNI)).unwrap(), "{}");
    assert_eq!(fs::metadata(worker.at(DATA)).unwrap().len(), 17 << 22);
    for name in ["cp1", "w1"] {
        assert_eq!(leases_of(&fleet, name).await.len(), 1, "{name} keeps its lease");
    }
}

// Invariant: HOST-2
/// If the command that replaces the operating system fails, the node must still work.
#[tokio::test]
async fn rollout_halts_if_the_operating_system_of_a_node_cannot_be_replaced() {
    let mut fleet = fleet(&Shape::new(1, 1)).await;
    let (control_plane, worker) = (tree(&fleet, "cp1"), tree(&fleet, "w1"));
    let kubelet = |fleet: &Fleet, name: &str| fleet.cluster.machine(name).unwrap().systemd.kubelet().running;
    let fails = Action::Fail("no such image".to_owned());
    let fault = Fault::arm(&control_plane, &Point::ReplaceStarted, &fails).unwrap();
    apply(&fleet, replacing()).await;
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&rollout, "cp1").phase(), NodePhase::Failed);
    rollout.reason.must_contain(&["step redeploy did not complete. Cause: ", "no such image"]);
    assert_eq!(kubelet(&fleet, "cp1").as_deref(), Some("1.30.4-1.1"), "the node works");
    assert!(has_index(&control_plane) && !control_plane.at("/etc/os-release").exists());
    assert_eq!(
        node(&rollout, "w1").phase(),
        NodePhase::Prepared,
        "no other node is upgraded after a failure"
    );

    fault.disarm().unwrap();
    // The agent normally copies a protected file when it records the file's state. This file is too
    // large to be copied.
    put(&worker, DATA, &"one\n".repeat(5 << 20));
    run(&fleet, &["retry", "cp1"]).await;
    // Limit the size of the files that w1's agent may write, so that the agent fails to save the
    // node's data for the new system.
    fleet.limit_file_size("w1", 1 << 20).unwrap();
    start_new_system(&mut fleet, "cp1").await;
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    assert_eq!(node(&rollout, "w1").phase(), NodePhase::Failed);
    rollout.reason.must_contain(&["step redeploy did not complete. Cause: "]);
    assert!(!has_index(&worker), "an incomplete export has no index");
    assert_eq!(kubelet(&fleet, "w1").as_deref(), Some("1.30.4-1.1"), "the node works");

    restart_agent(&mut fleet, "w1").await;
    run(&fleet, &["retry", "w1"]).await;
    start_new_system(&mut fleet, "w1").await;
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "w1").await.len(), 2);
}

// Invariant: HOST-5
#[tokio::test]
async fn protected_paths_survive_repeated_operating_system_replacements() {
    let mut fleet = fleet(&two_stops(1, 1)).await;
    let nodes = ["cp1", "w1"];
    for name in nodes {
        put(&tree(&fleet, name), CNI, "{\"name\": \"cbr0\"}");
        put(&tree(&fleet, name), DATA, &"one\n".repeat(1 << 20));
    }
    let first = apply(&fleet, replacing()).await;
    assert_eq!(first.onward.len(), 1, "one more stop follows");
    for _stop in ["v1.30.4", "v1.31.2"] {
        for name in nodes {
            start_new_system(&mut fleet, name).await;
            // `start_new_system` waits for this file to appear. Remove the file, so that the
            // function waits again at the next stop.
            fs::remove_file(tree(&fleet, name).at("/etc/os-release")).unwrap();
        }
    }
    assert_eq!(ends(&fleet, RolloutPhase::Raised).await.stop, 2);
    proofs::everything_runs(&fleet, TO).unwrap();
    for name in nodes {
        assert_eq!(proofs::backups_of(&fleet, name).unwrap().len(), 2, "one for each stop of {name}");
        let tree = tree(&fleet, name);
        assert_eq!(fs::read_to_string(tree.at(CNI)).unwrap(), "{\"name\": \"cbr0\"}", "{name}");
        assert_eq!(fs::metadata(tree.at(DATA)).unwrap().len(), 4 << 20, "{name}");
        assert_eq!(leases_of(&fleet, name).await.len(), 2, "one lease for each stop of {name}");
        run(&fleet, &["protect", "verify", name]).await;
        see("the exports' removal", || in_store(&tree).is_empty()).await;
    }
}
