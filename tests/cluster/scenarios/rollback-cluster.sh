# shellcheck shell=bash disable=SC2034
ABOUT="the worker's drain fails permanently, and the plan's policy rolls back the whole cluster, the worker first"
END="rolled back"
ACCEPT=(drain-will-halt)
ON_FAILURE=roll-back-cluster

before() { unmanaged_pod w1; }

# The kube-proxy DaemonSet is the last thing that kubeadm changed. Wait until its pods are replaced.
after() { kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s; }

proof() {
  [ "$(undone cp1 kubeadm-upgrade-apply)" -ge 1 ] || echo "kubeadm upgrade apply was not undone"
  [ "$(leases_of cp1)" = 2 ] || echo "cp1 did not have one lease for the upgrade and one for the rollback"
  [ "$(leases_of w1)" = 2 ] || echo "w1 did not have one lease for the upgrade and one for the rollback"
}
