# shellcheck shell=bash disable=SC2034
ABOUT="the coordinator is killed during kubeadm upgrade apply, and starts again ten seconds later"
FOLLOW_ON=yes

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  docker kill "${PREFIX}coordinator"
  # Simulates the time that an operator or systemd needs to restart the coordinator. The delay is
  # fixed, because there is no condition to wait for.
  sleep 10
  docker start "${PREFIX}coordinator"
}

proof() {
  [ "$(lease_resumed cp1)" -ge 1 ] || echo "the lease was not resumed"
  [ "$(leases_of cp1)" = 1 ] || echo "cp1 had more than one lease"
}
