use ReplicaState::{Ready, Starting, Terminating, Unschedulable};
use proptest::prelude::*;

use super::*;
use crate::fixtures::name;

fn workload(kind: &str) -> WorkloadName {
    WorkloadName { kind: kind.to_owned(), namespace: "shop".to_owned(), name: "cart".to_owned() }
}

/// A Deployment. Its pods are named by their position: `0`, `1` and so on.
fn cart(wanted: u32, pods: &[(&str, ReplicaState)]) -> WorkloadReplicas {
    let pod = |(number, (node, state)): (usize, &(&str, ReplicaState))| Replica {
        uid: number.to_string(),
        name: number.to_string(),
        node: (*node).to_owned(),
        state: (*state).into(),
        ..Replica::default()
    };
    let pods = pods.iter().enumerate().map(pod).collect();
    WorkloadReplicas {
        workload: Some(workload("Deployment").into()),
        wanted: Some(wanted),
        pods,
        ..Default::default()
    }
}

#[derive(Default)]
struct Cluster {
    policy: Policy,
    baseline: Baseline,
    released: BTreeMap<String, Released>,
}

impl Cluster {
    fn ask(&mut self, node: &str, asked: &AskForAdvice, replicas: &WorkloadReplicas) -> Advice {
        let mut own = self.released.remove(node).unwrap_or_default();
        let others: Vec<&Released> = self.released.values().collect();
        let (policy, baseline) = (&self.policy, &self.baseline);
        let drain = Drain {
            node: &name(node),
            policy,
            baseline,
            rollout_s: 600,
            others: &others,
            is_room_coming: false,
        };
        let advice = drain.advise(asked, &ReplicaDescription { workloads: vec![replicas.clone()] }, &mut own);
        self.released.insert(node.to_owned(), own);
        advice
    }

    fn evicting(&mut self, node: &str, replicas: &WorkloadReplicas) -> Advice {
        self.ask(node, &AskForAdvice { phase: DrainPhase::Evicting.into(), ..Default::default() }, replicas)
    }

    fn spared(&mut self, node: &str, replicas: &WorkloadReplicas) -> Vec<String> {
        self.evicting(node, replicas).spared.into_iter().map(|pod| pod.uid).collect()
    }

    /// What w1 waits for after its upgrade, if the workload has gone from `before` to `now`.
    fn lacks(&mut self, before: &WorkloadReplicas, now: &WorkloadReplicas, cordoned: bool) -> Option<String> {
        let displaced = self.ask("w1", &AskForAdvice::default(), before).displaced;
        let asked =
            AskForAdvice { phase: DrainPhase::Upgraded.into(), displaced, cordoned, ..Default::default() };
        self.ask("w1", &asked, now).unrecovered.pop().map(|one| one.why)
    }
}

fn spared(replicas: &WorkloadReplicas) -> Vec<String> {
    Cluster::default().spared("w1", replicas)
}

// Invariant: DRAIN-6
#[test]
fn last_ready_pod_stays_while_its_replacement_is_on_its_way() {
    assert_eq!(spared(&cart(2, &[("w1", Ready), ("w1", Ready)])), ["1"]);
    assert_eq!(spared(&cart(2, &[("w1", Ready), ("w2", Starting)])), ["0"]);
    assert_eq!(spared(&cart(2, &[("w1", Ready), ("w1", Terminating)])), ["0"]);
    assert_eq!(spared(&cart(2, &[("w1", Ready)])), ["0"], "the controller has not created the pod yet");
    assert!(spared(&cart(2, &[("w1", Ready), ("w2", Ready), ("w1", Terminating)])).is_empty());
}

#[test]
fn quarter_of_a_large_workload_leaves_at_a_time() {
    assert_eq!(spared(&cart(8, &[("w1", Ready); 8])).len(), 6);
    assert_eq!(spared(&cart(7, &[("w1", Ready); 7])).len(), 6);
}

#[test]
fn only_replica_leaves_at_once_and_without_a_warning() {
    assert_eq!(Cluster::default().evicting("w1", &cart(1, &[("w1", Ready)])), Advice::default());
}

