//! Compares the fake programs with transcripts of the real programs. The transcripts were recorded
//! on a real cluster. Also checks that the agent's tests use the same steps that the coordinator
//! plans.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use camino::{Utf8Path, Utf8PathBuf};
use kube::config::{KubeConfigOptions, Kubeconfig};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::{Cluster, Shape};
use liftlock_standin::node::{Delays, ROOT_VARIABLE};
use liftlock_standin::objects::Key;
use liftlock_standin::rpm;
use liftlock_testing::scratch;
use serde_json::Value;

/// A recorded run of a real program.
struct Transcript {
    name: String,
    argv: Vec<String>,
    status: i32,
    stdout: String,
    stderr: String,
}

impl Transcript {
    fn read(name: &str) -> Result<Self> {
        Self::read_in("real", name)
    }

    /// Reads the transcript `name` from the folder `tests/fixtures/<recording>`. The script
    /// `tests/cluster/record` creates such folders for current Kubernetes releases.
    fn read_in(recording: &str, name: &str) -> Result<Self> {
        let fixtures = Utf8Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures");
        let folder = fixtures.join(recording).join(name);
        let file = |file: &str| {
            fs::read_to_string(folder.join(file))
                .with_context(|| format!("cannot read {file} of the transcript {name}"))
        };
        Ok(Self {
            name: name.to_owned(),
            argv: file("argv")?.lines().map(str::to_owned).collect(),
            status: file("status")?.trim().parse()?,
            stdout: file("stdout")?,
            stderr: file("stderr")?,
        })
    }
}

struct RealShape {
    _folder: tempfile::TempDir,
    cluster: Cluster,
}

/// The Kubernetes releases in the transcripts from a real cluster. That cluster ran v1.19.7, and
/// v1.20.2 was available.
const RECORDED: [(u16, u16); 2] = [(19, 7), (20, 2)];

/// Starts a stand-in cluster like the one on which the transcripts were recorded.
async fn recorded_shape() -> RealShape {
    started(Shape::new(3, 1), RECORDED).await
}

/// Starts a stand-in cluster for the tests of RPM packages. The cluster has one control plane at
/// v1.30.4, and two later releases are available.
async fn shape_of_rpms() -> RealShape {
    started(Shape::new(1, 0), [(30, 4), (30, 6), (31, 2)]).await
}

/// Starts a cluster that runs the first of `releases`. Its package repository offers the other
/// releases.
async fn started<const N: usize>(shape: Shape, releases: [(u16, u16); N]) -> RealShape {
    let releases = releases.map(|(minor, patch)| KubernetesVersion::new(1, minor, patch));
    let shape = Shape { version: releases[0], offered: releases[1..].to_vec(), ..shape };
    let folder = scratch::folder().unwrap();
    let path = Utf8Path::from_path(folder.path()).unwrap().to_owned();
    let program = Utf8PathBuf::from(env!("CARGO_BIN_EXE_standin"));
    let cluster = Cluster::start(&path, &program, &shape).await.unwrap();
    RealShape { _folder: folder, cluster }
}

impl RealShape {
    /// Runs the command from a recorded transcript on `node`, and compares the output with the
    /// recorded output.
    async fn compare(&self, node: &str, transcript: &str) {
        let transcript = Transcript::read(transcript).unwrap();
        let (status, stdout, stderr) = self.run(node, &transcript.argv).await;
        let name = &transcript.name;
        assert_eq!(status, transcript.status, "{name}: exit status; standard error: {stderr}");
        similar(&format!("{name}: standard output"), &stdout, &transcript.stdout);
        similar(&format!("{name}: standard error"), &stderr, &transcript.stderr);
    }

