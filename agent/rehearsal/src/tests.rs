//! Whole rehearsals in a scripted sandbox. The scenario `rehearsal` runs the real programs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8Path;
use liftlock_agent_host::Silent;
use liftlock_agent_host::sandbox::{Denial, Exit, Process, Program, Sandbox, Sandboxes};
use liftlock_model::{Shape, Twin};
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::v1::RehearsalVerdict::{self, NotRehearsed, Passed, Refused};
use liftlock_proto::version::KubernetesVersion;
use serde_json::{Value, json};

use super::*;
use crate::stage::NO_FILE;

const FROM: KubernetesVersion = KubernetesVersion::new(1, 35, 3);
const TO: KubernetesVersion = KubernetesVersion::new(1, 36, 2);

macro_rules! manifest {
    ($name:literal) => {
        (
            concat!($name, ".yaml"),
            include_str!(concat!("../../../tests/fixtures/v1.36/files/manifest-", $name, "/stdout")),
        )
    };
}

const MANIFESTS: [(&str, &str); 4] = [
    manifest!("etcd"),
    manifest!("kube-apiserver"),
    manifest!("kube-controller-manager"),
    manifest!("kube-scheduler"),
];

/// Every program does what it should, unless `fails` or `answers` says otherwise.
#[derive(Clone)]
struct Script {
    /// Gets a program's image and command line.
    fails: fn(&str) -> Option<Exit>,
    answers: fn(&str) -> Option<Result<Value, Denial>>,
    /// What the API server makes of a new object.
    creates: fn(Value) -> Result<Value, Denial>,
    /// The tag of the API server's image after the upgrade.
    server: &'static str,
    /// The objects of today's cluster, by path.
    stored: Vec<(&'static str, Value)>,
    started: Arc<Mutex<Vec<String>>>,
    written: Arc<Mutex<Vec<String>>>,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            fails: |_| None,
            answers: |_| None,
            creates: Ok,
            server: "v1.36.2",
            stored: Vec::new(),
            started: Arc::default(),
            written: Arc::default(),
        }
    }
}

