//! Tests that a retry and a rollback keep what an operator has changed since the backup.

use std::time::Duration;

use futures::future::join;
use liftlock_agent_node::backup::leases;
use liftlock_model::{Fault, Machine, Meanwhile, Shape, Twin};
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;
use serde_json::json;

use super::harness::{End, Leased, assert_contains_all, shape};

const KUBEADM: &str = "kubeadm-upgrade-apply";
const KEYS: &str = "/etc/kubernetes/enc/enc.yaml";
const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
const KUBELET: &str = "/var/lib/kubelet/config.yaml";
const CERTIFICATE: &str = "/etc/kubernetes/pki/apiserver.crt";
const COMMAND: &str = "    - kube-apiserver\n";

fn first() -> Leased {
    Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane)
}

fn put(leased: &Leased, path: &str, content: &str) {
    leased.meddle(|machine| machine.disk.put(path, content, 0o600));
}

fn edit(leased: &Leased, path: &str, change: impl Fn(&str) -> String) {
    let before = leased.read(path).unwrap();
    assert_ne!(change(&before), before);
    put(leased, path, &change(&before));
}

fn with_flag(manifest: &str) -> String {
    manifest.replace(COMMAND, &format!("{COMMAND}    - --profiling=false\n"))
}

fn with_pods(configuration: &str) -> String {
    format!("{configuration}maxPods: 250\n")
}

fn roll_back(leased: &Leased) {
    assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
}

/// The node after kubeadm was killed right before `change`.
fn halted(mut leased: Leased, step: &str, change: &str) -> Leased {
    leased.carry_until(step);
    leased.captured.insert(step.to_owned(), json!(null));
    let mut nth = 0;
    loop {
        nth += 1;
        let mut struck = leased.fork();
        struck.twin.inject("cp1", nth, Fault::ChildDies);
        let ended = struck.run(&struck.step(step)).done().unwrap();
        if struck.twin.struck().unwrap().contains(change) {
            assert!(ended.is_err());
            struck.lease_again(8);
            return struck;
        }
    }
}

fn half_upgraded(leased: Leased) -> Leased {
    let leased = halted(leased, KUBEADM, "certificates of kube-scheduler");
    assert_contains_all(&leased.read(API_SERVER).unwrap(), &[":v1.31.2"]);
    leased
}

// Invariant: PROTECT-1
#[test]
fn retry_and_rollback_keep_the_operators_own_files() {
    let edited = [KEYS, "/etc/kubernetes/pki/sa.key", "/etc/kubernetes/cloud.conf", "/etc/default/kubelet"];
    let (new, gone) = ("/etc/kubernetes/audit.yaml", "/etc/kubernetes/manifests/proxy.yaml");
    let leased = first();
    for path in edited.into_iter().chain([gone]) {
        put(&leased, path, "# old");
    }
    let mut leased = half_upgraded(leased);
    for path in edited.into_iter().chain([new]) {
        put(&leased, path, "# new");
    }
    leased.meddle(|machine| machine.disk.remove(gone.into()));
    let back = leased.fork();
    leased.carry_all();
    roll_back(&back);
    for leased in [leased, back] {
        for path in edited.into_iter().chain([new]) {
            assert_eq!(leased.read(path).unwrap(), "# new", "{path}");
        }
        assert_eq!(leased.read(gone), None);
        leased.reported(&format!("{KEYS} (content changed"));
    }
}

// Invariant: NODE-6
#[test]
fn retry_keeps_an_edit_of_a_manifest_that_kubeadm_had_already_replaced() {
    let mut leased = half_upgraded(first());
    edit(&leased, API_SERVER, with_flag);
    leased.carry_all();
    assert_contains_all(&leased.read(API_SERVER).unwrap(), &["--profiling=false", ":v1.31.2"]);
}

