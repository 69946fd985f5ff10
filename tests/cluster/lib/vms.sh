# shellcheck shell=bash
# Nodes that are QEMU machines: Debian 13 with its own kernel, cgroup v2 and real reboots. They hang on
# the cluster's bridge, and have no way out of it. Without KVM, QEMU emulates the processor.

# The nodes that are such machines, separated by spaces. Each needs a `disk_of`. Scenarios may set this.
VMS=''
VM_PACKAGES=(linux-image-cloud-amd64 udev systemd systemd-sysv dbus containerd runc containernetworking-plugins iptables nftables
  iproute2 ethtool socat conntrack ebtables kmod procps mount ca-certificates curl netbase etcd-client openssl openssh-server inotify-tools)
# Further words for the kernel's command line. Scenarios may set this, and add packages.
VM_KERNEL_OPTIONS=''

is_vm() { [[ " $VMS " == *" $1 "* ]]; } # NODE

# A host without the processor's help may have a /dev/kvm too, which boots only kernels made for it.
has_kvm() { [ -w /dev/kvm ] && grep --quiet --word-regexp --extended-regexp 'vmx|svm' /proc/cpuinfo; }

vm_root_name() { echo "vm-$(digest - <<< "${VM_PACKAGES[*]}").tar"; }
vm_root() { mmdebstrap --mode=root --variant=minbase --format=tar --include="${VM_PACKAGES[*]}" trixie "$1" "$(debian_mirror)"; } # INTO

vms_prepare() {
  [ -n "$VMS" ] || return 0
  need qemu-system-x86 openssh-client mmdebstrap
  cached "$(vm_root_name)" vm_root
  [ -e "$STATE/vm-key" ] || ssh-keygen -q -t ed25519 -N '' -f "$STATE/vm-key"
}

