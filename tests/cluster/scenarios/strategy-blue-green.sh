# shellcheck shell=bash disable=SC2034
ABOUT="an upgrade with the strategy blue-green: a new machine joins, the worker's pods move to it, and after the soak time the worker leaves"
CONTROL_PLANES=1 WORKERS=2 FRESH=w2
POLICY=(--strategy blue-green --soak 30s --ignore-preflight-errors Swap)
# Requests to the app fail if they are routed through a node whose container was removed.
APP_MAY_FAIL=yes

before() { is_spare w2 || die "w2 has joined already"; }

fault() {
  node_becomes w1 '.phase == "emptied"'
  within 30 "the new node to soak" status_is '.phase == "between-stops" and .reason != null'
  # During the soak time, the old node still exists. It is cordoned and has no pods.
  kubectl_ get node "${PREFIX}w1" -o json | jq --exit-status .spec.unschedulable
}

after() { echo w1 > "$STATE/gone"; }

proof() {
  has_no_node w1 || echo "the Node of w1 is still there"
  on w1 test ! -e /etc/kubernetes/kubelet.conf || echo "w1 was not reset"
  [ "$(leases_of cp1) $(leases_of w1) $(leases_of w2)" = "3 2 1" ] || echo "the nodes did not have one lease for each part of the plan"
  [ $(($(time_of 1 lease-granted w1) - $(time_of 0 lease-ended w1))) -ge 30 ] || echo "w1 left before the end of the soak time"
  lacks liftlock.dev/not-raised kubectl_ get nodes -o json || echo "a node still has Liftlock's taint"
  keeps_secrets
}
