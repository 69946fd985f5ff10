//! Plans the work on nodes beneath Kubernetes: within an upgrade, or as a plan of its own.

use std::collections::BTreeSet;

use liftlock_proto::maintenance::{Maintenance, RebootPolicy, WantedRuntime};
use liftlock_proto::plan::{Plan, Policy};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::ClusterReport;
use crate::lists::listed_if_any;
use crate::plan::gates;
use crate::plan::gates::request::{LABELS_UNKNOWN, MAINTENANCE};
use crate::plan::pipeline::{self, Draft};
use crate::plan::refusal::Refusal;
use crate::plan::selector::Selector;
use crate::plan::sequence::{maintain, prepare_system};
use crate::plan::situation::{Candidate, Situation};

/// What a plan with this policy does beneath Kubernetes, in words; `None` if nothing.
pub fn described(policy: &Policy) -> Option<String> {
    let runtime = match &policy.runtime {
        WantedRuntime::Present => None,
        WantedRuntime::Latest => Some("the latest container runtime".to_owned()),
        release @ WantedRuntime::Release(_) => Some(format!("container runtime {release}")),
    };
    let others = [
        (policy.system_updates, "system updates"),
        (policy.reboot == RebootPolicy::IfNeeded, "a reboot if needed"),
        (policy.reboot == RebootPolicy::Always, "a reboot"),
        (policy.renews_certificates(), "new certificates"),
    ];
    listed_if_any(
        runtime
            .as_deref()
            .into_iter()
            .chain(others.into_iter().filter_map(|(is_due, words)| is_due.then_some(words))),
    )
}

/// Plans the maintenance of the selected nodes that need it. The cluster runs `version`.
///
/// # Errors
///
/// Returns a refusal for each closed gate that the operator has not accepted.
pub(super) fn plan(
    report: &ClusterReport,
    version: KubernetesVersion,
    selection: &Maintenance,
    policy: &Policy,
) -> Result<Plan, Vec<Refusal>> {
    let everybody = Situation::new(report, version);
    pipeline::cluster(&everybody, policy)?;
    let mut spared: BTreeSet<_> = report.nodes.keys().cloned().collect();
    for node in selected(&everybody, selection).map_err(|refusal| vec![refusal])? {
        if needs_drain(node, policy) || (selection.renew_certificates && node.control_plane()) {
            spared.remove(node.name);
        }
    }
    let situation = everybody.changing_all_but(&spared);
    if situation.to_raise().next().is_none() {
        return Err(vec![refusal!(
            &gates::NOTHING_TO_DO,
            "no selected node needs this maintenance. Note: A runtime never goes to an earlier version, and only \
             control planes have certificates to renew"
        )]);
    }
    pipeline::admit(pipeline::refusals(&situation, policy), policy)?;
    let only_certificates = policy.clone().changing_systems_like(&Policy::default());
    let mut draft = Draft::new(&situation, policy);
    for (node, role) in draft.nodes_to_change() {
        let policy = if needs_drain(node, policy) { policy } else { &only_certificates };
        let kubelet = node.kubelet_version().unwrap_or(version);
        let mut prepare = vec![Step::MeasureSpace { role }];
        if policy.runtime != WantedRuntime::Present || policy.system_updates {
            prepare.push(Step::RefreshPackages {});
        }
        prepare.extend(prepare_system(kubelet, policy));
        draft.push(node, role, prepare, maintain(role, kubelet, policy));
    }
    draft.seal(version)
}

fn selected<'s, 'a>(
    situation: &'s Situation<'a>,
    Maintenance { nodes, selector, .. }: &Maintenance,
) -> Result<Vec<&'s Candidate<'a>>, Refusal> {
    if let Some(unknown) = listed_if_any(nodes.iter().filter(|name| situation.node(name).is_none())) {
        return Err(refusal!(&MAINTENANCE, "the cluster has no node {unknown}. Hint: See `liftlock nodes`"));
    }
    let named: BTreeSet<_> = nodes.iter().collect();
    let named = situation.nodes().filter(|node| named.is_empty() || named.contains(node.name));
    let Some(text) = selector else { return Ok(named.collect()) };
    let selector: Selector = text.parse().map_err(|error| refusal!(&MAINTENANCE, "{error}"))?;
    let mut found = Vec::new();
    for (node, object) in named.filter_map(|node| Some((node, node.object()?))) {
        let unknown = || {
            refusal!(
                &LABELS_UNKNOWN,
                "{} has too many labels to report. Hint: Name the nodes instead",
                node.name
            )
        };
        found.extend(selector.selects(object.labels.as_ref().ok_or_else(unknown)?).then_some(node));
    }
    if found.is_empty() {
        return Err(refusal!(
            &MAINTENANCE,
            "the selector {text:?} matches none of the nodes in question. Hint: See `kubectl get nodes --show-labels`"
        ));
    }
    Ok(found)
}

/// False only if the reports show that the node's system can stay as it is.
fn needs_drain(node: &Candidate<'_>, policy: &Policy) -> bool {
    let runtime = node.object().and_then(|object| object.container_runtime.split_once("://"));
    let reboots = match policy.reboot {
        RebootPolicy::Never => false,
        RebootPolicy::IfNeeded => node.needs_reboot() != Some(&Ok(false)),
        RebootPolicy::Always => true,
    };
    reboots || policy.system_updates || !policy.runtime.is_met_by(runtime.unwrap_or_default().1)
}

#[cfg(test)]
mod tests;
