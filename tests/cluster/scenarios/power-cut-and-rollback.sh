# shellcheck shell=bash disable=SC2034
ABOUT="the only control plane loses power and a key that kubeadm has just written. It recovers but cannot be drained, so an operator rolls it back: its files, its packages, and with kubeadm upgrade apply --force the cluster's version"
END="rolled back" SIGNED=yes
ACCEPT=(drain-will-halt)

# Some requests go through the node that is off.
APP_MAY_FAIL=yes

disk_of() { [ "$1" != cp1 ] || echo ext4; }

before() {
  unmanaged_pod cp1
  writer_start
}

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  cut_inside_write cp1 "$CERTIFICATES/apiserver.key"
}

# after: the operator orders a rollback
after() {
  node_is cp1 '.phase == "failed" and .step == "drain"' || die "cp1 has not come as far as its drain"
  liftlock rollback --node "${PREFIX}cp1"
  liftlock status --watch || true
  # The kube-proxy DaemonSet was the last thing that kubeadm changed. Wait until its pods are
  # replaced.
  kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s
}

proof() {
  check_cuts 1
  [ "$(undone cp1 kubeadm-upgrade-apply)" -ge 1 ] || echo "kubeadm upgrade apply was not undone"
  [ "$(leases_of cp1)" = 2 ] || echo "cp1 did not have one lease for the upgrade and one for the rollback"
}

figures() { cut_figures; }