#[test]
fn retry_does_not_bring_back_settings_that_the_operator_has_removed() {
    let mut leased = first();
    let etcd = "/etc/kubernetes/manifests/etcd.yaml";
    let plain = [etcd, KUBELET].map(|path| (path, leased.read(path).unwrap()));
    edit(&leased, etcd, |manifest| manifest.replace("    - etcd\n", "    - etcd\n    - --max-wals=9\n"));
    edit(&leased, KUBELET, with_pods);
    leased.carry_until(KUBEADM);
    let upgraded = |mut leased: Leased| {
        leased.carry_all();
        [(etcd, "max-wals"), (KUBELET, "maxPods")]
            .map(|(path, part)| leased.read(path).unwrap().contains(part))
    };
    assert_eq!(upgraded(leased.fork()), [true; 2]);
    for (path, content) in plain {
        put(&leased, path, &content);
    }
    assert_eq!(upgraded(leased), [false; 2]);
}

// Invariant: HOLD-7
#[test]
fn retry_names_a_repair_that_kubeadm_would_overwrite() {
    let mut leased = half_upgraded(first());
    leased.edit_manifest("kube-controller-manager", "    - --leader-elect=true\n", "");
    for _ in 0..2 {
        assert_contains_all(&leased.fail(KUBEADM), &["would overwrite", "--leader-elect (removed)"]);
    }
    leased.lease_again(9);
    leased.carry_all();
}

#[test]
fn worker_keeps_its_repaired_kubelet_and_its_new_mirror() {
    let sources = "/etc/apt/sources.list.d/kubernetes.list";
    let mut first = first();
    first.carry_all();
    let mut leased = Leased::switching(&first.twin, "w1", Role::Worker);
    let [kubelet, source] = [KUBELET, sources].map(|path| leased.read(path).unwrap());
    let mirrored = |source: &str| source.replace("pkgs.k8s.io", "mirror.example");
    leased.carry_until("verify-node");
    edit(&leased, KUBELET, with_pods);
    edit(&leased, sources, mirrored);
    let repaired = leased.read(KUBELET);
    leased.carry_all();
    assert_eq!(leased.read(KUBELET), repaired);
    roll_back(&leased);
    assert_eq!(
        [KUBELET, sources].map(|path| leased.read(path).unwrap()),
        [with_pods(&kubelet), mirrored(&source)]
    );
}

#[test]
fn rollback_keeps_edits_of_kubeadms_files_from_before_any_step() {
    let leased = first();
    let [manifest, kubelet] = [API_SERVER, KUBELET].map(|path| leased.read(path).unwrap());
    for step in &leased.steps {
        let mut leased = leased.fork();
        leased.carry_until(step.name());
        edit(&leased, API_SERVER, with_flag);
        edit(&leased, KUBELET, with_pods);
        put(&leased, CERTIFICATE, "renewed by hand");
        leased.picture();
        leased.carry_all();
        roll_back(&leased);
        assert_eq!(
            [API_SERVER, KUBELET, CERTIFICATE].map(|path| leased.read(path).unwrap()),
            [&with_flag(&manifest), &with_pods(&kubelet), "renewed by hand"],
            "{}",
            step.name()
        );
    }
}

#[test]
fn rollback_keeps_edits_that_were_made_while_kubeadm_ran() {
    let mut leased = first();
    let manifest = leased.read(API_SERVER).unwrap();
    leased.carry_until(KUBEADM);
    let (step, pre) = (leased.step(KUBEADM), json!(null));
    leased.captured.insert(KUBEADM.to_owned(), pre.clone());
    let cx = leased.context(&step);
    let operator = async {
        while leased.count("certificates of kube-scheduler") == 0 {
            cx.host.clock.sleep(Duration::from_millis(100)).await;
        }
        assert!(cx.is_running("kubeadm-apply").await.unwrap());
        edit(&leased, API_SERVER, with_flag);
        put(&leased, KEYS, "new key");
    };
    leased.twin.drive(join(leased.runner(&step).run(&cx, &pre), operator)).done().unwrap().0.unwrap();
    roll_back(&leased);
    assert_eq!([API_SERVER, KEYS].map(|path| leased.read(path).unwrap()), [&with_flag(&manifest), "new key"]);
}

