//! Tests the module `liftlock_agent_linux::system`, through which the agent accesses its machine.
//! In-memory nodes bypass that module. So these tests run on stand-in nodes, which have real files
//! and fake programs.

#![expect(clippy::disallowed_methods, reason = "tests use the node's files directly")]
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

mod earlier_packages;
mod protected_paths;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent::facts;
use liftlock_agent_host::lease::{Lease, Permit};
use liftlock_agent_host::{
    ChunkSink, Host, HostError, HostResult, Layout, Limits, Lines, NodeCondition, Shortcuts,
};
use liftlock_agent_linux::packages::PackageSettings;
use liftlock_agent_linux::real_host::{self, RealConfig};
use liftlock_agent_linux::system::{RealClock, RealCommands};
use liftlock_agent_node::resources::Resources;
use liftlock_proto::name::FencingToken;
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::{Cluster, Shape};
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::node::NodeTree;
use sha2::{Digest, Sha256};

const LIMITS: Limits = Limits { time: Duration::from_mins(1), silence: Duration::from_mins(1) };
const WAIT: Duration = Duration::from_secs(30);
const TARGET: KubernetesVersion = KubernetesVersion::new(1, 31, 2);

struct Place {
    _folder: tempfile::TempDir,
    cluster: Cluster,
}

impl Place {
    async fn new(control_planes: usize, workers: usize) -> Self {
        liftlock_proto::crypto::install();
        let folder = tempfile::Builder::new().prefix("liftlock-").tempdir().unwrap();
        let path = Utf8Path::from_path(folder.path()).unwrap().to_owned();
        let program = Utf8PathBuf::from(env!("CARGO_BIN_EXE_standin"));
        let cluster = Cluster::start(&path, &program, &Shape::new(control_planes, workers)).await.unwrap();
        Self { _folder: folder, cluster }
    }

    fn tree(&self, node: &str) -> NodeTree {
        self.cluster.machine(node).unwrap().tree.clone()
    }

    /// The folder on a node in which the test command [`child`] keeps its files.
    fn scratch(&self, node: &str) -> Utf8PathBuf {
        let folder = self.tree(node).at("/tmp");
        fs::create_dir_all(&folder).unwrap();
        folder
    }

    /// Waits until no systemd unit is running on the node.
    async fn until_idle(&self, node: &str) {
        let systemd = self.cluster.machine(node).unwrap().systemd.clone();
        let idle = |_: &Cluster| systemd.running_units().is_empty();
        self.cluster.wait_for("the command's end", WAIT, idle).await.unwrap();
    }

    fn host(&self, node: &str) -> Host {
        let machine = self.cluster.machine(node).unwrap();
        let tree = &machine.tree;
        fs::create_dir_all(tree.agent_state()).unwrap();
        let config = RealConfig {
            api_detour: true,
            node_proof: true,
            shortcuts: Shortcuts {
                end_useless_api_server: true,
                delete_outdated_mirror_pods: true,
                report_running_static_pods: true,
            },
            node: node.parse().unwrap(),
            layout: Layout { root: tree.root(), state_dir: tree.agent_state() },
            // The tests run the stand-in programs, but also real programs that are installed on the
            // test machine.
            path: vec![tree.programs(), "/usr/bin".into(), "/bin".into()],
            runtime_endpoint: Some(format!("unix://{}", tree.runtime_socket())),
            etcd_endpoint: Some(format!("https://{}:2379", machine.facts.address)),
            api_timeout: liftlock_agent_host::API_TIMEOUT,
            packages: PackageSettings::default(),
        };
        real_host::host(&config).unwrap()
    }
}

fn permit() -> Permit {
    Lease::new(FencingToken(7), Duration::MAX).permit(&RealClock).unwrap()
}

/// Collects the lines that a command prints. A test can wait for one of them.
#[derive(Clone, Default)]
struct OutputLines(Arc<Mutex<Vec<String>>>, Arc<tokio::sync::Notify>);

impl Lines for OutputLines {
    fn line(&self, line: &str) {
        self.0.lock().unwrap().push(line.to_owned());
        self.1.notify_one();
    }

    fn origin(&self) -> Option<liftlock_agent_host::outputs::Origin> {
        None
    }
}

impl OutputLines {
    fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    async fn wait_for(&self, line: &str) {
        let heard = async {
            while !self.lines().iter().any(|printed| printed == line) {
                self.1.notified().await;
            }
        };
        tokio::time::timeout(WAIT, heard)
            .await
            .unwrap_or_else(|_| panic!("the line {line:?} is missing: {:?}", self.lines()));
    }
}

