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

# lacks PATTERN COMMAND...: whether the command succeeds, and prints no line with this extended
# regular expression. `! COMMAND | grep` would also be true if the command failed, and even if it
# only died of SIGPIPE because grep had found the pattern.
lacks() {
  local said
  said=$("${@:2}") && [ "$(grep --count --text --extended-regexp -- "$1" <<< "$said")" = 0 ]
}

# attempt COMMAND...: runs the command in a subshell that ends at its first failure, and sets OUTCOME
# to the exit status. Use this instead of `FUNCTION || …`: bash ignores errexit in everything that a
# condition calls, and `set -e` does not bring it back. So this function dies inside a condition.
attempt() {
  # shellcheck disable=SC2155 # the probe is meant to fail
  local ignored=$(trap - ERR; set -e; false; echo yes)
  [ -z "$ignored" ] || die "\"$*\" runs inside a condition, where bash would ignore its failures: call it with \`attempt\`, and test \$OUTCOME"
  set +e
  (set -eE; trap 'trace $?' ERR; "$@")
  OUTCOME=$?
  set -e
}

# trace STATUS: says where a command has failed, because many fail without a word
trace() {
  local frame places=()
  for ((frame = 1; frame < ${#FUNCNAME[@]}; frame++)); do
    [ "${FUNCNAME[frame]}" != attempt ] || break
    places+=("${BASH_SOURCE[frame]##*/}:${BASH_LINENO[frame - 1]}")
  done
  ((${#places[@]} == 0)) || echo "exit status $1 at ${places[*]}" >&2
}

# logged NAME COMMAND...: runs the command as `attempt` does, and writes its output to
# $LOGS/NAME.log. If the command fails, prints the log's path and its last lines, and fails too.
logged() {
  local log=$LOGS/$1.log
  attempt written_to "$log" "${@:2}"
  ((OUTCOME == 0)) || { echo "--- $1 has failed. The end of $log:"; tail -n 20 "$log"; echo "---"; } >&2
  return "$OUTCOME"
}

written_to() { "${@:2}" > "$1" 2>&1 < /dev/null; } # FILE COMMAND...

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
    logged "make-${name//\//-}" "$1" "$CACHE/$name.part" "${@:2}"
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
