//! Tests of the running coordinator that need access to its internals.

use liftlock_identity::clock::Clock;
use liftlock_keeper::SessionId;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Policy;
use liftlock_proto::step::STEP_LIST_VERSION;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_testing::assert_fails;
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::Status;

use super::*;
use crate::rpc::agents;
use crate::testing;

mod services;

use services::Served;

fn options(state_dir: &Path) -> ServeOptions {
    // Use an empty configuration file, so that the test does not read this machine's real one.
    let config = state_dir.join("coordinator.toml");
    files::write(&config, "").unwrap();
    ServeOptions {
        config: Some(config),
        listen: Some("127.0.0.1:0".parse().unwrap()),
        state_dir: Some(state_dir.to_owned()),
        ..ServeOptions::default()
    }
}

impl Coordinator {
    /// Begins a single term on sled.
    async fn open(options: ServeOptions) -> Result<Self, ServeError> {
        let settings = Settings::of(options)?;
        let database = Database::sled(&settings.state_dir)?;
        Self::with(settings, database).await
    }
}

async fn open(state_dir: &Path) -> Coordinator {
    Coordinator::open(options(state_dir)).await.unwrap()
}

/// A clock whose `steady_ms` always panics. The coordinator triggers this panic within a few
/// seconds, because its regular check of the cluster calls `steady_ms`.
struct Broken;

impl Clock for Broken {
    fn unix_ms(&self) -> u64 {
        0
    }

    fn steady_ms(&self) -> u64 {
        panic!("this clock has stopped")
    }
}

// Invariant: CRASH-7
#[tokio::test(start_paused = true)]
async fn panic_in_a_background_task_ends_the_coordinator_with_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = open(folder.path()).await;
    let served =
        Coordinator { keeper: testing::keeper(folder.path(), Broken), ..coordinator }.serve(pending());
    let ended = tokio::time::timeout(Duration::from_hours(1), served).await;
    let ended = ended.expect("the coordinator continued without one of its parts");
    assert_fails(ended, &["this clock has stopped", "the rollout will continue"]);
}

// Invariant: CRASH-7
#[tokio::test]
async fn coordinator_starts_even_if_the_web_port_is_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let page = format!("page-listen = \"{}\"\n", taken.local_addr().unwrap());
    let given = options(folder.path());
    files::write(given.config.as_deref().unwrap(), &page).unwrap();
    let served = Served::serve(Coordinator::open(given).await.unwrap(), folder);
    served.stop.send(()).unwrap();
    served.ended.await.unwrap().unwrap();
}

const NODES: usize = 5000;
const CONTROL_PLANES: usize = 3;

/// The default maximum size of a gRPC message in bytes.
const USUAL: usize = 4 * 1024 * 1024;

/// Returns a node name that is as long as a typical name at a cloud provider.
fn name(number: usize) -> NodeName {
    let role = if number < CONTROL_PLANES { "cp" } else { "worker" };
    format!("{role}-{number:04}.eu-central-1.compute.internal").parse().unwrap()
}

fn facts(number: usize, cluster: &v1::ClusterFacts) -> v1::NodeFacts {
    let facts = liftlock_testing::facts::facts(name(number).as_str(), "v1.30.4");
    v1::NodeFacts {
        offered_versions: (0..30).map(|number| format!("v1.{}.{}", 31 + number / 10, number % 10)).collect(),
        agent_version: "0.1.0".to_owned(),
        boot_id: "5f4d3c2b-0000-4000-8000-000000000001".to_owned(),
        machine: "0".repeat(64),
        cluster: facts.control_plane.then(|| cluster.clone()),
        ..facts
    }
}

fn cluster() -> v1::ClusterFacts {
    let node = |number| v1::ClusterNode {
        name: name(number).into(),
        kubelet_version: "v1.30.4".to_owned(),
        control_plane: number < CONTROL_PLANES,
        ready: true,
        container_runtime: "containerd://1.7.13".to_owned(),
        zone: format!("eu-central-1{}", ["a", "b", "c"][number % 3]),
        labels_left_out: true,
        ..v1::ClusterNode::default()
    };
    v1::ClusterFacts {
        kubeadm_config_version: "v1.30.4".to_owned(),
        nodes: (0..NODES).map(node).collect(),
        ..liftlock_testing::facts::sound_cluster()
    }
}

