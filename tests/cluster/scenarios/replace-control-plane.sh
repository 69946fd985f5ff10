# shellcheck shell=bash disable=SC2034
ABOUT="one of three control planes no longer exists: its etcd member is removed, then a new machine replaces the control plane"
CONTROL_PLANES=4 WORKERS=1 FRESH=cp4
AT=$FROM
APP_MAY_FAIL=yes

shown() { replace_ cp3 cp4 --accept node-is-gone --dry-run; }
begun() { replace_ cp3 cp4 --accept node-is-gone --yes; }

before() {
  docker rm --force --volumes "${PREFIX}cp3"
  echo cp3 > "$STATE/gone"
  kubectl_ wait --for=condition=Ready=Unknown "node/${PREFIX}cp3" --timeout=180s || die "the Node of cp3 did not become unknown"
  # Without `--accept node-is-gone`, Liftlock must refuse the plan. Only an operator can know that
  # cp3 will not come back.
  [ "$(replace_ cp3 cp4 --dry-run -o json | jq --raw-output '[.refusals[].rule] | join(" ")')" = node-is-gone ]
}

proof() {
  has_no_node cp3 || echo "the Node of cp3 is still there"
  lacks "${PREFIX}cp3" etcdctl_ cp1 member list || echo "etcd still has the member of cp3"
  etcdctl_ cp1 member list | grep "${PREFIX}cp4, .*" > /dev/null || echo "etcd has no member of cp4"
  api_server_is_ready cp4 || echo "the API server of cp4 is not ready"
  # cp1 must have saved a snapshot of etcd before etcd's members changed.
  on cp1 sh -c 'ls /etc/kubernetes/tmp/liftlock-*/*.db' > /dev/null || echo "cp1 has no snapshot from before the change"
  [ "$(leases_of cp1) $(leases_of cp4)" = "1 1" ] || echo "a node had more than one lease"
  keeps_secrets
}
