//! Tests two kinds of package sources: a separate repository for each minor version, and a folder
//! of packages for offline nodes.

use std::fmt::Write as _;
use std::fs;

use liftlock_fleet::{Fleet, OFFLINE, Terms, proofs};
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::packages::{archive_name, sha256};
use liftlock_standin::release::Release;

use crate::{
    FROM, LIMIT, Printed, TO, apply, ends, fails_at_the_drain_of, policy, policy_for_one_worker, raised,
    roll_back_cluster, run, see, small_fleet, tree, two_stops,
};

const SOURCES: &str = "/etc/apt/sources.list.d/kubernetes.list";

/// Gives every node a package repository that offers only one minor version, like the repositories
/// of pkgs.k8s.io.
pub(crate) fn split(fleet: &Fleet, minor: u16) {
    for machine in fleet.cluster.machines() {
        let path = machine.tree.at(SOURCES);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, sources(minor)).unwrap();
    }
}

fn sources(minor: u16) -> String {
    format!("# pkgs.k8s.io\ndeb http://packages.example/core:/stable:/v1.{minor}/deb/ /\n")
}

/// Checks apt's sources on every node: they must name the repository of this minor version, and be
/// otherwise unchanged.
pub(crate) fn leads_to(fleet: &Fleet, minor: u16) {
    for machine in fleet.cluster.machines() {
        let found = fs::read_to_string(machine.tree.at(SOURCES)).unwrap();
        assert_eq!(found, sources(minor), "{}", machine.facts.name);
    }
}

// Invariant: PKG-1
#[tokio::test]
async fn package_repositories_are_switched_at_every_stop_of_a_path() {
    let fleet = Fleet::start(&two_stops(1, 1)).await.unwrap();
    split(&fleet, 29);
    run(&fleet, &["versions", "-o", "json"]).await.must_contain(&["v1.29.9", "v1.30.4", "v1.31.2"]);
    let nodes = run(&fleet, &["nodes", "-o", "json"]).await;
    nodes.must_contain(&["\"packages\": \"apt, split by minor\""]);
    leads_to(&fleet, 29);
    let planned = apply(&fleet, policy_for_one_worker()).await;
    let steps = &planned.plan.unwrap().nodes[0].steps;
    assert!(steps.iter().any(|step| format!("{step:?}").contains("SwitchRepository")), "{steps:?}");
    assert_eq!(ends(&fleet, RolloutPhase::Raised).await.stop, 2);
    proofs::everything_runs(&fleet, TO).unwrap();
    proofs::holds_are_back(&fleet).unwrap();
    leads_to(&fleet, 31);
}

#[tokio::test]
async fn agent_waits_while_another_process_holds_an_apt_lock() {
    let fleet = small_fleet().await;
    let path = fleet.cluster.machine("w1").unwrap().tree.at("/var/lib/apt/lists/lock");
    let lock = fs::File::options().create(true).append(true).open(path).unwrap();
    lock.lock().unwrap();
    let operator = fleet.operator().await.unwrap();
    let applied = tokio::spawn(async move { { operator }.apply(&TO.to_string(), policy()).await });
    let waits = || fleet.log_of("w1").contains("waiting for another package manager");
    see("the wait for the lock", waits).await;
    drop(lock);
    applied.await.unwrap().unwrap();
    raised(&fleet, TO).await;
}

// Invariant: PKG-1
#[tokio::test]
async fn rollback_restores_the_package_repositories() {
    let fleet = small_fleet().await;
    split(&fleet, 30);
    fails_at_the_drain_of(&fleet, "w2").await;
    leads_to(&fleet, 31);
    roll_back_cluster(&fleet).await;
    proofs::everything_runs(&fleet, FROM).unwrap();
    proofs::holds_are_back(&fleet).unwrap();
    leads_to(&fleet, 30);
}

