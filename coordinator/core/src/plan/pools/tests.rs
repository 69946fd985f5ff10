use liftlock_proto::plan::Plan;
use liftlock_proto::workers::{Canary, Share};
use proptest::prelude::*;

use super::*;
use crate::cluster::ClusterReport;
use crate::fixtures::{cluster, name, order, owned, version};
use crate::plan::planning::{is_sealed, make_plan};

/// Sets the labels of a worker, such as `pool=gpu`, and optionally its zone.
fn place(report: &mut ClusterReport, node: &str, labels: &[&str], zone: Option<&str>) {
    let object = report.object_mut(node);
    object.zone = zone.map(str::to_owned);
    let labels = labels.iter().map(|label| label.split_once('=').unwrap());
    object.labels =
        Some(std::sync::Arc::new(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()));
}

/// Three control planes and the workers w1 to w4, of which w2 and w4 have GPUs.
fn report() -> ClusterReport {
    let mut report = cluster(3, 4, version(19));
    place(&mut report, "w1", &["kind=cpu"], Some("b"));
    place(&mut report, "w2", &["kind=gpu", "old=yes"], Some("b"));
    place(&mut report, "w3", &["kind=cpu"], Some("a"));
    place(&mut report, "w4", &["kind=gpu"], None);
    report
}

fn pool(name: &str, selector: &str) -> Pool {
    let (name, selector) = (name.to_owned(), selector.to_owned());
    Pool { name, selector, max_unavailable: None, canary: None, pause_after: false, on_blocked: None }
}

fn policy(workers: Workers) -> Policy {
    Policy { workers, ..Policy::default() }
}

fn two_at_a_time(pools: Vec<Pool>) -> Policy {
    policy(Workers { max_unavailable: Some(Share::Nodes(2)), pools, ..Workers::default() })
}

fn made(report: &ClusterReport, policy: &Policy) -> Plan {
    make_plan(report, version(20), policy).unwrap()
}

fn refused(report: &ClusterReport, policy: &Policy) -> String {
    let refusals = make_plan(report, version(20), policy).unwrap_err();
    let lines = refusals.iter().map(|refusal| format!("{}: {}", refusal.rule, refusal.message));
    lines.collect::<Vec<_>>().join("\n")
}

// Invariant: WORKER-3
#[test]
fn plan_without_worker_settings_has_no_pools() {
    let plan = made(&report(), &Policy::default());
    assert_eq!(order(&plan), ["cp1", "cp2", "cp3", "w1", "w2", "w3", "w4"]);
    assert!(plan.pools.is_empty() && plan.nodes.iter().all(|node| node.place.is_none()));
    let bare = made(&cluster(3, 4, version(19)), &Policy::default());
    assert_eq!(plan.hash, bare.hash, "labels and zones do not change the plan");
    let json = serde_json::to_string(&plan).unwrap();
    assert!(!json.contains("\"workers\"") && !json.contains("\"pools\""), "{json}");
}

#[test]
fn workers_are_ordered_by_pool_and_zone() {
    let plan = made(&report(), &two_at_a_time(vec![]));
    assert_eq!(order(&plan), ["cp1", "cp2", "cp3", "w3", "w1", "w2", "w4"]);
    let names: Vec<&str> = plan.pools.iter().map(|pool| pool.name.as_str()).collect();
    assert_eq!((names, plan.pools[0].max_unavailable), (vec![OTHERS], Some(2)));
    let plan = made(&report(), &two_at_a_time(vec![pool("gpu", "kind=gpu")]));
    assert_eq!(order(&plan), ["cp1", "cp2", "cp3", "w2", "w4", "w3", "w1"]);
    assert!(is_sealed(&plan));
    let place = plan.nodes[3].place.clone().unwrap();
    assert_eq!((place.pool.as_str(), place.zone.as_deref()), ("gpu", Some("b")));
    let mut other = plan;
    other.pools[0].max_unavailable = Some(3);
    assert!(!is_sealed(&other), "the pool's budget is part of the hash");
}

