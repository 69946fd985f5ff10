# shellcheck shell=bash disable=SC2034
. "$HERE/lib/edits.sh"
ABOUT="the only control plane, which also runs the coordinator, and a worker lose power and unwritten data again and again: in the preparation, an upgrade, its rollback, a second upgrade, maintenance and an undo. The operator's edits stay. LIFTLOCK_CLUSTER_SEED chooses the points and the file systems"
COORDINATOR_ON=cp1 REGISTRY=yes UNDONE=yes
# Some requests go through the node that is off.
APP_MAY_FAIL=yes
SEED=${LIFTLOCK_CLUSTER_SEED:-1}

disk_of() { case $1:$((SEED % 2)) in cp1:1 | w1:0) echo xfs ;; cp1:0 | w1:1) echo ext4 ;; esac; }

before() {
  local node
  for node in $(nodes); do
    updatable "$node"
    on "$node" install -d -m 700 /etc/kubernetes/tmp
  done
  writer_start
}

# Each point is NODE:KIND:N. The cut comes after one of the first N writes of that kind.
begun() {
  unmanaged_pod cp1
  stage upgrade halted 'apply --accept drain-will-halt' {cp1,w1}:{download:3,image:4} cp1:{backup:1,kubeadm:1,key:6,manifest:2,kubeconfig:2,kubelet-config:1}
  node_is cp1 '.step == "drain"' || die "the upgrade has halted before the drain"
  edit_kubeadms_files
  edited_schedulers_run
  stage rollback rolled-back rollback cp1:{key:4,manifest:3,kubeadm:1}
  kubectl_ delete pod debug --now
  stage upgrade-again raised apply cp1:{dpkg:9,key:6,kubelet:1} w1:{backup:1,dpkg:9,kubeadm:1,kubelet-config:1,kubelet:1}
  within 120 "all nodes to run $TO" check_raised "$TO"
  stage maintenance raised 'maintain --system-updates --renew-certificates' {cp1,w1}:dpkg:6 cp1:{key:8,kubeconfig:2}
  stage undo raised undo w1:{dpkg:9,kubelet:1,kubelet-config:1} cp1:{kubelet:1,manifest:3,kubelet-config:1}
}

# stage NAME PHASE ORDER POINT...: gives one order, and dies unless the rollout comes to this phase alone
stage() {
  local DURING=$1 cutter order
  read -ra order <<< "${3/apply/apply $TO}"
  say "stage: $1"
  rm -f "$STATE/no-more-cuts"
  disks_sync
  if [ "$3" = rollback ]; then liftlock rollback --cluster --yes; else with_consent "${order[@]}" --detach; fi
  cut_at_each "${@:4}" & cutter=$!
  until is_at_rest; do
    [ -d "/proc/$cutter" ] || wait "$cutter"
    sleep 3
  done
  touch "$STATE/no-more-cuts"
  wait "$cutter"
  within 60 "the coordinator" liftlock status
  status_is '.phase == $phase' --arg phase "$2" || die "$(liftlock status)"
  # After a cut, Kubernetes may still be replacing pods, and the gates would refuse the next order.
  [ "$2" = halted ] || cluster_ready
}

is_at_rest() { status_is '.phase | IN("halted", "raised", "rolled-back")' 2> /dev/null; }

cut_at_each() { # POINT...
  local point JOURNAL journals=(kept kept lost)
  local -A left
  RANDOM=$((SEED * 100 + ${#DURING}))
  for point in "$@"; do left[${point%:*}:$((RANDOM % ${point##*:} + 1))]=''; done
  while ((${#left[@]})); do
    JOURNAL=${journals[RANDOM % 3]}
    cut_after_write "${!left[@]}"
    [ -n "$CUT" ] || { say "no cut at ${!left[*]}"; break; }
    unset "left[$CUT]"
  done
}

proof() {
  local node
  check_cuts 25
  check_edits_in_use
  for node in $(nodes); do
    [ "$(on "$node" dpkg-query --show motd | cut -f2)" = 2 ] || echo "$node lacks its update"
    on "$node" dpkg --verify kubeadm kubelet kubectl
  done
  jq --slurp --raw-output '["upgrade", "rollback", "upgrade-again", "maintenance", "undo"] - map(.why | split(" ")[0]) | "no cut in the stage \(.[])"' "$LOGS/cuts.jsonl"
}

figures() { cut_figures; }
