//! Tests that a control plane has no clients when its API server or its etcd restarts.

use std::time::Duration;

use futures::FutureExt as _;
use liftlock_agent_node::backup::Backup;
use liftlock_model::{Clients, Fault, Meanwhile, Twin};
use liftlock_proto::plan::Role;
use serde_json::json;

use super::harness::{End, Leased, TO, shape};
use crate::disturbance::Disturbance;
use crate::kubeadm::failed_etcd;
use crate::progress::meanwhile::meanwhile;

const KUBEADM: &str = "kubeadm-upgrade-apply";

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

#[test]
fn kube_vip_stops_after_the_detour_opens_and_before_the_api_server() {
    let mut leased = first_of(3);
    leased.meddle(|machine| {
        let container = machine.containers["kube-scheduler"].clone();
        machine.containers.insert("kube-vip".to_owned(), container)
    });
    leased.carry_all();
    let changes = leased.changes();
    let at = |part: &str| changes.iter().position(|change| change.contains(part)).unwrap();
    let order = ["open the detour", "stop the container kube-vip", "stop the container kube-apiserver"];
    assert!(order.map(at).is_sorted(), "{changes:?}");
}

#[test]
fn address_of_kube_vip_goes_to_a_control_plane_that_is_done() {
    const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/plndr-cp-lock";
    let owner_after = |owner: &str, with_kube_vip: &[&str]| {
        let twin = Twin::new(shape(3, 1));
        let mut leased = Leased::new(&twin, "cp3", Role::FirstControlPlane);
        leased.carry_all();
        let mut leased = Leased::new(&twin, "cp1", Role::ControlPlane);
        leased.meddle(|machine| {
            let container = machine.containers["kube-scheduler"].clone();
            machine.containers.insert("kube-vip".to_owned(), container)
        });
        let put = |path: &str, object| leased.twin.world().cluster.stored.put(path, Some("kube-vip"), object);
        put(LEASE, json!({"metadata": {}, "spec": {"holderIdentity": owner}}));
        for node in with_kube_vip {
            let pod = json!({"metadata": {}, "status": {"containerStatuses": [{"state": {"running": {}}}]}});
            put(&format!("/api/v1/namespaces/kube-system/pods/kube-vip-{node}"), pod);
        }
        leased.carry_all();
        leased.twin.world().cluster.stored.get(LEASE).unwrap()["spec"]["holderIdentity"].clone()
    };
    assert_eq!(owner_after("cp1", &["cp2", "cp3"]), "cp3");
    assert_eq!(owner_after("cp1", &["cp2"]), "cp2");
    assert_eq!(owner_after("cp2", &["cp2", "cp3"]), "cp2");
    assert_eq!(owner_after("cp1", &[]), "cp1");
}

