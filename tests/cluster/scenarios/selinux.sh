# shellcheck shell=bash disable=SC2034
ABOUT="SELinux enforces Debian's policy on a worker, or on the nodes in LIFTLOCK_CLUSTER_VM. It rehearses and is upgraded, and the upgrade is undone"
VMS=${LIFTLOCK_CLUSTER_VM:-w1} VM_KERNEL_OPTIONS=security=selinux UNDONE=yes
VM_PACKAGES+=(auditd selinux-policy-default policycoreutils)
# kubeadm gives its test pod 15 s, which is too little for an emulated processor.
has_kvm || POLICY=(--ignore-preflight-errors CreateJob)

disk_of() { ! is_vm "$1" || echo ext4; }

before_kubeadm() {
  is_vm "$1" || return 0
  # Without these modules, the runtime and the kubelet are not confined, as in Red Hat's policy.
  on "$1" semodule --disable kubernetes container docker podman crio
  on "$1" restorecon -R -x /
  on "$1" sed --in-place s/^SELINUX=.*/SELINUX=enforcing/ /etc/selinux/config
  vm_restart "$1"
}

# labels NODE: the types of the files that an upgrade or an undo writes
labels() { on "$1" stat --format '%n %C' /usr/bin/kube{adm,let,ctl} /etc/kubernetes/{manifests,pki,kubelet.conf} /var/lib/kubelet/{config.yaml,kubeadm-flags.env} | sed -E 's/ \w+:\w+:/ /'; }

before() { for node in $VMS; do labels "$node" > "$LOGS/labels-$node.txt"; done; }

after() {
  local node
  check_raised "$TO"
  liftlock history -o json > "$LOGS/history.json"
  for node in $VMS; do happened step-remarked "$node" rehearsal passed kubelet || die "$node has not rehearsed"; done
  day_after
  with_consent undo "${POLICY[@]}"
}

proof() {
  local node
  is_undone
  for node in $VMS; do
    [ "$(on "$node" getenforce)" = Enforcing ] || echo "SELinux does not enforce on $node"
    labels "$node" | diff "$LOGS/labels-$node.txt" - || echo "a file on $node has another label"
  done
}
