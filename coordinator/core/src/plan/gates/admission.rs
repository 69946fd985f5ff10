//! Gates for the admission of new pods.

use liftlock_proto::argv;

use super::Occasion::{Check, Maintenance, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Needs, When};
use crate::cluster::{Admission, LoneWebhook};

/// The preflight check in which `kubeadm upgrade apply` runs a Job in the cluster.
const CHECK: &str = "CreateJob";

/// Refuses an upgrade if the cluster cannot run the Job that kubeadm creates as a preflight check.
/// Without this gate, kubeadm would fail after the node was backed up, and would report only that
/// the Job did not complete.
pub(super) static JOB: Gate = Gate {
    name: "kubeadm-job",
    about: "the cluster can run the Job that kubeadm creates as a preflight check",
    occasions: &[Upgrade],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Plan(|situation, policy| {
        if argv::ignores(&policy.ignore_preflight_errors, CHECK) {
            return Vec::new();
        }
        let instead = format!("Or let kubeadm skip the check with --ignore-preflight-errors {CHECK}");
        let what = "whether the cluster can run kubeadm's health check Job";
        let admission = situation.cluster().and_then(|cluster| cluster.findings.admission.as_ref());
        let found = admission.and_then(|admission| {
            Finding::of(what, admission, |Admission { job_refused, job_without_node, .. }| {
                if !job_refused.is_empty() {
                    return Some(format!(
                        "kubeadm runs a Job to check the cluster before an upgrade, but the API server \
                         refuses this Job. Cause: {job_refused}. Hint: Allow the Job in kube-system. \
                         Hint: {instead}"
                    ));
                }
                job_without_node.then(|| {
                    format!(
                        "kubeadm runs a Job to check the cluster before an upgrade, but no node can run \
                         this Job. Cause: every node is cordoned, has a taint or is not Ready. Hint: Make \
                         one node schedulable. `kubectl describe nodes` shows the taints. Hint: {instead}"
                    )
                })
            })
        });
        found.into_iter().collect()
    }),
};

/// Refuses to drain a node that runs all pods of an admission webhook. The gate applies only if the
/// API server calls this webhook for every new pod. After the drain, the webhook would not answer.
/// So no pod could be created, not even a new pod of the webhook.
pub(super) static LONE_WEBHOOK: Gate = Gate {
    name: "lone-webhook",
    about: "each admission webhook that must approve its own pods has replicas on at least two nodes",
    occasions: &[Upgrade, Undo, Maintenance, Check(Needs::Nodes)],
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Cluster(|situation, cluster| {
        let webhooks = match &cluster.findings.admission {
            None => return Vec::new(),
            Some(Err(why)) => {
                return vec![Finding::unknown("which webhooks have all their pods on the same node", why)];
            }
            Some(Ok(admission)) => &admission.lone_webhooks,
        };
        let drained = webhooks
            .iter()
            .filter(|webhook| situation.to_raise().any(|node| node.name.as_str() == webhook.node));
        let found = drained.map(|LoneWebhook { name, service, node }| {
            Finding::closed(format!(
                "no pod can be created after {node} is drained. Cause: all pods of the webhook {name} \
                 (Service {service}) run on {node}. This webhook must approve every new pod, so its own \
                 pods cannot be recreated. Hint: Run one of the webhook's pods on another node. Hint: Or \
                 exclude the webhook's own namespace with its namespaceSelector"
            ))
        });
        found.collect()
    }),
};
