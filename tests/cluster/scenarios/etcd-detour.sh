# shellcheck shell=bash disable=SC2034
ABOUT="the API server of cp1 works while its etcd is replaced. The agent of cp2 dies, so its etcd is replaced without the detour, and both times are measured"
CONTROL_PLANES=3

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  within 180 "the API server of cp1 to read without its own etcd" reads_without_etcd cp1

  kubeadm_upgrades cp2 kubeadm-upgrade-node
  passes_to_other_members cp2 || die "cp2 has no detour around etcd"
  on cp2 systemctl kill --signal=KILL liftlock-agent
  within 10 "the end of the detour on cp2" has_only_own_member cp2
}

# reads_without_etcd NODE: an API server asks etcd for a single object, and never its cache
reads_without_etcd() {
  on "$1" sh -c "! pidof etcd && kubectl --kubeconfig /etc/kubernetes/admin.conf --request-timeout 2s \
    --server https://$(node_address "$1"):6443 get --raw /api/v1/namespaces/default && ! pidof etcd"
}

passes_to_other_members() { on "$1" pgrep --full 'liftlock-agent detour --cut'; } # NODE
has_only_own_member() { ! passes_to_other_members "$1"; }                          # NODE

proof() {
  local node
  for node in $(control_planes); do
    has_only_own_member "$node" > /dev/null || echo "$node still passes connections to other etcd members"
    [ "$(leases_of "$node")" = 1 ] || echo "$node had more than its one lease"
  done
}

# The seconds from the new manifest of etcd to that of the API server.
figures() {
  local node
  for node in $(control_planes); do
    on "$node" stat --format %Z /etc/kubernetes/manifests/{etcd,kube-apiserver}.yaml | jq --slurp "{$node: (.[1] - .[0])}"
  done | jq --slurp '{etcd_replaced_s: add}'
}
