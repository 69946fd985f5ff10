//! Decides whether external load balancers can do without a node.

use std::collections::BTreeSet;

use liftlock_proto::v1::{ClusterNode, ReplicaDescription, ReplicaState};
use liftlock_proto::workload::{EXCLUDE_FROM_LOAD_BALANCERS, WorkloadName};

/// Why the balancers need a node that is about to be drained; `None` if they do not.
///
/// `others` are the nodes without a lease, and `described` has the node's workloads. A Service in
/// one of the namespaces `local_traffic` reaches a pod only through the pod's own node.
pub fn why_needed<'a>(
    others: impl IntoIterator<Item = &'a ClusterNode>,
    described: &ReplicaDescription,
    local_traffic: &[String],
) -> Option<String> {
    let backends: BTreeSet<&String> =
        others.into_iter().filter(|node| node.ready && !is_excluded(node)).map(|node| &node.name).collect();
    if backends.is_empty() {
        return Some("they have no other node".to_owned());
    }
    described.workloads.iter().find_map(|replicas| {
        let name = WorkloadName::from(replicas.workload.clone());
        let is_reachable = replicas
            .pods
            .iter()
            .any(|pod| pod.state() == ReplicaState::Ready && backends.contains(&pod.node));
        (local_traffic.contains(&name.namespace) && !name.is_job() && !is_reachable)
            .then(|| format!("they may reach {name} through no other node (externalTrafficPolicy: Local)"))
    })
}

/// kubeadm excludes control planes, so they count as excluded if their labels are unknown.
fn is_excluded(node: &ClusterNode) -> bool {
    (node.labels_left_out && node.control_plane)
        || node.labels.iter().any(|label| label.key == EXCLUDE_FROM_LOAD_BALANCERS)
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::{self, Label, Replica, WorkloadReplicas};

    use super::*;

    // Invariant: DRAIN-9
    #[test]
    fn node_stays_if_it_is_the_last_way_to_a_service() {
        let w2 = ClusterNode { name: "w2".to_owned(), ready: true, ..ClusterNode::default() };
        let labels = vec![Label { key: EXCLUDE_FROM_LOAD_BALANCERS.to_owned(), value: String::new() }];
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
        assert_eq!(why_needed([&w2], &pod_on("w1"), &[]), None);
        assert_eq!(why_needed([&w2], &pod_on("w2"), &local), None);
        assert!(why_needed([&w2], &pod_on("w1"), &local).is_some());
        for useless in [ClusterNode { labels, ..w2.clone() }, ClusterNode { ready: false, ..w2 }] {
            assert!(why_needed([&useless], &pod_on("w2"), &[]).is_some());
        }
    }
}
