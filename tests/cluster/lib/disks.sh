# shellcheck shell=bash
# Gives nodes disks that lose what is not written yet, and cuts their power.
#
# A killed container loses no write, because the host's page cache outlives it. So /etc, /usr and /var
# of such a node lie on a loop device. A cut shuts that file system down, which drops its dirty pages.

# disk_of NODE: prints ext4 or xfs if the node has such a disk. Scenarios may replace this function.
disk_of() { :; }

DISKS=$STATE/disks
ON_DISK=(etc usr var)

disks_prepare() {
  local node
  for node in $(nodes); do [ -z "$(disk_of "$node")" ] || need e2fsprogs xfsprogs inotify-tools; done
  : > "$LOGS/cuts.jsonl"
  rm -f "$STATE/no-more-cuts"
}

disk_format() { # NODE
  mkdir -p "$DISKS/$1"
  truncate --size 8G "$DISKS/$1.img"
  "mkfs.$(disk_of "$1")" -q "$DISKS/$1.img"
  mount -o loop "$DISKS/$1.img" "$DISKS/$1"
}

disk_unmount() { # NODE
  umount "$DISKS/$1"
  within 60 "the release of the disk of $1" lacks . losetup --associated "$DISKS/$1.img"
}

# on_disk NODE SCRIPT: runs the script in the top folder of the node's disk, also while the node is frozen
on_disk() {
  if mountpoint --quiet "$DISKS/$1"; then env --chdir "$DISKS/$1" bash -ec "$2"; else vm_run "$1" env --chdir / bash -ec "$2"; fi < /dev/null
}

disk_sync() { on_disk "$1" 'touch var/synced && sync --file-system var'; } # NODE

disk_make() { # NODE
  disk_format "$1"
  docker run --rm --network none --volume "$DISKS/$1:/disk" "$NODE_IMAGE" cp --archive "${ON_DISK[@]/#//}" /disk
}

# own_boot_id NODE: from its next start on, the node does not share the boot ID of its host. Nor does it
# write containerd's configuration again, which a cut would then empty.
own_boot_id() {
  # shellcheck disable=SC2016 # sed's last line
  on "$1" sed -i '/boot_id/d; /NODE_SANDBOX:-/d; $i cat /proc/sys/kernel/random/uuid > /run/boot_id && mount --bind /run/boot_id /proc/sys/kernel/random/boot_id' /usr/local/sbin/node-boot
}

# disks_sync: makes everything so far durable, so that a cut can damage only what comes afterwards
disks_sync() {
  local node
  for node in $(nodes); do
    [ -z "$(disk_of "$node")" ] || disk_sync "$node"
  done
}

disks_remove() {
  local image
  for image in "$DISKS"/*.img; do
    vm_kill "$(basename "$image" .img)"
    ! mountpoint --quiet "${image%.img}" || umount "${image%.img}"
    rm -f "$image"
  done
}

# freezer_of NODE: prints the file that freezes the node. `docker pause` would take too long to hit
# the moment after a write.
freezer_of() {
  local id
  if is_vm "$1"; then echo /sys/fs/cgroup/system.slice/cgroup.freeze; return; fi
  id=$(docker inspect --format '{{.Id}}' "$PREFIX$1")
  find /sys/fs/cgroup/ -maxdepth 4 -regextype posix-extended -regex ".*$id(\.scope)?/(freezer\.state|cgroup\.freeze)" | sort | sed -n 1p | grep .
}

freeze() { # NODE FREEZER
  if is_vm "$1"; then on "$1" eval "echo 1 > $2" < /dev/null; elif [[ $2 == *.state ]]; then echo FROZEN > "$2"; else echo 1 > "$2"; fi
}

thaw() { if [[ $1 == *.state ]]; then echo THAWED; else echo 0; fi > "$1"; } # FREEZER

# recent_files NODE: prints the checksums of the files that kubeadm, the package manager and the runtime
# may have written since the last sync
recent_files() {
  on_disk "$1" 'find etc usr/bin var/{cache/apt,lib/{apt,dpkg,kubelet,containerd/*.overlayfs/snapshots}} \
    \( -path etc/kubernetes/tmp -o -path var/lib/kubelet/pods \) -prune -o -type f -cnewer var/synced -exec cksum {} +' | sort
}

# power_cut WHY NODE...: cuts the power of these nodes at the same moment, and starts them again. Adds a
# line to $LOGS/cuts.jsonl for each. The file systems of containers commit their journals first, as they do
# every few seconds: names then survive without their content. With JOURNAL=lost, they do not.
power_cut() {
  local why=$1 node at=$EPOCHSECONDS
  local -A freezers
  shift
  for node in "$@"; do freezers[$node]=$(freezer_of "$node"); done
  for node in "$@"; do freeze "$node" "${freezers[$node]}"; done
  for node in "$@"; do
    recent_files "$node" > "$DISKS/$node.before"
    if is_vm "$node"; then vm_kill "$node"; else container_kill "$node" "${freezers[$node]}"; fi
  done
  for node in "$@"; do
    is_vm "$node" || { docker stop -t 0 "$PREFIX$node"; disk_unmount "$node"; }
    mount -o loop "$DISKS/$node.img" "$DISKS/$node"
    recent_files "$node" | comm -23 "$DISKS/$node.before" - | cut -d' ' -f3- |
      jq --raw-input --null-input --compact-output --arg node "$node" --arg why "$why" --arg disk "$(disk_of "$node")" --argjson at "$at" \
        '{$node, $disk, $why, $at, boot: (now | floor), damaged: [inputs]}' >> "$LOGS/cuts.jsonl"
    disk_sync "$node"
  done
  for node in "$@"; do if is_vm "$node"; then vm_start "$node"; else docker start "$PREFIX$node"; fi; done
  for node in "$@"; do within 60 "systemd on $node" on "$node" systemctl is-active --quiet dbus.socket; done
}

container_kill() { # NODE FREEZER
  disk_shut_down "$1"
  docker top "$PREFIX$1" -eo pid | tail -n +2 | xargs kill -KILL || true
  thaw "$2" || true
}

disk_shut_down() { # NODE
  local device command='shutdown -f'
  [ "${JOURNAL:-}" != lost ] || command=shutdown
  # The folder exists only on the image. On a bare mount point, the command would hit the host's disk.
  device=$(findmnt --noheadings --output SOURCE --target "$DISKS/$1/usr")
  [[ $device == /dev/loop* && $(losetup --noheadings --output BACK-FILE "$device") -ef $DISKS/$1.img ]] || die "$1 has no disk of its own"
  xfs_io -x -c "$command" "$DISKS/$1/usr"
}
