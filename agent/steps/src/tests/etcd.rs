//! Tests plans that upgrade only etcd, to a later patch release of the same minor version.

use liftlock_agent_engine::step::Observed;
use liftlock_model::Twin;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;

use super::every_step::{
    FAULTS, continue_after_faults, interrupt_undo, retry_after_faults, run_twice, same, sample,
    undo_after_faults,
};
use super::harness::{End, FROM, Leased, shape};

/// An etcd release that the simulated kubeadm does not install by default.
const RELEASE: EtcdRelease = EtcdRelease::new(3, 5, 32);

/// Creates a lease that upgrades only etcd on the control plane `node`.
pub(super) fn leased(control_planes: usize, node: &'static str) -> Leased {
    let role = Role::ControlPlane;
    let mut leased = Leased::new(&Twin::new(shape(control_planes, 1)), node, role);
    leased.steps = vec![
        Step::EtcdQuorumGate { allow_api_outage: true },
        Step::EtcdSnapshot {},
        Step::BackUpNode { role },
        Step::SealProtectedPaths {},
        Step::UpgradeEtcd { version: FROM, release: RELEASE },
        Step::VerifyControlPlane { version: FROM },
        Step::VerifyProtectedPaths {},
    ];
    leased
}

/// Returns two leases in separate clusters. The first lease is for `cp2` in a cluster with three
/// control planes. The second is for `cp1` in a cluster with one control plane, where the API is
/// unavailable while etcd restarts.
fn each() -> [Leased; 2] {
    [leased(3, "cp2"), leased(1, "cp1")]
}

fn image(leased: &Leased, component: &str) -> String {
    leased.meddle(|machine| machine.containers[component].image.clone())
}

/// The step changes the `ConfigMap` `kubeadm-config` temporarily, and then restores it.
#[test]
fn etcd_upgrade_leaves_the_api_server_and_kubeadm_config_as_they_were() {
    for mut leased in each() {
        "3.6.8-0".clone_into(&mut leased.twin.world().cluster.etcd_pin.image_tag);
        let pin = leased.twin.world().cluster.etcd_pin.clone();
        leased.carry_all();
        assert_eq!(image(&leased, "etcd"), "registry.k8s.io/etcd:3.5.32-0");
        assert_eq!(image(&leased, "kube-apiserver"), "registry.k8s.io/kube-apiserver:v1.30.4");
        assert_eq!(leased.twin.world().cluster.etcd_pin, pin);
        let changes = leased.changes();
        let of = |part: &str| changes.iter().filter(|change| change.contains(part)).count();
        assert_eq!((of("to /etc/kubernetes/manifests/"), of("name etcd")), (1, 2), "{changes:#?}");
        assert_eq!(of("cordon") + of("evict") + of("restart the kubelet"), 0, "{changes:#?}");
    }
}

#[test]
fn etcd_newer_than_the_planned_release_is_not_downgraded() {
    let mut leased = leased(3, "cp2");
    leased.carry_all();
    let changes = leased.changes();
    let earlier = Step::UpgradeEtcd { version: FROM, release: EtcdRelease::new(3, 5, 31) };
    assert_eq!(leased.check(&earlier).unwrap(), Observed::Done);
    assert_eq!(leased.carry(&earlier), End::Done);
    assert_eq!(leased.changes(), changes);
}

/// If an etcd upgrade is interrupted, its temporary image tag can remain in `kubeadm-config`.
#[test]
fn leftover_etcd_image_tag_is_removed_from_kubeadm_config() {
    let mut leased = leased(3, "cp2");
    leased.carry_all();
    leased.twin.world().cluster.etcd_pin.replaced_by = Some(RELEASE.image_tag());
    let step = leased.step("upgrade-etcd");
    assert_eq!(leased.check(&step).unwrap(), Observed::Partial);
    assert_eq!(leased.carry(&step), End::Done);
    assert_eq!(leased.twin.world().cluster.etcd_pin.replaced_by, None);
}

#[test]
fn etcd_upgrade_steps_can_safely_be_repeated() {
    for leased in each() {
        run_twice("etcd", leased);
    }
}

// Invariant: ETCD-2
#[test]
fn interrupted_etcd_upgrade_can_continue_or_roll_back() {
    for leased in each() {
        let strikes = continue_after_faults("etcd", &leased, sample());
        assert!(strikes > sample().share_of(50), "only {strikes} faults struck");
        retry_after_faults("etcd", &leased, &FAULTS);
        undo_after_faults("etcd", &leased);
    }
}