fn argv(args: &[&str]) -> Vec<String> {
    args.iter().map(|&arg| arg.to_owned()).collect()
}

/// A command that records its start, waits until the file `go` exists, and then exits with
/// `status`.
fn child(folder: &Utf8Path, status: u8) -> Vec<String> {
    let script = format!(
        "echo start >> {folder}/starts; echo begun; while [ ! -e {folder}/go ]; do sleep 0.01; done; echo done; exit {status}"
    );
    argv(&["sh", "-c", &script])
}

/// Runs a command in the unit `liftlock-7-x`.
async fn run(host: &Host, command: &[String], output: &OutputLines) -> HostResult<()> {
    host.commands.run(&permit(), "liftlock-7-x", &command.to_vec(), &LIMITS.into(), output).await
}

/// Runs a [`child`] command in the background, and waits until the command prints `begun`.
async fn begin(
    host: &Host,
    command: &[String],
    output: &OutputLines,
) -> tokio::task::JoinHandle<HostResult<()>> {
    let (host, command, heard) = (host.clone(), command.to_vec(), output.clone());
    let running = tokio::spawn(async move { run(&host, &command, &heard).await });
    output.wait_for("begun").await;
    running
}

/// Removes the systemd units and logs that earlier agent processes left behind. An agent does the
/// same when it starts.
async fn forget_lost_units(tree: &NodeTree) {
    let layout = Layout { root: tree.root(), state_dir: tree.agent_state() };
    RealCommands::new(&layout, vec![tree.programs()]).forget_lost_units().await.unwrap();
}

fn starts(folder: &Utf8Path) -> usize {
    fs::read_to_string(folder.join("starts")).unwrap_or_default().lines().count()
}

fn runs(cluster: &Cluster, node: &str, container: &str) -> bool {
    cluster.containers(node).iter().any(|running| running.name == container)
}

/// Checks that systemd no longer knows the unit, and that the unit's log was removed.
async fn assert_released(host: &Host, unit: &str) {
    let state = host.commands.unit_state(&format!("{unit}.service")).await.unwrap();
    assert_eq!((state.active.as_str(), state.main_pid), ("inactive", 0));
    let logs = host.files.list(&host.layout.state_dir.join("run")).await.unwrap();
    assert!(logs.is_empty(), "{logs:?}");
}

#[tokio::test]
async fn command_runs_in_a_systemd_unit_with_a_fixed_environment() {
    let place = Place::new(1, 0).await;
    let host = place.host("cp1");
    let output = OutputLines::default();
    let command =
        argv(&["sh", "-c", "echo $LIFTLOCK_ROOT; echo \"$HOME $LC_ALL $DEBIAN_FRONTEND [$KUBECONFIG]\" >&2"]);
    run(&host, &command, &output).await.unwrap();
    assert_eq!(output.lines(), [place.tree("cp1").root().as_str(), "/root C noninteractive []"]);
    assert_released(&host, "liftlock-7-x").await;
}

// Invariant: CRASH-5
#[tokio::test]
async fn restarted_agent_waits_for_a_running_command_and_does_not_start_it_again() {
    let place = Place::new(1, 0).await;
    let (host, folder) = (place.host("cp1"), place.scratch("cp1"));
    let (first, second) = (OutputLines::default(), OutputLines::default());
    let command = child(&folder, 0);
    let waiting = begin(&host, &command, &first).await;
    waiting.abort();
    assert!(waiting.await.unwrap_err().is_cancelled());

    let joined = begin(&host, &command, &second).await;
    fs::write(folder.join("go"), "").unwrap();
    joined.await.unwrap().unwrap();
    assert_eq!(second.lines(), ["begun", "done"], "the log is read from its start");
    assert_eq!(starts(&folder), 1);
    assert_released(&host, "liftlock-7-x").await;
}

