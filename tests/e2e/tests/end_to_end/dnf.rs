//! Tests of nodes that install rpm packages with dnf 4, dnf 5 or zypper.

use std::fs;

use liftlock_fleet::{Fleet, Terms, proofs};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::node::NodeTree;
use liftlock_standin::release::Release;
use liftlock_standin::rpm::{
    DNF_VERSION, REPO_FILE, RpmDatabase, ZYPPER_REPO_FILE, install_by_dnf, install_by_zypper, repo_file,
};

use crate::package_sources::{put_offline, start_agents};
use crate::{
    FROM, Printed, TO, apply, fails_at_the_drain_of, policy, raised, reached, roll_back_cluster, run, tree,
};

/// Starts a fleet with one control plane and two workers. The nodes use dnf and the package
/// repository of v1.30.
async fn fleet_of_dnf() -> Fleet {
    let mut fleet = machines(Terms::default(), install_by_dnf).await;
    start_agents(&mut fleet, "dnf, split by minor").await;
    fleet
}

async fn machines(terms: Terms, install: fn(&NodeTree, u16) -> anyhow::Result<()>) -> Fleet {
    let fleet = Fleet::without_agents_on(&Shape::new(1, 2), terms).await.unwrap();
    for machine in fleet.cluster.machines() {
        install(&machine.tree, FROM.minor).unwrap();
    }
    fleet
}

/// Checks that every node has the Kubernetes packages at `version` and at no other version. Each
/// node's repository file must name the minor version of `version`, and be otherwise unchanged.
fn has(fleet: &Fleet, version: KubernetesVersion) {
    for machine in fleet.cluster.machines() {
        let database = RpmDatabase::read(&machine.tree).unwrap();
        for name in ["kubeadm", "kubelet", "kubectl"] {
            assert_eq!(database.of(name), [Release(version).package_version()], "{}", machine.facts.name);
        }
        let files = [REPO_FILE, ZYPPER_REPO_FILE].map(|file| fs::read_to_string(machine.tree.at(file)));
        let found: Vec<String> = files.into_iter().flatten().collect();
        assert_eq!(found, [repo_file(version.minor)]);
    }
}

// Invariant: PKG-7
#[tokio::test]
async fn interrupted_dnf_transaction_is_completed() {
    let fleet = fleet_of_dnf().await;
    finds_the_next_minor(&fleet).await;
    let tree = tree(&fleet, "w1");
    let fault = Fault::arm(&tree, &Point::AptUnpacked("kubelet".to_owned()), &Action::Die).unwrap();
    apply(&fleet, policy()).await;
    reached(&fleet, &fault).await;
    assert_eq!(
        RpmDatabase::read(&tree).unwrap().of("kubelet").len(),
        2,
        "the old and the new package are installed"
    );
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    has(&fleet, TO);
}

/// The nodes use the package repository of their current minor version. Checks that `liftlock
/// versions` still lists a release of the next minor version. The command must not change the
/// nodes.
async fn finds_the_next_minor(fleet: &Fleet) {
    run(fleet, &["versions", "-o", "json"]).await.must_contain(&["v1.31.2"]);
    has(fleet, FROM);
}

async fn put_back(fleet: &Fleet) {
    roll_back_cluster(fleet).await;
    proofs::everything_runs(fleet, FROM).unwrap();
    has(fleet, FROM);
}

// Invariant: PKG-7
#[tokio::test]
async fn rollback_on_nodes_with_dnf_restores_packages_and_repository_file() {
    let fleet = fleet_of_dnf().await;
    fails_at_the_drain_of(&fleet, "w2").await;
    put_back(&fleet).await;
}

#[tokio::test]
async fn nodes_with_zypper_are_upgraded_and_rolled_back() {
    let mut fleet = machines(Terms::default(), install_by_zypper).await;
    start_agents(&mut fleet, "zypper, split by minor").await;
    finds_the_next_minor(&fleet).await;
    fails_at_the_drain_of(&fleet, "w2").await;
    put_back(&fleet).await;
}

// Invariant: PKG-7
#[tokio::test]
async fn dnf_installs_packages_from_a_folder() {
    out_of_a_folder(install_by_dnf, "dnf in /var/lib/offline").await;
}

#[tokio::test]
async fn zypper_installs_packages_from_a_folder() {
    out_of_a_folder(install_by_zypper, "zypper in /var/lib/offline").await;
}

async fn out_of_a_folder(install: fn(&NodeTree, u16) -> anyhow::Result<()>, packages: &str) {
    let mut fleet = machines(Terms { offline: true, ..Terms::default() }, install).await;
    put_offline(&fleet, |name, version| format!("{name}-{version}.x86_64.rpm"));
    start_agents(&mut fleet, packages).await;
    fails_at_the_drain_of(&fleet, "w2").await;
    let database = RpmDatabase::read(&tree(&fleet, "w1")).unwrap();
    assert_eq!(database.of("kubelet"), [Release(TO).package_version()]);
    put_back(&fleet).await;
}

/// Makes dnf on every node report `version` as its own version.
fn set_dnf_version(fleet: &Fleet, version: &str) {
    for machine in fleet.cluster.machines() {
        let file = machine.tree.at(DNF_VERSION);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, version).unwrap();
    }
}

#[tokio::test]
async fn nodes_with_dnf_5_are_upgraded() {
    let fleet = fleet_of_dnf().await;
    set_dnf_version(&fleet, "dnf5 version 5.2.6.2\ndnf5 plugin API version 2.0");
    apply(&fleet, policy()).await;
    raised(&fleet, TO).await;
    has(&fleet, TO);
}

// Invariant: PKG-8
#[tokio::test]
async fn plan_is_refused_if_the_version_of_dnf_is_not_supported() {
    let fleet = fleet_of_dnf().await;
    set_dnf_version(&fleet, "dnf6 version 6.0.0");
    let refused =
        fleet.operator().await.unwrap().apply(&TO.to_string(), policy()).await.unwrap_err().to_string();
    refused.must_contain(&["w1", "dnf6 version 6.0.0", "dnf 4 and 5", "`path`"]);
    has(&fleet, FROM);
}
