# shellcheck shell=bash disable=SC2034
ABOUT="protected files change during the upgrade: the changes stay and are reported, kubeadm cannot write these files, and a replaced data folder halts the rollout"
ASKS_FIRST=yes

EDITED=(/etc/default/shop/settings /etc/kubernetes/enc/enc.yaml /root/notes)

before() {
  on cp1 bash -euc '
    mkdir -p /etc/default/shop /etc/kubernetes/enc /etc/liftlock/protect.d
    echo /etc/default/shop > /etc/liftlock/protect.d/shop.conf'
  on cp1 tee "${EDITED[@]}" <<< old
  on w1 bash -euc '
    mkdir -p /srv/shop /etc/liftlock/protect.d
    echo "live /srv/shop" > /etc/liftlock/protect.d/shop.conf'
}

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  on cp1 sh -c 'cat "/proc/$(systemctl show --value --property=MainPID "liftlock-*-kubeadm-apply.service")/mounts"' > "$LOGS/mounts-of-kubeadm.txt"
  on cp1 tee "${EDITED[@]}" <<< new
  reaches w1 drain
  on w1 sh -c 'mv /srv/shop /srv/shop-old && mkdir /srv/shop'
}

after() {
  on w1 mv --no-target-directory /srv/shop-old /srv/shop
  liftlock retry "${PREFIX}w1"
  liftlock status --watch
}

proof() {
  local path
  for path in "${EDITED[@]}"; do
    [ "$(on cp1 cat "$path")" = new ] || echo "the change of $path was undone"
    on cp1 sh -c "grep -qx old /etc/kubernetes/tmp/liftlock-*/earlier$path" || echo "the backup lacks the earlier $path"
    happened warning cp1 "$path" || echo "the change of $path was not reported"
  done
  for path in /etc/kubernetes/enc /etc/kubernetes/pki/ca.key; do
    grep -q " $path [^ ]* ro," "$LOGS/mounts-of-kubeadm.txt" || echo "kubeadm could write $path"
  done
  happened lease-failed w1 /srv/shop || echo "/srv/shop was not reported"
  [ "$(leases_of cp1)" = 1 ] || echo "cp1 had more than one lease"
  [ "$(leases_of w1)" = 2 ] || echo "w1 did not have one failed lease and one for the retry"
}
