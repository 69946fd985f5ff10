# shellcheck shell=bash
# Helpers for all scripts of the cluster tests: settings, messages, waiting, the cache and parallel
# work. The scripts in tests/cluster source this file first. It sources no other file.
set -euo pipefail
shopt -s inherit_errexit

HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
ROOT=$(cd "$HERE/../.." && pwd)
CACHE=${LIFTLOCK_CLUSTER_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/liftlock-cluster}
# A folder with official releases. If this variable is empty, the scripts build Kubernetes from
# Debian's source.
RELEASES=${LIFTLOCK_CLUSTER_PROGRAMS:-}
# If FROM and TO are not set, choose_versions sets them. VIA lists the stops between FROM and TO.
FROM=${LIFTLOCK_CLUSTER_FROM:-} TO=${LIFTLOCK_CLUSTER_TO:-} VIA=()
CONTROL_PLANES=${LIFTLOCK_CLUSTER_CONTROL_PLANES:-3}
WORKERS=${LIFTLOCK_CLUSTER_WORKERS:-2}
# A second cluster needs its own name prefix and its own /24 subnet. SUBNET holds the first three
# octets of the subnet.
PREFIX=${LIFTLOCK_CLUSTER_PREFIX:-}
SUBNET=${LIFTLOCK_CLUSTER_SUBNET:-172.30.77}
NETWORK=${PREFIX}liftlock
LABEL=liftlock-cluster=${PREFIX:-default}
STATE=$CACHE/clusters/${PREFIX:-default}
LOGS=$STATE/logs
# The folders of the certificates and of etcd's data on a control plane.
CERTIFICATES=/etc/kubernetes/pki ETCD_DATA=/var/lib/etcd
export HERE ROOT FROM TO CONTROL_PLANES WORKERS SUBNET NETWORK LABEL STATE LOGS

say() { printf '%(%H:%M:%S)T %s\n' -1 "$*" >&2; }
die() { printf 'tests/cluster: %s\n' "$*" >&2; exit 1; }

# within SECONDS WHAT COMMAND...: repeats COMMAND until it succeeds. If SECONDS pass first, prints
# WHAT and dies.
within() {
  local limit=$1 what=$2 end=$((SECONDS + $1))
  shift 2
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || die "timed out after ${limit} s while waiting for ${what}"
    # Each try starts several programs, so a long wait would take CPU time from the cluster.
    if ((SECONDS < end - limit + 5)); then sleep 0.2; else sleep 1; fi
  done
}

# logged NAME COMMAND...: runs the command and writes its output to $LOGS/NAME.log. If the command
# fails, prints the path of the log and its last lines.
logged() {
  local log=$LOGS/$1.log status=0
  shift
  # The command runs in a subshell with errexit. Do not put `||` after the subshell: bash would then
  # ignore errexit inside it.
  set +e
  (set -e; "$@") > "$log" 2>&1 < /dev/null
  status=$?
  set -e
  ((status == 0)) && return
  { echo "--- the end of $log:"; tail -n 20 "$log"; echo "---"; } >&2
  return "$status"
}

# together FUNCTION ITEM...: calls the function for all items at once, waits, and dies if one call
# failed.
together() {
  local function=$1 item job failed=() jobs=()
  shift
  for item in "$@"; do
    logged "$function-$item" "$function" "$item" &
    jobs+=("$!")
  done
  for item in "$@"; do
    job=${jobs[0]}
    jobs=("${jobs[@]:1}")
    wait "$job" || failed+=("$item")
  done
  ((${#failed[@]} == 0)) || die "$function failed for: ${failed[*]}"
}

# digest FILE...: a short digest of the files' content, for cache keys.
digest() { cat "$@" | sha256sum | cut -c1-12; }

# cached NAME BUILDER [ARGUMENT...]: makes $CACHE/NAME if it does not exist. BUILDER gets a
# temporary path and creates a file or folder there. That item is renamed to $CACHE/NAME only if
# BUILDER succeeds, so every item in the cache is complete. If two runs need the same item, the
# second waits.
cached() {
  local name=$1 lock started=$SECONDS
  shift
  [ -e "$CACHE/$name" ] && return
  mkdir -p "$CACHE/locks" "$(dirname "$CACHE/$name")"
  exec {lock}> "$CACHE/locks/${name//\//-}"
  flock --nonblock "$lock" || { say "another run is making $name: waiting for it"; flock "$lock"; }
  if [ ! -e "$CACHE/$name" ]; then
    say "making $name"
    rm -rf "$CACHE/$name.part"
    logged "make-${name//\//-}" "$1" "$CACHE/$name.part" "${@:2}" || die "could not make $name"
    mv -T "$CACHE/$name.part" "$CACHE/$name"
    say "made $name in $((SECONDS - started)) s"
  fi
  exec {lock}>&-
}

# versions: all versions of the upgrade, in order
versions() { echo "$FROM" "${VIA[@]}" "$TO"; }

# close_descriptors: closes the inherited locks and pipes. Call it in a process that outlives this
# script.
close_descriptors() {
  local fd
  for fd in /proc/"$BASHPID"/fd/*; do
    fd=${fd##*/}
    ((fd > 2)) && { exec {fd}>&-; } 2>/dev/null
  done
  return 0
}

mkdir -p "$LOGS"
