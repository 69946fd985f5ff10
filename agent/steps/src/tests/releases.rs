//! Tests upgrades and rollbacks with different releases of kubeadm and the kubelet.

use std::time::Duration;

use liftlock_agent_node::backup::{Backup, workloads};
use liftlock_agent_node::edits::diff;
use liftlock_model::{Fault, Meanwhile, Shape, Twin};
use liftlock_proto::plan::Role;
use liftlock_proto::version::KubernetesVersion;
use serde_json::json;

use super::every_step::{
    continue_after_faults, interrupt_undo_of, retry_after_faults, same, sample, struck_everywhere,
    undo_after_faults,
};
use super::harness::{End, Leased, shape, steps_of};

const fn minor(minor: u16) -> KubernetesVersion {
    KubernetesVersion::new(1, minor, 2)
}

fn cluster(version: KubernetesVersion, offered: KubernetesVersion) -> Twin {
    Twin::new(Shape { control_planes: 1, workers: 1, version, offered })
}

fn leased(twin: &Twin, node: &'static str, role: Role, version: KubernetesVersion) -> Leased {
    Leased { steps: steps_of(role, version), ..Leased::new(twin, node, role) }
}

/// The name and creation time of each static pod's container.
type Containers = Vec<(String, i64)>;

fn containers(leased: &Leased) -> Containers {
    let host = leased.twin.host(leased.node);
    let running = leased.twin.drive(host.runtime.running()).done().unwrap().unwrap();
    running.into_iter().map(|container| (container.name, container.created_at_ns)).collect()
}

/// Runs the steps of the lease up to and including `verify-node`. Returns two lists of running
/// containers: one from before `verify-node` and one from after it. Asserts that no container
/// restarts in the following minute.
fn verified(mut leased: Leased) -> (Containers, Containers) {
    leased.carry_until("verify-node");
    let before = containers(&leased);
    let step = leased.step("verify-node");
    assert_eq!(leased.carry(&step), End::Done);
    let verified = containers(&leased);
    leased.twin.settle(Duration::from_mins(1));
    assert_eq!(containers(&leased), verified, "verified containers must keep running");
    (before, verified)
}

// Invariant: NODE-2
#[test]
fn node_passes_verification_only_after_its_static_pods_have_restarted() {
    for control_planes in [1, 3] {
        let twin = Twin::new(shape(control_planes, 0));
        let (before, after) = verified(Leased::new(&twin, "cp1", Role::FirstControlPlane));
        assert_eq!((before.len(), after.len()), (4, 4));
        assert!(before.iter().all(|container| !after.contains(container)), "{before:?}, {after:?}");
    }
}

#[test]
fn upgrading_the_kubelet_to_a_patch_release_does_not_restart_static_pods() {
    let (from, to) = (KubernetesVersion::new(1, 31, 1), minor(31));
    let (before, after) = verified(leased(&cluster(from, to), "cp1", Role::FirstControlPlane, to));
    assert_eq!(before, after);
}

/// The rollback runs the older kubeadm, which cannot downgrade `CoreDNS`. The rollback must still
/// succeed.
#[test]
fn rollback_succeeds_after_coredns_was_upgraded() {
    for (from, to, skips) in [(30, 31, false), (35, 36, true)] {
        let mut leased = leased(&cluster(minor(from), minor(to)), "cp1", Role::FirstControlPlane, minor(to));
        let before = leased.picture();
        leased.carry_all();
        assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
        same(&leased, &before, &format!("back to 1.{from}"));
        let back = format!("kubeadm upgrade apply v1.{from}.2 --force");
        let changes = leased.changes();
        let back = changes.iter().find(|change| change.contains(&back)).unwrap();
        assert_eq!(back.contains("--skip-phases=addon/coredns"), skips, "{back}");
    }
}

