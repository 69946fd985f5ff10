//! Tests for what large clusters need.

use liftlock_proto::changes::SentFacts;
use liftlock_proto::limits::MAX_NODES;

use super::*;

/// The facts of a control plane. Each entry is the number of a Node and of a workload, and whether
/// they are ready. `None` if the API server does not answer.
fn facts_with(node: &str, entries: Option<BTreeMap<usize, bool>>) -> v1::NodeFacts {
    let cluster = entries.map(|entries| {
        let entry = |(number, ready): (usize, bool)| {
            let name = format!("w{number}");
            let workload = Some(v1::WorkloadName { name: name.clone(), ..Default::default() });
            let labels = vec![v1::Label { key: "ready".to_owned(), value: ready.to_string() }];
            let health = v1::WorkloadHealth { workload, ready: ready.into(), ..Default::default() };
            (v1::ClusterNode { name, ready, labels, ..Default::default() }, health)
        };
        let (nodes, workloads) = entries.into_iter().map(entry).unzip();
        let health = Some(v1::HealthFacts { workloads, ..v1::HealthFacts::default() });
        v1::ClusterFacts { nodes, health, ..facts(node, "v1.30.4").cluster.unwrap() }
    });
    v1::NodeFacts { cluster, answers: 1, ..facts(node, "v1.30.4") }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    // Invariant: SIZE-4
    #[test]
    fn changes_add_up_to_the_whole_facts(
        reports in prop::collection::vec(
            (0..2_usize, prop::option::weighted(0.9, prop::collection::btree_map(0..6_usize, any::<bool>(), 0..6))),
            1..20,
        ),
    ) {
        let coordinator = Coordinator::new();
        let mut agents = ["cp1", "cp2"].map(|node| (coordinator.connect(node), SentFacts::default()));
        for (sender, entries) in reports {
            let (agent, sent) = &mut agents[sender];
            let whole = facts_with(agent.node.as_str(), entries.clone());
            let mut reduced = whole.clone();
            sent.reduce(&mut reduced);
            agent.sends(&coordinator, FromAgent::Facts(Box::new(reduced))).unwrap();
            prop_assert_eq!(coordinator.keeper.lock().facts.whole(&agent.node), Some(whole.clone()));

            let Some(entries) = entries else { continue };
            let report = coordinator.keeper.report();
            let known = report.nodes.iter().filter_map(|(name, node)| Some((name.to_string(), node.object.as_ref()?.ready)));
            let reported = entries.into_iter().map(|(number, ready)| (format!("w{number}"), ready));
            prop_assert!(known.eq(reported));
            let mut again = whole;
            sent.reduce(&mut again);
            let again = again.cluster.unwrap();
            prop_assert!(again.nodes.is_empty() && again.health.unwrap().workloads.is_empty());
        }
    }
}

#[test]
fn changes_to_an_unknown_report_are_refused() {
    let (coordinator, mut facts) = (Coordinator::new(), facts("cp1", "v1.30.4"));
    facts.cluster.as_mut().unwrap().removed = Some(v1::Removed::default());
    let agent = coordinator.open_session("cp1", 0, None).unwrap();
    assert_fails(agent.sends(&coordinator, FromAgent::Facts(Box::new(facts))), &["the whole report"]);
}

// Invariant: SIZE-3
#[test]
fn cluster_past_the_limit_gets_one_short_refusal() {
    let coordinator = Coordinator::new();
    let large = facts_with("cp1", Some((0..=MAX_NODES).map(|number| (number, true)).collect()));
    coordinator.connect("cp1").reports(&coordinator, |facts| *facts = large);
    let refusals = coordinator.keeper.plan(TARGET, &Policy::default()).unwrap_err();
    assert_eq!(refusals.iter().map(|refusal| refusal.rule).collect::<Vec<_>>(), ["cluster-size"]);
    assert_has(&refusals[0].message, &["has 6001 Nodes", "at most 6000"]);
}