#[async_trait]
impl Sandboxes for Script {
    async fn open(&self, _: u64, _: Duration) -> HostResult<Box<dyn Sandbox>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Sandbox for Script {
    async fn append(&self, path: &Utf8Path, _: &[u8]) -> HostResult<()> {
        self.written.lock().unwrap().push(path.to_string());
        Ok(())
    }

    async fn find(&self, folder: &Utf8Path, name: &str) -> HostResult<Option<String>> {
        let is_future = folder.ends_with("future");
        let manifest = MANIFESTS.iter().find(|(file, _)| *file == name).map(|(_, text)| *text);
        Ok(Some(match (manifest, name) {
            (Some(text), _) if is_future => text
                .replace("image: registry.k8s.io", "image: future")
                .replace("kube-apiserver:v1.35.3", &format!("kube-apiserver:{}", self.server)),
            (Some(text), _) => text.to_owned(),
            (None, "kubeadm-flags.env") if !is_future => "A=\"--obsolete=1\"".to_owned(),
            (None, _) => "kind: KubeletConfiguration".to_owned(),
        }))
    }

    async fn remove(&self, _: &Utf8Path) -> HostResult<()> {
        Ok(())
    }

    async fn start(&self, Program { image, argv, .. }: &Program) -> HostResult<Process> {
        let mut started = self.started.lock().unwrap();
        started.push(image.iter().chain(argv).cloned().collect::<Vec<_>>().join(" "));
        Ok(Process(started.len() - 1))
    }

    async fn exit(&self, Process(number): Process) -> HostResult<Option<Exit>> {
        let line = self.started.lock().unwrap()[number].clone();
        let is_server = line.contains("--listen-client-urls") || line.contains("--etcd-servers");
        let usual = if line.contains(NO_FILE) {
            exit(&format!("stat {NO_FILE}: no such file or directory"))
        } else {
            (!is_server).then(|| Exit { code: Some(0), ..Exit::default() })
        };
        Ok((self.fails)(&line).or(usual))
    }

    async fn kill(&self, _: Process) -> HostResult<()> {
        Ok(())
    }

    async fn get(&self, _: &str, path: &str, _: bool) -> HostResult<Result<Value, Denial>> {
        Ok((self.answers)(path).unwrap_or_else(|| {
            Ok(match path {
                "/apis/apiregistration.k8s.io/v1/apiservices" => json!({"items": [
                    {"spec": {"version": "v1"}},
                    {"spec": {"group": "metrics.k8s.io", "version": "v1beta1", "service": {"name": "elsewhere"}}},
                ]}),
                "/api/v1" => json!({"resources": [{"name": "secrets", "storageVersionHash": "x"}, {"name": "bindings"}]}),
                "/api/v1/secrets?limit=100&continue=" => json!({"metadata": {"continue": "a+b"}, "items": [1, 2]}),
                "/api/v1/secrets?limit=100&continue=a%2Bb" => json!({"items": [3]}),
                "/readyz" | "/health" => Value::Null,
                _ => panic!("nothing is served at {path}"),
            })
        }))
    }

    async fn try_create(&self, _: &str, _: &str, object: &Value) -> HostResult<Result<Value, Denial>> {
        Ok((self.creates)(object.clone()))
    }
}

#[expect(clippy::unnecessary_wraps, reason = "every caller needs an option")]
fn exit(stderr: &str) -> Option<Exit> {
    Some(Exit { code: Some(1), stdout: String::new(), stderr: stderr.to_owned() })
}

impl Script {
    fn rehearse(
        &self,
        role: Role,
        only_etcd: Option<EtcdRelease>,
        files: &[(&str, &str)],
    ) -> Vec<RehearsalCheck> {
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version: FROM, offered: TO });
        let node = if role.is_control_plane() { "cp1" } else { "w1" };
        twin.world().change(node, |machine| {
            machine.disk.put("/proc/meminfo", "MemAvailable:  3000000 kB\n", 0o444);
            for (name, text) in MANIFESTS.iter().filter(|_| role.is_control_plane()) {
                machine.disk.put(format!("/etc/kubernetes/manifests/{name}"), text, 0o600);
            }
            for (path, text) in files {
                machine.disk.put(*path, text, 0o600);
            }
        });
        for (path, object) in &self.stored {
            twin.world().cluster.stored.put(path, Some("kubectl"), object.clone());
        }
        let host = Host { sandboxes: Some(Arc::new(self.clone())), ..twin.host(node) };
        let (name, target) = (node.parse().unwrap(), Target { role, version: TO, only_etcd });
        let checks = twin.drive(rehearse(&host, &name, target, &Silent)).done().unwrap().checks;
        assert_eq!(twin.world().changes(node).count(), 0, "a rehearsal changes nothing");
        checks
    }

    /// The checks of the first control plane that have not passed.
    fn others(&self, files: &[(&str, &str)]) -> Vec<(String, RehearsalVerdict, String)> {
        let checks = self.rehearse(Role::FirstControlPlane, None, files).into_iter();
        let others = checks.filter(|check| check.verdict() != Passed);
        others.map(|check| (check.subject.clone(), check.verdict(), check.text)).collect()
    }

    /// The command line of the only started program that has this text.
    fn started(&self, text: &str) -> String {
        let mut started = self.started.lock().unwrap().clone();
        started.retain(|line| line.contains(text));
        assert_eq!(started.len(), 1, "{text}: {started:#?}");
        started.remove(0)
    }
}

#[track_caller]
fn assert_are(found: &[(String, RehearsalVerdict, String)], expected: &[(&str, RehearsalVerdict, &str)]) {
    let fits = |(found, expected): (&(String, _, String), &(&str, _, &str))| {
        found.0 == expected.0 && found.1 == expected.1 && found.2.contains(expected.2)
    };
    assert!(found.len() == expected.len() && found.iter().zip(expected).all(fits), "{found:#?}");
}

#[test]
fn each_role_rehearses_its_own_programs() {
    let subjects = |role, only_etcd| {
        let checks = Script::default().rehearse(role, only_etcd, &[]);
        assert!(checks.iter().all(|check| check.verdict() == Passed), "{checks:#?}");
        checks.into_iter().map(|check| check.subject).collect::<Vec<_>>().join(" ")
    };
    let control_plane = "kubeadm kubelet kube-controller-manager kube-scheduler etcd kube-apiserver";
    assert_eq!(subjects(Role::Worker, None), "kubeadm kubelet");
    assert_eq!(subjects(Role::ControlPlane, None), control_plane);
    assert_eq!(subjects(Role::FirstControlPlane, None), format!("{control_plane} stored-objects add-ons"));
    let only_etcd = Some(EtcdRelease::new(3, 6, 99));
    assert_eq!(subjects(Role::FirstControlPlane, only_etcd), "etcd kube-apiserver stored-objects");
}

