//! Liftlock waits for new kube-proxy pods only in small clusters. This module defines the size
//! limit.
//!
//! After kubeadm changes the kube-proxy `DaemonSet`, Kubernetes replaces the pods one by one. In a
//! large cluster, the wait would be too long.

/// Liftlock waits for the new kube-proxy pods only if the cluster has at most this many nodes. In a
/// larger cluster, replacing all pods can take longer than the upgrade itself: kubelets of 1.20 can
/// need up to a minute for each pod. The wait is also less important in a large cluster: at any
/// moment, only a small fraction of the nodes has no kube-proxy pod.
pub const MAX_NODES_TO_WAIT_FOR: u32 = 10;
