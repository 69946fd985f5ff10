use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

use super::*;
use crate::fixtures::{accepting, cluster_at, name, order, owned, version};
use crate::plan::catalogue::OPEN;
use crate::plan::path::{Path, make_path};
use crate::plan::planning::is_sealed;
use crate::rollout::path_progress::Stop;

/// Returns a report of a cluster with three control planes and two workers. The report also lists
/// each name in `machines` as a machine that has not joined the cluster.
pub(super) fn report(machines: &[&str]) -> ClusterReport {
    let mut report = cluster_at(30);
    for machine in machines {
        report.add_machine(machine);
    }
    report
}

fn policy(workers: Workers) -> Policy {
    Policy { workers, ..Policy::default() }
}

fn surge() -> Workers {
    Workers { strategy: Strategy::Surge, ..Workers::default() }
}

fn blue_green() -> Workers {
    Workers { strategy: Strategy::BlueGreen, ..Workers::default() }
}

fn path(report: &ClusterReport, to: u16, workers: Workers) -> Result<Path, Vec<Refusal>> {
    make_path(report, version(to), &policy(workers), &OPEN)
}

/// Returns a summary of each plan in the upgrade path `path`.
pub(super) fn way(path: &Path) -> Vec<String> {
    let summary = |plan: &Plan| match Membership::of(plan) {
        Some(membership) => membership.to_string(),
        None => order(plan).join(" "),
    };
    path.plans().map(summary).collect()
}

fn refusals(report: &ClusterReport, workers: Workers) -> String {
    let refusals = path(report, 31, workers).unwrap_err();
    refusals.into_iter().map(|refusal| refusal.message).collect::<Vec<_>>().join("\n")
}

#[test]
fn workers_are_replaced_after_the_control_planes_are_upgraded() {
    let path = path(&report(&["n1", "n2"]), 31, surge()).unwrap();
    assert_eq!(way(&path), ["cp1 cp2 cp3", "n1 takes the place of w1", "n2 takes the place of w2"]);
    for plan in path.onward {
        assert!(is_sealed(&plan));
        assert_eq!((plan.from_version, plan.to_version), (version(31), version(31)));
    }
}

#[test]
fn machine_of_a_replaced_worker_is_reused_for_the_next_worker() {
    let path = path(&report(&["n1"]), 31, surge()).unwrap();
    assert_eq!(way(&path)[1..], ["n1 takes the place of w1", "w1 takes the place of w2"]);
}

#[test]
fn max_surge_sets_how_many_machines_join_at_the_same_time() {
    let workers = Workers { max_surge: Some(Share::Percent(100)), ..surge() };
    let path = path(&report(&["n1", "n2", "n3"]), 31, workers.clone()).unwrap();
    assert_eq!(way(&path)[1..], ["n1, n2 take the places of w1, w2"]);
    assert_eq!(order(&path.onward[0]), ["n1", "n2", "w1", "w2", "cp1"]);
    let fewer = self::path(&report(&["n1"]), 31, workers).unwrap();
    assert_eq!(fewer.onward.len(), 2, "only one machine is available");
}

#[test]
fn replacement_machines_join_in_the_order_in_which_they_are_listed() {
    let workers = Workers { with: owned(&["n3", "n1"]), ..surge() };
    let path = path(&report(&["n1", "n2", "n3"]), 31, workers).unwrap();
    assert_eq!(way(&path)[1..], ["n3 takes the place of w1", "n1 takes the place of w2"]);
}

#[test]
fn upgrade_path_skips_control_planes_that_are_already_upgraded() {
    let mut half = report(&["n1"]);
    let whole = path(&half, 31, surge()).unwrap();
    half.run(&["cp1", "cp2", "cp3"], version(31));
    let rest = path(&half, 31, surge()).unwrap();
    assert_eq!(way(&rest), way(&whole)[1..]);
    assert_eq!(rest.first.hash, whole.onward[0].hash, "the plan is the one that was made before the upgrade");
    let all = Membership { leaves: vec![name("w1"), name("w2")], ..Membership::default() };
    simulate_replacement(&mut half, version(31), &all);
    let nothing = path(&half, 31, surge()).unwrap_err();
    assert!(nothing.iter().all(Refusal::is_nothing_to_do), "{nothing:?}");
}

// Invariant: REPLACE-5
#[test]
fn planning_a_replacement_again_later_gives_the_same_plan() {
    for workers in [surge(), blue_green()] {
        let mut report = report(&["n1", "n2"]);
        let path = path(&report, 31, workers.clone()).unwrap();
        report.run(&["cp1", "cp2", "cp3"], version(31));
        for ahead in &path.onward {
            let turn = Stop::of(ahead).membership().unwrap();
            let now = plan(&report, version(31), &turn, &policy(workers.clone())).unwrap();
            assert_eq!((&now.hash, Stop::of(ahead).difference(&now, &BTreeSet::new())), (&ahead.hash, None));
            simulate_replacement(&mut report, version(31), &turn);
        }
    }
}