# vm_make NODE: fills the node's disk with what kubeadm needs, and starts the node
vm_make() {
  local root=$DISKS/$1
  disk_format "$1"
  tar --extract --file "$CACHE/$(vm_root_name)" --directory "$root"
  cp --recursive "$HERE"/node/rootfs/{etc,usr} "$root"
  rm -f "$root"/etc/{resolv.conf,apt/sources.list.d/*}
  # shellcheck disable=SC2046 # one word a version
  cp --recursive --dereference "$(repository $(versions))" "$root/srv/packages"
  cp --archive --no-target-directory "$CACHE/$(image_store_name)" "$root$CONTAINERD_ROOT"
  install -D --mode 600 "$STATE/vm-key.pub" "$root/root/.ssh/authorized_keys"
  vm_configure "$1" "$root"
  cp "$root"/boot/vmlinuz-* "$root.kernel"
  cp "$root"/boot/initrd.img-* "$root.initrd"
  vm_start "$1"
  [[ $1 != cp* ]] || node_etcds_tools "$1"
  node_install "$1" "$FROM"
}

vm_configure() { # NODE ROOT
  local units=$2/etc/systemd/system
  mkdir -p "$2/etc/cni/net.d" "$units"/{ssh,containerd}.service.d
  echo "$PREFIX$1" > "$2/etc/hostname"
  printf '127.0.0.1 localhost\n%s %s\n' "$(node_address "$1")" "$PREFIX$1" > "$2/etc/hosts"
  printf '%s\n' br_netfilter overlay > "$2/etc/modules-load.d/pods.conf"
  ln -s /run/pods-resolv.conf "$2/etc/resolv.conf"
  # kubeadm's default for the kubelet is the driver systemd.
  [ -z "$KUBEADM_DEFAULTS" ] || printf '%s\n' '[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]' 'runtime_type = "io.containerd.runc.v2"' \
    'options = {SystemdCgroup = true}' >> "$2/etc/containerd/config.toml"
  # A cut first freezes system.slice, and then still asks the node for its files.
  echo 'UsePAM no' > "$2/etc/ssh/sshd_config.d/node.conf"
  printf '[Unit]\nAfter=containerd.service\n[Service]\nSlice=remote.slice\n' > "$units/ssh.service.d/node.conf"
  printf '[Unit]\nRequires=node.service\nAfter=node.service\n' > "$units/containerd.service.d/node.conf"
  # The rest of node-boot only makes up for being a container.
  sed --in-place '/^mount \|^for controller \|^exec /d' "$2/usr/local/sbin/node-boot"
  # Kubernetes wants a default route. Nothing has that gateway's address.
  cat > "$units/node.service" << UNIT
[Unit]
Requires=sys-subsystem-net-devices-eth0.device
After=sys-subsystem-net-devices-eth0.device
[Service]
Type=oneshot
RemainAfterExit=yes
Environment=NODE_PODS=$(node_pods "$1") NODE_SANDBOX=$(sandbox_image "$FROM") "NODE_ROUTES=$(node_routes "$1")"
ExecStart=ip address add $(node_address "$1")/24 dev eth0
ExecStart=ip link set eth0 up
ExecStart=ip route add default via $SUBNET.254
ExecStart=/usr/local/sbin/node-boot
ExecStart=sync
UNIT
}

# vm_start NODE: takes the mounted disk from the host, and boots from it. The tap device ends with QEMU.
vm_start() {
  # With a thread for each emulated processor, a kernel that patches its own code sometimes panics.
  # So does one whose allocator uses the emulated cmpxchg16b, with a part of a pointer in EFLAGS.
  local disk=$DISKS/$1 tap processor=(-accel 'tcg,thread=single' -cpu 'qemu64,-cx16')
  ! has_kvm || processor=(-accel kvm -cpu host)
  tap=vm$(node_address "$1" | digest -)
  disk_unmount "$1"
  (close_descriptors && exec qemu-system-x86_64 "${processor[@]}" -smp 2 -m 3072 -nodefaults -display none \
    -daemonize -pidfile "$disk.pid" -chardev "file,id=log,path=$LOGS/console-$1.log,append=on" -serial chardev:log \
    -kernel "$disk.kernel" -initrd "$disk.initrd" -append "root=/dev/vda rw console=ttyS0 net.ifnames=0 quiet $VM_KERNEL_OPTIONS" \
    -drive "file=$disk.img,format=raw,if=virtio" -device virtio-rng -netdev "tap,id=net,ifname=$tap,script=no,downscript=no" \
    -device "virtio-net,netdev=net,romfile=,mac=$(printf 52:54:00:00:00:%02x "$(node_number "$1")")")
  ip link set "$tap" up master "br-$(docker network inspect --format '{{slice .Id 0 12}}' "$NETWORK")"
  within 600 "the boot of $1 (see $LOGS/console-$1.log)" on "$1" systemctl is-active --quiet containerd
}

vm_restart() { # NODE
  on "$1" sync
  vm_kill "$1"
  mount -o loop "$DISKS/$1.img" "$DISKS/$1"
  vm_start "$1"
}

# vm_run NODE COMMAND...: commands share a connection, because an emulated login takes seconds
vm_run() {
  local words=("${@:2}")
  vm_ssh "$1" -o ControlMaster=auto -o ControlPersist=600 -- "${words[*]@Q}"
}

vm_ssh() { # NODE ARGUMENT...
  ssh -F none -i "$STATE/vm-key" -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error \
    -o ConnectTimeout=30 -o ServerAliveInterval=20 -o "ControlPath=$DISKS/$1.ssh" "root@$(node_address "$1")" "${@:2}"
}

# vm_kill NODE: ends QEMU, and with it all that the node's kernel has not written. QEMU locks the file
# with its PID while it runs, so an old file kills nothing.
vm_kill() {
  pkill -KILL --logpidfile --pidfile "$DISKS/$1.pid" 2> /dev/null || return 0
  within 60 "the end of $1" test ! -e "/sys/class/net/vm$(node_address "$1" | digest -)"
  vm_ssh "$1" -O exit 2> /dev/null || true
}
