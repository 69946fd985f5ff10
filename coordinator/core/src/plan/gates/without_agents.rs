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

/// A gate with its verdict and its findings.
pub type Answer = (&'static Gate, Verdict, Vec<String>);

/// Answers the gates for an upgrade from `from` to `to`. `stops` has the situation before each of
/// the upgrade's plans.
pub(in crate::plan) fn answers(
    seen: &Seen,
    stops: &[Situation<'_>],
    (from, to): (KubernetesVersion, KubernetesVersion),
    policy: &Policy,
) -> Vec<Answer> {
    let findings = |(gate, needs): (&'static Gate, Needs)| {
        let nodes = seen.nodes_unread.as_ref().filter(|_| needs != Needs::Nothing);
        let configuration =
            seen.configuration_unread.as_ref().filter(|_| needs == Needs::NodesAndConfiguration);
        let findings = match nodes.or(configuration) {
            Some(why) => vec![Finding::unknown(&format!("whether {}", gate.about), why)],
            None => stops.iter().flat_map(|situation| gate.findings(situation, policy)).collect(),
        };
        (gate, findings)
    };
    let mut found = Vec::from(ANSWERED.map(findings));
    let requested = Finding::of("which API versions are in use", &seen.requested, |requested| {
        removed::unserved(requested, (from.minor, to.minor), "that answered")
    });
    found.push((&removed::API, requested.into_iter().collect()));
    found.extend(stored_manifests::findings(&seen.manifests, from, to));
    found.into_iter().map(|(gate, findings)| judged(gate, findings, policy)).collect()
}

fn judged(gate: &'static Gate, findings: Vec<Finding>, policy: &Policy) -> Answer {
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
