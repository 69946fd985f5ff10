# shellcheck shell=bash disable=SC2034
ABOUT="the only control plane loses power during kubeadm upgrade apply, and starts again"
# Requests to the app may fail, because some go through the node that is off.
APP_MAY_FAIL=yes

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  docker kill "${PREFIX}cp1"
  docker start "${PREFIX}cp1"
}

proof() {
  [ "$(lease_resumed cp1)" -ge 1 ] || echo "the lease was not resumed"
  [ "$(starts_of cp1 kubeadm-upgrade-apply)" -ge 2 ] || echo "kubeadm upgrade apply was not run again"
}