#[test]
fn rollback_keeps_the_certificate_of_a_key_that_the_operator_has_changed() {
    let leased = half_upgraded(first());
    let issued = leased.read(CERTIFICATE);
    put(&leased, "/etc/kubernetes/pki/apiserver.key", "in another format");
    roll_back(&leased);
    assert_eq!(leased.read(CERTIFICATE), issued);
}

#[test]
fn rollback_of_a_failed_renewal_keeps_certificates_that_were_renewed_by_hand() {
    let mut leased = first();
    leased.meddle(Machine::add_ca_keys);
    leased.steps.truncate(leased.position("install-kubeadm"));
    leased.steps.push(Step::RenewCertificates { allow_api_outage: true });
    let leased = halted(leased, "renew-certificates", "child: write /etc/kubernetes/pki/etcd/server.crt");
    put(&leased, CERTIFICATE, "renewed by hand");
    roll_back(&leased);
    assert_eq!(leased.read(CERTIFICATE).unwrap(), "renewed by hand");
}

#[test]
fn rollback_keeps_edits_of_addons() {
    let edits = [
        ("/api/v1/namespaces/kube-system/configmaps/coredns", "data", "hosts"),
        ("/apis/apps/v1/namespaces/kube-system/deployments/coredns", "spec", "replicas"),
        ("/apis/apps/v1/namespaces/kube-system/deployments/dns", "spec", "replicas"),
    ];
    let mut leased = first();
    super::addons::lay(&mut leased);
    let get = |leased: &Leased, path| leased.twin.world().cluster.stored.get(path).unwrap().clone();
    let before = edits.map(|(path, part, _)| get(&leased, path)[part].clone());
    leased.carry_all();
    for (path, part, field) in edits {
        let mut object = get(&leased, path);
        object[part][field] = json!(5);
        leased.twin.world().cluster.stored.put(path, Some("kubectl"), object);
    }
    roll_back(&leased);
    for ((path, part, field), mut wanted) in edits.into_iter().zip(before) {
        wanted[field] = json!(5);
        assert_eq!(get(&leased, path)[part], wanted, "{path}");
    }
}

#[test]
fn retry_keeps_an_edit_of_kube_proxy() {
    let path = "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy";
    let mut leased = half_upgraded(first());
    let mut proxy = leased.twin.world().cluster.stored.get(path).unwrap().clone();
    proxy["spec"]["template"]["spec"]["priorityClassName"] = json!("repaired");
    leased.twin.world().cluster.stored.put(path, Some("kubectl"), proxy);
    leased.carry_all();
    let proxy = leased.twin.world().cluster.stored.get(path).unwrap().to_string();
    assert_contains_all(&proxy, &["repaired", ":v1.31.2"]);
}

const COREDNS: &str = "/apis/apps/v1/namespaces/kube-system/deployments/coredns";

/// A first control plane whose upgrade keeps the version of `CoreDNS`, and one whose upgrade changes it.
fn with_old_and_new_coredns() -> [Leased; 2] {
    let same = Shape { version: KubernetesVersion::new(1, 31, 0), ..shape(1, 1) };
    [Leased::new(&Twin::new(same), "cp1", Role::FirstControlPlane), first()]
}

fn edit_coredns(leased: &Leased) {
    let mut coredns = leased.twin.world().cluster.stored.get(COREDNS).unwrap().clone();
    coredns["spec"]["template"]["spec"]["priorityClassName"] = json!("repaired");
    leased.twin.world().cluster.stored.put(COREDNS, Some("kubectl"), coredns);
}

#[track_caller]
fn assert_coredns_is_edited(leased: &Leased) {
    let coredns = leased.twin.world().cluster.stored.get(COREDNS).unwrap().to_string();
    assert_contains_all(&coredns, &["repaired"]);
}

