//! The gates that `liftlock check` can answer from the Kubernetes API alone. Every other gate needs
//! an agent or the coordinator. It counts as not checked, because it would pass for lack of facts.

use std::collections::BTreeSet;

use liftlock_proto::plan::Policy;
use liftlock_proto::v1::ManifestFacts;
use liftlock_proto::version::KubernetesVersion;

use super::{
    Finding, Gate, Verdict, admission, etcd, kubelets, machines, nodes, removed, storage, stored_manifests,
    system,
};
use crate::cluster::{ClusterReport, Fact, RequestedApi};
use crate::plan::path::{Path, raise};
use crate::plan::planning::arranged;
use crate::plan::situation::Situation;

/// What a gate needs besides its own facts, which can say themselves that they are unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    Nothing,
    Nodes,
    NodesAndConfiguration,
}

static ANSWERED: [(&Gate, Needs); 20] = [
    (&nodes::NOT_READY, Needs::Nodes),
    (&kubelets::UNKNOWN, Needs::Nodes),
    (&kubelets::SKEW, Needs::Nodes),
    (&kubelets::KUBEADM_SKEW, Needs::Nodes),
    (&etcd::EXTERNAL, Needs::NodesAndConfiguration),
    (&etcd::API_OUTAGE, Needs::NodesAndConfiguration),
    (&system::COREDNS_UNREADY, Needs::Nothing),
    (&system::COREDNS_DEGRADED, Needs::Nothing),
    (&system::PODS, Needs::Nothing),
    (&system::KUBE_PROXIES, Needs::Nothing),
    (&storage::DEGRADED, Needs::Nothing),
    (&admission::LONE_WEBHOOK, Needs::Nodes),
    (&nodes::ONE_ZONE, Needs::Nodes),
    (&removed::UNKNOWN_MINOR, Needs::Nothing),
    (&removed::FEATURE_GATE, Needs::Nothing),
    (&removed::ARGUMENT, Needs::Nothing),
    (&removed::ADMISSION_PLUGIN, Needs::Nothing),
    (&removed::STORED, Needs::Nothing),
    (&machines::CONTAINER_RUNTIME, Needs::Nodes),
    (&nodes::DRAIN_ONLY_NODE, Needs::Nodes),
];

/// What the API says about a cluster.
pub struct Seen {
    /// The cluster and its Nodes, without any agent.
    pub report: ClusterReport,
    /// Why the report has no Nodes.
    pub nodes_unread: Option<String>,
    /// Why the report does not say where etcd runs.
    pub configuration_unread: Option<String>,
    /// The deprecated APIs that clients have requested.
    pub requested: Fact<Vec<RequestedApi>>,
    /// Helm's releases and kubectl's annotations.
    pub manifests: ManifestFacts,
}

/// The result of a check.
pub struct Checked {
    /// The gates that the API can answer, each with its verdict and its findings.
    pub gates: Vec<(&'static Gate, Verdict, Vec<String>)>,
    /// The gates that only `liftlock plan` can check.
    pub unchecked: Vec<&'static Gate>,
    /// The plans that the upgrade would have if all gates were open. They are only for the
    /// forecast. `None` if the Nodes are unknown.
    pub path: Option<Path>,
}

/// Checks an upgrade from `from` to `to`, with a stop at the `.0` release of each minor between.
pub fn check(seen: &Seen, (from, to): (KubernetesVersion, KubernetesVersion), policy: &Policy) -> Checked {
    let mut found: Vec<(&Gate, Vec<Finding>)> =
        ANSWERED.iter().map(|(gate, _)| (*gate, Vec::new())).collect();
    let (mut report, mut plans) = (seen.report.clone(), Vec::new());
    let between = (from.minor + 1..to.minor).map(|minor| KubernetesVersion::new(to.major, minor, 0));
    for stop in between.chain([to]) {
        let situation = Situation::new(&report, stop);
        for ((gate, findings), (_, needs)) in found.iter_mut().zip(ANSWERED) {
            let nodes = seen.nodes_unread.as_ref().filter(|_| needs != Needs::Nothing);
            let configuration =
                seen.configuration_unread.as_ref().filter(|_| needs == Needs::NodesAndConfiguration);
            match nodes.or(configuration) {
                Some(why) => findings.push(Finding::unknown(&format!("whether {}", gate.about), why)),
                None => findings.extend(gate.findings(&situation, policy)),
            }
        }
        plans.extend(situation.cluster().and_then(|cluster| arranged(&situation, cluster, policy).ok()));
        raise(&mut report, stop, &BTreeSet::new());
    }
    let requested = Finding::of("which API versions are in use", &seen.requested, |requested| {
        removed::unserved(requested, (from.minor, to.minor), "that answered")
    });
    found.push((&removed::API, requested.into_iter().collect()));
    found.extend(stored_manifests::findings(&seen.manifests, from, to));
    let unchecked =
        super::all().filter(|gate| found.iter().all(|(known, _)| known.name != gate.name)).collect();
    let mut plans = plans.into_iter().filter(|_| seen.nodes_unread.is_none());
    Checked {
        gates: found.into_iter().map(|(gate, findings)| judged(gate, findings, policy)).collect(),
        unchecked,
        path: plans.next().map(|first| Path { first, onward: plans.collect() }),
    }
}

fn judged(
    gate: &'static Gate,
    findings: Vec<Finding>,
    policy: &Policy,
) -> (&'static Gate, Verdict, Vec<String>) {
    let verdict = |finding: &Finding| {
        let may_accept = gate.acceptable.covers(finding.unread.is_some()) && !finding.fatal;
        match (may_accept && policy.accepts(gate.name), &finding.unread) {
            (true, _) => Verdict::Accepted,
            (false, Some(_)) => Verdict::Unknown,
            (false, None) => Verdict::Refused,
        }
    };
    let worst = findings.iter().map(verdict).max().unwrap_or(Verdict::Passed);
    let mut seen = BTreeSet::new();
    let distinct = findings.into_iter().map(|finding| (finding.described(), finding.node));
    let distinct = distinct.filter(|(message, _)| seen.insert(message.clone()));
    let joined = crate::lists::joined(distinct.map(|(message, node)| (node, message, ())));
    (gate, worst, joined.into_iter().map(|found| found.with_others(&found.message)).collect())
}
