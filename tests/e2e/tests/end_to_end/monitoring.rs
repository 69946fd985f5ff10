//! Metrics, alert rules and notifications.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::{env, fs};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::Process;
use liftlock_fleet::{Fleet, METRICS_PORT, Terms};
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::Shape;
use liftlock_standin::webhook::Webhook;

use crate::{
    LIMIT, Printed, TO, apply, ends, fails_at_the_drain_of, policy, raised, restart_coordinator, run, see,
    small_fleet, until_connected,
};

/// A loopback address with a free port.
fn free_address() -> String {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().to_string()
}

/// The answer to a GET request; empty if no server answers.
fn get(address: &str, path: &str) -> String {
    let mut answer = String::new();
    if let Ok(mut stream) = TcpStream::connect(address) {
        let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut answer));
    }
    answer
}

fn top(path: &str) -> Utf8PathBuf {
    Utf8Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().join(path)
}

/// Returns the metric names that appear in `text`.
fn named(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("liftlock_")).map(str::to_owned).collect()
}

/// Upgrades a cluster and kills the agent of w2. Then returns the metrics of the coordinator and
/// the metrics of the agent of cp1.
async fn all_metrics(webhook: &Webhook) -> [String; 2] {
    let terms = Terms { metrics: true, ..Terms::default() };
    let mut fleet = Fleet::start_on(&Shape::new(1, 2), terms).await.unwrap();
    let coordinator = free_address();
    let notify = format!("[[notify]]\nname = \"hook\"\ntype = \"webhook\"\nurl = \"{}\"\n", webhook.url);
    let config = format!("metrics-listen = \"{coordinator}\"\n{notify}");
    fleet.reconfigure_coordinator(&config).await.unwrap();
    apply(&fleet, policy()).await;
    raised(&fleet, TO).await;
    fleet.kill_agent("w2").unwrap();
    let disconnected = "liftlock_agent_disconnected_seconds{node=\"w2\"}";
    see("the disconnection of w2", || get(&coordinator, "/metrics").contains(disconnected)).await;
    let address = fleet.cluster.machine("cp1").unwrap().facts.address;
    [get(&coordinator, "/metrics"), get(&format!("{address}:{METRICS_PORT}"), "/metrics")]
}

/// `docs/guides/monitoring.md` must list every metric that exists, and no others. The dashboard and
/// the alert rules may use only these metrics.
#[tokio::test]
async fn every_metric_is_documented() {
    let [coordinator, agent] = all_metrics(&Webhook::start().unwrap()).await;
    coordinator.must_contain(&[
        "liftlock_rollout_phase{phase=\"raised\"} 1.0\n",
        "liftlock_rollout_phase{phase=\"halted\"} 0.0\n",
        "liftlock_rollout_nodes{state=\"raised\"} 3.0\n",
        "liftlock_agents{state=\"connected\"} 2.0\n",
        "liftlock_lease_duration_seconds_count{role=\"worker\"} 2\n",
        "liftlock_step_duration_seconds_count{step=\"drain\"} ",
        "liftlock_rollout_stuck{reason=\"drain-blocked\"} 0.0\n",
        "liftlock_store_writable 1.0\n",
    ]);
    agent.must_contain(&["liftlock_agent_connected 1.0\n", "# EOF\n"]);
    let samples = format!("{coordinator}{agent}");
    let existing = named(&samples);
    for file in ["deploy/prometheus/liftlock.rules.yaml", "deploy/prometheus/liftlock.dashboard.json"] {
        let used = named(&fs::read_to_string(top(file)).unwrap());
        assert!(used.len() > 5 && used.is_subset(&existing), "{file}: {:?}", used.difference(&existing));
    }
    let documented = named(&fs::read_to_string(top("docs/guides/monitoring.md")).unwrap());
    let parts = ["_bucket", "_sum", "_count"];
    let mut whole = existing;
    // Ignore names that are not separate metrics: the parts of histograms, and `liftlock_build`.
    // `liftlock_build` appears only in the line `# TYPE liftlock_build info`, which describes the
    // metric `liftlock_build_info`.
    whole.retain(|name| !parts.iter().any(|part| name.ends_with(part)) && !name.ends_with("_build"));
    assert_eq!(documented, whole);
}

