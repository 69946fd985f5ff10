# shellcheck shell=bash
# Creates a cluster on the nodes, with the real `kubeadm init` and `kubeadm join`.

CRI_SOCKET=unix:///run/containerd/containerd.sock
# The machine that runs an external etcd. Empty if kubeadm runs etcd on every control plane. A
# scenario that sets this variable must start the external etcd before kubeadm runs.
EXTERNAL_ETCD=''
PROXY_MODE=iptables
# Whether the kubelets and kube-proxy get kubeadm's default settings, with which they fail in containers.
KUBEADM_DEFAULTS=''

# preflight VERSION [CHECK...]: prints the option that makes kubeadm ignore these checks and the
# checks that `passed_over` lists
preflight() {
  local checks
  checks=$({ printf '%s\n' "${@:2}"; passed_over "$1"; } | grep . | paste -sd,) || return 0
  echo "--ignore-preflight-errors=$checks"
}

# These two functions print the version of kubeadm's configuration API, and extraArgs in the format
# of that version.
config_api() { if since 31 "$FROM"; then echo v1beta4; else echo v1beta2; fi; }
extra_arguments() { if since 31 "$FROM"; then echo "[{name: $1, value: \"$2\"}]"; else echo "{$1: \"$2\"}"; fi; } # NAME VALUE

# etcd_url: the address at which a control plane reaches etcd
etcd_url() {
  local host
  host=$(by_ip_family 127.0.0.1 '[::1]')
  [ -z "$EXTERNAL_ETCD" ] || host=$(node_host "$EXTERNAL_ETCD")
  echo "https://$host:2379"
}

# etcd_config: the settings for etcd in kubeadm's configuration
etcd_config() {
  local client=$CERTIFICATES/apiserver-etcd-client
  if [ -z "$EXTERNAL_ETCD" ]; then
    echo "{local: {dataDir: \"$ETCD_DATA\"}}"
  else
    echo "{external: {endpoints: [\"$(etcd_url)\"], caFile: \"$CERTIFICATES/etcd/ca.crt\", certFile: \"$client.crt\", keyFile: \"$client.key\"}}"
  fi
}

# api_server_config: the settings for the API server in kubeadm's configuration. Scenarios may replace
# this function.
api_server_config() { echo '{}'; }

cluster_config() { # CERTIFICATE-KEY
  cat <<CONFIG
apiVersion: kubeadm.k8s.io/$(config_api)
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: "$(node_address cp1)", bindPort: 6443}
nodeRegistration: {name: "$(named cp1)", criSocket: "$CRI_SOCKET"}
certificateKey: "$1"
---
apiVersion: kubeadm.k8s.io/$(config_api)
kind: ClusterConfiguration
kubernetesVersion: "$FROM"
certificatesDir: "$CERTIFICATES"
etcd: $(etcd_config)
apiServer: $(api_server_config)
controlPlaneEndpoint: "$(api_endpoint)"
networking: {podSubnet: "$(pod_subnet)", serviceSubnet: "$(service_subnet)"}
# The script node-boot gives each node its pod subnet, so the controller manager must not allocate
# one.
controllerManager: {extraArgs: $(extra_arguments allocate-node-cidrs false)}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: $PROXY_MODE
$(settings_for_containers)
CONFIG
}

# settings_for_containers: ends kube-proxy's configuration, and adds the kubelet's
settings_for_containers() {
  [ -z "$KUBEADM_DEFAULTS" ] || return 0
  cat <<CONFIG
# A container is not allowed to change the host's conntrack settings. The zeros tell kube-proxy to
# leave these settings unchanged.
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
resolvConf: /run/pods-resolv.conf
# Swap and the cgroup version are settings of the host. The nodes cannot change them.
failSwapOn: false
$(if cgroup_v1 && since 31 "$FROM"; then echo "failCgroupV1: false"; fi)
# A higher limit needs CAP_SYS_RESOURCE.
maxOpenFiles: 10000
# All nodes share the machine's disk, so its free space says nothing about a single node.
evictionHard: {nodefs.available: "0%", nodefs.inodesFree: "0%", imagefs.available: "0%"}
imageGCHighThresholdPercent: 100
CONFIG
}

cluster_init() { # CERTIFICATE-KEY
  cluster_config "$1" | on cp1 tee /srv/kubeadm.yaml
  on cp1 kubeadm init --config /srv/kubeadm.yaml --upload-certs "$(preflight "$FROM" Swap)"
}

# cluster_join NODE [ARGUMENT...]: runs $JOIN, the join command that kubeadm printed, on the node
cluster_join() {
  local node=$1
  # shellcheck disable=SC2086 # a command line
  on "$node" $JOIN --node-name "$(named "$node")" --cri-socket "$CRI_SOCKET" "$(preflight "$FROM" Swap)" "${@:2}"
}

cluster_ready() {
  kubectl_ wait --for=condition=Ready nodes --all --timeout=120s
  kubectl_ --namespace kube-system rollout status deployment coredns --timeout=120s
  kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s
}

# Saves the cluster's versions, node counts and subnet for the scripts that use the cluster later.
cluster_remember() {
  printf '%s=%s\n' RELEASES "$RELEASES" FROM "$FROM" TO "$TO" CONTROL_PLANES "$CONTROL_PLANES" WORKERS "$WORKERS" SUBNET "$SUBNET" > "$STATE/shape"
}

cluster_shape() {
  [ -e "$STATE/shape" ] || die "there is no cluster: create one with tests/cluster/up"
  # shellcheck disable=SC1091
  . "$STATE/shape"
  choose_versions
}

cluster_up() {
  local key node
  rm -f "$STATE/shape" "$STATE/gone"
  key=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')
  nodes_remove
  disks_prepare
  vms_prepare
  network_start
  image_store
  say "starting $CONTROL_PLANES control planes and $WORKERS workers at $FROM"
  # shellcheck disable=SC2046 # one word a node
  together node_prepare $(nodes)
  logged balancer-start balancer_start
  [ -z "${REGISTRY:-}" ] || logged registry-start registry_start
  say "kubeadm init on cp1"
  logged kubeadm-init cluster_init "$key"
  JOIN=$(on cp1 kubeadm token create --print-join-command 2> "$LOGS/token.log")
  # The control planes join one at a time, because etcd accepts only one new member at a time.
  # shellcheck disable=SC2046
  for node in $(joined $(control_planes) | tail -n +2); do
    say "kubeadm join on $node"
    logged "kubeadm-join-$node" cluster_join "$node" --control-plane --certificate-key "$key"
  done
  say "kubeadm join on the workers"
  # shellcheck disable=SC2046
  together cluster_join $(joined $(workers))
  logged cluster-ready cluster_ready
  cluster_remember
}

# etcd_program: extracts the etcd binary from the image that kubeadm would use, and writes it to
# stdout
etcd_program() {
  local archive layer
  archive=$(image_archive "$FROM")
  # etcd is in the second layer; the first layer contains only busybox.
  layer=$(tar -xOf "$archive" ./manifest.json | jq --raw-output 'first(.[] | select(.RepoTags[0] | test("/etcd:"))).Layers[1]')
  tar -xOf "$archive" "./$layer" | tar -xO ./usr/local/bin/etcd
}
