//! Tests upgrades over several minor versions.

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{GetRequest, HistoryEvent, OnFailure, Policy, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};

use crate::{
    FROM, LIMIT, Printed, TO, accepting, apply, apply_to, ends, fleet_between, history, is_at, pause_at,
    reached, restart_coordinator, run, tree, two_stops, until,
};

/// The nodes in the order of their leases.
fn leased(history: &[HistoryEvent]) -> Vec<&str> {
    history.iter().filter(|event| event.kind == "lease-granted").map(|event| event.node.as_str()).collect()
}

fn count(history: &[HistoryEvent], kind: &str) -> usize {
    history.iter().filter(|event| event.kind == kind).count()
}

/// Checks that every node was upgraded at both stops and has a complete backup for each stop.
fn every_node_was_raised_twice(fleet: &Fleet, history: &[HistoryEvent]) {
    proofs::everything_runs(fleet, TO).unwrap();
    proofs::holds_are_back(fleet).unwrap();
    proofs::only_cordoned(fleet, &[]).unwrap();
    proofs::one_lease_at_a_time(history).unwrap();
    assert_eq!(leased(history), [fleet.nodes(), fleet.nodes()].concat());
    assert_eq!((count(history, "stop-reached"), count(history, "rollout-ended")), (1, 2));
    for machine in fleet.cluster.machines() {
        let backups = proofs::backups_of(fleet, &machine.facts.name).unwrap();
        assert_eq!(backups.len(), 2, "{backups:?}");
        for backup in backups {
            proofs::backup_is_whole(&backup, machine.facts.control_plane).unwrap();
        }
    }
}

// Invariant: PATH-3
#[tokio::test]
async fn upgrade_continues_if_the_coordinator_crashes_between_two_stops() {
    let mut fleet = Fleet::start(&two_stops(3, 2)).await.unwrap();
    let first = apply(&fleet, accepting(&[])).await;
    assert_eq!((first.stop, first.onward[0].to_version.as_str()), (1, "v1.31.2"));
    let plan_id = first.plan.unwrap().id;

    // Kill an agent just before the upgrade to the first stop is complete. The upgrade must not
    // continue to the next stop while this agent is disconnected.
    until(&fleet, "the last node's lease", |rollout| is_at(rollout, "w2", "drain")).await;
    fleet.kill_agent("cp2").unwrap();
    let between = until(&fleet, "the stop", |rollout| rollout.phase() == RolloutPhase::BetweenStops).await;
    assert!(between.nodes.iter().all(|node| node.fencing_token > 0), "{between:#?}");
    proofs::everything_runs(&fleet, FROM).unwrap();
    restart_coordinator(&mut fleet).await;
    let waits = until(&fleet, "the other agents to connect", |rollout| {
        rollout.nodes.iter().filter(|node| node.connected).count() == 4 && rollout.reason.contains("cp2")
    });
    assert_eq!(waits.await.phase(), RolloutPhase::BetweenStops);
    fleet.start_agent("cp2").await.unwrap();

    // A client that watches the rollout of the first stop also gets the progress of all later
    // stops.
    let mut operator = fleet.operator().await.unwrap();
    let mut stream = operator
        .client
        .watch(GetRequest { plan_id, run: 0, changes_only: false })
        .await
        .unwrap()
        .into_inner();
    let mut seen = Vec::new();
    let watched = tokio::time::timeout(LIMIT, async {
        while let Some(rollout) = stream.message().await.unwrap() {
            seen.push((rollout.stop, rollout.phase()));
            assert_ne!(rollout.phase(), RolloutPhase::Halted, "{}\n{}", rollout.reason, fleet.end_of_logs());
        }
    });
    assert!(watched.await.is_ok(), "{seen:?}\n{}", fleet.end_of_logs());
    assert_eq!(seen.first(), Some(&(1, RolloutPhase::BetweenStops)));
    assert_eq!(seen.last(), Some(&(2, RolloutPhase::Raised)));
    every_node_was_raised_twice(&fleet, &history(&fleet).await);
}