/// An upgraded control plane whose backup is like those of Liftlock's first release.
fn upgraded_without_copies_of_the_addons(from: u16) -> Leased {
    let twin = cluster(minor(from), minor(from + 1));
    let mut leased = leased(&twin, "cp1", Role::FirstControlPlane, minor(from + 1));
    leased.carry_all();
    let cx = leased.context(&leased.steps[0]);
    let forget = async {
        let Backup { folder, mut index } = Backup::find(&cx).await?.unwrap();
        index.entries.retain(|entry| !entry.path.starts_with(workloads::FOLDER));
        index.write(&cx, &folder).await
    };
    twin.drive(forget).done().unwrap().unwrap();
    for name in [workloads::FOLDER, "written-files.json", "written-kubeadm-upgrade-apply.json"] {
        let path = leased.backups()[0].join(name);
        assert!(leased.meddle(|machine| machine.disk.exists(&path)), "{name}");
        leased.meddle(|machine| machine.disk.remove_tree(&path));
    }
    leased
}

// Invariant: NODE-6
#[test]
fn rollback_without_copies_of_the_addons_lowers_their_images_and_keeps_edits() {
    const WORKLOADS: [&str; 2] = [
        "/apis/apps/v1/namespaces/kube-system/deployments/coredns",
        "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy",
    ];
    const COREFILE: &str = "/api/v1/namespaces/kube-system/configmaps/coredns";
    let object = |twin: &Twin, path| twin.world().cluster.stored.get(path).unwrap().clone();
    let pod = |twin: &Twin, path| object(twin, path)["spec"]["template"]["spec"].clone();
    let image = |twin: &Twin, path| pod(twin, path)["containers"][0]["image"].clone();
    for from in [30, 35] {
        let (earlier, upgraded) =
            (cluster(minor(from), minor(from)), upgraded_without_copies_of_the_addons(from));
        for path in WORKLOADS {
            assert_ne!(image(&upgraded.twin, path), image(&earlier, path));
            let mut edited = object(&upgraded.twin, path);
            edited["spec"]["template"]["spec"]["priorityClassName"] = json!("mine");
            upgraded.twin.world().cluster.stored.put(path, Some("kubectl"), edited);
        }
        let mut corefile = object(&upgraded.twin, COREFILE);
        corefile["data"]["Corefile"] = json!("mine");
        upgraded.twin.world().cluster.stored.put(COREFILE, Some("kubectl"), corefile);

        let to_interrupt = upgraded.fork();
        assert_eq!(upgraded.unwind_from(upgraded.steps.len() - 1), Ok(()), "to 1.{from}");
        for path in WORKLOADS {
            assert_eq!(image(&upgraded.twin, path), image(&earlier, path));
            assert_eq!(pod(&upgraded.twin, path)["priorityClassName"], "mine", "1.{from}: {path}");
        }
        assert_eq!(object(&upgraded.twin, COREFILE)["data"]["Corefile"], "mine", "1.{from}");
        interrupt_undo_of(&format!("to 1.{from}"), &to_interrupt, &upgraded.picture());
    }
}

#[test]
fn rollback_keeps_coredns_settings_that_an_operator_has_changed() {
    const PATH: &str = "/apis/apps/v1/namespaces/kube-system/deployments/coredns";
    let twin = Twin::new(shape(3, 0));
    Leased::new(&twin, "cp1", Role::FirstControlPlane).carry_all();
    let mut second = Leased::new(&twin, "cp2", Role::ControlPlane);
    second.carry_all();
    let mut dns = twin.world().cluster.stored.get(PATH).unwrap().clone();
    dns["spec"]["replicas"] = json!(5);
    twin.world().cluster.stored.put(PATH, Some("kubectl"), dns);
    assert!(!lacked_kube_proxy(&second));
    assert_eq!(second.unwind_from(second.steps.len() - 1), Ok(()));
    assert_eq!(twin.world().cluster.stored.get(PATH).unwrap()["spec"]["replicas"], 5);
}

