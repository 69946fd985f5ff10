# shellcheck shell=bash disable=SC2034
ABOUT="an upgrade with the strategy surge: a new machine replaces the first worker, and then the machine of the first worker replaces the second worker"
CONTROL_PLANES=1 WORKERS=3 FRESH=w3
POLICY=(--strategy surge --ignore-preflight-errors Swap)
# Requests to the app fail if they are routed through a node whose container was removed.
APP_MAY_FAIL=yes

before() {
  is_spare w3 || die "w3 has joined already"
  planned "${POLICY[@]}" -o json > "$LOGS/path.json"
  stops_are "$TO" "${PREFIX}w3 for ${PREFIX}w1" "${PREFIX}w1 for ${PREFIX}w2" < "$LOGS/path.json" ||
    die "the plan does not name the right replacements: see $LOGS/path.json"
}

after() { echo w2 > "$STATE/gone"; }

proof() {
  has_no_node w2 || echo "the Node of w2 is still there"
  on w2 test ! -e /etc/kubernetes/kubelet.conf || echo "w2 was not reset"
  lacks '=active' on w2 systemctl show --property ActiveState kubelet || echo "the kubelet of w2 runs"
  # cp1 has three leases: one for its upgrade, and one for each worker that it removes from the
  # cluster. w1 has two: one to leave and one to join again.
  [ "$(leases_of cp1) $(leases_of w1) $(leases_of w2) $(leases_of w3)" = "3 2 1 1" ] || echo "the nodes did not have one lease for each part of the plan"
  lacks liftlock.dev/not-raised kubectl_ get nodes -o json || echo "a node still has Liftlock's taint"
  keeps_secrets
}
