# shellcheck shell=bash disable=SC2034,SC2317
# Lets scenarios share one cluster and one upgrade. Such a run is named NAME+NAME.

# The groups of `--scenario all`. No proof may be satisfied by another scenario's fault, so each
# interruption of kubeadm is in another group.
SHARED=(
  expired-certificate+guarded-pods+drift+kill-agent+apt-locked+dpkg-interrupted
  addons+stray-manifest+kill-coordinator
  other-places+air-gapped+partition-agent
  absent-parts+kill-kubeadm-between-renames
  budget-forecast+pdb-blocks
  split-repositories+rollback-cluster
  etcd-restore-member+etcd-member-down+etcd-detour
  etcd-folder-moved+custom-resource
  plain-binaries+hooks
  surge-worker+replace-worker-other-places
)

# scenario_load NAME[+NAME...]: reads the scenarios. Their parts run in this order, but all faults at
# once. Dies if one scenario would replace a function of another, or would weaken its checks.
scenario_load() {
  local member part verdict='' accept=() policy=() defined=()
  IFS=+ read -ra MEMBERS <<< "$1"
  # shellcheck disable=SC1090
  ((${#MEMBERS[@]} > 1)) || { . "$HERE/scenarios/$1.sh"; return; }
  for member in "${MEMBERS[@]}"; do
    END=raised UNDONE='' AT='' ASKS_FIRST='' APP_MAY_FAIL='' ACCEPT=() POLICY=()
    for part in made before fault after proof; do eval "$part() { :; }"; done
    # shellcheck disable=SC1090
    . "$HERE/scenarios/$member.sh"
    for part in made before fault after proof; do eval "$member.$(declare -f "$part")"; done
    accept+=("${ACCEPT[@]}") policy+=("${POLICY[@]}")
    : "${verdict:=$END,$UNDONE,$AT,$ASKS_FIRST,$APP_MAY_FAIL}"
    [ "$verdict" = "$END,$UNDONE,$AT,$ASKS_FIRST,$APP_MAY_FAIL" ] || die "$member cannot share a cluster with ${MEMBERS[0]}: they expect different results"
    mapfile -t -O "${#defined[@]}" defined < <(grep --extended-regexp '^\w+\(\)' "$HERE/scenarios/$member.sh")
  done
  # Only a function of one line can be seen to be the same.
  part=$(printf '%s\n' "${defined[@]}" | awk -F '(' '$1 !~ /^(made|before|fault|after|proof)$/ && $1 in seen && (seen[$1] != $0 || !/}$/) { print $1 } { seen[$1] = $0 }')
  [ -z "$part" ] || die "$1 cannot share a cluster: several of them define $part"
  ACCEPT=("${accept[@]}") POLICY=("${policy[@]}")
  for part in made before after proof; do eval "$part() { in_turn $part; }"; done
  fault() { together fault_of "${MEMBERS[@]}"; }
}

in_turn() { # PART
  local member
  for member in "${MEMBERS[@]}"; do "$member.$1"; done
}

fault_of() { "$1.fault"; } # NAME
