//! The replacement of the kube-proxy pods: after kubeadm has changed the `DaemonSet` of kube-proxy,
//! Kubernetes replaces the pods one by one.

/// Liftlock waits for the new kube-proxy pods only if the cluster has at most this many nodes. In a
/// larger cluster, the replacement of all pods can take longer than the upgrade: kubelets of 1.20
/// needed up to a minute for each pod. Besides, only a small share of a large cluster's nodes lacks
/// a kube-proxy pod at any time.
pub const FEW_NODES: u32 = 10;