// Invariant: CRASH-5
/// A command keeps running after its agent was killed. The node must not count as idle until this
/// command ends.
#[tokio::test]
async fn node_counts_as_idle_only_after_the_commands_of_a_killed_agent_have_ended() {
    let place = Place::new(1, 0).await;
    let (host, folder) = (place.host("cp1"), place.scratch("cp1"));
    let abandoned = begin(&host, &child(&folder, 0), &OutputLines::default()).await;
    abandoned.abort();
    assert!(abandoned.await.unwrap_err().is_cancelled());

    let systemd = &place.cluster.machine("cp1").unwrap().systemd;
    let idle = async {
        host.commands.until_idle(&|_| ()).await.unwrap();
        systemd.running_units()
    };
    // `join!` polls `idle` first. So `idle` is already waiting when the test creates the file `go`,
    // which lets the command finish.
    let (running, ()) = tokio::join!(idle, async { fs::write(folder.join("go"), "").unwrap() });
    assert_eq!(running, [""; 0]);
}

#[tokio::test]
async fn restarted_agent_reads_the_result_of_a_command_that_ended_while_the_agent_was_down() {
    for (status, well) in [(0, true), (3, false)] {
        let place = Place::new(1, 0).await;
        let (host, folder) = (place.host("cp1"), place.scratch("cp1"));
        let (output, command) = (OutputLines::default(), child(&folder, status));
        let waiting = begin(&host, &command, &output).await;
        waiting.abort();
        assert!(waiting.await.is_err());
        fs::write(folder.join("go"), "").unwrap();
        place.until_idle("cp1").await;

        let result = run(&host, &command, &output).await;
        assert_eq!((result.is_ok(), starts(&folder)), (well, 1), "{result:?}");
        assert_released(&host, "liftlock-7-x").await;
        // The next attempt starts the command again.
        let result = run(&host, &command, &output).await;
        assert_eq!((result.is_ok(), starts(&folder)), (well, 2), "{result:?}");
    }
}

#[tokio::test]
async fn restarted_agent_removes_a_log_only_if_its_systemd_unit_is_gone() {
    let place = Place::new(1, 0).await;
    let (host, tree) = (place.host("cp1"), place.tree("cp1"));
    let folder = place.scratch("cp1");
    let running = begin(&host, &child(&folder, 0), &OutputLines::default()).await;
    let logs = tree.agent_state().join("run");
    fs::write(logs.join("liftlock-7-gone.log"), "lost in a power cut").unwrap();
    forget_lost_units(&tree).await;
    assert!(!logs.join("liftlock-7-gone.log").exists());
    assert!(logs.join("liftlock-7-x.log").exists());
    fs::write(folder.join("go"), "").unwrap();
    running.await.unwrap().unwrap();
}

#[tokio::test]
async fn restarted_agent_stops_leftover_downloads() {
    let place = Place::new(1, 0).await;
    let (host, tree) = (place.host("cp1"), place.tree("cp1"));
    let folder = place.scratch("cp1");
    for ended in [false, true] {
        let (output, command) = (OutputLines::default(), child(&folder, 0));
        let download = {
            let (host, output) = (host.clone(), output.clone());
            tokio::spawn(async move {
                host.commands.run_undisturbing("liftlock-download-1.2", &command, LIMITS, &output).await
            })
        };
        output.wait_for("begun").await;
        download.abort();
        assert!(download.await.is_err());
        if ended {
            fs::write(folder.join("go"), "").unwrap();
            place.until_idle("cp1").await;
        }
        let systemd = &place.cluster.machine("cp1").unwrap().systemd;
        assert_eq!(systemd.loaded_units().len(), 1);
        forget_lost_units(&tree).await;
        assert_eq!(systemd.loaded_units(), [""; 0]);
        assert_eq!(fs::read_dir(tree.agent_state().join("run")).unwrap().count(), 0);
    }
}

// Invariant: LEASE-4
#[tokio::test]
async fn command_does_not_start_after_the_lease_was_lost() {
    let place = Place::new(1, 0).await;
    let (host, folder) = (place.host("cp1"), place.tree("cp1").root());
    let lease = Lease::new(FencingToken(7), Duration::MAX);
    let permit = lease.permit(&RealClock).unwrap();
    lease.lose("lease 8 was granted");
    let command = child(&folder, 0);
    let error = host
        .commands
        .run(&permit, "liftlock-7-x", &command, &LIMITS.into(), &OutputLines::default())
        .await
        .unwrap_err();
    assert!(matches!(error, HostError::LeaseLost(_)), "{error}");
    assert_eq!(starts(&folder), 0);
    assert_released(&host, "liftlock-7-x").await;
}

