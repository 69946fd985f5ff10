# shellcheck shell=bash
# Checks what must be true of an upgraded cluster. A check prints one line to stdout for each
# problem, and fails if it finds any. The checks ask containerd, etcd and the API server directly.
# They do not trust what a tool reports about its own work.

CONTROL_PLANE_COMPONENTS=(kube-apiserver kube-controller-manager kube-scheduler)
# Empty if the cluster does not use kube-proxy. Scenarios may set this.
KUBE_PROXY=yes

wrong() { echo "$*"; faults=$((faults + 1)); }

# api_server_is_ready NODE: whether the API server on this node is ready. Asks that server directly,
# not through the cluster's endpoint.
api_server_is_ready() {
  on "$1" kubectl --kubeconfig /etc/kubernetes/admin.conf --server "https://$(node_host "$1"):6443" get --raw /readyz > /dev/null
}

# is_gone KIND NAME [OPTION...]: whether the API server answers that there is no such object
is_gone() { lacks . kubectl_ get --ignore-not-found --output name "$@"; }

# containers NODE: prints "name image" for each running container, as containerd reports it
containers() {
  on "$1" bash -euc '
    running=$(ctr --namespace k8s.io tasks list | while read -r id _ state; do [ "$state" != RUNNING ] || echo "$id"; done)
    for id in $running; do
      ctr --namespace k8s.io containers info "$id" |
        sed -nE "s/^ *\"(io.kubernetes.container.name|Image)\": \"(.*)\",?\$/\2/p" | sort -u | paste -sd" "
    done' 2>/dev/null
}

check_containers() { # VERSION
  local faults=0 node name running
  for node in $(nodes); do
    running=$(containers "$node")
    if [[ $node == cp* ]]; then
      for name in "${CONTROL_PLANE_COMPONENTS[@]}"; do
        grep -q "/$name:$1\b" <<< "$running" || wrong "$node: no container of $name:$1 runs"
        ! grep "/$name:" <<< "$running" | grep -v ":$1\b" > /dev/null || wrong "$node: another version of $name runs too"
      done
      [ -n "$EXTERNAL_ETCD" ] || grep -q "/etcd:" <<< "$running" || wrong "$node: no etcd runs"
    fi
    [ -z "$KUBE_PROXY" ] || grep -q "/kube-proxy:$1\b" <<< "$running" || wrong "$node: no container of kube-proxy:$1 runs"
  done
  ((faults == 0))
}

check_kubelets() { # VERSION
  local faults=0 node says
  for node in $(nodes); do
    says=$(kubectl_ get node "$(named "$node")" -o 'jsonpath={.status.nodeInfo.kubeletVersion} {.status.conditions[?(@.type=="Ready")].status}')
    [ "$says" = "$1 True" ] || wrong "$node: kubelet and Ready are \"$says\", not \"$1 True\""
    says=$(on "$node" sh -c '/proc/$(systemctl show --property MainPID --value kubelet)/exe --version') || says=nothing
    [ "$says" = "Kubernetes $1" ] || wrong "$node: the running kubelet reports \"$says\""
  done
  ((faults == 0))
}

check_packages() { # VERSION: installed, and on hold as before
  local faults=0 node says release
  release=$(package_version "$1")
  for node in $(nodes); do
    says=$(on "$node" dpkg-query -W -f '${Package} ${Version} ${db:Status-Abbrev}\n' kubeadm kubectl kubelet | tr -s ' \n' ' ')
    [ "$says" = "kubeadm $release hi kubectl $release hi kubelet $release hi " ] || wrong "$node: packages are $says"
  done
  ((faults == 0))
}

check_schedulable() {
  local faults=0 node cordoned
  cordoned=$(kubectl_ get nodes -o 'jsonpath={range .items[?(@.spec.unschedulable==true)]}{.metadata.name}{"\n"}{end}') ||
    wrong "cannot list the Nodes"
  for node in $cordoned; do wrong "$node is still cordoned"; done
  ((faults == 0))
}

# etcdctl_ NODE ARGUMENT...
etcdctl_() {
  local client=$CERTIFICATES/apiserver-etcd-client
  on "$1" env ETCDCTL_API=3 etcdctl --endpoints "$(etcd_url)" --cacert "$CERTIFICATES/etcd/ca.crt" --cert "$client.crt" \
    --key "$client.key" "${@:2}"
}

# etcd_has NODE KEY: whether this member's own data has the key. etcdctl succeeds for a missing key too.
etcd_has() { [ "$(etcdctl_ "$1" get --consistency=s --keys-only "$2")" = "$2" ]; }

check_etcd() {
  local faults=0 node members expected=1
  [ -n "$EXTERNAL_ETCD" ] || expected=$(control_planes | wc -l)
  for node in $(control_planes); do
    etcdctl_ "$node" endpoint health >/dev/null 2>&1 || wrong "$node: etcd is not healthy"
  done
  members=$(etcdctl_ cp1 member list | grep -c ', started, .*, false$') || members=0
  [ "$members" = "$expected" ] || wrong "etcd has $members started members, not $expected"
  lacks . etcdctl_ cp1 alarm list || wrong "etcd reports an alarm"
  ((faults == 0))
}

check_cluster_version() { # VERSION
  local faults=0 says
  says=$(kubectl_ --namespace kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}' |
    sed -n 's/^kubernetesVersion: //p')
  [ "$says" = "$1" ] || wrong "kubeadm-config names $says"
  ((faults == 0))
}

# check_backups: checks the newest backup on each control plane that existed before the upgrade. It
# must contain the old manifests, and a snapshot that etcd itself can restore.
check_backups() {
  local faults=0 node folder
  for node in $(control_planes); do
    [ "$node" != "${FRESH:-}" ] || continue
    # The name of a backup ends with its time.
    folder=$(on "$node" sh -c 'ls -d /etc/kubernetes/tmp/liftlock-*/ 2>/dev/null || true' | awk -F- '$NF > time { time = $NF; newest = $0 } END { print newest }')
    [ -n "$folder" ] || { wrong "$node: no backup under /etc/kubernetes/tmp"; continue; }
    on "$node" bash -euc '
      [ "$(stat -c %a "$0")" = 700 ]
      snapshot=$(find "$0" -name "*.db" | head -n 1)
      [ "$(stat -c %a "$snapshot")" = 600 ]
      tool=$(command -v etcdutl || echo etcdctl)
      ETCDCTL_API=3 "$tool" snapshot restore "$snapshot" --data-dir "$(mktemp -d)/restored"
      find "$0" -name kube-apiserver.yaml | grep -q .
      find "$0" -name "*.part" | { ! grep -q .; }' "$folder" >/dev/null 2>&1 || wrong "$node: $folder is not a complete backup"
  done
  ((faults == 0))
}

# check_raised VERSION: runs all checks except check_backups. That check is separate, because an
# upgrade that follows kubeadm's documentation makes no Liftlock backup.
check_raised() {
  local status=0
  check_containers "$1" || status=1
  check_kubelets "$1" || status=1
  check_packages "$1" || status=1
  check_cluster_version "$1" || status=1
  check_schedulable || status=1
  check_etcd || status=1
  return "$status"
}