    /// Like [`Self::compare`], but runs the program in `folder`. On stderr, compares only the lines
    /// that start with `Error: `. The other lines on stderr are log messages.
    async fn compare_in(&self, folder: &Utf8Path, node: &str, transcript: &str) {
        let Transcript { name, argv, status, stdout, stderr } = Transcript::read(transcript).unwrap();
        let (code, printed, actual_stderr) = self.run_in(folder, node, &argv).await;
        let errors = |text: &str| {
            text.lines().filter(|line| line.starts_with("Error: ")).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(code, status, "{name}: exit status; standard error: {actual_stderr}");
        assert_eq!(printed, stdout, "{name}: standard output");
        assert_eq!(errors(&actual_stderr), errors(&stderr), "{name}: standard error");
    }

    async fn run(&self, node: &str, argv: &[String]) -> (i32, String, String) {
        self.run_in(Utf8Path::new("."), node, argv).await
    }

    async fn run_in(&self, folder: &Utf8Path, node: &str, argv: &[String]) -> (i32, String, String) {
        let tree = self.cluster.machine(node).unwrap().tree.clone();
        let (argv, folder) = (argv.to_vec(), folder.to_owned());
        let run = move || {
            let (program, arguments) = argv.split_first().unwrap();
            let output = Command::new(tree.programs().join(program))
                .args(arguments)
                .current_dir(folder)
                .env(ROOT_VARIABLE, tree.root())
                .output()
                .unwrap();
            let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
            (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
        };
        tokio::task::spawn_blocking(run).await.unwrap()
    }
}

/// Compares the output of a fake program with the output of the real program, line by line. Ignores
/// the parts that differ from run to run.
#[track_caller]
fn similar(what: &str, standin: &str, real: &str) {
    if let (Ok(standin), Ok(real)) =
        (serde_json::from_str::<Value>(standin), serde_json::from_str::<Value>(real))
    {
        assert_eq!(standin, real, "{what}: left is the stand-in's");
        return;
    }
    let (standin, real) = (normalized(standin).join("\n"), normalized(real).join("\n"));
    assert!(standin == real, "{what}; the stand-in's:\n{standin}\n--- the real one's:\n{real}\n---");
}

fn normalized(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for line in text.lines() {
        // Drop apt's lines about progress and download sizes. Also drop debconf's set-up messages.
        let dropped = ["Need to get ", "After this operation", "Get:", "(Reading database", "debconf: "];
        if dropped.iter().any(|start| line.starts_with(start)) {
            continue;
        }
        // Remove the date, time and process ID that klog puts before a warning.
        let line = match line.split_once("] Warning: ") {
            Some((start, warning)) if start.starts_with('W') => warning,
            _ => line,
        };
        let words: Vec<String> = line.trim_end().split(' ').map(normalized_word).collect();
        let line = words.join(" ");
        // Remove consecutive duplicate lines, because kubeadm prints a pod's hash repeatedly while
        // it waits.
        if lines.last() != Some(&line) {
            lines.push(line);
        }
    }
    lines
}

fn normalized_word(word: &str) -> String {
    let is_hash = word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_hash {
        return "HASH".to_owned();
    }
    let mut word = word.to_owned();
    for (start, name) in [("kubeadm-upgraded-manifests", "RANDOM"), ("kubeadm-backup-manifests-", "TIME")] {
        if let Some(at) = word.find(start) {
            let rest = at + start.len();
            let end = word[rest..].find(['/', '"']).map_or(word.len(), |length| rest + length);
            word.replace_range(rest..end, name);
        }
    }
    word
}

// Invariant: TEST-1
#[tokio::test]
async fn fake_etcdctl_snapshot_restore_behaves_like_the_real_one() {
    let real = recorded_shape().await;
    let folder = tempfile::tempdir().unwrap();
    let folder = Utf8Path::from_path(folder.path()).unwrap();
    let fixtures = Utf8Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/real/etcd");
    let mut snapshot = fs::read(fixtures.join("snapshot/snapshot.db")).unwrap();
    fs::write(folder.join("snapshot.db"), &snapshot).unwrap();
    snapshot[9000] = 0x55;
    fs::write(folder.join("flipped.db"), &snapshot).unwrap();
    for transcript in [
        "tool-version",
        "snapshot-restore",
        "snapshot-restore-again",
        "snapshot-restore-flipped",
        "snapshot-restore-missing",
    ] {
        real.compare_in(folder, "cp1", &format!("etcd/{transcript}")).await;
    }
    let database = fs::read(folder.join("scratch/member/snap/db")).unwrap();
    assert_eq!(database.len() + 32, snapshot.len());
}

// Invariant: TEST-1
#[tokio::test]
async fn fake_kubeadm_upgrades_control_planes_and_workers_like_the_real_one() {
    let real = recorded_shape().await;
    real.compare("cp1", "kubeadm/version-short").await;
    real.compare("cp1", "kubeadm/version-json").await;
    real.compare("cp1", "kubeadm/images-list").await;
    real.compare("cp1", "kubeadm/not-a-flag").await;
    real.compare("cp1", "kubelet/version").await;
    real.compare("cp1", "kubeadm/apply-with-old-kubeadm").await;
    for node in ["cp1", "cp2", "cp3", "w1"] {
        let update = ["apt-get", "update"].map(str::to_owned);
        assert_eq!(real.run(node, &update).await.0, 0);
        real.compare(node, "upgrade/cp1-kubeadm-package").await;
    }
    real.compare("cp1", "upgrade/cp1-dpkg-after").await;
    real.compare("cp1", "upgrade/cp1-showhold-after").await;
    real.compare("cp1", "kubeadm/images-list-target").await;
    real.compare("w1", "upgrade/w1-apply-refused").await;
    real.compare("cp1", "upgrade/cp1-apply").await;
    assert_eq!(real.cluster.kubeadm_config_version(), "v1.20.2");
    real.compare("cp1", "upgrade/cp1-apply-again").await;
    real.compare("cp1", "upgrade/cp1-apply-newer").await;
    real.compare("cp1", "upgrade/cp1-apply-older").await;
    real.compare("cp1", "upgrade/cp1-apply-unknown").await;
    real.compare("cp3", "upgrade/cp3-node").await;
    real.compare("w1", "upgrade/w1-node").await;
    let manifest = real.cluster.machine("cp2").unwrap().tree.manifest("kube-apiserver");
    let hidden = manifest.with_extension("hidden");
    fs::rename(&manifest, &hidden).unwrap();
    real.compare("cp2", "upgrade/cp3-node-without-apiserver-manifest").await;
    fs::rename(&hidden, &manifest).unwrap();
    real.cluster
        .wait_for("cp2's API server", Duration::from_secs(10), |cluster| cluster.containers("cp2").len() >= 4)
        .await
        .unwrap();
}

#[tokio::test]
async fn fake_kubeadm_and_kubelet_1_35_print_the_same_versions_and_images_as_the_real_ones() {
    let real = started(Shape::new(1, 0), [(35, 3), (36, 2)]).await;
    // The order of the images differs from release to release.
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    for name in ["kubeadm/version-short", "kubeadm/images-list", "kubelet/version"] {
        let recorded = Transcript::read_in("v1.36", name).unwrap();
        let (status, stdout, stderr) = real.run("cp1", &recorded.argv).await;
        assert_eq!((status, lines(&stdout)), (recorded.status, lines(&recorded.stdout)), "{name}: {stderr}");
    }
}

/// Returns the lines in which kubeadm reports a decision. Leaves out kubeadm's progress messages,
/// because they differ from release to release.
fn decisions(output: &str) -> BTreeSet<&str> {
    const DECISIONS: [&str; 7] = [
        "Skipping upgrade of addons",
        "Applied essential addon",
        "Such an upgrade is not supported",
        "can only be used to upgrade",
        "Can be bypassed",
        "doesn't match patterns",
        "couldn't create a Kubernetes client",
    ];
    let decides = |line: &&str| DECISIONS.iter().any(|phrase| line.contains(phrase));
    let since = ["error: ", "error execution phase preflight: "];
    output
        .lines()
        .filter(decides)
        .map(|line| since.iter().fold(line.trim(), |line, start| line.trim_start_matches(start)))
        .collect()
}

/// The names of the folders that kubeadm leaves in `/etc/kubernetes/tmp`. Timestamps are removed
/// from the names.
fn left_in_tmp(paths: impl Iterator<Item = String>) -> BTreeSet<String> {
    let names =
        paths.filter_map(|path| path.split_once("/etc/kubernetes/tmp/").map(|(_, below)| below.to_owned()));
    names
        .filter_map(|below| {
            below.split('/').next().map(|folder| folder.replace(|c: char| c.is_ascii_digit(), ""))
        })
        .collect()
}

/// The test checks that the fake and the real kubeadm make the same decisions and leave the same
/// folders behind.
#[tokio::test]
async fn fake_kubeadm_1_36_behaves_like_the_real_one() {
    let real = started(Shape::new(3, 1), [(35, 3), (36, 2)]).await;
    for node in ["cp1", "cp2", "cp3", "w1"] {
        for command in
            ["apt-get update", "apt-get install -y --allow-change-held-packages kubeadm=1.36.2-1.1"]
        {
            let argv: Vec<String> = command.split(' ').map(str::to_owned).collect();
            assert_eq!(real.run(node, &argv).await.0, 0);
        }
    }
    for (node, name) in [
        ("w1", "w1-apply-refused"),
        ("cp1", "cp1-apply"),
        ("cp1", "cp1-apply-again"),
        ("cp1", "cp1-apply-newer"),
        ("cp1", "cp1-apply-older"),
        ("cp1", "cp1-apply-unknown"),
        ("cp2", "cp2-node"),
        ("cp3", "cp3-node"),
        ("w1", "w1-node"),
    ] {
        // Compare cp2 with the transcript of cp3. cp2's own transcript contains no output, because
        // it was recorded with kubeadm running as a systemd unit.
        let recorded = if name == "cp2-node" { "cp3-node" } else { name };
        let recorded = Transcript::read_in("v1.36", &format!("upgrade/{recorded}")).unwrap();
        let (status, stdout, stderr) = real.run(node, &recorded.argv).await;
        assert_eq!(status, recorded.status, "{name}: {stderr}");
        if name != "cp2-node" {
            let (own, real) = (stdout + &stderr, recorded.stdout + &recorded.stderr);
            assert_eq!(decisions(&own), decisions(&real), "{name}: left are the stand-in's");
        }
    }
    let recorded = Transcript::read_in("v1.36", "files/tmp-after-node").unwrap().stdout;
    let tmp = real.cluster.machine("cp2").unwrap().tree.at("/etc/kubernetes/tmp");
    let own = tmp.read_dir_utf8().unwrap().map(|entry| entry.unwrap().path().to_string());
    assert_eq!(left_in_tmp(own), left_in_tmp(recorded.lines().map(str::to_owned)));
}

// Invariant: TEST-1
#[tokio::test]
async fn fake_apt_saves_an_installed_package_like_the_real_one() {
    let (real, folder) = (recorded_shape().await, scratch::folder().unwrap());
    let folder = Utf8Path::from_path(folder.path()).unwrap();
    assert_eq!(real.run("cp1", &["apt-get", "update"].map(str::to_owned)).await.0, 0);
    let transcript = Transcript::read("apt/download-file").unwrap();
    let (status, stdout, stderr) = real.run_in(folder, "cp1", &transcript.argv).await;
    assert_eq!((status, stderr), (transcript.status, transcript.stderr));
    similar("standard output", &stdout, &transcript.stdout);
    assert!(folder.join("kubeadm_1.19.7-00_amd64.deb").exists());
}

// Invariant: TEST-1
/// The test covers package holds, installations and refused installations.
#[tokio::test]
async fn fake_apt_handles_packages_like_the_real_one() {
    let real = recorded_shape().await;
    let update = ["apt-get", "update"].map(str::to_owned);
    assert_eq!(real.run("cp1", &update).await.0, 0);
    let policy = Transcript::read("apt/policy-kubeadm").unwrap();
    let (_, shown, _) = real.run("cp1", &policy.argv).await;
    assert_eq!(shown.replace("http://packages.example", "file:/srv/k8s-apt"), policy.stdout);
    for transcript in [
        "dpkg/query",
        "dpkg/query-plain",
        "dpkg/query-unknown",
        "dpkg/audit",
        "apt/madison-unknown",
        "apt/showhold",
        "apt/download-only-held",
        "apt/install-held",
        "apt/install-no-such-package",
        "apt/install-no-such-version",
        "apt/download-only-allow-held",
        "apt/unhold",
        "apt/unhold-again",
        "apt/showhold-two",
        "apt/hold",
        "apt/hold-again",
        "apt/hold-unknown",
        "upgrade/cp1-kubeadm-package",
        "upgrade/cp1-showhold-after",
        "upgrade/cp1-kubelet-package",
        "upgrade/cp1-hold-after",
    ] {
        real.compare("cp1", transcript).await;
    }
    let madison = ["apt-cache", "madison", "kubeadm"].map(str::to_owned);
    let (_, offered, _) = real.run("cp1", &madison).await;
    let versions = |text: &str| -> Vec<String> {
        text.lines().map(|line| line.split('|').nth(1).unwrap().trim().to_owned()).collect()
    };
    assert_eq!(versions(&offered), versions(&Transcript::read("apt/madison-kubeadm").unwrap().stdout));
    assert_eq!(
        real.cluster.kubelet_version("cp1"),
        Transcript::read("upgrade/cp1-kubelet-before-restart").unwrap().stdout,
        "the old kubelet runs until it is restarted"
    );
}

/// Filters the output of dnf or rpm for comparison in a test. Keeps error messages, and table rows
/// that list a package and its version. Drops all other lines, because they only report progress.
/// Removes the build number `150500.` from versions, because only the real packages have this
/// number.
fn comparable_dnf_lines(stdout: &str, stderr: &str) -> Vec<String> {
    let rows = stdout.lines().filter(|line| line.contains('\t'));
    let mut lines: Vec<String> = rows
        .chain(stderr.lines().filter(|line| line.starts_with("Error: ")))
        .map(|line| line.replace("-150500.", "-"))
        .collect();
    lines.sort();
    lines
}

// Invariant: TEST-1
/// The test covers package lists, installations and refused installations.
#[tokio::test]
async fn fake_dnf_and_rpm_handle_packages_like_the_real_ones() {
    let real = shape_of_rpms().await;
    let tree = real.cluster.machine("cp1").unwrap().tree.clone();
    rpm::install_by_dnf(&tree, 30).unwrap();
    let compare = async |name: &str| {
        let transcript = Transcript::read(name).unwrap();
        let argv: Vec<String> = transcript.argv.iter().map(|arg| arg.replace("-150500.", "-")).collect();
        let (status, stdout, stderr) = real.run("cp1", &argv).await;
        assert_eq!(status, transcript.status, "{name}: {stderr}");
        assert_eq!(
            comparable_dnf_lines(&stdout, &stderr),
            comparable_dnf_lines(&transcript.stdout, &transcript.stderr),
            "{name}: left is the stand-in's"
        );
    };
    for name in [
        "dnf/makecache",
        "dnf/repoquery",
        "dnf/repoquery-excluded",
        "dnf/install-excluded",
        "dnf/install-unfound",
        "rpm/query",
        "rpm/verify",
    ] {
        compare(name).await;
    }
    fs::write(tree.at(rpm::REPO_FILE), rpm::repo_file(33)).unwrap();
    let missing = Transcript::read("dnf/makecache-missing").unwrap();
    let (status, _, stderr) = real.run("cp1", &["dnf", "makecache"].map(str::to_owned)).await;
    assert_eq!(
        (status, comparable_dnf_lines("", &stderr)),
        (missing.status, comparable_dnf_lines("", &missing.stderr))
    );
    fs::write(tree.at(rpm::REPO_FILE), rpm::repo_file(31)).unwrap();
    compare("dnf/install-led").await;
    assert_eq!(rpm::RpmDatabase::read(&tree).unwrap().of("kubeadm"), ["1.31.2-1.1"]);
    fs::write(tree.at(rpm::REPO_FILE), rpm::repo_file(30)).unwrap();
    compare("dnf/install-back").await;
    // Simulate an interrupted rpm transaction: the new version of kubectl is installed, but the old
    // version was not removed.
    let mut database = rpm::RpmDatabase::read(&tree).unwrap();
    assert_eq!(database.of("kubeadm"), ["1.30.4-1.1"]);
    database.packages.push(("kubectl".to_owned(), "1.31.2-1.1".to_owned()));
    database.write(&tree).unwrap();
    for name in ["rpm/query-twice", "rpm/erase-older", "rpm/verify-after-erase"] {
        compare(name).await;
    }
    assert_eq!(rpm::RpmDatabase::read(&tree).unwrap().of("kubectl"), ["1.31.2-1.1"]);
}

/// The test covers package lists, installations and refused installations.
#[tokio::test]
async fn fake_zypper_handles_packages_like_the_real_one() {
    let real = shape_of_rpms().await;
    let tree = real.cluster.machine("cp1").unwrap().tree.clone();
    rpm::install_by_zypper(&tree, 30).unwrap();
    let lead = |minor| fs::write(tree.at(rpm::ZYPPER_REPO_FILE), rpm::repo_file(minor)).unwrap();
    // Extracts the name, version and repository of each package in zypper's output. The real
    // repository has two builds of one version (`-1.1` and `-1.2`), which count as one here.
    let rows = |text: &str| -> BTreeSet<String> {
        let rows = text.lines().filter(|line| line.contains("| package |"));
        let rows = rows.map(|line| line.replace("-150500.", "-").replace("-1.2 ", "-1.1 "));
        rows.map(|line| line.split('|').skip(1).map(str::trim).collect::<Vec<_>>().join(" ")).collect()
    };
    let compare = async |name: &str| {
        let transcript = Transcript::read(&format!("zypper/{name}")).unwrap();
        let argv: Vec<String> = transcript
            .argv
            .iter()
            .map(|arg| {
                arg.replace("-150500.", "-").replace("=/var/lib/", &format!("={}/", tree.at("/var/lib")))
            })
            .collect();
        let (status, stdout, stderr) = real.run("cp1", &argv).await;
        assert_eq!(status, transcript.status, "{name}: {stdout}{stderr}");
        assert_eq!(rows(&stdout), rows(&transcript.stdout), "{name}: left is the stand-in's");
    };
    for name in ["refresh", "search", "search-nothing", "install-unfound"] {
        compare(name).await;
    }
    let ahead = tree.at("/var/lib/liftlock/minors-ahead/repositories");
    fs::create_dir_all(&ahead).unwrap();
    fs::write(ahead.join("kubernetes.repo"), rpm::repo_file(31)).unwrap();
    for name in ["refresh-ahead", "search-ahead", "download-ahead"] {
        compare(name).await;
    }
    assert!(tree.at("/var/lib/liftlock/rpms/kubernetes").is_dir());
    let refresh = ["zypper", "refresh"].map(str::to_owned);
    for (minor, name, version) in [(31, "install-led", "1.31.2-1.1"), (30, "install-back", "1.30.4-1.1")] {
        lead(minor);
        assert_eq!(real.run("cp1", &refresh).await.0, 0);
        compare(name).await;
        assert_eq!(rpm::RpmDatabase::read(&tree).unwrap().of("kubeadm"), [version]);
    }
    lead(33);
    compare("refresh-missing").await;
    let lock = fs::File::options().append(true).open(tree.at("/run/zypp.pid")).unwrap();
    lock.lock().unwrap();
    compare("locked").await;
}

#[tokio::test]
async fn fake_apt_handles_locks_like_the_real_apt() {
    let real = recorded_shape().await;
    let tree = real.cluster.machine("cp1").unwrap().tree.clone();
    let lock =
        fs::File::options().create(true).append(true).open(tree.at("/var/lib/dpkg/lock-frontend")).unwrap();
    lock.lock().unwrap();
    let normalize =
        |text: &str| text.replace(|c: char| c.is_ascii_digit(), "").replace("(another)", "(perl)");
    for (transcript, timeout) in
        [("apt/locked", None), ("apt/locked-with-timeout", Some("DPkg::Lock::Timeout=2"))]
    {
        let mut argv =
            vec!["apt-get".to_owned(), "install".to_owned(), "-y".to_owned(), "kubeadm".to_owned()];
        argv.extend(timeout.into_iter().flat_map(|option| ["-o".to_owned(), option.to_owned()]));
        let (status, stdout, stderr) = real.run("cp1", &argv).await;
        let recorded = Transcript::read(transcript).unwrap();
        assert_eq!(status, recorded.status, "{transcript}");
        similar(transcript, &normalize(&stdout), &normalize(&recorded.stdout));
        similar(transcript, &normalize(&stderr), &normalize(&recorded.stderr));
    }
    // apt fails immediately if its package list folder or its download folder is locked.
    for (transcript, folder) in
        [("apt/update-locked", "/var/lib/apt/lists"), ("apt/download-locked", "/var/cache/apt/archives")]
    {
        drop(lock.unlock());
        let lock = fs::File::options().create(true).append(true).open(tree.at(folder).join("lock")).unwrap();
        lock.lock().unwrap();
        let recorded = Transcript::read(transcript).unwrap();
        let (status, _, stderr) = real.run("cp1", &recorded.argv).await;
        assert_eq!(status, recorded.status, "{transcript}");
        let recorded = recorded.stderr.replace("(python3)", "(perl)");
        similar(transcript, &normalize(&stderr), &normalize(&recorded));
    }
}

// Invariant: TEST-1
/// systemd keeps finished units, and refuses a second unit with the same name.
#[tokio::test]
async fn fake_systemd_handles_units_like_the_real_one() {
    let real = recorded_shape().await;
    let root = real.cluster.machine("cp1").unwrap().tree.root();
    let path = std::env::var("PATH").unwrap();
    // The recorded commands use ordinary system programs, which a simulated node does not have.
    // Take these programs from the `PATH` of the test process.
    let start = |name: &str, command: &[&str]| -> Vec<String> {
        let program = path
            .split(':')
            .map(|folder| Utf8Path::new(folder).join(command[0]))
            .find(|program| program.exists())
            .unwrap_or_else(|| Utf8PathBuf::from(command[0]));
        let unit = format!("--unit=liftlock-x-{name}");
        let variable = format!("--setenv=PATH={path}");
        let head =
            ["systemd-run", &unit, "--property=RemainAfterExit=yes", "--service-type=exec", &variable, "--"];
        let tail = std::iter::once(program.as_str()).chain(command[1..].iter().copied());
        head.into_iter().chain(tail).map(str::to_owned).collect()
    };
    let run = async |name: &str, command: &[&str], transcript: &str| {
        let recorded = Transcript::read(transcript).unwrap();
        let (status, stdout, stderr) = real.run("cp1", &start(name, command)).await;
        assert_eq!(status, recorded.status, "{transcript}: {stderr}");
        let named = |text: &str| {
            let words = text.split_whitespace();
            words
                .map(|word| if word.starts_with("liftlock-x-") { "UNIT" } else { word.trim_end_matches('.') })
                .collect::<Vec<_>>()
                .join(" ")
        };
        similar(transcript, &stdout, &recorded.stdout);
        similar(transcript, &named(&stderr), &named(&recorded.stderr));
    };
    let show = async |name: &str, transcript: &str| {
        let Transcript { argv, stdout, .. } = Transcript::read(transcript).unwrap();
        let unit = format!("liftlock-x-{name}.service");
        let named = |arg: &String| if arg.starts_with("liftlock-") { &unit } else { arg }.clone();
        let argv: Vec<String> = argv.iter().map(named).collect();
        let states = |text: &str| -> BTreeSet<String> {
            let kept = ["LoadState", "ActiveState", "SubState", "Result", "ExecMainCode", "ExecMainStatus"];
            let state = |line: &str| match line.split_once('=')? {
                ("MainPID", pid) => Some(format!("runs: {}", pid != "0")),
                (name, _) => kept.contains(&name).then(|| line.to_owned()),
            };
            text.lines().filter_map(state).collect()
        };
        let recorded = states(&stdout);
        // The unit's state changes only after its process has ended. So poll until the state
        // matches the recorded transcript.
        let mut seen = BTreeSet::new();
        for _ in 0..400 {
            seen = states(&real.run("cp1", &argv).await.1);
            if seen == recorded {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(seen, recorded, "{transcript}: left is the stand-in's");
    };
    run("running", &["sleep", "300"], "systemd/run-start").await;
    show("running", "systemd/show-running").await;
    run("running", &["sleep", "300"], "systemd/run-name-taken").await;
    real.compare("cp1", "systemd/is-active-running").await;
    real.compare("cp1", "systemd/stop-running").await;
    show("running", "systemd/show-stopped").await;

    run("ok", &["true"], "systemd/run-succeeds").await;
    show("ok", "systemd/show-ok").await;
    run("ok", &["true"], "systemd/run-name-taken-by-ended").await;
    real.compare("cp1", "systemd/is-active-ok").await;
    real.compare("cp1", "systemd/stop-ok").await;
    show("ok", "systemd/show-ok-after-stop").await;

    run("fail", &["sh", "-c", "exit 7"], "systemd/run-succeeds").await;
    show("fail", "systemd/show-fail").await;
    run("fail", &["true"], "systemd/run-name-taken-by-failed").await;
    real.compare("cp1", "systemd/is-active-fail").await;

    run("killed", &["sleep", "300"], "systemd/run-succeeds").await;
    let machine = real.cluster.machine("cp1").unwrap();
    let pid = machine.systemd.main_pid("liftlock-x-killed.service").unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(pid).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
    show("killed", "systemd/show-killed").await;
    real.compare("cp1", "systemd/is-active-killed").await;
    real.compare("cp1", "systemd/reset-failed").await;
    show("killed", "systemd/show-killed-after-reset").await;

    run("noprog", &["/no/such/program"], "systemd/run-no-such-program").await;
    show("noprog", "systemd/show-no-such-program").await;
    show("none", "systemd/show-unknown").await;
    for transcript in [
        "systemd/is-active-unknown",
        "systemd/reset-failed-unknown",
        "systemd/restart-unknown",
        "systemd/daemon-reload",
    ] {
        real.compare("cp1", transcript).await;
    }
    assert!(machine.systemd.running_units().is_empty(), "{root}");
}

/// A client of the API with the credentials of a node's kubelet.
async fn as_kubelet(cluster: &Cluster, node: &str) -> kube::Client {
    let tree = &cluster.machine(node).unwrap().tree;
    client(Kubeconfig::read_from(tree.at("/etc/kubernetes/kubelet.conf")).unwrap()).await
}

async fn client(config: Kubeconfig) -> kube::Client {
    liftlock_proto::crypto::install();
    let mut config =
        kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await.unwrap();
    config.default_retry = false;
    kube::Client::try_from(config).unwrap()
}

/// Repeats the curl request that is recorded in a transcript. Compares the status code and the main
/// fields of the answer with the recorded answer.
async fn same_answer(client: &kube::Client, transcript: &str) {
    let recorded = Transcript::read(transcript).unwrap();
    let after = |option: &str| {
        let at = recorded.argv.iter().position(|arg| arg == option)?;
        recorded.argv.get(at + 1).cloned()
    };
    let url: http::Uri = recorded.argv.last().unwrap().parse().unwrap();
    let mut request = http::Request::builder()
        .method(after("-X").as_deref().unwrap_or("GET"))
        .uri(url.path_and_query().unwrap().as_str());
    for header in recorded.argv.iter().filter_map(|arg| arg.strip_prefix("Content-Type: ")) {
        request = request.header(http::header::CONTENT_TYPE, header);
    }
    let body = after("-d").unwrap_or_default().into_bytes();
    let answer = client.send(request.body(body.into()).unwrap()).await.unwrap();
    let code = answer.status().as_u16();
    let bytes = axum::body::to_bytes(axum::body::Body::new(answer.into_body()), 1 << 20).await.unwrap();
    let answer: Value = serde_json::from_slice(&bytes).unwrap();

    let (head, body) =
        recorded.stdout.split_once("\n\n").or_else(|| recorded.stdout.split_once("\r\n\r\n")).unwrap();
    let recorded_code: u16 = head.split_whitespace().nth(1).unwrap().parse().unwrap();
    let recorded: Value = serde_json::from_str(body).unwrap();
    assert_eq!(code, recorded_code, "{transcript}: {answer}");
    for part in [
        "/kind",
        "/apiVersion",
        "/status",
        "/message",
        "/reason",
        "/code",
        "/details/causes",
        "/spec/unschedulable",
    ] {
        if part == "/status" && recorded["kind"] != "Status" {
            continue;
        }
        assert_eq!(
            answer.pointer(part),
            recorded.pointer(part),
            "{transcript}: {part}; left is the stand-in's"
        );
    }
}

#[tokio::test]
async fn fake_kubelet_applies_a_new_api_server_manifest_while_etcd_is_down() {
    let RealShape { _folder, cluster } = started(Shape::new(1, 0), [(30, 4), (31, 2)]).await;
    let (limit, address) = (Duration::from_secs(30), cluster.machine("cp1").unwrap().facts.address);
    let runs = |cluster: &Cluster, name: &str, tag: &str| {
        let containers = cluster.containers("cp1");
        containers.iter().any(|container| container.name == name && container.image.ends_with(tag))
    };
    cluster.set_broken("cp1", "etcd", true);
    let taken = std::cell::OnceCell::new();
    let take = |_: &Cluster| {
        std::net::TcpListener::bind((address, 2379)).is_ok_and(|listener| taken.set(listener).is_ok())
    };
    cluster.wait_for("etcd's address to be free", limit, take).await.unwrap();
    cluster.set_broken("cp1", "etcd", false);
    cluster.wait_for("etcd to be started", limit, |cluster| runs(cluster, "etcd", "")).await.unwrap();

    let manifest = cluster.machine("cp1").unwrap().tree.manifest("kube-apiserver");
    let other = fs::read_to_string(&manifest).unwrap().replace(":v1.30.4", ":v1.31.2");
    fs::write(&manifest, other).unwrap();
    let replaced = |cluster: &Cluster| runs(cluster, "kube-apiserver", ":v1.31.2");
    cluster.wait_for("the API server of the new manifest", limit, replaced).await.unwrap();
    drop(taken);
    let quorum = |cluster: &Cluster| cluster.etcd.has_quorum();
    cluster.wait_for("etcd to answer", limit, quorum).await.unwrap();
    let version = as_kubelet(&cluster, "cp1").await.apiserver_version().await.unwrap();
    assert_eq!(version.git_version, "v1.31.2");
}

// Invariant: TEST-1
#[tokio::test]
async fn fake_api_server_answers_a_kubelet_like_the_real_one() {
    // Use a long grace period, so that the evicted pod is still terminating at the second eviction,
    // even on a slow machine.
    let delays = Delays { pod_grace: Duration::from_hours(1), ..Delays::default() };
    let real = started(Shape { delays, ..Shape::new(3, 1) }, RECORDED).await;
    let (w1, cp2) = (as_kubelet(&real.cluster, "w1").await, as_kubelet(&real.cluster, "cp2").await);
    for name in ["app-66d5f5c67f-pxtmc", "app-66d5f5c67f-other"] {
        real.cluster.add_unmanaged_pod(name, "w1");
        let key = Key::new("pods", "default", name);
        real.cluster
            .objects
            .update(&key, |pod| pod["metadata"]["labels"] = serde_json::json!({"app": "app"}));
    }
    same_answer(&w1, "api/pod").await;
    same_answer(&w1, "api/budgets-by-kubelet").await;
    same_answer(&w1, "api/kubeadm-config-by-kubelet").await;
    same_answer(&w1, "api/cordon-self").await;
    assert!(real.cluster.is_cordoned("w1"));
    same_answer(&w1, "api/uncordon-self").await;
    assert!(!real.cluster.is_cordoned("w1"));
    same_answer(&w1, "api/annotate-self").await;
    same_answer(&cp2, "api/cordon-other-refused").await;
    same_answer(&w1, "api/eviction-no-such-pod").await;
    same_answer(&w1, "api/eviction-policy-v1-on-1.19").await;
    same_answer(&cp2, "api/eviction-refused-other-node").await;
    real.cluster.add_budget("app", 2);
    same_answer(&w1, "api/eviction-refused-by-budget").await;
    real.cluster.add_budget("app", 1);
    same_answer(&w1, "api/eviction-accepted").await;
    same_answer(&w1, "api/eviction-again-while-terminating").await;
}

// Invariant: TEST-1
#[tokio::test]
async fn fake_api_server_answers_the_coordinator_like_the_real_one() {
    let real = recorded_shape().await;
    for manifests in [
        include_str!("../../../deploy/kubernetes/upgradeplans.yaml"),
        include_str!("../../../deploy/kubernetes/rbac.yaml"),
        "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nmetadata: {name: autumn}\nspec: {toVersion: v1.20.2}\n",
    ] {
        real.cluster.apply(manifests).unwrap();
    }
    let config = real.cluster.kubeconfig("system:serviceaccount:kube-system:liftlock-plans").unwrap();
    let account = client(Kubeconfig::from_yaml(&config).unwrap()).await;
    same_answer(&account, "api/upgradeplans-list").await;
    same_answer(&account, "api/upgradeplans-status-of-nothing").await;
    same_answer(&account, "api/upgradeplans-status-conflict").await;
    same_answer(&account, "api/upgradeplans-status-unversioned").await;
    same_answer(&account, "api/upgradeplans-spec-refused").await;
    same_answer(&account, "api/upgradeplans-nodes-refused").await;
}
