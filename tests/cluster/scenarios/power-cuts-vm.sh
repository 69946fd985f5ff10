# shellcheck shell=bash disable=SC2034
ABOUT="a worker that is a QEMU machine with Debian 13 is killed right after two writes of its upgrade, and later reboots in maintenance. With LIFTLOCK_CLUSTER_VM=cp1, the control plane is that machine"
VMS=${LIFTLOCK_CLUSTER_VM:-w1}
# Some requests go through the node that is off.
APP_MAY_FAIL=yes
# kubeadm gives its test pod 15 s, which is too little for an emulated processor.
has_kvm || POLICY=(--ignore-preflight-errors CreateJob)

disk_of() { ! is_vm "$1" || echo ext4; }
boot_id() { on "$VMS" cat /proc/sys/kernel/random/boot_id; }

before() { writer_start; }

fault() {
  cut_after_write "$VMS:kubelet-config:1"
  cut_after_write "$VMS:kubelet:1"
}

after() {
  touch "$STATE/no-more-cuts"
  boot_id > "$STATE/boot-id"
  with_consent maintain "$(named "$VMS")" --reboot always
}

proof() {
  check_cuts 2
  lacks "$(< "$STATE/boot-id")" boot_id || echo "$VMS has not rebooted"
  [ "$(on "$VMS" stat --file-system --format %T /sys/fs/cgroup)" = cgroup2fs ] || echo "$VMS does not use cgroup v2"
}

figures() { cut_figures; }
