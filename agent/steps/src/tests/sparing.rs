//! Tests how a drain spares workloads, and how a node waits for them afterwards.

use std::time::Duration;

use liftlock_agent_engine::step::Observed;
use liftlock_model::Twin;
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;

use super::harness::{End, Leased, assert_contains_all, drain_step, drain_with, shape};

const UNCORDON: Step = Step::RestoreSchedulability {};

/// The node w1 with all pods of an app. A new pod is ready after `start`.
fn with_app(workers: usize, replicas: usize, start: Duration) -> Leased {
    let twin = Twin::new(shape(3, workers));
    for _ in 0..replicas {
        twin.world().cluster.add_pod("app", "w1", |_| {});
    }
    twin.world().pod_start = start;
    Leased::new(&twin, "w1", Role::Worker)
}

fn ready(leased: &Leased) -> usize {
    leased
        .twin
        .world()
        .cluster
        .pods
        .values()
        .filter(|pod| pod.app == "app" && pod.ready && !pod.state.terminating)
        .count()
}

// Invariant: DRAIN-6
#[test]
fn each_turn_gets_the_whole_time_limit() {
    let mut leased = with_app(2, 3, Duration::from_mins(8));
    let started = leased.twin.world().now();
    assert_eq!(leased.carry(&drain_step()), End::Done);
    assert!(leased.since(started) >= Duration::from_mins(16) && ready(&leased) == 2);
    leased.reported("ReplicaSet default/app must first get a ready replacement");
}

// Invariant: DRAIN-6
#[test]
fn drain_is_blocked_if_a_replacement_never_becomes_ready() {
    let mut leased = with_app(2, 2, Duration::from_hours(9));
    let mut forced = leased.fork();
    assert_contains_all(&leased.fail("drain"), &["ReplicaSet default/app", "600s"]);
    assert_eq!(ready(&leased), 1);
    assert_eq!(forced.carry(&drain_with(OnBlocked::Force)), End::Done);
    assert_eq!(ready(&forced), 0);
}

// Invariant: DRAIN-6
#[test]
fn drain_waits_only_for_a_restarted_kubelet_to_probe_its_pods() {
    let drain_s = |period_s: Option<u64>, kubelet_has_restarted: bool| {
        let mut leased = with_app(2, 0, Duration::ZERO);
        let clock = leased.twin.host("w1").clock;
        leased.twin.drive(clock.sleep(Duration::from_mins(1))).done().unwrap();
        let mut world = leased.twin.world();
        world.cluster.add_pod("app", "w1", |pod| pod.readiness_period = period_s.map(Duration::from_secs));
        let started = world.now();
        if kubelet_has_restarted {
            world.change("w1", |machine| machine.kubelet.as_mut().unwrap().started = started);
        }
        drop(world);
        assert_eq!(leased.carry(&drain_step()), End::Done);
        leased.since(started).as_secs()
    };
    let usual = drain_s(None, false);
    let waits = [(None, true), (Some(10), false), (Some(10), true), (Some(3600), true)];
    assert_eq!(waits.map(|(period_s, restarted)| drain_s(period_s, restarted) - usual), [0, 0, 15, 35]);
}

// Invariant: DRAIN-7
#[test]
fn pods_without_room_leave_at_once_and_come_back_after_the_uncordon() {
    let mut leased = with_app(1, 2, Duration::from_secs(40));
    let started = leased.twin.world().now();
    assert_eq!(leased.carry(&drain_step()), End::Done);
    assert!(leased.since(started) < Duration::from_secs(5));
    leased.reported("loses its last ready pod");
    assert_eq!(leased.carry(&UNCORDON), End::Done);
    assert_eq!(ready(&leased), 2);
}

#[test]
fn node_warns_and_continues_if_its_pods_have_no_room_even_after_the_uncordon() {
    let mut leased = with_app(1, 2, Duration::from_secs(40));
    assert_eq!(leased.carry(&drain_step()), End::Done);
    leased.twin.world().cluster.nodes.get_mut("w1").unwrap().tainted = true;
    let started = leased.twin.world().now();
    assert_eq!(leased.carry(&UNCORDON), End::Done);
    assert!(leased.since(started) < Duration::from_mins(1));
    leased.reported("cannot come back: ReplicaSet default/app has 0 of 2 ready pods (no node can take");
}

// Invariant: DRAIN-7
#[test]
fn node_fails_and_is_cordoned_again_if_its_daemon_set_pod_stays_unready() {
    let mut leased = with_app(2, 0, Duration::ZERO);
    assert_eq!(leased.carry(&drain_step()), End::Done);
    let set_ready = |leased: &Leased, ready| {
        leased.twin.world().cluster.pods.get_mut("kube-proxy-w1-3").unwrap().ready = ready;
    };
    set_ready(&leased, false);
    let End::Failed(why) = leased.carry(&UNCORDON) else { panic!("w1 counts as done") };
    assert_contains_all(&why, &["DaemonSet default/kube-proxy has no ready pod on w1", "--plain-drain"]);
    assert!(leased.twin.world().cluster.nodes["w1"].unschedulable);
    set_ready(&leased, true);
    assert_eq!(leased.carry(&UNCORDON), End::Done);
}

