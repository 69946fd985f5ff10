# shellcheck shell=bash disable=SC2034
ABOUT="the only control plane loses power and a key that kubeadm has just written. It recovers but cannot be drained, so an operator rolls it back: its files, its packages, and with kubeadm upgrade apply --force the cluster's version"
END="rolled back" SIGNED=yes
ACCEPT=(drain-will-halt)

# Some requests go through the node that is off.
APP_MAY_FAIL=yes

disk_of() { [ "$1" != cp1 ] || echo xfs; }

before() {
  unmanaged_pod cp1
  writer_start
}

has_damaged_pki() { jq --exit-status --slurp 'any(.[].damaged[]; startswith("etc/kubernetes/pki/"))' "$LOGS/cuts.jsonl" > /dev/null; }

# The agent syncs while kubeadm runs, so a cut can come too late to damage anything. kubeadm then writes
# the key and its certificate again. A step may be interrupted four times.
fault() {
  for _ in 1 2 3 4; do
    cut_after_write cp1:key:2
    ! has_damaged_pki || break
  done
}

# after: the operator orders a rollback
after() {
  touch "$STATE/no-more-cuts"
  node_is cp1 '.phase == "failed" and .step == "drain"' || die "cp1 has not come as far as its drain"
  liftlock rollback --node "${PREFIX}cp1"
  liftlock status --watch || true
  # The kube-proxy DaemonSet was the last thing that kubeadm changed. Wait until its pods are
  # replaced.
  kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s
}

proof() {
  check_cuts 1
  has_damaged_pki || echo "no cut has damaged a key or a certificate"
  [ "$(undone cp1 kubeadm-upgrade-apply)" -ge 1 ] || echo "kubeadm upgrade apply was not undone"
  [ "$(leases_of cp1)" = 2 ] || echo "cp1 did not have one lease for the upgrade and one for the rollback"
}

figures() { cut_figures; }