#[test]
fn drain_warns_and_continues_if_no_replacement_can_start() {
    let quota = WorkloadReplicas { cannot_create: "exceeded quota".to_owned(), ..cart(2, &[("w1", Ready)]) };
    // The StatefulSet creates its third pod only when the second is ready.
    let full = cart(3, &[("w1", Ready), ("", Unschedulable)]);
    for (replicas, why) in [(quota, "exceeded quota"), (full, "no node can take")] {
        let Advice { spared, warnings, .. } = Cluster::default().evicting("w1", &replicas);
        assert!(spared.is_empty() && warnings.len() == 1 && warnings[0].contains(why), "{warnings:?}");
    }
}

#[test]
fn drain_waits_for_a_webhook_that_it_may_have_moved() {
    let cannot_create =
        r#"Internal error occurred: failed calling webhook "a.example": no endpoints"#.to_owned();
    let hindered = WorkloadReplicas { cannot_create, ..cart(2, &[("w1", Ready)]) };
    assert_eq!(spared(&hindered), ["0"]);
    let late = AskForAdvice { phase: DrainPhase::Evicting.into(), drain_s: WEBHOOK_S, ..Default::default() };
    let Advice { spared, warnings, .. } = Cluster::default().ask("w1", &late, &hindered);
    assert!(spared.is_empty() && warnings[0].contains("a.example"), "the webhook may need this node");
    let displaced =
        Cluster::default().ask("w1", &AskForAdvice::default(), &cart(2, &[("w1", Ready); 2])).displaced;
    let upgraded = AskForAdvice { phase: DrainPhase::Upgraded.into(), displaced, ..Default::default() };
    let missing = Cluster::default().ask("w1", &upgraded, &hindered).unrecovered.remove(0);
    assert!(!missing.hindered && missing.why.contains("a.example"), "the node is not done without the pod");
}

#[test]
fn pod_that_was_broken_before_the_rollout_delays_nothing() {
    let aged = |age_s| {
        let mut replicas = cart(2, &[("w1", Ready), ("w2", Starting)]);
        replicas.pods[1].age_s = age_s;
        replicas
    };
    assert!(spared(&aged(86_400)).is_empty());
    assert_eq!(spared(&aged(300)), ["0"], "the upgrade has broken this pod");
    let sick =
        WorkloadHealth { workload: workload("Deployment"), revision: String::new(), wanted: 2, ready: 1 };
    let mut cluster = Cluster { baseline: vec![sick].into(), ..Cluster::default() };
    assert_eq!(cluster.spared("w1", &aged(30)), ["0"]);
    assert!(cluster.spared("w1", &aged(300)).is_empty(), "it replaces a broken pod");
}

#[test]
fn unrelated_rollout_with_a_broken_extra_pod_delays_nothing() {
    assert!(spared(&cart(2, &[("w1", Ready), ("w2", Ready), ("w2", Starting)])).is_empty());
}

// Invariant: DRAIN-6
#[test]
fn parallel_drain_does_not_count_on_a_pod_that_may_leave() {
    let (mut cluster, both) = (Cluster::default(), cart(2, &[("w1", Ready), ("w2", Ready)]));
    assert!(cluster.spared("w1", &both).is_empty());
    assert_eq!(cluster.spared("w2", &both), ["1"]);
    assert!(cluster.spared("w1", &both).is_empty(), "the two drains wait for each other");
}

#[test]
fn waiting_pod_learns_of_the_turns_that_other_nodes_take() {
    let mut cluster = Cluster::default();
    let turns = |cluster: &mut Cluster, pods: &[(&str, ReplicaState)]| {
        cluster.evicting("w2", &cart(3, pods));
        cluster.evicting("w1", &cart(3, pods)).spared[0].turns
    };
    let first = turns(&mut cluster, &[("w1", Ready), ("w2", Ready), ("w2", Ready)]);
    assert_eq!(
        turns(&mut cluster, &[("w1", Ready), ("w2", Terminating), ("w2", Ready), ("w3", Starting)]),
        first
    );
    let second = [("w1", Ready), ("w2", Terminating), ("w2", Ready), ("w3", Ready)];
    assert_ne!(turns(&mut cluster, &second), first);
    assert_ne!(turns(&mut Cluster::default(), &second), first, "the coordinator has restarted");
}

