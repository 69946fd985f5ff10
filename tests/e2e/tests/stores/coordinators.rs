//! Several real coordinators on a real etcd, with agents on stand-in nodes.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};
use std::{env, fs};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::{self, Output, Process};
use liftlock_fleet::{Fleet, Terms, free_port, proofs};
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::v1::{Policy, RolloutPhase};
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::webhook::Webhook;
use liftlock_testing::assert_has;
use nix::sys::signal::Signal;

use crate::members::Members;
use crate::relay::relay;
use crate::{LIMIT, see};

const TO: &str = "v1.31.2";

/// A standby must lead within this time.
const TAKE_OVER: Duration = Duration::from_secs(15);

/// The machine of a coordinator.
struct Machine {
    address: SocketAddr,
    metrics: SocketAddr,
    config: Utf8PathBuf,
    state: Utf8PathBuf,
}

impl Machine {
    /// Configures a coordinator at `127.0.238.NUMBER`. `more` is added to its configuration.
    fn new(etcd: &Members, number: u8, port: u16, state: Utf8PathBuf, more: &str) -> Self {
        let [address, metrics] =
            [port, free_port().unwrap()].map(|port| ([127, 0, 238, number], port).into());
        let (config, store) = (etcd.path(&format!("{number}.toml")), etcd.url(0));
        let text = format!(
            "listen = '{address}'\nmetrics-listen = '{metrics}'\nstate-dir = '{state}'\nstore = '{store}'\n{more}"
        );
        fs::write(&config, text).unwrap();
        Self { address, metrics, config, state }
    }

    /// Starts the coordinator, and waits until it leads or stands by.
    fn start(&self) -> Process {
        let (binaries, log) = (Binaries::find().unwrap(), self.config.with_extension("log"));
        fs::write(&log, "").unwrap();
        let serve = ["serve", "--config", self.config.as_str()];
        let mut process = Process::start(binaries, &binaries.liftlock, &serve, &[], &log).unwrap();
        see("a coordinator's start", || {
            let log = fs::read_to_string(&log).unwrap();
            assert!(process.runs(), "{log}");
            log.contains("is ready") || log.contains("stands by")
        });
        process
    }

    /// Waits until the coordinator's metrics have all these lines.
    #[track_caller]
    fn reports(&self, lines: &[&str]) {
        see(&format!("{lines:?} at {}", self.address), || {
            let (mut stream, mut text) = (TcpStream::connect(self.metrics).unwrap(), String::new());
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
            stream.read_to_string(&mut text).unwrap();
            lines.iter().all(|line| text.contains(line))
        });
    }

    #[track_caller]
    fn takes_over(&self) {
        let began = Instant::now();
        self.reports(&["liftlock_leader 1"]);
        assert!(began.elapsed() < TAKE_OVER, "the take-over took {:?}", began.elapsed());
    }

    /// Runs a verb that uses the coordinator's files, and checks its exit code.
    async fn run(&self, code: i32, arguments: &[&str]) -> String {
        let arguments = [arguments, &["--config", self.config.as_str()]].concat();
        let output = process::run(&Binaries::find().unwrap().liftlock, &arguments, &[]).await.unwrap();
        assert_eq!(output.code, code, "{arguments:?}: {}", output.stderr);
        output.stderr
    }

    fn ca(&self) -> String {
        fs::read_to_string(self.state.join("ca/ca.pem")).unwrap()
    }
}

async fn stop(mut coordinator: Process) {
    coordinator.signal(Signal::SIGTERM).unwrap();
    assert_eq!(coordinator.ended(LIMIT).await.unwrap(), Some(0));
}

async fn run(fleet: &Fleet, arguments: &[&str]) -> Output {
    fleet.cli(arguments).await.unwrap().success().unwrap()
}

async fn agents_connect(fleet: &Fleet) {
    fleet.operator().await.unwrap().wait_for_facts(&fleet.nodes(), LIMIT).await.unwrap();
}

/// Moves the fleet's installation from sled to etcd. Returns three machines that do not run yet. The
/// last has the fleet's state folder, so the fleet's commands run there.
async fn move_to_etcd(fleet: &mut Fleet, etcd: &Members, more: &str) -> [Machine; 3] {
    let port = fleet.url().parse::<CoordinatorUrl>().unwrap().port();
    let states = [(1, etcd.path("first")), (2, etcd.path("second")), (3, fleet.coordinator_state())];
    let machines = states.map(|(number, state)| Machine::new(etcd, number, port, state, more));
    let (own, backup) = (&machines[2], etcd.path("backup"));
    own.run(0, &["backup", "--output", backup.as_str()]).await;
    assert_has(&own.run(3, &["restore", backup.as_str()]).await, &["is running"]);
    fleet.kill_coordinator().unwrap();
    assert_has(&own.run(1, &["serve"]).await, &["has a database of its own", "liftlock restore"]);
    own.run(0, &["restore", backup.as_str()]).await;
    machines
}

