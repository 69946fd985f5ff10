# shellcheck shell=bash disable=SC2034
ABOUT="a control plane loses power while kubeadm undoes a finished upgrade. If etcd goes back by a minor version, one loses power then too"
CONTROL_PLANES=3 WORKERS=2 UNDONE=yes
# Some requests go through the node that is off.
APP_MAY_FAIL=yes

disk_of() { [ "$1" != cp1 ] || echo ext4; }

changes_etcd() { [ "$(etcd_of "$FROM" | cut -d. -f2)" != "$(etcd_of "$TO" | cut -d. -f2)" ]; }

after() {
  day_after
  disks_sync
  with_consent undo --detach || die "the undo has not started"
  kubeadm_upgrades cp1 kubeadm-downgrade
  within 120 "the earlier API server's manifest" on cp1 grep --quiet "kube-apiserver:$FROM" /etc/kubernetes/manifests/kube-apiserver.yaml
  power_cut undo cp1
  if changes_etcd; then
    reaches cp1 downgrade-etcd
    within 120 "the earlier etcd's manifest" on cp1 grep --quiet "etcd:$(etcd_of "$FROM" | cut -c2-4)" /etc/kubernetes/manifests/etcd.yaml
    power_cut undo cp1
  fi
  liftlock status --watch || die "the undo has failed"
  is_undone
  planned > "$LOGS/plan-again.txt" || die "the cluster cannot be upgraded again"
}

proof() {
  [ "$(starts_of cp1 kubeadm-downgrade)" -ge 2 ] || echo "kubeadm was not run again"
  ! changes_etcd || [ "$(lease_resumed cp1)" -ge 2 ] || echo "the downgrade of etcd was not interrupted"
}
