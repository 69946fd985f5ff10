//! Tests the drain: which pods it evicts, which pods make it fail, and what it waits for. Also
//! tests when a node is uncordoned afterwards.

use std::time::Duration;

use liftlock_agent_engine::context::TimeSpent;
use liftlock_agent_engine::step::Observed;
use liftlock_agent_host::PodState;
use liftlock_model::{Budget, Fault, Meanwhile, NodeObject, Twin};
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;

use super::harness::{End, FROM, Leased, assert_contains_all, drain_step, drain_with, shape};

type NewPod = (&'static str, fn(&mut PodState));

fn worker(pods: &[NewPod]) -> Leased {
    let twin = Twin::new(shape(3, 2));
    for (app, change) in pods {
        twin.world().cluster.add_pod(app, "w1", change);
    }
    Leased::new(&twin, "w1", Role::Worker)
}

fn with_policy(unmanaged: bool, empty_dir: bool) -> Step {
    Step::Drain {
        timeout_seconds: 600,
        delete_unmanaged_pods: unmanaged,
        delete_empty_dir_data: empty_dir,
        allow_only_schedulable_node: false,
        on_blocked: OnBlocked::Pause,
    }
}

fn names_on(leased: &Leased, node: &str) -> Vec<String> {
    let world = leased.twin.world();
    let on_node = world.cluster.pods.values().filter(|pod| pod.node.as_deref() == Some(node));
    on_node.map(|pod| pod.state.name.clone()).collect()
}

fn protect(leased: &Leased, app: &str, min_available: usize) {
    let budget = Budget { name: format!("{app}-budget"), min_available };
    leased.twin.world().cluster.budgets.insert(app.to_owned(), budget);
}

#[test]
fn daemon_set_pods_and_mirror_pods_are_not_evicted() {
    let mut leased = worker(&[("app", |_| {}), ("app", |_| {})]);
    assert_eq!(leased.carry(&drain_step()), End::Done);
    assert_eq!(names_on(&leased, "w1"), ["kube-proxy-w1-3"]);
    let apps = leased.twin.world().cluster.pods.values().filter(|pod| pod.app == "app").count();
    assert_eq!(apps, 2, "a pod of the app was lost");

    let mut control_plane = Leased::new(&Twin::new(shape(3, 2)), "cp1", Role::FirstControlPlane);
    assert_eq!(control_plane.carry(&drain_step()), End::Done);
    assert_eq!(control_plane.count("evict"), 0);
}

#[test]
fn drain_fails_and_names_the_pods_that_must_not_be_evicted() {
    let mut leased = worker(&[
        ("app", |_| {}),
        ("bare", |pod| pod.controller = None),
        ("cache", |pod| pod.empty_dir = true),
    ]);
    let End::Failed(why) = leased.carry(&with_policy(false, false)) else { panic!() };
    assert_contains_all(&why, &["default/bare-w1", "default/cache-w1"]);
    assert!(!why.contains("default/app-w1"), "{why}");
    assert_eq!(leased.changes(), [""; 0], "the node was cordoned, or a pod was evicted");

    let End::Failed(why) = leased.carry(&with_policy(true, false)) else { panic!() };
    assert!(!why.contains("default/bare-w1") && why.contains("default/cache-w1"), "{why}");
    assert_eq!(leased.carry(&with_policy(true, true)), End::Done);
}

// Invariant: DRAIN-4
#[test]
fn drain_waits_until_controller_manager_and_scheduler_have_leaders() {
    for component in ["kube-controller-manager", "kube-scheduler"] {
        let twin = Twin::new(shape(1, 1));
        twin.world().cluster.add_pod("app", "cp1", |_| {});
        let mut leased = Leased::new(&twin, "cp1", Role::FirstControlPlane);
        leased.meddle(|machine| {
            machine.stuck.insert(component.to_owned());
            machine.containers.remove(component);
        });
        assert_contains_all(&leased.fail("drain"), &[&format!("a {component} to lead")]);
        leased.reported("drain: waiting up to 6 min");
        assert_eq!(leased.count("evict"), 0, "{:?}", leased.changes());
        leased.meddle(|machine| machine.stuck.clear());
        assert_eq!(leased.carry(&drain_step()), End::Done);
    }
}

// Invariant: DRAIN-4
#[test]
fn drain_of_a_control_plane_waits_for_updated_kube_proxy_pods() {
    for (node, role) in [("cp1", Role::FirstControlPlane), ("cp3", Role::ControlPlane)] {
        let twin = Twin::new(shape(3, 2));
        let replaced = twin.world().now() + Duration::from_secs(40);
        twin.world().cluster.add_pod("app", node, |_| {});
        twin.world().kube_proxies_roll_until = replaced;
        twin.world().wake_at(replaced);
        assert_eq!(Leased::new(&twin, node, role).carry(&drain_step()), End::Done);
        assert!(twin.world().now() >= replaced, "{node}");
    }
}

#[test]
fn last_node_of_a_cluster_without_workers_waits_for_the_new_kube_proxy() {
    for (workers, rolls_s, waits_s) in [(1, 40, 0), (0, 40, 40), (0, 3600, 180)] {
        let twin = Twin::new(shape(1, workers));
        let (mut leased, started) = (Leased::new(&twin, "cp1", Role::FirstControlPlane), twin.world().now());
        let replaced = started + Duration::from_secs(rolls_s);
        twin.world().kube_proxies_roll_until = replaced;
        twin.world().wake_at(replaced);
        assert_eq!(leased.carry(&Step::VerifyNode { version: FROM }), End::Done);
        assert_eq!(leased.since(started).as_secs(), waits_s);
        if waits_s == 180 {
            leased.reported("the new kube-proxy does not run on every node");
        }
    }
}

/// Restarts an API server, and runs `step` 40 s later, when everything but the forwarders is ready. The
/// node has a pod in `namespace`. Returns whether the step has waited for the forwarders.
fn waits_after_restart(step: &Step, twin: &Twin, namespace: &str) -> bool {
    twin.world().cluster.add_pod("app", "cp1", |pod| namespace.clone_into(&mut pod.namespace));
    let mut leased = Leased::new(twin, "cp1", Role::FirstControlPlane);
    let restarted = twin.world().now();
    leased.meddle(|machine| machine.containers.remove("kube-apiserver"));
    twin.settle(Duration::from_secs(40));
    assert_eq!(leased.carry(step), End::Done, "{}", step.name());
    let ended = leased.since(restarted).as_secs();
    assert!(!(60..135).contains(&ended), "{}: {ended} s", step.name());
    ended >= 135
}

/// `verify-node` evicts no pods, but the next node's drain may follow at once.
// Invariant: DRAIN-4
#[test]
fn evictions_are_delayed_after_an_outage_of_the_api() {
    for (control_planes, workers, has_kube_proxy, namespace, expected) in [
        (1, 1, true, "shop", [true, true]),
        (1, 1, true, "kube-system", [false, true]),
        (1, 1, false, "kube-system", [true, true]),
        (2, 1, true, "kube-system", [true, true]),
        (3, 1, false, "shop", [true, true]),
        (3, 1, true, "shop", [false, false]),
        (1, 0, false, "shop", [false, false]),
    ] {
        let waits = [drain_step(), Step::VerifyNode { version: FROM }].map(|step| {
            let twin = Twin::new(shape(control_planes, workers));
            let kube_proxy = "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy";
            assert!(has_kube_proxy || twin.world().cluster.stored.remove(kube_proxy));
            waits_after_restart(&step, &twin, namespace)
        });
        assert_eq!(
            waits, expected,
            "{control_planes} + {workers}, {namespace}, kube-proxy: {has_kube_proxy}"
        );
    }
}

#[test]
fn cluster_without_kube_proxy_does_not_wait_if_other_api_servers_have_taken_the_clients() {
    let twin = Twin::new(shape(3, 1));
    assert!(twin.world().cluster.stored.remove("/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy"));
    let mut leased = Leased::new(&twin, "cp1", Role::FirstControlPlane);
    leased.carry_all();
    leased.reported("passing this node's API clients");
    assert!(!leased.log.lines().concat().contains("ingress controllers to reconnect"));
}

#[test]
fn drain_succeeds_despite_a_stopped_scheduler_if_leader_election_is_off() {
    let mut leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    leased.meddle(|machine| {
        machine.stuck.insert("kube-scheduler".to_owned());
        machine.containers.remove("kube-scheduler");
    });
    leased.edit_manifest("kube-scheduler", "--leader-elect=true", "--leader-elect=false");
    assert_eq!(leased.carry(&drain_step()), End::Done);
}

/// A drain needs no extra options to evict a finished pod, even if the pod has an `emptyDir`
/// volume.
#[test]
fn finished_pod_is_evicted_even_if_it_has_no_controller() {
    let mut leased = worker(&[("job", |pod| {
        pod.controller = None;
        pod.empty_dir = true;
        pod.finished = true;
    })]);
    assert_eq!(leased.carry(&with_policy(false, false)), End::Done);
    assert_eq!(names_on(&leased, "w1").len(), 1);
}

// Invariant: DRAIN-1
#[test]
fn eviction_succeeds_soon_after_the_disruption_budget_allows_it() {
    let mut leased = worker(&[("app", |_| {}), ("app", |_| {})]);
    leased.twin.world().policy.plain_drain = true;
    protect(&leased, "app", 1);
    let started = leased.twin.world().now();
    assert_eq!(leased.carry(&drain_step()), End::Done);
    // The disruption budget allows one eviction at a time. The replacement of the first evicted pod
    // is ready 2 s after that pod starts to terminate.
    let took = leased.since(started);
    assert!(took < Duration::from_secs(6), "{took:?}");
    leased.reported("app-budget");
    leased.reported("waiting for 2 pods; still terminating: default/app-w1");
}

// Invariant: DRAIN-1
#[test]
fn blocked_drain_times_out_and_names_the_disruption_budget() {
    let mut leased = worker(&[("app", |_| {}), ("other", |_| {})]);
    protect(&leased, "app", 1);
    let started = leased.twin.world().now();
    let why = leased.fail("drain");
    let took = leased.since(started);
    assert!(took >= Duration::from_mins(10) && took < Duration::from_secs(610), "{took:?}");
    assert_contains_all(&why, &["app-budget", "default/app-w1"]);
    assert!(!why.contains("other"), "{why}");
    assert_contains_all(&leased.log.lines().concat(), &["[blocked]", "these cannot be evicted yet"]);
    let lines = leased.log.lines().len();
    assert!(lines <= 42, "there must be fewer log lines than retries: {lines}");
    assert_eq!(leased.log.spent(TimeSpent::Wait), took);
}

/// A forced drain deletes only the pods whose eviction is blocked.
// Invariant: DRAIN-1
#[test]
fn forced_drain_deletes_blocked_pods_after_the_time_limit() {
    let mut leased = worker(&[("app", |_| {}), ("other", |_| {})]);
    protect(&leased, "app", 1);
    let started = leased.twin.world().now();
    assert_eq!(leased.carry(&drain_with(OnBlocked::Force)), End::Done);
    assert!(leased.since(started) >= Duration::from_mins(10));
    let changes = leased.changes();
    let deleted: Vec<&String> = changes.iter().filter(|change| change.starts_with("delete")).collect();
    assert!(deleted.len() == 1 && deleted[0].contains("default/app-w1"), "{changes:?}");
    let mentions = leased.log.lines().iter().filter(|line| line.contains("onBlocked: force")).count();
    assert_eq!(mentions, 1, "{:?}", leased.log.lines());
}

// Invariant: DRAIN-1
#[test]
fn forced_drain_deletes_no_pods_while_the_api_server_is_unavailable() {
    let mut leased = worker(&[("app", |_| {})]);
    leased.twin.world().api_is_away_until = Duration::MAX;
    assert!(matches!(leased.carry(&drain_with(OnBlocked::Force)), End::Failed(_)));
    assert_eq!(leased.count("delete"), 0, "{:?}", leased.changes());
}

#[test]
fn all_evictions_of_a_plain_drain_start_at_the_same_time() {
    let mut leased = worker(&[("app", (|_| {}) as fn(&mut PodState)); 40]);
    leased.twin.world().policy.plain_drain = true;
    for pod in leased.twin.world().cluster.pods.values_mut() {
        pod.grace = Duration::from_secs(10);
    }
    let started = leased.twin.world().now();
    assert_eq!(leased.carry(&drain_step()), End::Done);
    assert_eq!(leased.since(started), Duration::from_secs(10));
}

#[test]
fn last_schedulable_node_is_drained_only_if_the_operator_accepts_this() {
    let mut leased = Leased::new(&Twin::new(shape(1, 1)), "w1", Role::Worker);
    let End::Failed(why) = leased.carry(&with_policy(false, false)) else { panic!() };
    assert!(why.contains("--accept drain-only-node"), "{why}");
    assert_eq!(leased.changes(), [""; 0]);
    assert_eq!(leased.carry(&drain_step()), End::Done);
}

#[test]
fn drain_is_refused_if_no_other_node_can_take_pods() {
    let breaks: [fn(&mut NodeObject); 3] =
        [|node| node.ready = false, |node| node.unschedulable = true, |node| node.tainted = true];
    for break_it in breaks {
        let mut leased = worker(&[("app", |_| {})]);
        break_it(leased.twin.world().cluster.nodes.get_mut("w2").unwrap());
        assert!(matches!(leased.carry(&with_policy(false, false)), End::Failed(_)));
    }
}

// Invariant: NODE-4
#[test]
fn manually_cordoned_node_stays_cordoned_after_an_interrupted_upgrade() {
    let before = worker(&[("app", |_| {})]);
    let raised = before.fork();
    let mut first = Leased::new(&raised.twin, "cp1", Role::FirstControlPlane);
    first.carry_all();
    raised.twin.world().cluster.nodes.get_mut("w1").unwrap().unschedulable = true;
    for nth in 1.. {
        let mut leased = raised.fork();
        leased.twin.inject("w1", nth, Fault::AgentDies);
        let end = leased.carry_from(0);
        let struck = leased.twin.struck().is_some();
        if struck {
            assert!(end.is_err());
            leased.restart(Meanwhile::Ended);
            leased.captured.clear();
            leased.carry_all();
        }
        let world = leased.twin.world();
        let node = &world.cluster.nodes["w1"];
        assert!(node.unschedulable && node.cordoned_by.is_none(), "fault {nth}: {node:?}");
        if !struck {
            break;
        }
    }
}

#[test]
fn drain_survives_a_short_api_outage() {
    let mut leased = worker(&[("app", |_| {})]);
    let now = leased.twin.world().now();
    leased.twin.world().api_is_away_until = now + Duration::from_secs(20);
    leased.twin.world().wake_at(now + Duration::from_secs(20));
    assert_eq!(leased.carry(&drain_step()), End::Done);
    leased.twin.world().api_is_away_until = Duration::MAX;
    let end = leased.carry(&Step::RestoreSchedulability {});
    assert!(matches!(end, End::Failed(_)), "the step must not wait forever");
}

#[test]
fn drained_node_counts_as_partly_drained_after_a_new_pod_arrives() {
    let mut leased = worker(&[("app", |_| {})]);
    assert_eq!(leased.check(&drain_step()).unwrap(), Observed::Absent);
    assert_eq!(leased.carry(&drain_step()), End::Done);
    assert_eq!(leased.check(&drain_step()).unwrap(), Observed::Done);
    leased.twin.world().cluster.add_pod("late", "w1", |_| {});
    assert_eq!(leased.check(&drain_step()).unwrap(), Observed::Partial);
}

#[test]
fn tainted_control_plane_is_drained_in_a_cluster_without_workers() {
    let mut leased = Leased::new(&Twin::new(shape(3, 0)), "cp1", Role::FirstControlPlane);
    assert_eq!(leased.carry(&with_policy(false, false)), End::Done);
}

// Invariant: NODE-4
#[test]
fn rollback_keeps_a_cordon_that_was_set_after_the_upgrade_of_the_node() {
    let mut leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    leased.carry_all();
    leased.twin.world().cordon_by_hand("cp1", true);
    leased.unwind_from(leased.position("restore-schedulability")).unwrap();
    assert!(leased.twin.world().cluster.nodes["cp1"].unschedulable);
}