/// Searches `PATH` for a program, and returns the program's path if it is installed.
fn installed(program: &str) -> Option<Utf8PathBuf> {
    let folders = env::var_os("PATH")?;
    let mut paths = env::split_paths(&folders).map(|folder| folder.join(program));
    paths.find(|path| path.exists())?.try_into().ok()
}

#[tokio::test]
async fn prometheus_fires_an_alert_when_a_rollout_halts() {
    let Some(program) = installed("prometheus") else {
        return liftlock_testing::skip_without("prometheus");
    };
    let mut fleet = small_fleet().await;
    let (coordinator, own) = (free_address(), free_address());
    fleet.reconfigure_coordinator(&format!("metrics-listen = \"{coordinator}\"\n")).await.unwrap();
    let folder = fleet.folder().join("prometheus");
    fs::create_dir(&folder).unwrap();
    let rules = top("deploy/prometheus/liftlock.rules.yaml");
    let config = format!(
        "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [\"{rules}\"]\nscrape_configs:\n\
         - job_name: liftlock\n  static_configs: [{{targets: [\"{coordinator}\"]}}]\n"
    );
    fs::write(folder.join("prometheus.yml"), config).unwrap();
    let arguments = [
        format!("--config.file={folder}/prometheus.yml"),
        format!("--storage.tsdb.path={folder}/data"),
        format!("--web.listen-address={own}"),
    ];
    let log = folder.join("log");
    let _prometheus = Process::start(Binaries::find().unwrap(), &program, &arguments, &[], &log).unwrap();
    fails_at_the_drain_of(&fleet, "w1").await;
    see("the alert LiftlockHalted", || {
        let alerts = get(&own, "/api/v1/alerts");
        alerts.contains("LiftlockHalted") && alerts.contains(&coordinator)
    })
    .await;
}

#[tokio::test]
async fn webhook_gets_each_event_once_even_if_the_coordinator_crashes() {
    let mut fleet = small_fleet().await;
    run(&fleet, &["notify"])
        .await
        .must_contain(&["No destination for notifications is configured", "[[notify]]"]);
    let webhook = Webhook::start().unwrap();
    let config = format!("[[notify]]\nname = \"hook\"\ntype = \"webhook\"\nurl = \"{}\"\n", webhook.url);
    fleet.reconfigure_coordinator(&config).await.unwrap();
    run(&fleet, &["notify"]).await.must_contain(&["nothing sent yet"]);
    webhook.answer_with(503);
    let refused = fleet.cli(&["notify", "--test"]).await.unwrap();
    assert_eq!(refused.code, 1, "{refused:?}");
    refused.stdout.must_contain(&["hook", "webhook", "failed: ", "answered 503"]);
    assert!(!refused.stdout.contains("T0"), "{}", refused.stdout);
    run(&fleet, &["notify"]).await.must_contain(&["answered 503"]);
    webhook.answer_with(200);
    run(&fleet, &["notify", "--test"]).await.must_contain(&["accepted the test message"]);

    fails_at_the_drain_of(&fleet, "w1").await;
    let events = async |count| {
        let received = tokio::time::timeout(LIMIT, webhook.notifications(count)).await.unwrap().unwrap();
        received.iter().map(|body| body["event"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(events(4).await, ["test", "test", "start", "halt"]);
    restart_coordinator(&mut fleet).await;
    until_connected(&fleet, "w1", true).await;
    run(&fleet, &["abort"]).await;
    ends(&fleet, RolloutPhase::Aborted).await;
    assert_eq!(events(5).await, ["test", "test", "start", "halt", "end"]);
}
