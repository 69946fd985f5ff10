//! The imagined cluster, and what its agents report about it.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use liftlock_proto::v1;
use liftlock_testing::facts::{facts, sound_cluster};

const FROM: &str = "v1.30.4";
pub(crate) const TO: &str = "v1.31.2";
pub(crate) const CONTROL_PLANES: usize = 3;

/// The pods on each worker. Each Deployment has as many, so there is one Deployment for each worker.
const PODS: u32 = 30;

/// Nodes are known by their numbers. The control planes come first.
pub(crate) struct Cluster {
    pub(crate) size: usize,
    labels: usize,
    now: Mutex<Now>,
}

struct Now {
    stages: Vec<Stage>,
    /// The node of each change so far.
    changes: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Old,
    Cordoned,
    Upgraded,
}

pub(crate) fn name(node: usize) -> String {
    let role = if node < CONTROL_PLANES { "cp" } else { "worker" };
    format!("{role}-{node:05}.cluster.example.com")
}

pub(crate) fn pool(node: usize) -> &'static str {
    match node {
        ..CONTROL_PLANES => "control-planes",
        _ if node.is_multiple_of(10) => "gpu",
        _ => "general",
    }
}

pub(crate) fn zone(node: usize) -> usize {
    node % 3
}

fn workload(number: usize) -> v1::WorkloadName {
    v1::WorkloadName {
        kind: "Deployment".to_owned(),
        namespace: format!("team-{}", number % 100),
        name: format!("app-{number}"),
    }
}

impl Cluster {
    pub(crate) fn new(size: usize, labels: usize) -> Self {
        Self { size, labels, now: Mutex::new(Now { stages: vec![Stage::Old; size], changes: Vec::new() }) }
    }

    pub(crate) fn workers(&self) -> usize {
        self.size - CONTROL_PLANES
    }

    pub(crate) fn upgraded(&self) -> usize {
        self.now().stages.iter().filter(|stage| **stage == Stage::Upgraded).count()
    }

    pub(crate) fn advance(&self, node: usize, to: Stage) {
        let mut now = self.now();
        if let Some(stage) = now.stages.get_mut(node).filter(|stage| **stage < to) {
            *stage = to;
            now.changes.push(node);
        }
    }

    /// The facts of a node. `reported` is the number of changes that its session has reported; `None`
    /// before the first report.
    pub(crate) fn facts(&self, node: usize, reported: &mut Option<usize>) -> v1::NodeFacts {
        let now = self.now();
        let file = |path: &str| v1::RewrittenFile {
            path: path.to_owned(),
            sha256: "0".repeat(64),
            lost: Vec::new(),
        };
        v1::NodeFacts {
            cluster: (node < CONTROL_PLANES)
                .then(|| self.cluster_facts(&now, reported.replace(now.changes.len()))),
            rewritten: ["/var/lib/kubelet/config.yaml", "/var/lib/kubelet/kubeadm-flags.env"]
                .map(file)
                .into(),
            agent_version: liftlock_proto::VERSION.to_owned(),
            machine: format!("{node:064}"),
            spares_workloads: true,
            rehearses: true,
            ..facts(&name(node), now.version(node))
        }
    }

    fn cluster_facts(&self, now: &Now, since: Option<usize>) -> v1::ClusterFacts {
        let (nodes, workloads): (BTreeSet<usize>, usize) = match since {
            None => ((0..self.size).collect(), self.workers()),
            Some(since) => (now.changes.iter().skip(since).copied().collect(), 0),
        };
        let healthy = |number| v1::WorkloadHealth {
            workload: Some(workload(number)),
            revision: "1".to_owned(),
            wanted: PODS,
            ready: PODS,
        };
        v1::ClusterFacts {
            kubeadm_config_version: now.version(0).to_owned(),
            nodes: nodes.into_iter().map(|node| self.object(now, node)).collect(),
            health: Some(v1::HealthFacts {
                errors: Vec::new(),
                unread: String::new(),
                workloads: (0..workloads).map(healthy).collect(),
            }),
            removed: since.map(|_| v1::Removed::default()),
            ca_cert_hashes: vec![format!("sha256:{:064}", 0)],
            ..sound_cluster()
        }
    }

    fn object(&self, now: &Now, node: usize) -> v1::ClusterNode {
        let features = (2..self.labels)
            .map(|number| (format!("feature.example.com/number-{number:03}"), "true".to_owned()));
        let own =
            [("kubernetes.io/hostname".to_owned(), name(node)), ("pool".to_owned(), pool(node).to_owned())];
        v1::ClusterNode {
            name: name(node),
            kubelet_version: now.version(node).to_owned(),
            control_plane: node < CONTROL_PLANES,
            tainted: node < CONTROL_PLANES,
            ready: true,
            unschedulable: now.stages.get(node) == Some(&Stage::Cordoned),
            container_runtime: "containerd://2.1.4".to_owned(),
            zone: format!("zone-{}", zone(node)),
            labels: features.chain(own).map(|(key, value)| v1::Label { key, value }).collect(),
            ..Default::default()
        }
    }

    /// All pods, for the forecast.
    pub(crate) fn workloads(&self) -> v1::WorkloadDescription {
        let room = |node| v1::NodeRoom {
            name: name(node),
            free: Some(v1::Resources { cpu_m: 13_000, memory_bytes: 56 << 30, pods: 110 - PODS }),
            schedulable: node >= CONTROL_PLANES,
            ..Default::default()
        };
        let group = |number: usize| {
            let v1::WorkloadName { kind, namespace, name } = workload(number);
            let nodes = (0..PODS as usize).map(|pod| CONTROL_PLANES + (number + 163 * pod) % self.workers());
            v1::PodGroup {
                nodes: nodes.filter_map(|node| node.try_into().ok()).collect(),
                namespace,
                workload: format!("{kind} {name}"),
                ready: true,
                cpu_m: 100,
                memory_bytes: 256 << 20,
                ..Default::default()
            }
        };
        v1::WorkloadDescription {
            nodes: (0..self.size).map(room).collect(),
            pods: (0..self.workers()).map(group).collect(),
            ..Default::default()
        }
    }

    fn now(&self) -> MutexGuard<'_, Now> {
        self.now.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Now {
    fn version(&self, node: usize) -> &'static str {
        if self.stages.get(node) == Some(&Stage::Upgraded) { TO } else { FROM }
    }
}