#[test]
fn worker_belongs_to_the_first_matching_pool() {
    let pools = vec![pool("old", "old"), pool("gpu", "kind in (gpu)")];
    let plan = made(&report(), &two_at_a_time(pools));
    let of = |node: &str| {
        let planned = plan.nodes.iter().find(|planned| planned.name.as_str() == node).unwrap();
        planned.place.as_ref().map(|place| place.pool.as_str())
    };
    assert_eq!([of("cp1"), of("w2"), of("w4"), of("w1")], [None, Some("old"), Some("gpu"), Some(OTHERS)]);
}

#[test]
fn pool_uses_the_general_worker_settings_as_defaults() {
    let canary = Some(Canary { nodes: 1, soak_seconds: 60 });
    let none = Some(Canary { nodes: 0, soak_seconds: 0 });
    let gpu = Pool { max_unavailable: Some(Share::Percent(50)), canary: none, ..pool("gpu", "kind=gpu") };
    let workers = Workers {
        max_unavailable: Some(Share::Percent(100)),
        canary,
        pools: vec![gpu],
        ..Workers::default()
    };
    let plan = made(&report(), &policy(workers));
    let settings: Vec<_> = plan.pools.iter().map(|pool| (pool.max_unavailable, pool.canary)).collect();
    assert_eq!(settings, [(Some(1), None), (Some(2), canary)]);
}

// Invariant: LEASE-7
#[test]
fn coordinators_node_is_upgraded_after_all_other_nodes_with_the_same_role() {
    let mut report = report();
    report.coordinator_on = [name("w1")].into();
    let by_name = made(&report, &Policy::default());
    assert_eq!(order(&by_name), ["cp1", "cp2", "cp3", "w2", "w3", "w4", "w1"]);
    for pools in [vec![], vec![pool("cpu", "kind=cpu")]] {
        let plan = made(&report, &two_at_a_time(pools));
        assert_eq!(order(&plan), ["cp1", "cp2", "cp3", "w3", "w2", "w4", "w1"]);
        assert_eq!(plan.nodes[6].place, None, "it starts with no pool");
    }
    report.coordinator_on = [name("cp1")].into();
    let plan = made(&report, &Policy::default());
    assert_eq!(order(&plan)[..3], ["cp2", "cp3", "cp1"]);
    let roles: Vec<&str> = plan.nodes[..3].iter().map(|node| node.role.name()).collect();
    assert_eq!(roles, ["first-control-plane", "control-plane", "control-plane"]);
}

#[test]
fn invalid_pools_are_refused() {
    let pools = [("GPU", "kind=gpu"), ("a", "kind=="), ("a", "kind=>"), (OTHERS, "x")];
    let workers = Workers {
        max_unavailable: Some(Share::Percent(0)),
        failure_budget: 1,
        pools: pools.map(|(name, selector)| pool(name, selector)).to_vec(),
        ..Workers::default()
    };
    let policy = Policy { on_failure: OnFailure::RollBackNode, ..policy(workers) };
    let refusals = refused(&report(), &policy);
    for (rule, expected) in [
        ("max-unavailable", "from 1% to 100%"),
        ("pool-name", "\"GPU\" is not a valid name for a pool"),
        ("pool-name", "two pools are named `a`"),
        ("pool-name", "Do not use the reserved name \"others\""),
        ("pool-selector", "the pool `a` is invalid. Cause: \"kind=>\" is not a label selector"),
        ("failure-budget", "Set only one of the two"),
        ("pool-empty", "the pool `others` is empty, because its selector \"x\" matches no worker"),
    ] {
        let found = refusals.lines().any(|line| line.starts_with(rule) && line.contains(expected));
        assert!(found, "{rule}, {expected}: {refusals}");
    }
    let hidden = two_at_a_time(vec![pool("gpu", "kind=gpu"), pool("old", "old")]);
    let why = refused(&report(), &hidden);
    assert!(
        why.contains(
            "the pool `old` is empty, because its selector \"old\" matches only workers of other pools"
        ),
        "{why}"
    );
}

