# shellcheck shell=bash disable=SC2034
ABOUT="kubeadm upgrade apply is killed on the only control plane, after it has moved the API server's manifest away and before the new one is there"
SIGNED=yes

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  kill_between_renames cp1 kube-apiserver
}

proof() {
  [ "$(starts_of cp1 kubeadm-upgrade-apply)" -ge 2 ] || echo "kubeadm upgrade apply was not run again"
  [ "$(leases_of cp1)" = 1 ] || echo "cp1 had more than one lease"
}
