//! Tests the recovery from a power cut that loses writes, and from programs that do not start.

use std::time::Duration;

use liftlock_model::{Fault, Loss, Machine, Meanwhile, Outcome, Twin};
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;

use super::every_step::same;
use super::harness::{End, Leased, TO, assert_contains_all, shape};
use crate::progress::meanwhile::meanwhile;
use crate::supervision::not_starting;

const KUBEADM: &str = "kubeadm-upgrade-apply";
const KEY: &str = "/etc/kubernetes/pki/apiserver.key";
const CERTIFICATE: &str = "/etc/kubernetes/pki/apiserver.crt";
const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";

fn alone() -> Leased {
    Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane)
}

/// A node that is off. Its agent died as kubeadm started, so nothing that kubeadm wrote was synced.
fn cut_after_kubeadm(losses: &[(&'static str, Loss)]) -> Leased {
    let mut leased = alone();
    leased.die_as_kubeadm_starts(KUBEADM);
    leased.restart(Meanwhile::Ended);
    leased.meddle(|machine| machine.page_cache.losses = [losses, &[("", Loss::None)]].concat());
    leased.twin.world().strike("cp1", Fault::PowerFails);
    assert!(losses.iter().all(|(path, _)| leased.meddle(|machine| machine.is_torn((*path).into()))));
    leased
}

// Invariant: POWER-1
#[test]
fn upgrade_and_rollback_end_whatever_a_cut_has_left_of_a_file() {
    let mut undisturbed = alone();
    let before = undisturbed.picture();
    undisturbed.carry_all();
    let after = undisturbed.picture();
    for path in
        [KEY, CERTIFICATE, API_SERVER, "/etc/kubernetes/scheduler.conf", "/var/lib/kubelet/config.yaml"]
    {
        for loss in [Loss::Old, Loss::Empty, Loss::Short, Loss::Missing] {
            let (mut leased, when) = (cut_after_kubeadm(&[(path, loss)]), format!("{path}: {loss:?}"));
            leased.restart(Meanwhile::Ended);
            leased.twin.settle(Duration::from_secs(10));
            let (back, at) = (leased.fork(), leased.position(KUBEADM));
            assert_eq!(leased.carry_from(at), Ok(()), "{when}");
            same(&leased, &after, &when);
            assert_eq!(back.unwind_from(at), Ok(()), "{when}");
            same(&back, &before, &when);
        }
    }
}

// Invariant: POWER-1
#[test]
fn repair_that_a_person_has_made_after_the_cut_stays() {
    let leased = cut_after_kubeadm(&[(KEY, Loss::Empty)]);
    leased.meddle(|machine| {
        machine.disk.put(CERTIFICATE, "by hand", 0o600);
        machine.disk.put(KEY, Machine::key_of("by hand"), 0o600);
    });
    leased.restart(Meanwhile::Ended);
    let step = leased.step(KUBEADM);
    leased.twin.drive(leased.runner(&step).recover(&leased.context(&step))).done().unwrap().unwrap();
    assert_eq!(leased.read(CERTIFICATE).unwrap(), "by hand");
}

// Invariant: POWER-2
#[test]
fn no_cut_leaves_a_prepared_node_with_a_damaged_image() {
    let (step, mut damaged) = (Step::PullImages { version: TO, role: Role::FirstControlPlane }, 0);
    for nth in 1..100 {
        let leased = alone();
        leased.meddle(|machine| machine.page_cache.losses = vec![("", Loss::Short)]);
        leased.twin.inject("cp1", nth, Fault::PowerFails);
        if leased.try_to_prepare(&step).done().is_some() {
            break;
        }
        damaged += leased.meddle(|machine| machine.torn_images.len());
        leased.restart(Meanwhile::Ended);
        leased.prepare(&step).unwrap();
        leased.twin.world().strike("cp1", Fault::PowerFails);
        assert_eq!(
            leased.meddle(|machine| machine.torn_images.clone()),
            [].into(),
            "{:?}",
            leased.twin.struck()
        );
    }
    assert!(damaged > 3, "the cuts have damaged {damaged} images");
}

/// The node after its API server has failed to start without its key.
fn without_key() -> Leased {
    let mut leased = alone();
    leased.carry_until("verify-control-plane");
    leased.meddle(|machine| (machine.disk.put(KEY, "", 0o600), machine.containers.remove("kube-apiserver")));
    leased
}

// Invariant: POWER-4
#[test]
fn error_of_a_pod_that_does_not_start_is_quoted_within_30_s_and_in_the_failure() {
    let mut leased = without_key();
    let quoted = format!("the pod kube-system/kube-apiserver-cp1 does not start. Cause: cannot load {KEY}");
    let step = leased.step("verify-control-plane");
    let (cx, runner, pre) = (leased.context(&step), leased.runner(&step), ().into());
    leased.twin.drive(meanwhile(cx.host.clock.sleep(Duration::from_secs(30)), runner.run(&cx, &pre)));
    leased.reported(&format!("[not starting] {quoted}"));
    assert_contains_all(&leased.fail("verify-control-plane"), &[&quoted]);
}

/// The Node stays Ready with the earlier version, which is all that a rollback would wait for.
#[test]
fn kubelet_that_keeps_crashing_counts_as_restarted_in_neither_direction() {
    let mut leased = alone();
    leased.carry_until("restart-kubelet");
    leased.meddle(|machine| machine.kubelet_crashes = true);
    let said = ["does not keep running", "kubelet.service does not start"];
    assert_contains_all(&leased.fail("restart-kubelet"), &said);
    let back = leased.step("install-kubelet");
    let End::Failed(failure) = leased.undo(&back) else { panic!("the rollback has not failed") };
    assert_contains_all(&failure, &said);
    leased.meddle(|machine| machine.kubelet_crashes = false);
    assert_eq!(leased.undo(&back), End::Done);
}

#[test]
fn pod_that_failed_before_the_upgrade_is_not_blamed() {
    for (is_old, reports) in [(true, false), (false, true)] {
        let mut leased = alone();
        leased.carry_until(if is_old { "back-up-node" } else { KUBEADM });
        leased.meddle(|machine| machine.backing_off.insert("logger".to_owned(), "no sink".to_owned()));
        leased.carry_all();
        assert_eq!(leased.log.lines().iter().any(|line| line.contains("no sink")), reports);
    }
}

#[test]
fn port_in_use_is_quoted_only_once_a_new_kubelet_has_had_time_to_stop_the_old_pods() {
    let mut leased = alone();
    leased.carry_until("verify-node");
    let cx = leased.context(&leased.step("verify-node"));
    for (later_s, is_quoted) in [(0, false), (60, true)] {
        leased.twin.settle(Duration::from_secs(later_s));
        let error = "listen tcp 10.0.0.1:2380: bind: address already in use".to_owned();
        leased.meddle(|machine| machine.backing_off.insert("etcd".to_owned(), error));
        let Outcome::Done(found) = leased.twin.drive(not_starting::find(&cx)) else { panic!("no answer") };
        assert_eq!(found.is_some(), is_quoted, "{found:?}");
    }
}

#[test]
fn scheduler_that_failed_before_the_backup_is_quoted() {
    let leased = alone();
    leased.meddle(|machine| machine.backing_off.insert("kube-scheduler".to_owned(), "bad flag".to_owned()));
    let cx = leased.context(&leased.step(KUBEADM));
    let found = leased.twin.drive(not_starting::find(&cx));
    let quoted = "the pod kube-system/kube-scheduler-cp1 does not start. Cause: bad flag";
    assert_eq!(found, Outcome::Done(Some(quoted.to_owned())));
}

// Invariant: POWER-4
#[test]
fn rollback_restarts_a_kubelet_that_backs_off() {
    let leased = without_key();
    leased.twin.settle(Duration::from_secs(10));
    assert_eq!(leased.undo(&leased.step(KUBEADM)), End::Done);
    leased.reported("restarting the kubelet, because no container of kube-apiserver is running");
}

// Invariant: POWER-3
#[test]
fn node_does_not_reboot_into_a_half_installed_kernel() {
    let mut leased = alone();
    leased.carry_until("install-kubeadm");
    leased.steps.push(Step::Reboot { only_if_needed: false, allow_api_outage: true });
    leased.meddle(|machine| machine.is_unbootable = true);
    let changes = leased.changes();
    assert_contains_all(&leased.fail("reboot"), &["linux-image"]);
    assert_eq!(leased.changes(), changes);
}

#[test]
fn kubeadm_gets_more_tries_for_its_job_only_while_kubelets_may_be_reconnecting() {
    for (jobs_start_after_s, succeeds) in [(100, true), (600, false)] {
        let mut leased = alone();
        leased.carry_until(KUBEADM);
        leased.twin.world().strike("cp1", Fault::PowerFails);
        leased.restart(Meanwhile::Ended);
        let then = leased.twin.world().now() + Duration::from_secs(jobs_start_after_s);
        leased.twin.world().cluster.jobs_start_from = then;
        let step = leased.step(KUBEADM);
        let (cx, runner, pre) = (leased.context(&step), leased.runner(&step), ().into());
        let ended = leased.twin.drive(runner.run(&cx, &pre)).done().unwrap();
        assert_eq!(ended.is_ok(), succeeds, "{ended:?}");
        leased.reported("waiting for the kubelets to reconnect");
    }
}
