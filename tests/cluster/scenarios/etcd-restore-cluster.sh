# shellcheck shell=bash disable=SC2034
ABOUT="the database of the only etcd member is damaged after the upgrade: the commands that liftlock etcd restore prints restore it from a snapshot"
# Requests to the app may fail, because the restored cluster starts its pods again.
APP_MAY_FAIL=yes

before() { kubectl_ create configmap kept --from-literal=written=before; }

after() {
  local status=0
  kubectl_ create configmap lost --from-literal=written=after
  etcds_tools_hidden cp1
  etcd_ruined cp1 dd if=/dev/urandom of=/var/lib/etcd/member/snap/db bs=64k count=4 conv=notrunc
  # Until the operator accepts the data loss, the command only reports how much would be lost. It
  # prints no instructions.
  liftlock etcd restore --cluster -o json > "$LOGS/refused.json" 2> "$LOGS/refused.txt" || status=$?
  cat "$LOGS/refused.txt"
  if [ "$status" != 3 ] || [ -s "$LOGS/refused.json" ]; then die "the restore was not refused before the loss was accepted (exit status $status)"; fi
  liftlock etcd restore --cluster --accept data-loss -o json > "$LOGS/restoration.json"
  holds '.snapshot as $snapshot | .way == "restore-cluster" and ($refusal | names("data-loss") and names($snapshot.revision) and names($snapshot.taken_at))' \
    --rawfile refusal "$LOGS/refused.txt" < "$LOGS/restoration.json" || die "the refusal does not name the snapshot's revision and time"
  # From 1.32 on, a node works without crictl.
  ! since 32 "$TO" || on cp1 rm /usr/bin/crictl
  followed "$LOGS/restoration.json" true
  etcds_tools_back cp1
  within 120 "Ready nodes" kubectl_ wait --for=condition=Ready nodes --all --timeout=60s
  kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s
  kubectl_ --namespace kube-system rollout status deployment coredns --timeout=120s
  kubectl_ rollout status deployment app --timeout=120s
}

proof() {
  kubectl_ get configmap kept > /dev/null || echo "the ConfigMap from before the snapshot is missing"
  is_gone configmap lost || echo "the ConfigMap from after the snapshot exists, so the snapshot was not restored"
  (refused nothing-to-do) || echo "a plan to $TO finds something to do"
}
