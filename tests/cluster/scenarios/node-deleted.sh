# shellcheck shell=bash disable=SC2034
ABOUT="an autoscaler deletes a worker while the control plane is upgraded: the other workers are upgraded, and no operator is asked"
# Three workers: while one is deleted and one is drained, the app runs on the third.
CONTROL_PLANES=1 WORKERS=3
# Requests to the app fail if they go through the deleted worker.
APP_MAY_FAIL=yes

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  docker rm --force --volumes "${PREFIX}w2"
  echo w2 > "$STATE/gone"
  within 600 "the Node of w2 to be deleted" kubectl_ delete node "${PREFIX}w2"
}

proof() {
  has_no_node w2 || echo "the Node of w2 is still there"
  [ "$(leases_of w2)" = 0 ] || echo "w2 had a lease"
  happened node-gone w2 || echo "the history does not say that w2 has left"
}
