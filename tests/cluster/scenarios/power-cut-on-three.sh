# shellcheck shell=bash disable=SC2034
ABOUT="all three control planes lose power and unwritten data together, right after kubeadm has written a key on the second"
CONTROL_PLANES=3
# Some requests go through the nodes that are off.
APP_MAY_FAIL=yes

disk_of() { case $1 in cp2) echo ext4 ;; cp*) echo xfs ;; esac; }

before() { writer_start; }

fault() {
  kubeadm_upgrades cp2 kubeadm-upgrade-node
  cut_inside_write cp2 "$CERTIFICATES/apiserver.key" cp1 cp3
}

proof() {
  check_cuts 3
  [ "$(leases_of cp2)" = 1 ] || echo "cp2 had more than its one lease"
}

figures() { cut_figures; }