/// Simulates the agents of all nodes. Each agent sends one answer to each request for facts. The
/// control planes' agents refuse all other questions, for example about workloads.
fn speak(
    keeper: &Keeper,
    agents: &[(NodeName, SessionId)],
    mut heard: mpsc::Receiver<Result<Box<ToAgent>, Status>>,
) {
    let cluster = cluster();
    let mut answers = 0;
    while let Some(Ok(message)) = heard.blocking_recv() {
        match *message {
            ToAgent::FactsRequest(asked) if asked.number > answers => {
                answers = asked.number;
                for (number, (node, session)) in agents.iter().enumerate() {
                    let facts = v1::NodeFacts { answers, ..facts(number, &cluster) };
                    keeper.handle_message(node, *session, FromAgent::Facts(Box::new(facts))).unwrap();
                }
            }
            ToAgent::Question(v1::Question { id, .. }) => {
                for (node, session) in &agents[..CONTROL_PLANES] {
                    let outcome = Some(Outcome::Refusal("not here".to_owned()));
                    keeper
                        .handle_message(
                            node,
                            *session,
                            FromAgent::Answer(v1::Answer { id, outcome, ..v1::Answer::default() }),
                        )
                        .unwrap();
                }
            }
            _ => {}
        }
    }
}

// Invariant: SIZE-3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_for_5000_nodes_can_be_made_and_applied() {
    let folder = tempfile::tempdir().unwrap();
    let coordinator = open(folder.path()).await;
    let keeper = Arc::clone(&coordinator.keeper);
    let (outbox, mut heard) = mpsc::channel(10 * NODES);
    let connect = |number| {
        let (node, outbox) = (name(number), outbox.clone());
        let hello = v1::Hello { step_list_version: STEP_LIST_VERSION, ..v1::Hello::default() };
        (node.clone(), keeper.open_session(&node, None, hello, outbox).unwrap())
    };
    let agents: Vec<(NodeName, SessionId)> = (0..NODES).map(connect).collect();
    while heard.try_recv().is_ok() {}
    let speaker = tokio::task::spawn_blocking({
        let keeper = Arc::clone(&keeper);
        move || speak(&keeper, &agents, heard)
    });
    let served = Served::serve(coordinator, folder);
    let mut client = served.operator(&served.local()).await;
    let ignored = [
        "CoreDNSMigration",
        "CoreDNSUnsupportedPlugins",
        "ImagePull",
        "SystemVerification",
        "Swap",
        "Mem",
        "NumCPU",
        "Hostname",
        "Port-10250",
        "FileExisting-conntrack",
    ];
    let ignore_preflight_errors = ignored.map(str::to_owned).into();
    let policy = Some(Policy { ignore_preflight_errors, ..Policy::default() }.into());
    let wanted = v1::MakePlanRequest { to_version: "v1.33.9".to_owned(), policy, ..Default::default() };
    let made = client.make_plan(wanted).await.unwrap().into_inner();
    assert_eq!(made.refusals, []);
    let is_large = |bytes| assert!(bytes > USUAL, "{bytes} bytes are too few to test the limit");
    is_large(made.encoded_len());
    let nodes = client.list_nodes(v1::ListNodesRequest::default()).await.unwrap().into_inner();
    let with_facts = nodes.nodes.iter().filter(|node| node.facts.is_some() && node.cluster_node.is_some());
    assert_eq!(with_facts.count(), NODES);
    is_large(nodes.encoded_len());
    let apply = v1::ApplyRequest { plan: made.plan, onward: made.onward, ..v1::ApplyRequest::default() };
    let applied = client.apply(apply).await.unwrap().into_inner();
    assert_eq!(applied.nodes.len(), NODES);
    let fetched = client.get(v1::GetRequest::default()).await.unwrap().into_inner();
    assert_eq!(fetched.nodes.len(), NODES);

    served.stop.send(()).unwrap();
    served.ended.await.unwrap().unwrap();
    drop(outbox);
    speaker.await.unwrap();
}