// Invariant: API-2
#[test]
fn detour_that_nobody_can_reach_stays_closed_with_a_warning() {
    let mut leased = first_of(3);
    leased.twin.world().closed_detours.insert("cp1".to_owned());
    leased.carry_all();
    assert_eq!(leased.count("open the detour"), 0);
    leased.reported("other machines could not connect to its detour");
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

// Invariant: API-4
#[test]
fn api_server_uses_the_other_etcd_members_only_if_there_are_two() {
    for (control_planes, opened, stopped) in [(3, 1, 1), (2, 0, 2)] {
        let mut leased = first_of(control_planes);
        leased.captured.insert(KUBEADM.to_owned(), json!({"endUselessApiServer": true}));
        leased.carry_until("verify-control-plane");
        let found = (leased.count("open etcd's detour"), leased.count("stop the container kube-apiserver"));
        assert_eq!(found, (opened, stopped));
        assert_eq!(leased.meddle(|machine| machine.etcd_clients), Clients::Here);
    }
}

/// Where the clients of cp1's etcd are when the new container of `component` starts.
fn etcd_clients_at_start_of(component: &str, mut leased: Leased) -> Option<Clients> {
    leased.carry_until(KUBEADM);
    let step = leased.step(KUBEADM);
    let (cx, runner, mut seen) = (leased.context(&step), leased.runner(&step), None);
    let image = || leased.meddle(|machine| Some(machine.containers.get(component)?.image.clone()));
    let old = image();
    let watch = async {
        while image().is_none() || image() == old {
            cx.host.clock.sleep(Duration::from_millis(100)).await;
        }
        seen = Some(leased.meddle(|machine| machine.etcd_clients));
    };
    leased.twin.drive(meanwhile(runner.run(&cx, &json!({})), watch)).done().unwrap().unwrap();
    seen
}

/// cp1 with an etcd whose minor the upgrade changes.
fn with_older_minor_of_etcd() -> Leased {
    let leased = first_of(3);
    leased.edit_manifest("etcd", "/etcd:3.5.", "/etcd:3.4.");
    leased.twin.settle(Duration::from_mins(2));
    leased
}

// Invariant: API-4
#[test]
fn detour_around_etcd_closes_before_a_new_api_server_or_a_new_minor_of_etcd_starts() {
    assert_eq!(etcd_clients_at_start_of("etcd", first_of(3)), Some(Clients::Elsewhere));
    assert_eq!(etcd_clients_at_start_of("kube-apiserver", first_of(3)), Some(Clients::Here));
    assert_eq!(etcd_clients_at_start_of("etcd", with_older_minor_of_etcd()), Some(Clients::Here));
}

// Invariant: ETCD-3
#[test]
fn etcd_that_does_not_start_gets_its_old_manifest_back_but_never_an_older_minor() {
    const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
    for (mut leased, is_restored) in [(first_of(3), true), (with_older_minor_of_etcd(), false)] {
        let old = leased.read(MANIFEST);
        leased.carry_until("verify-control-plane");
        let cx = leased.context(&leased.step(KUBEADM));
        let after_failure = || {
            let work =
                async { failed_etcd::restore_unless_it_starts(&cx, &Backup::require(&cx).await?).await };
            (leased.twin.drive(work).done().unwrap().is_err(), leased.read(MANIFEST) == old)
        };
        assert_eq!(after_failure(), (false, false), "the new member answers");
        leased.twin.settle(Duration::from_mins(2));
        leased.meddle(|machine| (machine.stuck.insert("etcd".to_owned()), machine.containers.remove("etcd")));
        assert_eq!(after_failure(), (is_restored, is_restored));
    }
}

#[test]
fn api_server_that_knows_other_etcd_members_gets_no_detour_to_them() {
    let mut leased = first_of(3);
    leased.carry_until(KUBEADM);
    let command = "    - kube-apiserver\n";
    leased.edit_manifest(
        "kube-apiserver",
        command,
        &format!("{command}    - --etcd-servers=https://cp2:2379\n"),
    );
    leased.twin.settle(Duration::from_mins(1));
    // No patch keeps this flag, so its loss must be accepted.
    assert!(leased.fail(KUBEADM).contains("--etcd-servers"));
    leased.lease_again(8);
    assert_eq!(leased.carry(&leased.step(KUBEADM)), End::Done);
    assert_eq!((leased.count("open the detour"), leased.count("open etcd's detour")), (1, 0));
}

/// Whether the agent renews the Lease object of a silent kubelet during `work`.
fn sends_heartbeat(leased: &mut Leased, work: impl FnOnce(&mut Leased)) -> bool {
    const PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/cp1";
    let lease = json!({"metadata": {"name": "cp1"}, "spec": {"renewTime": "long ago"}});
    leased.twin.world().cluster.stored.put(PATH, Some("kubelet"), lease);
    work(leased);
    let renewed = leased.twin.world().cluster.stored.get(PATH).unwrap()["spec"]["renewTime"].clone();
    // Kubernetes demands exactly six decimal places.
    renewed.as_str().unwrap().len() == "2026-01-01T00:00:00.000000Z".len()
}

// Invariant: API-3
#[test]
fn missed_heartbeat_is_sent_only_while_the_node_is_out_of_service() {
    for (control_planes, is_sent) in [(3, true), (1, false)] {
        let mut leased = first_of(control_planes);
        let step = leased.step(KUBEADM);
        leased.carry_until(KUBEADM);
        leased.captured.insert(KUBEADM.to_owned(), json!({}));
        assert_eq!(
            sends_heartbeat(&mut leased, |leased| assert_eq!(leased.carry(&step), End::Done)),
            is_sent
        );
        // In the rollback, the new API server uses its whole grace period.
        let (image, until) =
            (format!("kube-apiserver:{TO}"), leased.twin.world().now() + Duration::from_secs(30));
        leased.meddle(|machine| machine.lingering.push(("kube-apiserver".to_owned(), image, until)));
        assert_eq!(sends_heartbeat(&mut leased, |leased| assert_eq!(leased.undo(&step), End::Done)), is_sent);
    }
}

// Invariant: API-3
#[test]
fn no_heartbeat_hides_a_dead_kubelet() {
    let mut leased = first_of(3);
    leased.carry_until("drain");
    let wait = |leased: &mut Leased| {
        let cx = leased.context(&leased.step(KUBEADM));
        leased
            .twin
            .drive(
                Disturbance::Kubelet
                    .resume(&cx, Box::pin(cx.host.clock.sleep(Duration::from_mins(1)).map(Ok))),
            )
            .done()
            .unwrap()
            .unwrap();
    };
    assert!(sends_heartbeat(&mut leased, wait));
    leased.meddle(|machine| machine.kubelet = None);
    assert!(!sends_heartbeat(&mut leased, wait));
}

#[test]
fn leadership_goes_to_a_member_that_is_done() {
    let twin = Twin::new(shape(3, 0));
    let order = [("cp3", Role::FirstControlPlane), ("cp1", Role::ControlPlane), ("cp2", Role::ControlPlane)];
    let handovers = order.map(|(node, role)| {
        let mut leased = Leased::new(&twin, node, role);
        leased.carry_until("drain");
        leased.count("move etcd's leadership")
    });
    assert_eq!(handovers, [0, 1, 0]);
}

// Invariant: ETCD-1
#[test]
fn kubelet_is_not_replaced_if_another_member_has_failed_during_the_drain() {
    let mut leased = first_of(3);
    leased.carry_until("install-kubelet");
    leased.twin.settle(Duration::from_mins(1));
    leased.twin.world().change("cp3", |machine| (machine.kubelet.take(), machine.containers.clear()));
    assert!(leased.fail("install-kubelet").contains("cp3 is not healthy"));
    assert_eq!(leased.count("unpack kubelet"), 0);
}