/// Starts an upgrade, and holds it in the middle of `kubeadm upgrade apply`.
pub(crate) async fn upgrade_until_kubeadm(fleet: &Fleet) -> Fault {
    let point = Point::KubeadmBetweenRenames("kube-scheduler".to_owned());
    let fault = Fault::arm(&fleet.cluster.machine("cp1").unwrap().tree, &point, &Action::Pause).unwrap();
    let accepted = ["api-outage", "drain-only-node"].map(str::to_owned).into();
    let policy = Policy { drain_timeout_seconds: 60, accepted, ..Policy::default() };
    fleet.operator().await.unwrap().apply(TO, policy).await.unwrap();
    fault.reached(LIMIT).await.unwrap();
    fault
}

pub(crate) async fn ends_with_one_lease_each(fleet: &Fleet) {
    let mut operator = fleet.operator().await.unwrap();
    let rollout = operator.watch_to_the_end(LIMIT).await.unwrap();
    assert_eq!(rollout.phase(), RolloutPhase::Raised, "{}\n{}", rollout.reason, fleet.end_of_logs());
    proofs::everything_runs(fleet, TO.parse().unwrap()).unwrap();
    let history = operator.history().await.unwrap();
    proofs::one_lease_at_a_time(&history).unwrap();
    assert_eq!(proofs::leases_by_node(&history).values().map(Vec::len).collect::<Vec<_>>(), [1, 1]);
}

