# shellcheck shell=bash disable=SC2034
ABOUT="the only control plane cannot be drained after kubeadm upgrade apply, so an operator rolls it back: its files, its packages, and with kubeadm upgrade apply --force the cluster's version"
END="rolled back" SIGNED=yes
ACCEPT=(drain-will-halt)

before() { unmanaged_pod cp1; }

# after: the operator orders a rollback
after() {
  liftlock rollback --node "${PREFIX}cp1"
  liftlock status --watch || true
  # The kube-proxy DaemonSet was the last thing that kubeadm changed. Wait until its pods are
  # replaced.
  kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s
}

proof() {
  [ "$(undone cp1 kubeadm-upgrade-apply)" -ge 1 ] || echo "kubeadm upgrade apply was not undone"
  [ "$(leases_of cp1)" = 2 ] || echo "cp1 did not have one lease for the upgrade and one for the rollback"
}
