# shellcheck shell=bash disable=SC2034
ABOUT="an operator copied etcd's data to another folder and changed the hostPath, as after a restore: the plan says that the edit is kept, and no write is lost"
MOVED=/srv/etcd-restored

before() {
  since 25 "$FROM" || die "a kubeadm before 1.25 cannot keep the folder: run this with --programs"
  # While the command runs, etcd is stopped and its manifest is /srv/etcd.yaml.
  etcd_ruined cp1 sh -c 'cp -a "$0" "$1" && sed -i "s| path: $0\$| path: $1|" /srv/etcd.yaml' "$ETCD_DATA" "$MOVED"
  within 180 "etcd to start" etcdctl_ cp1 endpoint health
  runs_on_moved || die "etcd does not run on $MOVED"
  within 180 "the API server" api_server_is_ready cp1
  logged cluster-ready cluster_ready
  kubectl_ create configmap after-the-move --from-literal=written=yes
  etcd_facts > "$LOGS/etcd-before.txt"
  within 180 "the gates to open" planned
  planned -o json > "$LOGS/moved.json"
  holds '[.edits[]? | [.setting, .value, .fate]] ==
    [["spec.volumes[etcd-data].hostPath.path", $moved, "kept"]]' --arg moved "$MOVED" < "$LOGS/moved.json" ||
    die "the plan does not say that the folder is kept: see $LOGS/moved.json"
  # Count only the requests during the upgrade.
  client_stop > /dev/null 2>&1
  client_start > /dev/null
}

# runs_on_moved: whether the database that the process of etcd sees is the one in the new folder
runs_on_moved() {
  on cp1 sh -c 'test "/proc/$(pgrep --exact --newest etcd)/root$0/member/snap/db" -ef "$1/member/snap/db"' "$ETCD_DATA" "$MOVED"
}

# etcd_facts: prints etcd's IDs, and the checksum of the database that etcd has left
etcd_facts() {
  etcdctl_ cp1 endpoint status --write-out=fields | grep -E '^"(ClusterID|MemberID)"'
  on cp1 sha256sum "$ETCD_DATA/member/snap/db"
}

proof() {
  kubectl_ get configmap after-the-move > /dev/null || echo "the ConfigMap from before the upgrade is gone"
  runs_on_moved || echo "etcd no longer runs on $MOVED"
  diff "$LOGS/etcd-before.txt" <(etcd_facts) || echo "etcd has other IDs, or has opened the old folder"
  on cp1 sh -c 'find /etc/kubernetes/tmp/liftlock-* -name "*.db" | xargs --no-run-if-empty grep -l after-the-move | grep -q .' ||
    echo "the snapshot is not of the new folder"
  # One write each before kubeadm, the kubelet's package and the kubelet's restart. etcd may be down
  # at the last one.
  etcdctl_ cp1 get "/liftlock/witness/$(named cp1)" --print-value-only | holds '.number >= 2' ||
    echo "the agent did not write to etcd before its restarts"
  liftlock etcd restore --cluster --accept data-loss -o json > "$LOGS/restore.json" || echo "liftlock etcd restore failed"
  holds 'any(.stages[].instructions[].run[]?; . == "\($moved)/member")' --arg moved "$MOVED" < "$LOGS/restore.json" ||
    echo "the commands of a restore do not use $MOVED: see $LOGS/restore.json"
}