/// The error contains the command, its exit status and the last lines of its output.
#[tokio::test]
async fn error_of_a_failed_command_includes_its_exit_status_and_output() {
    let place = Place::new(1, 0).await;
    let host = place.host("cp1");
    for (script, expected) in
        [("echo why >&2; exit 7", "exit status 7"), ("echo why; kill -9 $$", "signal 9 (SIGKILL)")]
    {
        let command = argv(&["sh", "-c", script]);
        match run(&host, &command, &OutputLines::default()).await.unwrap_err() {
            HostError::Command { argv, status, output }
            | HostError::CommandKilled { argv, signal: status, output } => {
                assert_eq!((argv, status.as_str(), output.as_str()), (command, expected, "why"));
            }
            other => panic!("{other}"),
        }
        assert_released(&host, "liftlock-7-x").await;
    }
    let missing = argv(&["no-such-program"]);
    let error = run(&host, &missing, &OutputLines::default()).await.unwrap_err();
    assert!(error.to_string().contains("there is no program"), "{error}");
    assert_released(&host, "liftlock-7-x").await;
}

/// A command has two time limits: one for its total run time, and one for how long it may print
/// nothing.
#[tokio::test]
async fn command_is_stopped_when_it_exceeds_a_time_limit() {
    let place = Place::new(1, 0).await;
    let host = place.host("cp1");
    let short = Duration::from_millis(400);
    let cases = [
        (Limits { silence: short, ..LIMITS }, "echo begun; exec sleep 600", "printed nothing for too long"),
        (
            Limits { time: short, ..LIMITS },
            "while true; do echo begun; sleep 0.05; done",
            "ran longer than its limit",
        ),
    ];
    for (limits, script, expected) in cases {
        let command = argv(&["sh", "-c", script]);
        match host
            .commands
            .run(&permit(), "liftlock-7-x", &command, &limits.into(), &OutputLines::default())
            .await
            .unwrap_err()
        {
            HostError::CommandLimit { what, limit, output, .. } => {
                assert_eq!((what, limit), (expected, short));
                assert!(output.ends_with("begun"), "{output}");
            }
            other => panic!("{other}"),
        }
        assert_released(&host, "liftlock-7-x").await;
    }
}

#[tokio::test]
async fn command_is_refused_if_its_systemd_unit_already_runs_another_command() {
    let place = Place::new(1, 0).await;
    let (host, folder) = (place.host("cp1"), place.scratch("cp1"));
    let output = OutputLines::default();
    let other = begin(&host, &child(&folder, 0), &output).await;
    let error = run(&host, &argv(&["echo", "mine"]), &output).await.unwrap_err();
    assert!(error.to_string().contains("it already runs another command"), "{error}");
    fs::write(folder.join("go"), "").unwrap();
    other.await.unwrap().unwrap();
}

// Invariant: PKG-10
#[tokio::test]
async fn package_hold_is_restored_after_an_installation() {
    let place = Place::new(1, 0).await;
    let packages = place.host("cp1").packages;
    let output = OutputLines::default();
    let held = packages.held().await.unwrap();
    assert_eq!(held, ["kubeadm", "kubectl", "kubelet"]);
    packages.refresh(&output).await.unwrap();
    assert!(packages.offered().await.unwrap().contains(&TARGET));
    packages.download(TARGET, &output).await.unwrap();
    packages.install(&permit(), &["kubeadm"], TARGET, &held, &output).await.unwrap();
    assert_eq!(packages.held().await.unwrap(), held);
    assert_eq!(packages.binary_version("kubeadm").await.unwrap(), TARGET);
    assert_eq!(packages.installed().await.unwrap()["kubeadm"], "1.31.2-1.1");

    let back = [("kubeadm".to_owned(), "1.30.4-1.1".to_owned())];
    packages.reinstall(&permit(), &back, &held, &output).await.unwrap();
    assert_eq!(packages.binary_version("kubeadm").await.unwrap(), KubernetesVersion::new(1, 30, 4));
    assert_eq!(packages.held().await.unwrap(), held);
}

#[tokio::test]
async fn installation_does_not_put_a_package_on_hold_unless_asked() {
    let place = Place::new(1, 0).await;
    let packages = place.host("cp1").packages;
    packages.refresh(&OutputLines::default()).await.unwrap();
    packages.install(&permit(), &["kubeadm"], TARGET, &[], &OutputLines::default()).await.unwrap();
    assert_eq!(
        packages.held().await.unwrap(),
        ["kubectl", "kubelet"],
        "apt removed the hold, and the test did not ask to restore it"
    );
}