// Invariant: DRAIN-7
#[test]
fn node_is_not_done_before_its_restarted_kubelet_has_probed_the_daemon_sets() {
    let uncordon_s = |period_s: Option<u64>| {
        let mut leased = with_app(2, 0, Duration::ZERO);
        assert_eq!(leased.carry(&drain_step()), End::Done);
        let mut world = leased.twin.world();
        let started = world.now();
        world.change("w1", |machine| machine.kubelet.as_mut().unwrap().started = started);
        world.cluster.pods.get_mut("kube-proxy-w1-3").unwrap().state.readiness_period =
            period_s.map(Duration::from_secs);
        drop(world);
        assert_eq!(leased.carry(&UNCORDON), End::Done);
        leased.since(started).as_secs()
    };
    assert_eq!([None, Some(10), Some(3600)].map(uncordon_s), [0, 15, 35]);
}

#[test]
fn uncordoned_node_is_not_done_if_a_crash_has_cut_its_wait_short() {
    let mut leased = with_app(2, 1, Duration::from_secs(40));
    assert_eq!(leased.carry(&drain_step()), End::Done);
    let mut world = leased.twin.world();
    let node = world.cluster.nodes.get_mut("w1").unwrap();
    (node.unschedulable, node.cordoned_by) = (false, None);
    drop(world);
    assert_eq!(leased.check(&UNCORDON).unwrap(), Observed::Partial);
    assert_eq!(leased.carry(&UNCORDON), End::Done);
    assert_eq!(ready(&leased), 1);
}

#[test]
fn job_may_run_longer_than_the_time_limit_of_the_drain() {
    let mut leased = with_app(2, 0, Duration::ZERO);
    leased.twin.world().cluster.add_pod("backup", "w1", |pod| pod.controller = Some("Job".to_owned()));
    leased.twin.world().policy.wait_for_jobs = vec!["app=backup".to_owned()];
    let started = leased.twin.world().now();
    assert_eq!(leased.carry(&drain_step()), End::Done);
    assert_eq!(leased.since(started).as_secs() / 60, 60);
    leased.reported("Job default/backup has not finished within 3600 s");
}

#[test]
fn drain_waits_for_volumes_and_then_continues_with_a_warning() {
    let mut leased = with_app(2, 1, Duration::ZERO);
    leased.twin.world().cluster.nodes.get_mut("w1").unwrap().volumes.insert("csi/disk-7".to_owned());
    let (mut plain, started) = (leased.fork(), leased.twin.world().now());
    assert_eq!(leased.carry(&drain_step()), End::Done);
    assert_eq!(leased.since(started).as_secs() / 60, 6);
    leased.reported("still attached to w1: csi/disk-7");
    plain.twin.world().policy.plain_drain = true;
    assert_eq!(plain.carry(&drain_step()), End::Done);
    assert!(plain.since(started) < Duration::from_secs(5));
}

/// Where pods do not terminate, the old kube-proxy stays too, and the drain first waits for that.
#[test]
fn drain_keeps_its_time_limit_and_is_never_silent_if_pods_do_not_terminate() {
    let twin = Twin::new(shape(3, 2));
    twin.world().cluster.add_pod("app", "cp3", |_| {});
    twin.world().cluster.pods.values_mut().for_each(|pod| pod.grace = Duration::from_hours(9));
    twin.world().kube_proxies_roll_until = Duration::MAX;
    let (mut leased, started) = (Leased::new(&twin, "cp3", Role::ControlPlane), twin.world().now());
    assert_contains_all(&leased.fail("drain"), &["still terminating"]);
    assert_eq!(leased.since(started).as_secs(), 600);
    leased.reported("waiting up to 300 s for the new kube-proxy");
    assert_eq!(leased.log.lines().iter().filter(|line| line.contains("still terminating")).count(), 20);
}

// Invariant: DRAIN-8
#[test]
fn only_pod_stays_until_its_new_pod_is_ready_unless_there_is_no_room() {
    for (workers, still_ready) in [(2, 1), (1, 0)] {
        let mut leased = with_app(workers, 1, Duration::from_secs(40));
        leased.twin.world().cluster.new_pod_first.insert("app".to_owned());
        assert_eq!(leased.carry(&drain_step()), End::Done);
        assert_eq!(ready(&leased), still_ready);
        leased.reported(if workers == 2 {
            "must first get its new pod ready"
        } else {
            "cannot get its new pod first"
        });
    }
}

#[test]
fn two_replicas_on_one_node_move_in_the_time_of_one_if_an_extra_pod_is_allowed() {
    for (allowed, starts) in [(false, 2), (true, 1)] {
        let mut leased = with_app(2, 2, Duration::from_mins(1));
        leased.twin.world().cluster.new_pod_first.extend(allowed.then(|| "app".to_owned()));
        let started = leased.twin.world().now();
        assert_eq!(leased.carry(&drain_step()), End::Done);
        assert!(ready(&leased) >= 1);
        assert_eq!(leased.carry(&UNCORDON), End::Done);
        assert_eq!((ready(&leased), leased.since(started).as_secs() / 60), (2, starts));
    }
}
