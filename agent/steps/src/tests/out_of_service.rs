//! Tests that a control plane has no clients when its API server or its etcd restarts.

use liftlock_model::{Clients, Fault, Meanwhile, Twin};
use liftlock_proto::plan::Role;

use super::harness::{Leased, shape};

fn first_of(control_planes: usize) -> Leased {
    Leased::new(&Twin::new(shape(control_planes, 2)), "cp1", Role::FirstControlPlane)
}

fn disturbances(leased: &Leased) -> u32 {
    leased.meddle(|machine| machine.disturbances)
}

// Invariant: API-1
#[test]
fn upgrade_and_rollback_disturb_no_client() {
    let mut leased = first_of(3);
    leased.carry_all();
    let changes = leased.changes();
    let at = |part: &str| changes.iter().position(|change| change.contains(part)).unwrap();
    assert!(at("move etcd's leadership") < at("start `kubeadm upgrade"), "{changes:?}");
    assert_eq!((leased.count("move etcd's leadership"), leased.count("open the detour")), (1, 1));
    leased.meddle(|machine| machine.clients = Clients::Here);
    assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
    assert_eq!((leased.count("open the detour"), disturbances(&leased)), (2, 0));
}

// Invariant: API-1
#[test]
fn clients_that_came_back_after_a_crash_leave_again_before_the_kubelet_restarts() {
    let mut leased = first_of(3);
    leased.carry_until("drain");
    leased.twin.world().strike("cp1", Fault::AgentDies);
    leased.restart(Meanwhile::Ended);
    assert_eq!(leased.carry_from(leased.position("drain")), Ok(()));
    assert_eq!((leased.count("open the detour"), disturbances(&leased)), (2, 0));
}

// Invariant: API-2
#[test]
fn only_control_plane_keeps_its_clients() {
    let mut leased = first_of(1);
    leased.carry_all();
    assert_eq!(leased.count("open the detour"), 0);
    assert!(disturbances(&leased) > 0);
}

#[test]
fn upgrade_continues_with_a_warning_if_the_detour_cannot_be_opened() {
    let mut leased = first_of(3);
    let mut undisturbed = leased.fork();
    undisturbed.carry_all();
    let before = undisturbed.changes().iter().position(|change| change == "open the detour").unwrap();
    leased.twin.inject("cp1", before + 1, Fault::Fails);
    leased.carry_all();
    leased.reported("requests to the API may fail while cp1 is changed. Cause: cannot open the detour");
}

// Invariant: API-3
#[test]
fn missed_heartbeat_is_sent_only_while_the_node_is_out_of_service() {
    const PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/cp1";
    for (control_planes, is_sent) in [(3, true), (1, false)] {
        let mut leased = first_of(control_planes);
        leased.captured.insert("kubeadm-upgrade-apply".to_owned(), serde_json::json!({}));
        let lease = serde_json::json!({"metadata": {"name": "cp1"}, "spec": {"renewTime": "long ago"}});
        leased.twin.world().cluster.stored.put(PATH, Some("kubelet"), lease);
        leased.carry_all();
        let renewed = leased.twin.world().cluster.stored.get(PATH).unwrap()["spec"]["renewTime"].clone();
        // Kubernetes demands exactly six decimal places.
        let is_time = renewed.as_str().unwrap().len() == "2026-01-01T00:00:00.000000Z".len();
        assert_eq!(is_time, is_sent, "{renewed}");
    }
}