#[test]
fn interrupted_etcd_rollback_is_completed_later() {
    for leased in &each() {
        interrupt_undo("etcd", leased);
    }
}

#[test]
fn etcd_image_is_pulled_before_the_node_gets_its_lease() {
    let leased = leased(3, "cp2");
    let pull = Step::PullEtcdImage { version: FROM, release: RELEASE };
    for _ in 0..2 {
        leased.prepare(&pull).unwrap();
        assert_eq!(leased.pulls(), ["pull registry.k8s.io/etcd:3.5.32-0"]);
    }
}

#[test]
fn etcd_upgrade_is_refused_if_kubeadm_has_the_wrong_minor_version() {
    let mut leased = leased(3, "cp2");
    leased.carry_until("upgrade-etcd");
    leased.meddle(|machine| {
        "1.31.2-1.1".clone_into(&mut machine.packages.get_mut("kubeadm").unwrap().version);
    });
    let why = leased.fail("upgrade-etcd");
    assert!(why.contains("has kubeadm v1.31.2") && why.contains("Install kubeadm v1.30.4"), "{why}");
    assert_eq!(leased.twin.world().cluster.etcd_pin.replaced_by, None);
}

#[test]
fn etcd_upgrade_fails_if_the_kubernetes_version_in_kubeadm_config_has_changed() {
    let mut leased = leased(3, "cp2");
    leased.carry_until("upgrade-etcd");
    leased.twin.world().cluster.version = "v1.30.5".parse().unwrap();
    let why = leased.fail("upgrade-etcd");
    assert!(why.contains("kubeadm-config has v1.30.5") && why.contains("make a new plan"), "{why}");
}

#[test]
fn control_planes_with_external_etcd_are_upgraded_and_rolled_back() {
    for control_planes in [1, 3] {
        let twin = Twin::new(shape(control_planes, 1));
        twin.world().run_etcd_elsewhere();
        let mut leased = Leased::new(&twin, "cp1", Role::FirstControlPlane);
        leased.prepare(&Step::MeasureSpace { role: Role::FirstControlPlane }).unwrap();
        let before = leased.picture();
        leased.carry_all();
        assert!(!leased.changes().iter().any(|change| change.contains("etcd")), "{:?}", leased.changes());
        assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
        same(&leased, &before, "with an external etcd");
    }
}

/// The first of three control planes, whose plan backs up an external etcd.
fn with_external_etcd() -> Leased {
    let twin = Twin::new(shape(3, 1));
    twin.world().run_etcd_elsewhere();
    let mut leased = Leased::new(&twin, "cp1", Role::FirstControlPlane);
    leased.steps.splice(..2, [Step::ExternalEtcdSnapshot {}]);
    leased
}

#[test]
fn backup_of_a_control_plane_has_a_snapshot_of_the_external_etcd() {
    let mut leased = with_external_etcd();
    leased.carry_all();
    let [backup] = &leased.backups()[..] else { panic!("{:?}", leased.backups()) };
    for file in ["etcd-snapshot.db", "etcd-snapshot.json", "index.json"] {
        assert!(leased.read(backup.join(file)).is_some(), "{file}");
    }
}

#[test]
fn silent_member_of_an_external_etcd_stops_the_node_before_any_change() {
    let mut leased = with_external_etcd();
    leased.twin.world().external_etcd[2] = false;
    assert!(leased.fail("external-etcd-snapshot").contains("etcd3 of the external etcd is not healthy"));
    assert_eq!(leased.backups(), [] as [camino::Utf8PathBuf; 0]);
}

#[test]
fn snapshot_of_an_external_etcd_does_not_fill_the_disk() {
    let mut leased = with_external_etcd();
    leased.mount("/etc", 1 << 20);
    assert!(leased.fail("external-etcd-snapshot").contains("no room for a snapshot"));
}

/// Kubespray runs the members on the control planes.
// Invariant: ETCD-1
#[test]
fn control_plane_does_not_reboot_if_a_member_of_the_external_etcd_has_failed_since_the_snapshot() {
    let mut leased = with_external_etcd();
    leased.steps.truncate(3);
    leased.carry_all();
    leased.twin.world().external_etcd[2] = false;
    leased.steps.push(Step::Reboot { only_if_needed: false, allow_api_outage: false });
    let why = leased.carry_from(3).unwrap_err();
    assert!(format!("{why:?}").contains("etcd3 of the external etcd"), "{why:?}");
}
