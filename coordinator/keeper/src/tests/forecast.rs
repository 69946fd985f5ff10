//! To make a forecast, the coordinator requests data from agents. These tests check which agents it
//! asks.

use liftlock_core::plan::forecast::Workloads;

use super::*;

fn description() -> v1::WorkloadDescription {
    let room = |name: &str| v1::NodeRoom { name: name.to_owned(), schedulable: true, ..Default::default() };
    let owned = v1::PodGroup {
        nodes: vec![1, 1, 7],
        namespace: "shop".to_owned(),
        workload: "Deployment cart".to_owned(),
        ..Default::default()
    };
    let lone = v1::PodGroup {
        nodes: vec![0],
        namespace: "shop".to_owned(),
        pod: "debug".to_owned(),
        ..Default::default()
    };
    v1::WorkloadDescription {
        nodes: vec![room("No_Name"), room("w1")],
        pods: vec![owned, lone],
        ..Default::default()
    }
}

/// Asks the keeper for the cluster's workloads, and runs `meanwhile` while the keeper waits for an
/// answer. In `meanwhile`, the test can make the agents answer.
async fn asked(coordinator: &Coordinator, meanwhile: impl Future<Output = ()>) -> Result<Workloads, String> {
    // `biased` polls the futures in order. The keeper therefore sends its question before the
    // agents answer in `meanwhile`.
    tokio::join!(biased; coordinator.keeper.workloads(), meanwhile).0
}

#[tokio::test]
async fn forecast_uses_the_workloads_from_the_first_control_plane_that_answers() {
    let coordinator = Coordinator::new();
    let mut agents = coordinator.connect_all();
    let workloads = asked(&coordinator, async {
        let refused = Outcome::Failure("its API server does not answer".to_owned());
        agents[0].answers_next(&coordinator, refused);
        tokio::task::yield_now().await;
        let reply = v1::Reply { kind: Some(v1::reply::Kind::Workloads(description())) };
        agents[1].answers_next(&coordinator, Outcome::Reply(reply));
    });
    let workloads = workloads.await.unwrap();
    let names: Vec<&str> = workloads.nodes.keys().map(NodeName::as_str).collect();
    assert_eq!(names, ["w1"]);
    let seen: Vec<_> = workloads
        .pods
        .iter()
        .map(|group| (group.workload.as_str(), group.controlled, group.on.len()))
        .collect();
    assert_eq!(seen, [("Deployment shop/cart", true, 2), ("Pod shop/debug", false, 0)]);
}

#[tokio::test]
async fn forecast_leaves_out_machines_whose_cpus_and_memory_are_unknown() {
    let coordinator = Coordinator::new();
    let agents = coordinator.connect_all();
    let reason = "what the kernel says in /proc/meminfo is malformed: it is not there";
    for (agent, unread) in agents.iter().zip(["", reason]) {
        let (unread, architecture) = (unread.to_owned(), "amd64".to_owned());
        let room = v1::RoomFacts { unread, cpus: 4, memory_bytes: 1 << 30, architecture };
        agent.reports(&coordinator, |facts| facts.room = Some(room));
    }
    let machines = coordinator.keeper.lock().machines();
    let seen: Vec<_> = machines.iter().map(|(name, machine)| (name.as_str(), machine.cpus)).collect();
    assert_eq!(seen, [("cp1", 4)]);
}

#[tokio::test]
async fn forecast_explains_why_it_could_not_get_the_workloads() {
    let coordinator = Coordinator::new();
    let why = asked(&coordinator, async {}).await.unwrap_err();
    assert_eq!(why, "no control plane has a connected agent");
    let mut cp1 = coordinator.connect("cp1");
    let refusal = "the agent on cp1 does not know this question";
    let why = asked(&coordinator, async {
        cp1.answers_next(&coordinator, Outcome::Refusal(refusal.to_owned()));
    });
    assert_eq!(why.await.unwrap_err(), refusal);
}
