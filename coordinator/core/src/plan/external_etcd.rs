//! Decides what a plan does about an etcd that kubeadm does not manage.

use liftlock_proto::plan::Policy;
use liftlock_proto::step::Step;

use crate::cluster::{ControlPlaneReport, Etcd, Fact, NOT_REPORTED};
use crate::plan::situation::Situation;

/// The gate with which an operator takes an external etcd out of Liftlock's care.
pub(super) const GATE: &str = "external-etcd";

/// The reason why the etcd members on the control planes did not answer. `None` for an external
/// etcd.
pub(super) fn query_error(cluster: &ControlPlaneReport) -> Option<&str> {
    let unread = cluster.findings.etcd.as_ref().err().filter(|why| *why != NOT_REPORTED);
    unread.filter(|_| cluster.etcd_members == 0).map(String::as_str)
}

/// Whether the cluster uses an external etcd, which kubeadm does not manage.
pub(super) fn has_external_etcd(cluster: &ControlPlaneReport) -> bool {
    cluster.etcd_members == 0 && query_error(cluster).is_none()
}

/// The state of the external etcd, or why the control planes cannot check it and back it up. `None` if
/// etcd is not external.
pub(super) fn state<'a>(situation: &Situation<'a>) -> Option<Fact<&'a Etcd>> {
    let cluster = situation.cluster().filter(|cluster| has_external_etcd(cluster))?;
    let unread = situation.control_planes().find_map(|node| {
        Some(format!("on {}: {}", node.name, node.agent()?.findings.external_etcd_unread.as_ref()?))
    });
    Some(unread.map_or_else(|| cluster.findings.external_etcd.as_ref().map_err(Clone::clone), Err))
}

/// Replaces the steps that check and back up kubeadm's etcd, if etcd is external.
pub(super) fn fitted(mut steps: Vec<Step>, situation: &Situation<'_>, policy: &Policy) -> Vec<Step> {
    let Some(state) = state(situation) else { return steps };
    let is_backed_up = state.is_ok() && !policy.accepts(GATE);
    steps.retain_mut(|step| match step {
        Step::EtcdQuorumGate { .. } => false,
        Step::EtcdSnapshot {} => {
            *step = Step::ExternalEtcdSnapshot {};
            is_backed_up
        }
        _ => true,
    });
    steps
}