#[test]
fn retry_keeps_an_edit_of_coredns_whether_or_not_its_version_changes() {
    for leased in with_old_and_new_coredns() {
        let mut leased = half_upgraded(leased);
        edit_coredns(&leased);
        leased.carry_all();
        assert_coredns_is_edited(&leased);
        roll_back(&leased);
        assert_coredns_is_edited(&leased);
    }
}

/// Runs kubeadm's step. `operator` acts when kubeadm has begun to replace the API server.
fn run_kubeadm_beside(leased: &mut Leased, operator: impl AsyncFnOnce(&Leased)) {
    leased.carry_until(KUBEADM);
    let (step, pre) = (leased.step(KUBEADM), json!(null));
    leased.captured.insert(KUBEADM.to_owned(), pre.clone());
    let (cx, earlier) = (leased.context(&step), leased.count("certificates of kube-apiserver"));
    let leased = &*leased;
    let operator = async {
        while leased.count("certificates of kube-apiserver") == earlier {
            cx.host.clock.sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(leased.count("set coredns"), 0);
        operator(leased).await;
    };
    leased.twin.drive(join(leased.runner(&step).run(&cx, &pre), operator)).done().unwrap().0.unwrap();
    assert_eq!(leased.count("set coredns"), 1);
}

#[test]
fn edit_of_coredns_stays_if_it_is_made_while_kubeadm_runs() {
    for mut leased in with_old_and_new_coredns() {
        run_kubeadm_beside(&mut leased, async |leased| edit_coredns(leased));
        assert_coredns_is_edited(&leased);
        roll_back(&leased);
        assert_coredns_is_edited(&leased);
    }
}

#[test]
fn edit_of_coredns_stays_away_if_it_is_taken_back_while_kubeadm_runs() {
    for mut leased in with_old_and_new_coredns() {
        leased.carry_until(KUBEADM);
        let plain = leased.twin.world().cluster.stored.get(COREDNS).unwrap().clone();
        edit_coredns(&leased);
        run_kubeadm_beside(&mut leased, async |leased| {
            leased.twin.world().cluster.stored.put(COREDNS, Some("kubectl"), plain);
        });
        assert!(!leased.twin.world().cluster.stored.get(COREDNS).unwrap().to_string().contains("repaired"));
    }
}

const PROXY_CONFIGURATION: &str = "/api/v1/namespaces/kube-system/configmaps/kube-proxy";

fn proxy_configuration(leased: &Leased) -> String {
    let stored = leased.twin.world().cluster.stored.get(PROXY_CONFIGURATION).unwrap().clone();
    stored["data"]["config.conf"].as_str().unwrap().to_owned()
}

/// Writes kube-proxy's configuration as `kubectl edit` does.
fn set_proxy_configuration(leased: &Leased, text: &str) {
    let mut stored = leased.twin.world().cluster.stored.get(PROXY_CONFIGURATION).unwrap().clone();
    stored["data"]["config.conf"] = json!(text);
    stored["metadata"]["managedFields"] =
        json!([{"manager": "kubectl-edit", "fieldsV1": {"f:data": {"f:config.conf": {}}}}]);
    leased.twin.world().cluster.stored.put(PROXY_CONFIGURATION, Some("kubectl"), stored);
}

// Invariant: NODE-6
#[test]
fn edit_of_a_config_map_stays_if_it_is_made_while_kubeadm_runs() {
    let mut unedited = first();
    unedited.carry_all();
    let mut leased = first();
    let [old, new] = [&leased, &unedited].map(proxy_configuration);
    let edited = |text: &str| format!("{}\noomScoreAdj: -998\n", text.trim_end());
    run_kubeadm_beside(&mut leased, async |leased| set_proxy_configuration(leased, &edited(&old)));
    assert_eq!(proxy_configuration(&leased), edited(&new));
    leased.reported("ConfigMap kube-system/kube-proxy keeps an edit");
    roll_back(&leased);
    assert_eq!(proxy_configuration(&leased), edited(&old));
}

#[test]
fn edit_of_a_config_map_stays_if_it_is_made_while_the_agent_is_dead() {
    let mut leased = first();
    leased.die_as_kubeadm_starts(KUBEADM);
    set_proxy_configuration(&leased, &format!("{}oomScoreAdj: -998\n", proxy_configuration(&leased)));
    leased.restart(Meanwhile::StillRunning);
    leased.carry_all();
    assert_contains_all(&proxy_configuration(&leased), &["oomScoreAdj: -998", ":v1.31.2"]);
}

const SUPER_ADMIN: &str = "/etc/kubernetes/super-admin.conf";

fn kubeconfig(cluster: &str, key: &str) -> String {
    format!(
        "clusters: [{{cluster: {{{cluster}}}}}]\nusers: [{{name: admin, user: {{client-key-data: {key}}}}}]\n"
    )
}

#[test]
fn rollback_keeps_a_kubeconfig_that_was_edited_while_kubeadm_ran() {
    const KUBELETS: &str = "/etc/kubernetes/kubelet.conf";
    let old = kubeconfig("server: cp1", "old");
    for (path, written, is_edit) in [
        (SUPER_ADMIN, kubeconfig("server: cp1", "renewed"), false),
        (SUPER_ADMIN, kubeconfig("server: balancer", "old"), true),
        (SUPER_ADMIN, kubeconfig("server: cp1, proxy-url: proxy", "renewed"), true),
        (KUBELETS, kubeconfig("server: local", "old"), false),
        (KUBELETS, kubeconfig("server: local, proxy-url: proxy", "old"), true),
        (KUBELETS, kubeconfig("server: cp1", "repaired"), true),
    ] {
        let mut leased = first();
        put(&leased, path, &old);
        run_kubeadm_beside(&mut leased, async |leased| put(leased, path, &written));
        roll_back(&leased);
        assert_eq!(&leased.read(path).unwrap(), if is_edit { &written } else { &old }, "{path}");
    }
}

#[test]
fn rollback_keeps_a_flag_of_the_kubelet_that_was_set_while_kubeadm_ran() {
    const FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
    let file = |flags: &str| format!("KUBELET_KUBEADM_ARGS=\"{flags}\"\n");
    for (written, wanted) in [
        ("--v=2", "--obsolete=1 --v=2"),
        ("--v=2 --node-ip=::1", "--obsolete=1 --v=2 --node-ip=::1"),
        ("--v=4", "--obsolete=1 --v=4"),
    ] {
        let mut leased = first();
        put(&leased, FLAGS, &file("--obsolete=1 --v=2"));
        run_kubeadm_beside(&mut leased, async |leased| put(leased, FLAGS, &file(written)));
        roll_back(&leased);
        assert_eq!(leased.read(FLAGS).unwrap(), file(wanted));
    }
}

#[test]
fn rollback_keeps_a_kubeconfig_that_was_written_after_a_kill_in_a_renewal() {
    let edited = kubeconfig("server: cp1, proxy-url: proxy", "old");
    for old in [Some(kubeconfig("server: cp1", "old")), None] {
        let mut start = first();
        start.meddle(Machine::add_ca_keys);
        if let Some(old) = &old {
            put(&start, SUPER_ADMIN, old);
        }
        assert_eq!(start.read(SUPER_ADMIN), old);
        start.steps.truncate(start.position("install-kubeadm"));
        start.steps.push(Step::RenewCertificates { allow_api_outage: true });
        start.carry_until("renew-certificates");
        let (step, certificate) = (start.step("renew-certificates"), start.read(CERTIFICATE));
        let mut renewed = 0;
        for nth in 1.. {
            let mut leased = start.fork();
            leased.twin.inject("cp1", nth, Fault::AgentDies);
            if leased.carry(&step) == End::Done && leased.twin.struck().is_none() {
                break;
            }
            leased.restart(Meanwhile::Ended);
            renewed += usize::from(leased.read(CERTIFICATE) != certificate);
            put(&leased, SUPER_ADMIN, &edited);
            roll_back(&leased);
            let found = [SUPER_ADMIN, CERTIFICATE].map(|path| leased.read(path));
            assert_eq!(found, [Some(edited.clone()), certificate.clone()], "{:?}", leased.twin.struck());
        }
        assert!(renewed > 0);
    }
}

#[test]
fn rollback_saves_a_broken_manifest_before_it_restores_it() {
    let leased = half_upgraded(first());
    put(&leased, API_SERVER, "a typing: error: here");
    assert_eq!(leased.undo(&leased.step(KUBEADM)), End::Done);
    assert_contains_all(&leased.read(API_SERVER).unwrap(), &[":v1.30.4"]);
    let backup = leased.backups().remove(0);
    let saved = leased.meddle(|machine| machine.disk.below(&backup));
    assert!(saved.iter().any(|(_, file)| file.content.starts_with(b"a typing")));
}

#[test]
fn backup_remembers_its_lease() {
    let leased = half_upgraded(first());
    let (host, node) = (leased.twin.host("cp1"), "cp1".parse().unwrap());
    assert!(leased.twin.drive(leases::newest(&host, &node)).done().unwrap().is_some());
}

#[test]
fn backup_of_an_earlier_release_still_rolls_the_node_back() {
    let mut leased = first();
    let before = leased.picture();
    leased.carry_all();
    for record in ["written-files.json", "written-kubeadm-upgrade-apply.json"] {
        let path = leased.backups()[0].join(record);
        assert!(leased.meddle(|machine| machine.disk.remove(&path)));
    }
    roll_back(&leased);
    super::every_step::same(&leased, &before, "after the rollback");
}

// Invariant: NODE-6
#[test]
fn runs_after_an_abort_keep_the_edits_although_kubeadm_is_already_new() {
    let mut leased = first();
    edit(&leased, API_SERVER, with_flag);
    for (plan, token) in [("p-111111111111", 8), ("p-222222222222", 9)] {
        leased.carry_until(KUBEADM);
        leased = Leased { plan, ..Leased::new(&leased.twin, "cp1", Role::FirstControlPlane) };
        leased.lease_again(token);
    }
    edit(&leased, API_SERVER, |manifest| manifest.replace(COMMAND, &format!("{COMMAND}    - --v=4\n")));
    leased.carry_all();
    assert_contains_all(&leased.read(API_SERVER).unwrap(), &["--profiling=false", "--v=4", ":v1.31.2"]);
}

// Invariant: NODE-6
#[test]
fn edits_stay_that_a_running_kubeadm_overwrites_while_the_agent_is_dead() {
    let mut leased = first();
    let [manifest, kubelet] = [API_SERVER, KUBELET].map(|path| leased.read(path).unwrap());
    leased.die_as_kubeadm_starts(KUBEADM);
    edit(&leased, API_SERVER, with_flag);
    edit(&leased, KUBELET, with_pods);
    leased.restart(Meanwhile::Ended);
    assert!(!leased.read(KUBELET).unwrap().contains("maxPods"));
    leased.carry_all();
    assert_contains_all(&leased.read(API_SERVER).unwrap(), &["--profiling=false", ":v1.31.2"]);
    assert_contains_all(&leased.read(KUBELET).unwrap(), &["maxPods: 250", "v1.31.2"]);
    roll_back(&leased);
    assert_eq!(
        [API_SERVER, KUBELET].map(|path| leased.read(path).unwrap()),
        [with_flag(&manifest), with_pods(&kubelet)]
    );
}

#[test]
fn retry_and_rollback_keep_a_hold_that_the_operator_has_removed() {
    let mut leased = half_upgraded(first());
    leased.meddle(|machine| machine.packages.values_mut().for_each(|package| package.held = false));
    leased.carry_all();
    roll_back(&leased);
    assert!(leased.meddle(|machine| machine.packages.values().all(|package| !package.held)));
}
