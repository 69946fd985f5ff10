use std::collections::BTreeSet;

use liftlock_proto::control_planes::ControlPlanes;
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Strategy;
use liftlock_proto::workers::Workers;

use super::super::tests::{report, way};
use super::*;
use crate::fixtures::{name, owned, version};
use crate::plan::catalogue::OPEN;
use crate::plan::path::{Path, make_path};
use crate::plan::replace::surge::{plan, simulate_replacement};
use crate::rollout::path_progress::Stop;

fn policy(nodes: &[&str]) -> Policy {
    let control_planes = ControlPlanes { strategy: Strategy::Surge, nodes: owned(nodes) };
    Policy { control_planes, ..Policy::default() }
}

fn path(report: &ClusterReport, policy: &Policy) -> Result<Path, Vec<Refusal>> {
    make_path(report, version(31), policy, &OPEN)
}

#[test]
fn control_planes_are_first_upgraded_and_then_replaced_one_at_a_time() {
    let path = path(&report(&["n1", "n2", "n3"]), &policy(&["n3", "n1", "n2"])).unwrap();
    let places = ["n3 takes the place of cp1", "n1 takes the place of cp2", "n2 takes the place of cp3"];
    assert_eq!(way(&path), [&["cp1 cp2 cp3 w1 w2"], &places[..]].concat());
    for plan in &path.onward {
        let [new, old, actor] = &plan.nodes[..] else { panic!("{plan:?}") };
        let roles = [new.role, old.role, actor.role];
        assert!(roles.iter().all(|role| role.is_control_plane()), "{roles:?}");
        assert!(old.steps.iter().any(|step| matches!(step, Step::EtcdSnapshot {})));
        let ends = |step: &Step| matches!(step, Step::RemoveEtcdMember { node } if *node == old.name);
        assert!(actor.steps.iter().any(ends), "{actor:?}");
    }
}

/// The policy lists the control planes that the cluster should have after the upgrade. All other
/// control planes are replaced. If one of those runs the coordinator, it is replaced last.
#[test]
fn upgrade_replaces_each_control_plane_that_is_missing_from_the_desired_list() {
    let mut report = report(&["n1", "n2"]);
    report.coordinator_on = [name("cp1")].into();
    let way = |nodes: &[&str]| way(&path(&report, &policy(nodes)).unwrap())[1..].to_vec();
    assert_eq!(way(&["n1", "cp2", "n2"]), ["n1 takes the place of cp3", "n2 takes the place of cp1"]);
    assert_eq!(way(&["cp3", "cp2", "cp1"]), [""; 0], "the cluster already has these control planes");
}

#[test]
fn control_planes_are_replaced_before_workers() {
    let workers = Workers { strategy: Strategy::Surge, with: vec!["n2".to_owned()], ..Workers::default() };
    let policy = Policy { workers, ..policy(&["n1", "cp2", "cp3"]) };
    let path = path(&report(&["n1", "n2"]), &policy).unwrap();
    let places = ["n1 takes the place of cp1", "n2 takes the place of w1", "w1 takes the place of w2"];
    assert_eq!(way(&path), [&["cp1 cp2 cp3"], &places[..]].concat());
}

// Invariant: REPLACE-5
#[test]
fn planning_a_replacement_again_later_gives_the_same_plan() {
    let mut report = report(&["n1", "n2", "n3"]);
    let policy = policy(&["n1", "n2", "n3"]);
    let path = path(&report, &policy).unwrap();
    report.run(&["cp1", "cp2", "cp3", "w1", "w2"], version(31));
    for (at, ahead) in path.onward.iter().enumerate() {
        let from_here = self::path(&report, &policy).unwrap();
        assert_eq!(way(&from_here), way(&path)[at + 1..], "a new path equals the rest of the old one");
        let turn = Stop::of(ahead).membership().unwrap();
        let now = plan(&report, version(31), &turn, &policy).unwrap();
        assert_eq!((&now.hash, Stop::of(ahead).difference(&now, &BTreeSet::new())), (&ahead.hash, None));
        simulate_replacement(&mut report, version(31), &turn);
    }
    let nothing = self::path(&report, &policy).unwrap_err();
    assert!(nothing.iter().all(Refusal::is_nothing_to_do), "{nothing:?}");
}

#[test]
fn refusal_explains_why_the_control_planes_cannot_be_replaced() {
    let mut without = report(&["n1"]);
    without.agent_mut("n1").offered.clear();
    let mut alone = report(&["n1"]);
    alone.nodes.retain(|name, _| !["cp2", "cp3"].contains(&name.as_str()));
    let cluster = alone.report_mut();
    (cluster.etcd_members, cluster.etcd_healthy_members) = (1, 1);
    let three = "`controlPlanes.nodes` lists 1 name, but the cluster has 3 control planes (cp1, cp2, cp3)";
    for (report, nodes, parts) in [
        (report(&["n1"]), &["n1"][..], &[three, "List exactly 3"][..]),
        (report(&["n1"]), &["n9", "cp2", "cp3"], &["lists n9", "(cp1, cp2, cp3)", "(available: n1)"]),
        (report(&["n1"]), &["w1", "cp2", "cp3"], &["lists w1"]),
        (without, &["n1", "cp2", "cp3"], &["n1's package repositories do not offer"]),
        (alone, &["n1"], &["no remaining control plane has both a connected agent"]),
    ] {
        let refusals =
            path(&report, &Policy { accepted: owned(&["api-outage"]), ..policy(nodes) }).unwrap_err();
        let why = refusals.into_iter().map(|refusal| refusal.message).collect::<Vec<_>>().join("\n");
        assert!(parts.iter().all(|part| why.contains(part)), "{parts:?}: {why}");
    }
}