/// Whether the node's backup records that the cluster had no kube-proxy.
fn lacked_kube_proxy(leased: &Leased) -> bool {
    let cx = leased.context(&leased.steps[0]);
    let look = async {
        let backup = Backup::find(&cx).await?.unwrap();
        workloads::lack_kube_proxy(&cx.host, &backup.folder).await
    };
    leased.twin.drive(look).done().unwrap().unwrap()
}

#[test]
fn upgrade_does_not_add_kube_proxy_to_a_cluster_without_it() {
    const PATHS: [&str; 2] = [
        "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy",
        "/api/v1/namespaces/kube-system/configmaps/kube-proxy",
    ];
    for (from, to) in [(30, 31), (31, 32), (35, 36)] {
        let twin = cluster(minor(from), minor(to));
        for path in PATHS {
            assert!(twin.world().cluster.stored.remove(path));
        }
        let mut leased = leased(&twin, "cp1", Role::FirstControlPlane, minor(to));
        let before = leased.picture();
        leased.carry_all();
        let found = PATHS.map(|path| twin.world().cluster.stored.get(path).is_some());
        assert_eq!(found, [false, false], "1.{to}");
        assert!(lacked_kube_proxy(&leased), "1.{to}");
        assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
        same(&leased, &before, &format!("back to 1.{from}"));
    }
}

#[test]
fn coredns_of_another_tool_is_left_alone_even_if_it_is_newer_than_kubeadms() {
    const PATH: &str = "/apis/apps/v1/namespaces/kube-system/deployments/coredns";
    for (service, manager) in [("coredns", "nobody"), ("kube-dns", "Helm")] {
        let twin = cluster(minor(32), minor(33));
        let mut theirs = twin.world().cluster.stored.get(PATH).unwrap().clone();
        theirs["metadata"]["labels"]["app.kubernetes.io/managed-by"] = json!(manager);
        theirs["spec"]["template"]["spec"]["containers"][0]["image"] = json!("shop.example/coredns:v1.99.0");
        twin.world().cluster.stored.put(PATH, Some("helm"), theirs.clone());
        let dns = json!({"metadata": {"name": service}, "spec": {"ports": [{"port": 53}]}});
        twin.world().cluster.stored.put(
            &format!("/api/v1/namespaces/kube-system/services/{service}"),
            None,
            dns,
        );
        let mut leased = leased(&twin, "cp1", Role::FirstControlPlane, minor(33));
        leased.carry_all();
        leased.reported("leaves this object to its owner");
        assert_eq!(twin.world().cluster.stored.get(PATH).unwrap()["spec"], theirs["spec"]);
        assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
        assert_eq!(twin.world().cluster.stored.get(PATH).unwrap()["spec"], theirs["spec"]);
    }
}

#[test]
fn retry_and_rollback_work_after_an_agent_crash_in_a_cluster_without_kube_proxy() {
    let twin = cluster(minor(32), minor(33));
    assert!(twin.world().cluster.stored.remove("/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy"));
    let mut leased = leased(&twin, "cp1", Role::FirstControlPlane, minor(33));
    leased.carry_until("kubeadm-upgrade-apply");
    leased.steps = vec![leased.step("kubeadm-upgrade-apply")];
    let crash = [(Fault::AgentDies, Meanwhile::StillRunning)];
    retry_after_faults("no kube-proxy", &leased, &crash);
    struck_everywhere(&leased, &crash, sample(), |struck, index, fault| {
        assert_eq!(struck.unwind_from(index), Ok(()), "rollback after {fault}");
    });
}

