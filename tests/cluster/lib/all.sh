# shellcheck shell=bash disable=SC1091
# Sources the other files, each after those that it needs, and prepares the machine.
. "$HERE/lib/host.sh"
. "$HERE/lib/engine.sh"
. "$HERE/lib/release.sh"
. "$HERE/lib/kubernetes.sh"
. "$HERE/lib/images.sh"
. "$HERE/lib/packages.sh"
. "$HERE/lib/node-image.sh"
. "$HERE/lib/nodes.sh"
. "$HERE/lib/disks.sh"
. "$HERE/lib/vms.sh"
. "$HERE/lib/cuts.sh"
. "$HERE/lib/image-store.sh"
. "$HERE/lib/sources.sh"
. "$HERE/lib/rpm.sh"
. "$HERE/lib/balancer.sh"
. "$HERE/lib/registry.sh"
. "$HERE/lib/kubeadm.sh"
. "$HERE/lib/app.sh"
. "$HERE/lib/checks.sh"
. "$HERE/lib/state.sh"
. "$HERE/lib/liftlock.sh"
. "$HERE/lib/json.sh"
. "$HERE/lib/settings.sh"
. "$HERE/lib/faults.sh"
. "$HERE/lib/restoration.sh"
. "$HERE/lib/replacement.sh"
. "$HERE/lib/membership.sh"
. "$HERE/lib/undo.sh"
. "$HERE/lib/maintenance.sh"

# prepare: builds everything that is cached between runs; takes only seconds if the cache is
# complete
prepare() {
  host_check
  host_watches
  mkdir -p "$CACHE/locks"
  # shellcheck disable=SC2046 # one word a version
  {
    kubernetes $(versions)
    images $(versions)
    packages $(versions)
  }
  engine_start
  node_image
}

# cluster_lock: locks the cluster until this program ends, so that no other program uses the cluster
cluster_lock() {
  exec {CLUSTER_LOCK}> "$STATE/lock"
  flock --nonblock "$CLUSTER_LOCK" || die "another program uses this cluster, and has locked ${STATE}/lock: wait until it has ended, or set LIFTLOCK_CLUSTER_PREFIX and LIFTLOCK_CLUSTER_SUBNET for a second cluster"
}
