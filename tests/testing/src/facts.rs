//! What the agents of a healthy cluster report.

use liftlock_proto::v1;

/// The nodes of the cluster in [`facts`].
pub const NODES: [&str; 4] = ["cp1", "cp2", "cp3", "w1"];

/// The facts of a healthy node. The facts of a control plane also describe the cluster.
pub fn facts(node: &str, version: &str) -> v1::NodeFacts {
    let control_plane = node.starts_with("cp");
    // In these tests, control planes are schedulable too, so that they can take the pods of a
    // drained worker.
    let object = |name: &str| v1::ClusterNode {
        name: name.to_owned(),
        kubelet_version: version.to_owned(),
        control_plane: name.starts_with("cp"),
        ready: true,
        ..v1::ClusterNode::default()
    };
    v1::NodeFacts {
        control_plane,
        kubelet_version: version.to_owned(),
        kubeadm_version: version.to_owned(),
        control_plane_version: if control_plane { version.to_owned() } else { String::new() },
        offered_versions: vec!["v1.30.4".to_owned(), "v1.31.2".to_owned()],
        cluster: control_plane.then(|| v1::ClusterFacts {
            kubeadm_config_version: version.to_owned(),
            nodes: NODES.map(object).into(),
            ..sound_cluster()
        }),
        ..sound(&format!("https://{node}:6443"))
    }
}

/// The facts of a healthy machine with a healthy API server.
fn sound(api_server: &str) -> v1::NodeFacts {
    let address = api_server.to_owned();
    v1::NodeFacts {
        maintenance: Some(v1::MaintenanceFacts::default()),
        kubelet: Some(v1::KubeletFacts::default()),
        cgroup: Some(v1::CgroupFacts::default()),
        swap: Some(v1::SwapFacts::default()),
        kubelet_kubeconfig: Some(v1::KubeconfigFacts { server: address.clone(), ..Default::default() }),
        certificates: Some(v1::CertificateFacts::default()),
        api_server: Some(v1::ApiServerFacts { address, ..Default::default() }),
        ..v1::NodeFacts::default()
    }
}

/// The facts of a cluster that passes every gate. The cluster has three etcd members.
pub fn sound_cluster() -> v1::ClusterFacts {
    v1::ClusterFacts {
        etcd_members: 3,
        etcd_healthy_members: 3,
        etcd: Some(v1::EtcdFacts::default()),
        workloads: Some(v1::WorkloadFacts::default()),
        arguments: Some(v1::ArgumentFacts::default()),
        etcd_pin: Some(v1::EtcdPinFacts::default()),
        stored: Some(v1::StoredFacts::default()),
        admission: Some(v1::AdmissionFacts::default()),
        ..v1::ClusterFacts::default()
    }
}
