# shellcheck shell=bash disable=SC2034
ABOUT="three control planes are upgraded, then a new machine replaces the second one"
CONTROL_PLANES=4 WORKERS=1 FRESH=cp4
POLICY=(--control-planes "${PREFIX}cp1,${PREFIX}cp3,${PREFIX}cp4" --ignore-preflight-errors Swap)
# Requests to the app fail if they are routed through a node whose container was removed.
APP_MAY_FAIL=yes

before() {
  is_spare cp4 || die "cp4 has joined already"
  planned "${POLICY[@]}" -o json > "$LOGS/path.json"
  stops_are "$TO" "${PREFIX}cp4 for ${PREFIX}cp2" < "$LOGS/path.json" || die "the plan does not name the right replacements: see $LOGS/path.json"
}

after() { echo cp2 > "$STATE/gone"; }

proof() {
  has_no_node cp2 || echo "the Node of cp2 is still there"
  on cp2 test ! -e /etc/kubernetes/kubelet.conf || echo "cp2 was not reset"
  lacks "${PREFIX}cp2, " etcdctl_ cp1 member list || echo "etcd still has the member of cp2"
  api_server_is_ready cp4 || echo "the API server of cp4 is not ready"
  # cp1 has two leases: one for its upgrade, and one to remove cp2 from the cluster. cp2 has two as
  # well: one for its upgrade, and one to leave.
  [ "$(leases_of cp1) $(leases_of cp2) $(leases_of cp3) $(leases_of cp4) $(leases_of w1)" = "2 2 1 1 1" ] ||
    echo "the nodes did not have one lease for each part of the plan"
  keeps_secrets
}
