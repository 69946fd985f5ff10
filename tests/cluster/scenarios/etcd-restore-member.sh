# shellcheck shell=bash disable=SC2034
ABOUT="one of three etcd members lost its data: the commands that liftlock etcd restore prints replace the member, and the others keep the quorum"
CONTROL_PLANES=3

before() {
  # shellcheck disable=SC2046 # one word a node
  etcds_tools_hidden $(control_planes)
  etcd_ruined cp3 rm -rf /var/lib/etcd/member
  liftlock etcd restore --node "${PREFIX}cp3" -o json > "$LOGS/restoration.json"
  etcds_tools_back cp1
  followed "$LOGS/restoration.json" etcdctl_ cp1 endpoint health
  etcds_tools_back cp2 cp3
  check_etcd
  within 120 "the API server on cp3" api_server_is_ready cp3
  # While etcd was down, the kubelet on cp3 could not report to an API server. So the Node and its
  # pods still count as not ready. Wait for the pods too, because the kubelet reports their status
  # after that of the Node.
  cluster_ready
  # Checks that the new etcd member receives data from the other members.
  kubectl_ create configmap replaced --from-literal=member=cp3
  within 60 "the new ConfigMap in the etcd of cp3" etcd_has cp3 /registry/configmaps/default/replaced
}

proof() { kubectl_ get configmap replaced > /dev/null || echo "the ConfigMap from before the upgrade is missing"; }
