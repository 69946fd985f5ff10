# shellcheck shell=bash disable=SC2034
ABOUT="the file system of /etc/kubernetes is full when kubeadm begins to write there: the operator frees space and retries the node"
ASKS_FIRST=yes

# Moves /etc/kubernetes to a separate file system, which is just large enough for Liftlock to accept
# the plan.
before_kubeadm() {
  [ "$1" != cp1 ] || on cp1 bash -euc '
    mkdir /mnt/kubernetes
    mount -t tmpfs -o size=2g,mode=0755 kubernetes /mnt/kubernetes
    cp -a /etc/kubernetes/. /mnt/kubernetes/
    mount --bind /mnt/kubernetes /etc/kubernetes
    umount /mnt/kubernetes'
}

# kubeadm prepares the manifests and backs up etcd in /etc/kubernetes/tmp, so the full disk makes it
# fail before it has changed anything. It is stopped meanwhile, or it could be faster than the filler.
fault() {
  local pid
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  pid=$(kubeadm_upgrade_pid cp1)
  kill -STOP "$pid"
  lacks '/kubeadm-backup-etcd.*/db$' on cp1 find /etc/kubernetes/tmp || die "kubeadm has copied etcd's data already"
  on cp1 sh -c 'cat /dev/zero > /etc/kubernetes/tmp/filler || true'
  kill -CONT "$pid"
}

after() {
  on cp1 rm /etc/kubernetes/tmp/filler
  liftlock retry "${PREFIX}cp1"
  liftlock status --watch
}

proof() {
  happened lease-failed cp1 /etc/kubernetes/tmp "only 0 MiB" || echo "the reason of the failed lease is not the full disk"
  [ "$(leases_of cp1)" = 2 ] || echo "cp1 did not have one failed lease and one for the retry"
}