// Invariant: PKG-10
#[tokio::test]
async fn package_hold_is_restored_after_an_interrupted_installation() {
    let place = Place::new(1, 0).await;
    let (packages, tree) = (place.host("cp1").packages, place.tree("cp1"));
    let output = OutputLines::default();
    let held = packages.held().await.unwrap();
    packages.refresh(&output).await.unwrap();
    // Hide apt-mark, so that the package is installed but not put on hold again. This simulates an
    // agent that died between these two actions.
    let (program, hidden) = (tree.programs().join("apt-mark"), tree.programs().join("apt-mark.hidden"));
    fs::rename(&program, &hidden).unwrap();
    assert!(packages.install(&permit(), &["kubeadm"], TARGET, &held, &output).await.is_err());
    fs::rename(&hidden, &program).unwrap();

    assert_eq!(packages.binary_version("kubeadm").await.unwrap(), TARGET);
    assert!(
        !packages.installed().await.unwrap().contains_key("kubeadm"),
        "a package without its hold counts as incomplete"
    );
    assert_eq!(packages.held().await.unwrap(), held, "a hold that is still to be restored counts as a hold");
    packages.repair(&permit(), &output).await.unwrap();
    assert_eq!(packages.installed().await.unwrap()["kubeadm"], "1.31.2-1.1");
    assert_eq!(packages.held().await.unwrap(), held);
}

#[tokio::test]
async fn interrupted_dpkg_run_is_finished_before_the_next_installation() {
    let place = Place::new(1, 0).await;
    let (packages, tree) = (place.host("cp1").packages, place.tree("cp1"));
    let (output, held) = (OutputLines::default(), packages.held().await.unwrap());
    packages.refresh(&output).await.unwrap();
    let fault = Fault::arm(&tree, &Point::AptUnpacked("kubeadm".to_owned()), &Action::Die).unwrap();
    let error = packages.install(&permit(), &["kubeadm"], TARGET, &held, &output).await.unwrap_err();
    assert!(error.to_string().contains("signal 9 (SIGKILL)"), "{error}");
    assert!(fault.was_reached());
    fault.disarm().unwrap();
    assert!(!packages.installed().await.unwrap().contains_key("kubeadm"));
    packages.repair(&permit(), &output).await.unwrap();
    packages.install(&permit(), &["kubeadm"], TARGET, &held, &output).await.unwrap();
    assert_eq!(packages.installed().await.unwrap()["kubeadm"], "1.31.2-1.1");
    assert_eq!(packages.held().await.unwrap(), held);
    let before = output.lines().len();
    packages.repair(&permit(), &output).await.unwrap();
    assert_eq!(output.lines().len(), before, "without anything to repair, no command runs");
}

#[tokio::test]
async fn list_of_images_comes_from_the_downloaded_kubeadm() {
    let place = Place::new(1, 1).await;
    // A worker reads kubeadm-config with its kubelet's credentials.
    for node in ["cp1", "w1"] {
        let host = place.host(node);
        host.packages.refresh(&OutputLines::default()).await.unwrap();
        host.packages.download(TARGET, &OutputLines::default()).await.unwrap();
        let images = host.packages.images_of(TARGET).await.unwrap();
        assert!(images.iter().any(|image| image.ends_with("/kube-apiserver:v1.31.2")), "{images:?}");
        let left = host.files.list(&host.layout.state_dir).await.unwrap();
        let kept = ["earlier-kubeadm", "earlier-kubectl", "earlier-kubelet", "run"];
        assert_eq!(left, kept, "the scratch folders are removed");
    }
}

#[tokio::test]
async fn kubeadm_is_not_run_if_its_package_has_a_wrong_checksum() {
    let place = Place::new(1, 0).await;
    let (host, tree) = (place.host("cp1"), place.tree("cp1"));
    host.packages.refresh(&OutputLines::default()).await.unwrap();
    host.packages.download(TARGET, &OutputLines::default()).await.unwrap();
    let apt_get = tree.programs().join("apt-get");
    fs::remove_file(&apt_get).unwrap();
    let package = tree.at("/tmp/kubeadm.deb");
    fs::create_dir_all(tree.at("/tmp")).unwrap();
    fs::write(&package, "Package: kubeadm\nVersion: 1.31.2-1.1\nand something else\n").unwrap();
    let sum = "0".repeat(64);
    fs::write(&apt_get, format!("#!/bin/sh\necho \"'file:{package}' kubeadm.deb 9 SHA256:{sum}\"\n"))
        .unwrap();
    fs::set_permissions(&apt_get, fs::Permissions::from_mode(0o755)).unwrap();
    let error = host.packages.images_of(TARGET).await.unwrap_err().to_string();
    assert!(error.contains("but the repository lists") && error.contains(package.as_str()), "{error}");
}

