# shellcheck shell=bash disable=SC2034
. "$HERE/scenarios/customised-cluster.sh"
ABOUT="a cluster with edits is rolled back, because its worker cannot be drained: every edit is still in effect, and all files and objects are as before"
END="rolled back"
ACCEPT+=(drain-will-halt)
ON_FAILURE=roll-back-cluster

# The drain fails permanently.
fault() { unmanaged_pod w1; }

# The kube-proxy DaemonSet is the last thing that kubeadm changed. Wait until its pods are replaced.
after() { kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s; }
