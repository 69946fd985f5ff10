//! The gates that `liftlock check` can answer from the Kubernetes API alone. Every other gate needs
//! an agent or the coordinator. It counts as not checked, because it would pass for lack of facts.

use std::collections::BTreeSet;

use liftlock_proto::plan::Policy;
use liftlock_proto::v1::ManifestFacts;
use liftlock_proto::version::KubernetesVersion;

use super::{Finding, Gate, Needs, Occasion, Verdict, add_ons, listed, removed, stored_manifests};
use crate::cluster::{ClusterReport, Fact, RequestedApi};
use crate::plan::compatibility::Compatibility;
use crate::plan::situation::Situation;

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
    /// The add-ons that the cluster runs, among other things.
    pub compatibility: Compatibility,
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
    let at_each_stop = |gate: &Gate, unread: Option<&String>| match unread {
        Some(why) => vec![Finding::unknown(&format!("whether {}", gate.about), why)],
        None => stops.iter().flat_map(|situation| gate.findings(situation, policy)).collect(),
    };
    let (nodes, in_manifests) =
        (seen.nodes_unread.as_ref(), stored_manifests::findings(&seen.manifests, from, to));
    let answer = |gate: &'static Gate| {
        let needs = gate.occasions.iter().find_map(|occasion| match occasion {
            Occasion::Check(needs) => Some(needs),
            _ => None,
        })?;
        let findings = match needs {
            Needs::Nothing => at_each_stop(gate, None),
            Needs::Nodes => at_each_stop(gate, nodes),
            Needs::NodesAndConfiguration => at_each_stop(gate, nodes.or(seen.configuration_unread.as_ref())),
            Needs::Requests => {
                let unserved = |requested: &Vec<_>| {
                    removed::unserved(requested, (from.minor, to.minor), "that answered")
                };
                Finding::of("which API versions are in use", &seen.requested, unserved).into_iter().collect()
            }
            Needs::Manifests => in_manifests.iter().find(|(own, _)| own.name == gate.name)?.1.clone(),
            Needs::AddOns => add_ons::findings(&seen.compatibility),
        };
        Some(judged(gate, findings, policy))
    };
    listed().filter_map(answer).collect()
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
