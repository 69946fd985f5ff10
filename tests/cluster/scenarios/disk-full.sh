# shellcheck shell=bash disable=SC2034
ABOUT="the file system of /etc/kubernetes is full when kubeadm copies etcd's data there: the operator frees space and retries the node"
ASKS_FIRST=yes

# Moves /etc/kubernetes to a separate file system, which is just large enough for Liftlock to accept
# the plan.
before() {
  on cp1 bash -euc '
    systemctl stop kubelet
    mkdir /mnt/kubernetes
    mount -t tmpfs -o size=2g,mode=0755 kubernetes /mnt/kubernetes
    cp -a /etc/kubernetes/. /mnt/kubernetes/
    mount --bind /mnt/kubernetes /etc/kubernetes
    umount /mnt/kubernetes
    systemctl start kubelet'
}

# kubeadm backs up etcd before it changes any manifest. So the full disk makes kubeadm fail before
# it has changed anything. kubeadm is stopped meanwhile, because it could copy faster than the disk
# fills.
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
  happened lease-failed cp1 /etc/kubernetes/tmp "0 MiB" || echo "the reason of the failed lease is not the full disk"
  [ "$(leases_of cp1)" = 2 ] || echo "cp1 did not have one failed lease and one for the retry"
}