// Invariant: REHEARSE-1
#[test]
fn servers_get_neither_the_real_etcd_nor_its_folder() {
    let script = Script::default();
    let checks = script.rehearse(Role::FirstControlPlane, None, &[]);
    assert!(checks.iter().any(|check| check.text.contains("reads 3 objects of 1 kinds")), "{checks:#?}");
    let etcd = script.started("future/etcd");
    assert!(
        etcd.ends_with("--data-dir=/liftlock/copy")
            && !etcd.contains("/var/lib/etcd")
            && !etcd.contains("172.")
    );
    assert!(
        script
            .started("future/kube-apiserver")
            .contains("--disable-admission-plugins=MutatingAdmissionWebhook,")
    );
}

// Invariant: REHEARSE-2
#[test]
fn failure_is_a_refusal_only_if_the_control_passes() {
    let with = |fails| Script { fails, ..Script::default() }.others(&[]);
    let refused =
        with(|line| line.contains("future/kube-scheduler").then(|| exit("Error: no --leader-elect"))?);
    assert_are(&refused, &[("kube-scheduler", Refused, "Error: no --leader-elect")]);
    let both = with(|line| line.contains("/kube-scheduler").then(|| exit("Error: no --leader-elect"))?);
    assert_are(&both, &[("kube-scheduler", NotRehearsed, "today's version fails there too")]);
    let own =
        with(|line| line.contains("future/kube-scheduler").then(|| exit("Error: no --write-config-to"))?);
    assert_are(&own, &[("kube-scheduler", NotRehearsed, "only the rehearsal sets")]);
    let killed = with(|line| line.contains("future/kube-apiserver").then(Exit::default));
    assert_eq!(killed[0].1, NotRehearsed, "{killed:?}");
}

// Invariant: REHEARSE-2
#[test]
fn what_the_sandbox_cannot_do_is_not_rehearsed() {
    let with = |files: &[(&str, &str)]| Script::default().others(files);
    assert_are(
        &with(&[("/proc/meminfo", "MemAvailable: 500000 kB")]),
        &[("all", NotRehearsed, "only 325 MiB")],
    );
    let little = with(&[("/proc/meminfo", "MemAvailable: 1000000 kB")]);
    assert_are(&little, &[("etcd", NotRehearsed, "memory"), ("stored-objects", NotRehearsed, "memory")]);
    let flag = "    - kube-apiserver\n    - --encryption-provider-config=/etc/kubernetes/pki/e.yaml\n";
    let manifest = MANIFESTS[1].1.replace("    - kube-apiserver\n", flag);
    let kms = [
        ("/etc/kubernetes/manifests/kube-apiserver.yaml", manifest.as_str()),
        ("/etc/kubernetes/pki/e.yaml", "resources: [{providers: [{identity: {}}, {kms: {name: vault}}]}]"),
    ];
    let checks = Script::default().rehearse(Role::FirstControlPlane, Some(EtcdRelease::new(3, 6, 99)), &kms);
    assert!(checks[2].verdict() == NotRehearsed && checks[2].text.contains("KMS"), "{checks:#?}");
}

#[test]
fn unreadable_object_is_refused_also_if_the_server_never_becomes_ready() {
    fn denial(code: u16, why: &str) -> Result<Value, Denial> {
        Err(Denial { code: Some(code), why: why.to_owned() })
    }
    let with = |answers| Script { answers, ..Script::default() }.others(&[]);
    let damaged =
        with(|path| (path == "/readyz" || path.contains("a%2Bb")).then(|| denial(500, "cannot decode")));
    let expected = [
        ("kube-apiserver", NotRehearsed, "not ready"),
        ("stored-objects", Refused, "secrets: cannot decode"),
    ];
    assert_are(&damaged, &expected);
    let webhook =
        with(|path| path.contains("secrets").then(|| denial(500, "conversion webhook for x failed")));
    assert_are(&webhook, &[("stored-objects", NotRehearsed, "secrets needs a conversion webhook")]);
    let slow = with(|path| path.contains("secrets").then(|| denial(504, "too slow")));
    assert_are(&slow, &[("stored-objects", NotRehearsed, "too slow")]);
}