#[test]
fn blue_green_replacement_drains_all_old_nodes_before_they_leave() {
    let path = path(&report(&["n1", "n2", "n3"]), 31, blue_green()).unwrap();
    let turns = ["n1, n2 join the cluster and take over the pods of w1, w2", "w1, w2 leave the cluster"];
    assert_eq!(way(&path)[1..], turns);
    assert_eq!(order(&path.onward[0]), ["cp1", "n1", "n2", "w1", "w2"]);
    let named = Workers { with: vec!["n1".to_owned()], ..blue_green() };
    assert!(
        self::path(&report(&["n1"]), 31, named).is_ok(),
        "the operator decides how many machines have enough room"
    );
}

#[test]
fn blue_green_strategy_skips_the_snapshot_if_etcd_is_external() {
    let mut report = report(&["n1", "n2"]);
    report.use_external_etcd();
    let policy = Policy { workers: blue_green(), ..accepting(&["external-etcd"]) };
    let path = make_path(&report, version(31), &policy, &OPEN).unwrap();
    assert_eq!(path.onward[0].nodes[0].steps[0].name(), "back-up-node");
}

#[test]
fn planner_explains_why_a_surge_or_blue_green_upgrade_is_impossible() {
    let mut without = report(&["n1"]);
    without.agent_mut("n1").offered.clear();
    let mut silent = report(&["n1"]);
    silent.agent_mut("w2").connected = false;
    let mut lagging = report(&["n1"]);
    for node in ["w1", "w2"] {
        lagging.object_mut(node).kubelet_version = Some(version(27));
    }
    let unknown = Workers { with: owned(&["w9"]), ..surge() };
    for (report, workers, parts) in [
        (report(&[]), surge(), &["w1, w2", "needs one spare machine", "none"][..]),
        (report(&["n1"]), blue_green(), &["needs 2 spare machines", "(available: n1)"]),
        (report(&["n1"]), unknown, &["w9 cannot join", "`workers.with`", "can join the cluster: n1"]),
        (without, surge(), &["n1's package repositories do not offer"]),
        (silent, surge(), &["w2"]),
        (lagging, surge(), &["Upgrade that kubelet first"]),
    ] {
        let why = refusals(&report, workers);
        assert!(parts.iter().all(|part| why.contains(part)), "{parts:?}: {why}");
    }
}

#[test]
fn node_removal_error_says_whether_the_machine_was_reset_or_the_agent_is_offline() {
    let mut report = report(&[]);
    assert_eq!(cannot_leave(&report, &name("w1")), None);
    report.agent_mut("w1").not_joined = true;
    let reset = cannot_leave(&report, &name("w1")).unwrap().message;
    assert!(reset.contains("its machine is no longer in the cluster"), "{reset}");
    assert!(reset.contains("`liftlock replace w1 --with MACHINE`"), "{reset}");
    report.agent_mut("w1").connected = false;
    let silent = cannot_leave(&report, &name("w1")).unwrap().message;
    assert!(silent.contains("its agent is not connected"), "{silent}");
}

proptest! {
    // Invariant: REPLACE-2
    /// A new machine joins before each old worker leaves, and every old worker leaves the cluster
    /// exactly once.
    #[test]
    fn number_of_workers_never_drops_during_a_surge_upgrade(
        workers in 1_usize..12,
        machines in 1_usize..12,
        max_surge in 1_u32..12,
    ) {
        let named = |letter: &str, count: usize| -> Vec<NodeName> {
            (1..=count).map(|number| name(&format!("{letter}{number:02}"))).collect()
        };
        let (old, fresh) = (named("w", workers), named("n", machines));
        let surge = Workers { max_surge: Some(Share::Nodes(max_surge)), ..surge() };
        let (mut there, mut outside): (BTreeSet<NodeName>, BTreeSet<NodeName>) =
            (old.iter().cloned().collect(), fresh.iter().cloned().collect());
        let mut left = Vec::new();
        for turn in turns(&old, fresh, &surge) {
            prop_assert_eq!(turn.joins.len(), turn.leaves.len());
            prop_assert!((1..=usize::try_from(max_surge).unwrap()).contains(&turn.joins.len()));
            for joining in &turn.joins {
                prop_assert!(outside.remove(joining) && there.insert(joining.clone()));
            }
            for leaving in turn.leaves {
                prop_assert!(there.remove(&leaving) && outside.insert(leaving.clone()));
                prop_assert!(there.len() >= workers);
                left.push(leaving);
            }
        }
        prop_assert_eq!(left, old);
    }
}