#[tokio::test]
async fn etcd_member_list_shows_which_members_are_running() {
    let place = Place::new(3, 0).await;
    let etcd = place.host("cp2").etcd;
    let members = etcd.members().await.unwrap();
    let seen: Vec<(&str, bool, bool)> =
        members.iter().map(|member| (member.name.as_str(), member.local, member.status.is_ok())).collect();
    assert_eq!(seen, [("cp1", false, true), ("cp2", true, true), ("cp3", false, true)]);
    assert!(members.iter().all(|member| member.status.as_ref().is_ok_and(|status| status.leader != 0)));
    assert_eq!(etcd.alarms().await.unwrap(), Vec::<String>::new());

    place.cluster.etcd.raise_nospace("cp3");
    assert_eq!(etcd.alarms().await.unwrap(), ["NOSPACE on cp3"]);
    place.cluster.set_broken("cp3", "etcd", true);
    place
        .cluster
        .wait_for("cp3's etcd to be down", WAIT, |cluster| !runs(cluster, "cp3", "etcd"))
        .await
        .unwrap();
    let members = etcd.members().await.unwrap();
    let down = members.iter().find(|member| member.name == "cp3").unwrap();
    assert!(down.status.is_err(), "{down:?}");
}

/// Collects the chunks of a snapshot of etcd.
#[derive(Default)]
struct Snapshot(Vec<u8>);