/// An undo in a cluster whose one Deployment has a field with a feature gate.
fn undo_with(creates: fn(Value) -> Result<Value, Denial>) -> Script {
    const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
    fn apps() -> Value {
        let labels = json!({"kube-aggregator.kubernetes.io/automanaged": "onstart"});
        json!({"metadata": {"labels": labels}, "spec": {"group": "apps", "version": "v1"}})
    }
    fn strict() -> Value {
        json!({"metadata": {"namespace": "shop", "name": "strict"}, "spec": {"gated": true}})
    }
    let answers = |path: &str| {
        Some(Ok(match path {
            SERVICES => json!({"items": [apps()]}),
            "/apis/apps/v1" => json!({"resources": [{"name": "deployments", "storageVersionHash": "x"}]}),
            "/apis/apps/v1/deployments?limit=100&continue=" => json!({"items": [strict()]}),
            _ => return None,
        }))
    };
    let stored = vec![
        ("/apis/apiregistration.k8s.io/v1/apiservices/v1.apps", apps()),
        ("/apis/apps/v1/deployments/strict", strict()),
    ];
    Script { answers, creates, server: "v1.34.3", stored, ..Script::default() }
}

#[test]
fn field_that_new_pods_would_lose_is_named() {
    assert_are(&undo_with(Ok).others(&[]), &[]);
    let dropped = undo_with(|_| Ok(json!({"spec": {}}))).others(&[]);
    assert_are(&dropped, &[("stored-objects", Refused, "would lose the field spec.gated (shop/strict)")]);
}

#[test]
fn workload_whose_copy_is_refused_does_not_pass() {
    let found = undo_with(|_| Err(Denial { code: Some(422), why: "invalid".to_owned() })).others(&[]);
    let text = "(shop/strict), because the server refuses a copy: invalid";
    assert_are(&found, &[("stored-objects", NotRehearsed, text)]);
}

#[test]
fn loss_does_not_hide_a_workload_that_was_not_checked() {
    let mut script = undo_with(|copy| match copy.pointer("/spec/odd") {
        Some(_) => Err(Denial { code: Some(422), why: "invalid".to_owned() }),
        None => Ok(json!({"spec": {}})),
    });
    let odd = json!({"metadata": {"namespace": "shop", "name": "odd"}, "spec": {"odd": true}});
    script.stored.push(("/apis/apps/v1/deployments/odd", odd));
    let text = "would lose the field spec.gated (shop/strict). Note: The check may miss more: \
                deployments.apps may lose fields of new pods (shop/odd)";
    assert_are(&script.others(&[]), &[("stored-objects", Refused, text)]);
}

#[test]
fn only_an_earlier_server_runs_without_quotas_and_policies() {
    let has_them_off = |script: Script| {
        script.others(&[]);
        script.started("future/kube-apiserver").contains(",ResourceQuota,ValidatingAdmissionPolicy")
    };
    assert!(has_them_off(undo_with(Ok)) && !has_them_off(Script::default()));
}

#[test]
fn kubelet_loses_an_obsolete_flag_only_from_the_file_of_kubeadm() {
    let script = Script::default();
    let files = [
        ("/var/lib/kubelet/kubeadm-flags.env", "KUBELET_KUBEADM_ARGS=\"--obsolete=kubeadm --node-ip=::1\""),
        ("/etc/default/kubelet", "KUBELET_EXTRA_ARGS=--obsolete=operator --lock-file /run/lock"),
    ];
    script.rehearse(Role::Worker, None, &files);
    let expected = format!(
        "/tmp/kubelet/usr/bin/kubelet --node-ip=::1 --obsolete=operator --kubeconfig={NO_FILE} \
         --cert-dir=/tmp/kubelet-pki --config=/tmp/kubelet.yaml"
    );
    assert_eq!(script.started("--node-ip"), expected);
}

#[test]
fn kubelet_gets_the_serving_certificate_only_together_with_its_key() {
    let copied = |files: &[(&str, &str)]| {
        let script = Script::default();
        assert!(script.rehearse(Role::Worker, None, files).iter().all(|check| check.verdict() == Passed));
        script.written.lock().unwrap().iter().filter(|path| path.starts_with("/tmp/kubelet-pki/")).count()
    };
    let usual = [("/var/lib/kubelet/pki/kubelet.crt", "a"), ("/var/lib/kubelet/pki/kubelet.key", "b")];
    assert_eq!((copied(&usual), copied(&usual[..1]), copied(&[])), (2, 0, 0));
    let flag = ("/etc/default/kubelet", "KUBELET_EXTRA_ARGS=--cert-dir=/srv");
    assert_eq!(copied(&[flag, ("/srv/kubelet.crt", "a"), ("/srv/kubelet.key", "b")]), 2);
}