// Invariant: PKG-6
#[tokio::test]
async fn full_disk_halts_the_rollout_before_any_node_gets_a_lease() {
    let fleet = small_fleet().await;
    let w1 = fleet.cluster.machine("w1").unwrap();
    let message = "Failed to fetch kubelet: Error writing to file - write (28: No space left on device)";
    let full = Fault::arm(
        &w1.tree,
        &Point::PackageDownloading("kubelet".to_owned()),
        &Action::Fail(message.to_owned()),
    )
    .unwrap();
    apply(&fleet, policy()).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    halted.reason.must_contain(&["w1", message]);
    assert!(halted.nodes.iter().all(|node| node.fencing_token == 0), "a node got a lease");
    proofs::everything_runs(&fleet, FROM).unwrap();
    proofs::holds_are_back(&fleet).unwrap();

    // Now there is room for packages, but not for images. The agent estimates that a new image
    // needs four times the size of the current image, so the test makes the current images huge.
    full.disarm().unwrap();
    w1.runtime.set_image_bytes(1 << 60);
    run(&fleet, &["retry", "w1"]).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    halted.reason.must_contain(&[
        "w1",
        "not have enough space to pull",
        "kube-proxy:v1.31.2",
        "4398046511360 MiB are needed",
        "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs",
        "MiB are free",
    ]);
    assert!(halted.nodes.iter().all(|node| node.fencing_token == 0), "a node got a lease");
    w1.runtime.set_image_bytes(1);
    run(&fleet, &["retry", "w1"]).await;
    raised(&fleet, TO).await;
}

/// Prepares every node for an offline upgrade. Each node gets a folder with packages and images.
/// The folder has packages for both the current and the target version, and images for the target
/// version only. Afterwards the nodes cannot download packages or images. The parameter `called`
/// maps a package's name and version to its file name.
pub(crate) fn put_offline(fleet: &Fleet, called: fn(&str, &str) -> String) {
    for machine in fleet.cluster.machines() {
        let folder = machine.tree.at(OFFLINE);
        fs::create_dir_all(&folder).unwrap();
        let mut list = String::new();
        let mut put = |name: &str, content: &[u8]| {
            fs::write(folder.join(name), content).unwrap();
            _ = writeln!(list, "{}  {name}", sha256(content));
        };
        for version in [FROM, TO] {
            for package in ["kubeadm", "kubelet", "kubectl"] {
                let version = Release(version).package_version();
                let content =
                    fs::read(machine.facts.repository.join(archive_name(package, &version))).unwrap();
                put(&called(package, &version), &content);
            }
        }
        let release = Release(TO);
        let images: Vec<String> = release.images(release.registry()).into_iter().collect();
        put("images-v1.31.2.tar", images.join("\n").as_bytes());
        fs::write(folder.join("SHA256SUMS"), list).unwrap();
        machine.runtime.refuse_image(Some(":"));
    }
    fs::remove_dir_all(&fleet.cluster.machine("cp1").unwrap().facts.repository).unwrap();
}

/// Starts all agents, and checks that `liftlock nodes` shows `packages` as the package source.
pub(crate) async fn start_agents(fleet: &mut Fleet, packages: &str) {
    let names = fleet.nodes();
    for name in &names {
        fleet.start_agent(name).await.unwrap();
    }
    fleet.operator().await.unwrap().wait_for_facts(&names, LIMIT).await.unwrap();
    run(fleet, &["nodes", "-o", "json"]).await.must_contain(&[&format!("\"packages\": \"{packages}\"")]);
}

// Invariant: PKG-2
#[tokio::test]
async fn offline_nodes_install_local_packages_only_if_the_checksums_match() {
    let terms = Terms { offline: true, ..Terms::default() };
    let mut fleet = Fleet::without_agents_on(&Shape::new(1, 1), terms).await.unwrap();
    put_offline(&fleet, archive_name);
    start_agents(&mut fleet, "apt in /var/lib/offline").await;

    // Damage one file, so that it no longer matches the list of checksums. Then no node may be
    // upgraded. The error must name the file, its actual checksum and the expected checksum.
    let kubelet = tree(&fleet, "w1").at(OFFLINE).join("kubelet_1.31.2-1.1_amd64.deb");
    let good = fs::read(&kubelet).unwrap();
    fs::write(&kubelet, "another").unwrap();
    apply(&fleet, policy_for_one_worker()).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    halted.reason.must_contain(&["w1", "kubelet_1.31.2-1.1_amd64.deb", &sha256(b"another"), &sha256(&good)]);
    assert!(halted.nodes.iter().all(|node| node.fencing_token == 0), "a node got a lease");
    fs::write(&kubelet, good).unwrap();
    run(&fleet, &["retry", "w1"]).await;
    raised(&fleet, TO).await;
}