/// Logs a user in, and returns the folder of the identity and the id of the token.
async fn log_in(fleet: &Fleet, url: &str) -> (Utf8PathBuf, String) {
    let (identity, file) = (fleet.folder().join("alice"), fleet.folder().join("token"));
    let token = fleet.token(&["--operator", "alice"]).await.unwrap();
    fs::write(&file, &token).unwrap();
    let login = ["login", "--coordinator", url, "--token-file", file.as_str()];
    fleet.cli_as(&identity, &login).await.unwrap().success().unwrap();
    (identity, token.split('.').nth(1).unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn upgrade_ends_although_the_leader_dies_and_its_successor_freezes() {
    let (mut etcd, webhook) = (Members::start(), Webhook::start().unwrap());
    let mut fleet = Fleet::without_agents(&Shape::new(1, 1)).await.unwrap();
    let more = format!(
        "names = ['127.0.238.1', '127.0.238.2', '127.0.238.3']\n[[notify]]\nname = 'hook'\ntype = 'webhook'\nurl = '{}'\n",
        webhook.url
    );
    let machines = move_to_etcd(&mut fleet, &etcd, &more).await;
    let [first, second, _third] = machines.each_ref().map(Machine::start);
    let url = machines.each_ref().map(|machine| format!("https://{}", machine.address)).join(",");
    assert_has(&run(&fleet, &["token", "create", "--nodes", "w9"]).await.stdout, &[&url]);
    fleet.send_agents_to(url.clone());
    for node in fleet.nodes() {
        fleet.start_agent(&node).await.unwrap();
    }
    agents_connect(&fleet).await;
    let (alice, token) = log_in(&fleet, &url).await;
    run(&fleet, &["token", "revoke", &token]).await;
    webhook.answer_with(503);
    let kubeadm = upgrade_until_kubeadm(&fleet).await;
    webhook.notifications(1).await.unwrap();
    let (binaries, identity, log) =
        (Binaries::find().unwrap(), fleet.operator_identity(), etcd.path("watch"));
    let watch = ["status", "--watch", "--identity", identity.as_str()];
    let mut watcher = Process::start(binaries, &binaries.liftlock, &watch, &[], &log).unwrap();
    see("the watcher", || fs::read_to_string(&log).unwrap().contains("cp1"));

    // The worst case: a new leader of etcd starts the time of every lease anew.
    etcd.processes[etcd.leader()] = None;
    first.kill().unwrap();
    machines[1].takes_over();
    machines[1].reports(&["liftlock_notifications_waiting{destination=\"hook\"} 1"]);
    assert_has(&fleet.cli_as(&alice, &["nodes"]).await.unwrap().stderr, &["revoked"]);
    agents_connect(&fleet).await;

    second.signal(Signal::SIGSTOP).unwrap();
    kubeadm.disarm().unwrap();
    machines[2].takes_over();
    agents_connect(&fleet).await;
    second.signal(Signal::SIGCONT).unwrap();
    ends_with_one_lease_each(&fleet).await;
    assert_eq!(watcher.ended(LIMIT).await.unwrap(), Some(0), "{}", fs::read_to_string(&log).unwrap());
    machines[1].reports(&["liftlock_leader 0", "liftlock_coordinators 2"]);
    machines[2].reports(&["liftlock_leader 1", "liftlock_coordinators 2"]);
    assert!(TcpStream::connect(machines[1].address).is_err(), "a standby listens");
    let leads = format!("{} leads; standing by: {}", machines[2].address, machines[1].address);
    assert_has(&fleet.cli(&["doctor"]).await.unwrap().stdout, &[&leads]);
}

/// `tests/released/run` runs this test with the agents and the command line of the last release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn clients_with_one_address_follow_the_leader_through_a_balancer_and_back_to_sled() {
    let released = |name: &str| -> Option<&'static Utf8Path> {
        Some(Box::leak(Utf8Path::new(&env::var("LIFTLOCK_RELEASED_DIR").ok()?).join(name).into_boxed_path()))
    };
    let (etcd, terms) = (Members::start(), Terms { agent: released("liftlock-agent"), ..Terms::default() });
    let mut fleet = Fleet::without_agents_on(&Shape::new(1, 1), terms).await.unwrap();
    let [other, _, own] = move_to_etcd(&mut fleet, &etcd, "names = ['127.0.238.9']").await;
    let balancer = TcpListener::bind(("127.0.238.9", own.address.port())).unwrap();
    let url = format!("https://{}", balancer.local_addr().unwrap());
    relay(balancer, vec![own.address, other.address], |_| false);
    etcd.etcdctl(0, &["put", "/registry/namespaces/kube-system", "{}"]).unwrap();
    let (leader, standby) = (other.start(), own.start());
    fleet.send_agents_to(url.clone());
    for node in fleet.nodes() {
        fleet.start_agent(&node).await.unwrap();
    }
    agents_connect(&fleet).await;
    let (alice, _) = log_in(&fleet, &url).await;
    let kubeadm = upgrade_until_kubeadm(&fleet).await;
    stop(leader).await;
    own.takes_over();
    kubeadm.disarm().unwrap();
    ends_with_one_lease_each(&fleet).await;
    let program = released("liftlock").unwrap_or(&Binaries::find().unwrap().liftlock);
    let doctor =
        process::run(program, &["doctor", "-o", "json", "--identity", alice.as_str()], &[]).await.unwrap();
    assert_has(&doctor.stdout, &["no coordinator stands by", "also stores a Kubernetes cluster"]);

    let backup = etcd.path("later");
    own.run(0, &["backup", "--output", backup.as_str()]).await;
    stop(standby).await;
    let on_sled = ["serve", "--listen=127.0.0.1:0", "--state-dir", own.state.as_str()];
    let refused = process::run(&Binaries::find().unwrap().liftlock, &on_sled, &[]).await.unwrap();
    assert_has(&refused.stderr, &["has its database in etcd"]);
    run(&fleet, &["restore", backup.as_str(), "--replace", "--state-dir", own.state.as_str()]).await;
    fleet.start_coordinator().await.unwrap();
    ends_with_one_lease_each(&fleet).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn coordinators_share_one_ca_through_a_rotation_and_a_restore() {
    let (etcd, port, names) =
        (Members::start(), free_port().unwrap(), "names = ['127.0.238.1', '127.0.238.2']");
    let [a, b] =
        [1, 2].map(|number| Machine::new(&etcd, number, port, etcd.path(&format!("state{number}")), names));
    let (on_a, on_b) = (a.start(), b.start());
    let old = a.ca();
    assert_eq!(b.ca(), old);
    let everything = etcd.etcdctl(0, &["get", "--prefix", ""]).unwrap();
    let key = fs::read_to_string(a.state.join("ca/ca-key.pem")).unwrap();
    assert!(everything.contains("/liftlock/ca\n") && key.lines().all(|line| !everything.contains(line)));

    assert_has(&b.run(3, &["ca", "rotate"]).await, &["only the leader"]);
    a.run(0, &["ca", "rotate"]).await;
    stop(on_a).await;
    b.takes_over();
    let on_a = a.start();
    let backup = etcd.path("backup");
    a.run(0, &["backup", "--output", backup.as_str()]).await;
    b.run(0, &["ca", "finish"]).await;
    stop(on_b).await;
    a.takes_over();
    stop(b.start()).await;
    let new = a.ca();
    assert!(new != old && b.ca() == new);

    let restore = ["restore", backup.as_str(), "--state-dir", b.state.as_str(), "--replace"];
    assert_has(&b.run(3, &restore).await, &[&format!("{} is running", a.address)]);
    stop(on_a).await;
    assert_has(&b.run(3, &restore[..4]).await, &["add --replace"]);
    fs::write(etcd.path("etcd/secret"), "another ".repeat(5)).unwrap();
    assert_has(&a.run(1, &["serve"]).await, &["does not decrypt the CA"]);
    assert_has(&b.run(0, &restore).await, &["before-restore"]);
    let _on_a = a.start();
    a.takes_over();
    assert_eq!(a.ca(), new, "the restore has undone the rotation");
}
