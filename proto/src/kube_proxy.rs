//! The maximum cluster size at which Liftlock waits for new kube-proxy pods.
//!
//! After kubeadm has changed their `DaemonSet`, Kubernetes replaces these pods one by one. So the
//! wait would be too long in a large cluster.

/// Liftlock waits for the new kube-proxy pods only if the cluster has at most this many nodes. In a
/// larger cluster, replacing all pods can take longer than the upgrade itself: kubelets of 1.20 can
/// need up to a minute for each pod. Waiting also matters less in a large cluster, because only a
/// small share of its nodes is without a kube-proxy pod at any time.
pub const FEW_NODES: u32 = 10;
