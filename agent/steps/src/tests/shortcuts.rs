//! Tests that the agent shortens the waits for the kubelet during `kubeadm upgrade`.

use std::time::Duration;

use liftlock_model::Twin;
use liftlock_proto::plan::Role;
use serde_json::json;

use super::harness::{End, Leased, shape};

/// Upgrades the only control plane, and returns how long the step `kubeadm-upgrade-apply` took.
fn upgrade(mut leased: Leased) -> (Leased, Duration) {
    leased.carry_until("kubeadm-upgrade-apply");
    let started = leased.twin.world().now();
    assert_eq!(leased.carry(&leased.step("kubeadm-upgrade-apply")), End::Done);
    let took = leased.since(started);
    (leased, took)
}

// Invariant: NODE-8
#[test]
fn mirror_pod_is_deleted_after_kubeadm_has_replaced_the_static_pod_manifest() {
    let mut leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    let mut as_before = leased.fork();
    let captured = json!({"endUselessApiServer": true, "deleteOutdatedMirrorPods": true});
    leased.captured.insert("kubeadm-upgrade-apply".to_owned(), captured);
    // Earlier Liftlock releases did not write `deleteOutdatedMirrorPods` to the journal. If this
    // setting is missing, it counts as false.
    let captured = json!({"endUselessApiServer": true});
    as_before.captured.insert("kubeadm-upgrade-apply".to_owned(), captured);
    let ((leased, short), (as_before, long)) = (upgrade(leased), upgrade(as_before));
    for component in ["kube-controller-manager", "kube-scheduler"] {
        let deleted = format!("delete kube-system/{component}-cp1");
        assert_eq!((leased.count(&deleted), as_before.count(&deleted)), (1, 0));
        let changes = leased.changes();
        let at = |part: &str| changes.iter().rposition(|change| change.contains(part)).unwrap();
        assert!(at(&format!("to /etc/kubernetes/manifests/{component}.yaml")) < at(&deleted), "{changes:?}");
    }
    assert!(short + Duration::from_secs(3) < long, "{short:?} and {long:?}");
}

#[test]
fn mirror_pod_of_etcd_is_left_to_the_kubelet() {
    for control_planes in [1, 3] {
        let twin = Twin::new(shape(control_planes, 1));
        let (leased, _) = upgrade(Leased::new(&twin, "cp1", Role::FirstControlPlane));
        assert_eq!(leased.count("delete kube-system/etcd-cp1"), 0);
    }
}

#[test]
fn agent_leaves_mirror_pods_in_place_if_the_kubelet_is_not_watching_pods() {
    let leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    let much_later = leased.twin.world().now() + Duration::from_mins(10);
    leased.meddle(|machine| machine.watches_pods_from = much_later);
    let (leased, took) = upgrade(leased);
    assert_eq!(leased.count("delete kube-system/"), 0);
    assert!(took < Duration::from_mins(2), "{took:?}");
}

// Invariant: NODE-9
#[test]
fn kubeadm_continues_as_soon_as_the_new_api_server_runs() {
    let leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    let mut forbidden = leased.fork();
    let captured = json!({"endUselessApiServer": true, "deleteOutdatedMirrorPods": true});
    forbidden.captured.insert("kubeadm-upgrade-apply".to_owned(), captured);
    let ((leased, short), (forbidden, long)) = (upgrade(leased), upgrade(forbidden));
    let reported = "set kube-system/kube-apiserver-cp1 to Running";
    assert_eq!(forbidden.count(reported), 0);
    let changes = leased.changes();
    let at = |part: &str| changes.iter().rposition(|change| change.contains(part)).unwrap();
    let [api_server, next] = ["kube-apiserver", "kube-controller-manager"]
        .map(|name| at(&format!("to /etc/kubernetes/manifests/{name}.yaml")));
    assert!(api_server < at(reported) && at(reported) < next, "{changes:?}");
    assert!(short + Duration::from_secs(2) < long, "{short:?} and {long:?}");
}

// Invariant: NODE-3
#[test]
fn agent_stops_the_api_server_while_kubeadm_replaces_etcd() {
    let leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    let mut forbidden = leased.fork();
    let captured = json!({"endUselessApiServer": false, "deleteOutdatedMirrorPods": true, "reportRunningStaticPods": true});
    forbidden.captured.insert("kubeadm-upgrade-apply".to_owned(), captured);
    let ((leased, short), (forbidden, long)) = (upgrade(leased), upgrade(forbidden));
    let in_journal = json!({"endUselessApiServer": true, "deleteOutdatedMirrorPods": true, "reportRunningStaticPods": true});
    assert_eq!(leased.captured["kubeadm-upgrade-apply"], in_journal);
    let stop = "stop the container kube-apiserver";
    assert_eq!((leased.count(stop), forbidden.count(stop)), (1, 0));
    let changes = leased.changes();
    let at = |part: &str| changes.iter().rposition(|change| change.contains(part)).unwrap();
    let [etcd, api_server] =
        ["etcd", "kube-apiserver"].map(|name| at(&format!("to /etc/kubernetes/manifests/{name}.yaml")));
    assert!(etcd < at(stop) && at(stop) < api_server, "{changes:?}");
    assert!(short + Duration::from_secs(10) < long, "{short:?} and {long:?}");
}

// Invariant: NODE-3
#[test]
fn old_api_server_is_stopped_after_kubeadm_has_replaced_its_manifest() {
    let leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    // Keep the old API server running after its manifest is replaced. A real API server also keeps
    // running during its termination grace period.
    leased.meddle(|machine| machine.stuck.insert("kube-apiserver".to_owned()));
    let (leased, took) = upgrade(leased);
    let changes = leased.changes();
    let at = |part: &str| changes.iter().rposition(|change| change.contains(part)).unwrap();
    let (replaced, stopped) =
        (at("to /etc/kubernetes/manifests/kube-apiserver.yaml"), at("stop the container kube-apiserver"));
    assert!(replaced < stopped, "{changes:?}");
    assert!(took < Duration::from_mins(2), "{took:?}");
}

// Invariant: NODE-3
#[test]
fn api_server_that_may_still_have_work_is_not_cut_short() {
    let command = "    - kube-apiserver\n";
    for flag in [
        "--shutdown-delay-duration=20s",
        "--audit-webhook-config-file=/etc/audit.conf",
        "--etcd-servers-overrides=/events#https://10.0.0.9:2379",
    ] {
        for edited_before in ["back-up-node", "kubeadm-upgrade-apply"] {
            let mut leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
            leased.carry_until(edited_before);
            leased.edit_manifest("kube-apiserver", command, &format!("{command}    - {flag}\n"));
            leased.twin.settle(Duration::from_mins(1));
            let (leased, _) = upgrade(leased);
            assert_eq!(leased.count("stop the container kube-apiserver"), 0, "{flag}");
            leased.reported("shut down by itself");
        }
    }
}