#[tokio::test]
async fn liftlock_apply_shows_the_progress_of_every_stop_of_a_path() {
    let fleet = Fleet::start(&two_stops(1, 2)).await.unwrap();
    run(&fleet, &["gates", "v1.31.2", "--accept", "api-outage"]).await;
    run(&fleet, &["apply", "v1.31.2", "--yes", "--accept", "api-outage"]).await.must_contain(&[
        "Path: v1.29.9 → v1.30.4 → v1.31.2, 2 stops",
        "v1.29.9 → v1.30.4, stop 1 of 2, 3 nodes",
        "reached an intermediate version: the control planes run v1.30.4",
        "v1.30.4 → v1.31.2, stop 2 of 2, 3 nodes",
        "upgraded: every node runs v1.31.2",
    ]);
    every_node_was_raised_twice(&fleet, &history(&fleet).await);
}

/// A Kubernetes version with an old etcd. This etcd cannot be upgraded directly to the etcd that
/// comes with [`NEEDS_ETCD`].
const BEFORE: KubernetesVersion = KubernetesVersion::new(1, 33, 7);
const NEEDS_ETCD: KubernetesVersion = KubernetesVersion::new(1, 34, 2);

/// Checks that kubeadm-config does not pin a release of etcd, and contains no leftovers from
/// Liftlock.
fn kubeadm_chooses_etcd(fleet: &Fleet) {
    let map = fleet.cluster.kubeadm_config().to_string();
    assert!(!map.contains("imageTag") && !map.contains("liftlock.dev"), "{map}");
}

#[tokio::test]
async fn etcd_is_upgraded_first_if_the_target_needs_a_newer_etcd() {
    let mut fleet = fleet_between(BEFORE, NEEDS_ETCD, Shape::new(3, 2)).await;
    run(&fleet, &["plan", "v1.34.2", "--commands"]).await.must_contain(&[
        "Stop 1 of 2: etcd 3.5.32",
        "members that were removed long ago may reappear",
        "upgrade-etcd",
    ]);
    let point = Point::KubeadmBetweenRenames("etcd".to_owned());
    let fault = pause_at(&fleet, "cp2", &point);
    apply_to(&fleet, NEEDS_ETCD, accepting(&[])).await;
    reached(&fleet, &fault).await;
    assert!(fleet.cluster.kubeadm_config().to_string().contains("imageTag: 3.5.32-0"));
    fleet.kill_agent("cp2").unwrap();
    fault.disarm().unwrap();
    fleet.start_agent("cp2").await.unwrap();

    ends(&fleet, RolloutPhase::Raised).await;
    proofs::everything_runs(&fleet, NEEDS_ETCD).unwrap();
    proofs::holds_are_back(&fleet).unwrap();
    kubeadm_chooses_etcd(&fleet);
    let history = history(&fleet).await;
    assert_eq!(leased(&history), ["cp1", "cp2", "cp3", "cp1", "cp2", "cp3", "w1", "w2"]);
}

#[tokio::test]
async fn cluster_rollback_undoes_a_failed_etcd_upgrade_on_all_nodes() {
    let fleet = fleet_between(BEFORE, NEEDS_ETCD, Shape::new(3, 2)).await;
    let point = Point::KubeadmManifestReplaced("etcd".to_owned());
    Fault::arm(&tree(&fleet, "cp2"), &point, &Action::Fail("timed out".to_owned())).unwrap();
    let policy = Policy { on_failure: OnFailure::RollBackCluster.into(), ..accepting(&[]) };
    apply_to(&fleet, NEEDS_ETCD, policy).await;
    let rollout = ends(&fleet, RolloutPhase::RolledBack).await;
    rollout.reason.must_contain(&["cp2 failed: step upgrade-etcd"]);
    proofs::everything_runs(&fleet, BEFORE).unwrap();
    kubeadm_chooses_etcd(&fleet);
}