#[async_trait::async_trait]
impl ChunkSink for Snapshot {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

#[tokio::test]
async fn etcd_snapshot_is_complete_and_ends_with_its_checksum() {
    let place = Place::new(1, 0).await;
    let mut snapshot = Snapshot::default();
    place.host("cp1").etcd.snapshot(&mut snapshot).await.unwrap();
    let (content, sum) = snapshot.0.split_last_chunk::<32>().unwrap();
    assert!(!content.is_empty());
    assert_eq!(Sha256::digest(content).as_slice(), sum);
}

#[tokio::test]
async fn agent_does_not_read_a_local_member_that_the_api_server_does_not_use() {
    let place = Place::new(1, 0).await;
    let manifest = place.tree("cp1").manifest("kube-apiserver");
    let text = fs::read_to_string(&manifest).unwrap();
    let external = text
        .lines()
        .map(|line| {
            if line.contains("--etcd-servers=") {
                "    - --etcd-servers=https://192.0.2.1:2379"
            } else {
                line
            }
        })
        .collect::<Vec<_>>()
        .join("\n");
    // Keep the kubelet from starting an API server with the edited manifest. The edit is meant only
    // for the agent to read.
    let host = place.host("cp1");
    place.cluster.set_broken("cp1", "kube-apiserver", true);
    fs::write(&manifest, external).unwrap();
    let error = host.etcd.members().await.unwrap_err().to_string();
    assert!(error.contains("external etcd") && error.contains("192.0.2.1"), "{error}");
}

#[tokio::test]
async fn etcd_client_reports_which_key_file_is_missing() {
    let place = Place::new(1, 0).await;
    fs::remove_file(place.tree("cp1").at("/etc/kubernetes/pki/etcd/healthcheck-client.key")).unwrap();
    let error = place.host("cp1").etcd.members().await.unwrap_err().to_string();
    assert!(error.contains("healthcheck-client.key"), "{error}");
}

#[tokio::test]
async fn worker_uses_the_kubelet_credentials_to_read_and_cordon_its_node() {
    let place = Place::new(1, 1).await;
    let (kube, other) = (place.host("w1").kube, place.host("cp1").kube);
    let nodes: Vec<String> = kube.nodes().await.unwrap().into_iter().map(|node| node.name).collect();
    assert_eq!(nodes, ["cp1", "w1"]);
    kube.cordon(&permit(), &"p-0123456789ab".parse().unwrap()).await.unwrap();
    let node = kube.node().await.unwrap();
    assert!(node.unschedulable && !node.control_plane);
    assert_eq!(node.cordoned_by.as_deref(), Some("p-0123456789ab"));
    kube.uncordon(&permit()).await.unwrap();
    let node = kube.node().await.unwrap();
    assert_eq!((node.unschedulable, node.cordoned_by), (false, None));
    assert_eq!(kube.kubeadm_config_version().await.unwrap(), KubernetesVersion::new(1, 30, 4));
    assert!(other.config_map_names().await.unwrap().contains(&"kubeadm-config".to_owned()));
    assert!(kube.config_map_names().await.is_err(), "a kubelet may not list ConfigMaps");
}

#[tokio::test]
async fn agent_waits_during_an_api_outage_and_continues_afterwards() {
    let place = Place::new(1, 1).await;
    let (control_plane, worker) = (place.host("cp1").kube, place.host("w1").kube);
    let version = KubernetesVersion::new(1, 30, 4);
    control_plane.wait_for_own_api_server(version, WAIT).await.unwrap();
    let error = control_plane.wait_for_own_api_server(TARGET, Duration::from_millis(300)).await.unwrap_err();
    assert!(
        error.to_string().contains("Last state: the API server runs v1.30.4, and /readyz answers ok"),
        "{error}"
    );

    place.cluster.set_api_gone(true);
    place
        .cluster
        .wait_for("the API server to stop", WAIT, |cluster| !runs(cluster, "cp1", "kube-apiserver"))
        .await
        .unwrap();
    let waiting = tokio::spawn(async move {
        let condition = NodeCondition { kubelet_version: Some(version) };
        let node = worker.wait_for_node(condition, WAIT).await;
        (node, control_plane.wait_for_own_api_server(version, WAIT).await)
    });
    place.cluster.set_api_gone(false);
    let (node, api_server) = waiting.await.unwrap();
    assert!(node.unwrap().ready);
    api_server.unwrap();
}

#[tokio::test]
async fn agent_lists_containers_and_pulls_missing_images() {
    let place = Place::new(1, 0).await;
    let runtime = place.host("cp1").runtime;
    let running = runtime.running().await.unwrap();
    let api_server = running.iter().find(|container| container.name == "kube-apiserver").unwrap();
    assert_eq!(
        (api_server.pod.as_str(), api_server.namespace.as_str()),
        ("kube-apiserver-cp1", "kube-system")
    );
    assert!(
        api_server.images.iter().any(|image| image.ends_with("/kube-apiserver:v1.30.4")),
        "{api_server:?}"
    );
    let image = "registry.example/new:1";
    assert!(!runtime.has_image(image).await.unwrap());
    runtime.pull(image).await.unwrap();
    assert!(runtime.has_image(image).await.unwrap());
}

#[tokio::test]
async fn facts_include_an_error_if_something_cannot_be_read() {
    let place = Place::new(1, 1).await;
    place.host("cp1").packages.refresh(&OutputLines::default()).await.unwrap();
    let report = facts::as_json(&facts::gather(&place.host("cp1"), &Resources::default()).await);
    assert_eq!(report["errors"], serde_json::json!([]));
    assert_eq!(report["control_plane_version"], "v1.30.4");
    assert_eq!(report["cluster"]["kubeadm_config_version"], "v1.30.4");
    assert_eq!(report["cluster"]["etcd_healthy_members"], 1);
    assert_eq!(report["cluster"]["nodes"][1]["name"], "w1");
    let worker = facts::as_json(&facts::gather(&place.host("w1"), &Resources::default()).await);
    assert_eq!((&worker["cluster"], &worker["errors"]), (&serde_json::Value::Null, &serde_json::json!([])));

    fs::remove_file(place.tree("w1").programs().join("kubelet")).unwrap();
    let worker = facts::as_json(&facts::gather(&place.host("w1"), &Resources::default()).await);
    assert_eq!(worker["kubelet_version"], "");
    assert!(worker["errors"][0].as_str().unwrap().contains("kubelet"), "{worker}");
}

#[tokio::test]
async fn copy_of_admin_conf_does_not_make_a_worker_count_as_a_control_plane() {
    let place = Place::new(1, 1).await;
    let (cp1, w1) = (place.tree("cp1"), place.tree("w1"));
    for (copied, control_plane) in [("admin.conf", false), ("controller-manager.conf", true)] {
        let path = format!("/etc/kubernetes/{copied}");
        fs::copy(cp1.at(&path), w1.at(&path)).unwrap();
        assert_eq!(
            facts::gather(&place.host("w1"), &Resources::default()).await.control_plane,
            control_plane,
            "{copied}"
        );
    }
}