// A plan may ask for more canaries than the cluster has workers. This is allowed because the same
// UpgradePlan can be applied to large and small clusters, and because workers can leave the cluster
// between two stops of a path.
#[test]
fn number_of_canaries_may_exceed_the_number_of_workers() {
    let canary = Some(Canary { nodes: 99, soak_seconds: 60 });
    let plan = made(&report(), &policy(Workers { canary, ..Workers::default() }));
    assert_eq!(plan.nodes.len(), 7);
}

#[test]
fn plan_that_drains_all_workers_at_once_needs_the_accept_flag() {
    let report = cluster(3, 2, version(19));
    let why = refused(&report, &two_at_a_time(vec![]));
    for part in ["max-unavailable", "w1, w2", "at most 1", "--accept drain-only-node"] {
        assert!(why.contains(part), "{part}: {why}");
    }
    let accepted = Policy { accepted: owned(&[DRAIN_ONLY_NODE]), ..two_at_a_time(vec![]) };
    made(&report, &accepted);
    made(&cluster(3, 3, version(19)), &two_at_a_time(vec![]));
    // If the two workers are in different zones, the plan is allowed, because they are not drained
    // at the same time.
    let mut in_zones = report;
    place(&mut in_zones, "w1", &[], Some("a"));
    made(&in_zones, &two_at_a_time(vec![]));
}

#[test]
fn plan_with_pools_is_refused_if_the_labels_of_a_worker_are_unknown() {
    let mut report = report();
    report.object_mut("w3").labels = None;
    let why = refused(&report, &two_at_a_time(vec![pool("gpu", "kind=gpu")]));
    assert!(
        why.contains("labels-unknown: cannot match the labels of w3 against the pools' selectors"),
        "{why}"
    );
    // If the policy defines no pools, planning succeeds. Node labels are needed only to assign
    // workers to pools.
    made(&report, &two_at_a_time(vec![]));
}

proptest! {
    // Invariant: LEASE-7
    #[test]
    fn plan_groups_workers_by_pool_and_zone(
        labels in prop::collection::vec((0..3usize, prop::option::of(0..3usize)), 6), coordinator in 0..9usize,
    ) {
        let mut report = cluster(3, 6, version(19));
        for (number, (label, zone)) in labels.iter().enumerate() {
            let zone = zone.map(|zone| ["a", "b", "c"][zone]);
            place(&mut report, &format!("w{}", number + 1), &[["k=x", "k=y", "k=z"][*label]], zone);
        }
        let on = report.nodes.keys().nth(coordinator).unwrap().clone();
        report.coordinator_on = [on.clone()].into();
        let mut pools = vec![pool("x", "k=x"), pool("y", "k in (x,y)")];
        pools.retain(|pool| labels.iter().any(|(label, _)| if pool.name == "x" { *label == 0 } else { *label == 1 }));
        let plan = made(&report, &two_at_a_time(pools));
        let places: Vec<_> = plan.nodes.iter().filter_map(|node| node.place.clone()).collect();
        let mut together: Vec<_> = places.clone();
        together.dedup();
        let count = together.len();
        together.sort_by(|one, other| (&one.pool, &one.zone).cmp(&(&other.pool, &other.zone)));
        together.dedup();
        prop_assert_eq!(together.len(), count, "a pool or zone is split: {:?}", places);
        let after_it = plan.nodes.iter().skip_while(|node| node.name != on).skip(1);
        let of_its_class = plan.nodes.iter().find(|node| node.name == on).unwrap();
        let same = |node: &&liftlock_proto::plan::PlannedNode| {
            node.role.is_control_plane() == of_its_class.role.is_control_plane()
        };
        prop_assert_eq!(after_it.filter(same).count(), 0);
        let names: BTreeSet<_> = plan.nodes.iter().map(|node| &node.name).collect();
        prop_assert_eq!(names.len(), 9);
    }
}