// Invariant: NODE-6
#[test]
fn rollback_keeps_custom_etcd_and_kube_proxy_settings() {
    const PATH: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy";
    for (from, to) in [(31, 32), (35, 36)] {
        let twin = cluster(minor(from), minor(to));
        let mut proxy = twin.world().cluster.stored.get(PATH).unwrap().clone();
        let variables = &mut proxy["spec"]["template"]["spec"]["containers"][0]["env"];
        let variable = json!({"name": "HTTPS_PROXY", "value": "http://proxy:3128"});
        variables.as_array_mut().unwrap().push(variable);
        twin.world().cluster.stored.put(PATH, Some("kubectl"), proxy);
        let mut leased = leased(&twin, "cp1", Role::FirstControlPlane, minor(to));
        let name = "    - --name=cp1\n";
        leased.edit_manifest("etcd", name, &format!("{name}    - --quota-backend-bytes=8589934592\n"));
        let clock = leased.context(&leased.steps[0]).host.clock;
        leased.twin.drive(clock.sleep(Duration::from_mins(1))).done().expect("etcd restarts");
        let before = leased.picture();
        leased.carry_all();
        assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
        same(&leased, &before, &format!("back to 1.{from}"));
        let back = format!("kubeadm upgrade apply v1.{from}.2 --force");
        let changes = leased.changes();
        let back = changes.iter().find(|change| change.contains(&back)).unwrap();
        assert!(back.contains("--patches="), "etcd would run with its default quota: {back}");
    }
}

#[test]
fn node_without_a_cri_socket_annotation_is_upgraded() {
    for (from, to) in [(32, 33), (33, 34)] {
        let twin = cluster(minor(from), minor(to));
        for node in ["cp1", "w1"] {
            twin.world().cluster.nodes.get_mut(node).unwrap().cri_socket = None;
        }
        let host = twin.host("cp1");
        let why = twin.drive(diff::find(&host, minor(from))).done().unwrap().unwrap_err().to_string();
        let expected = "`kubectl annotate node cp1 kubeadm.alpha.kubernetes.io/cri-socket=unix:///run/containerd/containerd.sock`";
        assert!(why.contains(expected), "{why}");
        leased(&twin, "cp1", Role::FirstControlPlane, minor(to)).carry_all();
        leased(&twin, "w1", Role::Worker, minor(to)).carry_all();
    }
}

#[test]
fn worker_can_be_upgraded_to_1_34_again_after_a_rollback_to_1_33() {
    let twin = cluster(minor(33), minor(34));
    leased(&twin, "cp1", Role::FirstControlPlane, minor(34)).carry_all();
    let mut worker = leased(&twin, "w1", Role::Worker, minor(34));
    let before = worker.picture();
    worker.carry_all();
    assert_eq!(twin.world().cluster.nodes["w1"].cri_socket, None);
    assert_eq!(worker.unwind_from(worker.steps.len() - 1), Ok(()));
    same(&worker, &before, "back to 1.33");
    leased(&twin, "w1", Role::Worker, minor(34)).carry_all();
}

fn last_of_three_control_planes() -> Leased {
    let twin = Twin::new(Shape { control_planes: 3, workers: 1, version: minor(35), offered: minor(36) });
    leased(&twin, "cp1", Role::FirstControlPlane, minor(36)).carry_all();
    leased(&twin, "cp2", Role::ControlPlane, minor(36)).carry_all();
    leased(&twin, "cp3", Role::ControlPlane, minor(36))
}

#[test]
fn kube_proxy_waits_for_the_old_pods_of_coredns_but_not_for_ever() {
    let mut last = last_of_three_control_planes();
    last.carry_until("kubeadm-upgrade-node");
    last.twin.world().cluster.add_pod("coredns", "w1", |pod| {
        (pod.namespace, pod.controller) = ("kube-system".to_owned(), Some("Deployment".to_owned()));
        pod.terminating = true;
    });
    assert_eq!(last.carry(&last.step("kubeadm-upgrade-node")), End::Done);
    last.reported("waiting for the old pods of CoreDNS");
    last.reported("kube-proxy is replaced anyway");
    let changes = last.changes();
    let order = ["set coredns", "phase addon kube-proxy", "set kube-proxy"];
    assert!(order.map(|part| changes.iter().position(|change| change.contains(part)).unwrap()).is_sorted());
}

#[test]
fn deferred_kube_proxy_survives_a_fault_at_any_point() {
    let last = last_of_three_control_planes();
    assert!(continue_after_faults("1.36", &last, sample()) > sample().share_of(100));
    undo_after_faults("1.36", &last);
}