#[test]
fn selected_job_may_finish_until_its_limit() {
    let mut job = WorkloadReplicas { workload: Some(workload("Job").into()), ..cart(0, &[("w1", Ready); 3]) };
    job.pods[0].labels.insert("app".to_owned(), "backup".to_owned());
    job.pods[1].unsafe_to_evict = true;
    let policy = Policy {
        wait_for_jobs: vec!["app=backup".to_owned()],
        job_timeout_seconds: Some(60),
        ..Policy::default()
    };
    let mut cluster = Cluster { policy, ..Cluster::default() };
    assert_eq!(cluster.spared("w1", &job), ["0", "1"]);
    let late = AskForAdvice { phase: DrainPhase::Evicting.into(), drain_s: 60, ..Default::default() };
    let advice = cluster.ask("w1", &late, &job);
    assert_eq!((advice.spared.len(), advice.warnings.len()), (0, 2));
}

// Invariant: DRAIN-7
#[test]
fn workload_has_recovered_when_it_has_as_many_ready_pods_as_before() {
    let before = cart(2, &[("w1", Ready), ("w2", Ready)]);
    let lacks = |now: &WorkloadReplicas, cordoned| Cluster::default().lacks(&before, now, cordoned);
    let starting = cart(2, &[("w2", Ready), ("w2", Starting)]);
    assert_eq!(lacks(&starting, true).unwrap(), "Deployment shop/cart has 1 of 2 ready pods");
    assert_eq!(lacks(&cart(5, &[("w2", Ready); 2]), false), None, "it was scaled up");
    assert_eq!(lacks(&cart(1, &[("w2", Ready)]), false), None, "it was scaled down");
    assert_eq!(lacks(&WorkloadReplicas { wanted: None, ..cart(0, &[]) }, false), None, "it was deleted");
    assert_eq!(lacks(&WorkloadReplicas { revision: "2".to_owned(), ..starting }, false), None);
    let pending = cart(2, &[("w2", Ready), ("", Unschedulable)]);
    assert!(lacks(&pending, false).is_some(), "the uncordoned node has room for the pod");
    assert_eq!(lacks(&pending, true), None);
}

// Invariant: DRAIN-7
#[test]
fn node_waits_only_for_its_own_pod_of_a_daemon_set() {
    let set = |wanted, pods: &[_]| WorkloadReplicas {
        workload: Some(workload("DaemonSet").into()),
        ..cart(wanted, pods)
    };
    let before = set(2, &[("w1", Ready), ("w2", Ready)]);
    let lacks = |now| Cluster::default().lacks(&before, &now, false).is_some();
    assert!(lacks(set(2, &[("w1", Starting), ("w2", Ready)])));
    assert!(lacks(set(2, &[("w2", Ready)])));
    assert!(!lacks(set(2, &[("w1", Ready), ("w2", Starting)])));
    assert!(!lacks(set(1, &[("w2", Ready)])), "the DaemonSet no longer selects w1");
}

proptest! {
    /// Three nodes are drained at once, and some of them decide on an old description. Each move is
    /// a node that asks, or (from 3 on) a replacement that becomes ready.
    // Invariant: DRAIN-6
    #[test]
    fn parallel_drains_finish_and_never_evict_all_ready_pods(
        nodes in prop::collection::vec(0..3usize, 2..12),
        moves in prop::collection::vec((0..5usize, 0..4usize), 0..40),
    ) {
        const NODES: [&str; 3] = ["w1", "w2", "w3"];
        let pods: Vec<_> = nodes.iter().map(|node| (NODES[*node], Ready)).collect();
        let mut seen = vec![cart(count(pods.iter()), &pods)];
        let mut cluster = Cluster::default();
        let fair = (0..5).cycle().take(60).map(|turn| (turn, 0));
        for (turn, age) in moves.into_iter().chain(fair) {
            let mut now = seen.last().unwrap().clone();
            if let Some(node) = NODES.get(turn) {
                // A node's own evictions are older than its question.
                let own = |replicas: &WorkloadReplicas| count(replicas.pods.iter().filter(|pod| pod.node == *node));
                let old = seen.iter().rev().take(age + 1).rfind(|old| own(old) == own(&now)).unwrap();
                let spared = cluster.spared(node, old);
                for pod in now.pods.iter_mut().filter(|pod| pod.node == *node && !spared.contains(&pod.uid)) {
                    *pod = Replica { uid: format!("new-{}", pod.uid), node: "w4".to_owned(), ..Replica::default() };
                }
            } else if let Some(pod) = now.pods.iter_mut().find(|pod| pod.state() == Starting) {
                pod.set_state(Ready);
            }
            prop_assert!(now.pods.iter().any(|pod| pod.state() == Ready));
            seen.push(now);
        }
        prop_assert!(seen.last().unwrap().pods.iter().all(|pod| pod.node == "w4"));
    }
}
