//! Decides whether external load balancers can do without a node.

use liftlock_proto::name::NodeName;
use liftlock_proto::v1::{ReplicaDescription, ReplicaState};
use liftlock_proto::workload::{EXCLUDE_FROM_LOAD_BALANCERS, WorkloadName};

use crate::cluster::{ClusterReport, NodeObject, NodeReport};

/// Why the balancers need a node that is about to be drained; `None` if they do not.
///
/// Nodes with a lease do not count, and `described` has the node's workloads. A Service in
/// one of the namespaces `local_traffic` reaches a pod only through the pod's own node.
pub fn why_needed(
    report: &ClusterReport,
    is_leased: impl Fn(&NodeName) -> bool,
    described: &ReplicaDescription,
    local_traffic: &[String],
) -> Option<String> {
    let is_backend = |(name, node): (&NodeName, &NodeReport)| {
        node.object.as_ref().is_some_and(|object| object.ready && !is_excluded(object)) && !is_leased(name)
    };
    if !report.nodes.iter().any(is_backend) {
        return Some("they have no other node".to_owned());
    }
    described.workloads.iter().find_map(|replicas| {
        let name = WorkloadName::from(replicas.workload.clone());
        let is_reachable = || {
            let mut ready = replicas.pods.iter().filter(|pod| pod.state() == ReplicaState::Ready);
            ready.any(|pod| report.nodes.get_key_value(pod.node.as_str()).is_some_and(is_backend))
        };
        (local_traffic.contains(&name.namespace) && !name.is_job() && !is_reachable())
            .then(|| format!("they may reach {name} through no other node (externalTrafficPolicy: Local)"))
    })
}

/// kubeadm excludes control planes, so they count as excluded if their labels are unknown.
fn is_excluded(node: &NodeObject) -> bool {
    node.labels.as_ref().map_or(node.control_plane, |labels| labels.contains_key(EXCLUDE_FROM_LOAD_BALANCERS))
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::{self, Replica, WorkloadReplicas};

    use super::*;

    // Invariant: DRAIN-9
    #[test]
    fn node_stays_if_it_is_the_last_way_to_a_service() {
        let w2 = NodeObject { ready: true, ..NodeObject::default() };
        let labels =
            Some(std::sync::Arc::new([(EXCLUDE_FROM_LOAD_BALANCERS.to_owned(), String::new())].into()));
        let with = |w2: &NodeObject| ClusterReport {
            nodes: [("w2".parse().unwrap(), NodeReport { object: Some(w2.clone()), agent: None })].into(),
            ..ClusterReport::default()
        };
        let pod_on = |node: &str| {
            let pods = vec![Replica {
                node: node.to_owned(),
                state: ReplicaState::Ready.into(),
                ..Replica::default()
            }];
            let workload =
                Some(v1::WorkloadName { namespace: "ingress".to_owned(), ..v1::WorkloadName::default() });
            ReplicaDescription {
                workloads: vec![WorkloadReplicas { workload, pods, ..WorkloadReplicas::default() }],
            }
        };
        let local = ["ingress".to_owned()];
        assert_eq!(why_needed(&with(&w2), |_| false, &pod_on("w1"), &[]), None);
        assert_eq!(why_needed(&with(&w2), |_| false, &pod_on("w2"), &local), None);
        assert!(why_needed(&with(&w2), |_| false, &pod_on("w1"), &local).is_some());
        assert!(why_needed(&with(&w2), |_| true, &pod_on("w2"), &[]).is_some());
        for useless in [NodeObject { labels, ..w2.clone() }, NodeObject { ready: false, ..w2 }] {
            assert!(why_needed(&with(&useless), |_| false, &pod_on("w2"), &[]).is_some());
        }
    }
}
